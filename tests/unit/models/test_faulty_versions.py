"""New work with a version of a shipped model that erases or invents detail gets a warning."""

import re

import pytest
import simulated

import emdiffuse
from emdiffuse.compat.model_versions import KNOWN_FAULTS, fault_notices
from emdiffuse.config import json_schema, validate
from emdiffuse.config.shipped import model_folder, newest_version
from emdiffuse.project.completion import complete_config
from emdiffuse.project.notices import startup_notices


@pytest.mark.parametrize("version", KNOWN_FAULTS)
def test_warning_advises_the_newest_version_whether_a_name_or_a_folder_is_given(version):
    name, _ = version.split("@")
    (notice,) = fault_notices(version, str(model_folder(version)))
    assert notice.startswith(version) and f"name {name}@{newest_version(name)} instead" in notice


def test_other_models_get_no_warning():
    assert not fault_notices(None, "vemdiffuse", "vemdiffuse@10", "emdiffuse-n@10", "mine/vemdiffuse@7")


@pytest.mark.parametrize(
    ("model", "options", "faulty"),
    [
        ("vemdiffuse@7", {"factor": 4}, ["vemdiffuse@7"]),
        ("vemdiffuse", {"factor": 4, "denoiser": "emdiffuse-n@2"}, ["emdiffuse-n@2"]),
        ("emdiffuse-r@6", {}, ["emdiffuse-r@6"]),
        ("vemdiffuse", {"factor": 4}, []),
    ],
)
def test_restoration_warns_of_its_named_models(model, options, faulty, caplog):
    emdiffuse.restore(simulated.tissue((5, 48, 48)), model, **options)
    warnings = [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]
    assert [text.split()[0] for text in warnings if "instead" in text] == faulty


def test_project_warns_of_a_faulty_starting_model():
    model = {
        "task": "vemdiffuse-i",
        "datasets": ["a"],
        "factor": 4,
        "training": {"init_from": "vemdiffuse@6"},
    }
    values = {"datasets": {"a": {"source": "a.tif"}}, "models": {"own": model}}
    notices = startup_notices(complete_config(validate(values, require_raw=False)))
    assert sum(notice.startswith("vemdiffuse@6 erases vesicles") for notice in notices) == 1


def test_no_key_gives_a_faulty_version_as_its_example():
    examples = set(re.findall(r"[\w-]+@\d+", str(json_schema())))
    assert examples and examples.isdisjoint(KNOWN_FAULTS)
