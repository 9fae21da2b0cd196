"""A clean volume with large voxels keeps its finest tissue, and a noisy one gains from its neighbours."""

import numpy as np
import pytest
import tifffile
from helpers import write_volume
from scipy.ndimage import gaussian_filter

import emdiffuse
from emdiffuse.imaging.resampling import block_means
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.restoration.planning.stack_survey import compare_slices, compare_stored_slices
from emdiffuse.stores.survey import InputSurvey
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


@pytest.mark.parametrize(("factor", "noise", "is_tissue"), [(4, 0, True), (4, 0.5, False), (1, 0, False)])
def test_only_a_clean_store_with_large_voxels_has_unshared_tissue(
    specimen, tmp_path, factor, noise, is_tissue
):
    values = binned(specimen, factor)
    values += np.random.default_rng(0).normal(0, noise * values.std(), values.shape)
    volume = open_volume(write_volume(tmp_path / "v.ome.zarr", values, (10, 10, 10)))
    assert compare_stored_slices(InputSurvey(stack=True), volume).has_unshared_tissue == is_tissue


def test_hot_pixels_do_not_make_noisy_slices_look_clean(specimen):
    random = np.random.default_rng(0)
    stack = np.float32(random.normal(specimen[:7, :96, :96], 25))
    stack[random.random(stack.shape) < 5e-4] = 10_000
    assert not compare_slices(InputSurvey(stack=True), ArraySource(stack), 1).has_unshared_tissue


def test_neighbours_on_request_still_remove_a_coarse_noise_from_a_binned_volume(specimen):
    volume = binned(specimen, 4)
    noise = gaussian_filter(np.random.default_rng(0).normal(size=volume.shape), (0, 1.2, 1.2))
    stack = np.float32(volume + 0.8 * volume.std() * noise / noise.std())
    restored = emdiffuse.restore(stack, neighbours=True)
    assert relative_error(restored[4], volume[4]) < 0.95 * relative_error(stack[4], volume[4])


@pytest.mark.slow
@pytest.mark.parametrize("name", ["medulla_validation_far_250", "hippocampus_5nm_80x160"])
def test_real_binned_volume_stays_as_it_is(real_data, name):
    volume = binned(tifffile.imread(real_data / "more" / f"{name}.tif", key=range(36)), 4)
    assert relative_error(emdiffuse.restore(volume)[4], volume[4]) < 0.06


@pytest.mark.slow
def test_coarse_noise_in_real_tissue_is_still_removed_by_the_neighbours(real_data):
    truth = np.float32(tifffile.imread(real_data / "more/mef_hsv1_fibsem_26x94x302.tif", key=range(8, 15)))
    noise = gaussian_filter(np.random.default_rng(0).normal(size=truth.shape), (0, 0.8, 0.8))
    stack = np.float32(truth + 0.4 * truth.std() * noise / noise.std())
    alone = relative_error(emdiffuse.restore(stack, neighbours=False)[3], truth[3])
    assert relative_error(emdiffuse.restore(stack)[3], truth[3]) < 0.9 * alone


@pytest.mark.slow
def test_real_binned_sections_keep_their_vesicles(real_data):
    sections = np.float32(tifffile.imread(real_data / "more/vnc_vesicle_cloud_4x384.tif"))
    stack = np.stack([block_means(section, 3) for section in sections])
    restored = emdiffuse.restore(stack, "emdiffuse-n", voxel_size=(46, 13.8, 13.8))
    assert relative_error(restored[2], stack[2]) < 0.15


@pytest.mark.slow
def test_coarse_noise_in_a_real_binned_volume_is_not_taken_for_tissue(real_data):
    volume = binned(tifffile.imread(real_data / "more/medulla_validation_far_250.tif", key=range(18)), 2)
    noise = gaussian_filter(np.random.default_rng(0).normal(size=volume.shape), (0, 0.8, 0.8))
    stack = np.float32(volume + 10 * noise / noise.std())
    assert not compare_slices(InputSurvey(stack=True), ArraySource(stack), 1).has_unshared_tissue
