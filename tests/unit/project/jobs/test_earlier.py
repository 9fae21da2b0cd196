"""An earlier result is put back only if that loses nothing, and `clean` offers it once nothing needs it."""

import shutil
from pathlib import Path

import h5py
import pytest
from every_rule import configured, judge

from emdiffuse.config import layout
from emdiffuse.config.layout import RESULTS
from emdiffuse.project.exports import export_result
from emdiffuse.project.jobs.earlier import PATHS_FILE, EarlierResult, kept_folders
from emdiffuse.project.jobs.receipts import read_receipt, receipt_file
from emdiffuse.project.running.data.cleaning import StoreCleaner
from emdiffuse.runtime.errors import OutputError, StoreError

STORE = layout.restored_store(RESULTS, "a", "m")

pytestmark = pytest.mark.usefixtures("copied_project")


def keep(name):
    jobs = judge().jobs
    earlier = EarlierResult(jobs, jobs[name])
    earlier.keep()
    return earlier


def offered(changes):
    stores = StoreCleaner(configured(changes), Path()).stores()
    return {store.path for store in stores if store.kind == "remains" and not store.kept}


@pytest.mark.parametrize("part", ["", "restored/0/c"])
def test_result_stays_if_its_kept_copy_has_lost_files(part):
    earlier = keep("pyramid/a/m")
    shutil.rmtree(earlier.copy_of(STORE) / part)
    with pytest.raises(StoreError, match="no longer the result that was kept"):
        earlier.put_back()
    assert not judge().due(["pyramid/a/m"])


def export(name, format):
    export_result(STORE, Path(name), format, layout.export_marker(RESULTS, "a", "m"))


def test_export_that_was_edited_through_its_links_is_not_put_back_as_ours():
    export("a.ome.zarr", "ome-zarr")
    earlier = keep("export_result/a/m")
    with Path("a.ome.zarr/0/c/0/0/0").open("r+b") as shard:
        shard.write(b"edited")
    Path("a.ome.zarr").rename("mine.ome.zarr")
    with pytest.raises(StoreError, match="no longer the result that was kept"):
        earlier.put_back()


def test_export_with_labels_is_not_exchanged_for_one_without():
    export("a.h5", "hdf5")
    earlier = keep("export_result/a/m")
    shutil.copy(Path("a.h5").rename("first.h5"), "a.h5")
    with h5py.File("a.h5", "r+") as file:
        file["labels"] = file["raw"][:] > 100
    with pytest.raises(OutputError, match="labels"):
        earlier.put_back()


def test_clean_offers_what_no_unfinished_work_needs():
    for name in ("register/a", "pyramid/a/m", "evaluate/thin/m"):
        keep(name)
    unlisted = layout.successor(layout.restored_store(RESULTS, "a", "gone"))
    half_deleted = STORE.with_name(f".{layout.successor(STORE).name}.partial-0123456789abcd")
    for folder in (unlisted, half_deleted, layout.successor(STORE)):
        folder.mkdir(parents=True)
    changes = {"restorations.a/m.tiling.halo": 40}
    layout.plan(RESULTS, "a", "m").unlink()
    (layout.receipts(RESULTS) / "plan/a/m.json").unlink()

    assert offered(changes) == {kept_folders(RESULTS)["evaluate/thin/m"], unlisted, half_deleted}


def test_clean_keeps_what_the_next_run_puts_back():
    keep("pyramid/a/m")
    keep("evaluate/thin/m")
    layout.successor(STORE).mkdir()
    assert judge().undone() and not offered({})


@pytest.mark.parametrize("is_other_undone", [True, False])
def test_result_is_put_back_only_if_all_changes_of_its_inputs_are_undone(is_other_undone):
    keep("plan/a/m")
    receipt_file(RESULTS, "plan/a/m").unlink()
    layout.plan(RESULTS, "a", "m").unlink()
    if not is_other_undone:
        file = receipt_file(RESULTS, "register/a")
        read_receipt(file)._replace(token="changed").write(file)
    assert bool(judge().undone()) == is_other_undone


def test_file_that_a_stopped_job_has_replaced_is_put_back():
    figure = layout.alignment_quality(RESULTS, "a").with_suffix(".png")
    keep("register/a")
    assert not judge().undone()
    figure.unlink()
    figure.write_bytes(b"of the change")
    assert [result.job.id for result in judge().undone()] == ["register/a"]


@pytest.mark.parametrize("damage", ["", "{}", "[]"])
def test_damaged_list_of_kept_paths_lets_nothing_be_deleted(damage):
    figure = layout.alignment_quality(RESULTS, "a").with_suffix(".png")
    keep("register/a")
    figure.unlink()
    figure.write_bytes(b"of the change")
    (kept_folders(RESULTS)["register/a"] / PATHS_FILE).write_text(damage)
    assert not offered({})
    (earlier,) = judge().undone()
    with pytest.raises(StoreError, match="damaged"):
        earlier.put_back()
