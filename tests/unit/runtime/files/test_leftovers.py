"""What killed processes left is removed, but nothing that another process may still be writing."""

import os
import subprocess
import sys
import time

import psutil
import pytest

from emdiffuse.runtime.files import leftovers
from emdiffuse.runtime.files.atomic import scratch_folder
from emdiffuse.runtime.files.leftovers import remove_leftovers, temporary_name

OTHER_MACHINE = "abcdef"
WEEK_IN_HOURS = 7 * 24


@pytest.fixture
def leave(tmp_path, monkeypatch):
    """A function that leaves a temporary folder as another process would, and returns it."""

    def leave(output, process=None, machine=None):
        with monkeypatch.context() as patch:
            if process:
                patch.setattr(os, "getpid", lambda: process)
            if machine:
                patch.setattr(leftovers, "_machine_id", lambda: machine)
            with temporary_name(output) as name:
                (tmp_path / name).mkdir()
        return tmp_path / name

    return leave


def set_age(path, hours):
    os.utime(path, (time.time() - hours * 3600,) * 2)


def outputs_in(folder):
    return {path.name[1:].partition(".partial-")[0] for path in folder.iterdir()}


def test_temporary_files_are_removed_only_if_their_writer_has_ended(tmp_path, leave):
    """No lock is asked, since one that is local to another node would seem free."""
    with subprocess.Popen([sys.executable, "-Sc", ""]) as child:
        os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
        leave("zombie", child.pid)
        remove_leftovers(tmp_path)
        assert not outputs_in(tmp_path)
    leave("running", os.getppid())
    leave("killed", child.pid)
    leave("elsewhere", child.pid, OTHER_MACHINE)
    leave("earlier in this process")
    with scratch_folder(tmp_path / "ours"):
        remove_leftovers(tmp_path)
        assert outputs_in(tmp_path) == {"running", "elsewhere", "ours"}


def test_writer_that_may_not_be_asked_counts_as_running(tmp_path, leave, monkeypatch):
    def deny(process):
        raise psutil.AccessDenied(process)

    folder = leave("a", os.getppid())
    monkeypatch.setattr(psutil, "Process", deny)
    remove_leftovers(tmp_path)
    assert folder.exists()


@pytest.mark.parametrize("recent", [None, "", "inner/1"])
def test_folder_of_another_machine_is_removed_after_a_week_without_changes(tmp_path, leave, recent):
    folder = leave("a", machine=OTHER_MACHINE)
    (folder / "inner").mkdir()
    for name in ("0", "inner/1"):
        (folder / name).touch()
    for name in ("", "0", "inner", "inner/1"):
        set_age(folder / name, WEEK_IN_HOURS + (-0.01 if name == recent else 0.01))
    remove_leftovers(tmp_path)
    assert folder.exists() == (recent is not None)


def test_name_of_an_earlier_version_without_a_process_is_judged_by_its_age(tmp_path):
    file = tmp_path / f".a.partial-{leftovers._machine_id()}00"
    file.touch()
    remove_leftovers(tmp_path)
    assert file.exists()
    set_age(file, WEEK_IN_HOURS + 1)
    remove_leftovers(tmp_path)
    assert not file.exists()


def test_only_temporary_files_of_the_named_output_are_removed(tmp_path, leave):
    others = [leave(output) for output in ("a-tif", "a.tif.json", "ba.tif")]
    link = leave("a.tif")
    link.rmdir()
    link.symlink_to(others[0])
    others += [link, tmp_path / f"{link.name}.txt", tmp_path / "a.tif"]
    for file in others[-2:]:
        file.touch()
    for _ in range(8):  # so that some are listed after the other files
        leave("a.tif")
    remove_leftovers(tmp_path, "a.tif")
    assert set(tmp_path.iterdir()) == set(others)


def test_containers_of_one_host_count_as_different_machines(monkeypatch):
    def machine(host, namespace):
        monkeypatch.setattr(leftovers.platform, "node", lambda: host)
        monkeypatch.setattr(os, "readlink", lambda path: namespace)
        return leftovers._machine_id.__wrapped__()

    machines = {machine("a", "pid:[1]"), machine("a", "pid:[2]"), machine("b", "pid:[1]")}
    assert [len(name) for name in machines] == [len(OTHER_MACHINE)] * 3
