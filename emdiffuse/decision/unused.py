"""Find the options that take no effect in a decision, so that none is ignored in silence."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain

from emdiffuse.decision.steps import Asked, Decision, Denoise, DenoiseForNetwork
from emdiffuse.models.description import read_description
from emdiffuse.models.specs import LinearSpec
from emdiffuse.stores.survey import Survey

Unused = Iterator[tuple[str, str]]
"""Names of options, each with the reason why it takes no effect."""


def unused_options(decision: Decision[Asked], survey: Survey) -> tuple[tuple[str, str], ...]:
    """Return each option that was given but takes no effect, with the reason."""
    return tuple(chain(_of_volumes(decision, survey), _of_denoising(decision), _of_the_model(decision)))


def _given(reason: str, **options: object) -> Unused:
    return ((option, reason) for option, value in options.items() if value)


def _of_volumes(decision: Decision[Asked], survey: Survey) -> Unused:
    request = decision.request
    reading = request.reading
    default_thickness = request.instrument.thickness if request.instrument else 0
    default_align = request.instrument.align if request.instrument else False

    if not decision.fills_gaps:
        # Voxels that are nearly cubic keep their grid, which the user need not foresee.
        is_nearly_cubic = survey.factor > 1 and not request.model_named
        yield from _given(
            f"{decision.model.label} fills no gaps between slices; vemdiffuse does",
            thickness=request.thickness != default_thickness and not is_nearly_cubic,
            positions=reading.positions,
            even=request.sampler.even,
        )

    if not survey.stack:
        yield from _given(
            "this is a single image, and no volume",
            instrument=request.instrument,
            factor=request.factor,
            neighbours=request.sampler.neighbours,
        )
    no_volume = "only a volume is corrected and aligned"
    if survey.stack:
        no_volume += "; set `--instrument`"
    if decision.images:
        yield from _given(no_volume, repair=request.repair, odd_slices=reading.odd_slices == "correct")
    if not decision.alignment:
        yield from _given(no_volume, align=request.align not in (False, default_align))
        yield from _given("the slices are not aligned", drift=request.drift == "remove")
    if not decision.images:
        yield from _given("it applies only to separate images", particles=reading.particles == "restore")


def _of_denoising(decision: Decision[Asked]) -> Unused:
    request = decision.request
    sampler = request.sampler
    forbidden = sampler.denoise_first is False
    is_only_step = not (decision.fills_gaps or request.adds_steps)
    switched_off = forbidden and not is_only_step
    denoises = decision.step(Denoise) or decision.step(DenoiseForNetwork)

    if switched_off or not denoises:
        yield from _given("no step denoises", denoiser=request.denoiser, neighbours=sampler.neighbours)
    if switched_off:
        yield from _given("no step denoises", strength=0 < sampler.strength < 1)
    if is_only_step:
        yield from _given(f"{decision.model.label} is the only step", no_denoise_first=forbidden)
    if request.named_model and request.named_model.folder != decision.model.folder:
        yield "model", "`--denoiser` replaces it"


def _of_the_model(decision: Decision[Asked]) -> Unused:
    request = decision.request
    sampler = request.sampler
    model = read_description(decision.model)

    if isinstance(model.network, LinearSpec):
        yield from _given(
            f"{decision.model.label} only interpolates",
            ensemble=sampler.ensemble > 1,
            precision=request.precision != "auto",
        )
    if model.native and not sampler.draws:
        yield from _given("the result is not random; see `--samples`", seed=sampler.seed)
    if model.has_reverse_process:
        is_only_sharpened = sampler.sharpen and sampler.samples == 1
        yield from _given("this model sharpens without noise", seed=is_only_sharpened and sampler.seed)
    if sampler.samples < 2:
        yield from _given(
            "it smooths only a map that comes from `--samples`", smooth_uncertainty=sampler.smooth_uncertainty
        )
    if not (request.voxel_size or request.factor):
        yield from _given("no voxel size is given", override=request.override)
