"""The test on a left-out slice and its pictures, with an interpolation in the place of the model."""

import numpy as np
import pytest
import simulated
from helpers import write_volume

from emdiffuse.evaluation.baselines import interpolate
from emdiffuse.evaluation.checks import pictures
from emdiffuse.evaluation.checks.drawing import Panel
from emdiffuse.evaluation.checks.left_out import (
    compare_with_interpolation,
    read_surrounding_slices,
    restore_section,
    side_view,
)
from emdiffuse.evaluation.metrics.left_out import ERROR_BLOCK_SIDE
from emdiffuse.restoration.planning.probes import ProbeWindow
from emdiffuse.stores.volume import open_volume

SLICES = simulated.with_noise(simulated.tissue()[:60:3], 8)
WINDOW = ProbeWindow(9, slice(0, 128), slice(40, 168))


class Linear:
    """Restores by linear interpolation, and remembers what it was shown."""

    def __call__(self, slices, grid, wanted):
        self.slices = slices
        self.factor = grid.factor
        return interpolate(slices.astype(np.float32), grid, range(wanted.start, wanted.stop), "linear")


def stack(folder, **facts):
    return open_volume(write_volume(folder / "a.ome.zarr", SLICES, (30, 10, 10), **facts))


@pytest.fixture(scope="module")
def volume(tmp_path_factory):
    return stack(tmp_path_factory.mktemp("stack"))


@pytest.fixture(scope="module")
def left_out(volume):
    return compare_with_interpolation(volume, Linear(), WINDOW)


@pytest.mark.parametrize(
    ("z", "missing", "shown"),
    [(9, (), range(2, 17, 2)), (3, (), range(0, 11, 2)), (16, (11,), range(13, 20, 2))],
)
def test_model_sees_every_second_slice_up_to_an_end_or_a_missing_one(z, missing, shown, tmp_path):
    model = Linear()
    compare_with_interpolation(stack(tmp_path, missing=missing), model, ProbeWindow(z, *np.s_[0:32, 0:32]))
    assert np.array_equal(model.slices, SLICES[list(shown), :32, :32]) and model.factor == 6


def test_slice_is_compared_away_from_the_borders_that_the_model_cannot_see_beyond(left_out):
    assert left_out.window == (9, slice(0, 112), slice(56, 152))
    before, measured, after = SLICES[8:11, :112, 56:152].astype(float)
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
    assert np.array_equal(planes["input"][::3], SLICES[:, 56, 56:152])
    assert planes["linear"] == pytest.approx(planes["restored"])
    smoothed = side_view(volume, Linear(), left_out, "smoothed")["smoothed"]
    assert np.diff(smoothed).std() < np.diff(planes["linear"]).std()
    titles = [panel.title for panel in pictures.side_row(planes, "smoothed", "ours")]
    assert titles[1:] == ["Smoothed interpolation", "ours"]


def test_section_is_restored_with_the_neighbours_that_exist(tmp_path):
    volume = stack(tmp_path, missing=(7, 13, 15))
    slices, grid, middle = read_surrounding_slices(volume, WINDOW, 2)
    assert np.array_equal(slices, SLICES[8:12, :128, 40:168]) and (grid.factor, middle) == (3, 1)
    for z in (9, 14):
        section = restore_section(volume, Linear(), WINDOW._replace(z=z))
        assert np.array_equal(section.measured, SLICES[z, :128, 40:168])
        assert section.restored == pytest.approx(section.measured)


def test_picture_marks_the_blocks_with_the_largest_errors(left_out):
    row = pictures.left_out_row(left_out, "linear", "ours")
    assert row[0].title == "Measured, left out (slice 9, from row 0, column 56)"
    errors = left_out.errors["restored"]
    marked = [errors[y // ERROR_BLOCK_SIDE, x // ERROR_BLOCK_SIDE] for y, x in row[2].marks]
    assert marked == sorted(errors.ravel())[-3:]


@pytest.mark.parametrize(("centre", "corner"), [((50, 40), (50, 40)), ((2, 99), (0, 100))])
def test_marked_block_stays_within_the_picture(centre, corner):
    [panel] = pictures.mark_block([Panel("", np.zeros((100, 100)), (0, 1))], centre)
    half = ERROR_BLOCK_SIDE // 2
    assert panel.marks == [tuple(np.clip(np.subtract(corner, half), 0, 100 - ERROR_BLOCK_SIDE))]


def test_removed_noise_is_shown_within_three_deviations():
    noise = np.resize([4.0, -4.0], (32, 32))
    removed = pictures.denoised_row("scan", 100 + noise, np.full((32, 32), 100.0), 1, "ours")[-1]
    assert removed.title == "Removed noise (±12 grey levels)" and removed.limits == (-12, 12)
    assert np.array_equal(removed.image, noise)
