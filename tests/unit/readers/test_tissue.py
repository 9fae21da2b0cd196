"""Tissue masks of any resolution, on the cells of a volume."""

import numpy as np
import pytest
import tifffile
from helpers import write_volume

from emdiffuse.readers import tissue
from emdiffuse.readers.tissue import tissue_provenances
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.placement import GridStep, Placement, VoxelGrid
from emdiffuse.stores.transforms import SliceTransforms
from emdiffuse.stores.volume import open_volume


def read_onto(drawn, volume):
    return tissue.read_tissue_mask(tissue.open_tissue_mask(drawn), volume)


def read_tissue_mask(drawn, shape):
    return read_onto(drawn, Placement(raw=VoxelGrid(shape=shape)))


@pytest.mark.parametrize("sides", [(5, 9, 14), (31, 50, 80), (6, 25, 40)], ids=["coarser", "finer", "equal"])
@pytest.mark.parametrize("max_cells", [8, 1000, 2**26])
def test_no_marked_voxel_is_lost(monkeypatch, sides, max_cells):
    monkeypatch.setattr(tissue, "READ_SHAPE", (5, 27, 27))
    monkeypatch.setattr(tissue, "MAX_CELLS", max_cells)
    shape = (6, 25, 40)
    marked = np.random.default_rng(0).integers(sides, size=(12, 3))
    drawn = np.zeros(sides, bool)
    drawn[*marked.T] = True
    mask = read_tissue_mask(drawn, shape)
    in_volume = ((marked + 0.5) * shape / sides).astype(int)
    assert mask.cells[*(in_volume // mask.cell).T].all()
    assert mask.made == tissue_provenances(drawn.astype(np.uint8) * 255)[0]


def test_mask_grows_by_less_than_a_cell():
    drawn = np.zeros((2, 8, 8), bool)
    drawn[1, 2, 3:5] = True
    np.testing.assert_array_equal(
        read_tissue_mask(drawn, (4, 64, 64)).cells, np.kron(drawn, np.ones((2, 2, 2)))
    )


@pytest.mark.parametrize(("side", "length"), [(5, 130), (4, 150)], ids=["rounded up", "rounded down"])
def test_level_of_a_pyramid_may_have_gained_or_lost_a_partial_voxel(side, length):
    drawn = np.zeros((side, side), bool)
    drawn[3, 3] = True  # pixels 96 to 128, at a factor of 32
    assert read_tissue_mask(drawn, (2, length, length)).contains(np.s_[0:2, 96:128, 96:128])


def test_mask_that_covers_only_a_part_of_the_volume_gets_a_warning(tmp_path, caplog):
    size = {"resolution": (1 / 5, 1 / 5), "metadata": {"unit": "nm"}}
    tifffile.imwrite(tmp_path / "a.tif", np.ones((16, 8), np.uint8), imagej=True, **size)
    volume = Placement(raw=VoxelGrid(shape=(1, 16, 32), voxel_size=(None, 5, 5)))
    assert read_onto(tmp_path / "a.tif", volume).cells.mean() == 0.25
    assert len(caplog.messages) == 1 and "25 %" in caplog.text


@pytest.mark.parametrize(
    ("drawn", "message"), [(np.zeros((10, 20)), "0 everywhere"), (np.ones((20, 10)), "proportions")]
)
def test_useless_masks_are_refused(drawn, message):
    with pytest.raises(DataError, match=message):
        read_tissue_mask(drawn, (3, 100, 200))


def test_mask_without_a_voxel_size_is_refused_if_it_could_cover_the_file_or_its_crop():
    cropped = Placement(
        raw=VoxelGrid(shape=(2, 64, 64)), steps=[GridStep(shape=(2, 32, 32), start=(0, 32, 32))]
    )
    with pytest.raises(DataError, match=r"tissue mask: .*crop"):
        read_onto(np.eye(16), cropped)
    for side, corner in ((64, 32), (32, 0)):
        drawn = np.zeros((side, side))
        drawn[corner + 5, corner + 9] = 1
        assert np.argwhere(read_onto(drawn, cropped).cells[1]).tolist() == [[1, 2]]


def test_mask_of_classes_is_said_to_exclude_nothing(caplog, tmp_path):
    tifffile.imwrite(tmp_path / "classes.tif", 1 + np.eye(16, dtype=np.uint8))  # each name is warned of once
    read_tissue_mask(tmp_path / "classes.tif", (2, 64, 64))
    assert "excludes nothing" in caplog.text


def test_outlines_of_some_slices_apply_to_the_nearest(tmp_path):
    for z in (0, 1, 4):
        tifffile.imwrite(tmp_path / f"tissue_{z}.tif", np.tile(np.arange(32) < 4 * (z + 1), (32, 1)))
    assert read_tissue_mask(tmp_path, (5, 32, 32)).cells[:, 0].sum(1).tolist() == [1, 2, 2, 5, 5]
    with pytest.raises(DataError, match=f"{tmp_path}: .*outline"):
        read_tissue_mask(tmp_path, (9, 32, 32))


def test_refusal_recommends_no_option_for_reading(tmp_path):
    tifffile.imwrite(tmp_path / "a.tif", np.eye(32, dtype=np.uint8) * np.uint8([[[1]], [[2]]]), imagej=True)
    with pytest.raises(DataError, match=r"a\.tif: .*alone") as refusal:
        read_tissue_mask(tmp_path / "a.tif", (2, 32, 32))
    assert "`" not in str(refusal.value)


def test_placement_is_part_of_the_provenance_only_if_the_regions_differ():
    drawn = np.eye(16)
    whole = Placement(raw=VoxelGrid(shape=(1, 16, 16)))
    finer = Placement(raw=VoxelGrid(shape=(1, 32, 32)))
    cropped = whole.then(GridStep(shape=(1, 8, 12)))
    provenances = tissue_provenances(drawn)
    assert provenances[0] not in (provenances[1], tissue_provenances(drawn[::-1])[0])
    for volume, needed in ((whole, False), (finer, False), (cropped, True)):
        assert read_onto(drawn, volume).made == provenances[needed]


def test_tissue_outside_the_crop_is_refused_and_a_fine_mask_gets_no_warning(caplog):
    drawn = np.ones((16, 16))
    drawn[0, 0] = 0
    assert read_tissue_mask(drawn, (1, 16, 16)).cells.all() and not caplog.messages
    cropped = Placement(raw=VoxelGrid(shape=(1, 16, 16)), steps=[GridStep(shape=(1, 8, 8), start=(0, 1, 1))])
    with pytest.raises(DataError, match="the tissue that it marks lies outside"):
        read_onto(1 - drawn, cropped)


def test_cells_grow_until_there_are_few_enough_and_still_cover_the_tissue(monkeypatch):
    monkeypatch.setattr(tissue, "MAX_CELLS", 100)
    monkeypatch.setattr(tissue, "READ_SHAPE", (3, 5, 7))
    drawn = np.zeros((20, 40, 40), bool)
    drawn[7, 30, 12] = True
    mask = read_tissue_mask(drawn, drawn.shape)
    assert mask.cells.size <= 100
    assert np.argwhere(mask.cells).tolist() == (np.argwhere(drawn) // mask.cell).tolist()


def test_cells_follow_a_crop_and_the_alignment_of_each_slice():
    transforms = SliceTransforms.unmoved(3, (16, 24))
    transforms.matrices[:, 0, 2] = [0, -4, -8]  # each slice moves 4 pixels further to the right
    steps = [
        GridStep(shape=(3, 16, 24), start=(0, 4, 8)),
        GridStep(shape=(3, 16, 24), alignment=transforms.packed()),
    ]
    drawn = np.zeros((3, 20, 32), bool)
    drawn[:, 4 + 5, 8 + 10] = True
    mask = read_onto(drawn, Placement(raw=VoxelGrid(shape=drawn.shape), steps=steps))
    marked = np.array([(z, 5, 10 + 4 * z) for z in range(3)])
    assert np.argwhere(mask.cells).tolist() == (marked // mask.cell).tolist()


def test_mask_covers_a_volume_without_a_placement(tmp_path):
    volume = open_volume(write_volume(tmp_path / "a.zarr", np.ones((1, 8, 8), np.uint8), (1, 1, 1)))
    assert tissue.with_tissue_mask(volume, None) is volume
    assert tissue.with_tissue_mask(volume, np.eye(8)).tissue_mask.cells.tolist() == [[[1, 0], [0, 1]]]
