"""A failure of a file or a disk is reported with its true cause."""

import errno
from pathlib import Path
from types import SimpleNamespace

import pytest

from emdiffuse.runtime.errors import AccessError, DataError
from emdiffuse.runtime.files import disks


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
    ("error", "words"),
    [
        (MemoryError(), "memory"),
        (OSError(errno.ENOSPC, "full"), "cannot be written"),
        (OSError(errno.EACCES, "denied", b"a.tif"), "a.tif: cannot be used"),
        (OSError(errno.EINVAL, "invalid", "a?.tif"), "characters"),
    ],
)
def test_failure_of_the_machine_becomes_a_message(error, words):
    assert words in str(disks.as_user_error(error))


@pytest.mark.parametrize("error", [KeyError("a"), OSError("no TIFF"), OSError(errno.EINVAL, "invalid")])
def test_what_may_be_a_bug_keeps_its_traceback(error):
    assert disks.as_user_error(error) is None
