"""Damage is found wherever a task or a block ends, and is located in the pixels of the stack."""

import numpy as np
import pytest

from emdiffuse.acquisition.defects import damage_search
from emdiffuse.acquisition.defects.damage_search import Damage, findings_of_damage
from emdiffuse.acquisition.defects.thumbnails import BinnedArea
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.runtime.journal import NO_JOURNAL
from emdiffuse.stores.findings import Finding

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


@pytest.mark.parametrize(
    ("z", "missing", "block"), [(1, (), (1, 1, 1)), (2, (1,), (1, 96, 184))], ids=["last", "first"]
)
def test_debris_is_located_in_a_wide_slice_at_either_end_of_a_task(specimen, monkeypatch, z, missing, block):
    monkeypatch.setattr(damage_search, "MAX_BLOCK_SIDE", 128)
    monkeypatch.setattr(damage_search, "TASK_DEPTH_RANGE", (2, 2))
    stack = specimen[: z + 2, :96].copy()
    stack[list(missing)] = specimen[50, :96]
    stack[z, 30:70, 120:160] = np.random.default_rng(0).normal(10, 2, (40, 40))
    source = ArraySource(stack)
    source.block, source.missing = block, missing
    damage = damage_search.search_blocks(source, source.valid, range(len(stack)), NO_JOURNAL)
    (finding,) = findings_of_damage(damage)
    assert (finding.first, finding.uncertain) == (z, False)
    assert finding.region == pytest.approx((30, 70, 120, 160), abs=8)


def test_ends_of_a_stack_are_its_first_and_last_present_slices():
    source = ArraySource(np.zeros((7, 8, 8)))
    source.missing = (0, 5, 6)
    assert damage_search.end_slices(source, range(7)) == [1, 4]
