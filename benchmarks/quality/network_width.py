"""Whether a network for gaps gains from twice the width: learning curves from scratch, on unseen tissue.

    python -m pretraining.prepare DATA --volumes
    python -m benchmarks network_width raw experiments/width --hours 4
    python -m benchmarks network_width raw experiments/width    # only prints the table

The two networks take turns, and see the same examples in the same order: simulated gaps of the shipped
model's recipe, without disturbances. Only the posterior mean is trained. The learning rate is constant and
the weights are averaged, so the curves are valid wherever they end. An interrupted run resumes.

The figures are gains in PSNR over cubic interpolation, averaged over thin slices at factor 8 and thick ones
at factor 4. The times are CPU time on one thread.
"""

import copy
import json
import time
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Annotated

import numpy as np
import tifffile
import torch
import yaml
from numpy.typing import NDArray
from torch import Tensor, nn

from benchmarks.support.tables import Table
from emdiffuse.config import Model
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.batch import Batch, cubic_interpolation
from emdiffuse.core.flow import NativeProcess
from emdiffuse.core.networks.native import NativeNetwork
from emdiffuse.core.process import Draws
from emdiffuse.models.networks.build import load_network
from emdiffuse.patches.gaps import cut_gap
from emdiffuse.patches.origins import Patch
from emdiffuse.runtime.allocator import keep_freed_memory
from emdiffuse.runtime.files.atomic import write_atomically
from emdiffuse.training import checkpoints
from emdiffuse.training.optimizers import new_optimizer, optimizer_step, update_average
from pretraining.examples.gaps import simulated_gap
from pretraining.examples.images import weighted_choice

RECIPE = Path(__file__).parents[2] / "config/pretrained/vemdiffuse.yaml"
WIDTHS = (32, 64)
"""Channels of the shipped network, and twice as many."""
STAGE = 100
"""Steps that one network takes before it is measured, and the other has its turn."""
BATCH, PATCH, DEPTH = 4, 48, 18
"""Examples in a step, their side, and the slices of the deepest target."""
WARMUP = 50
"""Steps in which the learning rate rises."""
AVERAGING = 0.99
"""Decay of the moving average of the weights."""
TESTS = {
    "trained on": "medulla_training1_250.tif",
    "medulla, unseen": "held_out/medulla_far.tif",
    "cortex, unseen": "held_out/cortex_30nm.tif",
}
TEST_GAPS, TEST_SIDE = 8, 96
"""Number and side of the gaps of each kind on which a volume is measured."""

Volume = NDArray[np.float32]
Gaps = tuple[Batch, Tensor]
"""The condition of some gaps, and their target, which is NaN in absent slices."""


@dataclass
class Point:
    """A point of a learning curve, with the gain on each of the `TESTS`."""

    network: str
    steps: int
    seconds: float
    gains: list[float]


def read_volume(path: Path) -> Volume:
    """Read a volume, and map nearly all of its values to [-1, 1]."""
    values = tifffile.imread(path).astype(np.float32)
    low, high = np.percentile(values[::3, ::3, ::3], (0.1, 99.9)).tolist()
    return np.asarray(2 * (values - low) / (high - low) - 1)


def stacked(examples: list[tuple[Patch, float, float]]) -> Gaps:
    """Make a batch of gaps, each of which comes with its factor and slice thickness."""
    rows = [(*cut, factor, thickness) for cut, factor, thickness in examples]
    columns = [torch.from_numpy(np.array(column, np.float32)) for column in zip(*rows, strict=True)]
    condition, target, positions, factor, thickness = columns
    return Batch(condition, positions, factor, thickness), target


def measured_gaps(volume: Volume, factor: int, thickness: int) -> Gaps:
    """Cut gaps at fixed, random places of a volume."""
    random = np.random.default_rng(factor)
    window = max(factor * thickness, 1)
    shape = (3 * factor + window, TEST_SIDE, TEST_SIDE)
    examples = []
    for _ in range(TEST_GAPS):
        z, y, x = random.integers(np.subtract(volume.shape, shape) + 1)
        block = volume[z : z + shape[0], y : y + TEST_SIDE, x : x + TEST_SIDE]
        cut = cut_gap(block, factor, window, end=False, depth=factor)
        examples.append((cut, float(factor), float(thickness)))
    return stacked(examples)


class Experiment:
    """The examples and the tests, which are the same for every network."""

    def __init__(self, raw: Path) -> None:
        recipe = yaml.safe_load(RECIPE.read_text(encoding="utf-8"))
        keys = recipe["models"]["vemdiffuse"]
        keys["patches"]["size"] = PATCH
        self.model = Model.model_validate(keys)
        self.shares = keys["examples"]["simulated"]
        self.volumes = {}
        for name, dataset in recipe["datasets"].items():
            self.volumes[name] = read_volume(raw / Path(dataset["source"]).name)
        self.tests = []
        for name in TESTS.values():
            volume = read_volume(raw / name)
            self.tests.append([measured_gaps(volume, 8, thickness=0), measured_gaps(volume, 4, thickness=1)])
        self.shipped = load_network(model_folder("vemdiffuse")).float().eval()
        assert isinstance(self.shipped, NativeNetwork)
        self.process = NativeProcess(self.shipped.residual_scale, mean_share=1)

    def examples(self, step: int) -> Gaps:
        """Return the examples of a step, which depend only on its number."""
        random = np.random.default_rng(step)
        volumes = [self.volumes[weighted_choice(random, self.shares)] for _ in range(BATCH)]
        return stacked([simulated_gap(volume, self.model, DEPTH, random) for volume in volumes])

    def gains(self, network: nn.Module) -> list[float]:
        """Return the gain of a network over cubic interpolation on each test volume, in dB."""
        return [float(np.mean([self._gain(network, gaps) for gaps in kinds])) for kinds in self.tests]

    @torch.no_grad()
    def _gain(self, network: nn.Module, gaps: Gaps) -> float:
        batch, target = gaps
        error = (self.process.mean(network, batch) - target).square().nanmean()
        baseline = (cubic_interpolation(batch) - target).square().nanmean()
        return float(10 * torch.log10(baseline / error))


class Learner:
    """A network of one width in training, which resumes from its file."""

    def __init__(self, experiment: Experiment, width: int, folder: Path) -> None:
        torch.manual_seed(0)
        self.experiment = experiment
        self.name = f"{width} channels"
        self.path = folder / f"{width}.pt"
        self.network = NativeNetwork(channels=width, residual_scale=experiment.process.scale)
        self.average = copy.deepcopy(self.network).eval().requires_grad_(False)
        self.optimizer = new_optimizer(self.network, experiment.model.training)
        self.curve: list[Point] = []
        if self.path.exists():
            saved = torch.load(self.path, weights_only=True)
            self.network.load_state_dict(saved["network"])
            self.average.load_state_dict(saved["average"])
            self.optimizer.load_state_dict(saved["optimizer"])
            self.curve = [Point(**point) for point in saved["curve"]]

    @property
    def steps(self) -> int:
        return STAGE * len(self.curve)

    @property
    def seconds(self) -> float:
        return self.curve[-1].seconds if self.curve else 0.0

    def train_stage(self) -> None:
        """Take the steps of one stage, measure the averaged weights, and save everything."""
        began = time.process_time()
        for step in range(self.steps, self.steps + STAGE):
            self._take_step(step)
        seconds = self.seconds + time.process_time() - began
        self.curve.append(Point(self.name, self.steps + STAGE, seconds, self.experiment.gains(self.average)))
        state = {
            "network": self.network.state_dict(),
            "average": self.average.state_dict(),
            "optimizer": self.optimizer.state_dict(),
            "curve": [asdict(point) for point in self.curve],
        }
        checkpoints.write(self.path, state)

    def _take_step(self, step: int) -> None:
        process = self.experiment.process
        training = self.experiment.model.training
        arguments, flow = process.example(*self.experiment.examples(step), Draws(step, BATCH))
        self.optimizer.zero_grad()
        torch.autograd.backward(process.loss(self.network(*arguments), flow))
        warmed_up = min((step + 1) / WARMUP, 1)
        optimizer_step(self.network, self.optimizer, warmed_up * training.learning_rate)
        update_average(self.average, self.network, AVERAGING, step)


def train(raw: Path, folder: Path, hours: float) -> None:
    """Train both networks until they have taken the same steps, and together used up the time."""
    torch.set_num_threads(1)
    keep_freed_memory()
    folder.mkdir(parents=True, exist_ok=True)
    experiment = Experiment(raw)
    shipped = Point("shipped", 0, 0, experiment.gains(experiment.shipped))
    narrow, wide = (Learner(experiment, width, folder) for width in WIDTHS)
    while narrow.steps != wide.steps or narrow.seconds + wide.seconds < 3600 * hours:
        behind = wide if wide.steps < narrow.steps else narrow
        behind.train_stage()
        points = [*narrow.curve, *wide.curve, shipped]
        write_atomically(folder / "curves.json", json.dumps([asdict(point) for point in points]))


def print_curves(folder: Path) -> None:
    """Print the points at which the steps have doubled, and the last one that both networks have reached."""
    *points, shipped = (Point(**point) for point in json.loads((folder / "curves.json").read_bytes()))
    last = points[-1].steps  # that of the wide network, which is never ahead
    shown = {last, *(STAGE * 2**doublings for doublings in range(16))}
    table = Table("steps", "network", "CPU minutes", *TESTS)
    for point in sorted(points, key=lambda point: point.steps):
        if point.steps in shown and point.steps <= last:
            table.row(point.steps, point.network, f"{point.seconds / 60:.1f}", *point.gains)
    table.row(None, shipped.network, None, *shipped.gains)


def main(
    raw: Annotated[Path, "the folder that pretraining/prepare.py wrote"],
    folder: Annotated[Path, "where the state is kept"],
    *,
    hours: Annotated[float, "CPU time of both networks together, including earlier runs"] = 0,
) -> None:
    if hours:
        train(raw, folder, hours)
    print_curves(folder)
