"""Keep the name of an export from claiming a trained model that has given way to the pretrained one.

The name is made from the *label* of a restoration, which is fixed before any model is trained.
"""

import re
from collections.abc import Iterable
from contextlib import suppress
from itertools import count
from pathlib import Path

from emdiffuse.config import Config, layout
from emdiffuse.decision.record import read_decision
from emdiffuse.runtime.errors import StoreError


def pretrained_labels(config: Config) -> dict[str, str]:
    """Return a substitute for each label that mentions a trained model; no two labels get the same."""
    trained = [name for name, model in config.models.items() if not model.weights]
    labels = dict.fromkeys(item.label for item in config.restorations)
    taken = {label.casefold() for label in labels}
    substitutes = {}
    for label in labels:
        neutral = _without(trained, label)
        if neutral != label:
            numbered = (f"{neutral}-{number}" if number > 1 else neutral for number in count(1))
            substitutes[label] = next(name for name in numbered if name.casefold() not in taken)
            taken.add(substitutes[label].casefold())
    return substitutes


def has_misleading_label(restored: Path) -> bool:
    """Return whether the label of a project's restored store mentions a trained model that has given way."""
    if len(restored.parents) < 4:  # it lies in no project
        return False
    dataset, label, _ = restored.parts[-3:]
    with suppress(StoreError):  # not every restoration has a decision
        choices = read_decision(layout.decision(restored.parents[3], dataset, label)).choices
        return _without((choice.trained for choice in choices if not choice.use_trained), label) != label
    return False


def _without(models: Iterable[str], label: str) -> str:
    """Replace the names of some models in a label, where no letter or digit adjoins them."""
    for name in sorted(models, key=len, reverse=True):
        label = re.sub(rf"(?<![^\W_]){re.escape(name)}(?![^\W_])", layout.PRETRAINED_LABEL, label)
    return label
