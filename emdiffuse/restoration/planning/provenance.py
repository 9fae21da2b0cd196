"""The provenance of a restoration, as both its plan and the workflow compute it."""

from __future__ import annotations

from emdiffuse.config import Restoration, Sampler
from emdiffuse.models.description import Description
from emdiffuse.stores.provenance import Link, made_by


def complete_sampler(settings: Restoration, description: Description, denoised: bool, thick: bool) -> Sampler:
    """Return a sampler with the defaults for a model, and for slices that are `denoised` first or `thick`.

    `consistent` stays open for thick slices that the model corrects; see `corrections.trust`.
    """
    sampler = settings.sampler
    replaced = bool(settings.denoiser and sampler.denoise_first) or (denoised and sampler.even)
    cleaned = replaced or denoised or description.weighs_thick_slices(bool(settings.denoiser))
    gives_mean = description.native and not sampler.draws
    if cleaned and gives_mean and sampler.empty is None:
        sampler = sampler.but(empty="mark")  # interpolated resin would stay noisy
    sampler = description.resolve(sampler)
    weighed = thick and description.weighs_thick_slices(bool(settings.denoiser))
    if sampler.consistent is None and not weighed:
        # matching the measured slices brings their noise back
        sampler = sampler.but(consistent=thick and not replaced)
    return sampler


def restoration_link(settings: Restoration, source: Link, model: Link, *optional: Link | None) -> Link:
    """Return the provenance of the restored voxels; sampler and tiling must have their final values."""
    inputs = (source, model, *filter(None, optional))  # the tissue mask, and the denoiser
    parameters = {
        "sampler": settings.sampler.model_dump(mode="json"),
        "tiling": settings.tiling.model_dump(mode="json"),
    }
    return made_by("restore", f"{settings.dataset} by {settings.model}", parameters, *inputs)


def intervals_link(restoration: Link, calibration: Link) -> Link:
    """Return the provenance of a restoration with calibrated intervals."""
    return made_by("intervals", restoration.name, {}, restoration, calibration)
