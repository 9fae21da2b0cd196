"""Choose the model for the specimens of a restoration that names a trained one.

A difference between two models can pass for one between specimens. So the training alone decides, and a model
that has not won there gives way to the pretrained one, its *fallback*. A specimen can refuse a winner, but it
never gets another model.
"""

from pathlib import Path

from emdiffuse.config import Sampler
from emdiffuse.config.shipped import model_ref, shipped_model_for
from emdiffuse.decision.record import ModelChoice, Verdict
from emdiffuse.models.description import NO_CLEAR_WIN, read_description
from emdiffuse.models.importing import have_same_weights
from emdiffuse.models.specs import UNCERTAINTY_PREFIX
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.files.records import json_or_empty


def verdict_of_training(trained: Path, fallback: Path, sampler: Sampler) -> Verdict:
    """Return whether the model in a folder is to be used, without a look at any specimen."""
    if have_same_weights(trained, fallback, UNCERTAINTY_PREFIX):
        if sampler.uncertainty and not have_same_weights(trained, fallback):
            return Verdict(True, "it has learned its own uncertainty")
        return Verdict(False, "training brought no gain, so the two have the same weights")
    is_unclear = json_or_empty(trained / "metrics.json").get("verdict", "").startswith(NO_CLEAR_WIN)
    if is_unclear or read_description(trained).shortfall is not None:
        return Verdict(False, "it did not win on its held-out data")
    return Verdict(True, "it won on its held-out data")


def refusal(specimen: str, choice: ModelChoice, key: str, task: str) -> DataError:
    """Return the error of a specimen on which a model has failed its test; `key` has named that model."""
    pretrained = shipped_model_for(task)
    if choice.fallback != pretrained:  # an entry that is trained has taken this name
        pretrained += f"@{model_ref(pretrained).version}"
    return DataError(
        f"{specimen} refuses the trained model '{choice.trained}' and gets no result, as {choice.reason}; in "
        f"its entry of `restorations`, write `{key}: {pretrained}` to give all specimens the pretrained "
        f"model, or add `overrule_test: true` to use '{choice.trained}' all the same"
    )
