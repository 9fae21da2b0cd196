"""Translate what an earlier version saved of a training."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from emdiffuse.stores.provenance import Link

RoundLinks = Callable[[Mapping[str, Any]], list[Link]]
"""Returns the provenance of each round, with the keys that affect only rounding as in the given settings."""


def current_state(saved: dict[str, Any]) -> dict[str, Any]:
    """Return a saved state with today's keys. Earlier versions had one round, and models of revision 0."""
    return {"round_starts": [(0, 0.0)], "revision": 0} | saved


def links_as_begun(links: RoundLinks, recorded: Iterable[Link]) -> list[Link] | None:
    """Return the provenance of a training that has recorded one of its rounds, or None.

    Earlier versions also hashed the keys that affect only rounding, so their work keeps the recorded values.
    """
    for link in recorded:
        earlier = links(link.settings)
        if link.hash in (each.hash for each in earlier):
            return earlier
    return None
