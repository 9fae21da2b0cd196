"""What sets variants apart, and the models and jobs that the report lists."""

from reporting import CONFIG

from emdiffuse.config import Config
from emdiffuse.config.settings import parse
from emdiffuse.evaluation.report import settings

PROJECT = parse(Config, CONFIG)


def test_settings_are_flattened_without_long_lists():
    values = {"none": [], "few": [1, 2], "many": [1] * 50, "mixed": [1, [2]], "text": "", "a": {"b": True}}
    assert settings.flatten_settings(values) == {"few": "1, 2", "a.b": "yes"}


def test_variants_are_described_by_the_settings_that_differ():
    plain = {"dataset": "thin", "model": "net", "sampler": {"steps": 4}}
    gentle = plain | {"name": "gentle", "sampler": {"steps": 4, "strength": 0.5}}
    config = parse(Config, CONFIG | {"restorations": [plain, gentle]})
    assert settings.describe_differences(config, config.restorations) == ["strength: 1", "strength: 0.5"]
    assert settings.describe_differences(config, config.restorations[:1]) == [""]


def test_jobs_are_about_datasets_models_restorations_and_baselines():
    assert settings.job_subjects(PROJECT) == {
        "train",
        "whole",
        "thin",
        "net",
        "thin-net",
        "thin-gaps-of-whole",
    }
