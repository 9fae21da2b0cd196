"""The settings and the jobs that the report lists."""

from reporting import CALIBRATED, CONFIG

from emdiffuse.config import Config
from emdiffuse.config.settings import parse
from emdiffuse.evaluation.report import settings

PROJECT = parse(Config, CONFIG)
IMAGES = parse(Config, CALIBRATED)


def test_settings_omit_long_lists_and_the_names_in_their_heading():
    values = {"none": [], "one": [1], "few": [1, 2], "many": [1] * 50, "mixed": [1, [2]], "text": ""}
    assert settings.flatten_settings(values) == {"one": "1", "few": "1, 2"}
    model, restoration = settings.settings_groups(IMAGES, IMAGES.restorations[:1])
    assert (model["values"]["datasets"], restoration["values"]["truth"]) == ("pairs", "clean")
    assert restoration["name"] == "Restoration of noisy by net (trained here)"
    assert not {"dataset", "model"} & restoration["values"].keys()


def test_jobs_are_about_datasets_models_restorations_and_baselines():
    assert settings.job_subjects(PROJECT) == {
        "train",
        "whole",
        "thin",
        "net",
        "thin-net",
        "thin-gaps-of-whole",
    }
