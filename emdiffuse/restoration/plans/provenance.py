"""The provenance of a restoration, as both its plan and the workflow compute it."""

from typing import Any

from emdiffuse.config import Restoration, Sampler
from emdiffuse.decision.steps import ReturnedDetail
from emdiffuse.models.description import ModelDescription
from emdiffuse.stores.provenance import Provenance, stage_provenance

MIN_STEPS_FOR_SPREAD = 4
"""Minimum number of sampling steps at which the spread of a volume's samples matches its errors."""


def complete_sampler(
    settings: Restoration,
    description: ModelDescription,
    denoiser: ModelDescription | None,
    denoised: bool,
    thick: bool,
) -> Sampler:
    """Return the sampler of the settings, with the defaults filled in.

    * description, denoiser: the model, and the denoiser of a separate denoising step.
    * denoised: whether the slices are denoised before the network sees them.
    * thick: whether each slice averages over several output slices. If the model corrects such slices,
      `consistent` stays None, and `corrections.trust` decides how closely the result must match each.
    """
    # Find out whether the result has less noise than the measured slices. These are replaced by a denoising
    # step, or by `even`, which interpolates them from the generated slices.
    sampler = settings.sampler
    has_denoising_step = bool(settings.denoiser)
    replaced_by_step = has_denoising_step and sampler.denoise_first
    replaced_by_evening = denoised and sampler.even
    replaced = replaced_by_step or replaced_by_evening
    weighs_slices = description.discounts_noisy_slices(has_denoising_step)
    is_cleaned = replaced or denoised or weighs_slices
    gives_mean = description.native and not sampler.draws
    if is_cleaned and gives_mean and sampler.empty is None:
        sampler = sampler.but(empty="mark")  # only mark empty resin: interpolating it would keep its noise
    sampler = description.resolve(sampler)

    # Prefer the variance heads to a spread of samples that would be too small.
    models = [description, denoiser] if denoiser else [description]
    has_variance_heads = all(model.has_variance for model in models)
    if has_variance_heads and _understates_error(sampler, description):
        sampler = sampler.but(samples=1, uncertainty=True)

    # Decide whether the output slices must average to the thick slices that were measured.
    leaves_consistency_open = thick and weighs_slices
    if sampler.consistent is None and not leaves_consistency_open:
        # matching the measured slices brings their noise back
        sampler = sampler.but(consistent=thick and not replaced)
    return sampler


def _understates_error(resolved: Sampler, description: ModelDescription) -> bool:
    """Return whether the uncertainty map would be the spread of samples that have too few steps."""
    steps = resolved.steps or 1
    return description.fills_gaps and resolved.samples > 1 and steps < MIN_STEPS_FOR_SPREAD


def restoration_provenance(
    settings: Restoration,
    source: Provenance,
    model: Provenance,
    *optional: Provenance | None,
    detail: ReturnedDetail | None = None,
) -> Provenance:
    """Return the provenance of the restored voxels; sampler and tiling must have their final values."""
    inputs = (source, model, *(link for link in optional if link))  # the tissue mask, and the denoiser
    parameters: dict[str, Any] = {
        "sampler": settings.sampler.model_dump(mode="json"),
        "tiling": settings.tiling.model_dump(mode="json"),
    }
    # The detail follows from the instrument, which nothing else here covers. Only thick slices whose
    # consistency is left open get any.
    if detail and settings.sampler.consistent is None:
        parameters["returned_detail"] = detail
    return stage_provenance("restore", f"{settings.dataset} by {settings.model}", parameters, *inputs)


def intervals_provenance(restoration: Provenance, calibration: Provenance) -> Provenance:
    """Return the provenance of a restoration with calibrated intervals."""
    return stage_provenance("intervals", restoration.name, {}, restoration, calibration)
