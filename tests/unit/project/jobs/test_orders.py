"""A job leaves a receipt, does nothing if its inputs prove unchanged, and fails alone in a batch."""

import sys
from pathlib import Path

import pytest

from emdiffuse.project.jobs.orders import (
    BLOCKED,
    FAILED,
    Batch,
    Order,
    begin_job,
    finish_job,
    outcome,
    run_batch,
    write_order,
)
from emdiffuse.project.jobs.receipts import read_receipt
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.stores.provenance import stage_provenance

FIRST, SECOND = (stage_provenance("raw", "", {"number": number}) for number in (1, 2))


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def order(name, rule="register", purpose="change", after=(), release="2", **fields):
    """Order a job whose earlier result was `FIRST`, made when the jobs before it had the token "same"."""
    markers = {other: f"{other}.done" for other in after}
    values = {
        "command": [name],
        "log": f"{name}.log",
        "benchmark": f"{name}.tsv",
        "after": list(markers.values()),
        "record": f"{name}.record",
        "results": [f"{name}.record"],
        "tokens": {},
        "markers": markers,
        "unchanged": dict.fromkeys(after, "same"),
        "earlier": {"release": release, "result": FIRST.hash, "token": "kept"},
        "receipt": f"{name}.receipt",
        "draft": {"release": "2", "settings": {}, "asked": {}, "files": {}},
    }
    write_order(f"{name}.done", Order(rule, {}, purpose=purpose, **values | fields))
    return Path(f"{name}.done")


def make(name, made=FIRST):
    write_json(Path(f"{name}.record"), {"made": made.as_json()})


@pytest.mark.parametrize(
    ("rule", "purpose", "release", "made", "is_kept"),
    [
        ("register", "change", "2", FIRST, True),
        ("register", "change", "1", SECOND, False),
        ("register", "replace", "1", SECOND, True),  # with other defaults
        ("register", "replace", "2", SECOND, False),
        ("pyramid", "change", "2", FIRST, False),  # its voxels may be others
    ],
)
def test_token_changes_only_if_later_results_must_follow(rule, purpose, release, made, is_kept):
    marker = order("a", rule, purpose, release=release)
    make("a", made)
    finish_job(marker)
    receipt = read_receipt(Path("a.receipt"))
    assert (receipt.token == "kept") == is_kept
    assert (receipt.result, receipt.token) == (made.hash, outcome(marker))


@pytest.mark.parametrize(
    ("token", "exists", "runs"), [("same", True, False), ("other", True, True), ("same", False, True)]
)
def test_job_that_only_follows_another_runs_if_that_has_changed_its_result(token, exists, runs):
    Path("a.done").write_text(token, encoding="utf-8")
    marker = order("b", purpose="follow", after=["a"])
    if exists:
        make("b")
    assert begin_job(marker) == runs and outcome(marker) == (None if runs else "kept")


def test_file_of_the_user_is_set_aside_before_a_job_writes_in_its_place():
    Path("report.html").write_text("mine", encoding="utf-8")
    assert begin_job(order("a", results=["report.html"]))
    assert {path.name: path.read_text() for path in Path().glob("*.html")} == {
        "report-earlier-1.html": "mine"
    }


@pytest.mark.parametrize(("retries", "outcomes"), [(1, [FAILED, BLOCKED]), (2, ["kept", "kept"])])
def test_batch_retries_a_failed_job_and_those_that_waited_for_it(retries, outcomes):
    failures = [SystemExit(1), OSError("stale file handle")]

    def run_command(arguments):
        *_, marker, name = arguments
        if begin_job(Path(marker)):
            if failures:
                raise failures.pop()
            make(name)
            finish_job(Path(marker))

    members = [order("first"), order("second", after=["first"])]
    write_order("batch.done", Batch(list(map(str, members)), 1, retries))
    run_batch(Path("batch.done"), run_command)
    assert list(map(outcome, members)) == outcomes


@pytest.mark.parametrize("error", [SystemExit(1), ZeroDivisionError()])
def test_batch_goes_on_after_a_failure_and_skips_what_is_done_after_a_requeue(error):
    started = []

    def run_command(arguments):
        *_, marker, name = arguments
        if begin_job(Path(marker)):
            started.append(name)
            if name == "bad":
                raise error
            if name == "last" and started.count(name) == 1:
                sys.exit(143)  # SIGTERM
            make(name)
            finish_job(Path(marker))

    members = [order("bad"), order("later", after=["bad"]), order("good"), order("last", after=["good"])]
    write_order("batch.done", Batch(list(map(str, members)), 1))
    with pytest.raises(SystemExit):
        run_batch(Path("batch.done"), run_command)
    assert outcome("batch.done") is None
    run_batch(Path("batch.done"), run_command)
    assert started == ["bad", "good", "last", "bad", "last"]
    assert [outcome(marker) for marker in (*members, "batch.done")] == [FAILED, BLOCKED, "kept", "kept", ""]
    assert {path.stem for path in Path().glob("*.receipt")} == {path.stem for path in Path().glob("*.tsv")}


def test_store_that_another_release_replaces_gets_a_new_token_if_its_input_has_changed():
    Path("a.done").write_text("other", encoding="utf-8")
    marker = order("b", purpose="replace", after=["a"], release="1")
    make("b", SECOND)
    finish_job(marker)
    assert outcome(marker) == SECOND.hash
