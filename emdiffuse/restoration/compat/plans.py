"""Translate restorations that do not come with their steps: old plans, and keys that spell the steps out."""

from __future__ import annotations

from typing import Any

from emdiffuse.config import Sampler
from emdiffuse.config.settings import Record
from emdiffuse.decision.steps import DenoisingStep
from emdiffuse.stores.provenance import Link, digest

RETIRED_FIELDS = ("evened", "denoises_empty", "finds_far_padding")
"""Fields of stored plans for corrections that now always apply."""


def without_retired_fields(content: dict[str, Any]) -> dict[str, Any]:
    """Return the content of a stored plan without the `RETIRED_FIELDS`."""
    return {key: value for key, value in content.items() if key not in RETIRED_FIELDS}


def denoising_in_keys(sampler: Sampler, fills_gaps: bool, has_denoiser: bool) -> DenoisingStep:
    """Return the step that the keys of a restoration stand for."""
    neighbours = bool(sampler.neighbours)
    if not fills_gaps:
        return DenoisingStep("all" if sampler.strength else "none", neighbours, shown_in_result=True)
    if sampler.denoise_first is False:
        return DenoisingStep("none", neighbours, shown_in_result=has_denoiser)
    is_forced = has_denoiser and sampler.denoise_first
    return DenoisingStep("all" if is_forced else "noisy", neighbours, shown_in_result=has_denoiser)


def had_denoising_step(restored_by: Link) -> bool:
    """Return whether a plan denoises in a step of its own; up to commit 8981ede4, only this link shows it."""
    return any(link.stage == "model" for link in restored_by.inputs[2:])


def first_checksum(plan: Record) -> str:
    """Return the checksum of a plan before files had versions: also of the fields without a value."""
    return digest({"version": 2, **plan.model_dump(mode="json")})
