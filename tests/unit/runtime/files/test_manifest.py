"""A manifest notices each changed byte and each lost file, and says how its output was made."""

import json
import os
from pathlib import Path

import h5py
import numpy as np
import pytest
import tifffile
import xxhash
import zarr
from PIL import Image, PngImagePlugin

from emdiffuse.runtime.files import manifest
from emdiffuse.runtime.files.embedded import IMAGE_HISTORY_TAG
from emdiffuse.runtime.files.manifest import (
    CHECKSUM_PLACEHOLDER,
    Manifest,
    describe_loss,
    is_own_folder,
    write_checksums,
    write_manifest,
)
from emdiffuse.runtime.progress import observe_progress

OUT = Path("out")
CONTENT = bytes(range(1, 24))


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    manifest._compute_checksum.cache_clear()  # all tests use the same relative paths


def make_folder(files):
    """Make a folder of ours from the bytes, or the JSON values, of its files."""
    for name, content in files.items():
        (OUT / name).parent.mkdir(parents=True, exist_ok=True)
        (OUT / name).write_bytes(content if isinstance(content, bytes) else json.dumps(content).encode())
    write_manifest(OUT)


def write_tiff(path, history):
    tags = [(IMAGE_HISTORY_TAG, "s", 0, f"{CHECKSUM_PLACEHOLDER}{history}", True)]
    tifffile.imwrite(path, np.ones((3, 5), np.uint8), software="emdiffuse", extratags=tags)
    write_checksums(path)


def edit(file, content):
    """Change a file in place, a moment after it was written."""
    modified = file.stat().st_mtime_ns + 1000
    file.write_bytes(content)
    os.utime(file, ns=(modified, modified))


@pytest.mark.parametrize("block_bytes", [1, 5, 11, 22, 23, 24])
def test_checksum_is_that_of_the_whole_file_whatever_the_blocks(monkeypatch, block_bytes):
    monkeypatch.setattr(manifest, "READ_BLOCK_BYTES", block_bytes)
    make_folder({"0/.zarray": {}, "0/7": CONTENT})
    write_checksums(OUT)
    lines = (OUT / ".emdiffuse").read_text(encoding="utf-8").splitlines()
    assert lines[1:] == ["0", "0/.zarray\t", f"0/7\t{xxhash.xxh3_64_hexdigest(CONTENT)}"]


@pytest.mark.parametrize("block_bytes", [7, 2**24])
@pytest.mark.parametrize("history", ["x" * length for length in range(4, 11)])
def test_embedded_checksum_covers_all_but_itself_and_the_room_for_a_crc(monkeypatch, block_bytes, history):
    """Files of earlier versions have this checksum."""
    monkeypatch.setattr(manifest, "READ_BLOCK_BYTES", block_bytes)
    file = Path("a.json")
    text = json.dumps({"program": "emdiffuse", "stamp": f"{CHECKSUM_PLACEHOLDER}{history}"})
    file.write_text(text, encoding="utf-8")
    expected = xxhash.xxh3_64_hexdigest(text.replace(f"{CHECKSUM_PLACEHOLDER}xxxx", "").encode())
    for _ in range(2):  # as after an interruption
        write_checksums(file)
        assert file.read_text(encoding="utf-8") == text.replace("0" * 16, expected)
    assert Manifest(file).first_changed_file() is None and Manifest(file).history == history


@pytest.mark.parametrize("difference", ["time", "size", "inode"])
def test_edit_is_noticed_although_the_checksum_was_cached(difference):
    make_folder({"a.bin": CONTENT, "b.bin": CONTENT})
    write_checksums(OUT)
    assert Manifest(OUT).first_changed_file() is None
    file = OUT / "b.bin"
    modified = file.stat().st_mtime_ns + (1000 if difference == "time" else 0)
    if difference == "inode":
        file.rename("original")
    file.write_bytes(CONTENT * 2 if difference == "size" else CONTENT[::-1])
    os.utime(file, ns=(modified, modified))
    assert Manifest(OUT).first_changed_file() == file


def test_unchanged_file_is_read_only_once():
    make_folder({"a.bin": CONTENT})
    write_checksums(OUT)

    # A change that keeps the size and the time would be noticed only by reading the file again.
    file = OUT / "a.bin"
    before = file.stat()
    file.write_bytes(bytes(len(CONTENT)))
    os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert Manifest(OUT).first_changed_file() is None


def test_progress_is_shown_only_for_many_parts(monkeypatch):
    make_folder({"a.bin": CONTENT, "b.bin": CONTENT})
    for limit, expected in ((2, set()), (1, {"checksum of out"})):
        monkeypatch.setattr(manifest, "MAX_PARTS_WITHOUT_PROGRESS", limit)
        labels = []
        with observe_progress(lambda label, *_, labels=labels: labels.append(label)):
            write_checksums(OUT)
        assert set(labels) == expected


def test_metadata_may_be_edited_but_not_lost():
    metadata = [".zattrs", "0/.zarray", "1/zarr.json"]
    make_folder({**dict.fromkeys(metadata, b'{"a": 1}'), "0/a.bin": CONTENT})
    write_checksums(OUT)
    for name in metadata:
        edit(OUT / name, b'{"a": 2}')
    assert Manifest(OUT).first_changed_file() is None and Manifest(OUT).missing() is None
    edit(OUT / "0/.zarray", b'{"a"')
    assert describe_loss(Manifest(OUT).missing()) == "out/0/.zarray is cut short"
    (OUT / ".zattrs").unlink()
    assert describe_loss(Manifest(OUT).missing()) == "out/.zattrs was deleted"


@pytest.mark.parametrize("lose", [Path.unlink, lambda file: edit(file, b"")])
def test_lost_file_is_not_a_change_and_hides_none(lose):
    make_folder({"a.bin": CONTENT, "b.bin": CONTENT})
    write_checksums(OUT)
    lose(OUT / "a.bin")
    assert (Manifest(OUT).missing(), Manifest(OUT).first_changed_file()) == (OUT / "a.bin", None)
    edit(OUT / "b.bin", CONTENT[::-1])
    assert Manifest(OUT).first_changed_file() == OUT / "b.bin"


def test_folder_without_checksums_needs_the_nodes_that_it_lists():
    make_folder({"0/.zarray": {}})
    write_manifest(OUT, ["0"])
    assert Manifest(OUT).missing() is None and Manifest(OUT).first_changed_file() is None
    write_manifest(OUT, ["0", "1"])
    assert Manifest(OUT).missing() == OUT / "1"


@pytest.mark.parametrize("is_sealed", [False, True])
def test_zarr_3_array_needs_the_end_of_each_shard(is_sealed):
    zarr.create_array(OUT, data=np.ones((4, 6), np.uint8), shards=(2, 6), chunks=(2, 3))
    if is_sealed:
        write_checksums(OUT)
    assert Manifest(OUT).missing() is None
    shard = OUT / "c/1/0"
    edit(shard, shard.read_bytes()[:-1])
    assert (Manifest(OUT).missing(), Manifest(OUT).first_changed_file()) == (shard, None)


def test_png_stays_valid_with_its_checksum():
    texts = PngImagePlugin.PngInfo()
    texts.add_text("Software", "emdiffuse")
    texts.add_text("Comment", CHECKSUM_PLACEHOLDER)
    Image.new("L", (5, 3)).save("a.png", pnginfo=texts)
    write_checksums(Path("a.png"))
    with Image.open("a.png") as picture:
        picture.verify()
        assert picture.info["Comment"] != CHECKSUM_PLACEHOLDER
    assert Manifest(Path("a.png")).first_changed_file() is None


def test_hdf5_checksum_covers_the_voxels_and_their_grid_but_no_addition():
    def is_changed_after(change):
        with h5py.File(path, "w") as file:
            file.attrs["program"] = "emdiffuse"
            file.create_dataset("raw", data=np.ones((2, 4, 6), np.uint8), chunks=(1, 4, 3))
            file["raw"].attrs["offset"] = [0.0, 0.0, 0.0]
        write_checksums(path)
        with h5py.File(path, "r+") as file:
            change(file)
        manifest._compute_checksum.cache_clear()
        return Manifest(path).first_changed_file() == path

    path = Path("a.h5")
    assert not is_changed_after(lambda file: file.create_dataset("labels", data=[1]))
    assert is_changed_after(lambda file: file["raw"].__setitem__((1, 3, 5), 2))
    assert is_changed_after(lambda file: file["raw"].attrs.modify("offset", [0.0, 0.0, 1.0]))
    assert is_changed_after(lambda file: file.move("raw", "mine"))


def test_folder_of_slices_has_the_history_of_its_first_slice():
    OUT.mkdir()
    history = "made so; methods: It was denoised.; and then"
    write_tiff(OUT / "slice_0000.tif", history)
    write_tiff(OUT / "slice_0001.tif", "another one")
    for path in (OUT, OUT / "slice_0000.tif"):
        assert Manifest(path).history == Manifest(path).description == history
        assert Manifest(path).methods == "It was denoised."
    assert Manifest(OUT / "slice_0001.tif").methods == ""


@pytest.mark.parametrize(("attributes", "description"), [({}, "converted"), ({"made": {}}, "")])
def test_store_is_described_by_its_image_unless_it_has_provenance(attributes, description):
    image = {"multiscales": [{"metadata": {"description": "converted"}}]}
    make_folder({"zarr.json": {"attributes": {"ome": image, "emdiffuse": attributes}}})
    assert Manifest(OUT).description == description and "converted" in Manifest(OUT).history
    (OUT / ".emdiffuse").unlink()
    assert not Manifest(OUT).is_ours and Manifest(OUT).description == ""


@pytest.mark.parametrize("marker", [".emdiffuse", ".zarr.json.kept"])
def test_folder_is_ours_up_to_three_levels_below_its_marker(marker):
    (OUT / "1/2/3/4").mkdir(parents=True)
    assert not is_own_folder(OUT)
    (OUT / marker).touch()
    assert is_own_folder(OUT) and is_own_folder(OUT / "1/2/3") and not is_own_folder(OUT / "1/2/3/4")
