"""Find the options that have no effect in a decision, so that none is silently ignored.

A *decision* holds the steps of a restoration, and the *request* (the user's settings) that they were chosen
for. The *survey* describes the input: whether it is a `stack`, and its `factor`, the slice spacing in pixels.
"""

from collections.abc import Iterator
from itertools import chain

from emdiffuse.config.instruments import has_gaps
from emdiffuse.decision.request import Request
from emdiffuse.decision.steps import Decision, Denoise
from emdiffuse.models.description import read_description
from emdiffuse.models.specs import LinearSpec
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.stores.survey import InputSurvey

UnusedOptions = Iterator[tuple[str, str]]
"""Names of options, each with the reason why it has no effect."""


def unused_options[RequestType: Request](
    decision: Decision[RequestType], survey: InputSurvey
) -> tuple[tuple[str, str], ...]:
    """Return each option that was given but has no effect, with the reason."""
    return tuple(
        chain(
            _unused_volume_options(decision, survey),
            _unused_denoising_options(decision),
            _unused_model_options(decision),
            _unused_sampling_options(decision),
        )
    )


def refuse_unused_keys(request: Request) -> None:
    """Refuse the keys for denoising that do not apply to models which run `alone`."""
    sampler = request.sampler
    name = request.given_model.folder.name
    description = read_description(request.given_model)
    if sampler.neighbours and not (request.denoiser or description.denoises_images):
        raise ConfigError(
            f"sampler.neighbours: this is for denoisers like emdiffuse-n, which {name} is not; omit it"
        )
    if 0 < sampler.strength < 1 and description.fills_gaps and not request.denoiser:
        raise ConfigError("sampler.strength: this weakens the denoising; name a `denoiser`, or remove it")
    if sampler.denoise_first and not description.fills_gaps:
        raise ConfigError(f"sampler.denoise_first: {name} fills no gaps between slices; omit it")


def _unused_if_set(reason: str, **options: object) -> UnusedOptions:
    """Yield the name of each option whose value is true, with the reason."""
    return ((option, reason) for option, value in options.items() if value)


def _unused_volume_options[RequestType: Request](
    decision: Decision[RequestType], survey: InputSurvey
) -> UnusedOptions:
    request = decision.request
    reading = request.reading
    default_thickness = request.instrument.thickness if request.instrument else 0
    default_align = request.instrument.align if request.instrument else None

    if not decision.fills_gaps:
        # No gaps are filled if the voxels are nearly cubic. The user could not foresee that, so a thickness
        # gets no warning then.
        is_nearly_cubic = survey.factor > 1 and not has_gaps(survey.factor)
        yield from _unused_if_set(
            f"{decision.model.label} fills no gaps between slices; vemdiffuse does",
            thickness=request.thickness != default_thickness and not is_nearly_cubic,
            positions=reading.positions,
            even=request.sampler.even,
        )

    if not survey.stack:
        yield from _unused_if_set(
            "this is a single image, and no volume",
            instrument=request.instrument,
            factor=request.factor,
            neighbours=request.sampler.neighbours,
        )
    no_volume_reason = "only a volume is corrected and aligned"
    if survey.stack:
        no_volume_reason += "; set `--instrument`"
    if decision.images:  # the slices are treated as separate images
        unused_repairs = ",".join(kind for kind in request.repairs if kind != "stripes")
        if unused_repairs:  # stripes are removed from any image
            yield f"repair {unused_repairs}" if request.stripes else "repair", no_volume_reason
        yield from _unused_if_set(no_volume_reason, odd_slices=reading.odd_slices == "correct")
    if not decision.alignment:
        yield from _unused_if_set(no_volume_reason, align=request.align not in (None, False, default_align))
        yield from _unused_if_set("the slices are not aligned", drift=request.drift == "remove")
    if not decision.images:
        yield from _unused_if_set(
            "it applies only to separate images", particles=reading.particles == "restore"
        )


def _unused_denoising_options[RequestType: Request](decision: Decision[RequestType]) -> UnusedOptions:
    request = decision.request
    sampler = request.sampler
    is_forbidden = sampler.denoise_first is False
    is_only_step = not (decision.fills_gaps or request.instrument)
    is_switched_off = is_forbidden and not is_only_step
    denoises = decision.step(Denoise) is not None

    if is_switched_off or not denoises:
        yield from _unused_if_set(
            "no step denoises", denoiser=request.denoiser, neighbours=sampler.neighbours
        )
    if not (denoises or decision.fills_gaps):
        yield from _unused_if_set("no step denoises", denoise_first=sampler.denoise_first)
    if is_switched_off:
        yield from _unused_if_set("no step denoises", strength=0 < sampler.strength < 1)
    if is_only_step:
        yield from _unused_if_set(f"{decision.model.label} is the only step", no_denoise_first=is_forbidden)
    if request.named_model and request.named_model.folder != decision.model.folder:
        yield "model", "`--denoiser` replaces it"


def _unused_model_options[RequestType: Request](decision: Decision[RequestType]) -> UnusedOptions:
    request = decision.request
    sampler = request.sampler
    description = read_description(decision.model)

    if isinstance(description.network, LinearSpec):
        yield from _unused_if_set(
            f"{decision.model.label} only interpolates", precision=request.precision != "auto"
        )
    if description.native and not sampler.draws:  # the network computes the mean, and draws no samples
        yield from _unused_if_set("the result is not random; see `--samples`", seed=sampler.seed)
    if description.has_reverse_process:
        is_only_sharpened = sampler.sharpen and sampler.samples == 1
        yield from _unused_if_set(
            "this model sharpens without noise", seed=is_only_sharpened and sampler.seed
        )
    if sampler.samples < 2:
        yield from _unused_if_set(
            "it smooths only a map that comes from `--samples`", smooth_uncertainty=sampler.smooth_uncertainty
        )
    if not (request.voxel_size or request.factor):
        yield from _unused_if_set("no voxel size is given", override=request.override)


def _unused_sampling_options[RequestType: Request](decision: Decision[RequestType]) -> UnusedOptions:
    sampler = decision.request.sampler
    description = read_description(decision.model)
    if description.mean_only or (sampler.sharpen and not description.native):  # such options are refused
        return
    if not description.native:
        yield from _unused_if_set(
            "a single sample has no mean to blend with; see `--samples`",
            texture=sampler.samples == 1 and sampler.texture not in (None, 1),
        )
    elif sampler.steps == 1:
        yield from _unused_if_set(
            "one step gives the mean; see `--steps`", samples=sampler.samples > 1, texture=sampler.texture
        )
    elif sampler.steps and not description.shows_sample(sampler):
        reason = "the image is the mean; `--texture 1` shows a sample"
        if sampler.samples == 1:
            yield "steps", reason
        elif description.has_reverse_process and sampler.steps > description.sampler.steps:
            yield "steps", f"{description.sampler.steps} suffice for the map of the uncertainty, and {reason}"
