"""Decide what is done with an input. Start reading here: every entry point calls `decide`.

=======  ===========================================  ====================================
step     when                                         model
=======  ===========================================  ====================================
Correct  the slices form a volume
Align    gaps are filled, or an instrument is named
Denoise  there are no gaps, or the slices are noisy   `denoiser`, `model`, or emdiffuse-n
Fill     slices are far apart, uneven or left out     `model`, or vemdiffuse
Enlarge  the `model` does so                          `model`
=======  ===========================================  ====================================

The decision depends on the *request* (the user's settings), the descriptions of its models, and the *survey*
(the geometry of the input). It reads no pixel. Decisions about single slices are made later, within the
steps.

* There are two default requests. That of a project has no model, so the survey chooses one. That of `enhance`
  and Python has emdiffuse-n, unless an instrument is named.
* An *instrument* is the kind of microscope. Gaps are filled with the steps of FIB-SEM unless one is named.
* A *gap* is the space between two measured slices. The survey's `factor` is its width in pixels.
* Close slices are denoised with their neighbours, and distant ones alone. The choice holds for the whole
  stack. Thick slices get back a share of their fine detail.
"""

from dataclasses import replace
from fractions import Fraction
from typing import NamedTuple

from emdiffuse.config import Sampler
from emdiffuse.config.instruments import IF_NEEDED, Instrument, has_gaps
from emdiffuse.config.shipped import ModelRef, model_ref
from emdiffuse.decision.request import Request
from emdiffuse.decision.steps import (
    Align,
    CorrectDefects,
    Decision,
    Denoise,
    Enlarge,
    FillGaps,
    ReturnedDetail,
    Step,
    StepChain,
)
from emdiffuse.decision.unused import unused_options
from emdiffuse.decision.wording import describe_steps
from emdiffuse.models.description import read_description
from emdiffuse.models.specs import LinearSpec
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.stores.survey import InputSurvey

SHIPPED_DENOISER = model_ref("emdiffuse-n")
SHIPPED_GAP_FILLER = model_ref("vemdiffuse")
DISTANT_FACTOR = 3.95
"""Anisotropy from which slices are denoised alone: 4, with room for rounded voxel sizes.

Below it, the neighbours gain up to 2.7 dB. From there on they gain at most 0.7 dB, and lose up to 2.3, as
they share too little of the fine tissue.
"""


class DefaultModels(NamedTuple):
    """The models that are used unless the user names others. A project has its own copies of them."""

    denoiser: ModelRef
    filler: ModelRef


def decide[RequestType: Request](
    request: RequestType, survey: InputSurvey, defaults: DefaultModels | None = None
) -> Decision[RequestType]:
    """Return the steps that restore an input, and the options that none of them uses."""
    model, denoiser = choose_models(request, needs_filling(survey), defaults)
    description = read_description(model)
    steps: list[Step] = []
    if is_volume(request, model, survey.stack):
        steps.append(correction_for(request))
    needs_alignment = description.fills_gaps or (request.instrument and survey.stack)
    if needs_alignment and request.align is not False:
        steps.append(Align("elastic" if request.align is True else IF_NEEDED))

    if description.fills_gaps:
        denoise = _denoise_before_filling(request, survey) if denoiser else _denoise_for(model, request)
        # In a block face, more than an even share would return grain, and no anatomy.
        is_sectioned = request.instrument == Instrument.serial_sections
        steps += filling_steps(request, survey, model, denoise, "at structures" if is_sectioned else "evenly")
    elif description.task == "emdiffuse-n":
        steps.append(_denoise_images(request, survey, model))
    else:
        steps.append(Enlarge(request.sampler.strength))

    chain = StepChain(tuple(steps), model, denoiser)
    if request.sampler.uncertainty and request.sampler.samples == 1:
        for step_model in chain.models:
            read_description(step_model).require_variance()
    sampler = request.sampler if request.alone else _recorded_sampler(request.sampler, chain)
    decision = Decision(chain.steps, model, denoiser, request, sampler, survey=survey)
    return replace(decision, lines=describe_steps(decision, survey), unused=unused_options(decision, survey))


def choose_models(
    request: Request, gaps: bool, defaults: DefaultModels | None = None
) -> tuple[ModelRef, ModelRef | None]:
    """Return the `model` and the `denoiser` of the steps, for an input with or without `gaps`."""
    defaults = defaults or DefaultModels(default_denoiser(request), SHIPPED_GAP_FILLER)
    denoiser = request.named_denoiser
    if denoiser and read_description(denoiser).task != "emdiffuse-n":
        raise ConfigError(f"--denoiser: {denoiser.label} is no denoiser; name it with `--model`")
    default = defaults.filler if gaps else defaults.denoiser
    model = request.given_model if request.model else default
    description = read_description(model)
    if description.task == "emdiffuse-n":
        return denoiser or model, None
    if description.fills_gaps and _shows_denoised_slices(request, model):
        return model, denoiser or defaults.denoiser
    return model, None


def needs_filling(survey: InputSurvey) -> bool:
    """Return whether an input has gaps between its slices."""
    lacks_slices = survey.missing and survey.factor >= 1
    is_incomplete = has_gaps(survey.factor) or survey.uneven or lacks_slices
    return survey.stack and is_incomplete


def default_model(survey: InputSurvey) -> ModelRef:
    """Return the shipped model that suits an input if the user names none."""
    return SHIPPED_GAP_FILLER if needs_filling(survey) else SHIPPED_DENOISER


def default_denoiser(request: Request) -> ModelRef:
    """Return the shipped denoiser, named by its number if vemdiffuse is."""
    model = request.named_model
    if model and model.pinned and model.name == SHIPPED_GAP_FILLER.name:
        return replace(SHIPPED_DENOISER, pinned=True)
    return SHIPPED_DENOISER


def are_distant(distance: float) -> bool:
    """Return whether slices at a distance in pixels are denoised without their neighbours by default."""
    return distance >= DISTANT_FACTOR


def has_useful_neighbours(survey: InputSurvey) -> bool:
    """Return whether the slices of an input are denoised with their neighbours by default."""
    return survey.stack and not are_distant(survey.slice_distance) and not survey.has_unshared_tissue


def is_volume(request: Request, model: ModelRef, is_stack: bool) -> bool:
    """Return whether an input is treated as a volume, rather than as separate images."""
    description = read_description(model)
    asks_for_volume = request.instrument or request.reading.without or request.reading.damage_mask
    needs_volume = description.fills_gaps or description.context
    return bool(needs_volume or (is_stack and asks_for_volume))


def correction_for(request: Request) -> CorrectDefects:
    """Return the step that treats the slices as a volume, and corrects their defects."""
    reading = request.reading
    return CorrectDefects(
        blank_slices=reading.auto_correct,
        odd_slices=reading.auto_correct and reading.odd_slices != "keep",
        folds=request.repair,
        marked_damage=bool(reading.damage_mask),
    )


def filling_steps(
    request: Request, survey: InputSurvey, model: ModelRef, denoise: Denoise | None, detail: ReturnedDetail
) -> list[Step]:
    """Return any denoising and the filling of the gaps, each with its part of the user's `strength`."""
    sampler = request.sampler
    description = read_description(model)
    factor = Fraction(survey.factor).limit_denominator(1000)  # rounded as for the grid of the result
    is_shown = denoise is not None and denoise.shown_in_result

    # Uneven or isotropic slices are interpolated only if they are denoised first.
    has_regular_gaps = factor > 1 and not survey.uneven
    is_narrow = (has_regular_gaps or is_shown) and description.interpolates(factor, sampler)
    # Slices this close share their fine detail, so what the denoiser removes is noise.
    returned_detail = detail if is_shown and not is_narrow else None
    strength = sampler.strength if denoise or not sampler.strength else 1.0
    fill = FillGaps(is_narrow, distrust=strength, removed_flicker=strength, returned_detail=returned_detail)
    if denoise is None:
        return [fill]

    # Where the distrust applies the strength, the denoiser must not apply it a second time.
    is_thick = Fraction(request.thickness).limit_denominator(1000) * factor > 1
    weighs_slices = is_thick and not is_narrow and description.discounts_noisy_slices(is_shown)
    is_applied_later = weighs_slices and sampler.consistent is None and strength > 0
    return [replace(denoise, weight=1.0 if is_applied_later else strength), fill]


def only_denoising[RequestType: Request](decision: Decision[RequestType]) -> Decision[RequestType]:
    """Return the denoising that precedes the filling of gaps as a decision of its own, for all slices."""
    sampler = Sampler(neighbours=decision.denoising.neighbours, strength=decision.sampler.strength)
    model = decision.denoiser or SHIPPED_DENOISER
    request = replace(decision.request, model=model, denoiser=None, sampler=sampler, alone=True)
    return replace(decide(request, InputSurvey()), survey=decision.survey)


def _forbids_denoising(sampler: Sampler) -> bool:
    return sampler.denoise_first is False or sampler.strength == 0


def _shows_denoised_slices(request: Request, filler: ModelRef) -> bool:
    """Return whether the slices are denoised in a step of their own before their gaps are filled."""
    sampler = request.sampler
    if request.alone:
        return request.denoiser is not None
    if _forbids_denoising(sampler):
        return False
    if request.denoiser or sampler.neighbours or sampler.strength < 1:
        return True
    if request.calibrated and not request.instrument:  # intervals cannot cover denoised slices
        return False
    is_baseline = isinstance(read_description(filler).network, LinearSpec)
    return bool(sampler.denoise_first) or not is_baseline


def _uses_neighbours(request: Request, survey: InputSurvey) -> bool:
    if request.sampler.neighbours is not None or request.alone:
        return bool(request.sampler.neighbours)
    return has_useful_neighbours(survey)


def _denoise_images(request: Request, survey: InputSurvey, model: ModelRef) -> Denoise:
    """Return the denoising step for an input whose gaps are not filled."""
    sampler = request.sampler
    if sampler.strength == 0 or (sampler.denoise_first is False and request.instrument):
        return Denoise("none", bool(sampler.neighbours), weight=0.0)
    may_take_neighbours = bool(sampler.neighbours) or read_description(model).denoises_images
    neighbours = may_take_neighbours and _uses_neighbours(request, survey)
    is_distant = neighbours and are_distant(survey.slice_distance)
    return Denoise("all", neighbours, sampler.strength, distant_neighbours=is_distant)


def _denoise_before_filling(request: Request, survey: InputSurvey) -> Denoise:
    """Return the step that denoises the slices of the result before their gaps are filled."""
    denoises_all = request.sampler.denoise_first
    neighbours = _uses_neighbours(request, survey)
    if denoises_all is False:
        return Denoise("none", neighbours)
    # Cubic voxels are always denoised, also if a few slices have to be filled in.
    mainly_denoises = not (has_gaps(survey.factor) or request.alone)
    is_distant = neighbours and are_distant(survey.slice_distance)
    return Denoise(
        "all" if denoises_all or mainly_denoises else "noisy", neighbours, distant_neighbours=is_distant
    )


def _denoise_for(filler: ModelRef, request: Request) -> Denoise | None:
    """Return the denoising that only a gap filler sees, if it needs any.

    A model that was trained on disturbed slices always does. One that runs alone and knows only clean slices
    gets it on request.
    """
    description = read_description(filler)
    is_wanted = request.sampler.denoise_first or not request.alone
    is_needed = description.corrects_slices or (description.noise and is_wanted)
    if is_needed and not _forbids_denoising(request.sampler):
        return Denoise("noisy", shown_in_result=False)
    return None


def _recorded_sampler(sampler: Sampler, chain: StepChain) -> Sampler:
    """Return the user's sampler as the result records and hashes it, with the values that took effect."""
    if sampler.hide_annotations is None:
        sampler = sampler.but(hide_annotations=True)
    if sampler.smooth_uncertainty is None and sampler.samples > 1:
        sampler = sampler.but(smooth_uncertainty=True)
    if chain.denoising.neighbours or sampler.neighbours:
        sampler = sampler.but(neighbours=chain.denoising.neighbours or None)
    if chain.denoiser:
        return sampler.but(denoise_first=chain.denoising.slices == "all" or None)
    if chain.fills_gaps:
        return sampler.but(denoise_first=not _forbids_denoising(sampler), strength=chain.filling.distrust)
    denoise_first = False if sampler.denoise_first is False else None
    return sampler.but(denoise_first=denoise_first, strength=chain.image_weight)
