"""Train the pretrained volume model further, on a mixture of its own results and the truth.

    python -m pretraining.distil PATCHES OUT [--minutes 80] [--start STAGE]

PATCHES is the patch store of `config/pretrained/vemdiffuse-long.yaml`, and OUT the model folder to write.
Simulating and denoising an example takes several times as long as learning from it, so a pool of examples is
made once, and each step takes flipped crops from it.

With `--start`, another native network is the student, such as a smaller one. It sees more of the truth, and
most often the examples on which it is furthest behind the teacher.
"""

import argparse
import copy
import time
from pathlib import Path
from typing import NamedTuple

import numpy as np
import torch
import torch.nn.functional as F
from numpy.typing import NDArray
from torch import Tensor, nn

from emdiffuse.config import Model, read_config
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.batch import Batch
from emdiffuse.core.flow import NativeProcess
from emdiffuse.core.networks.native import NativeNetwork
from emdiffuse.core.process import Draws
from emdiffuse.core.slice_grid import CONDITION_OFFSETS
from emdiffuse.models.description import read_description
from emdiffuse.models.filters import reproducible_gaussian
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.networks.build import load_network
from emdiffuse.models.networks.weights import save_model
from emdiffuse.patches.cut import PatchStore
from emdiffuse.runtime.allocator import keep_freed_memory
from emdiffuse.training.feed import draw_batch
from emdiffuse.training.optimizers import Muon, optimizer_step, update_average
from emdiffuse.training.sections import SectionLoss

RECIPE = Path(__file__).parents[1] / "config" / "pretrained" / "vemdiffuse-long.yaml"
TEACHER = "vemdiffuse"
EXAMPLE_SIDE = 96
CROP_SIDE = 64
CROP_SLICES = 4
"""Number of slices of a gap that a step learns from."""
BATCH = 8
"""The last example of a batch trains the sampler."""
SECTION_FRACTION = 0.12
"""Fraction of the examples that are real sections, which have no truth."""
LAG_RANGE = (0.03, 0.3)
"""An example is drawn in proportion to the dB by which the student is behind on it, within these limits."""
MEMBRANE_SIGMA = 1.3
"""In pixels."""
MEMBRANE_WEIGHT = 0.5
WARMUP_STEPS = 200
WEIGHT_DECAY = 0.02
AVERAGE_DECAY = 0.998
STEPS_PER_SAVE = 500


class Schedule(NamedTuple):
    """The learning rate, and the weight of the truth in the target; the rest is the teacher's result."""

    learning_rate: float
    truth_weight: float


FIRST_STAGE = Schedule(learning_rate=1.5e-3, truth_weight=0.3)
LATER_STAGE = Schedule(learning_rate=6e-4, truth_weight=0.5)


class Example(NamedTuple):
    """A gap with the teacher's result, and the truth if there is one; images are in half precision."""

    condition: Tensor
    positions: Tensor
    factor: Tensor
    thickness: Tensor
    taught: Tensor
    truth: Tensor | None


def main() -> None:
    """Read the command line."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("patches", type=Path, help="The patch store of the recipe.")
    parser.add_argument("out", type=Path, help="The model folder to write.")
    parser.add_argument("--minutes", type=float, default=80, help="CPU time of the training.")
    parser.add_argument("--examples", type=int, default=5500, help="Size of the pool; each takes 0.4 MB.")
    parser.add_argument("--start", type=Path, help="The folder of the student to start from.")
    options = parser.parse_args()
    keep_freed_memory()
    teacher = RestorationModel.load(model_folder(TEACHER), "cpu")
    recipe = read_config(RECIPE).models["vemdiffuse"]
    pool = make_pool(PatchStore(options.patches), recipe, teacher, options.examples)
    distil(pool, teacher, options.start, options.minutes, options.out)


@torch.no_grad()
def make_pool(patches: PatchStore, recipe: Model, teacher: RestorationModel, count: int) -> list[Example]:
    """Return about `count` examples of the recipe, and of its real sections."""
    recipe = recipe.but(patches=recipe.patches.but(size=EXAMPLE_SIDE))
    process = NativeProcess(native_network(teacher.network).residual_scale)
    assert patches.sections is not None, "the recipe names real sections"
    sections = SectionLoss(patches.sections, teacher, process)
    random = np.random.default_rng(0)
    pool: list[Example] = []
    while len(pool) < SECTION_FRACTION * count:
        batch, _ = sections.example(random)
        pool += examples_of(batch, process.mean(teacher.network, batch), None)
    while len(pool) < count:
        batch, truth = draw_batch(patches, recipe, len(pool), np.arange(BATCH))
        pool += examples_of(batch, process.mean(teacher.network, batch), truth)
    return pool


def examples_of(batch: Batch, taught: Tensor, truth: Tensor | None) -> list[Example]:
    """Split a batch into its gaps, without the absent slices."""
    examples = []
    for row, (condition, positions, factor, thickness) in enumerate(zip(*batch, strict=True)):
        present = ~positions.isnan()
        result = taught[row, present].half()
        target = None if truth is None else truth[row, present].half()
        examples.append(Example(condition.half(), positions[present], factor, thickness, result, target))
    return examples


@torch.no_grad()
def chances_by_lag(pool: list[Example], student: NativeNetwork) -> NDArray[np.float64]:
    """Return the probability with which each example is drawn; real sections keep their share."""
    process = NativeProcess(student.residual_scale)
    lags = np.full(len(pool), np.nan)
    for number, (condition, positions, factor, thickness, taught, truth) in enumerate(pool):
        if truth is not None:
            batch = Batch(condition.float()[None], positions[None], factor[None], thickness[None])
            error = F.mse_loss(process.mean(student, batch)[0], truth.float())
            lags[number] = 10 * torch.log10(error / F.mse_loss(taught.float(), truth.float()))
    weights = lags.clip(*LAG_RANGE)
    weights[np.isnan(weights)] = np.nanmean(weights)
    return np.asarray(weights / weights.sum())


def distil(
    pool: list[Example], teacher: RestorationModel, stage: Path | None, minutes: float, out: Path
) -> None:
    """Train the student for some minutes, and save the moving average of its weights from time to time."""
    start_folder = stage or teacher.directory
    description = read_description(start_folder).but(made=None, training={"init_from": TEACHER})
    torch.manual_seed(0)
    network = native_network(load_network(start_folder)).train().requires_grad_()
    schedule, chances = (LATER_STAGE, chances_by_lag(pool, network)) if stage else (FIRST_STAGE, None)
    average = copy.deepcopy(network).requires_grad_(False)
    optimizer = Muon(network.parameters(), schedule.learning_rate, WEIGHT_DECAY)
    process = NativeProcess(network.residual_scale, mean_share=1 - 1 / BATCH)
    compiled = torch.compile(network)
    random = np.random.default_rng(1)
    start = time.process_time()
    step = 0
    while (fraction := (time.process_time() - start) / (60 * minutes)) < 1:
        examples = [pool[n] for n in random.choice(len(pool), BATCH - 1, p=chances)]
        examples.append(pool[random.integers(len(pool))])
        while examples[-1].truth is None:  # the sampler learns only from the truth
            examples[-1] = pool[random.integers(len(pool))]
        crops = [crop(example, schedule.truth_weight, random) for example in examples[:-1]]
        crops.append(crop(examples[-1], 1.0, random))
        *fields, target = (torch.stack(parts) for parts in zip(*crops, strict=True))
        arguments, wanted = process.example(Batch(*fields), target, Draws(step, BATCH))
        optimizer.zero_grad()
        membrane_loss(process, compiled(*arguments), wanted).backward()
        rate = schedule.learning_rate * min((step + 1) / WARMUP_STEPS, 1.03 - fraction)
        optimizer_step(network, optimizer, rate)
        update_average(average, network, AVERAGE_DECAY, step)
        step += 1
        if step % STEPS_PER_SAVE == 0:
            print(f"step {step}, {fraction:.0%} of the time", flush=True)
            save_model(out, average, description)
    save_model(out, average, description)


def membrane_loss(process: NativeProcess, output: Tensor, wanted: Tensor) -> Tensor:
    """Return the loss with more weight on the scale of membranes, since finer errors are mostly noise."""
    smoothed = (reproducible_gaussian(images, MEMBRANE_SIGMA) for images in (output, wanted))
    return process.loss(output, wanted) + MEMBRANE_WEIGHT * process.loss(*smoothed)


def native_network(network: nn.Module) -> NativeNetwork:
    """Return the network, which must be a native one."""
    assert isinstance(network, NativeNetwork)
    return network


def crop(example: Example, truth_weight: float, random: np.random.Generator) -> tuple[Tensor, ...]:
    """Return the fields of a batch for a flipped part of an example, followed by its target."""
    y, x = random.integers(EXAMPLE_SIDE - CROP_SIDE + 1, size=2)
    box = np.s_[:, y : y + CROP_SIDE, x : x + CROP_SIDE]
    chosen = torch.from_numpy(np.resize(random.permutation(len(example.positions)), CROP_SLICES))
    condition = example.condition[box].float()
    positions = example.positions[chosen]
    target = example.taught[box][chosen].float()
    if example.truth is not None:
        target = torch.lerp(target, example.truth[box][chosen].float(), truth_weight)
    if random.random() < 0.5:
        condition = condition.unflatten(0, (-1, len(CONDITION_OFFSETS))).flip(1).flatten(0, 1)
        positions = 1 - positions
    flipped_axes = [axis for axis in (1, 2) if random.random() < 0.5]
    condition, target = condition.flip(flipped_axes), target.flip(flipped_axes)
    if random.random() < 0.5:
        condition, target = condition.mT, target.mT
    return condition, positions, example.factor, example.thickness, target


if __name__ == "__main__":
    main()
