"""Train a denoiser, mostly by letting it imitate the pretrained one.

    python -m pretraining.distil_denoiser mean RAW OUT [--minutes 60] [--start STAGE]
    python -m pretraining.distil_denoiser later_steps RAW OUT --start STAGE [--minutes 10]
    python -m pretraining.distil_denoiser variance RAW OUT --start STAGE [--minutes 2]

RAW is the folder that `prepare.py` writes, and OUT the model folder to write. The student starts as a copy of
the teacher, or of `--start`. The variance head and the later steps belong to one mean, so train them last. An
example takes longer to make than to learn from, so each step takes flipped crops from a pool, and replaces
only its oldest example. A fixed pool would be memorised.
"""

import argparse
import copy
import time
from collections import deque
from collections.abc import Iterator
from itertools import count, islice
from pathlib import Path
from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor, nn

from emdiffuse.config import Sampler
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.batch import Batch
from emdiffuse.core.networks.mean import MeanNetwork
from emdiffuse.core.networks.reverse import ReverseNetwork
from emdiffuse.models.description import ModelDescription, read_description, training_sources
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.networks.build import load_network
from emdiffuse.models.networks.precision import autocast_for
from emdiffuse.models.networks.weights import save_model
from emdiffuse.runtime.allocator import keep_freed_memory
from emdiffuse.training.optimizers import Muon, optimizer_step, update_average
from emdiffuse.version import __version__
from pretraining.denoiser_examples import SIDE, Examples

TEACHER = "emdiffuse-n"
POOL_SIZE = 2000
CROP_SIDE = 112
"""In much smaller crops, the network always sees the padding, and then smooths whole images too much."""
BATCH = 8
TRANSPOSED_FRACTION = 0.25
"""Most examples keep their scan lines along the rows, as a restoration shows them."""
FAINT_FRACTION = 0.1
"""Fraction of the examples of the variance head that have hardly any noise."""
WARMUP_STEPS = 30
WEIGHT_DECAY = 0.01
AVERAGE_DECAY = 0.997
STEPS_PER_SAVE = 500


class LaterStep(NamedTuple):
    """A step of the teacher: the state, its noise level and the removed part (3, y, x), and the time."""

    images: Tensor
    time: Tensor


def main() -> None:
    """Read the command line."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("part", choices=("mean", "later_steps", "variance"), help="What to train.")
    parser.add_argument("raw", type=Path, help="The folder that prepare.py has written.")
    parser.add_argument("out", type=Path, help="The model folder to write.")
    parser.add_argument("--minutes", type=float, default=60, help="CPU time of the training.")
    parser.add_argument("--start", type=Path, help="The folder of the student to start from.")
    parser.add_argument("--seed", type=int, default=0, help="Give each stage its own.")
    parser.add_argument("--rate", type=float, default=1e-3, help="The highest learning rate.")
    parser.add_argument("--precision", default="float32", help="bfloat16 is faster on some CPUs.")
    options = parser.parse_args()
    keep_freed_memory()
    torch.manual_seed(options.seed)
    teacher = RestorationModel.load(model_folder(TEACHER))
    start = options.start or teacher.directory
    student = reverse_network(load_network(start))
    examples = Examples(options.raw, reverse_network(teacher.network).mean, options.seed)
    autocast, _ = autocast_for("cpu", options.precision)

    if options.part == "mean":
        losses = mean_losses(student.mean, examples, autocast)
        trained: list[nn.Module] = [student.mean]
    elif options.part == "variance":
        losses = variance_losses(student, reverse_network(teacher.network), examples)
        trained = [student.uncertainty]
    else:
        losses = later_losses(student, teacher, examples, autocast)
        trained = [student.timing, student.adapters]
    student.requires_grad_(False)
    for part in trained:
        part.requires_grad_()
    for average in train(student, losses, options.minutes, options.rate):
        save_model(options.out, average, student_description(start))


def student_description(start: Path) -> ModelDescription:
    """Return the description of the student, which inherits the training data of the teacher."""
    return read_description(start).but(
        training={"init_from": TEACHER},
        sources=training_sources(model_folder(TEACHER)),
        made=None,
        emdiffuse=__version__,
    )


def reverse_network(network: nn.Module) -> ReverseNetwork:
    """Return the network, which must have a reverse process."""
    assert isinstance(network, ReverseNetwork)
    return network


def train(network: nn.Module, losses: Iterator[Tensor], minutes: float, rate: float) -> Iterator[nn.Module]:
    """Train for some CPU minutes, and yield the moving average of the weights from time to time."""
    average = copy.deepcopy(network).requires_grad_(False)
    weights = (weight for weight in network.parameters() if weight.requires_grad)
    optimizer = Muon(weights, rate, WEIGHT_DECAY)
    start = time.process_time()
    history: list[float] = []
    while (fraction := (time.process_time() - start) / (60 * minutes)) < 1:
        step = len(history)
        optimizer.zero_grad()
        loss = next(losses)
        torch.autograd.backward(loss)
        optimizer_step(network, optimizer, rate * min((step + 1) / WARMUP_STEPS, 1.02 - fraction))
        update_average(average, network, AVERAGE_DECAY, step)
        history.append(loss.item())
        if len(history) % STEPS_PER_SAVE == 0:
            print(f"{fraction:.0%} of the time, loss {np.mean(history[-STEPS_PER_SAVE:]):.4f}", flush=True)
            yield average
    yield average


def mean_losses(network: MeanNetwork, examples: Examples, autocast: torch.autocast) -> Iterator[Tensor]:
    """Yield the loss of the mean on one batch after another."""
    drawn = (torch.from_numpy(examples.draw()).float() for _ in count())
    for batch in batches(drawn, examples.random):
        scan, removed = torch.stack([crop(images, examples.random) for images in batch]).split(1, 1)
        with autocast:
            predicted = network.residual(scan)
        yield (predicted - removed).square().mean()


def later_losses(
    network: ReverseNetwork, teacher: RestorationModel, examples: Examples, autocast: torch.autocast
) -> Iterator[Tensor]:
    """Yield the loss of the later steps on one batch after another."""
    for batch in batches(later_steps_of(teacher, examples), examples.random):
        crops = [crop(step.images, examples.random) for step in batch]
        state, level, removed = torch.stack(crops).split(1, 1)
        times = torch.cat([step.time for step in batch])
        with autocast:
            predicted = network.removed(state, times, level)
        yield (predicted - removed).square().mean()


def variance_losses(network: ReverseNetwork, teacher: ReverseNetwork, examples: Examples) -> Iterator[Tensor]:
    """Yield the negative Gaussian log-likelihood of the errors of the mean on one batch after another.

    The teacher's head was calibrated on real pairs, so its deviation stands in for the error. Only in nearly
    clean images, from which the student removes other things, is the true error used.
    """

    @torch.no_grad()
    def example() -> Tensor:
        is_faint = examples.random.random() < FAINT_FRACTION
        scan, *truth = examples.faint() if is_faint else [examples.scan()]
        image = torch.tensor(scan)[None, None]
        mean = network.mean(image)
        if is_faint:
            error = mean - torch.tensor(truth[0])
        else:
            error = teacher.uncertainty.deviation(Batch.of_images(image), teacher.mean(image))
        return torch.cat([image, mean, error], 1)[0]

    for batch in batches((example() for _ in count()), examples.random):
        scan, mean, error = torch.stack([crop(images, examples.random) for images in batch]).split(1, 1)
        deviation = network.uncertainty.deviation(Batch.of_images(scan), mean)
        yield (deviation.log() + (error / deviation).square() / 2).mean()


def batches[Example](examples: Iterator[Example], random: np.random.Generator) -> Iterator[list[Example]]:
    """Yield random batches from a pool of the latest examples."""
    pool = deque(islice(examples, POOL_SIZE), maxlen=POOL_SIZE)
    for example in examples:
        pool.append(example)
        yield [pool[n] for n in random.integers(POOL_SIZE, size=BATCH)]


def later_steps_of(teacher: RestorationModel, examples: Examples) -> Iterator[LaterStep]:
    """Yield the steps that the teacher takes when it sharpens scans or draws samples."""
    scale = reverse_network(teacher.network).residual_scale
    steps: list[LaterStep] = []

    def record(_: nn.Module, arguments: tuple[Tensor, ...], output: Tensor) -> None:
        if len(arguments) > 1:  # the mean takes only the scan
            state, step_time, level = arguments
            images = torch.cat([state - state.mean(), level, scale * output], 1)[0]
            steps.append(LaterStep(images / level.square().mean().sqrt(), step_time))

    samplers = [
        teacher.description.resolve(Sampler(**option)) for option in ({"sharpen": 0.3}, {"texture": 1})
    ]
    with teacher.network.register_forward_hook(record):
        while True:
            scan = torch.from_numpy(examples.scan())[None, None]
            sampler = samplers[examples.random.integers(len(samplers))]
            teacher.restore(Batch.of_images(scan), sampler, lambda *_: torch.randn(1, 1, SIDE, SIDE))
            yield from steps
            steps.clear()


def crop(images: Tensor, random: np.random.Generator) -> Tensor:
    """Return a flipped part of some images (n, y, x)."""
    y, x = random.integers(SIDE - CROP_SIDE + 1, size=2)
    flipped_axes = [axis for axis in (1, 2) if random.random() < 0.5]
    part = images[:, y : y + CROP_SIDE, x : x + CROP_SIDE].flip(flipped_axes)
    return part.mT if random.random() < TRANSPOSED_FRACTION else part


if __name__ == "__main__":
    main()
