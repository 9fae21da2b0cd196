"""Say how to get a model from a training that was stopped: by a time limit that it has already passed."""

from __future__ import annotations

from pathlib import Path

from emdiffuse.runtime.files.additions import json_or_empty
from emdiffuse.runtime.files.work_folders import work_folder

SHORTEST_MINUTES = 0.01
"""The least time that `adapt` accepts."""
FINISHING_ADVICE = f"set `training.minutes: {SHORTEST_MINUTES}` for this model, and start again"
RESUMING_ADVICE = f"start again to resume; to finish with the best weights so far, {FINISHING_ADVICE}"
ADAPTATION_FILE = "adapting.json"
"""The file in which `adapt` records its settings, its starting model and the command that finishes it."""


def advice_to_finish_adaptation(command: str | None) -> str:
    """Return how to finish `adapt`, given the command that does so, if it is known."""
    return f"run `{command}`" if command else f"repeat `emdiffuse adapt` with `--minutes {SHORTEST_MINUTES}`"


def unfinished_training_message(model: Path) -> str | None:
    """Return how to finish the stopped training that would make a missing model; None if there is none."""
    experiment = model.parent if model.name == "best" else model
    if (experiment / "run" / "state.pt").is_file():
        advice = FINISHING_ADVICE
    elif model.name and ((work := work_folder(model, "adapting")) / "model/run/state.pt").is_file():
        advice = advice_to_finish_adaptation(json_or_empty(work / ADAPTATION_FILE).get("finish"))
    else:
        return None
    return f"{model}: its training is unfinished; to finish with the best weights so far, {advice}"
