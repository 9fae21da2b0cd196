"""Each cell is measured once, beside its trusted neighbours, and its measures are stored or cached."""

import shutil
from dataclasses import replace

import numpy as np
import pytest
from helpers import write_volume

from emdiffuse.config.layout import STATISTICS_FOLDER
from emdiffuse.imaging.measures import UNMEASURED, CellMeasures
from emdiffuse.stores import cells, record
from emdiffuse.stores.array import create_array
from emdiffuse.stores.record import CellCache, LazyCellStatistics, StoredCellStatistics, cell_statistics
from emdiffuse.stores.volume import open_volume

Z, Y, X = np.indices((5, 6, 8), np.uint16)
VOXELS = 100 * Z + 10 * (Y // 2) + X // 2
"""The digits of a voxel are the slice, the row and the column of its cell."""
WHOLE = np.s_[0:6, 0:8]


@pytest.fixture(autouse=True)
def measured(monkeypatch):
    """The measured cells, each with its neighbours and whether its polarity was asked for."""
    calls = []

    def measure_cell(cell, before, after, with_polarity):
        calls.append((cell, before, after, with_polarity))
        return CellMeasures(*UNMEASURED)._replace(brightness=cell)

    monkeypatch.setattr("emdiffuse.imaging.cell_grid.CELL_SIZE", 2)
    monkeypatch.setattr(cells, "Spectra", np.mean)
    monkeypatch.setattr(cells, "measure_cell", measure_cell)
    monkeypatch.setattr(record, "PART_SHAPE", (2, 8, 8))
    return calls


def test_cell_is_measured_beside_the_adjacent_slices_that_are_present(measured):
    statistics = LazyCellStatistics(VOXELS, WHOLE, {3}, CellCache())
    brightness = statistics.read(range(1, 5), np.s_[2:3, 1:2]).brightness
    np.testing.assert_array_equal(brightness.ravel(), [121, 221, np.nan, 421])
    assert measured == [(121, 21, 221, False), (221, 121, None, True), (421, None, None, False)]
    assert [statistics._compared(zs) for zs in np.s_[0:1, 2:3, 4:5]] == [range(2), range(1, 4), range(3, 5)]


@pytest.mark.parametrize(("valid", "chosen"), [(WHOLE, [213, 221]), (np.s_[0:4, 0:4], [210])])
def test_polarity_is_measured_in_staggered_cells(measured, valid, chosen):
    LazyCellStatistics(VOXELS, valid, (), CellCache()).read(range(2, 3))
    assert [cell for cell, *_, with_polarity in measured if with_polarity] == chosen


@pytest.mark.parametrize(("missing", "again"), [(0, []), (1, [200]), (3, [200]), (4, [])])
def test_cached_cell_is_measured_again_only_if_a_neighbour_turns_out_missing(measured, missing, again):
    cache = CellCache()
    LazyCellStatistics(VOXELS, WHOLE, (), cache).read(range(2, 3), np.s_[0:1, 0:1])
    measures = LazyCellStatistics(VOXELS, WHOLE, {missing}, cache).read(range(2, 3), np.s_[0:1, 0:2])
    assert measures.brightness.tolist() == [[[200, 201]]]
    assert [cell for cell, *_ in measured] == [200, *again, 201]


@pytest.mark.filterwarnings("error")
def test_curves_are_medians_over_the_tissue_or_else_over_all_cells(monkeypatch):
    monkeypatch.setattr(cells, "SHARD_SHAPE", (2, 9, 9))
    values = np.zeros((3, 2, 2, len(UNMEASURED)), np.float32)
    values[..., 1] = [[1, 2], [4, 90]]
    values[0, ..., 0] = [[0.1, 0.09], [0.81, np.nan]]
    values[1] = np.nan
    statistics = LazyCellStatistics(VOXELS[:3], np.s_[0:4, 0:4], (), CellCache())
    monkeypatch.setattr(statistics, "_values", values.__getitem__)
    curves = statistics.curves()
    np.testing.assert_allclose(curves.tissue, [0.25, 0, 0], rtol=1e-6)
    np.testing.assert_array_equal(curves.brightness, [2.5, np.nan, 3])


def stored(path, digests="abcde", missing=(), earlier=None):
    array = create_array(path, VOXELS.shape, VOXELS.dtype, chunk=VOXELS.shape, keep_chunks=True)
    array[:, :, :] = VOXELS
    array.earlier = earlier
    return StoredCellStatistics(array, WHOLE, missing, digests)


def slices_of(measured):
    """Return the slices that were measured since the last call."""
    slices = sorted({cell // 100 for cell, *_ in measured})
    measured.clear()
    return slices


def test_only_parts_near_a_changed_slice_are_measured_for_a_new_array(tmp_path, measured):
    stored(tmp_path / "old").write("measuring")
    assert slices_of(measured) == [0, 1, 2, 3, 4]
    for _ in range(2):
        stored(tmp_path / "new", "abcdE", earlier=tmp_path / "old").write("measuring")
    assert len(measured) == 3 * 12 and slices_of(measured) == [2, 3, 4]
    shutil.rmtree(tmp_path / "old")
    brightness = stored(tmp_path / "new", "abcdE").read(range(1, 5), np.s_[1:3, 3:4]).brightness
    assert brightness.tolist() == VOXELS[1:, 2::2, 6::2].tolist() and not measured


def test_damaged_or_absent_parts_are_measured_and_stored_when_needed(tmp_path, measured):
    stored(tmp_path, missing={1}).read(range(4, 5))
    assert slices_of(measured) == [4]
    stored(tmp_path, missing={1}).complete("measuring")
    assert slices_of(measured) == [0, 2, 3]
    stored(tmp_path, "aBcde", missing={1}).read(range(5))  # the content of a missing slice does not matter
    assert slices_of(measured) == []
    for file in (tmp_path / STATISTICS_FOLDER).iterdir():
        file.write_bytes(b"damaged")
    assert stored(tmp_path, missing={1}).read(range(1)).brightness.tolist() == VOXELS[:1, ::2, ::2].tolist()


def test_only_volumes_with_a_provenance_store_their_statistics(tmp_path):
    volume = open_volume(write_volume(tmp_path / "a", VOXELS, (1, 1, 1)))
    statistics = cell_statistics(volume)
    assert isinstance(statistics, StoredCellStatistics)
    assert cell_statistics(replace(volume, record=statistics)) is statistics
    for other in (replace(volume, array=VOXELS), replace(volume, facts=volume.facts.but(made=None))):
        assert isinstance(cell_statistics(other), LazyCellStatistics)
