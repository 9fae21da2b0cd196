"""Damage is found wherever a task or a block ends, and is located in the pixels of the stack."""

import numpy as np
import pytest

from emdiffuse.acquisition.defects import damage_search
from emdiffuse.acquisition.defects.damage import DamagedRegion
from emdiffuse.acquisition.defects.damage_search import Damage, findings_of_damage
from emdiffuse.acquisition.defects.thumbnails import BinnedArea
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.runtime.journal import NO_JOURNAL
from emdiffuse.stores.findings import Finding

AREA = BinnedArea(np.s_[10:51, 20:81], 2)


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


@pytest.mark.parametrize(("right", "z", "is_within"), [(8, 3, True), (4, 3, False), (8, 4, False)])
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


@pytest.mark.parametrize("block", [(1, 1, 1), (1, 184, 184)])
def test_debris_is_located_in_a_block_of_a_wide_slice(specimen, monkeypatch, block):
    monkeypatch.setattr(damage_search, "MAX_BLOCK_SIDE", 128)
    stack = specimen[:3, :128].copy()
    stack[1, 50:90, 120:160] = np.random.default_rng(0).normal(10, 2, (40, 40))
    source = ArraySource(stack)
    source.block = block
    (finding,) = findings_of_damage(damage_search.search_blocks(source, source.valid, range(3), NO_JOURNAL))
    assert finding.first == 1 and finding.region == pytest.approx((50, 90, 120, 160), abs=8)
