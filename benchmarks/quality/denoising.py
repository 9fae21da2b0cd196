"""Scans and tissue for measuring a denoiser, and classical methods at the best strength for each image.

`shipped_models emdiffuse-n` prints the table. The classical methods are oracle-tuned, whereas the shipped
model runs with its defaults. A slow scan, or tissue before noise was added, has grain of its own. This
grain counts as truth and favours methods that keep some noise; tissue that was binned 2 x 2 has much less.
Where two scans are equally noisy, the variance of the other one's noise is subtracted from the error. The
truth gets the brightness and contrast of the scan, which a denoiser must keep.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import numpy as np
import tifffile
from numpy.typing import NDArray
from scipy.ndimage import convolve1d, gaussian_filter

from emdiffuse.evaluation.metrics import ssim
from emdiffuse.imaging.noise import two_scale_haar_noise
from emdiffuse.imaging.warping import bin_image
from emdiffuse.registration.pairs.pair import match_intensity, register_pair
from emdiffuse.registration.pairs.raft import OpticalFlow

Image = NDArray[Any]
SIGMAS = (0.4, 0.5, 0.6, 0.7, 0.8, 0.9, 1.0, 1.2, 1.5, 1.8, 2.2, 2.7)
MEANS, TRANSFORMS = (0.4, 0.6, 0.8, 1.0, 1.3), (0.7, 1.0, 1.4, 2.0)
"""Strengths of non-local means and BM3D, in units of the estimated noise."""
MARGIN = 8
"""Pixels excluded at the edges of a registered pair."""
SCAN_NOISE = 75.0
"""Variance of the noise of each of the two equal scans, in squared grey levels."""
ADDED = {"cortex_atum": (8, 16), "medulla_far": (8, 14), "celegans": (20,)}
"""Standard deviation of the noise that is added to tissue, in grey levels."""
ALONG = 0.2
"""Weight of the pixels on both sides in noise that is correlated along the lines, as detectors make it."""
LARGE = 128
"""Smallest side of tissue that is also measured binned, in pixels."""
SIDE = 320
"""Largest side of an image, in pixels: BM3D takes seconds for it."""
LAST = 0.5
"""Standard deviation of the noise that is added to the images of a last look, in units of theirs."""
BLOCK = 16
"""Side of the blocks in which brightness and contrast are compared, in pixels."""


@dataclass(frozen=True)
class Case:
    """An image to restore.

    Attributes
    ----------
    name : str
        Its name in the table.
    scan, truth : ndarray
        The noisy image, and the one to compare with, (y, x), in grey levels.
    noise : float
        Variance of the noise of `truth`, if that is known.
    """

    name: str
    scan: Image
    truth: Image
    noise: float = 0.0

    def scores(self, image: Image) -> tuple[float, float]:
        """Return PSNR (dB over 255) and SSIM."""
        inner = (slice(MARGIN, -MARGIN),) * 2
        image, truth = (np.clip(part, 0, 255).astype(np.float32)[inner] for part in (image, self.truth))
        error = max(float(np.mean((image - truth) ** 2)) - self.noise, 1e-6)
        return 10 * np.log10(255**2 / error), ssim(image, truth, 255)


def cases(held_out: Path) -> Iterator[Case]:
    """Yield all images of a folder that `pretraining/prepare.py` sets apart."""
    random = np.random.default_rng(0)
    if (cells := held_out / "cells.tif").exists():
        for number, cell in enumerate(read(cells)):
            noisy = cell + LAST * cell.std() * random.standard_normal(cell.shape)
            yield Case(f"cell {number}", np.clip(np.rint(noisy), 0, 255), cell)
        return
    yield from real_pairs(held_out)
    for name, levels in ADDED.items():
        tissue = read(held_out / f"{name}.tif")
        section = tissue[len(tissue) // 2]
        tissue = middle(section)
        if min(section.shape) >= LARGE:
            plain = middle(np.rint(bin_image(section, 2)))
            yield Case(f"{name}, binned, as it is", plain, plain)
            for level in levels:
                noisy = plain + level * np.random.default_rng(level).standard_normal(plain.shape)
                yield Case(f"{name}, binned, + {level}", np.clip(np.rint(noisy), 0, 255), plain)
        for level in levels:
            noisy = tissue + level * random.standard_normal(tissue.shape)
            yield Case(f"{name} + {level}", np.clip(np.rint(noisy), 0, 255), tissue)
        noise = convolve1d(np.random.default_rng(1).standard_normal(tissue.shape), [ALONG, 1, ALONG])
        noisy = tissue + levels[-1] * noise / noise.std()
        yield Case(f"{name} + {levels[-1]}, along the lines", np.clip(np.rint(noisy), 0, 255), tissue)
        yield Case(f"{name} as it is", tissue, tissue)


def real_pairs(held_out: Path) -> Iterator[Case]:
    """Yield the real scans that have a slow or a second scan, registered onto them, as their truth."""
    flow = OpticalFlow("shipped")
    for file in sorted(held_out.glob("*/noisy_*.tif")):
        scan, clean = (read(file.with_name(file.name.replace("noisy", role))) for role in ("noisy", "clean"))
        name = f"{file.parent.name} {file.stem.removeprefix('noisy_')}"
        scan, clean = middle(scan), middle(clean)
        yield Case(
            name, scan, match_intensity(register_pair(scan, clean, flow).moving, scan)
        )  # they are up to 5 pixels apart
    first, second = (read(held_out / f"cortex_scans/{name}.tif") for name in ("first", "second"))
    yield Case(
        "cortex, scanned twice", middle(second), match_intensity(middle(first), middle(second)), SCAN_NOISE
    )


def middle(image: Image) -> Image:
    """Return the middle of an image, at most `SIDE` pixels a side."""
    sides = (slice(max(n - SIDE, 0) // 2, max(n - SIDE, 0) // 2 + SIDE) for n in image.shape)
    return image[tuple(sides)]


def read(file: Path) -> Image:
    """Read an image or a stack as float32."""
    return np.asarray(tifffile.imread(file)).astype(np.float32)


def classical(scan: Image) -> dict[str, list[Image]]:
    """Return the results of each classical method at all strengths; BM3D only if it is installed."""
    from skimage.restoration import denoise_nl_means

    noise = two_scale_haar_noise(scan)
    candidates = {
        "Gaussian": [gaussian_filter(scan, sigma) for sigma in SIGMAS],
        "non-local means": [
            denoise_nl_means(scan, 5, 6, h=h * noise, sigma=noise, fast_mode=True) for h in MEANS
        ],
    }
    if find_spec("bm3d") is not None:
        from bm3d import bm3d

        candidates["BM3D"] = [bm3d(scan, strength * noise) for strength in TRANSFORMS]
    return candidates


def kept(scan: Image, restored: Image) -> tuple[float, float]:
    """Return the change of the mean, and of the contrast of large structures, in percent of the contrast."""
    rows, columns = (side // BLOCK * BLOCK for side in scan.shape)
    before, after = (
        image[:rows, :columns].reshape(rows // BLOCK, BLOCK, -1, BLOCK).mean((1, 3)).ravel()
        for image in (scan, restored)
    )
    slope = np.cov(before, after)[0, 1] / before.var(ddof=1)
    return 100 * float(after.mean() - before.mean()) / float(scan.std()), 100 * float(slope - 1)


def table(
    held_out: Path, restore: Callable[[Image], Image]
) -> Iterator[tuple[str, dict[str, tuple[float, ...]]]]:
    """Yield the scores of every method on each image.

    Parameters
    ----------
    held_out : Path
        See `cases`.
    restore : callable
        Restores an image (y, x) of uint8.
    """
    for case in cases(held_out):
        restored = restore(case.scan.astype(np.uint8)).astype(np.float32)
        rows: dict[str, tuple[float, ...]] = {"restored": case.scores(restored)}
        if case.scan is not case.truth:
            rows = {"input": case.scores(case.scan)} | rows
            for name, images in classical(case.scan).items():
                each = [case.scores(image) for image in images]
                rows[f"best {name}"] = tuple(max(values) for values in zip(*each, strict=True))
        rows["mean, contrast changed by %"] = kept(case.scan, restored)
        yield case.name, rows
