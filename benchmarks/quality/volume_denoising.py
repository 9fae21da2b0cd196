"""Denoising of volumes, compared with slice-by-slice denoising, Gaussians and BM4D.

    python -m benchmarks volume_denoising VOLUME.tif ... [--every 4] [--levels 16 30]

Noise that is correlated along the lines is added to the far corner of each volume; `--every` thins it along
z. The PSNR is over all voxels, for a range of 255. The Gaussians are oracle-tuned, with separate widths along
z and in the plane. BM4D (`pip install bm4d`; omitted without it) is given the true spectrum of the noise. The
volume's own noise counts as truth, which favours methods that know what noise was added.
"""

from collections.abc import Iterator, Sequence
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import numpy as np
import tifffile
from numpy.typing import NDArray
from scipy.ndimage import correlate1d, gaussian_filter

import emdiffuse
from benchmarks.support.data import to_uint8
from benchmarks.support.tables import Table
from benchmarks.support.timing import timed
from emdiffuse.evaluation.metrics import psnr

KERNEL = np.array([0.3, 1.0, 0.3]) / 1.18**0.5
"""Gives white noise the correlation of real scans: 0.5 between adjacent pixels of a line."""
SIGMAS = (0.3, 0.4, 0.5, 0.6, 0.7, 0.8, 0.9, 1.0, 1.2, 1.4, 1.7)
SLICES, SIDE = 32, 160
Rows = dict[str, tuple[float, ...]]


def main(volumes: Sequence[Path], *, every: int = 1, levels: Sequence[float] = (16, 30)) -> None:
    output = Table()
    for label, row in table(volumes, levels, every):
        output.named_row({"volume, noise": label} | {name: value for name, (value,) in row.items()})


def table(
    paths: Sequence[Path], levels: Sequence[float] = (16, 30), every: int = 1
) -> Iterator[tuple[str, Rows]]:
    """Yield the scores for each volume and level of noise."""
    for path in paths:
        truth = tifffile.imread(path)[::every][-SLICES:, -SIDE:, -SIDE:].astype(np.float32)
        for level in levels:
            yield f"{path.stem}, {level:g}", {name: (value,) for name, value in scores(truth, level).items()}


def scores(truth: NDArray[np.float32], level: float) -> dict[str, float]:
    """Return the PSNR of each method, and the CPU time of the volume over that of single slices."""

    def score(volume: Any) -> float:
        return psnr(np.clip(np.asarray(volume, np.float32), 0, 255), truth, 255)

    noise = level * correlate1d(np.random.default_rng(0).standard_normal(truth.shape), KERNEL, axis=2)
    noisy = to_uint8(truth + noise)
    smooth = [gaussian_filter(noisy.astype(np.float32), (0, s, s)) for s in SIGMAS]
    row = {
        "2-D Gaussian": max(map(score, smooth)),
        "3-D Gaussian": max(score(gaussian_filter(volume, (z, 0, 0))) for volume in smooth for z in SIGMAS),
    }
    if find_spec("bm4d"):
        vars(np).setdefault("trapz", np.trapezoid)  # bm4d 4.2 needs this name of older NumPy
        spectrum = np.abs(np.fft.fft(level / 255 * KERNEL, truth.shape[2])) ** 2 * truth.size
        row["BM4D"] = score(255 * import_module("bm4d").bm4d(noisy / 255, spectrum * np.ones(truth.shape)))
    emdiffuse.restore(noisy)[0]  # loads the libraries
    with timed() as slices:
        row["single slices"] = score(emdiffuse.restore(noisy, neighbours=False))
    with timed() as volume:
        row["default"] = score(emdiffuse.restore(noisy))
    return row | {"time ratio": volume.cpu / slices.cpu}
