"""Voxel sizes that people type: in any spelling, never silently in the wrong unit or order."""

import re

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from emdiffuse.config.voxel_sizes import format_voxel_size, parse_voxel_size
from emdiffuse.runtime.errors import ConfigError

PIXEL = st.floats(0.5, 500).map(lambda side: float(f"{side:.4g}"))


@settings(max_examples=60)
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


@settings(max_examples=60)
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


@settings(max_examples=60)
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
