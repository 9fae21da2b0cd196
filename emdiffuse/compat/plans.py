"""What the ``plan.json`` of an earlier version does not state."""

from __future__ import annotations

from emdiffuse.stores.provenance import Link


def had_denoising_step(restored_by: Link) -> bool:
    """Return whether a plan denoises in a step of its own; up to commit 8981ede4, only this link shows it."""
    return any(link.stage == "model" for link in restored_by.inputs[2:])
