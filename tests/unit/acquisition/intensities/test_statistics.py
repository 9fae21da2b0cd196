"""The intensity range of a slice ignores fill and particles, unless the particles are the specimen."""

import numpy as np
import pytest
import simulated

from emdiffuse.acquisition.intensities.ranges import SliceStatistics
from emdiffuse.acquisition.intensities.statistics import StackStatistics, measure_image, measure_intensities
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.intensity import Intensity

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
    assert found.median == np.median(TISSUE) + 1000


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


@pytest.mark.parametrize(("height", "is_included"), [(8, False), (40, True)])
def test_rare_objects_are_the_specimen_on_an_empty_background(height, is_included):
    image = resin()
    image[60, 60:62] = 100 + height
    found = measure_image(image)
    assert (found.high == 100 + height) == is_included and found.tissue == (found.low, found.high)


def test_data_bar_is_not_measured_but_changes_the_digest():
    stack = np.stack([np.vstack([TISSUE, np.full((20, 128), value) + resin()[:20]]) for value in (900, 901)])
    first, second = measure_intensities(lambda y, x: stack[:, y, x], stack.shape, np.s_[0:128, 0:128])
    assert first.highest == second.highest == TISSUE.max() and first.digest != second.digest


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


def stack_of(*ranges, dtype="f4"):
    slices = [
        SliceStatistics(*ends, *ends, 0, z, (*ends,), (*ends,), 50)
        for z, ends in enumerate(np.float64(ranges))
    ]
    return StackStatistics(np.dtype(dtype), slices, (-7, 999))


def test_extremes_cover_all_images():
    stack = StackStatistics(np.dtype("f4"))
    for values in ([3, 9], [1, 5], [4, np.nan]):
        stack.add_image(np.array([values], np.float32))
    assert stack.extremes("a") == (1, 9) and len(stack.slices) == 3


def test_separate_images_keep_their_own_ranges_unless_all_are_equal(caplog):
    assert stack_of((10, 90), (10, 90)).intensity("a", images=True, invert=True) == Intensity(
        minimum=-7, maximum=999, low=10, high=90, invert=True
    )
    found = stack_of((10, 90), (30, 90), (20, 90), dtype="u1").intensity("a", images=True)
    assert (found.low, found.high, found.lows, found.invert) == (20, 90, (10, 30, 20), False)
    assert not caplog.text
    stack_of((10, 90), (30, 50), dtype="u1").intensity("a", images=True)
    assert "slices 1 (counted" in caplog.text


def test_volume_has_the_median_range_and_warns_of_faint_slices_that_are_not_missing(caplog):
    stack = stack_of((100, 200), (110, 200), (150, 165), (150, 151), (100, 200), (104, 190), (100, 200))
    found = stack.intensity("a", missing=[3], invert=True)
    assert (found.minimum, found.maximum, found.high, found.invert) == (-7, 999, 200, True)
    assert 100 <= found.low <= 104 and len(found.matched[0]) == 7
    assert "a: slices 2 (counted" in caplog.text


@pytest.mark.parametrize(("faint", "missing", "changed"), [(24, (), [3]), (10, (), []), (24, (4,), [])])
def test_only_slices_with_some_contrast_are_compared_for_local_changes(faint, missing, changed):
    narrow = (40, 40 + faint)
    stack = stack_of(*[(0, 100)] * 3, (40, 70), narrow, narrow, (0, 100), (0, 100))
    assert stack.locally_changed(missing) == changed


@pytest.mark.parametrize(("side", "has_range"), [(20, True), (2, False)])
def test_specimen_on_a_canvas_is_measured_unless_it_is_a_speck(side, has_range):
    image = np.zeros((256, 256))
    image[100 : 100 + side, 100 : 100 + side] = TISSUE[:side, :side]
    found = measure_image(image)
    assert (found.width > 0) == (found.low > 0) == has_range


def test_range_omits_half_a_percent_of_the_pixels_at_each_end():
    found = measure_image(np.arange(200 * 200.0).reshape(200, 200) / 400)
    assert (found.low, found.high) == pytest.approx((0.5, 99.5), abs=0.1)


def test_wide_slice_is_measured_in_parts_that_are_spread_over_it():
    ramp = np.arange(200_000, dtype=np.float32)
    stack = np.broadcast_to(ramp, (1, 16, len(ramp)))
    widths = []

    def read(y, x):
        widths.append(x.stop - x.start)
        return stack[:, y, x] + np.arange(16)[y, None]

    (found,) = measure_intensities(read, stack.shape, np.s_[0:16, 0:200_000])
    assert sum(widths) < 10_000 and found.low < 20_000 and found.high > 180_000


def test_range_of_few_counts_is_measured_although_runs_of_zeros_look_like_fill():
    counts = np.random.default_rng(0).poisson(0.15, (96, 128)).astype(np.uint8)
    found = measure_image(counts)
    assert (found.low, found.high) == (0, np.percentile(counts, 99.5))


def test_slice_that_is_measured_in_parts_has_the_statistics_of_the_whole():
    image = np.tile(TISSUE[:64], (1, 8)) + np.linspace(0, 90, 1024, dtype=np.float32)
    stack = np.stack([image, np.roll(image, 512, axis=1)])
    found, swapped = measure_intensities(lambda y, x: stack[:, y, x], stack.shape, np.s_[0:64, 0:1024])
    assert (found.low, found.median, found.high) == pytest.approx(
        np.percentile(image, [0.5, 50, 99.5]), abs=1
    )
    assert found.digest != swapped.digest
