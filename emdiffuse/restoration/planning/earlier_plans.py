"""Translate the plans of earlier versions."""

from typing import Any

from emdiffuse.config import Sampler
from emdiffuse.config.settings import Record
from emdiffuse.decision.keys import denoising_from_keys
from emdiffuse.decision.steps import DenoisingStep
from emdiffuse.stores.provenance import Provenance, digest

RETIRED_FIELDS = ("evened", "denoises_empty", "finds_far_padding", "smooth_consistency", "weakened_by_trust")
"""Fields of stored plans for corrections that now always apply."""


def without_retired_fields(content: dict[str, Any]) -> dict[str, Any]:
    """Return the content of a stored plan without the `RETIRED_FIELDS`."""
    return {key: value for key, value in content.items() if key not in RETIRED_FIELDS}


def unrecorded_denoising(sampler: Sampler, images: bool, restored_by: Provenance) -> DenoisingStep:
    """Return the denoising step of a plan up to commit 8981ede4, which recorded none."""
    # The first two inputs are the volume and the main model, so any further model is a denoiser.
    has_denoiser = any(provenance.stage == "model" for provenance in restored_by.inputs[2:])
    return denoising_from_keys(sampler, not images, has_denoiser)


def unversioned_checksum(plan: Record, content: dict[str, Any]) -> str:
    """Return a plan's checksum from before files had versions, which also covers fields without a value."""
    return digest({"version": 2, **_with_stored_values(plan.model_dump(mode="json"), content)})


def _with_stored_values(parsed: Any, stored: Any) -> Any:
    """Put back what parsing has changed, such as the names of training data, which it removes."""
    if isinstance(parsed, dict) and isinstance(stored, dict):
        return {key: _with_stored_values(value, stored.get(key, value)) for key, value in parsed.items()}
    if isinstance(parsed, list) and isinstance(stored, list):
        return list(map(_with_stored_values, parsed, stored, strict=False))  # the checksum judges the rest
    return stored
