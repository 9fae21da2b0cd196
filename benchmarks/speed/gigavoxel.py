"""CPU minutes per gigavoxel of output for every shipped model, beside BM4D, BM3D and SciPy's cubic zoom.

    python -m benchmarks gigavoxel VOLUME.tif [--sections CORTEX.tif] [--candidates FOLDER]

An isotropic volume is mirrored to slices of `--side` pixels. Denoisers get it with noise of sigma 16, and the
models that fill gaps get every sixth slice, or thick slices with that noise. The time of a model is that of
`emdiffuse.restore(...).save(...)` from one TIFF to another, on one thread and with the default settings,
after a small run that pays for the imports. `--candidates` adds rows for your models. The other methods work
on arrays in memory. BM4D and BM3D (`pip install bm4d bm3d`; omitted without them) are so slow that they get
only a corner.

`--sections` adds real serial sections at an anisotropy factor of 5, with all of their steps.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import numpy as np
import tifffile
import torch
from scipy.ndimage import zoom

import emdiffuse
from benchmarks.support.data import Images, temporary_folder, to_uint8
from benchmarks.support.tables import Table
from benchmarks.support.timing import timed
from emdiffuse.config.shipped import model_folder, shipped_model_for
from emdiffuse.models.description import read_description
from emdiffuse.models.networks.build import load_network
from emdiffuse.models.networks.weights import save_model
from emdiffuse.runtime.allocator import keep_freed_memory

FACTOR, SIGMA, SLICES = 6, 16, 16
SECTIONS_FACTOR = 5
"""Anisotropy factor of the mouse cortex among the public files."""
WARM_UP = np.s_[:4, :64, :64]
Shape = tuple[int, ...]
Method = Callable[[Images], Shape]
"""Restores an array, and returns the shape of the result."""


def main(
    volume: Path,
    *,
    sections: Path | None = None,
    side: int = 640,
    precision: str = "auto",
    candidates: Sequence[str] = (),
) -> None:
    keep_freed_memory()
    torch.set_num_threads(1)
    clean = tifffile.imread(volume)[: FACTOR * (SLICES // 2), :side, :side]
    clean = np.pad(clean, [(0, 0), *((0, side - length) for length in clean.shape[1:])], mode="symmetric")
    real = tifffile.imread(sections)[:SLICES, :side, :side] if sections else None
    table = Table("task", "method", "output", "CPU minutes per gigavoxel")
    for task, name, method, values in cases(clean, real, precision, candidates):
        method(values[WARM_UP] if name not in ("BM4D", "BM3D") else values[:8, :16, :16])
        with timed() as elapsed:
            shape = method(values)
        table.row(task, name, " x ".join(map(str, shape)), f"{elapsed.cpu / 60 / np.prod(shape) * 1e9:.1f}")


def cases(
    clean: Images, sections: Images | None, precision: str, candidates: Sequence[str]
) -> Iterator[tuple[str, str, Method, Images]]:
    """Yield the task, the name of a method, the method, and its input."""
    noisy = to_uint8(np.random.default_rng(0).normal(clean[:SLICES], SIGMA))
    images, distant = noisy[:: SLICES // 4], clean[::FACTOR]

    def variants(model: str, **settings: Any) -> Iterator[tuple[str, Method]]:
        rivals = [name for name in candidates if shipped_model_for(task_of(name)) == model]
        for name in (model, *rivals):
            yield f"`{name}`", partial(restore_file, model=name, precision=precision, **settings)

    for name, method in variants("emdiffuse-n", neighbours=True):
        yield "denoise a stack", name, method, noisy
    with temporary_folder() as folder:  # models that users train have no student network
        shipped = model_folder("emdiffuse-n")
        save_model(folder, load_network(shipped), read_description(shipped).but(student=False))
        without_student = partial(restore_file, model=folder, precision=precision, neighbours=True)
        yield "denoise a stack", "the slower method", without_student, noisy
    if find_spec("bm4d"):
        yield "denoise a stack", "BM4D", partial(block_matching, "bm4d"), noisy[:, :64, :64]
    for name, method in variants("emdiffuse-n", neighbours=False):
        yield "denoise images", name, method, images
    if find_spec("bm3d"):
        yield "denoise images", "BM3D", lambda stack: block_matching("bm3d", stack[0]), images[:, :256, :256]
    small = images[:, : len(clean[0]) // 2, : len(clean[0]) // 2]
    for name, method in variants("emdiffuse-r"):
        yield "enlarge images", name, method, small
    yield "enlarge images", "cubic zoom", lambda stack: np.shape([zoom(image, 2) for image in stack]), small
    for model in ("vemdiffuse", "linear"):
        for name, method in variants(model, factor=FACTOR, align=False):
            yield "fill gaps", name, method, distant
    yield "fill gaps", "cubic zoom", lambda stack: zoom(stack, (FACTOR, 1, 1)).shape, distant[:, :256, :256]
    thick = to_uint8(
        np.random.default_rng(0).normal(clean.reshape(-1, FACTOR, *clean.shape[1:]).mean(1), SIGMA)
    )
    for name, method in variants("vemdiffuse", factor=FACTOR, thickness=1):
        yield "fill gaps of noisy, thick slices", name, method, thick
    if sections is not None:
        for name, method in variants("vemdiffuse", instrument="serial-sections", factor=SECTIONS_FACTOR):
            yield "restore real sections", name, method, sections


def task_of(model: str) -> str:
    return read_description(model_folder(model)).task


def restore_file(values: Images, **settings: Any) -> Shape:
    """Restore an array from one TIFF to another, and return the shape of the result."""
    with temporary_folder() as folder:
        tifffile.imwrite(folder / "input.tif", values, photometric="minisblack")
        restored = emdiffuse.restore(folder / "input.tif", device="cpu", **settings)
        restored.save(folder / "output.tif")
        return tuple(restored.shape)


def block_matching(name: str, values: Images) -> Shape:
    """Denoise an array with the package `bm3d` or `bm4d`, and return the shape of the result."""
    vars(np).setdefault("trapz", np.trapezoid)  # bm4d 4.2 needs this name of older NumPy
    return np.shape(getattr(import_module(name), name)(values / 255, SIGMA / 255))
