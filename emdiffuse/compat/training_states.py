"""Translate the training state that an earlier version saved.

* A training run consists of *rounds*: the original training, and one more each time that it is extended.
* Each round has a `Provenance`, whose hash covers its settings and inputs.
* Some settings affect the result only through floating-point rounding. They are no longer hashed, but earlier
  versions did hash them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from emdiffuse.stores.provenance import Provenance

RoundProvenance = Callable[[Mapping[str, Any]], list[Provenance]]
"""Returns the provenance of each round, taking the settings that affect only rounding from its argument."""


def upgrade_training_state(saved: dict[str, Any]) -> dict[str, Any]:
    """Return a saved state with the current keys. Earlier versions had one round, and revision 0."""
    return {"round_starts": [(0, 0.0)], "revision": 0} | saved


def original_round_provenance(
    links: RoundProvenance, recorded: Iterable[Provenance]
) -> list[Provenance] | None:
    """Return the provenance of all rounds of a training run, if one of them was `recorded`; else None.

    The hashes are recomputed with the rounding settings of each recorded provenance, so that the work of
    earlier versions keeps its hashes.

    * links: computes the provenance of all rounds.
    * recorded: the provenances that are found in the folder of the run.
    """
    for provenance in recorded:
        rounds = links(provenance.settings)
        if provenance.hash in (round_provenance.hash for round_provenance in rounds):
            return rounds
    return None
