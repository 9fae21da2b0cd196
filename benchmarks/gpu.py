"""Check on a real GPU what `emdiffuse doctor` leaves out: published networks, compiling, memory and training.

    python -m benchmarks gpu [--device cuda] [--checks published repeated]

Each row is a measured value beside its bound, and the exit code is 1 if one exceeds it. Differences between
images are in grey levels of 255.
"""

import sys
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Literal, NamedTuple

import numpy as np
import torch
from torch import Tensor

import emdiffuse
from benchmarks.support.data import temporary_folder, write_volume
from benchmarks.support.tables import Table
from benchmarks.support.timing import timed
from emdiffuse.config import Model, Sampler
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.batch import Batch
from emdiffuse.imaging.specimen import simulate_specimen
from emdiffuse.models.description import ModelDescription
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.networks.build import build_network
from emdiffuse.models.networks.weights import save_model
from emdiffuse.models.specs import UnetSpec
from emdiffuse.patches.cut import cut_patches
from emdiffuse.runtime.progress import silence_logging
from emdiffuse.training.train import train

SIDE = 64
BOUNDS = {"float32": 1e-4, "tf32": 0.01, "float16": 0.01, "bfloat16": 0.1}
"""Largest relative error of one evaluation that is put down to the rounding of a precision."""
SCARCE = 2**30
"""Bytes of a GPU that hold one tile of `vemdiffuse`, but not a batch of four."""


class Row(NamedTuple):
    name: str
    value: float
    bound: float | None = None


def published(device: str, folder: Path) -> Iterator[Row]:
    """Compare a published architecture, with random weights, with the CPU."""
    spec = UnetSpec(in_channels=2, base_channels=32, multipliers=(1, 2), blocks=1)
    torch.manual_seed(0)
    network = build_network(spec)
    for parameter in network.parameters():
        if not parameter.any():  # zeros at the exits would hide the network
            torch.nn.init.normal_(parameter, std=0.05)
    save_model(folder, network, ModelDescription(task="emdiffuse-n", network=spec))

    def evaluate(model: RestorationModel) -> Tensor:
        level = torch.full((1,), 0.5, device=model.device)
        return model.call(lambda x: model.network(x, level), tissue(2)[None]).cpu()

    expected = evaluate(RestorationModel.load(folder))
    for precision, bound in BOUNDS.items():
        error = (
            evaluate(RestorationModel.load(folder, device, precision)) - expected
        ).norm() / expected.norm()
        yield Row(f"published network in {precision}: relative error", float(error), bound)


def compiled(device: str, folder: Path) -> Iterator[Row]:
    """Compare a compiled network, and a CUDA graph, with the eager one."""
    model = RestorationModel.load(model_folder("vemdiffuse"), device, "float32")
    batch = Batch.of_gaps(tissue(19)[None, ::6], torch.arange(1, 6) / 6, 6.0)
    for mode in ("default", "reduce-overhead"):
        error = (sample(model.compiled(mode), batch) - sample(model, batch)).abs().max()
        yield Row(f"compiled ({mode}), against eager", 127.5 * float(error), 0.1)


def repeated(device: str, folder: Path) -> Iterator[Row]:
    """Restore a volume again, and with so little memory that the batch is halved."""
    slices = np.tile(simulate_specimen((25, SIDE, SIDE)).image[::6], (1, 10, 10))
    restore = partial(emdiffuse.restore, slices, "vemdiffuse", factor=6, device=device)
    first = np.asarray(restore()).astype(int)
    yield Row("a second run, against the first", np.abs(np.asarray(restore()) - first).max(), 0)
    if device.startswith("cuda"):
        torch.cuda.empty_cache()
        torch.cuda.set_per_process_memory_fraction(SCARCE / torch.cuda.mem_get_info()[1])
        try:
            yield Row(
                "a run short of memory, against the first", np.abs(np.asarray(restore()) - first).max(), 1
            )
        finally:
            torch.cuda.set_per_process_memory_fraction(1.0)


def training(device: str, folder: Path, steps: int = 300, batch: int = 64) -> Iterator[Row]:
    """Train a network of the default size with each feed."""
    volume = write_volume(folder / "tissue.ome.zarr", simulate_specimen((2 * SIDE,) * 3).image, (10, 10, 10))
    for feed in ("device", "workers"):
        schedule = {"steps": steps, "batch": batch, "validate_every": steps, "feed": feed}
        settings = {"task": "vemdiffuse-i", "datasets": ["tissue"], "factor": 6, "patches": {"size": SIDE}}
        model = Model.model_validate({**settings, "training": schedule})
        cut_patches([volume], model, folder / f"{feed}.zarr")
        with silence_logging(), timed() as elapsed:
            train(folder / f"{feed}.zarr", model, feed, folder / feed, device)
        yield Row(f"patches per second, with `feed: {feed}`", steps * batch / elapsed.wall)


def tissue(slices: int) -> Tensor:
    """Return slices (z, y, x) in network units."""
    return torch.from_numpy(simulate_specimen((slices, SIDE, SIDE)).image) / 127.5 - 1


def sample(model: RestorationModel, batch: Batch) -> Tensor:
    """Return a sample that starts from fixed noise, on the CPU."""
    noise = torch.randn(batch.shape, generator=torch.Generator().manual_seed(0))
    return model.restore(batch, Sampler(name="dpm++", steps=4, texture=1), lambda *_: noise.to(model.device))[
        0
    ].cpu()


CHECKS = {check.__name__: check for check in (published, repeated, training, compiled)}
Name = Literal["published", "repeated", "training", "compiled"]


def main(
    *, device: str = "cuda", checks: Sequence[Name] = ("published", "repeated", "training", "compiled")
) -> None:
    table, failed = Table("check", "value", "bound", "holds"), False
    for name in checks:
        with temporary_folder() as folder:
            for label, value, bound in CHECKS[name](device, folder):
                holds = bound is None or value <= bound
                table.row(label, f"{value:.4g}", bound, None if bound is None else "yes" if holds else "NO")
                failed |= not holds
    sys.exit(failed)
