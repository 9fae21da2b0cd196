"""The decision whether a tile is computed, and the estimate of it for a whole volume."""

from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest
from made_up_plans import GivenStatistics, mask_of, plan_for, record_calls, tissue, volume_of, with_stores

from emdiffuse.core.tiles import Tile
from emdiffuse.restoration.running import skipping
from emdiffuse.stores.facts import RealSlices


def canvas(first, second, width):
    """Return two slices that are uniform in their first columns; the first tile has 28 of them."""
    values = tissue(2, 16, 128)
    values[0, :, :width] = first
    values[1, :, :width] = second
    return volume_of(values)


@pytest.mark.parametrize(
    ("first", "second", "width", "empty", "is_computed", "value"),
    [
        (19, 19, 28, "restore", False, 19),
        (19, 19, 27, "restore", True, None),
        (19, 18, 128, "restore", True, None),
        (20, 20, 128, "restore", True, None),
        (90, 90, 56, "plain", False, None),
        (90, 90, 55, "plain", True, None),
        (90, 90, 76, "mark", False, 90),
        (90, 90, 40, "mark", True, None),
    ],
)
def test_uniform_tile_is_skipped_if_it_is_copied_or_interpolated(
    first, second, width, empty, is_computed, value
):
    volume = canvas(first, second, width)
    plan = plan_for(volume, sampler={"empty": empty})
    assert skipping.is_computed(plan, volume, Tile(0, 0, 0)) == is_computed
    assert skipping.canvas_value(plan, volume, np.s_[0:5, 0:16, 0:28]) == value


def test_padding_needs_a_long_run_outside_the_range_of_every_slice():
    volume = canvas(10, 10, 128)
    plan = plan_for(volume)
    assert [skipping.canvas_value(plan, volume, np.s_[0:5, 0:4, 0:side]) for side in (15, 16)] == [None, 10]
    volume = volume_of(volume.array, intensity={"low": 20, "high": 220, "lows": (20, 0), "highs": (220, 220)})
    assert skipping.canvas_value(plan, volume, np.s_[0:5, 0:4, 0:16]) is None


@pytest.mark.parametrize(("uncertainty", "value"), [(False, 10), (True, None)])
def test_canvas_of_restored_slices_may_have_an_uncertainty(uncertainty, value):
    volume = canvas(10, 10, 128)
    facts = {"real_slices": RealSlices(model="n", estimator="", weights="", hash="")}
    plan = plan_for(volume, sampler={"uncertainty": uncertainty}, facts=facts)
    assert skipping.canvas_value(plan, volume, np.s_[0:5, 0:16, 0:28]) == value


@pytest.mark.parametrize(
    ("scale", "images", "gaps", "columns"), [(1, False, (2, 7), (2, 6)), (2, True, (1, 9), (4, 12))]
)
def test_tiles_near_the_tissue_are_those_that_are_computed(scale, images, gaps, columns):
    cells = np.zeros((5, 2, 32))
    cells[2, 1, 17] = 1
    volume = replace(volume_of(tissue(10, 8, 128)), tissue_mask=mask_of(cells, (2, 4, 4)))
    plan = plan_for(volume, images=images, scale=scale)
    near = skipping.tiles_near_tissue(plan.grid, scale, volume.tissue_mask, 3 if images else 1)
    expected = [Tile(gap, 0, column) for column in range(*columns) for gap in range(*gaps)]
    assert skipping.needed_tiles(plan, volume, tuple(slice(0, side) for side in plan.shape)) == expected
    assert np.argwhere(near).tolist() == sorted(map(list, expected))


def test_tiles_are_occupied_if_they_touch_an_occupied_chunk(monkeypatch):
    chunks = [(slice(0, 2), np.array([[False] * 4])), (slice(2, 3), np.array([[False, True, False, False]]))]
    calls = record_calls(monkeypatch, skipping, "occupied_chunks", chunks)
    array = SimpleNamespace(shape=(3, 8, 56), read_chunk=(2, 14, 14))
    occupied = skipping.occupied_tiles(
        plan_for(volume_of(tissue(3, 8, 56)), images=True, scale=2).grid, 2, array
    )
    assert np.argwhere(occupied).tolist() == [[2, 0, 1], [2, 0, 2], [2, 0, 3]] and calls == [(array, True)]


@pytest.mark.parametrize(
    ("padding", "empty", "is_restored"),
    [
        ([[0, 0], [0, 0]], "restore", False),
        ([[0, 0], [1, 1]], "mark", True),
        ([[0, 0], [0, 1]], "mark", False),
        ([[0, 20], [0, 20]], "restore", True),
        ([[0, 20], [0, 20]], "mark", False),
    ],
)
def test_canvas_is_restored_if_it_changes_or_lies_within_the_range(padding, empty, is_restored):
    record = GivenStatistics((2, 1, 2), padding=np.reshape(padding, (2, 1, 2)))
    volume = replace(volume_of(tissue(2, 8, 512)), record=record)
    assert (
        skipping._restores_canvas(plan_for(volume, sampler={"empty": empty}), volume, Tile(0, 0, 15))
        == is_restored
    )


@pytest.mark.parametrize(
    ("restored", "expected"), [([], [1, 0, 0, 0]), ([1], [1, 0, 0, 0]), ([1, 2], [1, 1, 1, 0])]
)
def test_canvas_is_expected_to_be_restored_if_its_first_and_last_tiles_are(restored, expected, monkeypatch):
    volume = replace(volume_of(tissue(2, 8, 80)), tissue_mask=mask_of(np.ones((2, 2, 20))))
    record_calls(monkeypatch, skipping, "open_volume", volume)
    record_calls(monkeypatch, skipping, "tiles_near_tissue", np.array([[[1, 1, 1, 0]]], bool))
    calls = record_calls(monkeypatch, skipping, "occupied_tiles", np.array([[[1, 0, 0, 1]]], bool))
    monkeypatch.setattr(skipping, "_restores_canvas", lambda plan, volume, tile: tile.column in restored)
    assert skipping.estimate_tiles(plan_for(volume), volume).tolist() == [[expected]]
    assert calls[0][3:] == (False,)  # no chunk is decoded


def test_expected_tiles_are_estimated_once(tmp_path, monkeypatch):
    plan = with_stores(plan_for(volume_of(tissue(2, 8, 48))), tmp_path)
    record_calls(monkeypatch, skipping, "open_input")
    estimates = record_calls(monkeypatch, skipping, "estimate_tiles", np.array([[[True, False]]]))
    assert skipping.expected_tiles(plan).tolist() == [[[True, True]]]
    for _ in range(2):
        assert skipping.expected_tiles(plan.but(skipped=0.5)).tolist() == [[[True, False]]]
    assert len(estimates) == 1
