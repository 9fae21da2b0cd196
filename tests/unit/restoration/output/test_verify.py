"""A repair lets exactly those stages run again that wrote a lost file."""

from contextlib import suppress

import pytest
import zarr
from helpers import write_volume
from restoring import content

from emdiffuse.config import Restoration
from emdiffuse.config.shipped import model_folder
from emdiffuse.restoration.output.stitch import pyramid, stitch
from emdiffuse.restoration.output.verify import find_plan_file, verify_restoration
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.restoration.running.worker import restore
from emdiffuse.runtime.errors import StoreError


def planned(specimen, folder):
    dataset = write_volume(folder / "a.ome.zarr", specimen[:3:2, :32], (20, 10, 10))
    settings = Restoration(dataset="a", model="m")
    return make_plan(dataset, model_folder("linear"), settings, folder / "out/plan.json")


def run_stages(plan):
    restore(plan, 1, 1, "cpu", done=plan.folder / "restored-1-of-1.done")
    stitch(plan, 1, 1, plan.folder / "stitched-1-of-1.done")
    pyramid(plan)


@pytest.mark.parametrize(("level", "kept"), [(0, []), (1, ["restored-1-of-1.done"])])
def test_lost_shard_is_reported_and_made_again(level, kept, specimen, tmp_path):
    plan = planned(specimen, tmp_path)
    run_stages(plan)
    whole = content(plan.restored / "restored")
    zarr.open_group(plan.restored, mode="r+").attrs["specimen"] = "mouse 12"
    (plan.restored / f"restored/{level}/c/0/0/0").unlink()
    with pytest.raises(StoreError, match="--repair"):
        verify_restoration(plan.folder / "plan.json")
    assert len(list(plan.folder.glob("*.done"))) == 2, "without a repair, nothing changes"

    with suppress(StoreError):
        verify_restoration(plan.folder / "plan.json", repair=True)
    assert [path.name for path in plan.folder.glob("*.done")] == kept
    run_stages(plan)
    assert content(plan.restored / "restored") == whole
    assert zarr.open_group(plan.restored, mode="r").attrs["specimen"] == "mouse 12"


def test_stitching_that_misses_a_shard_lets_the_workers_run_again(specimen, tmp_path):
    plan = planned(specimen, tmp_path)
    restore(plan, 1, 1, "cpu", done=plan.folder / "restored-1-of-1.done")
    (plan.finest_level / "c/0/0/0").write_bytes(b"cut")
    with pytest.raises(StoreError, match="start again"):
        stitch(plan, 1, 1)
        pyramid(plan)
    assert not list(plan.folder.glob("*.done")) and not (plan.finest_level / "c/0/0/0").exists()


def test_plan_file_is_found_from_its_folder_or_a_neighbour(tmp_path):
    assert find_plan_file(tmp_path) is None
    path = tmp_path / "plan.json"
    path.touch()
    assert {find_plan_file(each) for each in (tmp_path, path, tmp_path / "restored.ome.zarr")} == {path}


def test_lost_metadata_of_the_result_are_only_rewritten_on_request(specimen, tmp_path):
    plan = planned(specimen, tmp_path)
    run_stages(plan)
    whole = content(plan.restored / "restored/0/c")
    metadata = plan.restored / "restored/0/zarr.json"
    metadata.unlink()
    with pytest.raises(StoreError):
        verify_restoration(plan.folder / "plan.json")
    assert not metadata.exists()
    verify_restoration(plan.folder / "plan.json", repair=True)
    assert metadata.exists() and not (plan.restored / "zarr.json").exists()
    run_stages(plan)
    assert content(plan.restored / "restored/0/c") == whole
