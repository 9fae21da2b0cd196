"""Stores that several processes build, and the tasks into which their work is cut."""

import json
import threading
from contextlib import suppress

import pytest

from emdiffuse.runtime import journal
from emdiffuse.runtime.errors import OutputError, ReplacedError
from emdiffuse.runtime.journal import Journal, partial_store, record_folders
from emdiffuse.runtime.progress import observe_progress


@pytest.fixture
def out(tmp_path, monkeypatch):
    monkeypatch.setattr(journal, "GRACE_SECONDS", 0)
    return tmp_path.resolve() / "a.zarr"


def keys(out):
    return sorted(folder.parent.name for folder in record_folders(out, "making"))


@pytest.mark.parametrize(
    ("shape", "slices"), [((9, 8, 8), 512), ((9, 4000, 5000), 192), ((9, 10**5, 10**5), 64)]
)
def test_task_has_whole_shards_of_slices(shape, slices):
    assert journal.slices_per_task(shape) == slices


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


def test_locked_task_is_left_for_last_and_then_awaited(tmp_path, monkeypatch):
    attempts = []

    def lock(file, purpose, wait):
        attempts.append(wait)
        if file.name.endswith("0.lock") and not wait:
            raise BlockingIOError

    monkeypatch.setattr(journal, "lock", lock)
    assert Journal(tmp_path).map("step", list, 2, "work", "item") == [0, 1]
    assert Journal(tmp_path).compute_once("other", lambda: 7) == 7
    assert attempts == [False, False, True, True]


@pytest.mark.parametrize(("options", "is_here"), [({}, True), ({"threads": 2}, False)])
def test_tasks_run_in_other_threads_only_on_request(options, is_here):
    caller = threading.get_ident()
    found = Journal().map("step", lambda _: [threading.get_ident() == caller], 1, "work", "item", **options)
    assert found == [is_here]
