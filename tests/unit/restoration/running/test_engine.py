"""The engine reuses stored tiles, recovers from failing devices, and chooses its numbers of threads."""

from dataclasses import dataclass

import pytest
import torch
from made_up_plans import GivenEngine, plan_for, record_calls, tissue, volume_of

from emdiffuse.core.tiles import Tile
from emdiffuse.models import devices
from emdiffuse.models.description import read_description
from emdiffuse.restoration.running import engine, inference
from emdiffuse.restoration.running.engine import Engine
from emdiffuse.runtime.errors import ModelError

VOLUME = volume_of(tissue(5, 8, 8), missing=(1,))
PLAN = plan_for(VOLUME)
TILES = [Tile(gap, 0, 0) for gap in range(3)]


@dataclass
class Model:
    precision: str = "float16"
    device: str = "card"
    description: object = None

    @property
    def uses_half_precision(self):
        return self.precision == "float16"


def test_only_tiles_that_are_absent_or_unreadable_are_computed():
    given = GivenEngine(tissue(17, 8, 8))
    parts = list(given.fetch(PLAN, VOLUME, TILES, TILES[1:].__contains__, {TILES[1]: "stored"}.get, int))
    assert given.computed == TILES[::2] and parts[1] == "stored" and len(parts) == 3


@pytest.mark.parametrize("batch", [1, 2])
def test_best_order_holds_every_tile_once(batch):
    assert sorted(Engine(Model, batch).in_best_order(PLAN, TILES)) == TILES
    assert Engine(None).in_best_order(PLAN, []) == []


def test_overflow_restarts_the_unfinished_tiles_in_single_precision(monkeypatch):
    def run(runner, batches, on_progress):
        for (tile,) in batches:
            if tile == TILES[2] or (tile == TILES[1] and runner.source.model.uses_half_precision):
                raise ModelError("not finite")
            yield tile.gap, runner.source.model.precision

    monkeypatch.setattr(inference.TileRunner, "run", run)
    record_calls(monkeypatch, inference, "tile_thread_count", 1)
    warnings = record_calls(monkeypatch, engine.logger, "warning")
    parts = Engine(Model, 1).compute(PLAN, VOLUME, TILES, int)
    assert [next(parts), next(parts)] == [(0, "float16"), (1, "float32")] and len(warnings) == 1
    with pytest.raises(ModelError):
        next(parts)


def test_copies_fit_into_the_memory_of_gpu_and_host(small_model, monkeypatch):
    def copies(gpu_gb, host_gb, batch=3):
        monkeypatch.setattr(devices, "free_memory", lambda device: gpu_gb * 10**9)
        monkeypatch.setattr(engine, "available_memory", lambda: host_gb * 10**9)
        return Engine(lambda: Model(description=read_description(small_model)), batch).copies_that_fit(PLAN)

    assert max(copies(1, 99), copies(99, 2)) <= 1 < copies(99, 99)
    assert 0 < copies(99, 999, batch=10**5) < copies(99, 999)


def test_tiles_run_side_by_side_on_a_cpu_only_if_they_fit_into_its_memory(small_model, monkeypatch):
    def threads(memory):
        monkeypatch.setattr(inference, "available_memory", lambda: memory)
        return inference.tile_thread_count(PLAN.grid, model)

    monkeypatch.setattr(torch, "get_num_threads", lambda: 5)
    model = Model(device=torch.device("cpu"), description=read_description(small_model))
    assert (threads(0), threads(10**12)) == (1, 5)
