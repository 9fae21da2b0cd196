"""Gain from adapting a model to a volume, by minutes of training.

    python -m benchmarks adapting raw/held_out --volumes medulla-20nm gala hemibrain --minutes 2 5 10

The folder is written by `pretraining/prepare.py`. Every R-th slice of a volume is kept; the model is
adapted to these alone, and measured on the dropped slices, xy planes. Minutes are CPU time on one thread, so
that other load on the machine makes no difference.

PSNR is over a range of 255 (8-bit data), in dB; means over planes, ends included.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from fractions import Fraction
from pathlib import Path
from types import SimpleNamespace
from typing import Annotated, Any, NamedTuple

import numpy as np
import tifffile
import torch
from numpy.typing import NDArray

from benchmarks.support.data import (
    best_interpolation,
    mean_score,
    temporary_folder,
    to_uint8,
)
from benchmarks.support.tables import Table
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.enhance.adapt import adapt
from emdiffuse.enhance.one_file import Enhancement, enhance
from emdiffuse.evaluation.metrics import psnr
from emdiffuse.training import run as bookkeeping

Images = NDArray[Any]


class Kind(NamedTuple):
    """A held-out volume: its file, the kept slices, and how it is modified first."""

    file: str
    factor: int
    turned: bool = False
    binned: bool = False
    noise: float = 0.0


KINDS = {
    "medulla": Kind("medulla_far", 6),
    "medulla-20nm": Kind("medulla_far", 4, binned=True),
    "medulla-noisy": Kind("medulla_far", 6, noise=20.0),
    "hemibrain": Kind("hemibrain", 6, turned=True),
    "gala": Kind("gala", 6),
    "celegans": Kind("celegans", 4, turned=True),
}
"""`turned`: y and x are swapped, so that the longer one is y, of which a part is held back. `binned`: 2 x 2
x 2 voxels are averaged; the shipped model has never seen such voxels. `noise`: grey levels of white noise,
added to what is kept and not to the truth."""


def main(
    held_out: Path,
    *,
    volumes: Annotated[Sequence[str], "names from KINDS"] = tuple(KINDS),
    minutes: Sequence[float] = (2, 5, 10),
    model: str = "vemdiffuse",
) -> None:
    torch.set_num_threads(1)
    bookkeeping.time = SimpleNamespace(monotonic=time.process_time)  # type: ignore[assignment]
    table = Table("volume", "smoothed", model, *(f"{limit:g} min" for limit in minutes))
    for name in volumes:
        kind = KINDS[name]
        with temporary_folder() as folder:
            table.row(
                f"{name}, z{kind.factor}",
                *scores(kind, truth_of(kind, held_out), model_folder(model), minutes, folder),
            )


def truth_of(kind: Kind, folder: Path) -> Images:
    truth = tifffile.imread(folder / f"{kind.file}.tif")
    if kind.turned:
        truth = truth.transpose(0, 2, 1)
    if kind.binned:
        z, y, x = (n // 2 for n in truth.shape)
        truth = truth[: 2 * z, : 2 * y, : 2 * x].reshape(z, 2, y, 2, x, 2).mean((1, 3, 5))
        return np.rint(truth).astype(np.uint8)
    return truth[:97, :160, :160]


def scores(kind: Kind, truth: Images, model: Path, minutes: Sequence[float], folder: Path) -> Iterator[float]:
    """Yield the PSNR of smoothed interpolation, and of the model before and after each adaptation."""
    noise = np.random.default_rng(0).normal(0, kind.noise or 1e-9, truth.shape)
    kept = to_uint8(truth + noise)[:: kind.factor]
    tifffile.imwrite(folder / "kept.tif", kept, photometric="minisblack")
    grid = SliceGrid(len(kept), Fraction(kind.factor))
    generated = [z for gap in range(grid.gaps) for z in grid.generated(gap)]

    def score(volume: Images) -> float:
        return mean_score(psnr, volume[generated], truth[generated])

    yield score(best_interpolation(kept, grid, truth))
    yield score(restored(model, kind, folder))
    for limit in minutes:
        out = folder / f"after-{limit:g}"
        adapt(folder / "kept.tif", out, enhancement(model, kind), limit)
        yield score(restored(out, kind, folder))


def enhancement(model: Path, kind: Kind) -> Enhancement:
    return Enhancement(model, factor=Fraction(kind.factor), device="cpu")


def restored(model: Path, kind: Kind, folder: Path) -> Images:
    out = folder / f"{model.name}.tif"
    enhance(folder / "kept.tif", out, enhancement(model, kind))
    return tifffile.imread(out)
