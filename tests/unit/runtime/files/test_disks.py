"""A failure of a file or a disk is reported with its true cause, and an input is never an output."""

import errno
import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from emdiffuse.runtime.errors import AccessError, DataError, OutputError
from emdiffuse.runtime.files import disks
from emdiffuse.runtime.files.inputs import require_not_an_input
from emdiffuse.runtime.files.links import link_tree


@pytest.mark.parametrize(
    ("action", "code", "remedy"),
    [
        ("read", errno.EIO, "check the disk"),
        ("written", errno.EROFS, "writable location"),
        ("written", errno.EDQUOT, "free space"),
    ],
)
def test_message_has_the_remedy_for_its_cause(action, code, remedy):
    message = disks.describe_failure("/absent/a.tif", action, code)
    assert message.startswith("/absent/a.tif: ") and remedy in message


def caused_by(cause):
    error = ValueError("cannot decode")
    error.__context__ = cause
    return error


@pytest.mark.parametrize(
    ("error", "is_from_disk"),
    [
        (OSError(errno.EIO, "failed"), True),
        (OSError("not a TIFF file"), False),
        (ValueError("UNKNOWN: [os_error_code='5']"), True),
        (caused_by(AccessError("denied")), True),
        (caused_by(KeyError("raw")), False),
    ],
)
def test_errors_of_a_disk_are_told_from_those_of_the_data(error, is_from_disk):
    assert disks.is_io_error(error) == is_from_disk


@pytest.mark.parametrize(
    ("error", "free", "is_full"),
    [
        (OSError(errno.ENOSPC, "full"), 2**30, True),
        (RuntimeError(f"cannot write (os error {errno.ENOSPC})"), 2**30, True),
        (RuntimeError("cannot write"), 0, True),
        (RuntimeError("cannot write"), 2**30, False),
        (DataError("our own message"), 0, False),
    ],
)
def test_full_disk_is_recognised_in_the_words_of_any_library(error, free, is_full, monkeypatch):
    monkeypatch.setattr("shutil.disk_usage", lambda path: SimpleNamespace(free=free))
    assert (disks.full_disk_error(Path("a.tif"), error) is not None) == is_full


def test_only_regular_files_within_the_limit_are_read(tmp_path):
    (tmp_path / "a").write_bytes(b"12345")
    assert disks.read_regular_file(tmp_path / "a", limit=5) == b"12345"
    with pytest.raises(AccessError, match="5 bytes are too many"):
        disks.read_regular_file(tmp_path / "a", limit=4)
    with pytest.raises(AccessError, match="not a regular file"):
        disks.read_regular_file(tmp_path)


@pytest.mark.parametrize(
    ("output", "reason"),
    [
        ("link/stack", "this is the input"),
        ("link/stack/new/result.tif", "inside the input"),
        ("raw", "contains the input"),
        ("raw/stack2", None),
    ],
)
def test_output_stays_clear_of_the_inputs_under_any_name(output, reason, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("raw/stack").mkdir(parents=True)
    Path("link").symlink_to("raw")
    inputs = ["s3://bucket/stack", "raw/stack"]
    if reason is None:
        assert require_not_an_input(Path(output), inputs) is None
    else:
        with pytest.raises(OutputError, match=reason):
            require_not_an_input(Path(output), inputs)


def test_tree_is_linked_or_else_copied_and_keeps_its_symbolic_links(tmp_path, monkeypatch):
    source = tmp_path / "source"
    source.mkdir()
    (source / "chunk").write_text("voxels")
    (source / "link").symlink_to("chunk")
    link_tree(source, tmp_path / "linked")
    assert (tmp_path / "linked/chunk").samefile(source / "chunk") and (tmp_path / "linked/link").is_symlink()

    def refuse(*paths, **options):
        raise OSError(errno.EXDEV, "another disk")

    monkeypatch.setattr(os, "link", refuse)
    for name in ("chunk", "link"):
        link_tree(source / name, tmp_path / name)
    assert (tmp_path / "link").is_symlink() and (tmp_path / "link").read_text() == "voxels"
    assert not (tmp_path / "chunk").samefile(source / "chunk")
