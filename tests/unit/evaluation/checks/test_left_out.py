"""The test on a left-out slice and its pictures, with an interpolation in the place of the model."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import simulated
from helpers import INTENSITY

from emdiffuse.evaluation.baselines import interpolate
from emdiffuse.evaluation.checks import pictures
from emdiffuse.evaluation.checks.left_out import (
    compare_with_interpolation,
    group_sections,
    read_surrounding_slices,
    restore_sections,
    side_view,
)
from emdiffuse.evaluation.metrics.left_out import ERROR_BLOCK_SIDE
from emdiffuse.evaluation.metrics.structures import membrane_overlap
from emdiffuse.restoration.planning.probes import ProbeWindow
from emdiffuse.stores.facts import VolumeMetadata
from emdiffuse.stores.volume import Volume

SLICES = simulated.with_noise(simulated.tissue()[:60:3], 8)
WINDOW = ProbeWindow(9, slice(0, 128), slice(40, 168))


class Linear:
    """Restores by linear interpolation, and remembers what it was shown."""

    def __call__(self, slices, grid, wanted):
        self.slices = slices
        self.factor = grid.factor
        return interpolate(slices.astype(np.float32), grid, range(wanted.start, wanted.stop), "linear")


def stack(**facts):
    return Volume(Path("a"), SLICES, (30, 10, 10), VolumeMetadata(**{"intensity": INTENSITY} | facts))


@pytest.fixture(scope="module")
def volume():
    return stack()


@pytest.fixture(scope="module")
def left_out(volume):
    return compare_with_interpolation(volume, Linear(), WINDOW)


@pytest.mark.parametrize(
    ("z", "missing", "shown"),
    [(9, (), range(2, 17, 2)), (3, (), range(0, 11, 2)), (16, (11,), range(13, 20, 2))],
)
def test_model_sees_every_second_slice_up_to_an_end_or_a_missing_one(z, missing, shown):
    model = Linear()
    compare_with_interpolation(stack(missing=missing), model, ProbeWindow(z, *np.s_[0:32, 0:32]))
    assert np.array_equal(model.slices, SLICES[list(shown), :32, :32]) and model.factor == 6


def test_slice_is_compared_away_from_the_borders_that_the_model_cannot_see_beyond(left_out):
    _, y, x = left_out.window
    assert y.start == 0 and y.stop < WINDOW.y.stop and WINDOW.x.start < x.start < x.stop < WINDOW.x.stop
    before, measured, after = SLICES[8:11, y, x].astype(float)
    assert np.array_equal(left_out.measured, measured)
    assert left_out.images["restored"] == pytest.approx((before + after) / 2, abs=0.51)
    errors = np.square(left_out.images["restored"] - measured)
    assert left_out.errors["restored"].mean() == pytest.approx(errors.mean(), rel=0.05)
    assert left_out.contrast.mean() == pytest.approx(measured.var(), rel=0.05)
    assert 8 < left_out.noise < 12
    assert 30 < left_out.overlaps["restored"] < 100


def test_smoothing_is_tuned_on_the_slice(left_out):
    errors = {name: values.mean() for name, values in left_out.errors.items()}
    assert min(errors, key=errors.get) == "smoothed" and left_out.smoothing[1] > 0.3


def test_side_view_passes_through_the_window(volume, left_out):
    planes = side_view(volume, Linear(), left_out, "linear")
    assert list(planes) == ["input", "linear", "restored"]
    _, y, x = left_out.window
    assert np.array_equal(planes["input"][::3], SLICES[:, (y.start + y.stop) // 2, x])
    assert planes["linear"] == pytest.approx(planes["restored"])
    smoothed = side_view(volume, Linear(), left_out, "smoothed")["smoothed"]
    assert np.diff(smoothed).std() < np.diff(planes["linear"]).std()
    titles = [panel.title for panel in pictures.side_row(planes, "smoothed", "ours")]
    assert titles[1:] == ["Smoothed interpolation", "ours"]


def test_section_is_restored_with_the_neighbours_that_exist():
    volume = stack(missing=(7, 13, 15))
    slices, grid, middle = read_surrounding_slices(volume, WINDOW, 2)
    assert np.array_equal(slices, SLICES[8:12, :128, 40:168]) and (grid.factor, middle) == (3, 1)
    for z in (9, 14):
        (section,) = restore_sections(volume, Linear(), [WINDOW._replace(z=z)])
        assert np.array_equal(section.measured, SLICES[z, :128, 40:168])
        assert section.restored == pytest.approx(section.measured)


def test_picture_marks_the_blocks_with_the_largest_errors(left_out):
    row = pictures.left_out_row(left_out, "linear", "ours")
    errors = left_out.errors["restored"]
    marked = [errors[y // ERROR_BLOCK_SIDE, x // ERROR_BLOCK_SIDE] for y, x in row[2].marks]
    assert marked == sorted(errors.ravel())[-3:]


@pytest.mark.parametrize(("invert", "sign"), [(False, 1), (True, -1)])
def test_membranes_are_compared_as_dark_ridges(invert, sign):
    volume = stack(intensity=INTENSITY | {"invert": invert})
    result = compare_with_interpolation(volume, Linear(), ProbeWindow(9, *np.s_[0:24, 0:32]))
    assert list(result.images) == ["linear", "cubic", "flow", "restored", "smoothed"]
    overlap = membrane_overlap(sign * result.images["restored"], sign * result.measured)
    assert result.overlaps["restored"] == pytest.approx(100 * overlap)


def test_result_is_averaged_over_a_thick_slice():
    def numbered(slices, grid, wanted):
        return np.arange(grid.length)[wanted, None, None] * np.ones(slices.shape[1:])

    section, later = restore_sections(stack(thickness=1), numbered, [WINDOW, WINDOW._replace(z=11)])
    assert section.restored == pytest.approx(10), "the mean of the output slices 9 to 11"
    assert later.restored == pytest.approx(16)
    assert np.array_equal(later.measured, SLICES[11, :128, 40:168])


def test_only_sections_with_common_slices_are_restored_together():
    aside = ProbeWindow(2, slice(0, 128), slice(0, 128))
    windows = [aside, *(WINDOW._replace(z=z) for z in (4, 0, 1, 4, 8, 10, 12))]
    groups = group_sections(stack(missing=(11,)), windows)
    assert [[window.z for window in group] for group in groups] == [[2], [0, 1, 4], [8, 10], [12]]


def test_section_with_one_neighbour_is_restored():
    (section,) = restore_sections(stack(missing=(10, 7)), lambda slices, *_: 0 * slices[:1], [WINDOW])
    assert not section.restored.any()


def test_best_interpolation_is_the_one_that_is_smoothed():
    """Along z the intensity has a plateau, which only cubic interpolation overshoots."""
    slices = np.float32([0, 0, 90, 90, 90, 0, 0])[:, None, None] * np.ones((32, 32), np.float32)
    result = compare_with_interpolation(
        replace(stack(), array=slices), Linear(), ProbeWindow(3, *np.s_[0:32, 0:32])
    )
    assert (
        result.smoothing[0] != "cubic"
        and result.errors["smoothed"].max() < 1e-6 < result.errors["cubic"].min()
    )
