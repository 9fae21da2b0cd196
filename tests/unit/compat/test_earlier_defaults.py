"""Work of earlier releases keeps their defaults while it is up to date, and new work gets those of today."""

from pathlib import Path

import direct_project
import pytest

from emdiffuse.cli import stages
from emdiffuse.compat import earlier_defaults
from emdiffuse.config import layout, validate
from emdiffuse.config.shipped import model_folder
from emdiffuse.models.description import model_provenance
from emdiffuse.models.importing import import_model
from emdiffuse.project.completion import KeptWork, complete_config
from emdiffuse.stores.provenance import stage_provenance
from emdiffuse.training.provenance import expected_provenance, record_settings, training_provenance
from emdiffuse.version import __version__

EXPERIMENT = Path("experiments/mine")
PATCHES = stage_provenance("patches", "scans", {})


@pytest.fixture(autouse=True)
def _empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def completed(values, forced=()):
    config = validate(values, require_raw=False)
    return earlier_defaults.complete_project(config, "config", Path(), lambda rules, _: {*rules} & {*forced})


def training(**keys):
    model = {"task": "emdiffuse-n", "datasets": ["scans"], "training": {"steps": 50, **keys}}
    return {"datasets": {"scans": {"pairs": "scans"}}, "models": {"mine": model}}


def begin(model, start=None):
    record_settings(EXPERIMENT / "run", training_provenance(model, "mine", PATCHES, start=start))


@pytest.mark.parametrize(
    ("keys", "forced", "is_kept"),
    [
        ({}, (), True),
        ({"steps": 90}, (), True),
        ({}, ["restore"], True),
        ({}, ["train"], False),
        ({"seed": 1}, (), False),
        ({"init_from": "emdiffuse-n"}, (), False),
    ],
)
def test_training_from_scratch_continues_until_it_must_begin_again(keys, forced, is_kept):
    begin(validate(training(), require_raw=False).models["mine"])
    project = completed(training(**keys), forced)
    settings = project.models["mine"].training
    assert (settings.init_from, settings.optimizer) == (
        (None, "adamw") if is_kept else ("emdiffuse-n", "muon")
    )
    assert project.datasets["scans"].alignment.equal_brightness != is_kept


def test_removing_the_start_from_scratch_takes_effect():
    begin(completed(training(init_from=None)).models["mine"])
    assert completed(training()).models["mine"].training.init_from == "emdiffuse-n"


def test_copy_of_the_pretrained_model_stands_for_it():
    copy = layout.model(Path(), "emdiffuse-n")
    import_model("emdiffuse-n", "emdiffuse-n", copy)
    link = model_provenance(copy)
    assert link.hash != model_provenance(model_folder("emdiffuse-n")).hash
    model = completed(training()).models["mine"]
    begin(model, link)
    assert expected_provenance(model, "mine", PATCHES, EXPERIMENT).inputs[1].hash == link.hash


@pytest.mark.slow
def test_result_whose_volume_was_taken_for_images_stays_until_it_is_forced(monkeypatch):
    values = {"datasets": {"a": {"source": "stack", "voxel_size": "10,10,10", "images": False}}}
    earlier = complete_config(validate(values, require_raw=False), kept=KeptWork(results={"a/restorer"}))
    monkeypatch.setattr(direct_project, "configured", lambda: earlier)
    direct_project.save(*range(4))
    direct_project.convert()
    store = direct_project.REGISTERED
    quality = direct_project.QUALITY
    stages.register(
        direct_project.ACQUIRED,
        store,
        quality,
        quality.with_suffix(".png"),
        earlier.alignment("a").canonical(),
    )
    (item,) = earlier.restorations
    model = layout.model(Path(), item.model)
    import_model("emdiffuse-n", "emdiffuse-n", model)
    decision = layout.decision(layout.RESULTS, "a", item.label)
    plan = layout.plan(layout.RESULTS, "a", item.label)
    stages.decide(store, Path(), decision, earlier.request_of(item).canonical())
    stages.plan(store, model, plan, item.canonical(), decision=decision)
    for stage in (stages.restore, stages.stitch, stages.pyramid):
        stage(plan)

    monkeypatch.setattr(earlier_defaults, "EARLIER_VERSIONS", (__version__,))
    assert completed(values).datasets["a"].images
    assert not completed(values, ["restore"]).datasets["a"].images


def test_result_without_a_decision_stays_until_it_must_be_made_again(monkeypatch):
    kept = KeptWork(results=frozenset({"a/m"}), undecided=frozenset({"a/m"}))
    direct_project.save(*range(4))
    earlier = complete_config(validate(direct_project.settings()), kept=kept)
    monkeypatch.setattr(direct_project, "configured", lambda: earlier)
    direct_project.run()

    def is_decided(forced=(), **keys):
        project = completed(direct_project.settings(**keys), forced)
        return project.is_decided(project.restorations[0])

    assert is_decided(), "this release makes no such result"
    monkeypatch.setattr(earlier_defaults, "EARLIER_VERSIONS", (__version__,))
    assert not is_decided()
    assert is_decided(["restore"]) and is_decided(invert=True)
    direct_project.save(4)
    assert is_decided()
