"""The settings of small trainings, their starting models, and their results."""

import numpy as np
import torch

from emdiffuse.config import Model
from emdiffuse.models.description import ModelDescription, read_description
from emdiffuse.models.importing import import_model
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.networks.build import build_network
from emdiffuse.models.networks.weights import save_model
from emdiffuse.models.specs import NativeSpec
from emdiffuse.patches.cut import PatchStore
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.training.convergence import assess_convergence
from emdiffuse.training.finishing import TrainedModel

TINY_NETWORK = {"channels": 8, "multipliers": [1], "blocks": 1}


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
        "patches.held_out.MAX_VOLUME_REGIONS": 1,
        "patches.held_out.MAX_IMAGE_REGIONS": 1,
        "patches.held_out.MAX_REGION_GAPS": 4,
        "training.validation.PATCHES_PER_VALIDATION": 2,
    }.items():
        monkeypatch.setattr(f"emdiffuse.{name}", value)


def skip_training(monkeypatch, result):
    """Let the training within `adapt` end at once, with the weights of the model in the folder `result`."""

    def train(job):
        best = job.experiment / "best"
        import_model(result, read_description(result).task, best)
        scores = dict.fromkeys(("validation_psnr", "validation_ssim", "plain_psnr", "plain_ssim"), 1.0)
        history = [{"step": 1, **scores}]
        outlook = assess_convergence(history, "it was skipped").as_json()
        metrics = {"steps": 1, "seconds": 1, "device": "cpu", "history": history, "outlook": outlook}
        write_json(best / "metrics.json", metrics)
        TrainedModel.read(best).write(best)

    monkeypatch.setattr("emdiffuse.project.creation.adaptation.train_locally", train)


def weights(experiment):
    return RestorationModel.load(experiment / "best").network.state_dict()


def tiny_model(task="emdiffuse-n", *, patches=(), network=(), training=(), **keys):
    """Return settings with which a training step takes milliseconds."""
    return Model.model_validate(
        {
            "task": task,
            "datasets": ["a"],
            "factor": 3 if task.startswith("vemdiffuse") else None,
            "patches": {"size": 16, "validation": 0.4, "limit": 8, **dict(patches)},
            "network": {**TINY_NETWORK, **dict(network)},
            "training": {"steps": 4, "batch": 2, "warmup": 2, "seed": 5, **dict(training)},
            **keys,
        }
    )


def save_tiny_model(folder, task="emdiffuse-n", network=(), **keys):
    """Write a model with random weights, none of which is zero; `keys` go into its description."""
    fills_gaps = task.startswith("vemdiffuse")
    spec = {"conditions": 4 if fills_gaps else 1, "residual_scale": 0.2, **TINY_NETWORK, **dict(network)}
    description = ModelDescription(
        name=folder.name, task=task, factors=[3] if fills_gaps else [], network=NativeSpec(**spec), **keys
    )
    torch.manual_seed(0)
    module = build_network(description.network)
    for parameter in module.parameters():
        torch.nn.init.normal_(parameter, std=0.05)
    save_model(folder, module, description)
    return folder


def open_patches(path, **facts):
    """Open a patch store as if it had some other metadata."""
    patches = PatchStore(path)
    patches.facts = patches.facts.but(**facts)
    return patches
