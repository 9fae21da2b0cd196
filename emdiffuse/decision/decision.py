"""Decide what is done with an input. Start reading here: every entrance calls `decide`.

=======  ===========================================  ====================================
step     when                                         model
=======  ===========================================  ====================================
Correct  the slices form a volume
Align    the user or the instrument asks for it
Denoise  there are no gaps, or the slices are noisy   `denoiser`, `model`, or emdiffuse-n
Fill     slices are far apart, uneven or left out     `model`, or vemdiffuse
Enlarge  the `model` does so                          `model`
=======  ===========================================  ====================================

The decision depends on the request, the descriptions of its models, and the survey. It reads no pixel.
Single slices are judged within the steps, because a survey looks at only a few.
"""

from __future__ import annotations

from dataclasses import replace
from fractions import Fraction
from pathlib import Path
from typing import NamedTuple

from emdiffuse.compat.noisy_sample import is_noisy_sample
from emdiffuse.config import MINIMUM_FACTOR, Sampler
from emdiffuse.config.instruments import IF_NEEDED, has_gaps
from emdiffuse.config.shipped import SHIPPED_FOLDER, is_pinned, model_folder, name_of
from emdiffuse.decision.request import Request, switched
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
from emdiffuse.decision.unused import unused_options
from emdiffuse.decision.wording import describe
from emdiffuse.models.description import Description, read_description
from emdiffuse.models.specs import LinearSpec
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.stores.survey import Survey

DENOISER = model_folder("emdiffuse-n")
FILLER = model_folder("vemdiffuse")
FARTHEST = 8
"""Largest distance, in pixels, at which earlier models denoise slices together before they fill the gaps."""


class DefaultModels(NamedTuple):
    """The models for which the user names no others. A project has its own copies of the shipped ones."""

    denoiser: Path
    filler: Path


def decide(request: Asked, survey: Survey, defaults: DefaultModels | None = None) -> Decision[Asked]:
    """Return the steps that restore an input, and the options that none of them uses."""
    if defaults is None:
        defaults = DefaultModels(default_denoiser(request), FILLER)
    if request.denoiser and read_description(request.denoiser).task != "emdiffuse-n":
        raise ConfigError(f"--denoiser: {name_of(request.denoiser)} is no denoiser; name it with `--model`")

    folder = request.model
    if folder == Path():  # which stands for no model
        folder = defaults.filler if needs_filling(survey) else defaults.denoiser
    if request.denoiser and read_description(folder).task == "emdiffuse-n":
        folder = request.denoiser
    model = read_description(folder)

    steps: list[Step | None] = [_correct(request, survey, model), _align(request, survey, model)]
    if model.fills_gaps:
        denoise = _denoise_before_filling(request, survey, model, request.denoiser or defaults.denoiser)
        is_denoised = isinstance(denoise, Denoise)
        narrow = has_narrow_gaps(model, request.sampler, survey.factor, survey.uneven, is_denoised)
        steps += [denoise, Fill(folder, narrow)]
    elif model.task == "emdiffuse-n":
        steps.append(_denoise(request, survey, folder))
    else:
        steps.append(Enlarge(folder))

    decision = Decision(request, tuple(step for step in steps if step is not None))
    if request.sampler.uncertainty and request.sampler.samples == 1:
        for each in decision.models:
            read_description(each).require_variance()
    return replace(decision, lines=describe(decision, survey), unused=unused_options(decision, survey))


def needs_filling(survey: Survey) -> bool:
    """Return whether an input has gaps between its slices."""
    lacks_slices = survey.missing and survey.factor >= 1
    is_incomplete = has_gaps(survey.factor) or survey.uneven or lacks_slices
    return survey.stack and is_incomplete


def default_model(survey: Survey) -> Path:
    """Return the shipped model for an input whose user names none."""
    return FILLER if needs_filling(survey) else DENOISER


def default_denoiser(request: Request) -> Path:
    """Return the shipped denoiser; a numbered version of vemdiffuse keeps the one that it came with."""
    if request.rules.same_by_name and request.model_named and is_pinned(request.model):
        own = read_description(request.model).denoiser
        if own and request.adds_steps:
            return model_folder(own)
    return DENOISER


def has_narrow_gaps(
    model: Description, sampler: Sampler, factor: Fraction | float, uneven: bool, denoised: bool
) -> bool:
    """Return whether slices are closer than a model knows. Uneven ones count only if they are `denoised`."""
    regular = factor > 1 and not uneven
    return (regular or denoised) and model.interpolates(factor, sampler)


def _correct(request: Request, survey: Survey, model: Description) -> Correct | None:
    reading = request.reading
    has_volume_options = bool(reading.without or reading.damage_mask)
    is_volume = survey.stack and (request.adds_steps or has_volume_options)
    model_needs_volume = model.fills_gaps or model.context
    if not (is_volume or model_needs_volume):
        return None
    return Correct(
        blank_slices=reading.auto_correct,
        odd_slices=reading.auto_correct and reading.odd_slices != "keep",
        folds=request.repair,
        marked_damage=bool(reading.damage_mask),
    )


def _align(request: Request, survey: Survey, model: Description) -> Align | None:
    is_volume = model.fills_gaps or (request.instrument and survey.stack)
    if not (request.align and is_volume):
        return None
    return Align(IF_NEEDED if request.align == IF_NEEDED else "elastic")


def _denoise(request: Request, survey: Survey, folder: Path) -> Denoise:
    """Return the denoising of an input that keeps its grid."""
    sampler = request.sampler
    if sampler.denoise_first is False and request.adds_steps:
        return Denoise(folder, "none", bool(sampler.neighbours))

    model = read_description(folder)
    chosen = _has_chosen_model(request) and not request.denoiser
    # Neighbours help unless a model was chosen to run as it is, or has learned from noisy images alone.
    suits_neighbours = model.neighbours or not (chosen or model.learned_from)
    by_default = request.rules.neighbours and survey.stack and model.denoises_images and suits_neighbours
    neighbours = bool(switched(sampler.neighbours, bool(by_default)))

    leaves_gaps = request.model_named and not request.denoiser and needs_filling(survey)
    if chosen or leaves_gaps:
        return Denoise(folder, "all", neighbours, Reason.MODEL_NAMED)
    return Denoise(folder, "all", neighbours)


def _denoise_before_filling(
    request: Request, survey: Survey, filler: Description, denoiser: Path
) -> Denoise | DenoiseForNetwork | None:
    """Return the denoising of the slices between which gaps are filled."""
    sampler = request.sampler
    if sampler.denoise_first is False or sampler.strength == 0:
        return None

    is_baseline = isinstance(filler.network, LinearSpec)
    instrument_denoises = request.adds_steps and (sampler.denoise_first or not is_baseline)
    if not (instrument_denoises or request.adjusts_denoising):
        has_own_denoiser = filler.corrects_slices or filler.noise
        return DenoiseForNetwork(filler.denoiser) if has_own_denoiser else None

    # Even distant neighbours show what the noise is like.
    are_close = filler.revision >= 2 or survey.factor <= FARTHEST
    neighbours = _uses_neighbours(request, denoiser, are_close)
    # Cubic voxels are always denoised, also if a few slices have to be filled in.
    mainly_denoises = not has_gaps(survey.factor) and not _has_chosen_model(request)
    if sampler.denoise_first or mainly_denoises:
        return Denoise(denoiser, "all", neighbours)
    if filler.revision >= 2:
        return Denoise(denoiser, "noisy", neighbours)

    # Earlier models go by the noise of the whole volume.
    if is_noisy_sample(survey.noise, thick=request.thickness * survey.factor > 1):
        return Denoise(denoiser, "all", neighbours, Reason.NOISY)
    neighbours = _uses_neighbours(request, denoiser, are_close=survey.factor <= MINIMUM_FACTOR)
    return Denoise(denoiser, "noisy", neighbours)


def _uses_neighbours(request: Request, denoiser: Path, are_close: bool) -> bool:
    """Return whether slices are denoised together with their neighbours before their gaps are filled."""
    if request.sampler.neighbours is not None:
        return request.sampler.neighbours
    is_self_supervised = read_description(denoiser).learned_from is not None
    return request.rules.neighbours and are_close and not is_self_supervised


def _has_chosen_model(request: Request) -> bool:
    """Return whether the user has named a model, other than one that the instrument would bring anyway."""
    is_shipped = request.model.is_relative_to(SHIPPED_FOLDER)
    comes_anyway = request.rules.same_by_name and request.adds_steps and is_shipped
    return request.model_named and request.model != Path() and not comes_anyway
