"""Damage is found wherever a task ends, and a membrane beside a line does not make it a crease."""

import numpy as np
import pytest

from emdiffuse.acquisition.defects import damage_search, thumbnails
from emdiffuse.acquisition.defects.damage import INTACT_DIFFERENCE, DamagedRegion, _line_contrast
from emdiffuse.acquisition.defects.damage_search import Damage, findings_of_damage
from emdiffuse.acquisition.defects.thumbnails import BinnedArea
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.runtime.journal import NO_JOURNAL
from emdiffuse.stores.findings import Finding


@pytest.mark.parametrize("missing", [(), (2,), (3,), (0, 5, 6)])
def test_each_slice_is_compared_with_both_neighbours_across_the_borders_of_tasks(monkeypatch, missing):
    """Each slice has its number as its brightness, and is damaged if it is seen between its neighbours."""
    present = [z for z in range(9) if z not in missing]

    def find_damage(slices, binning, core, index):
        numbers = [round(float(view.sharp.mean())) for view in slices]
        first = present.index(numbers[0])
        assert numbers == present[first : first + 3]
        return [DamagedRegion(np.ones((2, 2), bool), is_certain=index == 1)]

    monkeypatch.setattr(damage_search, "find_damage", find_damage)
    monkeypatch.setattr(damage_search, "MAX_BLOCK_SIDE", 64)
    monkeypatch.setattr(damage_search, "TASK_DEPTH_RANGE", (3, 3))
    noise = np.random.default_rng(0).normal(0, 0.1, (9, 48, 100))
    source = ArraySource((np.arange(9)[:, None, None] + noise).astype(np.float32))
    source.missing = missing
    damage = damage_search.search_blocks(source, source.valid, range(9), journal=None)
    assert sorted(piece.z for piece in damage if piece.is_certain) == sorted(2 * present[1:-1])
    assert {piece.z for piece in damage if not piece.is_certain} == {present[0], present[-1]}


@pytest.mark.parametrize("direction", [(1, 0), (0, 1), (0.6, 0.8), (0.8, -0.6)])
@pytest.mark.parametrize(("distance", "contrast"), [(-7, 1), (7, 1), (16, 3)])
def test_line_stands_out_only_beyond_a_parallel_membrane_nearby(direction, distance, contrast):
    along_x, along_y = direction
    y, x = np.indices((120, 120), np.float32) - 60
    across = y * along_x - x * along_y
    line, membrane = (np.exp(-((across - offset) ** 2) / 8) for offset in (0, distance))
    ends = np.rint(60 + np.outer((-40, 40), direction)).astype(np.int32)
    found = _line_contrast(ends, 3 * line, [0 * membrane, 2 * membrane])
    assert found + INTACT_DIFFERENCE == pytest.approx(contrast, abs=0.1)


AREA = BinnedArea(np.s_[10:51, 20:81], 2)


def rectangle(top, bottom, left, right, z=3, area=AREA, is_certain=True):
    corners = [(left, top), (left, bottom - 1), (right - 1, bottom - 1), (right - 1, top)]
    return Damage(area, z, np.int32(corners)[:, None], is_certain)


def test_damage_is_marked_in_pixels_up_to_the_edge_of_its_area():
    piece = rectangle(17, 20, 25, 30)
    assert piece.box == np.s_[44:50, 70:80]
    marked = np.zeros((20, 30), bool)
    marked[1, 1] = True
    expected = marked.copy()
    piece.mark(marked, np.s_[60:80, 60:90])
    np.testing.assert_array_equal(marked, expected)
    piece.mark(marked, np.s_[40:60, 60:90])
    expected[4:11, 10:21] = True
    np.testing.assert_array_equal(marked, expected)


def test_damage_is_drawn_in_the_thumbnail_of_another_area():
    expected = np.zeros((10, 20), bool)
    expected[2:5, 5:8] = True
    np.testing.assert_array_equal(rectangle(1, 6, 4, 9).bins_in(BinnedArea(np.s_[4:44, 8:88], 4)), expected)


@pytest.mark.parametrize(("right", "z", "is_within"), [(6, 3, True), (5, 3, False), (6, 4, False)])
def test_damage_lies_within_others_that_cover_more_than_half_of_it(right, z, is_within):
    others = [rectangle(0, 9, 0, 3, z), rectangle(0, 9, 3, right, z)]
    assert rectangle(2, 6, 0, 10).lies_within(others) == is_within


def test_findings_name_the_largest_region_first_and_follow_the_slices():
    pieces = [rectangle(0, 2, 20, 22), rectangle(1, 3, 1, 4), rectangle(0, 5, 0, 6), rectangle(9, 12, 0, 3)]
    pieces.append(rectangle(0, 1, 0, 1, z=1, is_certain=False))
    elsewhere = ((28, 34, 20, 26), (10, 14, 60, 64))
    assert findings_of_damage(pieces, "filled in") == [
        Finding(kind="damaged", first=1, last=1, region=(10, 12, 20, 22), uncertain=True),
        Finding(
            kind="damaged", first=3, last=3, region=(10, 20, 20, 32), elsewhere=elsewhere, action="filled in"
        ),
    ]


def test_thumbnails_are_compared_across_a_blank_one_and_each_piece_is_outlined(monkeypatch):
    calls = []
    pieces = np.zeros((6, 8), bool)
    pieces[1:3, 2:6] = pieces[5, 7] = True

    def find_damage(slices, binning, core, index):
        calls.append((slices, binning, core, index))
        return [DamagedRegion(pieces, True)] if slices[index] == 6 else []

    monkeypatch.setattr(damage_search, "find_damage", find_damage)
    monkeypatch.setattr(damage_search, "appearance_of", lambda thumbnail: thumbnail[0])
    images = [(z, np.array([z, z + (z != 5)])) for z in range(3, 8)]
    found = damage_search.search_thumbnails(images, [7], 2, "core")
    assert calls == [((3, 4, 6), 2, "core", 1), ((4, 6, 7), 2, "core", 1), ((4, 6, 7), 2, "core", 2)]
    whole = BinnedArea(np.s_[0:6, 0:8], 1)
    assert sorted((z, Damage(whole, z, *piece).box) for z, *piece in found) == [
        (6, np.s_[1:3, 2:6]),
        (6, np.s_[5:6, 7:8]),
    ]


@pytest.fixture
def searched(monkeypatch):
    """The arguments of each search of blocks of up to 64 pixels, binned by 2, with an overlap of 3 bins."""
    calls = []

    def search_thumbnails(images, ends, binning, core):
        numbers, planes = zip(*images, strict=True)
        calls.append((numbers, ends, binning, core, planes[0].shape, planes[0][0, 0]))
        return [(numbers[1], None, True)]

    monkeypatch.setattr(damage_search, "search_thumbnails", search_thumbnails)
    monkeypatch.setattr(damage_search, "MAX_BLOCK_SIDE", 64)
    monkeypatch.setattr(damage_search, "OVERLAP_BINS", 3)
    monkeypatch.setattr(thumbnails, "THUMBNAIL_SIDE", 32)
    return calls


def wide_source(depth, block):
    """Return slices of 2 x 3 blocks, whose values are 100 y + x in bins."""
    _, y, x = np.indices((depth, 100, 180)) // 2
    source = ArraySource(np.float32(100 * y + x))
    source.block = block
    return source


@pytest.mark.parametrize("block", [(1, 1, 1), (1, 100, 128)])
@pytest.mark.parametrize("journal", [None, NO_JOURNAL])
def test_only_blocks_with_tissue_are_searched_with_their_overlap(searched, block, journal):
    source = wide_source(6, block)
    assert damage_search.search_blocks(source, np.s_[0:64, 0:64], range(6), journal) == []
    found = damage_search.search_blocks(source, np.s_[50:60, 60:125], range(3, 6), journal)
    assert searched == [
        ((2, 3, 4, 5), [5], 2, np.s_[3:28, 3:33], (28, 36), 2227),
        ((2, 3, 4, 5), [5], 2, np.s_[3:28, 3:33], (28, 33), 2257),
    ]
    boxes = np.s_[44:100, 54:126], np.s_[44:100, 114:180]
    assert found == [Damage(BinnedArea(box, 2), 3, None, True) for box in boxes]


@pytest.mark.parametrize(
    ("block", "groups"), [((1, 64, 64), [1] * 6), ((1, 64, 65), [2, 1, 2, 1]), ((1, 65, 64), [2, 2, 2])]
)
def test_blocks_that_are_decoded_at_once_are_read_together(searched, block, groups):
    source = wide_source(1, block)
    found = damage_search._blocks_read_together(source, BinnedArea(source.valid, 2), source.valid)
    assert [len(blocks) for blocks in found] == groups


@pytest.mark.parametrize(
    ("chunk", "max_bins", "tasks"), [(1, 10**6, 2), (9, 10**6, 1), (9, 2250, 3), (9, 9, 9)]
)
def test_depth_of_a_task_follows_the_chunks_within_the_memory_limit(
    searched, monkeypatch, chunk, max_bins, tasks
):
    monkeypatch.setattr(damage_search, "MAX_TASK_BINS", max_bins)
    damage_search.search_blocks(wide_source(9, (chunk, 1, 1)), np.s_[0:9, 0:65], range(9), None)
    assert len(searched) == 2 * tasks
