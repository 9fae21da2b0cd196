"""Write a trained model: its weights, its description, its metrics and its card, which thus always agree.

A training writes its model here, and so do the round of the uncertainty and the later tests of `adapt`.
"""

import json
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from torch import nn

from emdiffuse.models.backups import back_up_model
from emdiffuse.models.card import write_card
from emdiffuse.models.description import ModelDescription, read_description, training_sources
from emdiffuse.models.networks.build import load_network
from emdiffuse.models.networks.weights import save_model
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.training.choice import WeightsChoice
from emdiffuse.training.convergence import assess_convergence

HISTORY_KEYS = ("name", "made", "task", "training", "augmentation", "emdiffuse", "sources")
"""The keys that a description keeps when the weights of the starting model take the place of its own."""


@dataclass(frozen=True)
class TrainedModel:
    """The outcome of a training; `metrics` is the content of ``metrics.json``."""

    network: nn.Module
    description: ModelDescription
    metrics: dict[str, Any]

    @classmethod
    def read(cls, folder: Path) -> TrainedModel:
        """Read a model that was written before."""
        description = read_description(folder).but(sources=training_sources(folder))
        return cls(load_network(folder), description, json.loads((folder / "metrics.json").read_bytes()))

    def with_choice(self, choice: WeightsChoice, start: Path) -> TrainedModel:
        """Record a choice, and take the weights of the starting model in `start` if it has won."""
        assessment = assess_convergence(self.metrics["history"], self.metrics["outlook"]["ended"], choice)
        metrics = self.metrics | {"outlook": assessment.as_json()}
        if choice.trained:
            return replace(self, metrics=metrics)
        metrics.pop("verdict", None)  # it was about the weights that have now lost
        history = {key: getattr(self.description, key) for key in HISTORY_KEYS}
        return TrainedModel(load_network(start), read_description(start).but(**history), metrics)

    def write(self, folder: Path) -> None:
        """Write all files of the model."""
        # On a stack, the neighbouring slices gain more than most training does.
        description = self.description.but(neighbours=self.description.replaces_denoiser)
        write_json(folder / "metrics.json", self.metrics)
        save_model(folder, self.network, description)
        write_card(folder)
        back_up_model(folder)


def keep_starting_model(folder: Path, start: Path, reason: str) -> None:
    """Override the choice of a finished training run: in its weights, its metrics and its card."""
    TrainedModel.read(folder).with_choice(WeightsChoice.unmeasured(reason), start).write(folder)
