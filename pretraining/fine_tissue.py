"""Teach the denoiser that slightly correlated noise on fine tissue is not grain, and change nothing else.

    python pretraining/fine_tissue.py DATA [raw] [--out stages/fine-tissue]

Run `prepare.py` first. Each step has three kinds of example, whose errors are divided by those of the
starting model, the *teacher*:

* fine tissue, whose membranes are about one pixel wide, learns from its truth;
* grainy tissue with the same noise learns from its truth, and is held close to the teacher;
* the examples of `emdiffuse-n.yaml` are only held close to the teacher.

Ordinary fine-tuning gains as much on fine tissue, but loses up to 0.3 dB on grainy cells.
"""

from __future__ import annotations

import argparse
from collections.abc import Callable
from copy import deepcopy
from pathlib import Path
from typing import TypeVar

import numpy as np
import tifffile
import torch
from numpy.typing import NDArray
from prepare import PATCH, binned, tissues_of
from scipy.ndimage import gaussian_filter
from torch import Tensor, nn

from emdiffuse.config.shipped import model_folder
from emdiffuse.core.networks.mean import MeanNetwork
from emdiffuse.models.description import read_description, training_sources
from emdiffuse.models.networks.build import load_network
from emdiffuse.models.networks.weights import save_model
from emdiffuse.runtime.progress import progress, setup
from emdiffuse.training.examples.images import GREY_LEVELS, Pair, Scans, choose
from emdiffuse.training.optimizers import Muon

TEACHER = "emdiffuse-n@6"
FINE = {("cortex", 5): 30, ("cortex", 4): 20, ("medulla", 3): 10, ("neuropil", 1): 15, ("hemibrain", 1): 10}
FINE |= {("hela", 8): 10, ("axons", 3): 7, ("islet", 6): 5}
GRAINY = {("hela", 1): 10, ("hela", 2): 50, ("hela", 3): 10, ("islet", 1): 25, ("islet", 2): 10}
GRAINY |= {("medulla", 1): 25, ("medulla", 2): 5, ("liver", 1): 5, ("worm", 1): 10, ("fibroblast", 1): 10}
GRAINY |= {("brain", 1): 7, ("cortex", 1): 5}
"""The shares of the tissues, each with a binning."""
SIMULATED = {"tissue": 24, "cells": 34, "sections": 10}
RECORDED = {"brain": 5, "spheres": 12, "scans": 8, "transplanted": 5}
"""The shares of the folders of pairs."""
COUNTS = (5, 6, 5)
TRUTH, CLOSENESS = (1, 0.7, 0), (0, 7, 4)
"""For each kind of example: their number in a step, and the weights of the two parts of their loss."""
STEPS, WARMUP, LEARNING_RATE = 1200, 30, 1.2e-4
KEPT = 0.8
"""Share of the change of the weights that is kept; the rest gains little, and costs more on grainy cells."""
Image = NDArray[np.uint8]
Network = TypeVar("Network", bound=nn.Module)


class Examples:
    """Draws pairs of patches in network units."""

    def __init__(self, data: Path, raw: Path) -> None:
        tissues = tissues_of(data, raw)
        for name in ("cortex", "medulla"):
            tissues[name] = np.concatenate([part for key, part in tissues.items() if key.startswith(name)])
        tissues["hela"] = tifffile.imread(data / "more/hela_sbfsem_a_5x2000.tif")[[0, 1, 3]]
        tissues |= {name: tifffile.imread(raw / f"{name}.tif") for name in ("islet", "fibroblast")}
        self.tissues = {(name, size): binned(tissues[name], size) for name, size in FINE | GRAINY}
        self.pairs = {name: read_pairs(raw / name) for name in SIMULATED | RECORDED}
        self.random = np.random.default_rng(0)

    def batch(self) -> tuple[Tensor, Tensor]:
        """Return the scans and the truths (N, 1, H, W) of a step."""
        pairs = [self.noisy(FINE, lightest=0.3, white=0.2) for _ in range(COUNTS[0])]
        pairs += [self.noisy(GRAINY, lightest=0.1, white=0.6) for _ in range(COUNTS[1])]
        pairs += [self.ordinary() for _ in range(COUNTS[2])]
        axes = (self.random.choice([1, 2], self.random.integers(3), False).tolist() for _ in pairs)
        turned = list(map(np.flip, pairs, axes))
        both = torch.tensor(np.array(turned) * self.random.choice([-1, 1], (len(pairs), 1, 1, 1))).float()
        return both[:, :1], both[:, 1:]

    def noisy(self, shares: dict[tuple[str, int], int], lightest: float, white: float) -> Pair:
        """Return a tissue with noise relative to its contrast, which is `white` with some probability."""
        images = self.tissues[choose(self.random, shares)]
        clean = np.rot90(self.patch(self.random.choice(images)), int(self.random.integers(2)))
        widths = self.random.uniform(0.35, 0.55) + self.random.normal(0, 0.03, 2)
        noise = gaussian_filter(self.random.normal(size=clean.shape), widths * (self.random.random() > white))
        return clean + self.random.uniform(lightest, 0.8) * max(clean.std(), 0.1) * noise / noise.std(), clean

    def ordinary(self) -> Pair:
        """Return a recorded pair or a simulated scan."""
        name = choose(self.random, SIMULATED | RECORDED)
        scan, clean = self.patch(self.pairs[name][self.random.integers(len(self.pairs[name]))])
        return (scan, clean) if name in RECORDED else Scans(clean, None, self.random).draw(for_mean=True)

    def patch(self, images: Image) -> NDArray[np.float64]:
        """Return a random patch of images (..., y, x)."""
        y, x = self.random.integers(np.subtract(images.shape[-2:], PATCH - 1))
        return images[..., y : y + PATCH, x : x + PATCH] / GREY_LEVELS


def read_pairs(folder: Path) -> list[Image]:
    """Return the pairs (2, y, x) in a folder."""
    sides = (sorted(folder.glob(f"{role}_*.tif")) for role in ("noisy", "clean"))
    return [np.stack([tifffile.imread(file) for file in files]) for files in zip(*sides, strict=True)]


def loss(network: MeanNetwork, teacher: MeanNetwork, scans: Tensor, truths: Tensor) -> Tensor:
    """Return the loss of a batch; the filters of the mean take no part in it."""
    noise, removed, taught = scans - truths, network.residual(scans), teacher.residual(scans)
    error, distance, unit = (
        each.square().mean((1, 2, 3)) for each in (removed - noise, removed - taught, taught - noise)
    )
    counts = torch.tensor(COUNTS)
    truth, closeness = (
        (torch.tensor(each) / counts).repeat_interleave(counts) for each in (TRUTH, CLOSENESS)
    )
    return ((truth * error + closeness * distance) / (unit + GREY_LEVELS**-2)).sum()


def train(network: Network, next_loss: Callable[[Network], Tensor], steps: int, kept: float) -> None:
    """Train a network in place; `next_loss` is given the teacher, a copy of its starting state."""
    teacher = deepcopy(network).requires_grad_(False)
    optimizer = Muon(network.requires_grad_().parameters(), LEARNING_RATE)
    schedule = torch.optim.lr_scheduler.LambdaLR(optimizer, lambda n: min((n + 1) / WARMUP, 1 - n / steps))
    for _ in progress(range(steps), steps, "training", "step"):
        optimizer.zero_grad()
        torch.autograd.backward(next_loss(teacher))
        optimizer.step()
        schedule.step()
    for weights, start in zip(network.requires_grad_(False).parameters(), teacher.parameters(), strict=True):
        weights.lerp_(start, 1 - kept)


def save_like(teacher: Path, network: nn.Module, out: Path) -> None:
    """Write a network with the description and the sources of its teacher."""
    description = read_description(teacher).but(sources=training_sources(teacher))
    save_model(out, network.half(), description)


def main() -> None:
    """Read the command line."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("data", type=Path, help="The folder of public files.")
    parser.add_argument("raw", type=Path, nargs="?", default=Path("raw"), help="The folder of prepare.py.")
    parser.add_argument("--out", type=Path, default=Path("stages/fine-tissue"), help="Where to write.")
    options = parser.parse_args()
    setup()
    network, examples = load_network(model_folder(TEACHER)).float(), Examples(options.data, options.raw)
    mean = network.mean
    assert isinstance(mean, MeanNetwork)
    train(mean, lambda teacher: loss(mean, teacher, *examples.batch()), STEPS, KEPT)
    save_like(model_folder(TEACHER), network, options.out)


if __name__ == "__main__":
    main()
