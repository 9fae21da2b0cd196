"""The same tissue gets the same value in neighbouring slices, whatever else changes along the stack."""

import numpy as np
import pytest
import tifffile
from scipy import ndimage

from emdiffuse.acquisition.acquire import acquire
from emdiffuse.acquisition.conversion.on_demand import SourceVolume
from emdiffuse.acquisition.defects.screening import classify_slices, screen_stack
from emdiffuse.acquisition.intensities import matched_ranges as matching
from emdiffuse.acquisition.intensities.ranges import SliceStatistics
from emdiffuse.acquisition.intensities.statistics import measure_image
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.stores.volume import open_volume

RESIN = 180


def normalised(slices):
    """Return slices with a mean of 128 and a contrast of 25."""
    return np.float32(128 + 25 * (slices - slices.mean()) / slices.std())


@pytest.fixture(scope="module")
def tissue(specimen):
    return normalised(specimen[:60:3, :128, :128])


def noisy(stack, sigma=5):
    return stack + np.random.default_rng(0).normal(0, sigma, stack.shape).astype(np.float32)


def ranges_of(stack, missing=()):
    return matching.matched_ranges([measure_image(plane) for plane in stack], missing)


def in_units(stack, ranges):
    low, high = ranges[..., None, None]
    return 2 * (stack - low) / (high - low) - 1


def flickering(stack, seed=0):
    gain, offset = np.random.default_rng(seed).normal(size=(2, len(stack), 1, 1))
    return 128 + (stack - 128) * (1 + 0.12 * gain) + 6 * offset


def test_flicker_of_brightness_and_contrast_is_removed(specimen):
    tissue = normalised(specimen[:60:3])
    stack = flickering(tissue)
    matched, steady = ranges_of(noisy(stack))
    low, high = steady[..., None, None]
    evened = low + (in_units(stack, matched) + 1) * (high - low) / 2
    for statistic in (np.mean, np.std):
        before, after = (
            np.diff(statistic(each, (1, 2)) - statistic(tissue, (1, 2))) for each in (stack, evened)
        )
        assert after.std() < 0.4 * before.std()


def test_first_slice_does_not_set_the_brightness_of_its_neighbours(tissue):
    offsets = np.array([-15, *[6, -6, 0] * 6, 0])
    matched, steady = ranges_of(noisy(tissue + offsets[:, None, None]))
    remaining = offsets - (matched - steady).mean(0)
    assert np.abs(remaining[1:4]).max() < 8


def test_flicker_is_told_from_drift_at_the_ends_too(tissue):
    z = np.arange(len(tissue))
    flicker = 6.0 * (-1) ** z
    matched, steady = ranges_of(noisy(tissue + (flicker + 2 * z)[:, None, None]))
    remaining = flicker - (matched - steady).mean(0)
    assert np.abs(remaining).max() < 4.5 and np.abs(remaining[2:-2]).max() < 2


def test_lasting_jump_among_flickering_slices_is_kept(tissue):
    z = np.arange(len(tissue))
    offsets = 3.0 * (-1) ** z + 80 * (z >= 10)
    matched, steady = ranges_of(noisy(tissue + offsets[:, None, None]))
    remaining = offsets - (matched - steady).mean(0)
    assert np.abs(remaining - 80 * (z >= 10)).max() < 12


@pytest.mark.parametrize("change", ["drift", "charging", "noisier slice", "resin first"])
def test_other_changes_are_no_flicker(tissue, change):
    stack = noisy(tissue)
    if change == "drift":
        stack += np.linspace(-30, 30, len(stack))[:, None, None]
    elif change == "charging":
        stack[[5, 8, 9], 20:60, 20:60] -= 60
    elif change == "noisier slice":
        stack[7] = noisy(tissue[7], 20)
    elif change == "resin first":
        stack[:8] = noisy(np.full_like(stack[:8], RESIN))
    matched, steady = ranges_of(stack)
    assert np.abs(matched - steady).mean(0).max() < 1


@pytest.mark.parametrize("slope", [15, 200], ids=["gradually", "at once"])
def test_resin_changes_its_value_smoothly_where_the_specimen_begins(tissue, slope):
    z, _, x = np.indices(tissue.shape)
    stack = noisy(np.where(x < slope * (z - 9), tissue, RESIN))
    matched, _ = ranges_of(stack)
    resin = in_units(np.full((len(stack), 1, 1), RESIN), matched).ravel()
    bends = np.diff(resin, 2) * np.ptp(matched, axis=0)[1:-1] / 2
    assert np.abs(bends).max() < 3  # grey levels
    assert np.abs(in_units(stack, matched)[14:]).mean() < 0.7


@pytest.mark.each_value_once
@pytest.mark.parametrize(("gain", "offset"), [(1, 60), (5, 0), (0.2, 3000)])
@pytest.mark.parametrize("side", [128, 24], ids=["measured", "too small to compare"])
def test_ranges_follow_a_jump_at_once(tissue, gain, offset, side):
    stack = noisy(tissue[:, :side, :side])
    stack[10:] = gain * stack[10:] + offset + 1000 * (side == 24)
    matched, steady = ranges_of(stack)
    unit = in_units(stack, matched)
    assert abs(unit[9].mean() - unit[10].mean()) < 0.2
    assert unit[10].std() == pytest.approx(unit[9].std(), rel=0.25)
    assert np.abs((matched - steady) / np.ptp(steady, axis=0)).max() < 0.02


@pytest.fixture(scope="module")
def long_stack(specimen):
    slices = np.stack([specimen[abs(z % 120 - 60), :64, :64] for z in range(0, 400, 2)])
    return noisy(flickering(slices.astype(np.float32)), 3).astype(np.float32)


@pytest.fixture(scope="module")
def measured(long_stack):
    return [measure_image(plane) for plane in long_stack[:50]]


@pytest.mark.parametrize("change", ["appended", "replaced", "left out"])
def test_distant_change_leaves_every_bit_of_the_ranges(long_stack, measured, change):
    before = np.array(matching.matched_ranges(measured[:45]))
    if change == "appended":
        after = matching.matched_ranges(measured)
    elif change == "replaced":
        after = matching.matched_ranges([*measured[:44], measure_image(3 * long_stack[0])])
    else:
        after = matching.matched_ranges(measured[:45], missing=[44])
    unaffected = 44 - matching.INFLUENCE_RADIUS
    np.testing.assert_array_equal(np.array(after)[..., :unaffected], before[..., :unaffected])
    assert (np.array(after)[..., :45] != before).any()


@pytest.mark.parametrize("unit", [1 / 256, 256])
def test_ranges_do_not_depend_on_the_unit_of_the_intensities(long_stack, measured, unit):
    plain = np.array(matching.matched_ranges(measured[:12]))
    np.testing.assert_allclose(np.array(ranges_of(unit * long_stack[:12])) / unit, plain, atol=0.01)


@pytest.mark.slow
def test_part_of_a_volume_gets_the_ranges_of_the_whole(long_stack, tmp_path):
    stack = long_stack.copy()
    stack[[60, 61, 62, 75, 76, 130]] = 0
    tifffile.imwrite(tmp_path / "raw.tif", stack, photometric="minisblack")
    acquire(tmp_path / "raw.tif", (20, 10, 10), tmp_path / "a.ome.zarr", "a")
    stored = open_volume(tmp_path / "a.ome.zarr")
    assert stored.facts.missing == (60, 61, 62, 75, 76, 130)
    source = SourceVolume(ArraySource(stack), (20, 10, 10), stored.made)
    for z in (3, 61, 80, 128, 196):
        part = source.measured_around(z, z).intensity
        for name in ("matched", "steady"):
            own, whole = (
                np.array(getattr(each, name))[:, z - 3 : z + 4] for each in (part, stored.intensity)
            )
            np.testing.assert_array_equal(own, whole)


def test_interpolated_edge_of_padding_is_no_tissue(tissue):
    plane = noisy(tissue[0]) * 30 + 29000
    aligned = ndimage.shift(np.pad(plane, 20), (0.4, 0.3), order=1)
    assert measure_image(aligned).width == pytest.approx(measure_image(plane).width, rel=0.1)


@pytest.mark.slow
def test_each_inverted_slice_gets_the_brightness_of_its_neighbours(tissue):
    intact = noisy(tissue + np.linspace(-15, 15, len(tissue))[:, None, None]) * 30 + 20000
    stack = intact.copy()
    stack[4] = 47000 - stack[4]
    stack[15:17] = 49000 - stack[15:17]
    corrected = screen_stack(ArraySource(stack.astype(np.uint16))).read(0, len(stack))
    assert np.abs((corrected - intact).mean((1, 2))).max() < 2 * 30


@pytest.mark.slow
@pytest.mark.parametrize("jitter", [1, 3])
def test_jittering_platinum_cap_is_no_damage(tissue, jitter):
    block = tissue[:10].copy()
    block[:, :25] = 15
    block[:, 25:45] = 245
    shifts = np.random.default_rng(1).normal(0, jitter, (len(block), 2))
    stack = [
        ndimage.shift(plane, shift, order=1, mode="nearest")
        for plane, shift in zip(block, shifts, strict=True)
    ]
    assert not classify_slices(ArraySource(noisy(np.stack(stack), 8)))[0].damaged


@pytest.mark.slow
def test_noisy_resin_around_the_specimen_is_not_reported(tissue):
    stack = tissue.copy()
    stack[:3] = RESIN
    stack[-3:] = RESIN
    assert not classify_slices(ArraySource(noisy(stack, 25)))[0].unmatched


@pytest.mark.slow
@pytest.mark.parametrize("height", [20, 33])
def test_end_of_a_cell_is_not_another_magnification(specimen, height):
    z, y, x = np.ogrid[0:50:5, :184, :184]
    distance = np.sqrt((z + 130 - height) ** 2 + (y - 92) ** 2 + (x - 90) ** 2) - 130
    stack = RESIN + np.clip(0.5 - distance / 3, 0, 1) * (specimen[:60:6].astype(np.float32) - RESIN - 30)
    assert not classify_slices(ArraySource(noisy(stack)))[0].unusable


def with_range(low, high, median=np.nan):
    return SliceStatistics(low, high, low, high, 0, 0, (low, high), (low, high), median)


def test_uniform_slices_share_one_range():
    matched, steady = matching.matched_ranges([with_range(3.0, 3.0), with_range(9, 9), with_range(5, 5)])
    assert matched.tolist() == steady.tolist() == [[2.5] * 3, [9.5] * 3]


def test_skipped_slices_lie_between_their_neighbours():
    slices = [with_range(0, 0.5), with_range(7, 7), with_range(0, 9), with_range(300, 306.5)]
    assert matching.matched_ranges(slices, [2]).steady == pytest.approx(
        np.array([[0, 100, 200, 300], [0.5, 102.5, 204.5, 306.5]])
    )


def test_wider_range_is_reached_gradually_before_it_is_needed():
    is_wide = np.arange(40) >= 25
    slices = [with_range(10.0 - 5 * wide, 90.0 + 30 * wide) for wide in is_wide]
    lows, highs = matching.matched_ranges(slices).steady
    assert (lows[0], highs[0]) == pytest.approx((10, 90))
    assert lows[is_wide] == pytest.approx(5) and highs[is_wide] == pytest.approx(120)
    assert np.diff(highs).min() + 1e-9 >= 0 and np.diff(highs).max() < 10


def test_single_wide_slice_does_not_widen_the_range_of_its_neighbours():
    slices = [with_range(10.0, 140.0 if z == 15 else 90.0) for z in range(31)]
    assert matching.matched_ranges(slices).steady[1, 14] == pytest.approx(90)


def test_slices_with_a_charged_region_do_not_widen_any_range():
    slices = [with_range(10.0, 140.0 if z in (5, 6, 7) else 90.0, median=50.0) for z in range(13)]
    assert matching.matched_ranges(slices).steady[1] == pytest.approx(90)


def test_slice_whose_range_is_far_from_that_of_the_others_gets_its_own():
    slices = [with_range(10.0, 20.0)] * 5 + [with_range(400.0, 420.0)] * 5
    assert (
        pytest.approx(np.array([[10, 20], [400, 420]]))
        == matching.matched_ranges(slices).matched[:, [4, 5]].T
    )
