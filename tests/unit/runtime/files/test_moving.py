"""Files are moved and removed although other programs hold them for a moment."""

import errno
import os
import shutil
from pathlib import Path

import pytest

from emdiffuse.runtime.errors import InUseError
from emdiffuse.runtime.files import moving
from emdiffuse.runtime.files.moving import discard, move, remove, retry_while_denied, unused_name


@pytest.fixture(autouse=True)
def pauses(tmp_path, monkeypatch):
    """The pauses before the retries, which take no time here."""
    monkeypatch.chdir(tmp_path)
    pauses = []
    monkeypatch.setattr(moving.time, "sleep", pauses.append)
    return pauses


def failing(function, code, times):
    """Return a function that raises an error in its first calls, and then works."""
    errors = [OSError(code, os.strerror(code))] * times

    def call(*arguments):
        if errors:
            raise errors.pop()
        return function(*arguments)

    return call


@pytest.mark.parametrize("denials", [0, 1, len(moving.RETRY_DELAY_SECONDS)])
def test_each_denial_is_followed_by_a_longer_pause(denials, pauses):
    assert retry_while_denied(failing(lambda: "result", errno.EACCES, denials)) == "result"
    assert len(pauses) == denials and pauses == sorted(set(pauses))
    assert sum(pauses) < 5


def test_lasting_denial_names_the_output_that_the_user_knows(monkeypatch):
    monkeypatch.setattr(os, "replace", failing(os.replace, errno.EACCES, 100))
    with pytest.raises(InUseError, match=r"^target: "):
        move(Path("source"), Path("target"))
    with pytest.raises(InUseError, match=r"^output: "):
        move(Path("source"), Path("target"), output=Path("output"))
    with pytest.raises(InUseError, match=r"^folder: "):
        discard(Path("folder"))


def test_link_is_removed_without_its_target():
    Path("folder/inner").mkdir(parents=True)
    Path("link").symlink_to("folder")
    remove(Path("link"))
    assert list(Path().iterdir()) == [Path("folder")] and Path("folder/inner").exists()
    remove(Path("folder"))
    remove(Path("folder"))
    assert not list(Path().iterdir())


@pytest.mark.parametrize("code", [errno.ENOTEMPTY, errno.EBUSY])
def test_removal_waits_for_a_deleted_file_that_is_still_open(code, monkeypatch):
    Path("folder").mkdir()
    monkeypatch.setattr(shutil, "rmtree", failing(shutil.rmtree, code, 2))
    remove(Path("folder"))
    assert not Path("folder").exists()


def test_removal_reports_a_fault_of_the_disk(monkeypatch):
    Path("folder").mkdir()
    monkeypatch.setattr(shutil, "rmtree", failing(shutil.rmtree, errno.EIO, 1))
    with pytest.raises(OSError, match="Input/output"):
        remove(Path("folder"))


def test_discarded_folder_is_gone_even_if_a_file_in_it_is_held(monkeypatch):
    Path("folder/inner").mkdir(parents=True)
    discard(Path("folder"))
    discard(Path("folder"))
    assert not list(Path().iterdir())
    Path("folder/inner").mkdir(parents=True)
    monkeypatch.setattr(os, "rmdir", lambda *_, **__: failing(print, errno.EBUSY, 1)())
    discard(Path("folder"))
    assert not Path("folder").exists()


@pytest.mark.parametrize(
    ("name", "numbered"),
    [
        ("a.tif", "a-{}.tif"),
        ("a.ome.tif", "a-{}.ome.tif"),
        ("v1.2.tif", "v1.2-{}.tif"),
        ("v1.2.ome.zarr", "v1.2-{}.ome.zarr"),
        ("slices", "slices-{}"),
    ],
)
def test_unused_name_has_its_number_before_the_extension(name, numbered):
    assert unused_name(Path(name)) == Path(numbered.format(2))
    Path(numbered.format(2)).touch()
    assert unused_name(Path(name)) == Path(numbered.format(3))
    assert unused_name(Path(name), tag="-old", first=7) == Path(numbered.format("old-7"))
