"""Whether denoising first beats leaving it out, on stacks that look clean.

    python -m benchmarks denoising_first VOLUME.tif ... [--pixels 10 30 ...] [--noise 0.3]

Thin and thick slices are cut from isotropic TIFFs (z, y, x), as they are and with binned pixels. Give the
pixel size of each in nanometers, unless it is 10. The slices are restored with the default steps, and with
``--no-denoise-first``. The *gain* is that of the default, in dB of PSNR in the new slices. A thick slice
shares some noise with its truth, which counts against denoising.

The *change* is the RMS difference between the two results where the slices were measured, in grey levels.
Whatever of it exceeds the noise of the volume is tissue.
"""

from collections.abc import Sequence
from fractions import Fraction
from functools import partial
from itertools import product
from pathlib import Path
from typing import Annotated

import numpy as np
import tifffile

import emdiffuse
from benchmarks.support.data import Images, to_uint8
from benchmarks.support.tables import Table
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.evaluation.metrics import psnr
from emdiffuse.imaging.warping import bin_image

SLICES, SIDE = 8, 128
"""Number of measured slices, and their largest side in pixels."""


def measure(truth: Images, pixel: float, factor: int, thick: bool, noise: float) -> tuple[float, float]:
    """Return the gain in the new slices, and the change of the measured ones."""
    slabs = truth.reshape(-1, factor, *truth.shape[1:])
    clean = slabs.mean(1) if thick else slabs[:, 0]
    slices = to_uint8(np.random.default_rng(0).normal(clean, noise * truth.std()))
    grid = SliceGrid(len(slices), Fraction(factor), thickness=Fraction(thick))
    instrument = "sbf-sem" if thick else "fib-sem"
    size = (factor * pixel, pixel, pixel)
    restore = partial(emdiffuse.restore, slices, instrument=instrument, voxel_size=size, align=False)
    default = np.asarray(restore(), float)
    without = np.asarray(restore(denoise_first=False), float)
    new = [z for z in range(grid.length) if grid.real(z) is None]
    gain = psnr(default[new], truth[new], 255) - psnr(without[new], truth[new], 255)
    difference = default - without
    changes = difference.reshape(slabs.shape).mean(1) if thick else difference[::factor]
    return gain, float(np.sqrt(np.mean(changes**2)))


def main(
    volumes: Sequence[Path],
    *,
    pixels: Sequence[float] = (),
    binnings: Sequence[int] = (1, 2),
    factor: int = 4,
    noise: Annotated[float, "noise that is added, relative to the contrast"] = 0.0,
) -> None:
    table = Table("volume", "pixel (nm)", "slices", "gain (dB)", "change")
    sized = zip(volumes, pixels or [10] * len(volumes), strict=True)
    for (path, pixel), binning in product(sized, binnings):
        volume = tifffile.imread(path)[-SLICES * factor :, : SIDE * binning, : SIDE * binning]
        truth = to_uint8(np.stack([bin_image(image, binning) for image in volume]))
        for thick in (False, True):
            gain, change = measure(truth, pixel * binning, factor, thick, noise)
            table.row(path.stem, f"{pixel * binning:g}", "thick" if thick else "thin", f"{gain:+.2f}", change)
