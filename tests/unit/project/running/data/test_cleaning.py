"""`clean` keeps each store that unfinished work reads. The stores here are empty, as no job runs."""

import json
import os
from pathlib import Path

import pytest
from direct_project import ACQUIRED, REGISTERED, store_dependencies

from emdiffuse.config import layout
from emdiffuse.config.layout import RESULTS
from emdiffuse.project.completion import Project
from emdiffuse.project.jobs.judging import Judge
from emdiffuse.project.jobs.obstacles import NO_TRANSFORMS_REASON
from emdiffuse.project.running.data.cleaning import (
    TRASH_PREFIX,
    IntermediateStore,
    StoreCleaner,
    format_cleaning_plan,
)
from emdiffuse.project.running.data.raw_inputs import RawInput
from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.files.manifest import write_manifest

VOXEL_SIZE = {"z": 10, "y": 10, "x": 10}
DATASETS = {
    "a": {"source": "a.tif", "voxel_size": VOXEL_SIZE},
    "b": {"source": "b.tif", "voxel_size": VOXEL_SIZE},
    "thin": {"keep_every": {"dataset": "b", "factor": 2}},
    "p": {"pairs": {"folder": "pairs"}, "voxel_size": VOXEL_SIZE},
}
STORES = {
    ACQUIRED: "a",
    REGISTERED: "a",
    layout.acquired_store(RESULTS, "b"): "b",
    layout.registered_store(RESULTS, "thin"): "b",
    layout.registered_store(RESULTS, "p/input"): "p",
    layout.registered_store(RESULTS, "p/truth"): "p",
}
"""Stores, with the raw dataset that each is made from."""
MODELS = {"m": {"task": "emdiffuse-n", "weights": "m"}, "v": {"task": "vemdiffuse-i", "weights": "linear"}}


@pytest.fixture(autouse=True)
def outdated(tmp_path, monkeypatch):
    """The rules whose jobs count as due; at first all. The raw data count as unchanged."""
    monkeypatch.chdir(tmp_path)
    for store in STORES:
        store.mkdir(parents=True)
    rules = {"pyramid", "evaluate", "check", "train"}
    monkeypatch.setattr(
        Judge, "due", lambda self, names: [name for name in names if name.split("/")[0] in rules]
    )
    monkeypatch.setattr(RawInput, "difference", lambda self: None)
    return rules


def configured(*restorations, check=False, **models):
    values = {"datasets": DATASETS, "models": MODELS | models, "restorations": restorations, "check": check}
    return Project.model_validate(values)


def kept(config):
    stores = StoreCleaner(config, Path()).stores()
    assert {store.path for store in stores} >= set(STORES)
    return {store.path: store.kept for store in stores if store.kept}


def stores_of(datasets, reason):
    return {store: reason for store, origin in STORES.items() if origin in datasets}


def touch(file):
    file.parent.mkdir(parents=True, exist_ok=True)
    file.touch()


@pytest.mark.parametrize(
    ("restoration", "needed"),
    [
        ({"dataset": "a", "model": "m"}, "a"),
        ({"dataset": "a", "model": "m", "truth": "b"}, "ab"),
        ({"dataset": "a", "model": "m", "truth": "thin"}, "ab"),
        ({"dataset": "a", "model": "m", "second_scan": "b"}, "ab"),
        ({"dataset": "thin", "model": "v"}, "b"),
        ({"dataset": "p", "model": "m"}, "p"),
    ],
)
def test_unfinished_restoration_keeps_its_input_its_truth_and_its_second_scan(restoration, needed):
    reason = "{dataset}/{model} is not finished".format(**restoration)
    assert kept(configured(restoration)) == stores_of(needed, reason)


@pytest.mark.parametrize("score", ["evaluate", "check"])
def test_restoration_is_finished_once_none_of_its_jobs_is_due(outdated, score):
    truth = {"truth": "b"} if score == "evaluate" else {}
    config = configured({"dataset": "a", "model": "m", **truth}, check=True)
    outdated.clear()
    assert not kept(config)
    for rule in ("pyramid", score):
        outdated.add(rule)
        assert kept(config)
        outdated.clear()


def test_unfinished_model_keeps_its_patches_and_their_volumes(outdated):
    config = configured(own={"task": "vemdiffuse-a", "datasets": ["thin"], "factor": 2})
    patches = layout.patches(RESULTS, "own")
    patches.mkdir(parents=True)
    reason = "the model own is not finished"
    assert kept(config) == {**stores_of("b", reason), patches: reason}
    outdated.clear()
    assert not kept(config)


def test_store_with_files_needs_a_manifest():
    store = ACQUIRED
    touch(store / "0/c/0")
    assert kept(configured()) == {store: "it is not marked as made by emdiffuse"}
    write_manifest(store)
    assert kept(configured()) == {store: "it holds 0, which emdiffuse did not write"}
    write_manifest(store, ["0"])
    assert not kept(configured())


def test_stores_and_the_remains_of_an_interrupted_cleaning_are_deleted():
    store = ACQUIRED
    trash = store.with_name(f"{TRASH_PREFIX}1")
    touch(trash / "0/c/0")  # whose manifest is gone already
    StoreCleaner(configured(), Path()).delete([store, trash])
    assert list(store.parent.iterdir()) == [layout.acquired_store(RESULTS, "b")]


def test_notes_that_are_added_while_clean_asks_stop_it():
    cleaner = StoreCleaner(configured(), Path())
    *_, last = STORES
    write_manifest(last)
    touch(last / "notes.txt")
    with pytest.raises(StoreError, match=r"nothing was deleted.*notes\.txt"):
        cleaner.delete(list(STORES))
    assert all(store.exists() for store in STORES)


def test_loss_of_raw_data_reaches_all_that_is_made_from_them(monkeypatch):
    monkeypatch.setattr(RawInput, "difference", lambda self: "it changed" if self.name == "b" else None)
    own = {"task": "vemdiffuse-a", "datasets": ["a", "thin"], "factor": 2}
    config = configured({"dataset": "thin", "model": "v"}, {"dataset": "a", "model": "m"}, own=own)
    affected = [
        *stores_of("b", ""),
        layout.patches(RESULTS, "own"),
        layout.model(Path(), "own"),
        layout.restored_store(RESULTS, "thin", "v"),
    ]
    others = [*stores_of("ap", ""), layout.model(Path(), "v"), layout.restored_store(RESULTS, "a", "m")]
    identical = store_dependencies(config)
    assert {identical.obstacle(store) for store in affected} == {"it changed"}
    assert not any(identical.obstacle(store) for store in others)
    assert not any(store_dependencies(config, must_be_identical=False).obstacle(s) for s in affected)


def describe(store, **metadata):
    """Write the metadata of a finished store without arrays."""
    group = {"node_type": "group", "attributes": {"emdiffuse": metadata}}
    (store / "zarr.json").write_text(json.dumps(group), encoding="utf-8")


@pytest.mark.parametrize(
    ("store", "metadata", "is_unsaved"),
    [
        (ACQUIRED, {}, False),
        (ACQUIRED, {"placement": {"steps": [{}]}, "slices_moved": {"largest": 3}}, False),
        (ACQUIRED, {"placement": {"steps": [{}, {"alignment": "packed"}]}}, True),
        (REGISTERED, {}, False),
        (REGISTERED, {"slices_moved": {"largest": 3}}, True),
        (layout.registered_store(RESULTS, "p/input"), {"slices_moved": {"largest": 3}}, False),
    ],
)
def test_alignment_without_saved_transforms_cannot_be_repeated_exactly(store, metadata, is_unsaved):
    describe(store, **metadata)
    obstacle = store_dependencies(configured()).obstacle(store)
    assert obstacle == (NO_TRANSFORMS_REASON if is_unsaved else None)
    assert store_dependencies(configured(), must_be_identical=False).obstacle(store) is None


def test_store_can_be_made_from_a_finished_one_whose_raw_data_have_changed(monkeypatch):
    monkeypatch.setattr(RawInput, "difference", lambda self: "it changed")
    describe(ACQUIRED)
    assert store_dependencies(configured(), decode=False).obstacle(REGISTERED) is None
    (ACQUIRED / "zarr.json").rename(ACQUIRED / ".zarr.json.kept")
    assert store_dependencies(configured(), decode=False).obstacle(REGISTERED) == "it changed"


def test_plan_counts_a_shared_file_with_its_last_link():
    first, second, needed = (Path(name) for name in ("first", "second", "needed"))
    for store, size in ((first, 100), (second, 2000), (needed, 30_000)):
        store.mkdir()
        (store / "own").write_bytes(bytes(size))
    (first / "more").write_bytes(bytes(50))
    os.link(second / "own", first / "shared")
    os.link(needed / "own", second / "shared")
    stores = [IntermediateStore(first), IntermediateStore(needed, "it is needed"), IntermediateStore(second)]
    assert format_cleaning_plan(stores).splitlines() == [
        "Keeping needed: it is needed.",
        "These stores will be deleted; they are made again if later work needs them:",
        "    150B  first",
        "  2.00kB  second",
        "This frees 2.15kB. Raw data, models and listed results are kept.",
    ]
    assert format_cleaning_plan(stores[1:2]) == "Keeping needed: it is needed.\nThere is nothing to delete."
