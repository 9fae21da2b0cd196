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

* A *gap* is the space between two measured slices. The survey's `factor` is its width in pixels.
* Close slices are denoised with their neighbours, and distant ones alone. The choice holds for the whole
  stack. Thick slices get back a share of their fine detail.
* The *sampler* is the part of the request that says how the models are run.
* emdiffuse-n is the shipped denoiser, and also the name of its task. vemdiffuse is the shipped gap filler.
* An *instrument* is the kind of microscope. Gaps are filled with the steps of FIB-SEM unless one is named.
"""

from dataclasses import replace
from fractions import Fraction
from typing import NamedTuple

from emdiffuse.config import Sampler
from emdiffuse.config.instruments import IF_NEEDED, Instrument, has_gaps
from emdiffuse.config.shipped import ModelRef, model_ref
from emdiffuse.decision.keys import denoising_from_keys, with_denoising_keys
from emdiffuse.decision.request import Request
from emdiffuse.decision.steps import (
    Align,
    CorrectDefects,
    Decision,
    Denoise,
    DenoiseForNetwork,
    DenoisingStep,
    Enlarge,
    FillGaps,
    RestorationStep,
    StepChain,
)
from emdiffuse.decision.unused import unused_options
from emdiffuse.decision.wording import describe_steps
from emdiffuse.models.description import ModelDescription, read_description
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
    """The models that are used unless the user names others. A project has its own copies of them.

    * denoiser: the model that denoises slices.
    * filler: the model that fills the gaps between slices.
    """

    denoiser: ModelRef
    filler: ModelRef


def decide[RequestType: Request](
    request: RequestType, survey: InputSurvey, defaults: DefaultModels | None = None
) -> Decision[RequestType]:
    """Return the steps that restore an input, and the options that none of them uses."""
    if defaults is None:
        defaults = DefaultModels(default_denoiser(request), SHIPPED_GAP_FILLER)
    denoiser = request.named_denoiser
    if denoiser and read_description(denoiser).task != "emdiffuse-n":
        raise ConfigError(f"--denoiser: {denoiser.label} is no denoiser; name it with `--model`")

    # The task of the last model determines the other steps.
    model = _last_model(request, survey, defaults)
    description = read_description(model)
    steps: list[RestorationStep | None] = [
        _correction_step(request, survey, description),
        _alignment_step(request, survey, description),
    ]
    if description.fills_gaps:
        denoise = _denoise_before_filling(request, survey, description, denoiser or defaults.denoiser)
        steps += [
            denoise,
            filling_step(model, request.sampler, survey, denoised=isinstance(denoise, Denoise)),
        ]
    elif description.task == "emdiffuse-n":
        steps.append(_denoising_step(request, survey, model))
    else:
        steps.append(Enlarge(model))

    chain = StepChain(tuple(step for step in steps if step is not None))
    decision = Decision(chain.steps, request, _complete_sampler(request.sampler, chain), survey=survey)
    if request.sampler.uncertainty and request.sampler.samples == 1:
        for step_model in decision.models:
            read_description(step_model).require_variance()
    return replace(decision, lines=describe_steps(decision, survey), unused=unused_options(decision, survey))


def explicit_chain(
    model: ModelRef,
    denoiser: ModelRef | None,
    sampler: Sampler,
    survey: InputSurvey,
    denoising: DenoisingStep | None = None,
) -> StepChain:
    """Return the steps that are given explicitly by models and sampler keys, without deciding anything.

    * model: the model of the last step.
    * denoiser: the model that denoises the slices before gaps are filled, if any.
    * denoising: the denoising step of a saved decision; by default it is derived from the sampler's keys.
    """
    description = read_description(model)
    if denoising is None:
        denoising = denoising_from_keys(sampler, description.fills_gaps, has_denoiser=denoiser is not None)
        if denoiser:
            denoising = replace(denoising, returned_detail="evenly")

    # A gap filler that was trained on disturbed slices (`corrects_slices`) comes with its own denoiser. One
    # that was trained only on clean slices, whose `noise` level is known, gets its denoiser only on request.
    has_own_denoiser = description.corrects_slices or (description.noise and sampler.denoise_first)
    steps: list[RestorationStep] = []
    if denoiser:
        steps.append(denoising.with_model(denoiser))
    elif description.fills_gaps and has_own_denoiser and denoising.slices != "none":
        steps.append(DenoiseForNetwork())

    if description.fills_gaps:
        steps.append(filling_step(model, sampler, survey, denoised=denoiser is not None))
    elif description.task == "emdiffuse-n":
        steps.append(denoising.with_model(model))
    else:
        steps.append(Enlarge(model))
    return StepChain(tuple(steps))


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


def filling_step(model: ModelRef, sampler: Sampler, survey: InputSurvey, denoised: bool) -> FillGaps:
    """Return the step that fills the gaps between slices.

    `denoised` says whether a denoising step comes first. Only then can the gaps of unevenly spaced or
    isotropic slices count as narrow, which means that interpolation is used in them.
    """
    factor = Fraction(survey.factor).limit_denominator(1000)  # rounded as for the grid of the result
    has_regular_gaps = factor > 1 and not survey.uneven
    narrow_gaps = (has_regular_gaps or denoised) and read_description(model).interpolates(factor, sampler)
    return FillGaps(model, narrow_gaps)


def correction_for(request: Request) -> CorrectDefects:
    """Return the step that treats the slices as a volume, and corrects their defects."""
    reading = request.reading
    return CorrectDefects(
        blank_slices=reading.auto_correct,
        odd_slices=reading.auto_correct and reading.odd_slices != "keep",
        folds=request.repair,
        marked_damage=bool(reading.damage_mask),
    )


def _last_model(request: Request, survey: InputSurvey, defaults: DefaultModels) -> ModelRef:
    """Return the model of the last step, which determines the voxel grid of the result."""
    if request.model:
        model = request.given_model
    else:
        model = defaults.filler if needs_filling(survey) else defaults.denoiser
    if request.named_denoiser and read_description(model).task == "emdiffuse-n":
        return request.named_denoiser
    return model


def _complete_sampler(sampler: Sampler, chain: StepChain) -> Sampler:
    """Return the user's sampler settings, completed by the defaults and by the keys for a chain's steps."""
    if sampler.hide_annotations is None:
        sampler = sampler.but(hide_annotations=True)
    if sampler.smooth_uncertainty is None and sampler.samples > 1:
        sampler = sampler.but(smooth_uncertainty=True)
    return with_denoising_keys(chain, sampler)


def _correction_step(
    request: Request, survey: InputSurvey, description: ModelDescription
) -> CorrectDefects | None:
    """Return the correction step if the input is treated as a volume."""
    reading = request.reading
    has_volume_options = bool(reading.without or reading.damage_mask)  # `without` lists slices to leave out
    is_volume = survey.stack and (request.instrument or has_volume_options)
    model_needs_volume = description.fills_gaps or description.context  # the latter sees neighbouring slices
    if not (is_volume or model_needs_volume):
        return None
    return correction_for(request)


def _alignment_step(request: Request, survey: InputSurvey, description: ModelDescription) -> Align | None:
    """Return the alignment step of a volume, unless it is switched off."""
    is_volume = description.fills_gaps or (request.instrument and survey.stack)
    if request.align is False or not is_volume:
        return None
    return Align("elastic" if request.align is True else IF_NEEDED)


def _denoising_step(request: Request, survey: InputSurvey, model: ModelRef) -> Denoise:
    """Return the denoising step for an input whose gaps are not filled."""
    sampler = request.sampler
    if sampler.denoise_first is False and request.instrument:
        return Denoise(model, "none", neighbours=bool(sampler.neighbours))
    if sampler.neighbours is not None:
        return Denoise(model, "all", sampler.neighbours)

    has_close_slices = survey.stack and not are_distant(survey.slice_distance)
    return Denoise(model, "all", read_description(model).denoises_images and has_close_slices)


def _denoise_before_filling(
    request: Request, survey: InputSurvey, filler: ModelDescription, denoiser: ModelRef
) -> Denoise | None:
    """Return the step that denoises the slices before their gaps are filled, if any.

    * filler: the description of the model that fills the gaps.
    * denoiser: the model to use if the denoised slices are to appear in the result.
    """
    sampler = request.sampler
    if sampler.denoise_first is False or sampler.strength == 0:
        return None

    is_baseline = isinstance(filler.network, LinearSpec)
    if is_baseline and not (sampler.denoise_first or request.adjusts_denoising):
        return None

    neighbours = sampler.neighbours
    if neighbours is None:
        neighbours = not are_distant(survey.slice_distance)
    # Cubic voxels are always denoised, also if a few slices have to be filled in.
    mainly_denoises = not has_gaps(survey.factor)
    # In a block face, more than an even share would return grain, and no anatomy.
    is_sectioned = request.instrument == Instrument.serial_sections
    return Denoise(
        denoiser,
        slices="all" if sampler.denoise_first or mainly_denoises else "noisy",
        neighbours=neighbours,
        returned_detail="at structures" if is_sectioned else "evenly",
    )


def are_distant(distance: float) -> bool:
    """Return whether slices at a distance in pixels are denoised without their neighbours by default."""
    return distance >= DISTANT_FACTOR
