"""Continue a finished training run in further rounds.

The first *round* takes as many steps as the setting `steps`. Each entry of `extra_steps` adds another round.

Conventions
-----------
* Every round has its own warm-up and decay of the learning rate, and its own `minutes` and `patience`. It
  starts from the weights and the optimizer with which the previous round ended.
* A model depends on its settings alone: it is the same whether its rounds ran at once or weeks apart.
* The *identity* of a round is the hash of the data and of the settings up to that round. Its final state is
  kept in ``run/round-N``, so that the rounds after it can be changed without repeating it.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from emdiffuse.config import Model
from emdiffuse.models.backups import link_files
from emdiffuse.models.description import read_description
from emdiffuse.runtime.errors import ModelError
from emdiffuse.runtime.progress import logger
from emdiffuse.training import checkpoints

STATE_FILES = ("best.pt", "state.pt")
"""Files of a saved training state; the last one identifies it."""


def keep_round(run: Path, number: int) -> None:
    """Keep the state with which a round ended."""
    link_files(run, run / f"round-{number}", STATE_FILES)


def restore_latest_round(run: Path, identities: Sequence[str]) -> int:
    """Return the last round whose state is saved, and make that state the current one; 0 if there is none."""
    current = checkpoints.saved_identity_in(run) if len(identities) > 1 else None
    for number in reversed(range(len(identities))):
        round_folder = run / f"round-{number}"
        is_last = number == len(identities) - 1
        if not is_last and checkpoints.saved_identity_in(round_folder) == identities[number]:
            link_files(round_folder, run, STATE_FILES)
            return number
        if current == identities[number]:
            return number
    if len(identities) > 1:
        logger.info("%s holds no state to continue from, so the training starts with its first round", run)
    return 0


def warn_of_raised_steps(model: Model, finished: Path) -> None:
    """Point to `extra_steps` if a finished model is about to be trained anew, only with more steps."""
    try:
        previous = read_description(finished).training or {}
    except ModelError:
        return
    current = model.training.model_dump(mode="json")
    steps = previous.get("steps")
    changed = {key for key in current if current[key] != previous.get(key)}
    if changed == {"steps"} and isinstance(steps, int) and steps < current["steps"]:
        logger.warning(
            "`steps` was raised, so the training starts again from step 0; to continue the finished model "
            "instead, stop now and set `steps: %d` and `extra_steps: %d`",
            steps,
            current["steps"] - steps,
        )
