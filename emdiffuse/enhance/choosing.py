"""Decide whether a trained model restores a dataset better than the model that it would replace.

Both models run on the dataset itself, each with its own restoration steps. There is no ground truth, so the
tests are those of `check`. Each gives a *gain*, and may find a *fault* that the other model does not have:

=====================  ==========================================  ===================================
task                   the gain comes from                         faults that make a model lose
=====================  ==========================================  ===================================
filling gaps           slices that are left out                    erases detail of measured slices
denoising a stack      errors estimated from neighbouring slices
denoising images       the noise that is removed                   erases texture, or invents detail
enlarging images       a binned copy                               erases texture
=====================  ==========================================  ===================================

A significant gain or loss decides. Otherwise the trained model is used only if its estimated gain is
positive, and it also won in its training, on held-out data with a measured ground truth; see
`training.choice`.

The two tests of single images rely on the shipped denoiser to tell noise from tissue, and can be wrong: they
rate a model that has learned to remove streaks as worse, although it gains 0.4 dB. So if the images have the
same noise as the model's training pairs, the held-out pairs decide, and these tests only look for faults.
"""

from dataclasses import replace
from functools import partial
from math import inf
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import Sampler
from emdiffuse.config.shipped import ModelRef
from emdiffuse.decision.record import Verdict
from emdiffuse.decision.request import Request
from emdiffuse.decision.steps import Decision, Denoise
from emdiffuse.enhance.check import (
    EnhancementDecision,
    measure_binned_copy,
    measure_gaps,
    measure_noise,
    measure_section,
)
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.evaluation.verdict import Gain
from emdiffuse.models.description import ModelDescription, read_description
from emdiffuse.models.importing import have_same_weights
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.neighbours.bands import FloatArray
from emdiffuse.models.neighbours.fusion import GAIN_RAMP_DB
from emdiffuse.models.neighbours.risk import error_estimator
from emdiffuse.models.neighbours.wiener import WienerFilter
from emdiffuse.models.specs import UNCERTAINTY_PREFIX
from emdiffuse.patches.provenance import Reference, reference_of
from emdiffuse.restoration.corrections.denoising import fuse_array, posterior_mean
from emdiffuse.restoration.planning.probes import probe_stacks
from emdiffuse.restoration.running.unfamiliar_noise import unfamiliar_noise
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.mentions import filter_messages
from emdiffuse.stores.volume import Volume
from emdiffuse.training.choice import Improvement, Measurement, WeightsChoice, choose

STACK_WINDOWS = 8
"""Number of regions of a stack in which the errors of two denoisers are estimated."""
ALTERNATIVE = "the alternative"
DENOISER_FAULTS = {
    "smooths": "it erases dense texture",
    "invents": "it invents detail",
    "ineffective": "it leaves most of the noise",
}
"""The outcomes of `NoiseCheck` that disqualify a model. Erasing a periodic pattern is not among them, because
the pattern may be interference."""


def judge(volume: Volume, model: ModelRef, trained: Decision[Any], default: Decision[Any]) -> Verdict:
    """Return whether the steps with a `trained` model restore a volume better than the `default` ones."""
    trained_steps, default_steps = (relevant_steps(model, decision) for decision in (trained, default))
    if have_same_weights(model.folder, default_steps.model.folder, UNCERTAINTY_PREFIX):
        # With the same weights and steps, prefer the trained model for its own uncertainty network.
        has_same_steps = trained_steps.denoising == default_steps.denoising
        return Verdict(has_same_steps, "training brought no gain, so the two have the same weights")
    try:
        measurement = compare(volume, trained_steps, default_steps)
    except DataError:
        is_proven = _has_won_against_truth(read_description(model))
        held_out = "it did better on held-out data" if is_proven else "nothing shows that it is better"
        return Verdict(is_proven, f"these data are too few for a test, and {held_out}")
    return _verdict(choose_on_new_data(measurement, volume, read_description(model)))


def choose_on_new_data(measurement: Measurement, volume: Volume, model: ModelDescription) -> WeightsChoice:
    """Decide whether to use a trained model, from a test on a volume and the result of its training."""
    if measurement.trusts_denoiser and _is_trained_for_noise(model, volume):
        return choose("familiar noise", measurement)
    return choose("new data, after a win" if _has_won_against_truth(model) else "new data", measurement)


def _verdict(choice: WeightsChoice) -> Verdict:
    """Return a choice in words. It has no figure, as a model's one figure is that of its training."""
    gain, error = choice.measurement.gain
    test = f"a test on {choice.measurement.data}"
    if choice.trained and gain > error:
        return Verdict(True, f"it did better in {test}")
    if choice.trained:
        return Verdict(True, "it did better on held-out data, and shows no new fault here")
    outcome = "it did worse" if gain < 0 else choice.measurement.fault or "it showed no clear gain"
    return Verdict(False, f"{outcome} in {test}")


def _measurement(gain: Gain, reference: Reference, data: str, fault: str) -> Measurement:
    """Return the gain that a check has found as a measurement."""
    mean = gain.mean or 0.0
    improvement = Improvement(mean, inf if gain.high is None else gain.high - mean)
    unit = "dB" if gain.measure == "PSNR" else "points"
    return Measurement(improvement, reference, data, fault, baseline=ALTERNATIVE, unit=unit)


def relevant_steps(model: ModelRef, decision: Decision[Request]) -> EnhancementDecision:
    """Return the steps of a decision that are needed to test a model.

    If the model is a denoiser, any later filling of gaps is left out, and all slices are denoised.
    """
    original = decision.request
    request = Enhancement(None, device=original.device, precision=original.precision, tiling=original.tiling)
    denoise = decision.step(Denoise)
    if denoise is None or not decision.fills_gaps or read_description(model).fills_gaps:
        return Decision(decision.steps, request, decision.sampler)
    sampler = Sampler(neighbours=denoise.neighbours, strength=decision.sampler.strength)
    return Decision((replace(denoise, slices="all"),), request, sampler)


def compare(
    volume: Volume, trained_steps: EnhancementDecision, default_steps: EnhancementDecision
) -> Measurement:
    """Test two ways to restore a volume on the same regions; too little data raises `DataError`."""
    # Log only the progress, whose records have a "share". Other messages may concern the model that loses.
    with filter_messages(lambda record: hasattr(record, "share")):
        if trained_steps.fills_gaps:
            return _compare_on_left_out_slices(volume, trained_steps, default_steps)
        if trained_steps.step(Denoise) is None:
            return _compare_on_binned_copy(volume, trained_steps, default_steps)
        return _compare_by_neighbours(volume, trained_steps, default_steps) or _compare_on_removed_noise(
            volume, trained_steps, default_steps
        )


def _compare_on_left_out_slices(
    volume: Volume, trained_steps: EnhancementDecision, default_steps: EnhancementDecision
) -> Measurement:
    trained, default = (
        measure_gaps(volume, candidate, volume.path.name) for candidate in (trained_steps, default_steps)
    )
    window = default.compared[default.typical].window
    section = measure_section(volume, trained_steps, window)
    # `kept` measures how much detail of a measured slice survives the restoration.
    erases_detail = section.is_smoothed and section.kept < measure_section(volume, default_steps, window).kept
    fault = "it erases detail of the measured slices" if erases_detail else ""
    return _measurement(trained.gain_over(default, ALTERNATIVE), "measured", "left-out slices", fault)


def _compare_on_binned_copy(
    volume: Volume, trained_steps: EnhancementDecision, default_steps: EnhancementDecision
) -> Measurement:
    trained, default = (
        measure_binned_copy(volume, candidate, volume.path.name)
        for candidate in (trained_steps, default_steps)
    )
    fault = "it erases dense texture" if trained.erases_detail and not default.erases_detail else ""
    gain = trained.gain_over(default, ALTERNATIVE)
    return _measurement(gain, "degraded", "a binned copy", fault)._replace(trusts_denoiser=True)


def _compare_on_removed_noise(
    volume: Volume, trained_steps: EnhancementDecision, default_steps: EnhancementDecision
) -> Measurement:
    trained, default = (
        measure_noise(volume, candidate, volume.path.name) for candidate in (trained_steps, default_steps)
    )
    fault = DENOISER_FAULTS.get(trained.outcome, "") if trained.outcome != default.outcome else ""
    gain = trained.gain_over(default, ALTERNATIVE)
    data = "these images, judged by the noise that it removes"
    return _measurement(gain, "estimated", data, fault)._replace(trusts_denoiser=True)


def _compare_by_neighbours(
    volume: Volume, trained_steps: EnhancementDecision, default_steps: EnhancementDecision
) -> Measurement | None:
    """Compare two denoisers on a stack; None if its slices differ too much to tell noise from tissue."""
    decisions = (trained_steps, default_steps)
    is_stack = default_steps.denoising.neighbours and volume.array.shape[0] > 1
    if not (is_stack and all(read_description(candidate.model).denoises_images for candidate in decisions)):
        return None
    trained, default = (
        replace(candidate.request, model=candidate.model).load_model() for candidate in decisions
    )

    # The error estimates need the noise spectrum, and favour the model that helped to measure it. So let the
    # trained model help only if it has won on real pairs with this kind of noise.
    is_trained_for_noise = _is_trained_for_noise(trained.description, volume)
    stacks = [stack for stack in probe_stacks(volume, STACK_WINDOWS) if len(stack) > 1]
    estimators = []
    for stack in stacks:
        wiener = WienerFilter(stack, posterior_mean(trained, stack[0]) if is_trained_for_noise else None)
        if wiener.gain > GAIN_RAMP_DB[0]:  # the neighbours are similar enough to help in denoising
            estimators.append(error_estimator(stack, wiener))
    if 2 * len(estimators) <= len(stacks):  # more than half of the regions must be usable
        return None

    def errors(model: RestorationModel, decision: EnhancementDecision) -> NDArray[np.float64]:
        method = partial(_denoise_stack, model, neighbours=decision.denoising.neighbours)
        return np.array([error(method) for error in estimators])

    gain = Improvement.of(errors(trained, trained_steps), errors(default, default_steps))
    return Measurement(gain, "estimated", "this stack, judged by close slices", baseline=ALTERNATIVE)


def _denoise_stack(model: RestorationModel, stack: FloatArray, neighbours: bool) -> FloatArray:
    return fuse_array(model, stack if neighbours else stack[:1]).denoised


def _has_won_against_truth(model: ModelDescription) -> bool:
    """Return whether a model has not lost on held-out data whose input and truth were both measured."""
    # `made` is the provenance of the training; a `shortfall` means that the model did not win.
    if model.made is None or model.shortfall is not None:
        return False
    patches, *_ = model.made.inputs
    return model.learned_from != "hidden pixels" and reference_of(patches) == "measured"


def _is_trained_for_noise(model: ModelDescription, volume: Volume) -> bool:
    """Return whether a model has won on real pairs whose noise is like that of a volume."""
    if model.input_noise is None or not _has_won_against_truth(model):
        return False
    return unfamiliar_noise(volume, model, range(volume.array.shape[0])) is None
