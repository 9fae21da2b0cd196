"""Voxel sizes that people type: in any spelling, never silently in the wrong unit or order."""

import re

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from emdiffuse.config.voxel_sizes import (
    complete_voxel_size,
    format_voxel_size,
    parse_voxel_size,
    size_setting,
    voxel_size_keys,
)
from emdiffuse.runtime.errors import ConfigError

PIXEL = st.floats(0.5, 500).map(lambda side: float(f"{side:.4g}"))


@settings(max_examples=20)
@given(
    PIXEL,
    st.floats(1, 20),
    st.sampled_from(["nm", "um", "µm", "Å", ""]),
    st.sampled_from([",", ", ", "x", " "]),
)
def test_voxel_size_spellings_are_equivalent(pixel, ratio, unit, separator):
    size = (max(pixel * ratio, 1.0), pixel, pixel)
    scale = {"um": 1e3, "µm": 1e3, "Å": 0.1}.get(unit, 1)
    text = separator.join(f"{side / scale:.9f}" for side in size) + unit
    assert parse_voxel_size(text) == pytest.approx(size, rel=1e-3)
    assert parse_voxel_size(size) == parse_voxel_size(np.array(size)) == size


@settings(max_examples=20)
@given(st.floats(1, 50), st.floats(2, 20), st.sampled_from([1e3, 1e6, 1e9]), st.booleans())
def test_wrong_unit_or_order_is_refused_with_a_correction(pixel, ratio, scale, reverse):
    pixel = float(f"{pixel:.3g}")
    right = [float(f"{pixel * ratio:.3g}"), pixel, pixel]
    typed = [side / scale for side in (right[::-1] if reverse else right)]
    with pytest.raises(ConfigError, match="--voxel-size") as caught:
        parse_voxel_size(",".join(f"{side:.12f}" for side in typed), "--voxel-size")
    suggested = re.search(r"(\S+)\?", str(caught.value))[1]
    assert parse_voxel_size(suggested) == pytest.approx(right, rel=1e-4)


@pytest.mark.parametrize(
    "text", ["", "sixty", "1,2,3,4", "60,10", "0,1,1", "-5,1,1", "nan", "inf,1,1", "60,10,10 miles", None]
)
def test_invalid_voxel_size_is_refused_with_an_example(text):
    with pytest.raises(ConfigError, match=r"voxel_size: .*Z,Y,X"):
        parse_voxel_size(text)


def test_one_number_sets_a_voxel_and_two_set_a_pixel():
    assert parse_voxel_size("8") == parse_voxel_size(8) == (8, 8, 8)
    assert parse_voxel_size((10, 8)) == (10, 10, 8)


@settings(max_examples=20)
@given(
    st.dictionaries(st.sampled_from("zyx"), st.integers(40, 55), min_size=1),
    st.sampled_from(".,"),
    st.sampled_from([" ", ",", "; "]),
)
def test_named_sides_keep_their_decimals_and_leave_the_others_open(tenths, mark, separator):
    text = separator.join(f"{axis}={side // 10}{mark}{side % 10}" for axis, side in tenths.items())
    size = parse_voxel_size(text)
    assert size == tuple(tenths[axis] / 10 if axis in tenths else None for axis in "zyx")
    assert parse_voxel_size(format_voxel_size(size)) == size


@pytest.mark.parametrize(
    "text", ["50;4,5;4,5", "50, 4,5, 4,5", "[50, 4.5, 4.5]", "0.05 um x 4.5 nm x 45 A", "50nm 4.5nm 4.5nm"]
)
def test_commas_and_units_may_stand_in_each_side(text):
    assert parse_voxel_size(text) == pytest.approx((50, 4.5, 4.5))


@pytest.mark.parametrize("text", ["50,4,5,4,5", "z=1,250", "z=40 z=50", "z=0.05", "40 y=4", "z=", True])
def test_doubtful_size_is_refused(text):
    with pytest.raises(ConfigError, match=r"^voxel_size: "):
        parse_voxel_size(text)


@pytest.mark.parametrize(
    ("valid", "invalid", "message"),
    [
        ("0.05", "0.049", "did you mean 49,49,49"),
        ("1,0.5,0.5", "0.9,0.5,0.5", "did you mean 900,500,500"),
        ("0.75,0.5,0.5", "0.76,0.5,0.5", "smaller than atoms"),
        ("x=0.05", "x=0.001", r"did you mean x=1\?"),
        ("z=1", "z=0.0009", r"did you mean z=900\?"),
        ("y=1", "y=1e-10", r"did you mean y=0.1\?"),
        ("4,4,6", "4,4.002,6.1", "the order is Z,Y,X; did you mean 6.1,4.002,4"),
        ("4,4.1,9", "4,4,9um", r"did you mean 9,4,4\?"),
        ("z=1 x=0.001nm", "z=1 x=0.0009nm", "implausible"),
        ("10mm", "11mm", r"1.1e\+07 nm are implausible"),
        ({"z": 5, "y": None}, {"z": 5, "w": 1}, "not a voxel size"),
    ],
)
def test_size_is_refused_beyond_what_is_plausible(valid, invalid, message):
    parse_voxel_size(valid)
    with pytest.raises(ConfigError, match=message):
        parse_voxel_size(invalid)


@pytest.mark.parametrize(
    ("text", "unit", "keys"),
    [
        ("z=2 y=1 x=1", "um", {"z": 2, "y": 1, "x": 1, "unit": "micrometer"}),
        ("z=2 y=1nm", "um", {"z": 2, "y": 1, "unit": "nanometer"}),
        ("z=2um y=1", "", {"z": 2000, "y": 1, "unit": "nanometer"}),
        ("z=2 unit=mm", "", {"z": 2e6, "unit": "nanometer"}),
    ],
)
def test_common_unit_is_kept_if_a_configuration_can_store_it(text, unit, keys):
    assert voxel_size_keys(text, unit) == keys


@pytest.mark.parametrize(
    ("given", "in_file", "expected"),
    [
        ((None, 4, None), (30, 100, 100.9), (30, 4, 4)),
        ((20, None, 4), (30, 100, 102), (20, 100, 4)),
        ((None, None, 4), None, (None, 4, 4)),
        ((None, 3, 4), (30, 5, 5), (30, 3, 4)),
        (None, (30, 4, 5), (30, 4, 5)),
    ],
)
def test_missing_sides_come_from_the_file_unless_its_pixels_are_square(given, in_file, expected):
    assert complete_voxel_size(given, in_file) == expected


def test_size_is_written_with_all_digits_and_suggested_with_few():
    assert format_voxel_size((None, 1 / 3, 4)) == "y=0.333333333333333,x=4nm"
    assert str(size_setting("Z", 4.0000001, 1 / 3)) == "{'z': 'Z', 'y': 4, 'x': 0.333333}"
    assert size_setting(None, 4) == {"y": 4}
