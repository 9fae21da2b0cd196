"""Each change makes exactly those jobs out of date that it concerns, and the reason names it."""

import json
import shutil
from contextlib import chdir
from pathlib import Path

import pytest
import tifffile
from every_rule import (
    configured,
    job,
    model,
    output,
    plan,
    registered,
    save_mask,
)
from restoring import cut

from emdiffuse.config import layout
from emdiffuse.config.layout import RESULTS
from emdiffuse.evaluation.metrics import MEASURES
from emdiffuse.evaluation.provenance import evaluation_provenance
from emdiffuse.evaluation.report.excerpts import copy_store_metadata
from emdiffuse.models.description import PUBLISHED_SCHEDULE
from emdiffuse.project.rules import IncompleteStoreReason
from emdiffuse.project.running.staleness import StalenessChecker, describe_difference
from emdiffuse.registration.provenance import registration_provenance
from emdiffuse.stores.provenance import read_provenance, stage_provenance
from emdiffuse.stores.volume import store_kind

JOBS = [
    *("acquire a", "acquire iso", "acquire pairs", "keep_every thin", "degrade noisy"),
    *("register a", "register iso", "register thin", "register noisy", "register pairs", "split_pairs pairs"),
    *("import_weights m", "import_weights n", "import_weights linear", "patches own", "train own"),
    *("decide a/linear", "calibrate a/m"),
    *("plan thin/m", "plan a/m", "plan a/n", "plan a/after-n", "plan thin/with-n", "plan a/linear"),
    *("plan pairs/n", "restore a/m", "stitch a/m", "pyramid a/m", "pyramid a/n", "pyramid thin/m"),
    *("export_result a/m", "baselines thin", "baselines pairs", "evaluate thin/m", "check thin/with-n"),
]
UNREADABLE = "an input is missing, or a record is unreadable"


def reasons(changes=None, jobs=JOBS, notify=pytest.fail):
    """Return the reason of each job that is out of date."""
    checker = StalenessChecker(configured(changes), Path(), notify)
    found = {}
    for name in jobs:
        judged = job(name)
        found[name] = checker.reason(judged.rule, judged.wildcards, [Path(file) for file in judged.outputs])
    return {name: reason for name, reason in found.items() if reason is not None}


def edit(file, **changes):
    file.write_text(json.dumps(json.loads(file.read_bytes()) | changes), encoding="utf-8")


def delete_intermediate_stores():
    for store in [*RESULTS.glob("acquired/*.zarr"), *RESULTS.glob("registered/**/*.ome.zarr")]:
        shutil.rmtree(store)
    shutil.rmtree(RESULTS / "patches")


def test_difference_names_the_first_four_settings():
    def difference(before, after):
        recorded, expected = (stage_provenance("plan", "a", settings) for settings in (before, after))
        return describe_difference(recorded, expected, str.upper)

    assert difference({"a": 1}, {"a": 1}) is None
    assert difference({"a": 1, "b": {"c": 1, "d": 2}}, {"a": 1, "b": {"c": 1, "d": 3}}) == "B.D changed"
    assert difference({"a": {"c": 1}, "b": 1}, {"a": None, "e": {"c": 1}}) == "A, B, E changed"
    assert difference({}, dict.fromkeys("abcd", 1)) == "A, B, C, D changed"
    assert difference({}, dict.fromkeys("abcde", 1)) == "A, B, C, D and more changed"


def test_difference_names_the_first_new_input():
    a, b, c, d = (stage_provenance("raw", name, {"sha256": name}) for name in "abcd")

    def difference(*inputs):
        return describe_difference(
            stage_provenance("x", "", {}, a, b), stage_provenance("x", "", {}, *inputs)
        )

    assert difference(a, c, d) == "its input c changed"
    assert difference(a) == difference(b, a) == "its inputs changed"


def test_finished_project_is_up_to_date_also_without_its_intermediate_stores(copied_project):
    assert reasons(jobs=[*JOBS, "report"]) == {}
    delete_intermediate_stores()
    assert reasons(jobs=[*JOBS, "report"]) == {}
    assert reasons({"datasets.a.invert": True, "models.own.patches.size": 64}) == {
        "acquire a": "invert changed",
        "patches own": "patches.size changed",
    }


CHANGED_KEYS = {
    "datasets.a.slice_thickness": (1.0, {"acquire a": "slice_thickness changed"}),
    "datasets.a.without": ([1], {"acquire a": "without changed"}),
    "datasets.thin.keep_every.factor": (2, {"keep_every thin": "keep_every.factor changed"}),
    "datasets.thin.keep_every.thickness": (1.0, {"keep_every thin": "keep_every.thickness changed"}),
    "datasets.noisy.degrade.seed": (1, {"degrade noisy": "degrade.seed changed"}),
    "datasets.iso.alignment.tolerance": (3.0, {"register iso": "alignment.tolerance changed"}),
    "datasets.pairs.alignment.tolerance": (
        3.0,
        dict.fromkeys(("register pairs", "split_pairs pairs"), "alignment.tolerance changed"),
    ),
    "models.m.task": ("vemdiffuse-a", {"import_weights m": "task changed"}),
    "models.m.weights": ("linear", {"import_weights m": "weights changed"}),
    "models.own.training.seed": (7, {"train own": "training.seed changed"}),
    "models.own.training.extra_steps": ([5], {"train own": "extra_steps changed"}),
    "restorations.a/linear.sampler.even": (True, {"decide a/linear": "sampler.even changed"}),
    "restorations.a/m.tiling.halo": (40, {"plan a/m": "tiling.halo changed"}),
    "restorations.a/m.calibration.alpha": (0.2, {"calibrate a/m": "calibration.alpha changed"}),
    "restorations.thin/m.reliable": (
        0.5,
        dict.fromkeys(("plan thin/m", "evaluate thin/m"), "reliable changed"),
    ),
    "restorations.thin/with-n.sampler.seed": (
        1,
        dict.fromkeys(("plan thin/with-n", "check thin/with-n"), "sampler.seed changed"),
    ),
    "export": ("mrc", {"export_result a/m": "export changed"}),
    "lpips": (
        "torchvision",
        dict.fromkeys(("baselines thin", "baselines pairs"), "its input torchvision changed"),
    ),
}


@pytest.mark.parametrize("key", CHANGED_KEYS)
def test_changed_key_is_named_by_the_jobs_that_read_it(original_project, key):
    value, expected = CHANGED_KEYS[key]
    with chdir(original_project):
        assert reasons({key: value}, expected) == expected


def test_changed_keys_concern_no_other_jobs(original_project):
    changes = {key: value for key, (value, _) in CHANGED_KEYS.items()}
    readers = {name for _, expected in CHANGED_KEYS.values() for name in expected}
    with chdir(original_project):
        assert reasons(changes).keys() == readers


def test_report_follows_the_configuration_and_the_results(copied_project):
    outdated = {"report": "the configuration or the results changed"}
    assert reasons({"title": "other"}, ["report"]) == outdated
    output("evaluate thin/m").unlink()
    assert reasons(jobs=["report"]) == outdated


def test_plan_follows_its_calibration(copied_project):
    def reason(changes=None):
        return reasons(changes, ["plan a/m"]).get("plan a/m")

    removed = {"restorations.a/m.calibration": None}
    assert reason(removed) == "its steps have yet to be decided"
    edit(output("calibrate a/m"), made=stage_provenance("calibrate", "thin", {}).as_json())
    assert reason() == "calibration changed"
    plan("a/m", configured(removed))
    assert reason(removed) is None and reason()


def test_changed_files_concern_the_jobs_that_read_them(copied_project):
    tifffile.imwrite("a.tif", 255 - tifffile.imread("a.tif"), photometric="minisblack")
    save_mask("iso", columns=80)
    Path("denoiser.pth").write_bytes(b"other weights")
    edit(Path("gap-filler/model.json"), revision=1)
    assert reasons() == {
        "acquire a": "a.tif changed",
        "import_weights m": "weights changed",
        "import_weights n": "weights changed",
        "patches own": "its input noisy changed",
        "plan thin/with-n": "its input iso-mask.tif changed",
        "check thin/with-n": "its input thin changed",
    }


def test_new_models_concern_the_jobs_that_use_them(copied_project):
    for name in ("n", "linear"):
        edit(model(name) / "model.json", revision=1)
    found = reasons(jobs=[name for name in JOBS if "import" not in name])
    assert found == {
        "decide a/linear": "its input linear changed",
        **dict.fromkeys(("plan a/n", "plan pairs/n"), "its input emdiffuse-n changed"),
        **dict.fromkeys(("plan a/after-n", "plan a/linear"), "its input linear changed"),
        **dict.fromkeys(("plan thin/with-n", "check thin/with-n"), "its input linear changed"),
    }


def replace_provenance(store):
    """Make a store look as if its job had run again on other data."""
    metadata = json.loads((store / "zarr.json").read_bytes())
    metadata["attributes"]["emdiffuse"]["made"] = stage_provenance("raw", "new", {}).as_json()
    edit(store / "zarr.json", **metadata)


READERS = {
    "acquired/iso.ome.zarr": ["acquire iso", "keep_every thin", "degrade noisy", "register iso"],
    "registered/iso.ome.zarr": ["register iso", "calibrate a/m", "baselines thin"],
    "registered/thin.ome.zarr": [
        *("register thin", "calibrate a/m", "plan thin/m", "plan thin/with-n"),
        *("baselines thin", "check thin/with-n"),
    ],
    "patches/own.zarr": ["patches own", "train own"],
    "restored/thin/m/restored.ome.zarr": ["calibrate a/m", "pyramid thin/m", "evaluate thin/m"],
    "restored/a/n/restored.ome.zarr": ["plan a/after-n", "pyramid a/n"],
    "restored/a/m/restored.ome.zarr": ["pyramid a/m", "export_result a/m"],
}


def test_run_that_stopped_after_a_new_store_continues_with_its_readers(copied_project):
    for store, readers in READERS.items():
        file = RESULTS / store / "zarr.json"
        original = file.read_bytes()
        replace_provenance(RESULTS / store)
        assert list(reasons()) == readers, store
        file.write_bytes(original)


def test_evaluation_follows_its_baselines_and_a_threshold_only_if_it_has_one(copied_project):
    recorded = read_provenance(output("evaluate thin/m"))
    without = evaluation_provenance(recorded.settings, None, *recorded.inputs)
    edit(output("evaluate thin/m"), made=without.as_json())
    assert reasons({"restorations.thin/m.reliable": 0.5}, ["evaluate thin/m"]) == {}
    edit(output("baselines thin"), made=stage_provenance("baselines", "new", {}).as_json())
    assert reasons(jobs=["evaluate thin/m"]) == {"evaluate thin/m": "its input new changed"}


def test_baselines_are_renewed_for_a_new_method_or_metric_while_their_data_exist(copied_project, monkeypatch):
    def reason(methods, measures, **options):
        settings = {"methods": ["input", "gaussian", "nlm", *methods], "measures": measures}
        edit(file, made=stage_provenance("baselines", "", settings, *inputs).as_json())
        checker = StalenessChecker(configured(None), Path(), pytest.fail, **options)
        return checker.reason("baselines", job("baselines pairs").wildcards, [file])

    file = output("baselines pairs")
    inputs = read_provenance(file).inputs
    monkeypatch.setattr("emdiffuse.evaluation.methods.find_spec", lambda name: name == "bm3d")
    assert reason(["bm3d", "uninstalled"], [*MEASURES, "retired"]) is None
    assert reason(["bm3d"], [name for name in MEASURES if name != "ssim"]) == "ssim can now be measured"
    assert reason([], list(MEASURES)) == "bm3d can now be measured"
    assert reason([], list(MEASURES), deploys_software=True) is None
    delete_intermediate_stores()
    assert reason([], list(MEASURES)) is None


def test_markers_count_only_for_their_own_plan(copied_project):
    jobs = ["restore a/m", "stitch a/m"]
    outdated = dict.fromkeys(jobs, "its plan changed")
    markers = {output(name): output(name).read_bytes() for name in jobs}
    finished = output("pyramid a/m").read_bytes()
    output("pyramid a/m").unlink()
    assert reasons(jobs=jobs) == {}

    other = configured({"restorations.a/m.sampler.seed": 1})
    plan("a/m", other)
    assert reasons(jobs=jobs) == {}, "markers that do not exist are not out of date"
    for marker, content in markers.items():
        marker.write_bytes(content)
    assert reasons(jobs=jobs) == outdated
    output("pyramid a/m").write_bytes(finished)
    assert reasons(jobs=jobs) == outdated, "the result of another plan is no excuse"

    for name in ("restore thin/m", "stitch thin/m"):
        output(name).write_text("of another plan", encoding="utf-8")
        assert reasons(jobs=[name]) == {}, "the result is finished"


def test_result_is_finished_again_for_another_name_or_threshold(copied_project):
    renamed = {
        "models.renamed": {"task": "emdiffuse-n", "weights": "denoiser.pth"},
        "restorations.pairs/n": {"model": "renamed", "name": "n"},
    }
    shutil.copytree(model("n"), model("renamed"))
    assert reasons(renamed, ["plan pairs/n"]) == {"plan pairs/n": "it was renamed"}

    file = output("pyramid thin/m")
    original = file.read_bytes()
    for change in ({"dataset": "other"}, {"model": "other"}, {"reliability": {"threshold": 0.5}}):
        metadata = json.loads(original)
        metadata["attributes"]["emdiffuse"] |= change
        edit(file, **metadata)
        assert reasons(jobs=["pyramid thin/m"]) == {"pyramid thin/m": "its plan changed"}


def test_lost_files_are_named(copied_project):
    stores = {
        "keep_every thin": layout.acquired_store(RESULTS, "thin"),
        "degrade noisy": layout.acquired_store(RESULTS, "noisy"),
        "register iso": registered("iso"),
        "split_pairs pairs": registered("pairs/truth"),
        "patches own": layout.patches(RESULTS, "own"),
    }
    lost = {name: min(filter(Path.is_file, store.glob("**/c/**/0"))) for name, store in stores.items()}
    for file in lost.values():
        file.unlink()
    shutil.rmtree(layout.restored_store(RESULTS, "pairs", "n"))
    (model("own") / "model.safetensors").unlink()
    output("decide a/linear").unlink()
    found = reasons()
    assert found == {
        **{name: f"{file} was deleted" for name, file in lost.items()},
        "plan pairs/n": f"{layout.restored_store(RESULTS, 'pairs', 'n')} was deleted",
        "train own": f"{model('own') / 'model.safetensors'} was deleted",
        "plan a/linear": "its steps have yet to be decided",
    }
    assert {name for name in found if isinstance(found[name], IncompleteStoreReason)} == set(stores)

    weights = model("m") / "model.safetensors"
    cut(weights)
    assert reasons(jobs=["import_weights m"]) == {"import_weights m": f"{weights} is cut short"}


def test_parts_of_a_job_are_judged_like_the_job_if_their_markers_exist(copied_project):
    parts = ["convert a", "displacements a", "align a"]
    changes = {"datasets.a.invert": True, "datasets.a.alignment.tolerance": 3.0}
    assert reasons(changes, parts) == {}
    for name in parts:
        output(name).touch()
    assert reasons(jobs=parts) == {}
    assert reasons(changes, parts) == {
        "convert a": "invert changed",
        **dict.fromkeys(parts[1:], "alignment.tolerance changed"),
    }
    layout.alignment_quality(RESULTS, "a").unlink()
    assert reasons(jobs=[*parts, "register a"]) == {
        **dict.fromkeys(parts[1:], "it is unfinished"),
        "register a": UNREADABLE,
    }


def test_deleted_origin_is_known_from_the_copy_of_its_metadata(copied_project):
    copy_store_metadata(configured(), RESULTS)
    shutil.rmtree(layout.acquired_store(RESULTS, "iso"))
    layout.alignment_quality(RESULTS, "iso").unlink()
    assert reasons(jobs=["keep_every thin"]) == {}
    shutil.rmtree(RESULTS / "excerpts")
    assert reasons(jobs=["keep_every thin"]) == {"keep_every thin": UNREADABLE}


def test_model_stays_finished_if_a_mask_is_archived_with_the_raw_data(copied_project):
    messages = []
    Path("iso-mask.tif").unlink()
    assert reasons(jobs=["patches own"]) == {"patches own": UNREADABLE}
    Path("iso.tif").unlink()
    assert reasons(jobs=["patches own", "patches own"], notify=messages.append) == {}
    assert messages == ["datasets.noisy: its results cannot change until 'iso-mask.tif' is back"]


@pytest.mark.parametrize(
    ("dataset", "method"), [("a", "warp"), ("iso", "warp"), ("pairs", "warp"), ("pairs", "auto")]
)
def test_alignment_is_expected_as_its_job_records_it(copied_project, dataset, method):
    changes = {f"datasets.{dataset}.alignment.method": method}
    jobs = [f"register {dataset}"]
    assert list(reasons(changes, jobs)) == jobs
    store = layout.acquired_store(RESULTS, dataset)
    made = registration_provenance(store_kind(store), store, configured(changes).alignment(dataset))
    edit(layout.alignment_quality(RESULTS, dataset), made=made.as_json())
    assert reasons(changes, jobs) == {}
    shutil.rmtree(store)
    assert reasons(changes, jobs) == {}


def test_result_that_showed_imported_weights_another_range_stays(copied_project):
    edit(model("n") / "model.json", objective={"prediction": "epsilon", "schedule": dict(PUBLISHED_SCHEDULE)})
    assert reasons(jobs=["plan a/n"]) == {}
