"""Say how to get a model from a training that was stopped: by a limit that it has already reached."""

import re
from pathlib import Path

from emdiffuse.runtime.files.records import json_or_empty
from emdiffuse.runtime.files.work_folders import work_folder

SHORTEST_MINUTES = 0.01
"""The least time that `adapt` accepts."""
ADAPTATION_FILE = "adapting.json"
"""The file in which `adapt` records its settings, its starting model and the command that finishes it."""


def resuming_advice(run: Path) -> str:
    """Return how to resume or to finish the training whose state is saved in a folder."""
    advice = _advice_to_finish(run)
    return "start again to resume" + (f"; to finish with the best weights so far, {advice}" if advice else "")


def for_adaptation(message: str, command: str | None) -> str:
    """Return a message with its advice to finish a training replaced by that for `adapt`."""
    return re.sub(
        r"set `training\.steps: .*?start again", lambda _: _advice_to_finish_adaptation(command), message
    )


def _advice_to_finish(run: Path) -> str:
    """Return how to finish a project's training; nothing if it has no readable state.

    The limit stays in the configuration. With the step that was reached, later training gets as many steps.
    """
    import torch

    try:
        step = torch.load(run / "state.pt", map_location="cpu", weights_only=True, mmap=True)["step"]
    except Exception:  # the training reports on a damaged state when it starts
        return ""
    return f"set `training.steps: {max(step, 1)}` for this model, without `extra_steps`, and start again"


def _advice_to_finish_adaptation(command: str | None) -> str:
    """Return how to finish `adapt`, given the command that does so, if it is known."""
    return f"run `{command}`" if command else f"repeat `emdiffuse adapt` with `--minutes {SHORTEST_MINUTES}`"


def unfinished_training_message(model: Path) -> str | None:
    """Return how to finish the stopped training that would make a missing model; None if there is none."""
    experiment = model.parent if model.name == "best" else model
    if (experiment / "run" / "state.pt").is_file():
        advice = _advice_to_finish(experiment / "run") or "start again"
    elif model.name and ((work := work_folder(model, "adapting")) / "model/run/state.pt").is_file():
        advice = _advice_to_finish_adaptation(json_or_empty(work / ADAPTATION_FILE).get("finish"))
    else:
        return None
    return f"{model}: its training is unfinished; to finish with the best weights so far, {advice}"
