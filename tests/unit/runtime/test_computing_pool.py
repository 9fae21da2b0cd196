"""Functions of arrays give the same results in the pool as without it, whatever happens to its processes."""

import multiprocessing
import os
import signal

import numpy as np
import pytest
from simulated import with_noise

from emdiffuse.acquisition.defects.damage_search import search_thumbnails
from emdiffuse.runtime import computing_pool as pools
from emdiffuse.runtime.computing_pool import computing_pool, map_in_processes
from emdiffuse.stores.record import CellCache, LazyCellStatistics

LARGE = (1000, 1000, 1000)
KILL_A_WORKER = (
    f"{os.getpid()} == __import__('os').getpid() or __import__('signal').raise_signal({signal.SIGTERM})"
)
PROCESS_ID = "__import__('os').getpid()"


@pytest.fixture(autouse=True)
def _enough_cores(monkeypatch):
    monkeypatch.setattr(pools, "MIN_PROCESSES", 2)
    monkeypatch.setattr(pools, "thread_count", lambda limit: 2)


@pytest.mark.parametrize(("shape", "is_shared"), [(LARGE, True), ((10, 100, 100), False)])
def test_only_a_large_volume_gets_processes_and_they_end_with_the_block(shape, is_shared):
    others = multiprocessing.active_children()
    with computing_pool(shape):
        assert (os.getpid() not in map_in_processes(eval, [PROCESS_ID] * 3)) == is_shared
        assert list(map_in_processes(abs, range(0, -9, -1))) == list(range(9))
        with pytest.raises(ValueError, match="nine"):
            list(map_in_processes(int, ["nine"]))
    assert multiprocessing.active_children() == others


def test_work_of_a_killed_process_is_done_by_the_caller():
    with computing_pool(LARGE):
        assert list(map_in_processes(eval, [KILL_A_WORKER] * 9)) == [True] * 9


@pytest.mark.slow
def test_measurements_do_not_depend_on_the_processes(specimen):
    stack = with_noise(np.tile(specimen[:12], (1, 1, 3)), 8)
    stack[[0, 9], 60:110, 60:130] = 0  # debris at an end, and where two runs of the search meet

    def measure():
        cells = LazyCellStatistics(stack, (slice(0, 184), slice(0, 552)), [3], CellCache()).read(range(12))
        damage = search_thumbnails(enumerate(stack[..., :184].astype(np.float32)), [0, 11], binning=1)
        return np.array(cells), [(z, outline.tolist()) for z, outline, _ in damage]

    cells, damage = measure()
    assert {z for z, _ in damage} == {0, 9}
    with computing_pool(LARGE):
        np.testing.assert_equal(measure(), (cells, damage))
