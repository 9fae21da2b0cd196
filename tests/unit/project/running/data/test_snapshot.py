"""The jobs of a run see what its main process read at the start, and stop once another run has begun."""

import os
from pathlib import Path

import pytest

from emdiffuse.project.running.data import snapshot
from emdiffuse.project.running.data.snapshot import RunSnapshot, as_argument
from emdiffuse.runtime.status import SNAPSHOT_VARIABLE


@pytest.fixture(autouse=True)
def _outside_a_run(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv(SNAPSHOT_VARIABLE, "")  # so that it is reset afterwards
    monkeypatch.delenv(SNAPSHOT_VARIABLE)


def start_run(value):
    main = RunSnapshot(is_main=True)
    assert not main.saved and main.frozen("key", lambda: value) == value
    main.save()


def test_job_reads_the_saved_value_from_any_folder(monkeypatch):
    start_run({"file": Path("a.tif")})
    Path("elsewhere").mkdir()
    monkeypatch.chdir("elsewhere")
    job = RunSnapshot(is_main=False)
    assert job.saved and job.frozen("key", lambda: "edited meanwhile") == {"file": "a.tif"}


def test_job_without_a_snapshot_computes_its_values():
    assert RunSnapshot(is_main=False).frozen("key", lambda: 1) == 1
    assert os.environ[SNAPSHOT_VARIABLE] == ""


def test_next_run_stops_the_jobs_of_the_earlier_one():
    start_run(1)
    earlier = os.environ[SNAPSHOT_VARIABLE]
    start_run(2)
    assert RunSnapshot(is_main=False).frozen("key", int) == 2
    os.environ[SNAPSHOT_VARIABLE] = earlier
    with pytest.raises(SystemExit):
        RunSnapshot(is_main=False)


def test_long_settings_are_passed_in_a_file_that_never_changes(monkeypatch):
    monkeypatch.setattr(snapshot, "MAX_ARGUMENT_LENGTH", 4)
    assert as_argument("1234") == "1234"
    arguments = [as_argument(text) for text in ("12345", "54321")]
    files = [Path(argument.partition("@")[2]) for argument in arguments]
    inode = files[0].stat().st_ino
    assert as_argument("12345") == arguments[0] and files[0].stat().st_ino == inode
    start_run(1)
    assert [file.read_text(encoding="utf-8") for file in files] == ["12345", "54321"]
