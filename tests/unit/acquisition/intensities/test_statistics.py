"""The intensity range of a slice ignores fill and particles, unless the particles are the specimen."""

import numpy as np
import pytest
import simulated

from emdiffuse.acquisition.intensities import statistics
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


def from_values(values, fill=0, structure=()):
    """Return the statistics of some samples, and of `fill` further ones that are 0."""
    is_fill = np.arange(len(values) + fill) >= len(values)
    padded = np.pad(np.array(values, float), (0, fill))
    sample = statistics._PartSample(padded, is_fill, is_fill, np.array(structure), np.empty((3, 0)), 0)
    return statistics._statistics_from_samples([sample])


@pytest.mark.parametrize(
    ("width", "starts", "size"),
    [
        (2048, [0, 512, 1024, 1536], 512),
        (2560, [0, 512, 1024, 1536, 2048], 384),
        (32 * 512, range(512, 32 * 512, 1024), 128),
    ],
)
def test_measured_parts_are_whole_chunks_at_the_start_of_a_shard(width, starts, size):
    assert statistics._measured_parts((9, 70, width)) == [np.s_[0:70, x : x + size] for x in starts]


@pytest.mark.parametrize(
    ("size", "rows", "columns"),
    [
        ((256, 256), range(10, 14), range(20, 27)),
        ((256, 257), (10, 12), (20, 22, 24, 26)),
        ((160, 9000), (12,), (21, 24)),
    ],
)
def test_samples_lie_on_a_grid_of_the_whole_slice(size, rows, columns):
    plane = np.add.outer(100.0 * np.arange(10, 16), np.arange(20, 29))
    sample = statistics._sample_part(plane, (10, 20), size, np.s_[:14, :27])
    assert sample.values.tolist() == [100 * y + x for y in rows for x in columns]
    inside_the_bar = statistics._sample_part(plane, (10, 20), size, np.s_[:9, :27])
    assert inside_the_bar.values.size == 0
    assert statistics._sample_part(plane, (10, 21), size, np.s_[:14, :27]).digest != sample.digest


def test_structure_is_the_step_between_blocks_over_the_smaller_noise():
    chessboard = np.indices((8, 8)).sum(0) % 2 * 2 - 1.0
    row = np.hstack([10 + 2 * chessboard, 16 + 3 * chessboard, 7 + 4 * chessboard, np.zeros((8, 13))])
    ratios = statistics._structure_ratios(np.vstack([row, 5 * row[::-1, ::-1], row[:3]]), step=2)
    assert ratios == pytest.approx(np.array([6 / 2, 9 / 3]) * 8 / 0.954)


def test_range_ends_at_values_that_occur():
    found = from_values(np.arange(300))
    assert (found.low, found.high, found.lowest, found.highest, found.clipped) == (1, 298, 0, 299, 1 / 300)
    assert from_values([1, 2, 5, 5, 5]).clipped == 0.6
    empty = from_values([])
    assert (empty.lowest, empty.highest, empty.clipped, empty.width) == (0, 0, 1, 0)


@pytest.mark.parametrize(("count", "fill", "width"), [(10, 989, 9), (10, 990, 0), (64, 9000, 63)])
def test_specimen_on_a_canvas_must_be_large_enough(count, fill, width):
    assert from_values(np.arange(count) + 1, fill).width == width


def test_median_needs_112_squared_samples():
    assert from_values(np.ones(112**2)).median == 1 and np.isnan(from_values(np.ones(112**2 - 1)).median)


@pytest.mark.parametrize(
    ("structure", "brightest", "high"), [(2.5, 31, 31), (2.5, 30, 20), (2.51, 31, 20)], ids=str
)
def test_rare_objects_widen_the_range_only_without_structure(structure, brightest, high):
    found = from_values([10, 20] * 300 + [brightest] * 2, structure=[structure])
    assert (found.low, found.high) == (10, high)


@pytest.mark.parametrize(
    ("dark", "bright", "tissue"),
    [(60, 180, (60, 180)), (59, 180, (90, 180)), (60, 181, (60, 120)), (59, 181, (90, 120))],
)
def test_particles_are_four_times_as_far_from_the_median_as_the_tissue(dark, bright, tissue):
    values = np.repeat([dark, 90, 100, 120, bright], [2, 20, 56, 20, 2])
    assert statistics._range_without_particles(values, dark, bright) == tissue


@pytest.mark.parametrize("values", [[0, 100, 100, 120, 999], [0, 90, 100, 100, 999]])
def test_image_that_is_mostly_of_one_value_has_no_particles(values):
    assert statistics._range_without_particles(np.repeat(values, [2, 20, 56, 20, 2]), 0, 999) == (0, 999)


def test_range_without_particles_ends_at_values_that_occur():
    assert statistics._range_without_particles(np.r_[np.arange(300), [9000] * 9], 1, 9000) == (1, 298)


@pytest.mark.parametrize(("inner", "kept"), [(5, [90, 150]), (4, [89, 90, 150, 151])])
def test_values_beside_fill_must_resemble_the_rest_unless_the_fill_is_scattered(inner, kept):
    values = np.r_[np.linspace(100, 140, inner), 89, 90, 150, 151, 120]
    numbers = np.arange(len(values))
    found = statistics._specimen_values(values, fill=numbers == numbers[-1], edge=numbers >= inner)
    assert found[inner:].tolist() == kept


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
    assert "a: slices 2 (counted from 0) use little of the intensity range: 15 at most" in caplog.text


@pytest.mark.parametrize(("faint", "missing", "changed"), [(20, (), [3]), (19, (), []), (20, (4,), [])])
def test_only_slices_with_some_contrast_are_compared_for_local_changes(faint, missing, changed):
    narrow = (40, 40 + faint)
    stack = stack_of(*[(0, 100)] * 3, (40, 70), narrow, narrow, (0, 100), (0, 100))
    assert stack.locally_changed(missing) == changed
