"""When the model in a folder still counts as the result of the requested training."""

import pytest
from learning import tiny_model

from emdiffuse.patches.provenance import patches_provenance
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.training.provenance import (
    expected_provenance,
    has_unfinished_state,
    record_settings,
    training_provenance,
)

PATCHES = patches_provenance(tiny_model(), ())
LIMITS = {"steps": 4, "minutes": 2, "patience": 3, "extra_steps": [5]}


def settings(**training):
    return tiny_model(training=LIMITS | training)


def provenance(**training):
    return training_provenance(settings(**training), "m", PATCHES)


def write_finished(folder, made):
    write_json(folder / "model.json", {"made": made.as_json()})


@pytest.mark.each_value_once
@pytest.mark.parametrize("folder", ["best", ".best.kept"])
@pytest.mark.parametrize(
    ("requested", "stands"),
    [
        ({}, True),
        ({"steps": 3, "minutes": 1, "patience": 2, "extra_steps": [4]}, True),
        ({"extra_steps": []}, True),
        ({"steps": 5, "minutes": 1}, False),
        ({"minutes": 2.5}, False),
        ({"minutes": None}, False),
        ({"patience": None}, False),
        ({"extra_steps": [6]}, False),
        ({"extra_steps": [1, 1]}, False),
        ({"seed": 1}, False),
    ],
)
def test_finished_model_stands_unless_a_limit_is_raised_or_a_setting_changes(
    tmp_path, folder, requested, stands
):
    write_finished(tmp_path / folder, provenance())
    expected = expected_provenance(settings(**requested), "renamed", PATCHES, tmp_path)
    assert expected == (provenance() if stands else provenance(**requested)).but(name="renamed")


@pytest.mark.parametrize(
    ("begun", "is_marked", "is_continued"),
    [({"steps": 9}, True, True), ({"steps": 9}, False, False), ({"seed": 1}, True, False)],
)
def test_finished_model_is_outdated_once_its_training_has_continued(tmp_path, begun, is_marked, is_continued):
    write_finished(tmp_path / "best", provenance())
    record_settings(tmp_path / "run", provenance(**begun))
    if is_marked:
        (tmp_path / "run/unfinished").touch()
    assert has_unfinished_state(tmp_path, provenance()) == is_continued
    expected = expected_provenance(settings(steps=3), "m", PATCHES, tmp_path)
    assert expected == provenance(steps=3 if is_continued else 4)


def test_shares_of_examples_are_recorded_in_the_order_of_the_datasets():
    examples = {"recorded": {"b": 2}, "simulated": {"b": 1, "a": 3}, "teacher": "emdiffuse-n@10"}
    made = training_provenance(tiny_model(datasets=["a", "b"], examples=examples), "m", PATCHES)
    recorded = made.settings["examples"]
    assert (recorded["recorded"], recorded["simulated"]) == ([0, 2], [3, 1])
    assert recorded["teacher"] == "emdiffuse-n@10"


def test_rounds_are_recorded_apart_and_the_interval_of_saving_not_at_all():
    made = provenance(checkpoint_minutes=7, extra_steps=[5, 2])
    assert made.settings["extra_steps"] == [5, 2] and made.settings["training"]["steps"] == 4
    assert not {"extra_steps", "checkpoint_minutes", "init_from"} & made.settings["training"].keys()
    assert "extra_steps" not in provenance(extra_steps=[]).settings
