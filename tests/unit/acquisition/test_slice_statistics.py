"""The intensity range of a slice ignores fill and particles, unless the particles are the specimen."""

import numpy as np
import pytest
import simulated

from emdiffuse.acquisition.intensities import statistics
from emdiffuse.acquisition.intensities.statistics import StackStatistics, measure_image, measure_intensities
from emdiffuse.runtime.errors import DataError

TISSUE = simulated.tissue()[30, :128, :128].astype(np.float32)
RANGE = pytest.approx(np.percentile(TISSUE, [0.5, 99.5]), abs=3)


def resin(side=128):
    return np.random.default_rng(0).normal(100, 2, (side, side))


def test_fill_and_the_values_mixed_with_it_are_left_out():
    image = np.pad(TISSUE + 1000, ((0, 0), (32, 0)))
    image[:, 31] = 500 + np.arange(128)
    found = measure_image(image)
    assert np.subtract((found.low, found.high), 1000) == RANGE
    assert (found.lowest, found.clipped) == (0, 31 / 160)
    assert found.median == np.median(TISSUE) + 1000 and np.isnan(measure_image(TISSUE[:111, :112]).median)


@pytest.mark.parametrize("value", [-2000, 3000])
def test_particles_widen_the_range_but_not_that_of_the_tissue(value):
    image = TISSUE.copy()
    image[60:75, 60:75] = value + resin(15)
    found = measure_image(image)
    assert found.high - found.low > 1900 and found.tissue == RANGE


def test_extent_includes_an_object_of_two_pixels_but_no_hot_pixel():
    image = TISSUE.copy()
    image[5, 5:7] = 900, 950
    image[9, 9] = -500
    found = measure_image(image)
    assert found.extent[1] == 900 and found.extent[0] > 0 and (found.lowest, found.highest) == (-500, 950)


@pytest.mark.parametrize(("height", "is_included"), [(12, False), (20, True)])
def test_rare_objects_are_the_specimen_on_an_empty_background(height, is_included):
    image = resin()
    image[60, 60:62] = 100 + height
    found = measure_image(image)
    assert (found.high == 100 + height) == is_included and found.tissue == (found.low, found.high)


def test_structure_of_white_noise_is_one():
    assert np.median(statistics._structure_ratios(resin(512), step=2)) == pytest.approx(1, abs=0.15)


@pytest.mark.parametrize(
    ("count", "equal", "is_tissue"), [(64, 1, True), (63, 1, False), (100, 19, True), (100, 20, False)]
)
def test_few_pixels_on_a_canvas_are_tissue_if_their_values_vary(count, equal, is_tissue):
    assert statistics._is_small_specimen(np.maximum(np.arange(count), equal - 1)) == is_tissue


def test_data_bar_is_not_measured_but_changes_the_digest():
    stack = np.stack([np.vstack([TISSUE, np.full((20, 128), value) + resin()[:20]]) for value in (900, 901)])
    first, second = measure_intensities(lambda y, x: stack[:, y, x], stack.shape, np.s_[0:128, 0:128])
    assert first.highest == second.highest == TISSUE.max() and first.digest != second.digest


def test_parts_of_a_wide_slice_are_spread_evenly_and_bounded():
    small = statistics._measured_parts((9, 300, 700))
    assert sum((y.stop - y.start) * (x.stop - x.start) for y, x in small) == 300 * 700
    for width in (20_000, 200_000):
        starts, stops = np.transpose(
            [(x.start, x.stop) for _, x in statistics._measured_parts((9, 300, width))]
        )
        assert (stops - starts).sum() == statistics.MEASURED_SHARDS_PER_SIDE * 512
        assert starts == pytest.approx((np.arange(len(starts)) + 0.5) * width / len(starts), abs=600)


@pytest.mark.parametrize(
    ("value", "reason"), [(np.nan, "no voxel is a finite number"), (3, "every voxel is 3")]
)
def test_stack_without_an_image_is_refused(value, reason):
    stack = StackStatistics(np.dtype("f4"))
    stack.add_image(np.full((32, 32), value, np.float32))
    with pytest.raises(DataError, match=reason):
        stack.extremes("a")
    stack.add_image(np.where(TISSUE > 99, np.inf, TISSUE + 9))
    assert stack.extremes("a")[1] == 108
