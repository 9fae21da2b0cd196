"""Translate the training state that an earlier version saved.

A training run consists of *rounds*: the original training, and one more each time that it is extended.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any


def upgrade_training_state(saved: dict[str, Any], round_steps: Sequence[int]) -> dict[str, Any]:
    """Return a saved state with the current keys; `round_steps` are the configured steps of each round.

    The first versions had one round, and revision 0.
    """
    round_starts: list[tuple[int, float]] = saved.get("round_starts", [(0, 0.0)])
    *ended_rounds, (first_step, _) = round_starts
    unused_steps = sum(round_steps[: len(ended_rounds)]) - first_step
    return {"round_starts": round_starts, "revision": 0, "unused_steps": unused_steps} | saved
