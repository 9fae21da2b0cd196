"""A new plan keeps exactly those files of a result that it would write again in the same way.

No network runs here: the shards are filled with a constant. `test_local_changes` compares real voxels.
"""

import json
import logging
import shutil
from pathlib import Path

import numpy as np
import pytest
import zarr
from helpers import write_volume
from restoring import content, cut, settings

from emdiffuse.config import Restoration, layout
from emdiffuse.restoration.output.stitch import pyramid, stitch
from emdiffuse.restoration.planning import dependencies
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.restoration.plans.plan import kept_slabs
from emdiffuse.restoration.running.written import discard_chunks
from emdiffuse.runtime import system
from emdiffuse.runtime.errors import DamagedChunkError, OutputError, ReplacedError
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.runtime.journal import NO_JOURNAL
from emdiffuse.stores.array import Array
from emdiffuse.stores.digests import DIGESTS_ATTRIBUTE, read_digests, record_pixel_digests
from emdiffuse.stores.provenance import mark_unfinished

SLICES = 28
FACTOR = 16
"""A slab of 64 slices then has four gaps, and depends on 4 slices before its first and 8 after that."""
SLABS = range(7)
INPUT = Path("a.ome.zarr")
STORE = Path("result/restored.ome.zarr")
SUCCESSOR = layout.successor(STORE)
OUTPUTS = ("restored", "uncertainty")


def write_input(slices=SLICES, changed=(), **facts):
    values = np.stack([np.random.default_rng(z).integers(40, 200, (8, 66), np.uint8) for z in range(slices)])
    values[list(changed)] //= 2
    write_volume(INPUT, values, (10 * FACTOR, 10, 10), **facts)
    record_pixel_digests(Array(INPUT / "0"), "digests", NO_JOURNAL, threads=1)


def fill(plan):
    for name in plan.outputs:
        array = Array(plan.restored / name / "0")
        for box in array.boxes():
            array[box] = np.ones((), array.dtype)


def slabs_in(folder):
    return sorted(int(path.name) for path in folder.glob("[0-9]*") if any(path.iterdir()))


def written(level):
    """Return the slabs of a level that exist, which must be the same in both outputs."""
    store = SUCCESSOR if SUCCESSOR.exists() else STORE
    first, second = (slabs_in(store / name / str(level) / "c") for name in OUTPUTS)
    assert first == second
    return first


@pytest.fixture(scope="module")
def planned(small_model):
    return lambda **sampler: make_plan(INPUT, small_model, settings(**sampler), STORE.with_name("plan.json"))


@pytest.fixture(scope="module")
def finished(tmp_path_factory, planned):
    folder = tmp_path_factory.mktemp("finished")
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        write_input()
        plan = planned()
        fill(plan)
        plan.mark_done(STORE.with_name("restored-1-of-1.done"))
        stitch(plan, 1, 1, STORE.with_name("stitched-1-of-1.done"))
        pyramid(plan)
    return folder


@pytest.fixture(autouse=True)
def _copy_of_the_result(finished, tmp_path, monkeypatch, caplog):
    monkeypatch.chdir(shutil.copytree(finished, tmp_path / "copy"))
    caplog.set_level(logging.INFO, "emdiffuse")


def add_labels():
    labels = STORE / "labels/zarr.json"
    labels.parent.mkdir()
    labels.write_text(json.dumps({"zarr_format": 3, "node_type": "group"}), encoding="utf-8")
    return labels


@pytest.mark.parametrize(
    ("change", "slabs", "coarse_slabs", "summary"),
    [
        ({"changed": [4]}, [3, 4, 5, 6], [2, 3], "4 of 7 slabs of 64 slices (57 %)"),
        ({"changed": [20]}, [0, 1, 2], [0], "3 of 7 slabs of 64 slices (42 %)"),
        ({"slices": 30}, [0, 1, 2, 3, 4], [0, 1], "5 of 8 slabs of 64 slices (62 %)"),
    ],
)
def test_slabs_away_from_a_change_are_kept_in_all_levels(
    planned, caplog, change, slabs, coarse_slabs, summary
):
    before = content(STORE)
    write_input(**change)
    plan = planned()
    assert content(STORE) == before
    assert kept_slabs(plan) == written(0) == slabs and written(1) == coarse_slabs
    assert slabs_in(SUCCESSOR / "empty/0/c") == slabs_in(plan.summaries) == slabs
    assert f"{summary} are unchanged and kept" in caplog.text
    assert plan.finished_workers("restore", 1) == plan.finished_workers("stitch", 1) == []
    assert not any(any(SUCCESSOR.glob(f"{node}zarr.json")) for node in ("", "*/", "empty/0/"))
    assert all(Array(SUCCESSOR / name / "0").attributes["hash"] == plan.hash for name in OUTPUTS)
    assert read_digests(plan.finest_level).inputs == read_digests(INPUT / "0").input_slice_digests
    assert {"restored/1", "uncertainty/0", "empty/0"} <= set(Manifest(SUCCESSOR).written)
    assert all(Array(SUCCESSOR / name / "0").shape == plan.shape for name in OUTPUTS)


def test_slab_that_lacks_a_shard_of_one_output_does_not_count_as_kept(planned):
    (STORE / "uncertainty/0/c/4/0/0").unlink()
    shutil.rmtree(STORE / "restored/1")
    (STORE / "restored/zarr.json").write_text("damaged", encoding="utf-8")
    write_input(changed=[4])
    assert kept_slabs(planned()) == [3, 5, 6]
    assert slabs_in(SUCCESSOR / "uncertainty/1/c") == [2, 3]


def test_plan_of_the_finished_result_discards_the_successor_of_another(planned):
    before = content(STORE)
    fill(planned(seed=4))
    assert planned().restored == STORE and content(STORE) == before and not SUCCESSOR.exists()


@pytest.mark.parametrize("is_exchanged", [False, True])
def test_labels_stay_the_users_if_the_exchange_is_killed(planned, monkeypatch, is_exchanged):
    exchange = system.exchange_paths

    def kill(first, second):
        if is_exchanged:
            exchange(first, second)
        raise KeyboardInterrupt

    labels = add_labels()
    plan = planned(seed=4)
    fill(plan)
    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(system, "exchange_paths", kill)
        pyramid(plan)
    pyramid(planned(seed=4))
    assert Array(STORE / "restored/0").attributes["hash"] == plan.hash
    assert Manifest(STORE).additions == [labels.parent] and not SUCCESSOR.exists()


def test_attribute_that_is_edited_during_a_forced_run_keeps_its_new_value(planned):
    zarr.open_array(STORE / "restored/1", mode="r+").attrs["note"] = "first"
    plan = planned()
    discard_chunks(plan)
    zarr.open_array(STORE / "restored/1", mode="r+").attrs["note"] = "corrected"
    fill(plan)
    pyramid(plan)
    assert zarr.open_array(STORE / "restored/1").attrs["note"] == "corrected"


def test_result_that_is_a_link_is_replaced_where_it_lies(planned):
    Path("disk").mkdir()
    STORE.symlink_to(STORE.rename("disk/volume.ome.zarr").absolute())
    plan = planned(seed=4)
    fill(plan)
    pyramid(plan)
    assert STORE.is_symlink() and [path.name for path in Path("disk").iterdir()] == ["volume.ome.zarr"]
    assert Array(STORE / "restored/0").attributes["hash"] == plan.hash


def test_coarser_levels_of_separate_images_keep_the_same_slabs(image_models):
    def planned():
        request = Restoration(dataset="a", model="n")
        return make_plan(INPUT, image_models / "emdiffuse-n", request, Path("images/plan.json"))

    write_input(130, kind="images")
    plan = planned()
    fill(plan)
    stitch(plan, 1, 1)
    write_input(130, changed=[0], kind="images")
    assert kept_slabs(planned()) == slabs_in(plan.restored / "restored/1/c") == [1, 2]


def test_planning_that_was_killed_between_two_outputs_is_completed(planned):
    plan = planned(seed=4)
    del zarr.open_array(plan.finest_level, mode="r+").attrs["hash"]
    planned(seed=4)
    plan.require_current()


def test_late_workers_of_the_earlier_plan_write_nothing(planned):
    mark_unfinished(STORE)
    levels = [Array(STORE / name) for name in ("restored/0", "restored/1", "uncertainty/1")]
    write_input(changed=[0])
    planned()
    for level in levels:
        with pytest.raises(ReplacedError):
            level[level.box((0, 0, 0))] = np.zeros((), level.dtype)
        assert not level.exists((0, 0, 0))


def test_workers_are_stopped_before_any_shard_is_removed(planned, monkeypatch):
    def kill(*_):
        raise KeyboardInterrupt

    monkeypatch.setattr("emdiffuse.restoration.planning.renewal.prepare_output_folder", kill)
    mark_unfinished(STORE)
    finest = Array(STORE / "restored/0")
    with pytest.raises(KeyboardInterrupt):
        planned(seed=4)
    with pytest.raises(ReplacedError):
        finest.require_current()
    assert written(0) == list(SLABS) and not [*STORE.glob("zarr.json"), *STORE.glob("*/zarr.json")]


@pytest.mark.parametrize(
    ("facts", "ending"),
    [
        ({}, "the input of every finished slab changed"),
        ({"evened": True}, "to the median of the whole stack"),
        ({"slices_moved": {"largest": 3}}, "changes the alignment throughout"),
    ],
)
def test_log_says_why_no_slab_is_kept(planned, caplog, facts, ending):
    write_input(changed=[8, 20], **facts)
    assert kept_slabs(planned()) == written(0) == written(1) == []
    assert f"{ending}\n" in caplog.text


def test_log_names_the_changed_settings_and_is_silent_about_a_first_plan(planned, caplog):
    planned(seed=4, tile=128)
    assert "all is restored again, because the sampler and the tiling changed" in caplog.text
    assert written(0) == []
    caplog.clear()
    shutil.rmtree(STORE.parent)
    planned()
    assert "again" not in caplog.text


def test_result_without_digests_stays_until_its_first_change(planned, caplog):
    del zarr.open_array(STORE / "restored/0", mode="r+").attrs[DIGESTS_ATTRIBUTE]
    before = content(STORE)
    planned()
    assert content(STORE) == before
    write_input(changed=[0])
    assert kept_slabs(planned()) == written(0) == []
    assert "does not record what it was computed from" in caplog.text


def test_upgrade_redoes_nothing_until_the_first_change(planned, caplog, monkeypatch):
    monkeypatch.setattr(dependencies, "current_build_digest", lambda: "later")
    planned()
    assert written(0) == list(SLABS) and (STORE / "zarr.json").exists()
    write_input(changed=[0])
    assert kept_slabs(planned()) == written(0) == []
    assert "because the version of emdiffuse changed" in caplog.text


def test_resumed_slabs_of_mixed_origin_lose_their_digests(planned):
    """The pixels change under the same provenance, as those at a URL can."""
    before = read_digests(STORE / "restored/0").values
    for name, slabs in (("restored", (0, 1)), ("uncertainty", (0, 2))):
        for slab in slabs:
            shutil.rmtree(STORE / name / "0/c" / str(slab))
    array = Array(INPUT / "0")
    array[4:5, :, :] = array[4:5, :, :] // 2
    record_pixel_digests(array, "digests", NO_JOURNAL, threads=1)
    planned()
    unwritten, *after = read_digests(STORE / "restored/0").values
    assert unwritten not in ("", before[0]) and after == ["", "", *before[3:]]


def test_store_without_shards_takes_the_digests_of_an_upgrade(planned, monkeypatch):
    planned(seed=4)
    monkeypatch.setattr(dependencies, "current_build_digest", lambda: "later")
    planned(seed=4)
    revised = read_digests(SUCCESSOR / "restored/0")
    shutil.rmtree(STORE.parent)
    planned(seed=4)
    assert revised == read_digests(STORE / "restored/0")


def test_additions_outlast_several_changes_during_an_unfinished_run(planned):
    labels = add_labels()
    zarr.open_group(STORE, mode="r+").attrs["note"] = "mine"
    for slices, seed in ((29, 3), (30, 4)):
        write_input(slices)
        plan = planned(seed=seed)
    zarr.open_group(STORE, mode="r+").attrs["later"] = "mine too"
    fill(plan)
    pyramid(plan)
    assert labels.exists() and {"note", "later"} <= zarr.open_group(STORE).attrs.keys()
    assert Array(STORE / "restored/0").shape == plan.shape
    write_input(SLICES - 1)
    before = content(STORE)
    with pytest.raises(OutputError, match="labels: emdiffuse did not write this"):
        planned()
    assert content(STORE) == before


def test_finished_result_gets_its_lost_bookkeeping_back(planned):
    for name in (".emdiffuse", "uncertainty/0/zarr.json"):
        (STORE / name).unlink()
    cut(STORE / "restored/0/c/2/0/0")
    planned()
    assert not (STORE / "restored/0/c/2/0/0").exists()
    assert all((STORE / name).exists() for name in (".emdiffuse", "uncertainty/0/c/2/0/0", "zarr.json"))


def test_resuming_needs_a_whole_input(planned):
    (INPUT / "0/c/0/0/0").unlink()
    with pytest.raises(DamagedChunkError):
        planned()
