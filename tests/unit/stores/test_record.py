"""Each cell is measured once, beside its trusted neighbours, and its measures are stored or cached."""

import shutil
from dataclasses import replace

import numpy as np
import pytest
from helpers import write_volume

from emdiffuse.config.layout import STATISTICS_FOLDER
from emdiffuse.imaging.measures import measure_cell
from emdiffuse.stores import cells, record
from emdiffuse.stores.array import create_array
from emdiffuse.stores.record import CellCache, LazyCellStatistics, StoredCellStatistics, cell_statistics
from emdiffuse.stores.volume import open_volume

WHOLE = np.s_[0:64, 0:64]
LEVELS = 1000 * (np.arange(5)[:, None, None] + 0.5) + 100 * np.arange(2)[:, None] + 10 * np.arange(2)
"""The brightness of each cell (z, row, column); its thousands are the number of its slice."""
VOXELS = np.random.default_rng(0).normal(np.kron(LEVELS, np.ones((32, 32))), 2).astype(np.uint16)


@pytest.fixture(autouse=True)
def measured(monkeypatch):
    """The slices of the cells that are measured. Cells and parts are made small."""
    slices = []

    def counting(spectra, *others):
        slices.append(int(spectra.image.mean() // 1000))
        return measure_cell(spectra, *others)

    monkeypatch.setattr("emdiffuse.imaging.cell_grid.CELL_SIZE", 32)
    monkeypatch.setattr(record, "PART_SHAPE", (2, 8, 8))
    monkeypatch.setattr(cells, "measure_cell", counting)
    return slices


def stored(path, digests="abcde", missing=(), earlier=None):
    array = create_array(path, VOXELS.shape, VOXELS.dtype, chunk=VOXELS.shape, keep_chunks=True)
    array[:, :, :] = VOXELS
    array.earlier = earlier
    return StoredCellStatistics(array, WHOLE, missing, digests)


def slices_of(measured):
    """Return the slices that were measured since the last call."""
    slices = sorted(set(measured))
    measured.clear()
    return slices


def test_only_parts_near_a_changed_slice_are_measured_for_a_new_array(tmp_path, measured):
    stored(tmp_path / "old").write("measuring")
    assert slices_of(measured) == [0, 1, 2, 3, 4]
    for _ in range(2):
        stored(tmp_path / "new", "abcdE", earlier=tmp_path / "old").write("measuring")
    assert len(measured) == 3 * 4 and slices_of(measured) == [2, 3, 4]
    shutil.rmtree(tmp_path / "old")
    brightness = stored(tmp_path / "new", "abcdE").read(range(1, 5), np.s_[1:2, 0:2]).brightness
    assert brightness == pytest.approx(LEVELS[1:, 1:], abs=1) and not measured


def test_damaged_or_absent_parts_are_measured_and_stored_when_needed(tmp_path, measured):
    stored(tmp_path, missing={1}).read(range(4, 5))
    assert slices_of(measured) == [4]
    stored(tmp_path, missing={1}).complete("measuring")
    assert slices_of(measured) == [0, 2, 3]
    stored(tmp_path, "aBcde", missing={1}).read(range(5))  # the content of a missing slice does not matter
    assert slices_of(measured) == []
    for file in (tmp_path / STATISTICS_FOLDER).iterdir():
        file.write_bytes(b"damaged")
    assert stored(tmp_path, missing={1}).read(range(1)).brightness == pytest.approx(LEVELS[:1], abs=1)


def test_only_volumes_with_a_provenance_store_their_statistics(tmp_path):
    volume = open_volume(write_volume(tmp_path / "a", VOXELS, (1, 1, 1)))
    statistics = cell_statistics(volume)
    assert isinstance(statistics, StoredCellStatistics)
    assert cell_statistics(replace(volume, record=statistics)) is statistics
    for other in (replace(volume, array=VOXELS), replace(volume, facts=volume.facts.but(made=None))):
        assert isinstance(cell_statistics(other), LazyCellStatistics)


def test_each_cell_has_its_own_measures_unless_its_slice_is_missing():
    statistics = LazyCellStatistics(VOXELS, WHOLE, {3}, CellCache())
    expected = np.where(LEVELS // 1000 == 3, np.nan, LEVELS)
    np.testing.assert_allclose(
        statistics.read(range(1, 5), np.s_[1:2, 0:2]).brightness, expected[1:, 1:], atol=1
    )
    np.testing.assert_allclose(statistics.curves().brightness, np.median(expected, (1, 2)), atol=1)


@pytest.mark.parametrize(("missing", "again"), [(0, []), (1, [2]), (3, [2]), (4, [])])
def test_cached_cell_is_measured_again_only_if_a_neighbour_turns_out_missing(measured, missing, again):
    cache = CellCache()
    earlier = LazyCellStatistics(VOXELS, WHOLE, (), cache).read(range(2, 3))
    measured.clear()
    cached = LazyCellStatistics(VOXELS, WHOLE, {missing}, cache).read(range(2, 3))
    assert slices_of(measured) == again
    assert np.array_equal(cached, earlier, equal_nan=True) == (not again), "both neighbours count"
    np.testing.assert_array_equal(
        cached, LazyCellStatistics(VOXELS, WHOLE, {missing}, CellCache()).read(range(2, 3))
    )


def test_curves_describe_the_tissue_of_a_slice_or_else_all_of_it(specimen):
    resin = np.random.default_rng(0).normal(230, 2, (2, 32, 96))
    voxels = resin.astype(np.uint8)
    tissue = voxels[0, :, :32] = specimen[0, :32, :32]  # in one cell of three
    curves = LazyCellStatistics(voxels, np.s_[0:32, 0:96], (), CellCache()).curves()
    assert curves.brightness == pytest.approx([tissue.mean(), 230], abs=5)
    assert curves.tissue == pytest.approx([1 / 3, 0], abs=0.1)
