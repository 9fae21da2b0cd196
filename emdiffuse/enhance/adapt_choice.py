"""Keep the model that `adapt` has trained only if it also wins on the data that it is to restore.

The training run has already compared the trained network with the starting one, but only on held-out training
data. Here both models restore the *targets*, which are the user's own datasets, with all the steps that
`enhance` would run around them. The tests are in `choosing`.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from emdiffuse.config.shipped import model_folder, model_in_folder
from emdiffuse.decision.decision import decide
from emdiffuse.enhance.choosing import Comparison, compare, relevant_steps, verdict_on
from emdiffuse.enhance.inputs import OpenedInput
from emdiffuse.models.card import write_card
from emdiffuse.models.description import ModelDescription, read_description, training_sources
from emdiffuse.models.importing import have_same_weights
from emdiffuse.models.networks.build import load_network
from emdiffuse.models.networks.weights import save_model
from emdiffuse.models.specs import UNCERTAINTY_PREFIX
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.runtime.progress import logger
from emdiffuse.stores.volume import Volume
from emdiffuse.training.convergence import WeightsChoice, assess_convergence
from emdiffuse.training.launch import TrainingJob
from emdiffuse.training.result import as_starting_model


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
    gains = []
    for target in targets:
        name = Path(target.opened.raw.name).name
        logger.info("%s: comparing it with the starting model on %s", job.name, name)
        try:
            comparison = _compare(target, job, description)
        except DataError:  # there is too little to test on
            continue
        if _has_lost(comparison, target.volume, description):
            apply_choice(
                WeightsChoice.unmeasured(f"the trained one was no better on {name}: {comparison}"), job
            )
            return
        gains.append((comparison.gain, name))

    # The trained model has lost nowhere. If it fills gaps between slices, report its smallest gain.
    if gains and description.fills_gaps:
        gain, name = min(gains, key=lambda entry: entry[0].mean or 0)
        mean = gain.mean or 0.0
        data = f"slices left out of {name} (the gain at the real spacing, which is half as wide, is unknown)"
        # The error is half the width of the confidence interval; without one, it equals the gain.
        error = (gain.high or 2 * mean) - mean
        apply_choice(WeightsChoice(trained=True, gain=mean, error=error, data=data), job)


def _compare(target: TargetData, job: TrainingJob, description: ModelDescription) -> Comparison:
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


def _has_lost(comparison: Comparison, volume: Volume, model: ModelDescription) -> bool:
    """Return whether a comparison speaks against the trained model."""
    # A denoiser is tested on its training images, but may be meant for noisier ones, so it need not win.
    if model.denoises_images:
        return bool(comparison.fault) or comparison.gain.outcome == "worse"
    return not verdict_on(comparison, volume, model).use_trained


def apply_choice(choice: WeightsChoice, job: TrainingJob) -> None:
    """Override the choice of the training run: in the weights, the metrics, the card and the log."""
    folder = job.experiment / "best"
    if not choice.trained:
        start = model_folder(str(job.model.training.init_from))
        description = as_starting_model(read_description(folder), read_description(start))
        save_model(folder, load_network(start), description.but(sources=training_sources(folder)))
    path = folder / "metrics.json"
    metrics = json.loads(path.read_text(encoding="utf-8"))
    assessment = assess_convergence(metrics["history"], metrics["outlook"]["ended"], choice)
    write_json(path, metrics | {"outlook": assessment.as_json()})
    write_card(folder)
    logger.info("%s: in the end, %s", job.name, assessment.kept)
