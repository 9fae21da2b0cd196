"""The steps of a decision in words: one line each, with its reason."""

from __future__ import annotations

from statistics import median

from emdiffuse.config.instruments import IF_NEEDED
from emdiffuse.config.shipped import name_of
from emdiffuse.decision.request import Request
from emdiffuse.decision.steps import (
    Align,
    Asked,
    Correct,
    Decision,
    Denoise,
    DenoiseForNetwork,
    Enlarge,
    Fill,
    Reason,
    Step,
)
from emdiffuse.models.description import read_description
from emdiffuse.stores.survey import Survey

REASONS = {
    Reason.DEFAULT: "this is the default",
    Reason.NO_GAPS: "there are no gaps to fill",
    Reason.MODEL_NAMED: "this model was named",
    Reason.ASKED_FOR: "it was asked for",
    Reason.SWITCHED_OFF: "it was switched off",
    Reason.CUBIC_VOXELS: "the voxels are cubic",
    Reason.EACH_SLICE: "each is judged by its own noise; `denoise_first: false` keeps all as measured",
    Reason.NOISY: "a sample is noisy",
    Reason.PARTLY_CLEAN: "the sample has clean ones; `denoise_first: true` denoises all",
}


def describe(decision: Decision[Asked], survey: Survey) -> tuple[str, ...]:
    """Return a numbered line for each step."""
    sentences = (_sentence(step, decision.request, survey) for step in decision.steps)
    return tuple(f"{number}. {sentence}" for number, sentence in enumerate(sentences, 1))


def _sentence(step: Step, request: Request, survey: Survey) -> str:
    match step:
        case Correct():
            return f"correct {_defects(step)}, because the slices form a volume"
        case Align() if step.method == IF_NEEDED:
            return "align only where a check finds displaced slices, because such slices rarely move"
        case Align():
            return "align the slices to each other, because each may be displaced or deformed"
        case Denoise():
            return f"denoise {_denoised(step, survey)}, because {_why_denoised(step, survey)}"
        case DenoiseForNetwork():
            return (
                f"denoise noisy slices with {step.denoiser}, but only for the network, because the model "
                "does so; `--denoiser emdiffuse-n` would denoise the result too"
            )
        case Fill():
            return f"fill {_filled(step, request)}, because {_why_filled(step, request, survey)}"
        case Enlarge():
            return f"enlarge with {name_of(step.model)}, because this model was named"


def _defects(step: Correct) -> str:
    defects = []
    if step.odd_slices:
        defects.append("inverted, blank and other odd slices")
    elif step.blank_slices:
        defects.append("blank slices")
    if step.folds:
        defects.append("folds and debris")
    if step.marked_damage:
        defects.append("the marked damage")
    return ", and ".join(defects) or "only the intensity ranges"


def _denoised(step: Denoise, survey: Survey) -> str:
    if step.slices == "none":
        return "no slice"
    slices = "all slices" if step.slices == "all" else "only noisy slices, if any,"
    if not survey.stack:
        slices = "the image"
    text = f"{slices} with {name_of(step.model)}"
    if step.neighbours:
        text += " and their neighbours"
    return text


def _why_denoised(step: Denoise, survey: Survey) -> str:
    reason = REASONS[step.reason]
    if step.reason is Reason.NOISY:
        reason += f" (score {median(survey.noise):.2f})"
    if step.reason is Reason.MODEL_NAMED and survey.stack:
        reason += "; `--denoiser` would keep the other steps"
    return reason


def _filled(step: Fill, request: Request) -> str:
    text = f"the gaps with {name_of(step.model)}"
    if step.narrow_gaps and read_description(step.model).helps_in_narrow_gaps:
        text += ", averaged with interpolation where they are narrower than 2 pixels"
    elif step.narrow_gaps:
        text = f"gaps of less than 2 pixels by interpolation, and any others with {name_of(step.model)}"
    if request.sampler.even:
        text += ", and give the measured slices the texture of the new ones"
    return text


def _why_filled(step: Fill, request: Request, survey: Survey) -> str:
    sampler = request.sampler
    kind = "thick" if request.thickness else "thin"
    reason = f"the {kind} slices are {survey.factor:.3g} pixels apart"
    if survey.uneven:
        reason += " on average"
    if survey.missing:
        reason += ", and some are missing"

    restores_resin = read_description(step.model).corrects_slices and not sampler.draws
    if sampler.empty == "plain" or (sampler.empty is None and not restores_resin):
        reason += "; empty regions, such as resin, may only be interpolated, unless `empty: restore` is set"
    if sampler.even:  # which `view --model` turns on by itself
        reason += "; `even: false`, the default of `enhance`, keeps their texture"
    return reason
