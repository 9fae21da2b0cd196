"""Checksums of raw files, and the detection of files that have changed."""

import hashlib
import os
from types import SimpleNamespace

import numpy as np
import pytest
from helpers import write_volume

from emdiffuse.acquisition.conversion import checksums
from emdiffuse.acquisition.conversion.checksums import file_checksums, source_checksums
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.provenance import SourceFile


def sha(content):
    return hashlib.sha256(content.encode()).hexdigest()


@pytest.fixture(autouse=True)
def _small_limits(monkeypatch):
    monkeypatch.setattr(checksums, "MAX_WHOLE_FILE_BYTES", 6)
    monkeypatch.setattr(checksums, "PIECE_BYTES", 5)
    monkeypatch.setattr(checksums, "BUFFER_BYTES", 3)


@pytest.fixture
def large(tmp_path):
    (tmp_path / "large").write_text("1234567")
    return tmp_path / "large"


def test_small_files_large_files_and_folders_have_their_own_kinds_of_checksum(tmp_path, large):
    small, folder = tmp_path / "small", tmp_path / "folder"
    (folder / "c").mkdir(parents=True)
    for path, text in ((small, "abcdef"), (folder / "c/0", "a long chunk"), (folder / "a", "x")):
        path.write_text(text)
    assert file_checksums([small, large, folder], "a") == (
        SourceFile(path=str(small), bytes=6, sha256=sha("abcdef")),
        SourceFile(path=str(large), bytes=7, sha256=sha(sha("12345") + sha("67")), piece_bytes=5),
        SourceFile(path=str(folder), bytes=13, sha256=sha(f"a\0{sha('x')}\nc/0\0{sha('a long chunk')}\n")),
    )


def test_known_and_archived_files_are_not_read(tmp_path):
    files = [tmp_path / "a", tmp_path / "c"]
    for file in files:
        file.write_text(file.name)
    archived = SourceFile(path="b", sha256=sha("b"))
    source = SimpleNamespace(files=files, checksums={files[1]: (1, sha("known"))}, archived={1: archived})
    assert [file.sha256 for file in source_checksums(source, "a")] == [sha("a"), sha("b"), sha("known")]


def test_source_without_files_is_identified_by_its_metadata():
    source = SimpleNamespace(files=[], name="array", metadata=b"abc", checksums={})
    assert source_checksums(source, "a") == (SourceFile(path="array", bytes=3, sha256=sha("abc")),)


@pytest.mark.parametrize("whole", [False, True])
def test_large_file_is_hashed_as_it_was_for_its_store(tmp_path, large, whole):
    recorded = file_checksums([large], "a", whole=whole)
    source = SimpleNamespace(files=[large], checksums={}, archived={})
    assert source_checksums(source, "a", store=write_store(tmp_path / "a.zarr", recorded)) == recorded
    assert source_checksums(source, "a", store=tmp_path / "new.zarr")[0].piece_bytes
    assert (recorded[0].sha256 == sha("1234567")) == whole


@pytest.mark.parametrize(("size", "is_lost"), [(None, False), (7, False), (8, True)])
def test_file_that_has_shrunk_or_is_gone_may_be_lost(large, size, is_lost):
    present = SourceFile(path=str(large), bytes=size, sha256=sha(""))
    assert checksums.has_lost_sources([present]) == is_lost
    assert checksums.has_lost_sources([present, present.but(path=f"{large}.gone")])


@pytest.mark.parametrize("whole", [False, True])
def test_only_files_that_were_touched_after_their_store_are_checked(tmp_path, large, whole):
    untouched, folder = tmp_path / "empty", tmp_path / "folder"
    untouched.mkdir()
    folder.mkdir()
    for name in "ab":
        (folder / name).write_text(name)
    sources = list(file_checksums([untouched, large, folder], "a", whole=whole))
    store = write_store(tmp_path / "a.zarr", sources)

    def check(store_time):
        os.utime(store / "zarr.json", (store_time, store_time))
        checksums.require_unchanged(store)

    check(store_time=1000)
    large.write_text("7654321")
    os.utime(large, (0, 0))  # the time of its status change remains
    with pytest.raises(DataError, match="large: changed since"):
        check(store_time=1000)
    future = 2**31 - 9
    check(store_time=future)
    (folder / "b").write_text("c")
    os.utime(folder / "b", (future + 1, future + 1))
    with pytest.raises(DataError, match="folder: changed since"):
        check(store_time=future)
    check(store_time=future + 1)
    large.unlink()
    check(store_time=future)


def write_store(path, sources):
    return write_volume(path, np.ones((1, 2, 2), np.uint8), (1, 1, 1), sources=sources)
