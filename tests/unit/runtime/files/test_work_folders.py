"""A work folder outlasts an interruption, is removed after success, and never takes over a user's folder."""

import errno
import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from emdiffuse.runtime import system
from emdiffuse.runtime.errors import OutputError
from emdiffuse.runtime.files import locks, work_folders
from emdiffuse.runtime.files.atomic import NESTED_PATH_LENGTH
from emdiffuse.runtime.files.manifest import Manifest, write_manifest
from emdiffuse.runtime.files.work_folders import (
    join_work_folder,
    require_short_path,
    resumable_work_folder,
    work_folder,
)

OUT = Path("a.tif")
WORK = Path(".a.tif.restoring")


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def is_empty():
    return not any(Path().iterdir())


def test_interrupted_work_is_resumed_and_then_removed():
    with pytest.raises(KeyboardInterrupt), resumable_work_folder(OUT, "restoring") as folder:
        (folder / "tiles").touch()
        raise KeyboardInterrupt
    assert folder == WORK and Manifest(WORK).is_ours
    with resumable_work_folder(OUT, "restoring"):
        assert (WORK / "tiles").exists()
    assert is_empty()


def test_failed_work_that_cannot_be_resumed_is_removed():
    with pytest.raises(SystemExit), resumable_work_folder(OUT, "restoring", is_resumable=lambda _: False):
        (WORK / "tiles").mkdir()
        raise SystemExit
    assert is_empty()


def test_work_folder_is_shared_in_turn_and_removed():
    def work(_):
        with resumable_work_folder(OUT, "restoring") as folder:
            (folder / "tiles").mkdir()  # fails if another one works here, or has left something

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(work, range(20)))
    assert is_empty()


def test_second_process_says_once_that_it_waits(monkeypatch, caplog):
    attempts = []

    def lock_that_is_held(descriptor, wait):
        attempts.append(wait)
        if len(attempts) == 1:
            raise BlockingIOError

    monkeypatch.setattr(locks, "lock_descriptor", lock_that_is_held)
    with resumable_work_folder(OUT, "restoring"):
        assert attempts == [False, True]
    assert caplog.messages == ["another process is restoring a.tif; waiting for it"]


def test_work_folder_that_is_removed_during_its_creation_is_made_again(monkeypatch):
    mkdir = os.mkdir

    def existed_a_moment_ago(path, *arguments):
        if path == WORK:
            monkeypatch.setattr(os, "mkdir", mkdir)
            raise FileExistsError(errno.EEXIST, "File exists")
        mkdir(path, *arguments)

    monkeypatch.setattr(os, "mkdir", existed_a_moment_ago)
    with resumable_work_folder(OUT, "restoring") as folder:
        assert folder.is_dir() and os.mkdir is mkdir


OBSTACLES = {
    "file": WORK.touch,
    "broken link": lambda: WORK.symlink_to("nowhere"),
    "folder with notes": lambda: (WORK.mkdir(), (WORK / "notes.txt").touch()),
}


@pytest.mark.parametrize("kind", OBSTACLES)
def test_foreign_file_in_place_of_a_work_folder_is_refused(kind):
    OBSTACLES[kind]()
    before = set(Path().rglob("*"))
    with pytest.raises(OutputError, match=r"\.a\.tif\.restoring"), resumable_work_folder(OUT, "restoring"):
        pass
    with pytest.raises(OutputError, match=r"\.a\.tif\.restoring"):
        join_work_folder(WORK)
    assert set(Path().rglob("*")) == before


def test_folder_with_only_the_lock_of_a_killed_process_is_used():
    WORK.mkdir()
    (WORK / work_folders.LOCK_FILE).touch()
    with resumable_work_folder(OUT, "restoring"):
        pass
    assert is_empty()


@pytest.mark.parametrize("error", [SystemExit, PermissionError])
def test_half_removed_work_is_not_resumed(monkeypatch, error):
    def fail(path):
        raise error

    try:
        with monkeypatch.context() as patch, resumable_work_folder(OUT, "restoring"):
            (WORK / "tiles").touch()
            patch.setattr(work_folders, "remove", fail)
    except SystemExit:
        assert error is SystemExit
    assert (WORK / "tiles").exists()
    with resumable_work_folder(OUT, "restoring"):
        assert {path.name for path in WORK.iterdir()} == {".emdiffuse", work_folders.LOCK_FILE}


def test_joining_keeps_what_other_workers_wrote():
    work = join_work_folder(Path("new/folder") / WORK)
    assert Manifest(work).is_ours
    write_manifest(work, ["0"])
    assert Manifest(join_work_folder(work)).nodes == {"0"}


def test_output_needs_a_name():
    with pytest.raises(OutputError, match="give the name of a new one"):
        work_folder(Path(), "restoring")


def test_long_paths_are_shortened_or_refused_where_they_are_limited(monkeypatch):
    monkeypatch.setattr(system, "_has_path_limit", lambda: True)
    room = system.MAX_PATH_LENGTH - NESTED_PATH_LENGTH - len("/..restoring")
    fitting, too_long = (Path("/", "a" * length) for length in (room, room + 1))
    assert work_folder(fitting, "restoring").name == f".{fitting.name}.restoring"
    assert len(work_folder(too_long, "restoring").name) == len(".12345678.restoring")
    require_short_path(work_folder(fitting, "restoring"), fitting)

    deep = Path("a" * 160) / OUT
    with (
        pytest.raises(OutputError, match=r"a\.tif: cannot be written"),
        resumable_work_folder(deep, "restoring"),
    ):
        pass
    assert is_empty()
    write_manifest(Path())  # as in another work folder
    require_short_path(work_folder(deep, "restoring"), deep)
