"""The engine reuses stored tiles, recovers from failing devices, and chooses its numbers of threads."""

from dataclasses import replace
from math import inf

import pytest
import torch
from made_up_plans import plan_for, tissue, volume_of
from watched_model import WatchedModel

from benchmarks.support.simulated_gpus import simulated
from benchmarks.support.simulated_gpus.cards import A100
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.tiles import Tile
from emdiffuse.models.inference import RestorationModel
from emdiffuse.restoration.running import engine, inference
from emdiffuse.restoration.running.engine import Engine
from emdiffuse.runtime.errors import ModelError

VOLUME = volume_of(tissue(5, 8, 8), missing=(1,))
PLAN = plan_for(VOLUME)
TILES = [Tile(gap, 0, 0) for gap in range(3)]
LINEAR = model_folder("linear")


def test_only_tiles_that_are_absent_or_unreadable_are_computed():
    model = WatchedModel(PLAN, VOLUME)
    is_stored, load = TILES[1:].__contains__, {TILES[1]: "stored"}.get
    parts = list(Engine(lambda: model).fetch(PLAN, VOLUME, TILES, is_stored, load, int))
    assert model.computed == TILES[::2] and parts[1] == "stored" and len(parts) == 3


def test_batches_take_tiles_of_equal_depth_together():
    """The first gap is the deepest, as it contains the missing slice."""
    assert Engine(None, batch=2).in_best_order(PLAN, TILES) == [*TILES[1:], TILES[0]]
    assert Engine(None, batch=1).in_best_order(PLAN, TILES) == TILES
    assert Engine(None).in_best_order(PLAN, []) == []


def test_overflow_restarts_the_unfinished_tiles_in_single_precision(caplog):
    """The second tile overflows once, and the third also in single precision."""
    torch.set_num_threads(1)
    linear, errors = RestorationModel.load(LINEAR, precision="bfloat16"), iter([0, inf, 0, inf])
    model = replace(linear, network=lambda *inputs: linear.network(*inputs) + next(errors))
    running = Engine(lambda: model)
    parts = running.compute(PLAN, VOLUME, TILES, int)
    assert [next(parts).box[0], next(parts).box[0]] == [slice(1, 8), slice(9, 12)]
    assert not running.model.uses_half_precision and caplog.text.count("float32") == 1
    with pytest.raises(ModelError):
        next(parts)


def test_copies_fit_into_the_memory_of_gpu_and_host(monkeypatch):
    def copies(gpu_gb, host_gb, batch=3):
        monkeypatch.setattr(engine, "available_memory", lambda: host_gb * 10**9)
        with simulated(A100._replace(memory=gpu_gb)):
            return Engine(lambda: RestorationModel.load(LINEAR, "cuda"), batch).copies_that_fit(PLAN)

    assert max(copies(1, 99), copies(99, 2)) <= 1 and copies(99, 99) > 10
    assert 0 < copies(99, 999, batch=10**5) < copies(99, 999)


def test_tiles_run_side_by_side_on_a_cpu_only_if_they_fit_into_its_memory(monkeypatch):
    def threads(memory):
        monkeypatch.setattr(inference, "available_memory", lambda: memory)
        return inference.tile_thread_count(PLAN.grid, model)

    monkeypatch.setattr(torch, "get_num_threads", lambda: 5)
    model = RestorationModel.load(LINEAR)
    assert (threads(0), threads(10**12)) == (1, 5)
