"""Changes to raw files are noticed, and large files are not read."""

import json
import os
import shutil
from pathlib import Path

import pytest

from emdiffuse.acquisition.conversion.checksums import file_checksums
from emdiffuse.config import Dataset
from emdiffuse.project.running.data import raw_inputs
from emdiffuse.project.running.data.raw_inputs import DirectoryEntry, RawFiles
from emdiffuse.readers.listing import source_files
from emdiffuse.stores.provenance import sources_as_json


def change(source="raw", **settings):
    dataset = Dataset.model_validate({"source": source, **settings})
    files = RawFiles(dataset, source_files(source), Path("receipt.json"))
    return files.change(Path("store"))


@pytest.fixture
def raw(tmp_path, monkeypatch):
    """A folder of two files of equal size and date, and the record of a store that was made from them."""
    monkeypatch.chdir(tmp_path)
    for folder in ("raw", "store"):
        (tmp_path / folder).mkdir()
    files = [Path("raw", name) for name in ("1.tif", "2.tif")]
    for file in files:
        file.write_bytes(file.name.encode())
        os.utime(file, (1e9, 1e9))
    (tmp_path / "store/zarr.json").write_text(
        json.dumps({"sources": sources_as_json(file_checksums(files, ""))})
    )
    assert change() is None
    return tmp_path / "raw"


def edited_with_its_time_restored(raw):
    before = (raw / "1.tif").stat().st_ctime_ns
    while (raw / "1.tif").stat().st_ctime_ns == before:  # the clock of a file system ticks slowly
        (raw / "1.tif").write_bytes(b"other")
        os.utime(raw / "1.tif", (1e9, 1e9))


def edited_and_made_read_only(raw):
    edited_with_its_time_restored(raw)
    (raw / "1.tif").chmod(0o440)


def swapped(raw):
    for old, new in (("1.tif", "3.tif"), ("2.tif", "1.tif"), ("3.tif", "2.tif")):
        (raw / old).rename(raw / new)


def added(raw):
    (raw / "3.tif").write_bytes(b"third")


def removed(raw):
    (raw / "2.tif").unlink()


@pytest.mark.parametrize("large", [False, True])
@pytest.mark.parametrize(
    "edit", [edited_with_its_time_restored, edited_and_made_read_only, swapped, added, removed]
)
def test_changed_raw_files_are_noticed(raw, edit, large, monkeypatch):
    if large:
        monkeypatch.setattr(raw_inputs, "MAX_HASHED_BYTES", 0)
        monkeypatch.delattr(raw_inputs, "sha256_of")
    edit(raw)
    assert change() is not None


def test_new_permissions_are_no_change(raw):
    (raw / "1.tif").chmod(0o660)
    assert change() is None


def test_receipt_that_lists_permissions_is_still_trusted(raw, monkeypatch):
    receipt = json.loads(Path("receipt.json").read_bytes())
    for entry in receipt["entries"].values():
        entry.insert(3, "permissions")
    Path("receipt.json").write_text(json.dumps(receipt), encoding="utf-8")
    monkeypatch.delattr(raw_inputs, "sha256_of")
    assert change() is None


def test_copied_files_are_compared_by_content_once(raw, monkeypatch):
    shutil.copytree(raw, "moved")
    assert change("moved") is None
    monkeypatch.delattr(raw_inputs, "sha256_of")
    assert change("moved") is None


def test_voxel_size_that_is_left_to_the_files_is_a_change(raw):
    Path("receipt.json").unlink()
    assert change(voxel_size={"z": 4, "y": 4, "x": 4}) is None
    assert change() == "voxel_size changed"


def test_large_files_are_trusted_only_if_their_run_was_copied_too(raw, tmp_path, monkeypatch):
    monkeypatch.setattr(raw_inputs, "MAX_HASHED_BYTES", 0)
    copy = shutil.copytree(tmp_path, tmp_path.with_name(f"{tmp_path.name}-copy"))
    shutil.copy2(raw / "1.tif", "copy.tif")
    Path("copy.tif").replace(raw / "1.tif")
    assert "may have changed" in change()
    monkeypatch.chdir(copy)
    assert change() is None


def record(*files, **changes):
    """Record that the store was made from some files, which no run has compared yet."""
    sources = [source.but(**changes) for source in file_checksums(list(map(Path, files)), "")]
    Path("store/zarr.json").write_text(json.dumps({"sources": sources_as_json(sources)}), "utf-8")
    Path("receipt.json").unlink()


@pytest.mark.parametrize(
    ("limit", "reason"), [(5, "changed"), (4, "may have changed; a job will compare its content")]
)
def test_only_touched_files_count_towards_what_is_read(raw, monkeypatch, limit, reason):
    monkeypatch.setattr(raw_inputs, "MAX_HASHED_BYTES", limit)
    (raw / "2.tif").write_bytes(b"other")
    assert change() == f"raw/2.tif {reason}"
    (raw / "2.tif").write_bytes(b"longer")
    assert change() == "raw/2.tif changed"


@pytest.mark.parametrize("changes", [{}, {"bytes": None}])
def test_without_a_receipt_only_files_newer_than_the_store_are_read(raw, monkeypatch, changes):
    record("raw/1.tif", "raw/2.tif", **changes)
    monkeypatch.setattr(raw_inputs, "MAX_HASHED_BYTES", 0)
    (raw / "2.tif").write_bytes(b"other")
    later = (raw / "2.tif").stat().st_ctime_ns + 10**12
    os.utime(raw / "2.tif", ns=(later, later))
    os.utime("store/zarr.json", ns=(later, later - 1000))
    assert change().startswith("raw/2.tif may have changed")
    os.utime("store/zarr.json", ns=(later, later))
    shutil.copytree(raw, "copy")
    assert change("copy").startswith("copy/1.tif may have changed")
    assert change() is None


def test_older_file_of_another_size_is_a_change(raw):
    record("raw/1.tif", "raw/2.tif", bytes=4)
    assert change() == "raw/1.tif changed"


def test_receipt_of_another_conversion_is_ignored(raw):
    receipt = Path("receipt.json").read_bytes()
    record("raw/1.tif", "raw/2.tif", sha256="0" * 64)
    os.utime("store/zarr.json", (0, 0))
    Path("receipt.json").write_bytes(receipt)
    assert change() == "raw/1.tif changed"


def test_receipt_is_not_written_again_while_nothing_changes(raw):
    inode = Path("receipt.json").stat().st_ino
    assert change() is None and Path("receipt.json").stat().st_ino == inode


def test_single_file_may_be_renamed(raw):
    record("raw/1.tif")
    (raw / "1.tif").rename("renamed.tif")
    assert change("renamed.tif") is None


def test_file_that_the_reader_opens_beside_the_source_is_compared_too(raw):
    record("raw/1.tif", "raw/2.tif")
    shutil.copy(raw / "1.tif", "another.tif")
    assert change("another.tif") == "raw files were added, removed or renamed"
    assert change("raw/1.tif") is None and change("raw/1.tif") is None
    (raw / "2.tif").write_bytes(b"longer")
    assert change("raw/1.tif") == "raw/2.tif changed"


def test_one_of_the_converted_files_is_not_taken_for_all(raw):
    assert change("raw/1.tif") == "raw files were added, removed or renamed"


def test_copy_of_a_run_does_not_hide_a_file_with_another_time(raw, tmp_path, monkeypatch):
    monkeypatch.setattr(raw_inputs, "MAX_HASHED_BYTES", 0)
    monkeypatch.chdir(shutil.copytree(tmp_path, tmp_path.with_name(f"{tmp_path.name}-copy")))
    os.utime("raw/2.tif", (2e9, 2e9))
    assert "may have changed" in change()


def test_entry_of_a_folder_covers_all_its_files(raw):
    os.utime(raw / "2.tif", (4e9, 4e9))
    entry = DirectoryEntry.of(raw)
    assert (entry.size, entry.changed) == (10, 4 * 10**18)
    Path("empty").mkdir()
    assert DirectoryEntry.of(Path("empty")).changed == 0
