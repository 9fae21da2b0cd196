"""Work without receipts is adopted, and a training that began without today's defaults keeps its own."""

import shutil
from pathlib import Path

import direct_project
import pytest

from emdiffuse.config import layout, validate
from emdiffuse.config.shipped import model_folder
from emdiffuse.decision.record import read_decision
from emdiffuse.models.description import model_provenance
from emdiffuse.models.importing import import_model
from emdiffuse.project.completion import complete_config
from emdiffuse.project.jobs.judging import Judge
from emdiffuse.project.jobs.listing import list_jobs
from emdiffuse.stores.provenance import stage_provenance
from emdiffuse.training.provenance import expected_provenance, record_settings, training_provenance

EXPERIMENT = Path("experiments/mine")
DECISION = layout.decision(layout.RESULTS, "a", "m")
PATCHES = stage_provenance("patches", "scans", {})
TRAINING = {
    "datasets": {"scans": {"pairs": "scans"}},
    "models": {"mine": {"task": "emdiffuse-n", "datasets": ["scans"]}},
}


@pytest.fixture(autouse=True)
def _empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_copy_of_the_pretrained_model_stands_for_it():
    copy = layout.model(Path(), "emdiffuse-n")
    import_model("emdiffuse-n", "emdiffuse-n", copy)
    link = model_provenance(copy)
    assert link.hash != model_provenance(model_folder("emdiffuse-n")).hash
    model = complete_config(validate(TRAINING, require_raw=False)).models["mine"]
    record_settings(EXPERIMENT / "run", training_provenance(model, "mine", PATCHES, start=link))
    assert expected_provenance(model, "mine", PATCHES, EXPERIMENT).inputs[1].hash == link.hash


@pytest.fixture
def earlier(monkeypatch):
    """A finished project without receipts or a decision, and a function that judges it in a later release."""
    direct_project.save(*range(4))
    direct_project.run(invert=True)
    DECISION.unlink()
    for module in ("project.jobs.adoption", "project.jobs.receipts", "restoration.planning.begun"):
        monkeypatch.setattr(f"emdiffuse.{module}.__version__", "99")

    def judge(check=None, **keys):
        values = direct_project.settings(**keys) | {"check": check}
        values["models"]["m"]["weights"] = str(model_folder("linear"))
        return Judge(list_jobs(complete_config(validate(values)), Path()))

    return judge


def stages_due(judge):
    return [name.partition("/")[0] for name in judge.due(goal for goal in judge.goals() if goal != "report")]


def test_finished_work_stays_unless_a_written_key_or_the_data_differ(earlier):
    assert stages_due(earlier(invert=True)) == []
    assert "acquire" in stages_due(earlier()), "no release inverted by default, so that key was removed"
    assert stages_due(earlier(invert=False))[:4] == ["acquire", "register", "decide", "plan"]
    assert "check" in stages_due(earlier(check=True))
    direct_project.save(4)
    assert "acquire" in stages_due(earlier(invert=True))


def test_adoption_leaves_out_what_was_edited_so_that_the_edit_can_be_undone(earlier):
    assert earlier(invert=False).save_adopted()
    assert stages_due(earlier(invert=True)) == []
    earlier(invert=True).save_adopted()
    assert not earlier(invert=True).save_adopted() and read_decision(DECISION).model == "m"
    assert "acquire" in stages_due(earlier()), "from now on, a removed key counts"


def test_run_that_stopped_after_a_new_conversion_goes_on_with_the_alignment(earlier):
    direct_project.save(4)
    direct_project.convert(invert=True)
    assert stages_due(earlier(invert=True))[:1] == ["register"]


def test_deleted_stores_are_known_from_later_records(earlier):
    for store in (direct_project.ACQUIRED, direct_project.REGISTERED):
        shutil.rmtree(store)
    assert stages_due(earlier(invert=True)) == []
    assert "acquire" in stages_due(earlier(invert=False))
