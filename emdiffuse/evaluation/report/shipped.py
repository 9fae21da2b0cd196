"""Compare each model that the user trained with the *shipped* (pretrained) model of the same task.

With ground truth, a restoration is paired with the shipped model's restoration of the same dataset, if the
configuration lists one. Without it, the gain comes from the *check*, a test on the data themselves that has
run both models. Validation during training never counts.
"""

from dataclasses import replace
from operator import attrgetter
from pathlib import Path
from typing import Any

import numpy as np

from emdiffuse.config import Config, Restoration
from emdiffuse.config.shipped import SHIPPED_TASKS, shipped_model_for
from emdiffuse.evaluation.evaluate import scores_from_json
from emdiffuse.evaluation.report.captions import strip_version
from emdiffuse.evaluation.report.files import read_evaluation
from emdiffuse.evaluation.tables import summarise_values
from emdiffuse.evaluation.verdict import SHIPPED_MODEL, Gain


def gains_on_test_data(config: Config, results: Path) -> dict[str, dict[str, Gain]]:
    """Return the gain of each trained model over the shipped one, by dataset with a ground truth."""
    gains: dict[str, dict[str, Gain]] = {
        name: {} for name, model in config.models.items() if strip_version(model.weights) not in SHIPPED_TASKS
    }
    for item in config.restorations:
        if item.model in gains and (gain := _gain_on_same_voxels(config, item, results)):
            # A model counts with its best restoration, since a sample always has a lower PSNR than the mean.
            other = gains[item.model].get(item.dataset, gain)
            gains[item.model][item.dataset] = max(gain, other, key=attrgetter("mean"))
    return gains


def gain_over_shipped(
    config: Config, item: Restoration, test_gains: dict[str, Gain], result: dict[str, Any]
) -> Gain:
    """Return the most relevant gain over the shipped model, for a restoration by a trained model.

    The gain against the dataset's own ground truth is preferred, and then that in its check. A gain on other
    test data is used only if the check is inconclusive, and its mean shows no loss in PSNR.

    * test_gains: the model's gains on test data, by dataset.
    * result: the restoration's check, if it has one.
    """
    is_training_data = item.dataset in config.models[item.model].datasets  # which favours the trained model
    test = (
        "a check of the training data, not of test data"
        if is_training_data
        else "a check without ground truth"
    )
    values: dict[str, Any] = result.get("over_shipped") or {"measure": "PSNR", "mean": None}
    values = {**values, "rival": f"{SHIPPED_MODEL} in {test}"}
    checked = Gain(**values)
    if item.dataset in test_gains:
        return test_gains[item.dataset]
    has_lost = checked.measure == "PSNR" and (checked.mean or 0) < 0
    if has_lost or checked.outcome in ("better", "worse"):
        return checked
    return next(iter(gains_naming_datasets(test_gains)), checked)


def gains_naming_datasets(test_gains: dict[str, Gain]) -> list[Gain]:
    """Return the gains of a model, each naming the dataset on which it was measured."""
    return [replace(gain, rival=f"{SHIPPED_MODEL} on {dataset}") for dataset, gain in test_gains.items()]


def shipped_restorations(config: Config, item: Restoration) -> list[Restoration]:
    """Return the restorations of the same dataset by the shipped model of the task."""
    shipped = shipped_model_for(config.models[item.model].task)
    return [
        other
        for other in config.restorations
        if other.dataset == item.dataset and strip_version(config.models[other.model].weights) == shipped
    ]


def _gain_on_same_voxels(config: Config, item: Restoration, results: Path) -> Gain | None:
    """Return the gain over a restoration by the shipped model that was measured on the same voxels."""
    for other in shipped_restorations(config, item):
        if other in config.beside(item):
            trained = read_evaluation(results, item)
            shipped = read_evaluation(results, other)
            # "ground" is a hash that identifies the voxels on which an evaluation was measured.
            if trained and shipped and trained.get("ground") and trained["ground"] == shipped.get("ground"):
                return paired_gain(trained, shipped)
    return None


def paired_gain(trained: dict[str, Any], shipped: dict[str, Any]) -> Gain | None:
    """Return the difference in PSNR of two evaluations, with the interval of their paired differences."""
    means = [evaluation["methods"]["restored"]["xy"]["psnr"]["mean"] for evaluation in (trained, shipped)]
    if None in means:  # equal to the ground truth
        return None
    mean = means[0] - means[1]
    gain = Gain("PSNR", SHIPPED_MODEL, mean)

    # "parts" holds the PSNR of each plane or tile, and its bootstrap group. Earlier versions lack it.
    if "parts" not in trained or "parts" not in shipped:
        return gain
    with np.errstate(invalid="ignore"):
        differences = np.subtract(
            *(scores_from_json(evaluation["parts"]["psnr"]) for evaluation in (trained, shipped))
        )
    spread = summarise_values(differences, np.array(trained["parts"]["groups"]))
    centre, low, high = (spread[key] for key in ("mean", "low", "high"))
    if centre is None or low is None or high is None:
        return gain
    # Centre the interval on the mean that the tables show; the mean over tiles differs a little from it.
    return replace(gain, low=mean + low - centre, high=mean + high - centre)
