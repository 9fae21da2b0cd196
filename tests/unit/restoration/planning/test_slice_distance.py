"""A clean volume with large voxels keeps its finest tissue, and a noisy one gains from its neighbours."""

import numpy as np
import pytest
import tifffile
from helpers import write_volume
from scipy.ndimage import gaussian_filter

import emdiffuse
from emdiffuse.decision.decision import are_distant
from emdiffuse.restoration.planning.slice_distance import slice_distance_in_store
from emdiffuse.stores.volume import open_volume


def binned(volume, factor, depth=9):
    side = min(volume.shape[1:]) // factor
    part = np.float32(volume[: depth * factor, : side * factor, : side * factor])
    return part.reshape(depth, factor, side, factor, side, factor).mean((1, 3, 5))


def relative_error(result, truth):
    return (result - truth).std() / truth.std()


def test_binned_volume_stays_as_it_is(specimen):
    volume = binned(specimen, 4)
    assert relative_error(emdiffuse.restore(volume)[4], volume[4]) < 0.06


def test_binned_slices_stay_as_they_are_between_gaps(specimen):
    volume = binned(specimen, 4)
    restored = emdiffuse.restore(volume, instrument="fib-sem", factor=2, align=False)
    assert relative_error(restored[8], volume[4]) < 0.06


@pytest.mark.parametrize(("factor", "noise", "is_distant"), [(4, 0, True), (4, 0.5, False), (1, 0, False)])
def test_only_a_clean_store_with_large_voxels_counts_as_distant(
    specimen, tmp_path, factor, noise, is_distant
):
    values = binned(specimen, factor)
    values += np.random.default_rng(0).normal(0, noise * values.std(), values.shape)
    volume = open_volume(write_volume(tmp_path / "v.ome.zarr", values, (10, 10, 10)))
    assert are_distant(slice_distance_in_store(volume)) == is_distant


@pytest.mark.slow
@pytest.mark.parametrize("name", ["medulla_validation_far_250", "hippocampus_5nm_80x160"])
def test_real_binned_volume_stays_as_it_is(real_data, name):
    volume = binned(tifffile.imread(real_data / "more" / f"{name}.tif", key=range(36)), 4)
    assert relative_error(emdiffuse.restore(volume)[4], volume[4]) < 0.06


@pytest.mark.slow
def test_coarse_noise_in_real_tissue_is_still_removed_by_the_neighbours(real_data):
    truth = np.float32(tifffile.imread(real_data / "more/mef_hsv1_fibsem_26x94x302.tif", key=range(8, 15)))
    noise = gaussian_filter(np.random.default_rng(0).normal(size=truth.shape), (0, 1.2, 1.2))
    stack = np.float32(truth + 0.4 * truth.std() * noise / noise.std())
    alone = relative_error(emdiffuse.restore(stack, neighbours=False)[3], truth[3])
    assert relative_error(emdiffuse.restore(stack)[3], truth[3]) < 0.8 * alone
