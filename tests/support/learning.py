"""The settings of a small gap training, and its results."""

import numpy as np

from emdiffuse.config import Model
from emdiffuse.models.inference import RestorationModel


def model_settings(**training):
    return Model.model_validate(
        {
            "task": "vemdiffuse-i",
            "datasets": ["a"],
            "factor": 3,
            "patches": {"size": 32, "overlap": 0.5, "validation": 0.25, "axes": ["z", "y", "x"]},
            "network": {"channels": 8, "multipliers": [1, 2], "blocks": 1},
            "training": {"steps": 6, "batch": 4, "warmup": 2, "validate_every": 3, "seed": 5, **training},
        }
    )


def train_briefly(monkeypatch, steps=2, samples=False):
    """Let `adapt` take every stage with few steps, patches and regions; `samples` are compared on request."""
    if not samples:
        monkeypatch.setattr("emdiffuse.training.result.sample_errors", lambda model, trials: np.ones(2))
    for name, value in {
        "training.recipes.steps_for_minutes": lambda minutes: steps,
        "training.recipes.DATA_SCALE_RANGE": (0.005, 0.005),
        "enhance.distillation.TRAINING_WINDOWS": 3,
        "enhance.distillation.TEST_WINDOWS": 1,
        "patches.held_out.MAX_VOLUME_REGIONS": 1,
        "patches.held_out.MAX_IMAGE_REGIONS": 1,
        "patches.held_out.MAX_REGION_GAPS": 4,
        "training.validation.PATCHES_PER_VALIDATION": 2,
    }.items():
        monkeypatch.setattr(f"emdiffuse.{name}", value)


def weights(experiment):
    return RestorationModel.load(experiment / "best").network.state_dict()
