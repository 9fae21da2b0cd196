"""Views of a source: corrected, upright, as measured, and with square pixels."""

import logging

import numpy as np
import pytest

from emdiffuse.config.reading import Crop
from emdiffuse.readers import open_source
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.readers.corrected import CorrectedSource, Corrections, as_upright, exclude_slices
from emdiffuse.readers.measured import UncorrectedSource, measured_values
from emdiffuse.readers.resampled import SquarePixelSource
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.stores.findings import findings_for_slices
from emdiffuse.stores.placement import GridStep

VALUES = np.arange(5 * 6 * 7, dtype=np.uint16).reshape(5, 6, 7)


def stack(values=VALUES, **attributes):
    source = ArraySource(values)
    vars(source).update(attributes)
    return source


@pytest.mark.parametrize(
    ("corrections", "settings"),
    [
        (Corrections(), {}),
        (Corrections((4,), (1, 2), (9, 9)), {"missing": [4], "inverted": [1, 2], "level": 9}),
        (Corrections((), (1,), (9,), (3,)), {"repaired": [3], "inverted": [1], "level": 9}),
        (Corrections((), (1, 2), (9, 8)), {"inverted": [1, 2], "level": [9, 8]}),
    ],
)
def test_settings_list_only_the_corrections_that_are_made(corrections, settings):
    assert corrections.settings() == settings


def test_slices_are_inverted_above_the_data_bar():
    source = CorrectedSource(stack(bar=2), Corrections(inverted=(1, 3), levels=(300, 400)))
    expected = VALUES.copy()
    expected[1, :4], expected[3, :4] = 300 - VALUES[1, :4], 400 - VALUES[3, :4]
    for top in (0, 2, 4, 5):
        np.testing.assert_array_equal(source.read(1, 5, slice(top, 6)), expected[1:, top:])
    assert source.corrected == {"inverted": 2}


def test_corrections_add_to_earlier_ones():
    earlier, later = (tuple(findings_for_slices("excluded", [z], "left out")) for z in (3, 0))
    raw = stack(
        missing=(3,), findings=earlier, damage=stack(), corrected={"inverted": 1}, correction_history="a "
    )
    source = CorrectedSource(raw, Corrections(missing=(0,), repaired=(1, 2), findings=later))
    assert (source.missing, source.findings, source.damage) == ((0, 3), (*earlier, *later), None)
    assert source.corrected == {"inverted": 1, "repaired": 2, "marked": 1}


@pytest.mark.parametrize(
    ("numbers", "reason"),
    [([0, 5], "no slice 5 to leave out; give numbers from 0 to 4"), ([0, 2, 3], "fewer than two")],
)
def test_excluded_slices_must_exist_and_leave_two(numbers, reason):
    with pytest.raises(ConfigError, match=reason):
        exclude_slices(stack(missing=(1,)), numbers)


def test_files_of_excluded_slices_are_announced_once(caplog, tmp_path):
    caplog.set_level(logging.INFO, "emdiffuse")
    for z, plane in enumerate(VALUES):
        np.save(tmp_path / f"s{z}.npy", plane)
    for _ in range(2):
        source = open_source(tmp_path)
        exclude_slices(source, [2])
    assert source.missing == (2,) and caplog.text.count("s2.npy") == 1


def test_upright_view_counts_rows_from_the_top():
    source = stack(upright=False, start=(1, 2, 3), voxel_size=(30, 4, 5), bar=1)
    source.crop(Crop(z=(1, 5), y=(1, 3), x=(2, 7)))
    source.damage, source.bar = stack(VALUES[1:, 1:3, 2:]), 1
    view = as_upright(source)
    assert (view.upright, view.bar, view.translation, view.where(0)) == (
        True,
        0,
        (31, 14, 13),
        source.where(0),
    )
    assert view.translation_at((None, 10, None)) == (1, 32, 3) and as_upright(view) is view
    for flipped in (view, view.damage):
        np.testing.assert_array_equal(flipped.read(0, 2, slice(0, 1)), VALUES[1:3, 2:3, 2:])


def test_missing_slices_are_black_as_measured():
    source = measured_values(stack(missing=(2, 4)))
    expected = VALUES * np.array([1, 1, 0, 1, 0])[:, None, None]
    for z0, z1 in ((0, 2), (1, 4), (2, 3), (3, 5)):
        np.testing.assert_array_equal(source.read(z0, z1, slice(1, 3)), expected[z0:z1, 1:3])


def test_uncorrected_view_has_raw_values_on_the_processed_grid():
    raw = stack()
    raw.crop(Crop(z=(1, 5)))
    steps = GridStep(shape=(3, 5, 6), start=(1, 1, 0)), GridStep(shape=(2, 3, 5), start=(0, 1, 1))
    processed = stack(np.zeros((2, 3, 5), np.uint16))
    processed.placement = raw.placement.then(steps[0]).then(steps[1])
    np.testing.assert_array_equal(UncorrectedSource(processed, raw).read(0, 2), VALUES[2:4, 2:5, 1:6])


@pytest.mark.parametrize(
    ("size", "shape", "block", "bar", "start"),
    [((30, 10, 4), (5, 15, 7), (2, 8, 5), 3, (1, -1, 3)), ((30, 4, 6), (5, 6, 10), (2, 3, 8), 1, (1, 2, 2))],
)
def test_square_pixels_keep_the_corner_and_the_slope_of_a_ramp(size, shape, block, bar, start):
    source = stack(VALUES.astype(np.float32), block=(2, 3, 5), bar=1, start=(1, 2, 3))
    source.damage = stack(np.ones_like(VALUES))
    square = SquarePixelSource(source, size)
    assert (square.shape, square.block, square.bar, square.start) == (shape, block, bar, start)
    assert (square.voxel_size, square.damage.shape, square.placement.shape) == ((30, 4, 4), shape, shape)
    row, column = (np.array([4, 4]) + 0.5) * 4 / size[1:] - 0.5
    assert square.read(1, 2, slice(4, 5), slice(4, 5)).item() == pytest.approx(42 + 7 * row + column)
    assert square.plane(0)[[0, -1], [0, -1]] == pytest.approx([0, 41], abs=0.7)
