"""The engine reuses stored tiles, recovers from failing devices, and chooses its numbers of threads."""

import threading
from dataclasses import dataclass
from types import SimpleNamespace

import pytest
import torch
from made_up_plans import GivenEngine, plan_for, record_calls, tissue, volume_of

from emdiffuse.core.tiles import Tile
from emdiffuse.models import devices
from emdiffuse.restoration.running import engine, inference
from emdiffuse.restoration.running.engine import Engine
from emdiffuse.runtime.errors import ConfigError, ModelError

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


@pytest.mark.parametrize(("batch", "gaps"), [(1, [0, 1, 2]), (2, [1, 2, 0])])
def test_tiles_are_sorted_by_depth_only_for_batches(batch, gaps):
    assert [tile.gap for tile in Engine(Model, batch).in_best_order(PLAN, TILES)] == gaps
    assert Engine(None).in_best_order(PLAN, []) == []


@pytest.mark.parametrize(
    ("gpu_mb", "host_mb", "copies"), [(2199, 99000, 1), (2200, 99000, 2), (99000, 7499, 2), (99000, 7500, 3)]
)
def test_copies_fit_into_the_memory_of_gpu_and_host(gpu_mb, host_mb, copies, monkeypatch):
    record_calls(monkeypatch, engine, "memory_mb", {"restore": 500})
    record_calls(monkeypatch, engine, "tile_bytes", 200 * 10**6)
    record_calls(monkeypatch, engine, "available_memory", host_mb * 10**6)
    record_calls(monkeypatch, devices, "free_memory", gpu_mb * 10**6)
    assert Engine(Model, 3).copies_that_fit(PLAN) == copies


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


@pytest.mark.parametrize(
    ("out_of_memory", "cause", "last_error"),
    [(True, "ran out of memory", ConfigError), (False, 'failed with "cuDNN"', OSError)],
)
def test_batch_is_halved_until_a_single_tile_fails(out_of_memory, cause, last_error, monkeypatch):
    warnings = record_calls(monkeypatch, engine.logger, "warning")
    error = OSError()
    error.out_of_memory, error.original = out_of_memory, "cuDNN"
    assert [engine._smaller_batch(batch, PLAN, Model(), error) for batch in (8, 2)] == [4, 1]
    assert warnings[0][1:] == ("card", cause, 4)
    with pytest.raises(last_error):
        engine._smaller_batch(1, PLAN, Model(), error)


@pytest.mark.parametrize(
    ("device", "cores", "memory", "threads"),
    [
        ("cuda", 1, 0, 3),
        ("cuda", 5, 0, 5),
        ("cuda", 99, 0, 8),
        ("cpu", 5, 0, 1),
        ("cpu", 5, 700, 3),
        ("cpu", 5, 9000, 5),
    ],
)
def test_threads_are_limited_by_cores_and_memory(device, cores, memory, threads, monkeypatch):
    monkeypatch.setattr(inference, "thread_count", lambda limit: min(limit, cores))
    record_calls(monkeypatch, torch, "get_num_threads", cores)
    record_calls(monkeypatch, inference, "available_memory", memory)
    record_calls(monkeypatch, inference, "tile_bytes", 100)
    assert inference.tile_thread_count(PLAN.grid, Model(device=torch.device(device))) == threads


@pytest.mark.parametrize(("max_ahead", "ahead"), [(None, 3), (2, 2), (5, 3)])
def test_threads_work_ahead_by_at_most_their_number(max_ahead, ahead, monkeypatch):
    monkeypatch.setattr(inference, "_thread_pool", lambda process, count: count)
    calls = record_calls(monkeypatch, inference, "map_in_order")
    assert list(inference.map_on_threads(str, [7], 1, max_ahead)) == ["7"]
    inference.map_on_threads(str, [7], 3, max_ahead)
    assert calls == [(3, str, [7], ahead)]


def test_each_thread_of_a_pool_uses_one_core(monkeypatch):
    cores = {}
    monkeypatch.setattr(
        torch, "set_num_threads", lambda count: cores.update({threading.current_thread(): count})
    )
    queries = record_calls(monkeypatch, torch, "get_num_threads", 7)
    inference._thread_pool.__wrapped__(0, 3).shutdown()
    assert list(cores.values()) == [1, 1, 1, 7] and len(queries) == 4


def test_tiles_without_a_network_count_as_all_their_evaluations(monkeypatch):
    model = SimpleNamespace(
        working_device=torch.device("cpu"), description=SimpleNamespace(calls=lambda _: 3)
    )
    source = SimpleNamespace(model=model, plan=PLAN, grid=PLAN.grid, read=lambda tile: tile.gap)
    monkeypatch.setattr(inference.TileRunner, "restore", lambda runner, inputs: inputs)
    record_calls(monkeypatch, inference, "tile_thread_count", 1)
    steps = []
    assert list(inference.TileRunner(source, 2).run([TILES[:2], TILES[2:]], steps.append)) == [0, 1, 2]
    assert steps == [2, 2, 2, 1, 1, 1]
