"""`repair: brightness` writes slices of the same brightness and contrast, and leaves tissue as it is."""

import numpy as np
import pytest
import tifffile

from emdiffuse.acquisition.acquire import acquire
from emdiffuse.acquisition.intensities import brightness
from emdiffuse.acquisition.intensities.brightness import EqualisedSource
from emdiffuse.evaluation.metrics import psnr
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.stores.volume import open_volume

SIZE = (40.0, 10.0, 10.0)


@pytest.fixture(scope="module")
def tissue(specimen):
    return specimen[::4].astype(float)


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
    stack = np.tile(disturbed(tissue[:4], "shading").clip(0, 255).astype(np.uint8), (1, 3, 2))
    stack[:, 90:110, :70] = 0
    whole = evened(stack, bar=20).read(0, 4)
    assert (whole[2] != stack[2]).any() and np.array_equal(whole[:, -20:], stack[:, -20:])
    monkeypatch.setattr("emdiffuse.acquisition.intensities.brightness.BAND_PIXELS", 50 * stack.shape[2])
    rows, columns = slice(100, stack.shape[1] - 5), slice(60, 300)
    np.testing.assert_array_equal(evened(stack, bar=20).read(1, 3, rows, columns), whole[1:3, rows, columns])


@pytest.mark.slow
def test_store_records_the_brightness_repair(tissue, tmp_path):
    raw = tmp_path / "raw.tif"
    tifffile.imwrite(raw, np.clip(disturbed(tissue, "jump"), 0, 255).astype(np.uint8))
    stores = {}
    for evens in (False, True):
        out = tmp_path / f"{evens}.ome.zarr"
        acquire(str(raw), SIZE, out, "sbf", brightness=evens)
        stores[evens] = open_volume(out)
    assert [store.facts.evened for store in stores.values()] == [False, True]
    means = {key: store.array[:, :, :].mean((1, 2)) for key, store in stores.items()}
    assert np.ptp(means[True]) < np.ptp(means[False]) / 4


@pytest.mark.parametrize(("size", "cells"), [((127, 256), (1, 2)), ((400, 9000), (3, 16))])
def test_cells_are_large_and_few(size, cells):
    assert brightness.cell_levels(np.ones((6, 32)), size).shape == (2, *cells)


def test_cell_is_measured_without_outliers_if_most_of_it_is_known():
    values = np.tile([10.0, 30.0], (20, 20))
    values[0, 1] = 9000
    values[10:, 20:] = np.nan
    levels = brightness.cell_levels(values, (128, 256))
    np.testing.assert_allclose(levels[:, 0], [[20, np.nan], [10, np.nan]])


def test_cells_are_interpolated_between_their_centres():
    cells = np.array([[0.0, 8, 24], [100, 108, 124]])
    found = brightness._interpolate_cells(cells, np.s_[:4, :12], np.s_[1:4, 1:12])
    assert found == pytest.approx(np.add.outer([25, 75, 100], [0, 1, 3, 5, 7, 10, 14, 18, 22, 24, 24]))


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
    [(range(5, 10), True), (range(5, 11), False), (range(3), True), (range(6), False)],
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


def test_slice_with_much_resin_is_measured_in_its_tissue(tissue):
    plane = np.random.default_rng(0).normal(900, 1, (128, 288))
    plane[:, :128] = tissue[0, :128, :128]
    levels, _ = evened(np.float32([plane]))._measure_levels(0)
    assert levels[0, 0, 0] == levels[0, 0, 1] == pytest.approx(plane[:, :128].mean(), abs=8)


def test_large_slice_is_measured_on_a_grid_that_continues_across_bands(tissue, monkeypatch):
    monkeypatch.setattr(brightness, "MAX_SAMPLES_PER_SIDE", 3)
    monkeypatch.setattr(brightness, "BAND_PIXELS", 10 * 90)
    stack = np.float32(tissue[:1, :130, :90])
    levels, _ = evened(stack, bar=20)._measure_levels(0)
    assert levels == pytest.approx(brightness.cell_levels(stack[0, :110:3, ::2], (110, 90)))


def test_padding_is_recognised_in_a_box_that_holds_little_of_it(tissue):
    stack = np.uint8(tissue[:1, :64, :96])
    stack[:, :, :20] = stack[:, :, 76:] = 0
    equalised = evened(stack, bar=6)
    _, unchanged = equalised._read_with_fill(0, np.s_[56:60, 18:78])
    assert unchanged[:2].tolist() == [[True] * 2 + [False] * 56 + [True] * 2] * 2 and unchanged[2:].all()
