"""A wrong key does not hide the wrong names and paths of the same file."""

import pytest

from emdiffuse.config import validate
from emdiffuse.runtime.errors import ConfigError, error_sentences


def wrong_keys(values):
    with pytest.raises(ConfigError) as raised:
        validate(values, "config.yaml")
    return sorted(sentence.split(": ")[1] for sentence in error_sentences(raised.value))


@pytest.mark.parametrize("unknown", [{}, {"strength": 0.5}])
def test_keys_names_and_paths_are_shown_together_and_once(unknown):
    values = {
        "datasets": {"liver": {"source": "no.tif", **unknown}, "dwell": {"pairs": "nowhere"}},
        "models": {
            "mine": {"task": "emdiffuse-n", "datasets": ["dwel"]},
            "lent": {"task": "emdiffuse-n", "weights": "lost"},
        },
        "restorations": [{"dataset": "liver", "denoiser": "mien"}, {"dataset": "lung"}],
    }
    assert wrong_keys(values) == [
        "datasets.dwell.pairs.folder",
        "datasets.liver.source",
        *["datasets.liver.strength"] * len(unknown),
        "models.lent.weights",
        "models.mine.datasets",
        "restorations.0.denoiser",
        "restorations.1.dataset",
    ]


def test_invalid_entry_causes_no_errors_in_those_that_name_it():
    values = {
        "datasets": {"liver": {"sorce": "no.tif"}},
        "models": {
            "first": {"task": "none"},
            "mine": {"task": "emdiffuse-n", "datasets": ["liver"], "training": {"init_from": "first"}},
        },
        "restorations": [{"dataset": "liver", "model": "vemdiffuse", "denoiser": "first"}],
    }
    assert wrong_keys(values) == ["datasets.liver.sorce", "models.first.task"]
