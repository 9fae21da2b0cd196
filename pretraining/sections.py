"""Teach the volume model to keep the anatomy of real sections, for which there is no isotropic truth.

    python pretraining/sections.py MODEL [raw] [--steps 2300] [--out stages/sections]

Averaged over the depth of a section, the result must return that section, denoised. The network also sees the
averages of pairs of sections, and so learns how real tissue continues along z. The simulated examples of the
long run go on beside these, and are drawn from its patch store.

Some examples get the coarse grain of a block face. It must not be trained without the real sections, because
a network then takes vesicles for grain.
"""

from __future__ import annotations

import argparse
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count
from math import ceil
from pathlib import Path

import cv2
import numpy as np
import tifffile
import torch
import yaml
from loops import Schedule, save_like, take_steps
from torch import Tensor, nn

from emdiffuse.config import Model
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.batch import Batch
from emdiffuse.core.flow import NativeProcess
from emdiffuse.core.networks.native import NativeNetwork
from emdiffuse.core.process import Draws
from emdiffuse.models.filters import reproducible_gaussian
from emdiffuse.models.microscope import disturb_gaps
from emdiffuse.models.networks.build import load_network
from emdiffuse.patches.cut import PatchStore
from emdiffuse.runtime.progress import progress, setup_logging
from emdiffuse.training.augmentation import denoise_some_gaps
from emdiffuse.training.feed import draw_batch
from emdiffuse.training.optimizers import Muon

RECIPE = Path(__file__).resolve().parents[1] / "config/pretrained/vemdiffuse-long.yaml"
"""The configuration of the long run."""
FACTOR = 5
"""Anisotropy factor of the sections."""
SIDE = 96
"""Side of a real example. In a smaller field, the network sees too little of the sections' flicker and warps,
from which it concludes how far to trust them."""
SIMULATED = 5
"""Number of simulated examples in a step; one of them trains the sampler."""
ZOOMS = {1: (0.7, 1.5), 2: (0.45, 1.1)}
"""Range of the magnification of sections that are shown singly, and in pairs."""
SKIPPING = 0.25
"""Fraction of the examples that take every second section. These share as little as those of a TEM."""
GRAINY, SOFT = 0.06, 0.8
"""Fraction of the examples with coarse grain, and of these whose tissue is as smooth as on a block face."""
FLICKER = 10
"""Sigma in pixels of the coarse part of a section's brightness, which the result need not return."""
PAIRED, NARROW = 0.3, 0.25
"""Fraction of the real examples that are averaged in pairs, and of these whose factor is stated as 2."""
WEIGHTS = {1: 0.45, 2: 0.4}
"""Weights of the errors of single sections and of pairs, beside the loss of the simulated examples."""
ERROR_FLOOR = 0.03
"""Squared error, in units of the residual's variance, below which an example gains no more weight."""
SMOOTHNESS = 1.2
"""Weight of the curvature along z of what the training adds. Without it, side views become staircases."""
USES, KEPT = 3, 400
"""How often an example is used, and how many are kept for that. Making one costs more than using it."""
RATE, WARMUP = 2e-4, 30

Example = tuple[Batch, Tensor]


class Examples:
    """Makes simulated gaps with their truth, and gaps between real sections with these sections."""

    def __init__(self, raw: Path, store: Path, start: Callable[[Batch], Tensor], seed: int) -> None:
        self.start = start
        model = Model.model_validate(yaml.safe_load(RECIPE.read_text())["models"]["vemdiffuse"])
        self.denoiser = str(model.augmentation.denoiser)
        self.model = model.but(
            augmentation=model.augmentation.but(denoiser=None, disturbances=False),
            training=model.training.but(batch=1, seed=seed),
        )
        self.patches = PatchStore(store)
        self.stacks = []
        denoised = sorted((raw / "serial").glob("*_denoised.tif"))
        self.files = [file.with_name(file.name.replace("_denoised", "")) for file in denoised]
        for file, denoised_file in zip(self.files, denoised, strict=True):
            measured = tifffile.imread(file)
            low, high = np.percentile(measured, (0.5, 99.5))
            both = np.stack([measured, tifffile.imread(denoised_file)])
            self.stacks.append((2 * (both - low) / (high - low) - 1).astype(np.float32))
        self.random = np.random.default_rng(seed)

    def simulated(self) -> Example:
        """Return one gap and its truth."""
        step = int(self.random.integers(2**31))
        batch, truth = draw_batch(self.patches, self.model, step, np.arange(1))
        condition, truth = self._recorded(batch.condition, truth, batch.thickness)
        return batch._replace(condition=condition), truth

    def real(self, merged: int) -> Example:
        """Return two gaps between single sections, or one between `merged` pairs.

        The target holds the sections in the middle, followed by the planes of the `start`ing model.
        """
        random = self.random
        zoom = 1.0 if random.random() < 0.4 else random.uniform(*ZOOMS[merged])
        step = 2 if merged == 1 and random.random() < SKIPPING else 1
        number = 5 if merged == 1 else 8
        measured, denoised = self._cut(number, step, zoom)
        slices = measured.unflatten(0, (-1, merged)).mean(1)[None]
        middle = denoised[None, (number - 1) // 2 : number // 2 + 1]
        # The sections have defects of their own, so they get others as rarely as thin slices do.
        shown, middle = self._recorded(slices, middle, torch.zeros(1))
        shown = shown.view(2, -1, SIDE, SIDE)
        condition = torch.stack([shown[:, z : z + 4].flatten(0, 1) for z in range(slices.shape[1] - 3)])

        # Each half of a gap lies within one section.
        factor = min(FACTOR * zoom * merged * step, 12)
        if merged == 2 and random.random() < NARROW:
            factor = 2
        planes = 2 * ceil(factor / 3)
        positions = (torch.arange(planes) + 0.5) / planes
        batch = Batch.of_gaps(condition, positions, factor, 1.0)
        with torch.no_grad():
            return batch, torch.cat([middle, self.start(batch).view(1, -1, SIDE, SIDE)], 1)

    def _cut(self, number: int, step: int, zoom: float) -> Tensor:
        """Return a number of sections (2, number, SIDE, SIDE), as they were measured and denoised."""
        random = self.random
        stack = self.stacks[random.integers(len(self.stacks))]
        depth = number * step
        side = round(SIDE / zoom)
        z, y, x = random.integers(np.subtract(stack.shape[1:], (depth, side, side)) + 1)
        block = stack[:, z : z + depth : step, y : y + side, x : x + side]
        method = cv2.INTER_AREA if zoom < 0.7 else cv2.INTER_LANCZOS4
        images = [cv2.resize(image, (SIDE, SIDE), interpolation=method) for image in np.concatenate(block)]
        sections = torch.tensor(np.array(images)).unflatten(0, (2, number))
        sections = sections.flip(1) if random.random() < 0.5 else sections
        return sections * random.uniform(0.6, 1.2) + random.uniform(-0.2, 0.1)

    def _recorded(self, slices: Tensor, truth: Tensor, thickness: Tensor) -> tuple[Tensor, Tensor]:
        """Return slices (1, S, H, W) behind a microscope and the denoiser, and their truth."""
        random = self.random
        draws = Draws(int(random.integers(2**31)), 1)
        if random.random() >= GRAINY:
            disturbed = disturb_gaps(slices, thickness, draws)
            return denoise_some_gaps(disturbed, slices, self.denoiser, draws), truth
        if random.random() < SOFT:
            sigma = random.uniform(0.7, 1.5)
            slices, truth = reproducible_gaussian(slices, sigma), reproducible_gaussian(truth, sigma)
        grain = reproducible_gaussian(draws.normal(*slices.shape[1:]), random.uniform(0.7, 1.3))
        disturbed = slices + random.uniform(0.06, 0.17) * grain / grain.std()
        return denoise_some_gaps(disturbed, slices, self.denoiser, draws), truth


def reused(make: Callable[[], Example], random: np.random.Generator) -> Iterator[Example]:
    """Yield new and recent examples, each flipped and transposed at random."""
    recent: deque[Example] = deque(maxlen=KEPT)
    for number in count():
        if is_new := number % USES == 0:
            recent.append(make())
        batch, target = recent[-1 if is_new else random.integers(len(recent))]
        axes = (2 + np.flatnonzero(random.random(2) < 0.5)).tolist()
        condition, target = batch.condition.flip(axes), target.flip(axes)
        if random.random() < 0.5:
            condition, target = condition.mT, target.mT
        yield batch._replace(condition=condition), target


def simulated_loss(network: nn.Module, process: NativeProcess, examples: list[Example], seed: int) -> Tensor:
    """Return the usual loss of some gaps with their truth."""
    batches, truths = zip(*examples, strict=True)
    batch = Batch(*map(torch.cat, zip(*batches, strict=True)))
    arguments, flow = process.example(batch, torch.cat(truths), Draws(seed, len(examples)))
    return process.loss(network(*arguments), flow)


def real_loss(network: nn.Module, process: NativeProcess, example: Example, merged: int) -> Tensor:
    """Return how far the result between real sections is from those in its middle."""
    batch, target = example
    sections, at_start = target[0].tensor_split([merged])
    result = process.mean(network, batch).flatten(0, 1)
    half = batch.positions.shape[1] // 2
    within = result[half:-half] if merged == 1 else result
    errors = within.unflatten(0, (1, merged, -1)).mean(2) - sections
    errors = errors - reproducible_gaussian(errors, FLICKER)
    loss = errors.square().mean()
    if len(result) > 2:
        curvature = (result - at_start).diff(2, 0) * (half / 3) ** 2
        loss = loss + SMOOTHNESS * curvature.square().mean()
    # Much of the error of a noisy example cannot be avoided, so each counts relative to its own.
    return WEIGHTS[merged] * torch.log(ERROR_FLOOR + loss / process.scale**2)


def main() -> None:
    """Read the command line."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("model", type=model_folder, help="The stage before.")
    parser.add_argument("raw", type=Path, nargs="?", default=Path("raw"), help="The folder of prepare.py.")
    parser.add_argument("--patches", type=Path, default=Path("results/patches/vemdiffuse.zarr"))
    parser.add_argument("--steps", type=int, default=2300)
    parser.add_argument("--seed", type=int, default=6, help="Another one for each stage.")
    parser.add_argument("--out", type=Path, default=Path("stages/sections"), help="Where to write.")
    options = parser.parse_args()
    setup_logging()
    network = load_network(options.model).float().requires_grad_()
    assert isinstance(network, NativeNetwork)
    process = NativeProcess(network.residual_scale, 1 - 1 / SIMULATED)
    start = partial(process.mean, load_network(options.model).float())
    examples = Examples(options.raw, options.patches, start, options.seed)
    random = examples.random
    simulated = reused(examples.simulated, random)
    real = {merged: reused(partial(examples.real, merged), random) for merged in WEIGHTS}

    def next_loss() -> Tensor:
        gaps = [next(simulated) for _ in range(SIMULATED)]
        loss = simulated_loss(network, process, gaps, int(random.integers(2**31)))
        merged = 2 if random.random() < PAIRED else 1
        return loss + real_loss(network, process, next(real[merged]), merged)

    steps = progress(range(options.steps), options.steps, "training", "step")
    optimizer = Muon(network.parameters(), RATE)
    take_steps(network, optimizer, next_loss, Schedule(RATE, WARMUP, options.steps), steps, clip=True)
    save_like(options.model, network.requires_grad_(False), examples.files, options.out)


if __name__ == "__main__":
    main()
