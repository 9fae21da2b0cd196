"""Translate the training state that an earlier version saved."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from emdiffuse.stores.provenance import Provenance

RoundProvenance = Callable[[Mapping[str, Any]], list[Provenance]]
"""Returns the provenance of each round, with the keys that affect only rounding as in the given settings."""


def upgrade_training_state(saved: dict[str, Any]) -> dict[str, Any]:
    """Return a saved state with the current keys. Earlier versions had one round, and revision 0."""
    return {"round_starts": [(0, 0.0)], "revision": 0} | saved


def original_round_provenance(
    links: RoundProvenance, recorded: Iterable[Provenance]
) -> list[Provenance] | None:
    """Return the provenance of all rounds of a training run, if one of them was `recorded`; else None.

    Earlier versions also hashed the keys that affect only rounding, so their work keeps the recorded values.
    """
    for link in recorded:
        earlier = links(link.settings)
        if link.hash in (round_link.hash for round_link in earlier):
            return earlier
    return None
