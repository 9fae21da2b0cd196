"""Translate the training state that an earlier version saved.

A training run consists of *rounds*: the original training, and one more each time that it is extended.
A state used to be identified by the hash of its whole provenance, which includes the limits.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from emdiffuse.models.description import model_provenance, weights_hash
from emdiffuse.runtime.errors import ModelError, StoreError
from emdiffuse.stores.provenance import Provenance, read_provenance
from emdiffuse.training import checkpoints
from emdiffuse.training.provenance import SETTINGS_FILE, recorded_provenances, training_identity


def upgrade_training_state(saved: dict[str, Any], round_steps: Sequence[int]) -> dict[str, Any]:
    """Return a saved state with the current keys; `round_steps` are the configured steps of each round.

    The first versions had one round, and revision 0.
    """
    round_starts: list[tuple[int, float]] = saved.get("round_starts", [(0, 0.0)])
    *ended_rounds, (first_step, _) = round_starts
    unused_steps = sum(round_steps[: len(ended_rounds)]) - first_step
    return {"round_starts": round_starts, "revision": 0, "unused_steps": unused_steps} | saved


def has_former_identity(folder: Path, provenance: Provenance) -> bool:
    """Return whether a state has the hash of this training, with any limits that are on record."""
    records = [provenance, *recorded_provenances(folder.parent)]
    with suppress(StoreError):
        records.append(read_provenance(folder / SETTINGS_FILE))
    hashes = {record.hash for record in records if training_identity(record) == training_identity(provenance)}
    saved = checkpoints.peek(folder / "state.pt")
    # The hash of a later round is not on record, but the final state of the first round was kept.
    is_later_round = len(saved.get("round_starts", ())) > 1
    first_round = checkpoints.saved_identity_in(folder / "round-0")
    return saved["identity"] in hashes or (is_later_round and first_round in hashes)


def upgrade_uncertainty_state(run: Path) -> None:
    """Identify the state of the last round by the weights of its mean, and not by their provenance."""
    with suppress(ModelError):  # the mean exists only while that round is unfinished
        mean = run / "mean"
        earlier = model_provenance(mean).hash
        if checkpoints.saved_identity_in(run / "uncertainty") == earlier:
            checkpoints.relabel(run / "uncertainty" / "state.pt", earlier, weights_hash(mean))
