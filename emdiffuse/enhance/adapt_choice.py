"""Keep the model that `adapt` has trained only if it also wins on the data that it is to restore.

The training run has already compared the trained network with the starting one, but only on held-out training
data. Here both models restore the *targets*, which are the user's own datasets, with all the steps that
`enhance` would run around them. The tests are in `choosing`.
"""

import json
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from emdiffuse.config.shipped import model_folder, model_in_folder
from emdiffuse.decision.decision import decide
from emdiffuse.enhance.choosing import choose_on_new_data, compare, relevant_steps
from emdiffuse.enhance.inputs import OpenedInput
from emdiffuse.models.description import ModelDescription, read_description
from emdiffuse.models.importing import have_same_weights
from emdiffuse.models.specs import UNCERTAINTY_PREFIX
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.system import shell_command
from emdiffuse.stores.volume import Volume
from emdiffuse.training.choice import Measurement, WeightsChoice, choose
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


def choose_on_targets(targets: Iterable[TargetData], job: TrainingJob) -> None:
    """Replace a trained model by its starting model if it loses on any of the targets."""
    description = read_description(job.experiment / "best")
    # Only emdiffuse's own ("native") networks are compared; the published ones are too slow for this.
    if not (description.native and has_new_weights(job)):
        return
    choices = []
    for target in targets:
        name = Path(target.opened.raw.name).name
        logger.info("%s: comparing it with the starting model on %s", job.name, name)
        try:
            measurement = _compare(target, job, description)
        except DataError:  # there is too little to test on
            continue
        if description.denoises_images:
            choice = choose("training images", measurement)
        else:
            choice = choose_on_new_data(measurement, target.volume, description)
        data = f"{measurement.data} ({name})"
        if description.fills_gaps:
            data = (
                f"slices left out of {name} (the gain at the real spacing, which is half as wide, is unknown)"
            )
        choice = choice._replace(measurement=measurement._replace(data=data, baseline="the starting model"))
        if not choice.trained:
            apply_choice(choice, job)
            return
        choices.append(choice)

    # The trained model has lost nowhere. If it fills gaps between slices, report its smallest gain.
    if choices and description.fills_gaps:
        apply_choice(min(choices, key=lambda choice: choice.measurement.gain), job)


def _compare(target: TargetData, job: TrainingJob, description: ModelDescription) -> Measurement:
    """Compare the trained model, used with the option that `adapt` recommends, with the starting model."""
    model = model_in_folder(job.experiment / "best")
    settings = target.opened.settings
    if description.denoises_images:
        requests = [replace(settings, denoiser=denoiser) for denoiser in (model, settings.given_model)]
    else:
        requests = [replace(settings, model=model, model_named=True), settings]
    with_trained, with_start = (
        relevant_steps(model, decide(request, target.opened.survey)) for request in requests
    )
    return compare(target.volume, with_trained, with_start)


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
