"""Test whether a trained model does harm on a dataset, beside the model that it would replace.

Both models run on the dataset itself, each with its own restoration steps. There is no ground truth, so the
tests are those of `check`. Each gives a *gain*, and may find a *fault* that the other model does not have:

=====================  ==========================================  ===================================
task                   the gain comes from                         faults that make a model fail
=====================  ==========================================  ===================================
filling gaps           slices that are left out                    erases detail of measured slices
denoising a stack      errors estimated from neighbouring slices
denoising images       the noise that is removed                   erases texture, or invents detail
enlarging images       a binned copy                               erases texture
=====================  ==========================================  ===================================

A model fails for a fault, or for a clear loss. Smaller differences are only reported.

The two tests of single images rely on the shipped denoiser to tell noise from tissue, and can be wrong: they
rate a model that has learned to remove streaks as worse, although it gains 0.4 dB. So they are skipped if the
model has won on real pairs with the same noise.
"""

from dataclasses import replace
from functools import partial
from math import inf
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config.shipped import ModelRef
from emdiffuse.decision.decision import only_denoising
from emdiffuse.decision.record import Verdict
from emdiffuse.decision.request import Request
from emdiffuse.decision.steps import Decision, Denoise
from emdiffuse.enhance.check import (
    EnhancementDecision,
    measure_binned_copy,
    measure_gaps,
    measure_noise,
    measure_sections,
)
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.evaluation.checks.section import worst_section
from emdiffuse.evaluation.verdict import Gain
from emdiffuse.models.description import ModelDescription, read_description
from emdiffuse.models.importing import have_same_weights
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.neighbours.bands import FloatArray
from emdiffuse.models.neighbours.fusion import GAIN_RAMP_DB
from emdiffuse.models.neighbours.risk import error_estimator
from emdiffuse.models.neighbours.wiener import WienerFilter
from emdiffuse.models.specs import UNCERTAINTY_PREFIX
from emdiffuse.patches.provenance import reference_of
from emdiffuse.restoration.corrections.denoising import fuse_array, posterior_mean
from emdiffuse.restoration.planning.planner import draft_plan, with_noise_verdicts
from emdiffuse.restoration.planning.probes import probe_stacks
from emdiffuse.restoration.planning.unfamiliar_noise import unfamiliar_noise
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.mentions import filter_messages
from emdiffuse.stores.volume import Volume
from emdiffuse.training.choice import Improvement

STACK_WINDOWS = 8
"""Number of regions of a stack in which the errors of two denoisers are estimated."""
MAX_UNCERTAINTY_DB = 0.5
"""A measured loss beyond this is clear, even if a small dataset has too few regions for a narrow interval."""
ALTERNATIVE = "the alternative"
DENOISER_FAULTS = {
    "weaves": "it invents a weave around particles",
    "smooths": "it erases dense texture",
    "invents": "it invents detail",
    "ineffective": "it leaves most of the noise",
}
"""The outcomes of `NoiseCheck` that disqualify a model. Erasing a periodic pattern is not among them, because
the pattern may be interference."""
Candidates = tuple[EnhancementDecision, EnhancementDecision]
"""The steps with the trained model, and those with the default one."""


def judge(volume: Volume, model: ModelRef, trained: Decision[Any], default: Decision[Any]) -> Verdict:
    """Return whether the steps with a `trained` model do no harm on a volume, beside the `default` ones.

    The reason has no figure, as a model's one figure is that of its training.
    """
    trained_steps, default_steps = (relevant_steps(model, decision) for decision in (trained, default))
    if have_same_weights(model.folder, default_steps.model.folder, UNCERTAINTY_PREFIX):
        return Verdict(True, "the two restore alike")
    is_familiar = _is_trained_for_noise(read_description(model), volume)
    # The log has only the progress, whose records have a "share". Other messages may concern the other model.
    with filter_messages(lambda record: hasattr(record, "share")):
        try:
            verdict = _compare(volume, (trained_steps, default_steps), is_familiar)
        except DataError:
            return Verdict(True, "these data are too few for a test")
        if not verdict.use_trained and _is_idle(volume, model, trained):
            return Verdict(True, "these slices are too clean to be denoised")
    return verdict


def _is_idle(volume: Volume, model: ModelRef, decision: Decision[Any]) -> bool:
    """Return whether a model is the denoiser before gaps are filled, and no slice is noisy enough for it."""
    if model != decision.denoiser:
        return False
    draft = draft_plan(volume, decision, decision.restoration("test"))
    return with_noise_verdicts(draft, volume).facts.denoising is None


def verdict_of_test(gain: Improvement, data: str, fault: str = "") -> Verdict:
    """Return whether a model has passed a test on some `data`, given its gain and any fault."""
    test = f"a test on {data}"
    if fault:
        return Verdict(False, f"{fault} in {test}")
    if gain.reversed.is_clear:
        return Verdict(False, f"it did clearly worse in {test}")
    if gain.is_clear:
        return Verdict(True, f"it did better in {test}")
    direction = "better" if gain.decibels > 0 else "worse"
    return Verdict(True, f"it did {direction}, though not clearly, in {test}")


def _improvement(gain: Gain) -> Improvement:
    """Return the gain that a check has found, with its uncertainty."""
    mean = gain.mean or 0.0
    error = inf if gain.high is None else gain.high - mean
    return Improvement(mean, min(error, MAX_UNCERTAINTY_DB) if gain.measure == "PSNR" else error)


def relevant_steps(model: ModelRef, decision: Decision[Request]) -> EnhancementDecision:
    """Return the steps of a decision that are needed to test a model.

    If the model is a denoiser, any later filling of gaps is left out, and all slices are denoised.
    """
    original = decision.request
    request = Enhancement(None, device=original.device, precision=original.precision, tiling=original.tiling)
    if decision.denoiser and not read_description(model).fills_gaps:
        decision = only_denoising(decision)
    return Decision(decision.steps, decision.model, decision.denoiser, request, decision.sampler)


def _compare(volume: Volume, candidates: Candidates, is_familiar: bool) -> Verdict:
    """Test two ways to restore a volume on the same regions; too little data raises `DataError`.

    If the volume `is_familiar` in its noise, the training pairs are better evidence than single images.
    """
    trained, _ = candidates
    if trained.fills_gaps:
        return _compare_on_left_out_slices(volume, candidates)
    denoises = trained.step(Denoise) is not None
    if denoises and (verdict := _compare_by_neighbours(volume, candidates, is_familiar)):
        return verdict
    if is_familiar:
        return Verdict(True, "these images have the noise of its training pairs")
    compare = _compare_on_removed_noise if denoises else _compare_on_binned_copy
    return compare(volume, candidates)


def _compare_on_left_out_slices(volume: Volume, candidates: Candidates) -> Verdict:
    trained, default = (measure_gaps(volume, steps, volume.path.name) for steps in candidates)
    window = default.compared[default.typical].window
    section, usual = (worst_section(measure_sections(volume, steps, window)) for steps in candidates)
    # `kept` measures how much detail of a measured slice survives the restoration.
    erases_detail = section.is_smoothed and section.kept < usual.kept
    fault = "it erases detail of the measured slices" if erases_detail else ""
    return verdict_of_test(_improvement(trained.gain_over(default, ALTERNATIVE)), "left-out slices", fault)


def _compare_on_binned_copy(volume: Volume, candidates: Candidates) -> Verdict:
    trained, default = (measure_binned_copy(volume, steps, volume.path.name) for steps in candidates)
    fault = "it erases dense texture" if trained.erases_detail and not default.erases_detail else ""
    return verdict_of_test(_improvement(trained.gain_over(default, ALTERNATIVE)), "a binned copy", fault)


def _compare_on_removed_noise(volume: Volume, candidates: Candidates) -> Verdict:
    trained, default = (measure_noise(volume, steps, volume.path.name) for steps in candidates)
    fault = DENOISER_FAULTS.get(trained.outcome, "") if trained.outcome != default.outcome else ""
    gain = _improvement(trained.gain_over(default, ALTERNATIVE))
    return verdict_of_test(gain, "these images, judged by the noise that it removes", fault)


def _compare_by_neighbours(volume: Volume, candidates: Candidates, is_familiar: bool) -> Verdict | None:
    """Compare two denoisers on a stack; None if its slices differ too much to tell noise from tissue."""
    trained_steps, default_steps = candidates
    is_stack = default_steps.denoising.neighbours and volume.array.shape[0] > 1
    if not (is_stack and all(read_description(steps.model).denoises_images for steps in candidates)):
        return None
    trained, default = (replace(steps.request, model=steps.model).load_model() for steps in candidates)

    # The error estimates need the noise spectrum, and favour the model that helped to measure it. So let the
    # trained model help only if it has won on real pairs with this kind of noise.
    stacks = [stack for stack in probe_stacks(volume, STACK_WINDOWS) if len(stack) > 1]
    estimators = []
    for stack in stacks:
        wiener = WienerFilter(stack, posterior_mean(trained, stack[0]) if is_familiar else None)
        if wiener.gain > GAIN_RAMP_DB[0]:  # the neighbours are similar enough to help in denoising
            estimators.append(error_estimator(stack, wiener))
    if 2 * len(estimators) <= len(stacks):  # more than half of the regions must be usable
        return None

    def errors(model: RestorationModel, decision: EnhancementDecision) -> NDArray[np.float64]:
        method = partial(_denoise_stack, model, neighbours=decision.denoising.neighbours)
        return np.array([error(method) for error in estimators])

    gain = Improvement.of(errors(trained, trained_steps), errors(default, default_steps))
    return verdict_of_test(gain, "this stack, judged by close slices")


def _denoise_stack(model: RestorationModel, stack: FloatArray, neighbours: bool) -> FloatArray:
    return fuse_array(model, stack if neighbours else stack[:1]).denoised


def _is_trained_for_noise(model: ModelDescription, volume: Volume) -> bool:
    """Return whether a model has won on real pairs whose noise is like that of a volume."""
    if model.input_noise is None or model.made is None or model.shortfall is not None:
        return False
    patches, *_ = model.made.inputs  # `made` is the provenance of the training
    if model.learned_from == "hidden pixels" or reference_of(patches) != "measured":
        return False
    return unfamiliar_noise(volume, model, range(volume.array.shape[0])) is None
