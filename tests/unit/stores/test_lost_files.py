"""Every lost file of a store is listed, and a repair also marks the stores that share it."""

import logging
import shutil

import numpy as np
import pytest

from emdiffuse.runtime.errors import LostPartsError
from emdiffuse.stores.array import Array, create_array, link_array
from emdiffuse.stores.metadata import is_finished
from emdiffuse.stores.verification import find_lost_files, first_damaged_shard, verify_store
from emdiffuse.stores.volume import write_group


def small_store(path, linked=None):
    """Write a store of two nodes and three shards."""
    if linked:
        link_array(linked / "0", path / "0")
    else:
        create_array(path / "0", (6,), np.uint8, chunk=(1,), shard=(2,))[(slice(6),)] = np.uint8(range(6))
    write_group(path, {"emdiffuse": {"stage": "acquire"}})
    return path


def corrupt(shard):
    shard.write_bytes(b"x" + shard.read_bytes()[1:])


def test_losses_are_logged_and_counted(tmp_path, caplog):
    caplog.set_level(logging.INFO, "emdiffuse")
    store = small_store(tmp_path / "a")
    (store / ".hidden").mkdir()
    (store / "notes.txt").touch()
    verify_store(store)
    assert caplog.messages[-1] == f"{store}: all 5 chunks and metadata files are intact"
    for number in (0, 2):
        (store / f"0/c/{number}").unlink()
    with pytest.raises(
        LostPartsError, match="0/c/0: missing, and 1 other of the 5 chunks and metadata files"
    ):
        verify_store(store)
    assert caplog.messages[-2:] == [f"{store}/0/c/{number}: missing" for number in (0, 2)]


def test_lost_metadata_are_found_for_expected_and_present_nodes(tmp_path):
    store = small_store(tmp_path / "a")
    (store / "0/zarr.json").write_text('{"node_type": "array"}')
    (store / "odd/c").mkdir(parents=True)
    (store / "odd/zarr.json").write_text('{"node_type": "other"}')
    lost, total = find_lost_files(store, expected=["field/mask"])
    problems = [(loss.node.relative_to(store).as_posix(), loss.problem[:7]) for loss in lost]
    assert problems == [("0", "damaged"), ("field", "missing"), ("field/mask", "missing"), ("odd", "damaged")]
    assert total == 5 and all(loss.file == loss.node / "zarr.json" for loss in lost)


def test_store_without_its_own_metadata_is_lost_and_not_foreign(tmp_path):
    store = small_store(tmp_path / "a")
    (store / "zarr.json").unlink()
    (store / "0/c/1").unlink()
    with pytest.raises(LostPartsError, match=r"a/zarr\.json: missing, and 1 other"):
        verify_store(store)


def test_repair_marks_only_stores_with_the_same_loss_as_unfinished(tmp_path, caplog):
    caplog.set_level(logging.INFO, "emdiffuse")
    store = small_store(tmp_path / "acquired/a")
    linked, emptied = (small_store(tmp_path / stage / "a", store) for stage in ("registered", "emptied"))
    separate = small_store(tmp_path / "separate/a")
    shutil.rmtree(emptied / "0")
    verify_store(store, repair=True)
    assert is_finished(store)
    corrupt(store / "0/c/1")
    (store / "0/c/2").unlink()
    verify_store(store, repair=True)
    marked = [message.partition(": marked")[0] for message in caplog.messages if "unfinished" in message]
    assert marked == [str(store), str(linked)]
    assert [is_finished(path) for path in (store, linked, emptied, separate)] == [False, False, True, True]


def test_corrupt_shard_is_found_only_by_decoding(tmp_path):
    array = Array(small_store(tmp_path / "a") / "0")
    assert first_damaged_shard(array, decode=True) is None
    corrupt(array.chunk_path((1,)))
    assert first_damaged_shard(array, decode=False) is None
    assert first_damaged_shard(array, decode=True).chunk == array.chunk_path((1,))
    array.chunk_path((2,)).unlink()
    assert first_damaged_shard(array, decode=False).chunk == array.chunk_path((2,))
