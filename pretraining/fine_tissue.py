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
from pathlib import Path

import numpy as np
import tifffile
import torch
from loops import add_folders, save_like, tune
from numpy.typing import NDArray
from prepare import PATCH, binned, tissues_of
from scipy.ndimage import gaussian_filter
from torch import Tensor

from emdiffuse.config.shipped import model_folder
from emdiffuse.core.networks.mean import MeanNetwork
from emdiffuse.models.networks.build import load_network
from emdiffuse.runtime.progress import setup
from emdiffuse.training.examples.images import GREY_LEVELS, Pair, Scans, choose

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
STEPS = 1200
KEPT = 0.8
"""Share of the change of the weights that is kept; the rest gains little, and costs more on grainy cells."""
Image = NDArray[np.uint8]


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
    noise = scans - truths
    removed = network.residual(scans)
    taught = teacher.residual(scans)
    error, distance, unit = (
        each.square().mean((1, 2, 3)) for each in (removed - noise, removed - taught, taught - noise)
    )
    counts = torch.tensor(COUNTS)
    truth, closeness = (
        (torch.tensor(each) / counts).repeat_interleave(counts) for each in (TRUTH, CLOSENESS)
    )
    return ((truth * error + closeness * distance) / (unit + GREY_LEVELS**-2)).sum()


def main() -> None:
    """Read the command line."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("data", type=Path, help="The folder of public files.")
    add_folders(parser, out=Path("stages/fine-tissue"))
    options = parser.parse_args()
    setup()
    network = load_network(model_folder(TEACHER)).float()
    examples = Examples(options.data, options.raw)
    mean = network.mean
    assert isinstance(mean, MeanNetwork)
    tune(mean, lambda teacher: loss(mean, teacher, *examples.batch()), STEPS, KEPT)
    save_like(model_folder(TEACHER), network, options.out)


if __name__ == "__main__":
    main()
