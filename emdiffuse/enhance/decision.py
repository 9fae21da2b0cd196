"""Decide what is done with an input. Start reading here: every entrance calls `decide`.

=======  ===========================================  ====================================
step     when                                         model
=======  ===========================================  ====================================
correct  the slices form a volume
align    the user or the instrument asks for it
denoise  there are no gaps, or the slices are noisy   `denoiser`, `model`, or emdiffuse-n
fill     slices are far apart, uneven or left out     `model`, or vemdiffuse
enlarge  the `model` does so                          `model`
=======  ===========================================  ====================================

The decision depends on the request, the descriptions of its models, and the survey. It reads no pixel.
Single slices are judged within the steps, because a survey looks only at a sample.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np

from emdiffuse.config import MINIMUM_FACTOR
from emdiffuse.config.instruments import IF_NEEDED, has_gaps
from emdiffuse.config.shipped import is_pinned, model_folder, name_of
from emdiffuse.enhance.request import Request
from emdiffuse.enhance.steps import Asked, Decision, Step
from emdiffuse.enhance.survey import Survey
from emdiffuse.models.description import Description, read_description
from emdiffuse.models.specs import LinearSpec
from emdiffuse.restoration.corrections.trust import DENOISE_THICK
from emdiffuse.runtime.errors import ConfigError

DENOISER, FILLER = model_folder("emdiffuse-n"), model_folder("vemdiffuse")
NOISY_THIN = 0.24
"""Noise from which thin slices are no longer kept as measured; most clean FIB-SEM has 0.1 to 0.23."""
EVENLY = 0.7
"""Share of the threshold that three quarters of the slices must reach for all of them to be denoised."""
FARTHEST = 8
"""Largest distance, in pixels, at which noisy slices are denoised together before their gaps are filled."""


def decide(request: Asked, survey: Survey) -> Decision[Asked]:
    """Return the steps that restore an input, and the options that none of them uses."""
    folder = request.model if request.model != Path() else default_model(survey)
    model = read_description(folder)
    if request.denoiser and read_description(request.denoiser).task != "emdiffuse-n":
        raise ConfigError(f"--denoiser: {name_of(request.denoiser)} is no denoiser; name it with `--model`")
    restoring: list[Step | None]
    if model.fills_gaps:
        denoise = _denoise_first(request, survey, model)
        restoring = [denoise, _fill(request, survey, folder, chained=bool(denoise and denoise.model))]
    elif model.task == "emdiffuse-n":
        model = read_description(folder := request.denoiser or folder)
        restoring = [_denoise(request, survey, folder)]
    else:
        restoring = [Step("enlarge", f"with {name_of(folder)}", "this model was named", folder)]
    if request.sampler.uncertainty and request.sampler.samples == 1:
        for step in restoring:
            if step and step.model:
                read_description(step.model).require_variance()
    preparing = [_correct(request, survey, model), _align(request, survey, model)]
    steps = tuple(filter(None, preparing + restoring))
    return Decision(request, steps, tuple(_unused(Decision(request, steps), survey, model)))


def default_model(survey: Survey) -> Path:
    """Return the model for an input whose user names none."""
    gaps = has_gaps(survey.factor) or survey.uneven or (survey.missing and survey.factor >= 1)
    return FILLER if survey.stack and gaps else DENOISER


def _chains(request: Request) -> bool:
    """Return whether an instrument brings all its steps; pinned models and earlier work keep their voxels."""
    pinned = request.model_named and is_pinned(request.model) and not request.denoiser
    return request.follows_instrument and not pinned


def _correct(request: Request, survey: Survey, model: Description) -> Step | None:
    reading = request.reading
    asked = survey.stack and (_chains(request) or reading.without or reading.damage_mask)
    if not (asked or model.fills_gaps or model.context):
        return None
    defects = {
        "inverted, blank and other odd slices": reading.auto_correct and reading.odd_slices != "keep",
        "blank slices": reading.auto_correct and reading.odd_slices == "keep",
        "folds and debris": request.repair,
        "the marked damage": reading.damage_mask,
    }
    action = ", and ".join(filter(defects.get, defects)) or "only the intensity ranges"
    return Step("correct", action, "the slices form a volume")


def _align(request: Request, survey: Survey, model: Description) -> Step | None:
    if not (request.align and (model.fills_gaps or (request.instrument and survey.stack))):
        return None
    if request.align == IF_NEEDED:
        action = "only if a sample of the slices is displaced"
        return Step("align", action, "such slices rarely move", settings={"method": IF_NEEDED})
    reason = "each may be displaced or deformed"
    return Step("align", "the slices to each other", reason, settings={"method": "elastic"})


def _denoise(request: Request, survey: Survey, folder: Path) -> Step:
    """Return the denoising of an input that keeps its grid."""
    sampler, model = request.sampler, read_description(folder)
    if sampler.denoise_first is False and _chains(request):
        return Step("denoise", "no slice", "it was switched off", folder, {"strength": 0.0})
    named = request.model_named and folder == request.model and not request.denoiser
    suited = model.denoises_images and (model.neighbours or not (named or model.learned_from))
    neighbours = request.switch("neighbours", survey.stack and suited)
    reason = "there are no gaps to fill" if request.instrument else "this is the default"
    if named:
        reason = "this model was named" + "; `--denoiser` would keep the other steps" * survey.stack
    settings = {
        "neighbours": neighbours,
        "denoise_first": None if sampler.denoise_first else sampler.denoise_first,
    }
    action = f"{'all slices' if survey.stack else 'the image'} {_denoised_with(folder, neighbours)}"
    return Step("denoise", action, reason, folder, settings)


def _denoise_first(request: Request, survey: Survey, model: Description) -> Step | None:
    """Return the denoising of the slices between which gaps are filled."""
    sampler, is_baseline = request.sampler, isinstance(model.network, LinearSpec)
    if sampler.denoise_first is False or not sampler.strength:
        return None
    if not (request.adjusts_denoising or (_chains(request) and (sampler.denoise_first or not is_baseline))):
        action = f"noisy slices with {model.denoiser}, but only for the network"
        reason = "the model does so; `--denoiser emdiffuse-n` would denoise the result too"
        return Step("denoise", action, reason) if model.corrects_slices or model.noise else None
    threshold = DENOISE_THICK if request.thickness * survey.factor > 1 else NOISY_THIN
    low, median = np.quantile(survey.noise or 0.0, [0.25, 0.5])
    reasons = {
        "it was asked for": sampler.denoise_first,
        "the voxels are cubic": not (request.model_named or has_gaps(survey.factor)),
        f"a sample is noisy (score {median:.2f})": median > threshold and low > EVENLY * threshold,
    }
    for_all = next(filter(reasons.get, reasons), None)
    folder, close = request.denoiser or DENOISER, survey.factor <= (FARTHEST if for_all else MINIMUM_FACTOR)
    neighbours = request.switch("neighbours", close and not read_description(folder).learned_from)
    return Step(
        "denoise",
        f"{'all slices' if for_all else 'only noisy slices, if any,'} {_denoised_with(folder, neighbours)}",
        for_all or "the sample has clean ones; `denoise_first: true` denoises all",
        folder,
        {"denoise_first": True if for_all else None, "neighbours": neighbours, "strength": sampler.strength},
    )


def _denoised_with(folder: Path, neighbours: bool | None) -> str:
    return f"with {name_of(folder)}" + " and their neighbours" * bool(neighbours)


def _fill(request: Request, survey: Survey, folder: Path, chained: bool) -> Step:
    sampler, model = request.sampler, read_description(folder)
    action, regular = f"the gaps with {name_of(folder)}", survey.factor > 1 and not survey.uneven
    if (regular or chained) and model.only_interpolates(survey.factor, sampler):
        action = f"gaps of less than 2 pixels by interpolation, and any others with {name_of(folder)}"
    reason = f"the {'thick' if request.thickness else 'thin'} slices are {survey.factor:.3g} pixels apart"
    reason += " on average" * survey.uneven + ", and some are missing" * survey.missing
    if sampler.empty == "plain" or (sampler.empty is None and (sampler.draws or not model.corrects_slices)):
        reason += "; empty regions, such as resin, may only be interpolated, unless `empty: restore` is set"
    if sampler.even:  # which `view --model` turns on by itself
        action += ", and give the measured slices the texture of the new ones"
        reason += "; `even: false`, the default of `enhance`, keeps their texture"
    return Step("fill", action, reason, folder)


def _unused(decision: Decision[Asked], survey: Survey, model: Description) -> Iterator[tuple[str, str]]:
    """Yield each option that was given but takes no effect, with the reason."""
    request, name = decision.request, name_of(decision.model)
    sampler, reading, instrument = request.sampler, request.reading, request.instrument
    thickness, align = (instrument.thickness, instrument.align) if instrument else (0, False)
    of_gaps = {"thickness": request.thickness != thickness, "positions": reading.positions}
    of_gaps |= {"even": sampler.even}
    of_volumes = {"repair": request.repair, "odd_slices": reading.odd_slices == "correct"}
    of_denoising = {"denoiser": request.denoiser, "neighbours": sampler.neighbours}
    of_networks = {"ensemble": sampler.ensemble > 1, "precision": request.precision != "auto"}
    separate = "only a volume is corrected and aligned" + "; set `--instrument`" * survey.stack
    forbidden, single = sampler.denoise_first is False, not (model.fills_gaps or _chains(request))
    replaced = request.model_named and request.model not in (Path(), decision.model)
    rules: list[tuple[object, dict[str, Any], str]] = [
        (not model.fills_gaps, of_gaps, f"{name} fills no gaps between slices; vemdiffuse does"),
        (decision.images, of_volumes, separate),
        (not decision.alignment, {"align": request.align and request.align != align}, separate),
        (not decision.images, {"particles": reading.particles == "restore"}, "it is for separate images"),
        (not decision.step("denoise") or (forbidden and not single), of_denoising, "no step denoises"),
        (forbidden and not single, {"strength": sampler.strength < 1}, "no step denoises"),
        (single, {"no_denoise_first": forbidden}, f"{name} is the only step"),
        (replaced, {"model": True}, "`--denoiser` replaces it"),
        (isinstance(model.network, LinearSpec), of_networks, f"{name} only interpolates"),
        (model.native and not sampler.draws, {"seed": sampler.seed}, "no sample is drawn; see `--samples`"),
        (
            sampler.samples < 2,
            {"smooth_uncertainty": sampler.smooth_uncertainty},
            "only the spread of samples is smoothed",
        ),
        (not (request.voxel_size or request.factor), {"override": request.override}, "no size is given"),
    ]
    for applies, options, reason in rules:
        yield from ((option, reason) for option, given in options.items() if applies and given)
