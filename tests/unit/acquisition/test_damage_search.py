"""Damage is found wherever a task ends, and a membrane beside a line does not make it a crease."""

import numpy as np
import pytest

from emdiffuse.acquisition.defects import damage_search
from emdiffuse.acquisition.defects.damage import INTACT_DIFFERENCE, DamagedRegion, _line_contrast
from emdiffuse.readers.arrays import ArraySource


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
