"""Each change makes exactly those jobs due that it concerns, and the cause names it."""

import json
import shutil
from contextlib import chdir
from pathlib import Path

import pytest
import tifffile
from every_rule import FINISHED, causes, configured, judge, model, output, plan, registered, save_mask
from restoring import cut

from emdiffuse.cli.app import run_command
from emdiffuse.config import layout
from emdiffuse.config.layout import RESULTS
from emdiffuse.project.jobs.judging import Judge
from emdiffuse.project.jobs.listing import list_jobs
from emdiffuse.project.jobs.receipts import receipt_file
from emdiffuse.runtime.files.atomic import write_bytes, write_json
from emdiffuse.stores.provenance import stage_provenance


def edit(file, **changes):
    file.write_text(json.dumps(json.loads(file.read_bytes()) | changes), encoding="utf-8")


def delete_intermediate_stores():
    for store in [*RESULTS.glob("acquired/*.zarr"), *RESULTS.glob("registered/**/*.ome.zarr")]:
        shutil.rmtree(store)
    shutil.rmtree(RESULTS / "patches")


def test_finished_project_is_current_also_without_its_intermediate_stores(copied_project):
    assert not judge().due(FINISHED)
    delete_intermediate_stores()
    assert not judge().due(["export_result/a/m", "evaluate/thin/m", "train/own"])
    assert causes({"datasets.a.invert": True, "models.own.patches.size": 64}) == {
        "acquire/a": "invert changed",
        "patches/own": "patches.size changed",
    }


def test_new_work_only_replaces_the_deleted_stores_that_it_reads(copied_project):
    delete_intermediate_stores()
    due = judge({"restorations.a/n.sampler.seed": 1}).due(["pyramid/a/n", "pyramid/a/m"])
    assert {name: cause.purpose for name, cause in due.items()} == {
        **dict.fromkeys(("acquire/a", "register/a"), "replace"),
        **dict.fromkeys(("decide/a/n", "plan/a/n"), "change"),
        "pyramid/a/n": "follow",
    }


CHANGED_KEYS = {
    "datasets.a.slice_thickness": (1.0, ["acquire/a"]),
    "datasets.a.without": ([1], ["acquire/a"]),
    "datasets.thin.keep_every.thickness": (1.0, ["keep_every/thin"]),
    "datasets.noisy.degrade.seed": (1, ["degrade/noisy"]),
    "datasets.iso.alignment.tolerance": (3.0, ["register/iso"]),
    "datasets.pairs.alignment.tolerance": (3.0, ["register/pairs", "split_pairs/pairs"]),
    "models.m.task": ("vemdiffuse-a", ["import_weights/m"]),
    "models.own.training.seed": (7, ["train/own"]),
    "models.own.training.steps": (10**6, ["train/own"]),
    "models.own.training.extra_steps": ([5], ["train/own"]),
    "restorations.a/m.tiling.halo": (40, ["plan/a/m"]),
    "restorations.a/m.calibration.alpha": (0.2, ["calibrate/a/m"]),
    "restorations.thin/m.reliable": (0.5, ["plan/thin/m"]),
    "restorations.a/linear.sampler.even": (True, ["decide/a/linear", "plan/a/linear"]),
    "export": ("mrc", ["export_result/a/m"]),
    "lpips": ("torchvision", ["baselines/thin/gaps-of-iso", "baselines/pairs/emdiffuse-n-of-pairs"]),
}


@pytest.mark.parametrize("has_receipts", [True, False])
@pytest.mark.parametrize("key", CHANGED_KEYS)
def test_changed_key_is_named_by_the_jobs_that_read_it_and_by_no_other(
    original_project, key, has_receipts, monkeypatch
):
    if not has_receipts:
        monkeypatch.setattr(layout, "receipts", lambda results: results / "none")
    value, jobs = CHANGED_KEYS[key]
    with chdir(original_project):
        found = causes({key: value})
    assert jobs[0] in found and found.keys() <= set(jobs)
    assert all(f"{key.rpartition('.')[2]}" in cause and cause.endswith("changed") for cause in found.values())


@pytest.mark.parametrize(
    "changes",
    [
        {"datasets.a.alignment.tolerance": 1.0, "restorations.a/m.sampler.seed": 0},  # defaults, written out
        {"datasets.a.notes": {"genotype": "wild type"}},
        {"models.own.training.steps": 5, "models.own.training.minutes": 1},  # lower limits
        {"models.own.training.checkpoint_minutes": 9, "models.own.training.accumulate": 2},
    ],
)
def test_key_that_changes_no_result_makes_nothing_due(original_project, changes):
    with chdir(original_project):
        assert causes(changes) == {}


def test_other_release_may_have_had_other_defaults_but_written_keys_count(copied_project):
    file = receipt_file(RESULTS, "register/iso")
    edit(file, settings=json.loads(file.read_bytes())["settings"] | {"alignment.tolerance": 0.5})
    assert causes() == {"register/iso": "alignment.tolerance changed"}
    edit(file, release="0.1.0")
    assert causes() == causes({"datasets.iso.alignment.tolerance": 0.5}) == {}
    for key, value in (("tolerance", 1.0), ("method", "shift")):
        assert list(causes({f"datasets.iso.alignment.{key}": value})) == ["register/iso"]


def test_changed_files_concern_the_jobs_that_read_them(copied_project):
    tifffile.imwrite("a.tif", 255 - tifffile.imread("a.tif"), photometric="minisblack")
    save_mask("iso", columns=80)
    Path("denoiser.pth").write_bytes(b"other weights")
    edit(Path("gap-filler/model.json"), revision=1)
    expected = {
        "acquire/a": "a.tif changed",
        **dict.fromkeys(("import_weights/m", "import_weights/n"), "weights changed"),
        "patches/own": "iso.tissue_mask changed",
        "plan/thin/with-n": "tissue_mask changed",
    }
    assert causes() == expected
    shutil.rmtree(layout.receipts(RESULTS))
    assert causes() == expected


def test_moved_mask_changes_nothing(copied_project):
    Path("a-mask.tif").rename("moved.tif")
    assert causes({"datasets.a.tissue_mask": "moved.tif"}) == {}


@pytest.mark.parametrize(
    ("store", "job", "later"),
    [
        ("acquired/iso.ome.zarr", "acquire/iso", "train/own"),
        ("registered/thin.ome.zarr", "register/thin", "evaluate/thin/m"),
        ("restored/a/m/restored.ome.zarr", "pyramid/a/m", "export_result/a/m"),
    ],
)
def test_result_that_was_replaced_by_hand_is_noticed(copied_project, store, job, later):
    file = RESULTS / store / "zarr.json"
    metadata = json.loads(file.read_bytes())
    metadata["attributes"]["emdiffuse"]["made"] = stage_provenance("raw", "new", {}).as_json()
    edit(file, **metadata)
    assert causes() == {job: f"{file} was replaced"} and later in judge().due([later])


def test_run_that_stopped_after_a_job_continues_with_the_later_ones(copied_project):
    edit(receipt_file(RESULTS, "pyramid/a/m"), token="new")
    assert list(judge().due(FINISHED)) == ["export_result/a/m"]


def test_plan_is_made_again_if_a_change_was_stopped_while_it_took_the_store_over(copied_project):
    stored = output("plan a/n").read_bytes()
    plan("a/n", configured({"restorations.a/n.tiling.halo": 40}))
    output("plan a/n").write_bytes(stored)  # the plan is written last
    assert list(judge().due(["pyramid/a/n"])) == ["plan/a/n", "pyramid/a/n"]


def test_quality_of_an_alignment_that_was_stopped_and_undone_gives_way_to_that_of_the_store(copied_project):
    quality = layout.alignment_quality(RESULTS, "iso")
    figure = quality.with_suffix(".png")
    before = quality.read_bytes(), figure.read_bytes()
    begun = {key: value for key, value in json.loads(before[0]).items() if key not in ("made", "registered")}
    write_json(quality, begun)
    write_bytes(figure, before[1] + b"another")
    assert causes().keys() == {"register/iso"}
    with pytest.raises(SystemExit, match="0"):
        run_command(judge().jobs["register/iso"].command)
    assert (quality.read_bytes(), figure.read_bytes()) == before and causes() == {}


def test_lost_files_are_named_and_only_lost_results_reach_later_jobs(copied_project):
    stores = {
        "keep_every/thin": layout.acquired_store(RESULTS, "thin"),
        "register/iso": registered("iso"),
        "split_pairs/pairs": registered("pairs/truth"),
        "patches/own": layout.patches(RESULTS, "own"),
    }
    lost = {name: min(filter(Path.is_file, store.glob("**/c/**/0"))) for name, store in stores.items()}
    for file in lost.values():
        file.unlink()
    cut(model("m") / "model.safetensors")
    due = judge().due(FINISHED)
    assert due.keys() == {*stores, "import_weights/m"} <= set(judge().goals())
    assert all(due[name] == (f"{file} was deleted", "replace") for name, file in lost.items())

    (model("own") / "model.safetensors").unlink()
    output("decide a/linear").unlink()
    assert causes().keys() == {"train/own", "decide/a/linear"}


def test_later_jobs_follow_a_conversion_that_left_no_receipt_before_its_raw_data_were_lost(copied_project):
    edit(receipt_file(RESULTS, "acquire/a"), result="earlier", token="earlier")
    edit(receipt_file(RESULTS, "register/a"), inputs={"acquire/a": "earlier"})
    Path("a.tif").unlink()
    assert list(judge().due(["register/a"])) == ["register/a"]


def test_model_stays_finished_if_a_mask_is_archived_with_the_raw_data(copied_project):
    Path("iso-mask.tif").unlink()
    assert "patches/own" in causes(), "a misspelt path must not go unnoticed"
    Path("iso.tif").unlink()
    assert causes() == {}


def test_forced_restoration_is_planned_anew_only_if_another_release_planned_it(copied_project, monkeypatch):
    def due(rule):
        return list(Judge(list_jobs(configured(), Path()), {"pyramid/a/n": [rule]}).due(["pyramid/a/n"]))

    assert due("restore") == ["pyramid/a/n"]
    for module in ("restoration.planning.begun", "project.jobs.findings"):
        monkeypatch.setattr(f"emdiffuse.{module}.__version__", "99")
    assert due("restore") == ["decide/a/n", "plan/a/n", "pyramid/a/n"]
    assert due("stitch") == ["pyramid/a/n"]


def test_result_that_the_user_provides_is_never_due_but_is_followed(copied_project):
    def due():
        return list(Judge(list_jobs(configured(), Path()), given={"import_weights/n"}).due(["plan/a/n"]))

    assert due() == []
    edit(model("n") / "model.json", revision=1)
    assert due() == ["decide/a/n", "plan/a/n"]
