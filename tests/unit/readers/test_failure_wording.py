"""The cause and the remedy that are given for a library's exception."""

import errno
import logging

import pytest

from emdiffuse.readers import reasons
from emdiffuse.runtime.errors import DataError

PNG, GZIP, UNKNOWN = b"\x89PNG", b"\x1f\x8b", b"\xfe\xfe"


@pytest.mark.parametrize(
    ("name", "content", "format_name", "error", "start"),
    [
        ("a.tif", PNG, "TIFF", PermissionError(), "no permission"),
        ("a.tif", PNG, "TIFF", ValueError("Permission denied"), "no permission"),
        ("a.tif", PNG, "TIFF", BlockingIOError(), "another program"),
        ("a.tif", PNG, "TIFF", ValueError("Unable to lock file"), "another program"),
        ("a.tif", PNG, "TIFF", OSError(errno.EIO, "lost"), "the disk or the network failed (lost)"),
        ("a.tif", UNKNOWN, "TIFF", OSError("bad  tag."), "not a readable TIFF (bad tag)"),
        ("a.tif", UNKNOWN, "TIFF", ValueError("12"), "not a readable TIFF (its content does not follow"),
        ("a.tif", UNKNOWN, "TIFF", KeyError("tag"), "not a readable TIFF (its content does not follow"),
        ("a.tif", UNKNOWN, "TIFF", ValueError("truncated"), "it ends early"),
        ("a.mrc", PNG, "MRC file", EOFError(), "it ends early"),
        ("a.mrc", PNG, "MRC file", ValueError("truncated"), "this is a PNG image, not a readable MRC file"),
        ("a.xyz", UNKNOWN, "TIFF", ValueError("bad"), "its format is unknown"),
        ("a.xyz", UNKNOWN, "picture", ValueError("bad"), "not a readable picture"),
        ("a.png", PNG, "picture", ValueError("bad"), "this is a PNG image, but damaged"),
        ("a.mrc.gz", GZIP, "MRC file", ValueError("bad"), "this is a gzip archive, but damaged"),
        ("a.mrc", GZIP, "MRC file", ValueError("bad"), "this is a gzip archive, which cannot be read"),
        ("a.mrc", b"\x01a", "MRC file", ValueError("bad"), "not a readable MRC file"),
        ("a.NII", UNKNOWN, "TIFF", ValueError("bad"), "this is a NIfTI image"),
    ],
)
def test_cause_is_told_from_the_exception_and_the_content(tmp_path, name, content, format_name, error, start):
    (tmp_path / name).write_bytes(content)
    assert reasons.explain_error(error, format_name, tmp_path / name)[: len(start)] == start


@pytest.mark.parametrize("earlier", [1, 2])
def test_cropping_is_advised_only_if_it_leaves_a_stack(earlier):
    with pytest.raises(DataError) as refusal, reasons.advise_cropping_on_error(earlier):
        raise DataError("damaged")
    assert ("`crop: z=0:2`" in str(refusal.value), str(refusal.value) == "damaged") == (
        earlier == 2,
        earlier == 1,
    )


def test_long_message_is_shortened_at_a_word():
    assert reasons.shorten_message("word " * 99) == "word " * 47 + "…"


def test_hidden_warning_is_given_once_it_can_be_seen(caplog, monkeypatch):
    monkeypatch.setattr(reasons, "_already_logged", set())
    for level in (logging.ERROR, logging.WARNING, logging.WARNING):
        caplog.set_level(level, "emdiffuse")
        reasons.warn_once("%d files", 3)
    assert caplog.messages == ["3 files"]
