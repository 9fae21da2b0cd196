"""What training on your own data gains, for all four tasks, beside the shipped models and a plain U-Net.

    python -m benchmarks training --tasks emdiffuse-n --seconds 40

The first 60 % of an isotropic volume are the training data, and the last third is the test data. The volume
is the simulated specimen, which no shipped model has seen, unless one is given. Denoising meets streaky noise
that is unlike that of any training; the other tasks get noisy, coarse pixels and thick, noisy slices. The
times are CPU seconds of training on one thread. "Stated" is the gain over the shipped model that the
training run reports. The U-Net learns from the same patches as our network does from scratch.
"""

import json
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from fractions import Fraction
from functools import cached_property
from itertools import product
from math import lcm
from pathlib import Path
from types import SimpleNamespace
from typing import Annotated, Any, Literal

import numpy as np
import tifffile
import torch
from scipy import ndimage
from scipy.signal import lfilter

import emdiffuse
from benchmarks.support.careamics import by_careamics
from benchmarks.support.data import (
    SIGMAS,
    Images,
    acquired,
    smoothed_interpolations,
    temporary_folder,
    thick_slices,
    to_uint8,
)
from benchmarks.support.tables import Table
from benchmarks.support.textbook_unet import TextbookUNet, train_unet
from emdiffuse.acquisition.image_pairs import acquire_pairs
from emdiffuse.config import Model
from emdiffuse.config.datasets import Disturbances
from emdiffuse.config.shipped import shipped_model_for
from emdiffuse.config.tasks import TASKS
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.imaging.resampling import enlarge
from emdiffuse.imaging.specimen import simulate_specimen
from emdiffuse.patches.cut import PatchStore, cut_patches
from emdiffuse.runtime.allocator import keep_freed_memory
from emdiffuse.training import run as bookkeeping
from emdiffuse.training.feed import draw_batch
from emdiffuse.training.recipes import fine_tuning_recipe, local_cpu_kind, measure_disturbances
from emdiffuse.training.train import train

Task = Literal["emdiffuse-n", "emdiffuse-r", "vemdiffuse-i", "vemdiffuse-a"]
Method = Literal["fine-tuned", "scratch", "unet"]
FROM_SCRATCH = {
    "init_from": None,
    "steps": 5000,
    "learning_rate": 4e-3,
    "validate_every": 250,
    "weight_decay": 0.5,
}
"""The training of a small network, which without this weight decay learns a few images by heart."""
FACTOR, PIXEL = 6, 10
SLICE_NOISE = 0.15
"""Noise of the thick slices, relative to the contrast of the tissue."""
IMAGE_SPACING = 6
"""Distance between the slices that serve as separate images."""
UNET_PATCHES = 6000


@dataclass
class Problem:
    """The data of a task, in a folder."""

    task: Task
    volume: Images
    folder: Path
    zoom: int = 2

    @property
    def scale(self) -> int:
        return self.zoom if self.task == "emdiffuse-r" else 1

    @property
    def gaps(self) -> bool:
        return TASKS[self.task].volumetric

    @property
    def shipped(self) -> str:
        return "vemdiffuse" if self.gaps else self.task

    def measured(self, tissue: Images, seed: int) -> Images:
        """Return what the microscope records of some tissue."""
        if self.gaps:
            return thick_slices(tissue, FACTOR, Disturbances(noise=SLICE_NOISE, seed=seed))
        random, contrast = np.random.default_rng(seed), self.volume.std()
        if self.task == "emdiffuse-r":
            binned = tissue.reshape(len(tissue), tissue.shape[1] // self.zoom, self.zoom, -1, self.zoom).mean(
                (2, 4)
            )
            return to_uint8(binned + random.normal(0, 0.3 * contrast, binned.shape))
        streaks = lfilter([0.6], [1, -0.8], random.standard_normal(tissue.shape))
        return to_uint8(tissue + 0.5 * contrast * streaks + random.normal(0, 0.2 * contrast, tissue.shape))

    @cached_property
    def truth(self) -> Images:
        test = self.volume[-(len(self.volume) // 3 // FACTOR * FACTOR) :]
        return test if self.gaps else test[::IMAGE_SPACING]

    @cached_property
    def test(self) -> Images:
        return self.measured(self.truth, 1)

    @property
    def tissue(self) -> Images:
        """The truth of the training data."""
        return self.volume[: len(self.volume) * 3 // 5]

    @cached_property
    def dataset(self) -> Path:
        """The store of the training data."""
        tissue, store = self.tissue, self.folder / "data.ome.zarr"
        if self.task == "vemdiffuse-i":
            return acquired(tissue, store, (PIXEL, PIXEL, PIXEL))
        if self.task == "vemdiffuse-a":
            return acquired(self.measured(tissue, 0), store, (FACTOR * PIXEL, PIXEL, PIXEL), thickness=1)
        acquire_pairs(str(self.write_pairs()), (PIXEL,) * 3, store, "data", scale=self.scale)
        return store

    def write_pairs(self) -> Path:
        """Write the training images, and return their folder."""
        clean = self.tissue[::IMAGE_SPACING]
        for role, images in (("noisy", self.measured(clean, 0)), ("clean", clean)):
            (self.folder / "pairs" / role).mkdir(parents=True)
            for number, image in enumerate(images):
                tifffile.imwrite(self.folder / "pairs" / role / f"{number:03}.tif", image)
        return self.folder / "pairs"

    def model(self, init_from: str | None, changes: dict[str, Any]) -> Model:
        """Return the model that `init` would propose, or a small one from scratch, with some changes."""
        keys: dict[str, Any] = {"task": self.task, "datasets": ["data"]}
        sections = fine_tuning_recipe(self.task, init_from or shipped_model_for(self.task), local_cpu_kind())
        if init_from is None:
            narrow = {"multipliers": [1, 1, 1], "blocks": 1}  # updating wide levels takes the longest
            sections["network"] |= narrow if self.gaps else narrow | {"mean": narrow | {"blocks": 2}}
            sections["training"] |= FROM_SCRATCH
            del sections["patches"]["validation"]
            sections["augmentation"].pop("scan_noise", None)
        if self.gaps:
            keys |= {"factor": FACTOR, "thickness": 1}
            sections["augmentation"]["disturbances"] = measure_disturbances(self.test, thick=True)
        return Model.model_validate(
            keys | changes | {key: part | changes.get(key, {}) for key, part in sections.items()}
        )

    def patches(self, model: Model) -> Path:
        cut_patches([self.dataset], model, self.folder / "patches.zarr")
        return self.folder / "patches.zarr"

    def psnr(self, restored: Images) -> float:
        """Return the PSNR on the test data; for gaps, between the outermost slices."""
        inner = slice(FACTOR // 2, -FACTOR // 2) if self.gaps else slice(None)
        errors = np.clip(restored[inner], 0, 255).astype(np.float32) - self.truth[inner]
        return float(10 * np.log10(255**2 / np.mean(errors**2)))

    def classical(self) -> Iterator[Images]:
        """Yield smoothed interpolations, or Gaussian filters of every width along each axis."""
        if self.gaps:
            yield from smoothed_interpolations(self.test, self.grid)
            return
        images = self.interpolated(self.test)
        yield from (ndimage.gaussian_filter(images, (0, y, x)) for y, x in product(SIGMAS[::2], repeat=2))

    @property
    def grid(self) -> SliceGrid:
        return SliceGrid(len(self.test), Fraction(FACTOR), thickness=Fraction(1))

    def restored(self, model: str | Path) -> Images:
        if self.gaps:
            return np.asarray(emdiffuse.restore(self.test, model, factor=FACTOR, thickness=1, align=False))
        images = np.stack([np.asarray(emdiffuse.restore(image, model), np.float32) for image in self.test])
        return self.interpolated(images)

    def interpolated(self, images: Images) -> Images:
        """Enlarge images to the size of the truth by a cubic spline."""
        rest = self.truth.shape[1] / images.shape[1]
        return np.stack(
            [ndimage.zoom(image, rest, np.float32, mode="reflect", grid_mode=True) for image in images]
        )

    def gain_on_other_noise(self, model: Path) -> float | None:
        """Return the gain of a denoiser over the shipped one on light, white noise."""
        if self.task != "emdiffuse-n":
            return None
        other = replace(self)
        other.test = to_uint8(np.random.default_rng(2).normal(self.truth, 0.15 * self.volume.std()))
        return self.psnr(other.restored(model)) - self.psnr(other.restored(self.shipped))

    @torch.no_grad()
    def restored_by_unet(self, network: TextbookUNet) -> Images:
        low, high = np.percentile(self.test, (0.5, 99.5))
        images = torch.from_numpy(enlarge(2 * (self.test - low) / (high - low) - 1, self.scale))
        if self.gaps:
            inner = [network(images[None, self.grid.around(gap)])[0] for gap in range(self.grid.gaps)]
            restored = np.pad(torch.cat(inner), [(FACTOR // 2,) * 2, (0, 0), (0, 0)], "edge")
        else:
            restored = network(images[:, None])[:, 0].numpy()
        return np.asarray((restored + 1) / 2 * (high - low) + low)


def by_unet(problem: Problem, seconds: float, seed: int) -> float:
    """Train the plain U-Net on the patches of our own recipe, and return its PSNR."""
    model = problem.model(None, {})
    store = PatchStore(problem.patches(model))
    at_once = model.but(training=model.training.but(batch=UNET_PATCHES, seed=seed))
    batch, targets = draw_batch(store, at_once, 0, np.arange(UNET_PATCHES))
    inner = ~((batch.positions < 0) | (batch.positions > 1)).any(1)  # not the first or last gaps of volumes
    positions = batch.positions[inner][0]
    present = ~positions.isnan()
    network = train_unet(
        batch.condition[inner], targets[inner][:, present], positions[present], seconds, seed
    )
    return problem.psnr(problem.restored_by_unet(network))


def by_care(problem: Problem, python: str, seconds: float, seed: int) -> float:
    """Train CARE on the same pairs, and return its PSNR."""
    clean = problem.tissue[::IMAGE_SPACING]
    images = {"noisy": problem.measured(clean, 0), "clean": clean, "test": problem.test}
    return problem.psnr(by_careamics(python, "care", seconds, seed, **images))


def by_recipe(problem: Problem, model: Model, seconds: float, seed: int) -> tuple[float, dict[str, Any]]:
    """Train a model for a CPU time, and return its PSNR and its ``metrics.json``."""
    training = model.training.but(steps=10**6, minutes=seconds / 60, patience=None, seed=seed)
    model = model.but(training=training)
    bookkeeping.time = SimpleNamespace(monotonic=time.process_time)  # type: ignore[assignment]
    with temporary_folder() as folder:
        train(problem.patches(model), model, "mine", folder, "cpu")
        metrics = json.loads((folder / "best" / "metrics.json").read_text(encoding="utf-8"))
        metrics["other"] = problem.gain_on_other_noise(folder / "best")
        return problem.psnr(problem.restored(folder / "best")), metrics


def main(
    volume: Annotated[Path | None, "an isotropic TIFF volume of 8 bits"] = None,
    *,
    tasks: Sequence[Task] = ("emdiffuse-n", "emdiffuse-r", "vemdiffuse-i", "vemdiffuse-a"),
    methods: Sequence[Method] = ("fine-tuned", "scratch", "unet"),
    seconds: Sequence[float] = (40, 300),
    zoom: Annotated[int, "of super-resolution; the shipped model is followed by interpolation"] = 2,
    seeds: Sequence[int] = (0, 1),
    careamics: Annotated[str | None, "Python of an environment with CAREamics, to include CARE"] = None,
    variants: Annotated[Sequence[str], "changes to the recipe to try, each as JSON"] = ("{}",),
) -> None:
    torch.set_num_threads(1)
    keep_freed_memory()
    tissue = tifffile.imread(volume) if volume else simulate_specimen((188, 160, 160), seed=5).image[4:-4]
    cell = lcm(16, zoom)
    tissue = tissue[:, : tissue.shape[1] // cell * cell, : tissue.shape[2] // cell * cell]
    table = Table(
        "task",
        "method",
        "seconds",
        "seed",
        "steps",
        "PSNR",
        "gain over shipped",
        "stated",
        "on other noise",
        "variant",
    )
    for task in tasks:
        with temporary_folder() as folder:
            problem = Problem(task, tissue, folder, zoom)
            shipped = problem.psnr(problem.restored(problem.shipped))
            classical = max(map(problem.psnr, problem.classical()))
            table.row(task, "best classical", None, None, None, classical, classical - shipped)
            table.row(task, "shipped", None, None, None, shipped)
            for limit, seed in product(seconds, seeds) if careamics and task == "emdiffuse-n" else ():
                score = by_care(problem, str(careamics), limit, seed)
                table.row(task, "CARE", f"{limit:g}", seed, None, score, score - shipped)
            for method, limit, seed in product(methods, seconds, seeds):
                if method == "unet":
                    score = by_unet(problem, limit, seed)
                    table.row(task, "plain U-Net", f"{limit:g}", seed, None, score, score - shipped)
                    continue
                for variant in variants:
                    model = problem.model(
                        problem.shipped if method == "fine-tuned" else None, json.loads(variant)
                    )
                    score, metrics = by_recipe(problem, model, limit, seed)
                    figures = (metrics["steps"], score, score - shipped, metrics["outlook"]["gain"])
                    table.row(
                        task, method, f"{limit:g}", seed, *figures, metrics["other"], variant.strip("{}")
                    )
