"""Steps that are shared among processes and resume."""

import fcntl
import threading
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.extra.numpy import array_shapes, arrays

from emdiffuse.runtime.journal import Journal

RESULTS = st.recursive(
    st.none()
    | st.integers()
    | st.floats()
    | st.text()
    | arrays(st.sampled_from(["float32", "float64", "int64", "bool"]), array_shapes(min_side=0, max_side=3)),
    lambda inner: st.tuples(inner, inner) | st.dictionaries(st.tuples(st.integers()) | st.text(), inner),
    max_leaves=6,
)


def squares(journal, computed, before=lambda number: None, **options):
    def compute(numbers):
        for number in numbers:
            before(number)
            computed.append(number)
            yield number**2

    return journal.map("squares", compute, 7, "squares", "number", size=2, **options)


@pytest.mark.slow
@settings(max_examples=40)
@given(RESULTS)
def test_recorded_results_come_back_unchanged(tmp_path_factory, result):
    journal = Journal(tmp_path_factory.mktemp("journal"))
    journal.compute_once("step", lambda: result)
    recorded = journal.compute_once("step", pytest.fail)
    np.testing.assert_equal(recorded, result)
    assert getattr(recorded, "dtype", None) == getattr(result, "dtype", None)


@pytest.mark.parametrize("threads", [1, 3])
def test_interrupted_step_resumes_with_its_unfinished_tasks(tmp_path, threads):
    def interrupt(number):
        if number == 5:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        squares(Journal(tmp_path), [], interrupt)
    record = tmp_path / "squares/0.json"
    record.write_bytes(record.read_bytes()[:-1])
    computed = []
    assert squares(Journal(tmp_path), computed, threads=threads) == [n**2 for n in range(7)]
    assert sorted(computed) == [0, 1, 4, 5, 6]


@pytest.mark.parametrize("fails", [False, True])
def test_worker_waits_for_a_running_task_and_takes_over_a_failed_one(tmp_path, fails):
    started, others_done, by_first, by_second = threading.Event(), threading.Event(), [], []

    def hold(number):
        started.set()
        assert others_done.wait(60)
        if fails:
            raise MemoryError

    with ThreadPoolExecutor(1) as pool:
        first = pool.submit(squares, Journal(tmp_path, (1, 2)), by_first, hold)
        assert started.wait(60)
        results = squares(Journal(tmp_path, (2, 2)), by_second, lambda n: n == 3 and others_done.set())
        assert isinstance(first.exception(), MemoryError) == fails
    assert results == [n**2 for n in range(7)]
    assert (by_first, by_second) == (([], [4, 5, 6, 2, 3, 0, 1]) if fails else ([0, 1], [4, 5, 6, 2, 3]))


def test_first_record_counts_if_locks_do_not_exclude(tmp_path, monkeypatch):
    """While a slow process computes a task, another one does the same and goes on to later steps."""

    def slow():
        assert Journal(tmp_path).compute_once("step", lambda: "first") == "first"
        return "computed from what later steps have changed"

    monkeypatch.setattr(fcntl, "flock", lambda descriptor, operation: None)
    assert (
        Journal(tmp_path).compute_once("step", slow)
        == Journal(tmp_path).compute_once("step", pytest.fail)
        == "first"
    )


def test_finishing_process_recomputes_tasks_whose_files_are_lost(tmp_path):
    squares(Journal(tmp_path, (1, 1)), [])
    computed = []
    squares(Journal(tmp_path), computed, is_intact=lambda number, _: number != 3)
    assert computed == [2, 3]
