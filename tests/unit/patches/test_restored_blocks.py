"""Lateral planes are cut from blocks that a restorer has made isotropic, here by repeating their slices."""

from fractions import Fraction

import numpy as np
import pytest
from noise_volumes import assert_close, masked, noise, origin_at, settings, stored

from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.patches import lateral
from emdiffuse.patches.held_out import read_regions, write_regions
from emdiffuse.patches.lateral import RestoredSource, resumable_restoration
from emdiffuse.patches.origins import TRAINING, VALIDATION


@pytest.fixture
def restorers(monkeypatch):
    """The name of the restorer of each block that was restored."""
    names = []

    def repeat_slices(name, slices, grid):
        names.append(name)
        return slices[(np.arange(int(grid.slices * grid.factor)) / float(grid.factor)).astype(int)]

    monkeypatch.setattr(lateral, "model_folder", str)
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


def test_block_is_restored_once_by_each_restorer(tmp_path, restorers):
    for restorer in (None, None, "vemdiffuse@5"):
        source = restored(tmp_path, noise(3, 16, 16), patches={"restorer": restorer}, validated=False)
        assert not list(source.held_out())
    assert restorers == [lateral.DEFAULT_RESTORER, "vemdiffuse@5"]


def test_held_out_block_is_stored_as_planes_along_y_and_x(tmp_path, restorers):
    values = noise(4, 40, 28)
    source = restored(tmp_path, values, spacing=20, missing=(2,), thickness=0.5)
    write_regions(tmp_path, [source], [])
    regions = read_regions(tmp_path)
    held_out = values[:, 24:].copy()
    truth = held_out.repeat(2, 0)
    held_out[2] = np.nan
    for name, block in (("truth", truth), ("slices", held_out)):
        along_x = np.moveaxis(block, 2, 0)
        for region, expected in zip(regions, (block.swapaxes(0, 1), along_x[:14], along_x[14:]), strict=True):
            assert_close(getattr(region, name).array[:, :, :], expected, 1e-3)
    truth, slices = regions[0].truth, regions[0].slices
    assert (truth.voxel_size, slices.voxel_size, slices.facts.thickness) == ((10, 10, 10), (10, 20, 10), 0.5)
    assert truth.intensity.as_json() == slices.intensity.as_json() == {"low": -1, "high": 1}


@pytest.mark.parametrize(("width", "depths"), [(25, [25]), (26, [13, 13])])
def test_held_out_planes_span_at_most_eight_of_the_longest_gaps(tmp_path, restorers, width, depths):
    source = restored(tmp_path, noise(2, 40, width))
    source.model = source.model.but(factor=(2, 3))
    write_regions(tmp_path, [source], [])
    assert [region.truth.array.shape[0] for region in read_regions(tmp_path)] == [16, *depths]


def test_restorer_is_told_the_missing_slices_of_its_block(tmp_path):
    source = restored(tmp_path, noise(9, 2, 2), missing=(1, 2, 5, 6), thickness=0.3)
    assert source._slice_grid(np.s_[2:6, 0:2, 0:2]) == SliceGrid(4, Fraction(5, 2), (0, 3), Fraction(3, 10))


def test_blocks_have_contrast_some_tissue_and_several_slices(tmp_path, monkeypatch):
    monkeypatch.setattr(lateral, "MAX_BLOCK_SIDE", 1)  # which leaves 2.5 patches: 40 pixels, or 14 slices
    values = noise(14, 4, 160)
    values[:, :, 40:80] *= 0.03
    source = restored(tmp_path, values, spacing=30, validated=False)
    source.volume = masked(source.volume, np.s_[:, :, np.r_[:80, 159]])
    assert sorted(source._tissue_boxes(TRAINING)) == [np.s_[0:14, 0:4, 0:40], np.s_[0:14, 0:4, 120:160]]
    for depth, count in ((1, 0), (2, 1)):
        assert len(restored(tmp_path, noise(depth, 4, 4), validated=False)._boxes) == count


@pytest.mark.parametrize(("restorer", "count"), [(None, 8), ("vemdiffuse@5", 3)])
def test_datasets_share_the_blocks_that_the_limit_allows(tmp_path, monkeypatch, restorer, count):
    source = restored(tmp_path, noise(2, 2, 2), patches={"restorer": restorer, "limit": 3001})
    source.model = source.model.but(datasets=("a", "b"))
    monkeypatch.setattr(source, "_tissue_boxes", lambda split: range(20))
    assert [len(source._split_boxes(split)) for split in (TRAINING, VALIDATION)] == [count, 2]


@pytest.mark.parametrize(("error", "is_kept"), [(KeyboardInterrupt, True), (RuntimeError, False)])
def test_restored_blocks_survive_an_interruption_but_not_an_error(tmp_path, error, is_kept):
    source = restored(tmp_path, noise(2, 2, 2))
    with pytest.raises(error), resumable_restoration([source], tmp_path / "p.zarr"):
        (source.work / "block.npy").touch()
        raise error
    assert (source.work / "block.npy").exists() == is_kept


def test_changes_in_the_plane_are_interpolated_to_the_spacing_of_the_slices():
    _, y, x = np.indices((3, 9, 8))
    along_z, in_plane = lateral._mean_squared_changes(2.0 * y + x + [[[0]], [[5]], [[7]]], 2.25, 2)
    assert (along_z, in_plane) == pytest.approx((0, (2**2 + 1) * (0.75 * 2**2 + 0.25 * 3**2)))


def test_changes_along_z_are_averaged_over_the_thickness_and_the_spacing():
    rows = np.zeros((3, 8, 9))
    rows[1:] = (-1) ** np.arange(8)[:, None]
    # Only one of the two steps has a change. Three alternating rows average to a third.
    assert lateral._mean_squared_changes(rows, 3, 1)[0] == pytest.approx((1 + 1 / 9) / 2)


def test_roughness_weights_blocks_by_their_size(tmp_path, monkeypatch):
    source = restored(tmp_path, noise(4, 2, 2), spacing=40, thickness=0.5)
    source._blocks = {TRAINING: [np.s_[0:3, 0:2, 0:2]], VALIDATION: [np.s_[3:4, 0:2, 0:2]]}
    monkeypatch.setattr(
        lateral,
        "_mean_squared_changes",
        lambda slices, spacing, thickness: (len(slices), spacing + thickness),
    )
    assert source.roughness() == pytest.approx((3 * 3 + 1 * 1) / 4 / (4 + 2))
