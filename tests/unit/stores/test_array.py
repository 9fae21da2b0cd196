"""Arrays are written shard by shard, share unchanged shards, and notice their replacement."""

import errno
import hashlib
import json
import os
import shutil
from pathlib import Path

import numpy as np
import pytest
import zarr

from emdiffuse.runtime.errors import AccessError, DamagedChunkError, ReplacedError, StoreError
from emdiffuse.runtime.files.atomic import atomic_folder
from emdiffuse.stores import array as arrays
from emdiffuse.stores.array import Array, create_array, create_image_array
from emdiffuse.stores.damage import first_line, os_error_number

VALUES = np.arange(5 * 7, dtype=np.uint16).reshape(5, 7)


def written(path, values=VALUES, earlier=None, **options):
    """Write an array of 3 x 2 shards."""
    array = create_array(path, values.shape, values.dtype, chunk=(2, 2), shard=(2, 4), **options)
    array.earlier = earlier
    for box in array.boxes():
        array[box] = values[box]
    return array


@pytest.mark.parametrize(("dtype", "shuffle"), [(np.uint8, "noshuffle"), (np.uint16, "shuffle")])
@pytest.mark.parametrize("shard", [None, (2, 4)])
def test_metadata_equal_those_of_zarr_python(tmp_path, dtype, shuffle, shard):
    create_array(tmp_path / "a", (5, 7), dtype, chunk=(2, 2), shard=shard, axes="yx", attributes={"a": 1})
    codecs = [zarr.codecs.BloscCodec(cname="zstd", clevel=1, shuffle=shuffle), zarr.codecs.Crc32cCodec()]
    options = {"compressors": codecs, "dimension_names": ("y", "x"), "attributes": {"a": 1}}
    zarr.create_array(tmp_path / "b", shape=(5, 7), dtype=dtype, chunks=(2, 2), shards=shard, **options)
    ours, theirs = (json.loads((tmp_path / name / "zarr.json").read_bytes()) for name in "ab")
    assert ours == theirs


@pytest.mark.parametrize(
    ("shape", "chunk", "shard"),
    [((1, 70, 600), (1, 64, 64), (1, 128, 512)), ((2, 600, 64), (32, 64, 64), (32, 512, 64))],
)
def test_shards_of_an_image_are_no_larger_than_it_needs(tmp_path, shape, chunk, shard):
    array = create_image_array(tmp_path / "0", shape, np.uint8, {"hash": "h"})
    assert (array.read_chunk, array.chunk, array.attributes) == (chunk, shard, {"hash": "h"})
    assert arrays.slab_depth(shape) == shard[0]
    assert zarr.open_array(array.path).metadata.dimension_names == ("z", "y", "x")


def test_empty_arrays_and_huge_chunks_are_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(arrays, "MAX_CHUNK_BYTES", 12)
    assert create_array(tmp_path / "a", (1, 9), np.uint16, chunk=(2, 3)).grid == (1, 3)
    assert create_array(tmp_path / "b", (2,), np.uint8, chunk=(1,)).grid == (2,)
    for name, shape, chunk in (("c", (0, 9), (2, 3)), ("d", (1, 9), (1, 7))):
        with pytest.raises(StoreError, match="does not write arrays of this size"):
            create_array(tmp_path / name, shape, np.uint16, chunk=chunk)


def test_new_array_discards_old_chunks_unless_they_are_to_be_kept(tmp_path):
    with atomic_folder(tmp_path / "store") as folder:
        written(folder / "0")
    path = tmp_path / "store/0"
    assert len(create_array(path, (5, 7), np.uint16, chunk=(2, 4), keep_chunks=True).written()) == 6
    assert not create_array(path, (5, 7), np.uint16, chunk=(2, 4)).written()


def test_plane_is_written_beside_the_shards_of_other_workers(tmp_path):
    other = tmp_path / "0/c/0/0/.0.partial-other"
    other.parent.mkdir(parents=True)
    other.touch()
    had_metadata = []
    arrays.write_plane(
        tmp_path / "0", VALUES, lambda: had_metadata.append((tmp_path / "0/zarr.json").exists())
    )
    assert Array(tmp_path / "0")[:, :, :].tolist() == [VALUES.tolist()] and other.exists()
    assert had_metadata[0] is False and had_metadata[-1] is True


def test_written_shards_are_listed_without_temporary_files(tmp_path):
    array = written(tmp_path / "a")
    array.chunk_path((1, 0)).unlink()
    os.utime(array.chunk_path((2, 1)), (5, 7))
    leftover = array.slab_path(1) / ".0.partial-1"
    leftover.touch()
    assert sorted(array.written()) == [(0, 0), (0, 1), (1, 1), (2, 0), (2, 1)] and array.written()[2, 1] == 7
    assert [array.has_slab(number) for number in range(3)] == [True, False, True]
    array.remove_temporary_files()
    assert list(array.slab_path(1).iterdir()) == [array.chunk_path((1, 1))]


@pytest.mark.parametrize("check", ["is_intact", "is_complete"])
def test_damaged_or_missing_shard_is_discarded(tmp_path, caplog, check):
    array = written(tmp_path / "a")
    array.chunk_path((1, 1)).write_bytes(b"damaged")
    array.chunk_path((2, 0)).unlink()
    indices = [(0, 1), (1, 1), (2, 0)]
    arguments = indices if check == "is_intact" else map(array.box, indices)
    assert list(map(getattr(array, check), arguments)) == [True, False, False]
    assert not array.exists((1, 1)) and "recomputing" in caplog.text


def test_lost_shard_is_named_with_its_outermost_store(tmp_path):
    array = written(tmp_path / "store/field/0")
    (tmp_path / "store/field/zarr.json").touch()
    (tmp_path / "store/.zarr.json.kept").touch()
    array.chunk_path((1, 1)).unlink()
    assert (array.loss((1, 0)), array.loss((1, 1))) == (None, "missing")
    with pytest.raises(DamagedChunkError) as caught:
        array[(slice(2, 4),)]
    assert (caught.value.chunk, caught.value.store) == (array.chunk_path((1, 1)), tmp_path / "store")
    array.chunk_path((1, 1)).write_bytes(b"short")
    with pytest.raises(DamagedChunkError, match="is cut short"):
        array.require_whole()


def test_replaced_array_is_neither_written_nor_called_damaged(tmp_path):
    array = written(tmp_path / "a", attributes={"hash": "old"})
    shutil.rmtree(array.path)
    with pytest.raises(ReplacedError):
        array.require_current()
    create_array(array.path, (5, 7), np.uint16, chunk=(2, 4), attributes={"hash": "new"})
    for use in (lambda: array[:, :], array.require_whole):
        with pytest.raises(ReplacedError):
            use()
    for box in array.boxes():
        with pytest.raises(ReplacedError):
            array[box] = VALUES[box]


def test_unchanged_shards_are_linked_to_the_earlier_array(tmp_path):
    earlier = written(tmp_path / "old")
    earlier.chunk_path((0, 1)).unlink()
    values = np.where(VALUES == 14, 99, VALUES)
    array = written(tmp_path / "new", values, earlier.path)
    links = [array.chunk_path(index).stat().st_nlink for index in np.ndindex(3, 2)]
    assert links == [2, 1, 1, 2, 2, 2] and array[:, :].tolist() == values.tolist()


def test_shard_is_linked_by_its_checksum_unless_linking_fails(tmp_path, monkeypatch):
    earlier = written(tmp_path / "old")
    array = create_array(tmp_path / "new", (5, 7), np.uint16, chunk=(2, 2), shard=(2, 4))
    checksum = earlier.checksum((1, 0))
    assert checksum == hashlib.sha256(earlier.chunk_path((1, 0)).read_bytes()).hexdigest()
    assert not array.link_if_unchanged((1, 0), checksum)
    array.earlier = earlier.path
    assert not array.link_if_unchanged((0, 0), checksum)
    assert array.link_if_unchanged((1, 0), checksum) and list(array.written()) == [(1, 0)]

    def unsupported(*arguments):
        raise OSError(errno.EPERM, "no hard links")

    monkeypatch.setattr(os, "link", unsupported)
    array[0:2, 0:4] = VALUES[:2, :4]
    assert array[0:4, 0:4].tolist() == VALUES[:4, :4].tolist()


def test_linked_array_shares_its_shards_but_not_its_metadata_or_leftovers(tmp_path):
    source = written(tmp_path / "a")
    (source.path / ".zarr.json.partial-1").touch()
    arrays.link_array(source.path, tmp_path / "b")
    links = sorted(
        (path.name, path.stat().st_nlink) for path in (tmp_path / "b").rglob("*") if path.is_file()
    )
    assert links == [("0", 2)] * 3 + [("1", 2)] * 3 + [("zarr.json", 1)]


def test_uniform_shard_is_recognised_without_mistaking_a_nearly_uniform_one(tmp_path):
    array = create_array(tmp_path / "a", (128, 400), np.uint16, chunk=(128, 128))
    values = np.full(array.shape, 7, np.uint16)
    values[100, 200] = values[:, 384:] = 9
    for index in ((0, 0), (0, 1), (0, 3)):
        array[array.box(index)] = values[array.box(index)]
    assert [array.uniform_value((0, column)) for column in range(4)] == [7, None, None, 9]


def test_cached_array_keeps_what_it_has_read(tmp_path):
    cached = Array(written(tmp_path / "a").path, cache_bytes=2**20)
    cached[:, :]
    shutil.rmtree(tmp_path / "a/c")
    assert cached[:, :].tolist() == VALUES.tolist()


@pytest.mark.parametrize(
    ("error", "cause"), [(OSError(errno.ENOSPC, ""), "is full"), (OSError("odd"), ": odd;")]
)
def test_failure_of_the_machine_is_reported_with_its_cause(tmp_path, monkeypatch, error, cause):
    def fail(*arguments, **options):
        raise error

    array = written(tmp_path / "a")
    with monkeypatch.context() as patch, pytest.raises(AccessError, match=f"cannot be written.*{cause}"):
        patch.setattr(os, "replace", fail)
        array[0:2, 0:4] = VALUES[:2, :4]
    monkeypatch.setattr(Path, "read_bytes", fail)
    for read in (array.require_current, lambda: array.loss((0, 0))):
        with pytest.raises(AccessError, match=f"cannot be read.*{cause}"):
            read()


def test_errors_of_tensorstore_are_shortened_and_give_their_number():
    assert first_line(ValueError("cause\nmore")) == "cause" and len(first_line(ValueError("x" * 9000))) < 1000
    assert os_error_number(ValueError("failed [os_error_code='13']")) == 13
    assert os_error_number(ValueError("failed")) == 0


@pytest.mark.parametrize("limit", [1, 2**19])
def test_region_does_not_depend_on_how_much_is_decoded_at_a_time(tmp_path, monkeypatch, limit):
    monkeypatch.setattr(arrays, "MAX_READ_BYTES", limit)
    values = np.random.default_rng(0).integers(256, size=(3, 300, 100), dtype=np.uint8)
    array = arrays.create_image_array(tmp_path / "0", values.shape, values.dtype)
    array[:, :, :] = values
    for rows in np.s_[:, 70:259, 60:70]:
        np.testing.assert_array_equal(array[1:3, rows, 5:90], values[1:3, rows, 5:90])
