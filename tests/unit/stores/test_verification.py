"""Lost parts of a store give errors wherever they are read, are found, and are recomputed by the next run."""

import json
import logging
import shutil
from pathlib import Path

import numpy as np
import pytest
import zarr
from helpers import write_pairs, write_volume
from restoring import cut, flip

from emdiffuse.acquisition.acquire import keep_every
from emdiffuse.acquisition.degradation import degrade
from emdiffuse.config import Alignment, Degrade, Model
from emdiffuse.config.layout import STATISTICS_FOLDER
from emdiffuse.evaluation.comparison import read_finite
from emdiffuse.patches.cut import PatchStore, cut_patches
from emdiffuse.registration.register import register
from emdiffuse.runtime.errors import DamagedChunkError, LostPartsError, StoreError
from emdiffuse.runtime.files.additions import added_attributes
from emdiffuse.stores.array import Array, create_array, link_array
from emdiffuse.stores.metadata import is_finished
from emdiffuse.stores.verification import find_lost_files, first_damaged_shard, verify_store
from emdiffuse.stores.volume import open_volume, write_group

MODEL = {
    "task": "vemdiffuse-i",
    "datasets": ["a"],
    "factor": 2,
    "patches": {"size": 16, "validation": 0.2, "limit": 8},
}


def acquired(folder, specimen, name="a", **facts):
    """Write an acquired volume of two shards along z."""
    path = folder / f"results/acquired/{name}.ome.zarr"
    return write_volume(path, np.concatenate([specimen, specimen])[:70, :48, :48], (10, 10, 10),
                        **{"stage": "acquire", "kind": "volume", **facts})  # fmt: skip


def registered(folder, name="a"):
    """Register it, as the workflow would."""
    out = folder / f"results/registered/{name}.ome.zarr"
    side = [out.parent / f"{name}.quality.{kind}" for kind in ("json", "png")]
    register(folder / f"results/acquired/{name}.ome.zarr", Alignment(), out, *side)
    return out


def patches(folder, store):
    path = folder / "results/patches/m.zarr"
    cut_patches([store], Model.model_validate(MODEL), path)
    return path


def degraded(settings, images):
    chosen = Degrade.model_validate({"dataset": "a", **settings})
    return lambda store, folder: degrade(store, chosen, folder / "d.zarr", "d", images=images)


def measured(store, folder):
    volume = open_volume(store)
    read_finite(volume, tuple(slice(0, n) for n in volume.array.shape))


READERS = {
    "keep-every": lambda store, folder: keep_every(store, 2, folder / "thin.zarr", "thin"),
    "degrade to images": degraded({}, True),
    "degrade to pairs": degraded({"every": 8}, False),
    "register": lambda store, folder: registered(folder),
    "patches": lambda store, folder: patches(folder, store),
    "evaluate": measured,
}
CASES = [(stage, Path.unlink) for stage in READERS]
# an aligned volume is passed on as links, and later stages read its chunks
CASES += [pytest.param(stage, flip, marks=pytest.mark.exhaustive) for stage in READERS if stage != "register"]


@pytest.mark.parametrize(("stage", "damage"), CASES)
def test_stage_refuses_a_store_with_a_lost_shard(specimen, tmp_path, stage, damage):
    store = acquired(tmp_path, specimen)
    shard = Array(store / "0").chunk_path((1, 0, 0))
    damage(shard)
    with pytest.raises(DamagedChunkError, match=f"^{shard}: .*verify {store} --repair"):
        READERS[stage](store, tmp_path)
    assert not list(tmp_path.glob("*.zarr")) and not list(tmp_path.glob("results/patches/*"))


def test_lost_blocks_are_found_and_refused(specimen, tmp_path):
    path = patches(tmp_path, acquired(tmp_path, specimen))
    blocks = PatchStore(path).blocks
    Array(path / "blocks/values").chunk_path((0,)).unlink()
    with pytest.raises(DamagedChunkError, match=f"values.*missing.*verify {path} --repair`"):
        blocks.read(blocks.layouts[0])
    shutil.rmtree(path / "blocks")
    with pytest.raises(StoreError, match=r"m\.zarr/blocks"):
        verify_store(path)


@pytest.mark.slow
@pytest.mark.parametrize("array", ["condition", "target"])
def test_lost_shard_of_patches_is_refused_in_training(specimen, tmp_path, array):
    path = patches(tmp_path, acquired(tmp_path, specimen))
    store = PatchStore(path)
    store.read(np.array([0]))
    Array(path / array).chunk_path((0, 0, 0, 0)).unlink()
    with pytest.raises(DamagedChunkError, match=f"{array}.*missing.*verify {path} --repair`"):
        store.read(np.array([0]))


def test_chunk_missing_from_a_shard_is_detected(tmp_path):
    array = create_array(tmp_path / "a", (8, 8), np.uint8, chunk=(4, 4), shard=(8, 8))
    array[0:4, 0:4] = np.ones((4, 4), np.uint8)
    assert array[0:4, 0:4].all()
    with pytest.raises(DamagedChunkError, match=r"c/0/0: .*damaged"):
        array[:, :]


def test_only_complete_stores_are_linked(specimen, tmp_path):
    store = acquired(tmp_path, specimen)
    Array(store / "0").chunk_path((0, 0, 0)).unlink()
    with pytest.raises(DamagedChunkError, match="missing"):
        link_array(store / "0", tmp_path / "0")
    assert not (tmp_path / "0").exists()


@pytest.fixture(scope="module")
def made(specimen, tmp_path_factory):
    """One store of each stage."""
    folder = tmp_path_factory.mktemp("made")
    acquired(folder, specimen)
    patches(folder, registered(folder))
    pair = (specimen[0, :40, :40], specimen[0, :40, :40])
    write_pairs(folder / "results/acquired/p.ome.zarr", [pair, pair])
    return folder


KEPT = {
    "acquired": "results/acquired/a.ome.zarr",
    "registered": "results/registered/a.ome.zarr",
    "pairs": "results/acquired/p.ome.zarr",
    "patches": "results/patches/m.zarr",
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", KEPT)
@pytest.mark.parametrize("damage", [flip, cut, Path.unlink])
def test_verify_detects_every_lost_file(made, tmp_path, kind, damage, caplog):
    """Both chunks and metadata, one at a time."""
    folder = shutil.copytree(made, tmp_path / "copy")
    store = folder / KEPT[kind]
    with caplog.at_level(logging.INFO):
        verify_store(store)
    assert "intact" in caplog.text
    # hidden files record the provenance; the store is readable without them
    files = [path for path in sorted(store.rglob("*")) if path.is_file() and path.name[0] != "."]
    # which is measured again if it is damaged
    files = [path for path in files if path.parent.name != STATISTICS_FOLDER]
    assert len(files) > 3
    for file in files:
        content = file.read_bytes()
        # JSON with a flipped bit may still be valid
        (cut if damage is flip and file.name == "zarr.json" else damage)(file)
        assert [loss.file for loss in find_lost_files(store)[0]] == [file]
        file.write_bytes(content)
    assert find_lost_files(store)[0] == []


@pytest.mark.parametrize("kind", KEPT)
def test_repaired_store_counts_as_unfinished(made, tmp_path, kind):
    folder = shutil.copytree(made, tmp_path / "copy")
    store = folder / KEPT[kind]
    before = {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}
    chunk = next(path for path in sorted(store.rglob("*")) if path.name.isdigit() and path.is_file())
    chunk.unlink()
    before.pop(chunk)
    with pytest.raises(StoreError, match=f"^{chunk}: missing.*--repair`"):
        verify_store(store)
    assert before == {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}
    zarr.open_group(store, mode="r+").attrs["specimen"] = "mouse 12"
    verify_store(store, repair=True)
    gone = before.keys() - {path for path in folder.rglob("*") if path.is_file()}
    assert gone == {store / "zarr.json"} and added_attributes(store) == {"specimen": "mouse 12"}


@pytest.mark.parametrize("kind", ["registered", "patches"])
def test_repaired_store_is_made_again_by_its_stage(made, tmp_path, kind):
    folder = shutil.copytree(made, tmp_path / "copy")
    store = folder / KEPT[kind]
    flip(next(path for path in sorted(store.rglob("*")) if path.name.isdigit() and path.is_file()))
    verify_store(store, repair=True)
    patches(folder, registered(folder))
    verify_store(store)


@pytest.mark.exhaustive  # the same is tested below with smaller stores
@pytest.mark.parametrize("damaged", ["acquired", "registered"])
def test_store_sharing_a_damaged_chunk_is_rebuilt_too(specimen, tmp_path, damaged):
    """Hard links share one file: linking a registered volume to the same damage again would not help."""
    acquired(tmp_path, specimen)
    registered(tmp_path)
    flip(Array(tmp_path / KEPT[damaged] / "0").chunk_path((1, 0, 0)))
    verify_store(tmp_path / KEPT[damaged], repair=True)
    assert not any((tmp_path / KEPT[kind] / "zarr.json").exists() for kind in ("acquired", "registered"))


def test_lost_mask_of_a_registered_pair_is_detected(made, tmp_path):
    store = shutil.copytree(made / KEPT["pairs"], tmp_path / "p.ome.zarr")
    metadata = json.loads((store / "zarr.json").read_text())
    metadata["attributes"]["emdiffuse"]["fields"][0]["quality"] = {"changed": True}
    (store / "zarr.json").write_text(json.dumps(metadata))
    assert [loss.file for loss in find_lost_files(store)[0]] == [store / "0000/mask/zarr.json"]


def test_verify_ignores_foreign_stores(specimen, tmp_path):
    foreign = write_volume(tmp_path / "raw.zarr", specimen[:2, :32, :32], (1, 1, 1), stage="restored")
    Array(foreign / "0").chunk_path((0, 0, 0)).unlink()
    for path, message in ((foreign, r"raw\.zarr: .*workflow"), (tmp_path / "no", "/no: .*no store")):
        with pytest.raises(StoreError, match=message):
            verify_store(path, repair=True)
    assert open_volume(foreign)


def test_workers_verify_different_chunks(tmp_path, specimen):
    store = acquired(tmp_path, specimen)
    (store / "0/c/1/0/0").unlink()
    verify_store(store, share=(1, 2))
    with pytest.raises(StoreError, match="missing"):
        verify_store(store, share=(2, 2))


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
    assert "all 5 chunks" in caplog.text
    for number in (0, 2):
        (store / f"0/c/{number}").unlink()
    with pytest.raises(LostPartsError, match="0/c/0: missing, and 1 other"):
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
