"""The steps of a decision in words, one line each.

The lines are for microscopists. Lengths are in nanometres if the voxel size is known. The *request* holds the
user's settings, and the *survey* the geometry of the input; its `factor` is the slice spacing in pixels.
"""

from emdiffuse.config import MINIMUM_FACTOR
from emdiffuse.config.instruments import IF_NEEDED, has_gaps
from emdiffuse.config.shipped import ModelRef
from emdiffuse.decision.request import Request
from emdiffuse.decision.steps import (
    Align,
    CorrectDefects,
    Decision,
    Denoise,
    Enlarge,
    FillGaps,
    Step,
    StepChain,
)
from emdiffuse.models.description import read_description
from emdiffuse.models.specs import LinearSpec
from emdiffuse.runtime.wording import format_distance, join_with_and
from emdiffuse.stores.survey import InputSurvey


def describe_steps[RequestType: Request](
    decision: Decision[RequestType], survey: InputSurvey
) -> tuple[str, ...]:
    """Return a numbered line for each step."""
    request = decision.request
    lines = [_describe_step(step, decision, request, survey) for step in decision.steps]
    if decision.filling.returned_detail and request.thickness and request.sampler.consistent is None:
        lines[-1] += "; return some of the measured detail, unless `consistent: false` is set"
    if request.sampler.samples > 1 and not read_description(decision.model).shows_sample(request.sampler):
        lines[-1] += "; the samples give only the uncertainty, unless `texture` is set"
    return tuple(f"{number}. {line}" for number, line in enumerate(lines, 1))


def _describe_step(step: Step, chain: StepChain, request: Request, survey: InputSurvey) -> str:
    match step:
        case CorrectDefects():
            return _describe_correction(step)
        case Align() if step.method == IF_NEEDED:
            return "check the alignment, and correct it if necessary"
        case Align():
            return "align the slices"
        case Denoise() if step.shown_in_result:
            return _describe_denoising(step, chain.models[0], request, survey)
        case Denoise():
            return "denoise the noisy slices with emdiffuse-n, but only as the input of the next step"
        case FillGaps():
            remarks = _filling_remarks(step, chain.model, request, survey)
            return "; ".join([_describe_filling(chain.model, request, survey), *remarks])
        case Enlarge():
            return _describe_enlargement(chain.model, survey)


def _describe_correction(step: CorrectDefects) -> str:
    actions = []
    if step.odd_slices:
        actions.append("look for blank, repeated or inverted slices")
    elif step.blank_slices:
        actions.append("look for blank slices")

    damage = ["folds", "debris"] if step.folds else []
    if step.marked_damage:
        damage.append("the marked damage")
    if damage:
        actions.append(f"fill in {join_with_and(damage)}")
    return ", and ".join(actions) or "measure the intensity range of each slice"


def _describe_denoising(step: Denoise, model: ModelRef, request: Request, survey: InputSurvey) -> str:
    if step.slices == "none":
        return "keep the slices as they were measured, without denoising"
    method = f"with {model.label}"
    if not survey.stack:
        return f"denoise the image {method}"
    if step.neighbours:
        method += ", using their neighbours"
    elif survey.has_unshared_tissue:
        method += ", each alone, as they differ in their finest tissue"
    if step.slices == "noisy":
        return f"denoise the noisy slices {method}, and keep the clean ones"

    line = f"denoise all slices {method}"
    # without an instrument, a hint says that the gaps remain
    is_only_model = request.named_model == model and not request.denoiser
    if is_only_model and request.instrument and has_gaps(survey.factor):
        return f"{line}; to fill the gaps too, name this model with `--denoiser`"
    return line


def _describe_filling(model: ModelRef, request: Request, survey: InputSurvey) -> str:
    method = f"with {model.label}"
    if isinstance(read_description(model).network, LinearSpec):
        method = "by linear interpolation"
    if survey.factor <= 1 and not survey.uneven:
        return f"reconstruct the missing slices {method}"

    result = f"{survey.pixel_size:.4g} nm slices" if survey.pixel_size else "isotropic voxels"
    line = f"reconstruct {result} from {_describe_measured_slices(request.thickness, survey)} {method}"
    if survey.missing:
        line += ", and fill in the missing ones" if survey.pixel_size else ", and fill in the missing slices"
    return line


def _describe_measured_slices(thickness: float, survey: InputSurvey) -> str:
    """Describe the slices of the input; their `thickness` is a fraction of their spacing."""
    spacing = format_distance(survey.factor, survey.pixel_size)
    if thickness == 1 and survey.pixel_size and not survey.uneven:
        return f"{spacing} slices"
    kind = "thick" if thickness else "thin"
    if survey.uneven:
        return f"{kind} slices ({spacing} apart on average)"
    return f"{kind} slices ({spacing} apart)"


def _filling_remarks(step: FillGaps, model: ModelRef, request: Request, survey: InputSurvey) -> list[str]:
    """Return remarks on where interpolation replaces the model, and on changes to the measured slices."""
    description = read_description(model)
    sampler = request.sampler
    remarks = []
    if step.narrow_gaps:
        gaps = f"gaps of less than {format_distance(MINIMUM_FACTOR, survey.pixel_size)}"
        if description.helps_in_narrow_gaps:
            remarks.append(f"in {gaps}, average the result with interpolation")
        else:
            remarks.append(f"in {gaps}, use interpolation instead")

    # Empty regions are interpolated if `empty` is "plain". That is also the default, except for the mean of a
    # model that was trained on disturbed slices.
    restores_resin = description.corrects_slices and not sampler.draws
    skips_resin = sampler.empty == "plain" or (sampler.empty is None and not restores_resin)
    if skips_resin and not isinstance(description.network, LinearSpec):
        remarks.append("only interpolate empty regions such as resin, unless `empty: restore` is set")
    if sampler.even:
        remarks.append("give the measured slices the texture of the new ones, unless `even: false` is set")
    return remarks


def _describe_enlargement(model: ModelRef, survey: InputSurvey) -> str:
    scale = read_description(model).scale
    images = "all slices" if survey.stack else "the image"
    extent = f"{scale}-fold"
    if survey.pixel_size:
        extent = f"from {survey.pixel_size:.4g} nm to {survey.pixel_size / scale:.4g} nm pixels"
    return f"enlarge {images} {extent} with {model.label}"
