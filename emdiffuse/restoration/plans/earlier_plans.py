"""Translate the plans of earlier versions."""

from typing import Any

from emdiffuse.config import Sampler
from emdiffuse.config.settings import Record
from emdiffuse.decision.steps import Denoise, Enlarge, FillGaps, Steps
from emdiffuse.stores.provenance import digest

RETIRED_FIELDS = (
    *("evened", "denoises_empty", "finds_far_padding", "smooth_consistency", "weakened_by_trust"),
    *("denoising", "cubic"),
)
"""Fields of stored plans for corrections that now always apply, and for what the steps now say."""


def without_retired_fields(content: dict[str, Any]) -> dict[str, Any]:
    """Return the content of a stored plan without the `RETIRED_FIELDS`."""
    return {key: value for key, value in content.items() if key not in RETIRED_FIELDS}


def unlisted_steps(content: dict[str, Any], sampler: Sampler, has_denoiser: bool) -> Steps:
    """Return the steps of a plan up to 0.8.0, given the `content` of its file."""
    strength = sampler.strength
    if content["facts"].get("task") == "emdiffuse-r":
        return (Enlarge(strength),)
    stored = content.get("denoising") or _unrecorded_denoising(sampler, content["images"], has_denoiser)
    is_applied_by_trust = content.get("trust") is not None and sampler.consistent is None and strength > 0
    weight = 1.0 if is_applied_by_trust else strength
    denoise = Denoise(stored["slices"], stored["neighbours"], weight, stored["shown_in_result"])
    if content["images"]:
        return (denoise,)
    return denoise, FillGaps(content.get("cubic", False), strength, strength, stored.get("returned_detail"))


def _unrecorded_denoising(sampler: Sampler, images: bool, has_denoiser: bool) -> dict[str, Any]:
    """Return the field `denoising` for a plan up to commit 8981ede4, which lacks it."""
    if images:
        slices = "all" if sampler.strength else "none"
    elif sampler.denoise_first is False:
        slices = "none"
    else:
        slices = "all" if has_denoiser and sampler.denoise_first else "noisy"
    is_shown = images or has_denoiser
    return {"slices": slices, "neighbours": bool(sampler.neighbours), "shown_in_result": is_shown}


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
