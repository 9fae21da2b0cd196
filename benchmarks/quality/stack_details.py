"""The contrast that particles and lattices keep when a stack is denoised.

    python -m benchmarks stack_details VOLUME.tif [--models emdiffuse-n FOLDER]

A pattern is added to seven slices from the far corner of a volume, with noise of sigma 16 that is correlated
along the lines. Its contrast is the regression of the change in the central slice on the pattern, in percent.
The last row has the particles in the next slice, so it shows how much of them leaks into the central one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

import numpy as np
import tifffile
from scipy.ndimage import correlate1d, gaussian_filter

from benchmarks.quality.volume_denoising import KERNEL
from benchmarks.support.data import Images
from benchmarks.support.tables import Table
from emdiffuse.config.shipped import model_folder
from emdiffuse.models.inference import RestorationModel
from emdiffuse.restoration.corrections.denoising import fuse_array, posterior_mean

SIDE, SIGMA, SPACING = 160, 16, 40
NEAREST_FIRST = [3, 2, 4, 1, 5, 0, 6]


def main(volume: Path, *, models: Sequence[str] = ("emdiffuse-n",)) -> None:
    tissue = tifffile.imread(volume)[-7:, -SIDE:, -SIDE:]
    scan = tissue + SIGMA * correlate1d(np.random.default_rng(0).standard_normal(tissue.shape), KERNEL)
    loaded = {name: RestorationModel.load(model_folder(name)) for name in models}
    methods: dict[str, Callable[[Images], Images]] = {
        "3-D Gaussian": lambda stack: gaussian_filter(stack, 0.8)[3],
        "single slices": lambda stack: posterior_mean(loaded[models[0]], stack[3]),
        **{name: partial(central_slice, model) for name, model in loaded.items()},
    }
    plain = {name: method(scan) for name, method in methods.items()}
    table = Table("pattern", *methods)
    for label, pattern, slices in patterns(tissue.shape[1:]):
        stack = scan + pattern * np.isin(range(7), slices)[:, None, None]
        changes = (method(stack) - plain[name] for name, method in methods.items())
        table.row(label, *(f"{np.sum(change * pattern) / np.sum(pattern**2):.0%}" for change in changes))


def central_slice(model: RestorationModel, stack: Images) -> Images:
    """Return the central one of seven slices, denoised with the others."""
    return fuse_array(model, stack[NEAREST_FIRST]).denoised


def patterns(shape: tuple[int, ...]) -> Iterator[tuple[str, Images, Sequence[int]]]:
    """Yield a description, a pattern (y, x), and the slices that show it."""
    y, x = np.indices(shape)
    distance = np.hypot(y % SPACING - SPACING // 2, x % SPACING - SPACING // 2)
    for radius, contrast in ((2, 40), (2, 80), (4, 40), (4, 80)):
        yield f"particles of radius {radius} and contrast {contrast}", -contrast * (distance <= radius), [3]
    patch = (np.abs(y - y.mean()) < 32) & (np.abs(x - x.mean()) < 32)
    for period, amplitude in ((4, 8), (4, 20), (4, 40), (7, 8)):
        lattice = amplitude * patch * np.sin(2 * np.pi * (0.8 * x + 0.6 * y) / period)
        label = f"lattice of period {period} and amplitude {amplitude}"
        yield label, lattice, [3]
        yield f"{label}, in all slices", lattice, range(7)
    yield "particles of radius 4 and contrast 80, in the next slice", -80 * (distance <= 4), [4]
