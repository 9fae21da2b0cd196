"""`repair: brightness` writes slices of the same brightness and contrast, and leaves tissue as it is."""

import numpy as np
import pytest

from emdiffuse.acquisition.intensities import brightness
from emdiffuse.acquisition.intensities.brightness import EqualisedSource
from emdiffuse.evaluation.metrics import psnr
from emdiffuse.readers.arrays import ArraySource


@pytest.fixture(scope="module")
def tissue(specimen):
    return specimen[::7].astype(float)


def evened(stack, bar=0):
    source = ArraySource(stack)
    source.bar = bar
    return EqualisedSource(source, 1)


def disturbed(tissue, kind):
    """Change the slices as microscopes do, by 15 % of the range or more."""
    along = np.arange(len(tissue))
    if kind == "drift":
        return tissue + 30 * np.linspace(-1, 1, len(tissue))[:, None, None]
    if kind == "jump":
        return tissue + 30 * (along > len(tissue) // 2)[:, None, None]
    rows = np.linspace(-1, 1, tissue.shape[1]) ** 2
    return tissue - 60 * np.multiply.outer(along % 5 == 2, rows)[:, :, None]


@pytest.mark.parametrize("kind", ["drift", "jump", "shading"])
def test_brightness_repair_approaches_the_undisturbed_slices(tissue, kind):
    spoilt = np.clip(np.rint(disturbed(tissue, kind)), 0, 255).astype(np.uint8)
    mended = evened(spoilt).read(0, len(spoilt))
    assert mended.dtype == spoilt.dtype
    assert psnr(tissue, mended.astype(float), 255.0) > psnr(tissue, spoilt.astype(float), 255.0) + 2


def test_brightness_repair_keeps_padding_and_empty_slices(tissue):
    stack = tissue.astype(np.uint8)
    stack[:, :, :40] = 0
    stack[3] = 7
    mended = evened(stack).read(0, len(stack))
    assert np.array_equal(mended[:, :, :40], stack[:, :, :40])
    assert np.array_equal(mended[3], stack[3])


def test_brightness_repair_in_parts_equals_that_of_whole_slices(tissue, monkeypatch):
    stack = np.tile(disturbed(tissue[:3], "shading").clip(0, 255).astype(np.uint8), (1, 3, 2))
    stack[:, 90:110, :70] = 0
    whole = evened(stack, bar=20).read(0, 3)
    assert (whole[2] != stack[2]).any() and np.array_equal(whole[:, -20:], stack[:, -20:])
    monkeypatch.setattr("emdiffuse.acquisition.intensities.brightness.BAND_PIXELS", 50 * stack.shape[2])
    rows, columns = slice(100, stack.shape[1] - 5), slice(60, 300)
    np.testing.assert_array_equal(evened(stack, bar=20).read(1, 3, rows, columns), whole[1:3, rows, columns])


def levels_of(count):
    """Return the levels of equal slices of four cells, of which the third is different and the last empty."""
    return np.tile([[[100, 100, 130, np.nan]], [[10, 10, 20, np.nan]]], (count, 1, 1, 1))


def test_slice_is_brought_to_the_typical_levels_and_keeps_its_lasting_shading():
    levels = levels_of(3)
    levels[1] = 2 * levels[1] + [[[7]], [[0]]]
    mean, gain, target = brightness.slice_adjustments(levels)[1]
    assert (mean.tolist(), gain.tolist()) == ([[207, 207, 267, 207]], [[0.5] * 4])
    assert target.tolist() == [[100, 100, 130, 100]]


@pytest.mark.parametrize(
    ("shaded", "is_removed"),
    [(range(5, 7), True), (range(5, 15), False), (range(2), True), (range(10), False)],
)
def test_shading_is_removed_unless_most_nearby_slices_have_it(shaded, is_removed):
    levels = levels_of(20)
    levels[shaded, :, 0, 2] = 170, 80
    adjustments = brightness.slice_adjustments(levels)
    for z in (shaded[-1],) if shaded[0] == 0 else (shaded[0], shaded[-1]):
        _, gain, target = adjustments[z]
        assert (gain[0, 2], target[0, 2]) == pytest.approx((0.25, 130) if is_removed else (1, 170))


def test_every_slice_with_tissue_gets_the_median_levels(tissue):
    plane = tissue[0, :64, :96]
    resin = np.random.default_rng(0).normal(50, 1, plane.shape)
    stack = np.float32([plane, 1.5 * plane + 20, 0.7 * plane - 5, resin, 9 * plane])
    source = ArraySource(stack)
    source.missing = (4,)
    source.block = (5, 7, 9)
    equalised = EqualisedSource(source, 1)
    assert equalised.block == (1, 7, 9)
    np.testing.assert_allclose(equalised.read(0, 5), [plane, plane, plane, *stack[3:]], atol=1e-3)


def test_brightness_of_a_slice_is_that_of_its_tissue_whatever_the_resin_does(tissue):
    stack = np.random.default_rng(0).normal(900, 1, (3, 128, 288))
    stack[1] += 500
    stack[:, :, :128] = tissue[0, :128, :128]
    np.testing.assert_allclose(evened(np.float32(stack)).plane(1)[:, :128], tissue[0, :128, :128], atol=8)


def test_shading_of_one_slice_is_removed_alike_in_every_orientation(tissue):
    side = brightness.MIN_CELL_SIDE
    plane = np.tile(np.resize(tissue[0], (side, side)), (2, 3))
    y, x = np.indices(plane.shape)
    stack = np.float32([plane, plane + 0.2 * y - 0.3 * x, plane])
    mended = evened(stack).plane(1)
    inner = (slice(side // 2, -side // 2),) * 2  # between the centres of the cells
    assert np.std((mended - plane)[inner]) < 0.2 * np.std((stack[1] - plane)[inner])
    np.testing.assert_allclose(evened(np.rot90(stack, axes=(1, 2))).plane(1), np.rot90(mended), atol=0.01)


def test_levels_of_cells_ignore_padding_and_a_particle():
    side = brightness.MIN_CELL_SIDE
    values = np.random.default_rng(0).normal(np.repeat([100, 200, 300], side), 10, (side, 3 * side))
    values[:20, :side] = values[20:, -side:] = np.nan
    values[50, 50] = 1e6
    expected = [[[100, 200, np.nan]], [[10, 10, np.nan]]]
    np.testing.assert_allclose(brightness.cell_levels(values, values.shape), expected, atol=0.5)
