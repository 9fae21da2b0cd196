"""Steps that are shared among processes and resume."""

import fcntl
import json
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.extra.numpy import array_shapes, arrays

from emdiffuse.runtime import journal
from emdiffuse.runtime.errors import OutputError, ReplacedError
from emdiffuse.runtime.journal import Journal, partial_store, record_folders
from emdiffuse.runtime.progress import observe_progress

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


@pytest.fixture
def out(tmp_path, monkeypatch):
    monkeypatch.setattr(journal, "GRACE_SECONDS", 0)
    return tmp_path.resolve() / "a.zarr"


def keys(out):
    return sorted(folder.parent.name for folder in record_folders(out, "making"))


def test_tasks_have_whole_shards_and_fewer_of_them_in_wide_slices():
    narrow, wide = (journal.slices_per_task((9, side, side)) for side in (8, 10**5))
    assert narrow > wide == 64 and narrow % 64 == 0  # a shard is 64 slices deep
    assert journal.slices_per_task((9, 1000, 16_000)) == journal.slices_per_task((10**6, 4000, 4000))


@pytest.mark.parametrize(
    ("count", "tasks"), [(0, []), (3, [[0], [1], [2]]), (4, [[0, 1], [2, 3]]), (5, [[0, 1], [2, 3], [4]])]
)
def test_items_are_cut_into_a_limited_number_of_tasks(count, tasks, monkeypatch):
    monkeypatch.setattr(journal, "MAX_TASKS", 3)
    seen = []
    results = Journal().map("step", lambda task: seen.append(list(task)) or task, count, "work", "item")
    assert (results, seen) == (list(range(count)), tasks)


def test_progress_begins_with_the_records_and_counts_those_of_other_workers(tmp_path):
    (tmp_path / "step").mkdir()
    (tmp_path / "step/0.json").write_text("[0, 1]")
    (tmp_path / "step/2.json").write_text("[2]")  # of tasks of another size

    def compute(task):
        (tmp_path / "step/4.json").write_text(json.dumps([40, 50]))
        return task

    fractions = []
    with observe_progress(lambda label, fraction, seconds: fractions.append(6 * fraction)):
        assert Journal(tmp_path).map("step", compute, 6, "work", "item", size=2) == [0, 1, 2, 3, 40, 50]
    assert fractions == [3, 4, 6]


def test_job_stops_if_its_records_were_removed(tmp_path):
    with pytest.raises(ReplacedError, match="another run has replaced"):
        Journal(tmp_path / "gone").compute_once("step", list)


@pytest.mark.parametrize(
    ("error", "progressed", "shared", "is_kept"),
    [
        (KeyboardInterrupt, True, False, True),
        (KeyboardInterrupt, False, False, False),
        (ValueError, True, False, False),
        (LookupError, True, False, True),
        (ValueError, False, True, True),
    ],
)
def test_work_is_kept_after_an_interruption_or_if_workers_contributed(
    out, error, progressed, shared, is_kept
):
    if shared:
        with partial_store(out, "making", "key", (1, 2)):
            pass
    options = {"keep_after_error": lambda error: isinstance(error, LookupError)}
    with suppress(error), partial_store(out, "making", "key", **options) as partial:
        if progressed:
            partial.journal.compute_once("step", lambda: 1)
        raise error
    assert keys(out) == ["key"] * is_kept


def test_only_the_finishing_process_discards_the_work_of_other_keys(out):
    for key in ("0123456789abcdef", "new"):
        with partial_store(out, "making", key, (1, 2)):
            pass
    assert keys(out) == ["0123456789ab", "new"]
    with partial_store(out, "making", "new") as partial:
        assert keys(out) == ["new"]
        (partial.path / ".a.partial-0123abcd").touch()
        partial.finish()
    assert [path.name for path in out.parent.rglob("*")] == ["a.zarr", ".emdiffuse"]


def test_store_returns_to_its_records_if_it_may_not_replace_the_output(out):
    with partial_store(out, "making", "key") as partial:
        out.write_text("a file of the user")
        with pytest.raises(OutputError, match="in the way"):
            partial.finish()
        assert (partial.path / ".emdiffuse").is_file()


@pytest.mark.parametrize(("share", "order"), [(None, [0, 1, 2, 3]), ((2, 4), [1, 2, 3, 0])])
def test_each_worker_begins_with_its_own_part(share, order):
    computed = []
    Journal(share=share).map("step", lambda task: computed.extend(task) or task, 4, "work", "item")
    assert computed == order
