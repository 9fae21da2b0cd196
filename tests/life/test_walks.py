"""A few random walks through the life of a project, and those that once found a fault; see `walk.py`."""

import pytest
from life.machine import Machine
from life.walk import draw, walk

pytestmark = pytest.mark.slow

CHOSEN = [
    "tiff:trained copy:visible cut:weights run",
    "mrc:aligned cut:transforms cut:plan cut:metadata cut:weights append run",
    "hdf5 label:export archive:99 purge:95 append run",
    "tiff archive:6 corrupt force:restore run",
    "tiff:trained retrain kill:1 run",
    "tiff:workers purge:55 run",
    "mrc:two:aligned retile purge:25 run",
    "tiff single:enhance:ome-zarr trial append repeat archive:2 repeat",
    "tiff name:result:mask append run recount:3 recount:99 run",
    "tiff:report intrude:figure intrude:table intrude:export append run",
    "tiff single:export:hdf5 label:single insist intrude:single repeat habits:1 habits:2",
    "orders announce:control:rossi crop:control kill_at_receipt:acquire crop:control compare",
]


@pytest.fixture(scope="module")
def machine(tmp_path_factory, commands):
    return Machine(tmp_path_factory.mktemp("walks"), commands)


@pytest.mark.parametrize("steps", [*CHOSEN, *(" ".join(draw(seed)) for seed in (100, 101))])
def test_walk_breaks_no_law(machine, steps):
    assert walk(machine, steps.split()) == (steps.split(), "")
