"""Fine-tune the mean network of a shipped model, so that it neither invents nor erases fine structure.

    python config/pretrained/fine_tune.py emdiffuse-n@4      # or another version in recipes.py

It starts from the previous version of the model, reads the folder `raw` of `prepare.py`, and writes the model
to `experiments/NAME/best`. Every step has its own seed, and an interrupted run resumes from its checkpoint.
"""

from __future__ import annotations

import argparse
from pathlib import Path

import numpy as np
import torch
import torch.nn.functional as F
from optimise import optimise
from recipes import RECIPES, WARMUP, Recipe, Stage
from torch import Tensor, nn

from emdiffuse.config.shipped import model_folder
from emdiffuse.core.networks.mean import MeanNetwork
from emdiffuse.models.description import model_link, read_description, training_sources
from emdiffuse.models.networks.build import NativeNetwork, load_network
from emdiffuse.models.networks.weights import save_model
from emdiffuse.models.specs import NativeSpec
from emdiffuse.stores.provenance import SourceFile, file_sha256, made_by
from emdiffuse.stores.provenance import raw as raw_link
from emdiffuse.version import __version__
from examples import PAIRS, Examples

BATCH, WEIGHT_DECAY, EMA = 12, 0.1, 0.995
FAMILIAR = ("tissue", *PAIRS)
"""Kinds of examples that version 2 was trained on. Its output makes up half of their target."""
STRUCTURELESS = ("structureless", "scrambled", "fast_scans")
"""Kinds of examples in which all nonlinear detail is invented."""
ERROR_EXPONENT = 0.65
"""Errors are divided by this power of the noise variance, so that light and heavy noise count equally."""


def main() -> None:
    """Read the command line."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("model", choices=RECIPES)
    model = parser.parse_args().model
    name, version = model.split("@")
    raw, folder = Path("raw"), Path("experiments", name)
    folder.mkdir(parents=True, exist_ok=True)
    start = f"{name}@{int(version) - 1}"
    network, teacher = (load_network(model_folder(each)) for each in (start, f"{name}@2"))
    assert isinstance(network, NativeNetwork) and network.mean is not None
    assert isinstance(teacher, NativeNetwork) and teacher.mean is not None
    network.mean = train(network.mean, teacher.mean, RECIPES[model], raw, folder / f"checkpoint_{version}.pt")
    save(network, RECIPES[model], start, raw, folder / "best")


def train(
    network: MeanNetwork, teacher: MeanNetwork, recipe: Recipe, raw: Path, checkpoint: Path
) -> MeanNetwork:
    """Train a mean network without its filters, and return the moving average of its weights."""
    network.keep_periodic = network.drop_faint = False
    examples = recipe.examples(raw)

    def loss(step: int) -> Tensor:
        examples.random = np.random.default_rng(step)
        return batch_loss(network, teacher, examples, recipe.stage(step), recipe.penalty)

    rates = [recipe.learning_rate(step) for step in range(recipe.steps)]
    return optimise(network, loss, rates, WEIGHT_DECAY, EMA, checkpoint)


def batch_loss(
    network: nn.Module, teacher: nn.Module, examples: Examples, stage: Stage, penalty: float
) -> Tensor:
    """Draw a batch and return its loss."""
    mixture = stage.mixture
    shares = np.array([share for share, _ in mixture.values()])
    kinds = examples.random.choice(list(mixture), BATCH, p=shares / shares.sum())
    noisy, target = torch.from_numpy(np.stack([examples.draw(kind) for kind in kinds]) / 128).split(1, 1)
    variance = (noisy - target).square().mean((1, 2, 3)).clamp(min=2e-4)
    if (familiar := torch.from_numpy(np.isin(kinds, FAMILIAR))).any():
        with torch.no_grad():
            target[familiar] = (target[familiar] + teacher(noisy[familiar])) / 2
    contrast = target.var((1, 2, 3))
    kept = torch.tensor([stage.grain.get(kind, 0) for kind in kinds]) * contrast / (contrast + variance)
    target = target.lerp(noisy, kept[:, None, None, None])
    output, weights = network(noisy), torch.tensor([mixture[kind][1] for kind in kinds])
    losses = (output - target).square().mean((1, 2, 3)) / variance**ERROR_EXPONENT
    if (structureless := torch.from_numpy(np.isin(kinds, STRUCTURELESS))).any():
        losses[structureless] += penalty * invented(noisy[structureless], output[structureless])
    return (weights * losses).mean()


def invented(noisy: Tensor, output: Tensor) -> Tensor:
    """Return the relative power of the fine detail that no 7 x 7 filter of the input explains."""
    scan, result = (image[..., 2:-2, 2:-2] - F.avg_pool2d(image, 5, 1) for image in (noisy, output))
    columns, result = F.unfold(scan, 7).double(), result[..., 3:-3, 3:-3].flatten(2).double()
    kernel = torch.linalg.solve(columns @ columns.mT + 1e-6 * torch.eye(49), columns @ result.detach().mT)
    return ((result - kernel.mT @ columns).square().mean((1, 2)) / noisy.var((1, 2, 3))).float()


def save(network: nn.Module, recipe: Recipe, start: str, raw: Path, folder: Path) -> None:
    """Write the model, with the filters of its result switched on."""
    name, origin = start.partition("@")[0], model_folder(start)
    description = read_description(origin)
    assert isinstance(description.network, NativeSpec) and description.network.mean is not None
    mean = description.network.mean.model_copy(update=dict.fromkeys(recipe.filters, True))
    sources = [
        SourceFile(path=file.as_posix(), bytes=file.stat().st_size, sha256=file_sha256(file))
        for file in sorted((raw / "cells" / "originals").iterdir())
    ]
    training: dict[str, object] = {
        "steps": recipe.steps,
        "batch": BATCH,
        "learning_rate": recipe.learning_rate(WARMUP),
        "warmup": WARMUP,
    }
    training |= {"optimizer": "muon", "weight_decay": WEIGHT_DECAY, "ema": EMA, "init_from": start}
    updates = {
        "network": description.network.model_copy(update={"mean": mean}),
        "training": training,
        "augmentation": None,
        "sources": tuple(dict.fromkeys((*training_sources(origin), *sources))),
        "emdiffuse": __version__,
        "made": made_by("train", name, {"training": training}, raw_link(sources), model_link(origin)),
    }
    save_model(folder, network, description.model_copy(update=updates))


if __name__ == "__main__":
    main()
