"""Lateral planes are cut from blocks that a restorer has made isotropic, here by repeating their slices."""

import numpy as np
import pytest
from noise_volumes import assert_close, masked, noise, origin_at, settings, stored
from scipy.ndimage import gaussian_filter

from emdiffuse.patches import lateral
from emdiffuse.patches.cut import PatchStore, cut_patches
from emdiffuse.patches.held_out import read_regions, write_regions
from emdiffuse.patches.lateral import RestoredSource, resumable_restoration
from emdiffuse.patches.origins import TRAINING


@pytest.fixture
def restorers(monkeypatch):
    """The name of the restorer of each block that was restored."""
    names = []

    def repeat_slices(folder, slices, grid):
        names.append(folder.name)
        return slices[(np.arange(int(grid.slices * grid.factor)) / float(grid.factor)).astype(int)]

    monkeypatch.setattr("emdiffuse.models.blocks.restore_block", repeat_slices)
    return names


def restored(folder, values, spacing=25, patches=(), validated=True, **facts):
    model = settings("vemdiffuse-a", {"restored_planes": True, **dict(patches)})
    source = RestoredSource(stored(folder, values, spacing, **facts), model, validated)
    source.work = folder
    return source


def test_planes_come_from_the_block_that_holds_their_first_voxel(tmp_path, restorers):
    values = noise(9, 40, 18)
    source = restored(tmp_path, values)
    isotropic = values[np.arange(22) * 2 // 5]
    planes = source.planes(origin_at(axis=1), np.s_[1:8, 25:35, 1:17])
    assert_close(planes, isotropic[2:18, 25:35, 1:17].swapaxes(0, 1), 1e-3)
    mirrored = isotropic[[*range(7, 22), 21]]
    planes = source.planes(origin_at(axis=2), np.s_[3:10, 20:21, 8:18])
    assert_close(planes, np.moveaxis(mirrored[:, 20:21, 8:], 2, 0), 1e-3)


def test_block_is_restored_once_and_by_the_current_model(tmp_path, restorers):
    for _ in range(2):
        source = restored(tmp_path, noise(3, 16, 16), patches={"restorer": "vemdiffuse@4"}, validated=False)
        assert not list(source.held_out())
    assert restorers == ["vemdiffuse"]


def test_held_out_block_is_stored_as_planes_along_y_and_x(tmp_path, restorers):
    values = noise(4, 40, 28)
    source = restored(tmp_path, values, spacing=20, missing=(0, 2), thickness=0.5)
    write_regions(tmp_path, [source], [])
    regions = read_regions(tmp_path)
    held_out = values[:, 24:].copy()
    truth = held_out.repeat(2, 0)
    held_out[[0, 2]] = np.nan
    for name, block in (("truth", truth), ("slices", held_out)):
        along_x = np.moveaxis(block, 2, 0)
        for region, expected in zip(regions, (block.swapaxes(0, 1), along_x[:14], along_x[14:]), strict=True):
            assert_close(getattr(region, name).array[:, :, :], expected, 1e-3)
    truth, slices = regions[0].truth, regions[0].slices
    assert (truth.voxel_size, slices.voxel_size, slices.facts.thickness) == ((10, 10, 10), (10, 20, 10), 0.5)
    assert truth.intensity.as_json() == slices.intensity.as_json() == {"low": -1, "high": 1}


@pytest.mark.parametrize(("error", "is_kept"), [(KeyboardInterrupt, True), (RuntimeError, False)])
def test_restored_blocks_survive_an_interruption_but_not_an_error(tmp_path, error, is_kept):
    source = restored(tmp_path, noise(2, 2, 2))
    with pytest.raises(error), resumable_restoration([source], tmp_path / "p.zarr"):
        (source.work / "block.npy").touch()
        raise error
    assert (source.work / "block.npy").exists() == is_kept


def smooth_tissue(sigma):
    field = gaussian_filter(noise(40, 56, 48), sigma, mode="wrap")
    return field / (4 * field.std())


@pytest.mark.parametrize(("sigma_z", "least", "most"), [(2, 0.85, 1.15), (1, 1.5, 5), (4, 0, 0.6)])
@pytest.mark.parametrize("thickness", [0, 1])
def test_roughness_is_one_in_isotropic_tissue_whatever_the_flicker(tmp_path, thickness, sigma_z, least, most):
    slabs = smooth_tissue((sigma_z, 2, 2)).reshape(20, 2, 56, 48)
    slices = slabs.mean(axis=1) if thickness else slabs[:, 0]
    flicker = 0.2 * noise(20, 1, 1)
    source = restored(tmp_path, slices + flicker, spacing=20, thickness=thickness, validated=False)
    assert least < source.roughness() < most


def test_store_records_the_spacing_of_its_planes_and_warns_of_unrelated_slices(tmp_path, restorers, caplog):
    volume = stored(tmp_path, smooth_tissue((0, 3, 3))[:6, :36, :16], spacing=30)
    model = settings("vemdiffuse-a", {"restored_planes": True, "limit": 2})
    cut_patches([volume], model, tmp_path / "p.zarr")
    planes = PatchStore(tmp_path / "p.zarr").facts.lateral
    assert planes.spacing == 3 and planes.roughness > 2
    assert f"{volume}: {planes.objection}" in caplog.text
    assert {path.name for path in tmp_path.iterdir()} == {volume.name, "p.zarr"}, "no restored block remains"


def test_only_blocks_of_tissue_are_restored_and_more_for_a_larger_budget(tmp_path, monkeypatch):
    monkeypatch.setattr(lateral, "MAX_BLOCK_SIDE", 40)
    values = noise(4, 40, 240)
    values[:, :, :40] = 0.5

    def first_columns(limit):
        patches = {"limit": limit}
        source = restored(tmp_path, values, patches=patches, validated=False)
        source.volume = masked(source.volume, np.s_[:, :, :200])
        source.volume.tissue_mask.cells[:, :, 80:120] = False
        return {grid.first.x for grid in source.grids(0, TRAINING)}

    assert first_columns(limit=100_000) == {40, 120, 160}
    assert len(first_columns(limit=10)) == 1
