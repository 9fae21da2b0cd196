"""Keep the model that `adapt` has trained only if it also passes a test on the user's own datasets.

The training run has already compared the trained network with the starting one, but only on held-out training
data. Here `choosing.judge` tests both on the *targets*, with all the steps that `enhance` would run.
"""

import json
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from emdiffuse.config.shipped import model_folder, model_in_folder
from emdiffuse.decision.decision import decide
from emdiffuse.enhance.choosing import judge
from emdiffuse.enhance.inputs import OpenedInput
from emdiffuse.models.description import read_description
from emdiffuse.models.importing import have_same_weights
from emdiffuse.models.specs import UNCERTAINTY_PREFIX
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.system import shell_command
from emdiffuse.stores.volume import Volume
from emdiffuse.training.choice import WeightsChoice
from emdiffuse.training.finishing import TrainedModel
from emdiffuse.training.launch import TrainingJob


class TargetData(NamedTuple):
    """Data that the model is meant to restore, as an opened input and as a volume."""

    opened: OpenedInput
    volume: Volume


def has_new_weights(job: TrainingJob) -> bool:
    """Return whether a finished training run has kept other weights than those of its starting model."""
    start = model_folder(str(job.model.training.init_from))
    return not have_same_weights(job.experiment / "best", start, UNCERTAINTY_PREFIX)


def choose_on_targets(targets: Iterable[TargetData], job: TrainingJob, needs_gain: bool = True) -> None:
    """Replace a trained model by its starting model if it fails the test on any of the targets."""
    model = model_in_folder(job.experiment / "best")
    description = read_description(model)
    # Only emdiffuse's own ("native") networks are compared; the published ones are too slow for this.
    if not (description.native and has_new_weights(job)):
        return
    for opened, volume in targets:
        name = Path(opened.raw.name).name
        logger.info("%s: comparing it with the starting model on %s", job.name, name)
        settings = opened.settings
        if description.denoises_images:  # as `adapt` advises to use it
            requests = [replace(settings, denoiser=each) for each in (model, settings.given_model)]
        else:
            requests = [replace(settings, model=model, model_named=True), settings]
        with_trained, with_start = (decide(request, opened.survey) for request in requests)
        passes, finding = judge(volume, model, with_trained, with_start, needs_gain)
        if not passes:
            apply_choice(WeightsChoice.unmeasured(f"{name} refuses the trained model: {finding}"), job)
            return


def apply_choice(choice: WeightsChoice, job: TrainingJob) -> None:
    """Override the choice of the training run: in the weights, the metrics and the card."""
    folder = job.experiment / "best"
    kept = TrainedModel.read(folder).with_choice(choice, model_folder(str(job.model.training.init_from)))
    kept.write(folder)


def log_verdict(model: Path) -> None:
    """Say which weights a finished model has kept and why, and recommend it only if they are new."""
    outlook = json.loads((model / "metrics.json").read_bytes())["outlook"]
    _, kept, _ = outlook["sentences"]
    if outlook["kept_step"]:
        usage = shell_command([read_description(model).usage_option, str(model)])
        logger.info("%s: in the end, %s; use it with `%s`", model, kept, usage)
        return
    logger.info("the validation scores only select the best step; other tests decide whether it is kept")
    logger.info("%s: in the end, %s; go on with the starting model, which gives the same voxels", model, kept)
