"""Tissue masks of any resolution, on the cells of a volume."""

from dataclasses import dataclass
from types import SimpleNamespace
from unittest import mock

import numpy as np
import pytest
import tifffile
from hypothesis import given, settings
from hypothesis import strategies as st

from emdiffuse.readers import reasons, tissue
from emdiffuse.readers.tissue import tissue_provenances
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.placement import CoordinateMap, GridStep, Placement, VoxelGrid
from emdiffuse.stores.transforms import SliceTransforms


def read_tissue_mask(drawn, shape):
    return tissue.read_tissue_mask(drawn, Placement(raw=VoxelGrid(shape=shape)))


def marked_cells(mask, voxels):
    """Return whether the cells of all marked voxels of the volume are tissue."""
    return mask.cells[*(side // n for side, n in zip(np.nonzero(voxels), mask.cell, strict=True))].all()


@pytest.mark.slow
@settings(max_examples=30)
@given(
    st.tuples(*[st.integers(20, 50)] * 3), st.floats(0.25, 3), st.integers(5, 9), st.sampled_from([8, 2**26])
)
def test_no_marked_voxel_is_lost(shape, scale, depth, max_cells):
    sides = (depth, *(round(n * scale) for n in shape[1:]))
    drawn = np.random.default_rng(0).random(sides) < 0.02
    drawn[-1, -1, -1] = True
    with mock.patch.multiple(tissue, READ_SHAPE=(2, 16, 16), MAX_CELLS=max_cells):
        mask = read_tissue_mask(drawn, shape)
        assert mask.made == tissue_provenances(drawn.astype(np.uint8) * 255)[0]
    nearest = (((np.arange(n) + 0.5) * m / n).astype(int) for n, m in zip(shape, sides, strict=True))
    assert marked_cells(mask, drawn[np.ix_(*nearest)])


def test_mask_grows_by_less_than_a_cell():
    drawn = np.zeros((2, 8, 8), bool)
    drawn[1, 2, 3:5] = True
    np.testing.assert_array_equal(
        read_tissue_mask(drawn, (4, 64, 64)).cells, np.kron(drawn, np.ones((2, 2, 2)))
    )


def test_level_of_a_pyramid_may_end_in_a_partial_voxel():
    drawn = np.zeros((5, 5), bool)
    drawn[3, 3] = True
    assert read_tissue_mask(drawn, (2, 130, 130)).contains(np.s_[0:2, 96:128, 96:128])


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
        tissue.read_tissue_mask(np.eye(16), cropped)
    for side, corner in ((64, 32), (32, 0)):
        drawn = np.zeros((side, side))
        drawn[corner + 5, corner + 9] = 1
        assert np.argwhere(tissue.read_tissue_mask(drawn, cropped).cells[1]).tolist() == [[1, 2]]


def test_mask_of_classes_is_said_to_exclude_nothing(caplog):
    read_tissue_mask(1 + np.eye(16), (2, 64, 64))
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


@pytest.mark.parametrize(
    ("shape", "side", "cell"),
    [
        ((1, 40, 40), 4, (1, 4, 4)),
        ((1, 40, 41), 4, (1, 8, 8)),
        ((1, 10, 11), 1, (1, 2, 2)),
        ((10, 40, 40), 4, (1, 16, 16)),
        ((20, 40, 40), 4, (2, 32, 32)),
        ((3000, 40, 40), 4, (8, 128, 128)),
    ],
)
def test_cells_grow_until_there_are_few_enough(monkeypatch, shape, side, cell):
    monkeypatch.setattr(tissue, "MAX_CELLS", 100)
    assert tissue._cell_shape(shape, side) == cell


@pytest.mark.parametrize("pool", [(2, 3, 4), (1, 2, 1)])
def test_pooling_does_not_depend_on_the_parts_that_are_read(monkeypatch, pool):
    monkeypatch.setattr(tissue, "READ_SHAPE", (3, 5, 7))
    drawn = np.random.default_rng(0).random((4, 12, 16)) < 0.03
    pooled, checksum, has_zeros = tissue._max_pool(tissue.open_tissue_mask(drawn), pool)
    blocks = drawn.reshape(4 // pool[0], pool[0], 12 // pool[1], pool[1], 16 // pool[2], pool[2])
    np.testing.assert_array_equal(pooled, blocks.any(axis=(1, 3, 5)))
    assert has_zeros and checksum != tissue._max_pool(tissue.open_tissue_mask(~drawn), pool)[1]


def test_blocks_that_are_only_touched_do_not_overlap():
    low, high = np.array([-9, 3.5, 3.4, 3.5 - 1e-9, 9]), np.array([-0.5, 7.5, 7.6, 7.5 + 1e-9, 99])
    start, stop = tissue._block_ranges(low, high, side=4, count=5)
    assert (start.tolist(), stop.tolist()) == ([0, 1, 0, 1, 2], [0, 2, 3, 2, 5])


@pytest.mark.parametrize(
    ("length", "pyramid"), [(17, 1 / 2), (18, 1 / 2), (9, 1 / 4), (1, 1 / 32), (7, 7 / 35)]
)
def test_mask_of_the_same_region_may_be_resized_or_a_level_of_a_pyramid(length, pyramid):
    crop, fit = GridStep(shape=(3, 9, 9)), GridStep(shape=(3, 10, 35), scale=(1, 0.9, 0.9))
    mapping = CoordinateMap(((crop, True), (fit, True)), rounded=True)
    scales = dict.fromkeys([length / 35, pyramid])
    steps = [fit, *(GridStep.resampling(fit.shape, (1, 0.7, scale)) for scale in scales)]
    assert tissue._candidate_mappings(mapping, (3, 7, length)) == [
        CoordinateMap(((crop, True), (step, True))) for step in steps
    ]


def test_cells_are_tissue_if_a_voxel_of_theirs_lies_in_a_marked_block():
    pooled = np.random.default_rng(0).random((4, 7, 5)) < 0.1
    pooled[1] = False
    mapping = CoordinateMap.backwards([GridStep(shape=(5, 11, 14), start=(2, 2, 1))])
    cells = tissue._overlapping_cells(pooled, (2, 3, 5), [mapping], (5, 11, 14), (2, 4, 3))
    voxels = np.pad(np.kron(pooled, np.ones((2, 3, 5), bool))[2:7, 2:13, 1:15], (0, 1))
    np.testing.assert_array_equal(cells, voxels.reshape(3, 2, 3, 4, 5, 3).any(axis=(1, 3, 5)))


def test_cells_follow_the_alignment_of_each_slice():
    transforms = SliceTransforms.unmoved(3, (16, 24))
    transforms.matrices[:, 0, 2] = [0, -4, -8]  # each slice moves one cell further to the right
    mapping = CoordinateMap.backwards([GridStep(shape=(3, 16, 24), alignment=transforms.packed())])
    drawn = np.zeros((3, 16, 24), bool)
    drawn[:, 5, 10] = True
    cells = tissue._overlapping_cells(drawn, (1, 1, 1), [mapping], drawn.shape, (2, 4, 4))
    assert np.argwhere(cells).tolist() == [[0, 1, 2], [0, 1, 3], [1, 1, 4]]


def test_placement_is_part_of_the_provenance_only_if_the_regions_differ():
    drawn = np.eye(16)
    whole = Placement(raw=VoxelGrid(shape=(1, 16, 16)))
    finer = Placement(raw=VoxelGrid(shape=(1, 32, 32)))
    cropped = whole.then(GridStep(shape=(1, 8, 12)))
    provenances = tissue_provenances(drawn)
    assert provenances[0] not in (provenances[1], tissue_provenances(drawn[::-1])[0])
    for volume, needed in ((whole, False), (finer, False), (cropped, True)):
        assert tissue.needs_placement(drawn, volume) == needed
        assert tissue.read_tissue_mask(drawn, volume).made == provenances[needed]


def test_tissue_outside_the_crop_is_refused_and_a_fine_mask_gets_no_warning(caplog, monkeypatch):
    monkeypatch.setattr(reasons, "_already_logged", set())
    drawn = np.ones((16, 16))
    drawn[0, 0] = 0
    assert read_tissue_mask(drawn, (1, 16, 16)).cells.all() and not caplog.messages
    cropped = Placement(raw=VoxelGrid(shape=(1, 16, 16)), steps=[GridStep(shape=(1, 8, 8), start=(0, 1, 1))])
    with pytest.raises(DataError, match="the tissue that it marks lies outside"):
        tissue.read_tissue_mask(1 - drawn, cropped)


@dataclass
class Volume:
    facts: object
    path: str = "a.zarr"
    placement = Placement(raw=VoxelGrid(shape=(1, 8, 8)))
    tissue_mask: object = None


@pytest.mark.parametrize(
    ("record", "cropped", "warns"), [(None, True, True), (None, False, False), ("{}", True, False)]
)
def test_mask_of_a_volume_with_an_unrecorded_crop_gets_a_warning(monkeypatch, caplog, record, cropped, warns):
    monkeypatch.setattr(reasons, "_already_logged", set())
    monkeypatch.setattr(tissue, "was_cropped", lambda made: cropped)
    volume = Volume(SimpleNamespace(placement=record, made=None))
    assert tissue.with_tissue_mask(volume, None) is volume
    assert tissue.with_tissue_mask(volume, np.eye(8)).tissue_mask.cells.tolist() == [[[1, 0], [0, 1]]]
    assert ("an earlier version cropped this" in caplog.text) == warns
