"""A training says beforehand how long it takes, and the published recipe whether the data suffice."""

import re

import pytest

from emdiffuse.config import Model
from emdiffuse.training.expectations import log_expectations


@pytest.fixture(autouse=True)
def _all_messages(caplog):
    caplog.set_level("INFO", "emdiffuse")


@pytest.mark.parametrize(("fields", "is_too_few"), [(4, True), (500, False)])
def test_published_recipe_states_its_days_and_doubts_few_data(fields, is_too_few, caplog):
    model = Model(task="emdiffuse-n", datasets=["a"], recipe="published")
    log_expectations("paper", model, fields, fields * 1024**2)
    assert float(re.search(r"(\S+) days on one", caplog.text)[1]) > 1
    assert ("far too few" in caplog.text) == is_too_few


def test_fine_tuning_states_its_minutes(caplog):
    log_expectations("mine", Model(task="emdiffuse-n", datasets=["a"], training={"minutes": 7}), 2, 10**5)
    assert "7 minutes" in caplog.text and "few fields" in caplog.text
