"""A scratch file system deletes the oldest files. What is lost is noticed, and only that is made again."""

import shutil
from pathlib import Path

import direct_project
import pytest
from direct_project import ACQUIRED, LABELS, REGISTERED, RESTORED
from helpers import snapshot
from restoring import cut, flip

from emdiffuse.config import Tiling, layout
from emdiffuse.project.exports import export_result
from emdiffuse.project.jobs.judging import Judge
from emdiffuse.project.jobs.listing import list_jobs
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.restoration.running.worker import restore
from emdiffuse.runtime.errors import DamagedChunkError, DataError
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.stores.array import Array
from emdiffuse.writers.export_record import read_export

FIRST_SHARD = "0/c/0/0/0"


pytestmark = pytest.mark.usefixtures("finished_project")


def reasons(field="text") -> dict:
    due = Judge(list_jobs(direct_project.configured(), Path())).due(["acquire/a", "register/a", "plan/a/m"])
    return {name.partition("/")[0]: getattr(cause, field) for name, cause in due.items()}


def visible_files(store: Path) -> list[Path]:
    return [path for path in store.rglob("*") if path.is_file() and "/." not in path.as_posix()]


@pytest.mark.parametrize("slices", [range(34)])
def test_every_lost_file_of_a_store_is_noticed_without_reading_voxels(monkeypatch):
    monkeypatch.delattr(Array, "__getitem__")
    assert not reasons()
    for store in (ACQUIRED, REGISTERED, RESTORED):
        for file in set(visible_files(store)) - {store / "zarr.json"}:
            hidden = file.rename(file.with_name(".hidden"))
            assert Manifest(store).missing() == file
            hidden.rename(file)


@pytest.mark.parametrize("slices", [range(34)])  # two shards of the result
@pytest.mark.parametrize(
    "bookkeeping",
    [
        pytest.param((), marks=pytest.mark.exhaustive),
        (".emdiffuse", "restored/0/zarr.json", "../plan.json", "../.plan.json.kept"),
    ],
)
def test_only_the_lost_shard_of_a_result_is_restored_again(bookkeeping):
    direct_project.add_labels()
    lost, kept = (RESTORED / f"restored/0/c/{slab}/0/0" for slab in (0, 1))
    content, written = lost.read_bytes(), kept.stat().st_mtime_ns
    lost.unlink()
    assert reasons() == {"plan": f"{lost} was deleted"}
    for name in bookkeeping:
        (RESTORED / name).unlink(missing_ok=True)
    direct_project.run()
    assert not reasons() and LABELS.exists()
    assert (lost.read_bytes(), kept.stat().st_mtime_ns) == (content, written)


def test_result_that_has_lost_its_manifest_is_renewed_for_more_slices():
    (RESTORED / ".emdiffuse").unlink()
    direct_project.save(9)
    direct_project.run()
    assert len(direct_project.measured_slices()) == 7 and not reasons()


def test_intermediate_stores_are_made_again_without_changing_the_result():
    for store in (ACQUIRED, REGISTERED):
        (store / FIRST_SHARD).unlink()
    assert reasons("purpose") == dict.fromkeys(("acquire", "register"), "replace")
    direct_project.run()
    assert not reasons()


def test_incomplete_store_stays_if_it_cannot_be_made_again():
    (ACQUIRED / FIRST_SHARD).unlink()
    direct_project.file_of(3).unlink()
    assert not reasons()


@pytest.mark.parametrize("with_manifest", [False, True])
def test_lost_slice_of_an_export_is_written_again(with_manifest):
    out = Path("exported")
    job = (RESTORED, out, "tiff-slices", Path("done"))
    export_result(*job)
    (out / "slice_0000.tif").unlink()
    if with_manifest:
        (out / ".emdiffuse").unlink()
    assert "was deleted" in read_export(Path("done")).loss()
    export_result(*job)
    assert read_export(Path("done")).loss() is None and (out / "slice_0000.tif").exists()
    assert Path("exported-earlier-1").exists() == with_manifest


def test_shard_that_is_cut_short_is_restored_again():
    shard = RESTORED / "restored" / FIRST_SHARD
    content = shard.read_bytes()
    cut(shard)
    assert reasons() == {"plan": f"{shard} is cut short"}
    direct_project.run()
    assert shard.read_bytes() == content


def test_export_that_is_cut_short_is_written_again():
    out = Path("a.tif")
    job = (RESTORED, out, "tiff", Path("done"))
    export_result(*job)
    content = out.read_bytes()
    cut(out)
    assert read_export(Path("done")).loss() == "a.tif is cut short"
    export_result(*job)
    assert out.read_bytes() == content


@pytest.mark.parametrize("harm", [Path.unlink, cut, flip])
def test_result_is_not_cleared_for_an_input_that_is_not_whole(harm):
    shutil.rmtree("stack")
    harm(REGISTERED / FIRST_SHARD)
    before = snapshot(RESTORED)
    item = direct_project.configured().restorations[0].but(tiling=Tiling(tile=128))
    with pytest.raises(DamagedChunkError):
        plan = make_plan(REGISTERED, layout.model(Path(), "m"), item, layout.plan(layout.RESULTS, "a", "m"))
        restore(plan, 1, 1, "cpu")
    assert snapshot(RESTORED) == before


@pytest.mark.parametrize("format", ["mrc", "ome-zarr"])
def test_export_that_is_the_last_copy_is_never_replaced(format):
    out = layout.exported_path(layout.RESULTS, "a-m", format)
    export_result(RESTORED, out, format, Path("done"))
    for store in (ACQUIRED, REGISTERED, RESTORED):
        shutil.rmtree(store)
    direct_project.file_of(3).unlink()
    direct_project.save(9, 10)
    with pytest.raises(DataError, match=r"its export .* bring back"):
        direct_project.convert()
    direct_project.save(3)  # which might as well show another specimen
    direct_project.convert()
    assert not out.exists() and out.with_name(out.name.replace("a-m", "a-m-earlier-1")).exists()
