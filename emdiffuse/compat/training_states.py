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
    saved = {"round_starts": [(0, 0.0)], "revision": 0} | saved
    *ended_rounds, (first_step, _) = saved["round_starts"]
    return {"unused_steps": sum(round_steps[: len(ended_rounds)]) - first_step} | saved
