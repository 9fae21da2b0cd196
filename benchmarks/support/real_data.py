"""The real images and stacks in the folder of public files, and variations of them that are still intact."""

from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import cv2
import numpy as np
import tifffile
from numpy.typing import NDArray
from scipy.ndimage import gaussian_filter

from benchmarks.support.data import to_uint8
from emdiffuse.imaging.warping import bin_image

Pixels = NDArray[Any]
Random = np.random.Generator
LARGEST = 1024
"""Side of the largest field that is taken from a file."""
CROPS = (64, 224)
"""Shortest and longest side of a trial crop."""


class RealFile(NamedTuple):
    """A file whose slices are `spacing` pixels apart; None stands for separate images.

    `has` names the steps that it does need. `damaged` is a slice with real debris. The `pixel` size in
    nanometers matters only for those that need no denoising.
    """

    name: str
    spacing: float | None = None
    has: tuple[str, ...] = ()
    thick: bool = False
    damaged: int | None = None
    pixel: float = 10


NOISE = ("denoising first",)
FLICKER = ("flicker",)
SECTIONS = NOISE + FLICKER
STRIPES = ("stripes",)
FILES = (
    RealFile("medulla_training1_250", 1),
    RealFile("medulla_training2_250", 1),
    RealFile("more/medulla_validation_far_250", 1),
    RealFile("more/hemibrain_8nm_92x128x128", 1, pixel=8),
    RealFile("more/gala_flyem_50x100x200", 1),
    RealFile("more/mef_hsv1_fibsem_26x94x302", 1, FLICKER, pixel=5),
    RealFile("more/celegans_21x256x188", 1, NOISE + FLICKER),
    RealFile("more/hippocampus_5nm_80x160", 1, NOISE),
    RealFile("more/hippocampus_every_8th_11x512", 8, NOISE),
    RealFile("more/mouse_cortex_atum_30nm_63x204", 1, FLICKER, damaged=12, pixel=30),
    RealFile("more/mouse_cortex_atum_nw_63x480", 5, SECTIONS, thick=True),
    RealFile("more/mouse_cortex_atum_ne_63x480", 5, SECTIONS, thick=True),
    RealFile("more/mouse_cortex_atum_sw_63x480", 5, SECTIONS, thick=True),
    RealFile("more/mouse_cortex_atum_se_63x480", 5, SECTIONS, thick=True, damaged=12),
    RealFile("more/mouse_cortex_myelin_3x440", 15, SECTIONS),
    RealFile("more/brain_sbfsem_20x640", 7, SECTIONS, thick=True),
    RealFile("more/vnc_sections_13x512", 10, SECTIONS, thick=True),
    RealFile("more/vnc_sections_20x96x256", 10, SECTIONS, thick=True),
    RealFile("brain22_level07_input"),
    RealFile("brain22_level07_gt"),
    RealFile("brain_noisy_mosaic_1600_uint16"),
    RealFile("more/mouse_brain_fast_scans_3x256"),
    RealFile("more/mouse_cortex_scanned_twice_1008x664"),
    RealFile("more/mouse_liver_2x256"),
    RealFile("more/mouse_islet_sem_1024"),
    RealFile("more/hela_sbfsem_a_5x2000"),
    RealFile("more/mef_sbfsem_noisy_3x1024"),
    RealFile("more/neubias_fibsem_slice_517x360"),
    RealFile("more/cem_patches_10x224", has=STRIPES),
    RealFile("more/axon_sem_rat1*"),
    RealFile("more/axon_sem_rat4*"),
    RealFile("more/axon_sem_rat5*"),
    RealFile("more/axon_sem_rat7*"),
    RealFile("more/kriss_sem_dwell_noisy"),
    RealFile("more/kriss_sem_dwell_clean"),
    RealFile("more/kriss_sem_line_noisy"),
    RealFile("more/kriss_sem_line_clean"),
    RealFile("more/fibsem_raw_sn_on_c_inlens_1000x700_uint16"),
)


class Sample(NamedTuple):
    """Some slices or one image (z, y, x), their spacing in pixels, their kind and their pixel size."""

    pixels: Pixels
    spacing: float | None
    thick: bool
    pixel: float = 10


def read(data: Path, file: RealFile) -> Pixels:
    """Return the pages (z, y, x) of a file that follow any real damage."""
    pages = tifffile.imread(next(data.glob(f"{file.name}.tif")))
    pages = pages.reshape(-1, *pages.shape[-2:])
    return pages if file.damaged is None else pages[file.damaged + 1 :]


def draw_sample(pages: Pixels, file: RealFile, depth: int, random: Random) -> Sample:
    """Return a random image, or up to `depth` slices at their own spacing or a wider one."""
    pages = _field(pages, np.minimum(pages.shape[1:], LARGEST), random)
    if file.spacing is None:
        return Sample(pages[random.integers(len(pages))][None], None, False)
    steps = (1, 4, 6, 8) if file.spacing == 1 else (1, 2, 3)
    step = int(random.choice([n for n in steps if n == 1 or len(pages) >= 5 * n]))
    count = min(depth, len(pages) // step)
    first = random.integers(len(pages) - count * step + 1)
    slabs = pages[first : first + count * step].reshape(count, step, *pages.shape[1:])
    if file.spacing == 1 and step > 1 and random.random() < 0.5:
        return Sample(_like(pages, slabs.mean(1)), step, True, file.pixel)
    return Sample(slabs[:, 0], file.spacing * step, file.thick and step == 1, file.pixel)


def _field(pages: Pixels, shape: Pixels, random: Random) -> Pixels:
    top, left = random.integers(np.subtract(pages.shape[1:], shape) + 1)
    return pages[:, top : top + shape[0], left : left + shape[1]]


def _like(pixels: Pixels, values: Pixels) -> Pixels:
    return np.asarray(np.rint(values).clip(0, np.iinfo(pixels.dtype).max).astype(pixels.dtype))


def _rescaled(sample: Sample, images: list[Pixels], scale: float) -> Sample:
    spacing = sample.spacing and sample.spacing * scale
    return Sample(_like(sample.pixels, np.stack(images)), spacing, sample.thick, sample.pixel / scale)


def bin_pixels(sample: Sample, random: Random) -> Sample:
    """Average 2 x 2 pixels, or up to 4 x 4 in a large field."""
    binning = int(random.integers(2, np.clip(min(sample.pixels.shape[1:]) // 128, 2, 4) + 1))
    return _rescaled(sample, [bin_image(image, binning) for image in sample.pixels], 1 / binning)


def enlarge(sample: Sample, random: Random) -> Sample:
    """Double the pixels of a field of up to 256 by cubic interpolation."""
    field = _field(sample.pixels, np.minimum(sample.pixels.shape[1:], 256), random).astype(np.float32)
    images = [cv2.resize(image, None, fx=2, fy=2, interpolation=cv2.INTER_CUBIC) for image in field]
    return _rescaled(sample, images, 2)


def crop(sample: Sample, random: Random) -> Sample:
    """Take a small field, as for a trial."""
    shape = np.minimum(random.integers(*CROPS, 2), sample.pixels.shape[1:])
    return sample._replace(pixels=_field(sample.pixels, shape, random))


def alter(sample: Sample, random: Random) -> Sample:
    """Imitate a condition that is no defect: noise, clipping, few counts, jitter, resin or a ground."""
    values = _field(sample.pixels, np.minimum(sample.pixels.shape[1:], 384), random).astype(np.float64)
    if sample.pixels.dtype != np.uint8:
        values = _stretched(values, 0.01, 99.99)
    z, y, x = np.indices(values.shape) / np.reshape(values.shape, (3, 1, 1, 1))

    def beside(is_tissue: Pixels, grey: float, noise: float) -> Pixels:
        cover = gaussian_filter(1.0 * is_tissue, (0, 1.5, 1.5))
        return np.asarray(
            cover * random.normal(values, 8) + (1 - cover) * random.normal(grey, noise, z.shape)
        )

    alterations: list[Callable[[], Any]] = [
        lambda: 255 - values,
        lambda: random.normal(values, 25),
        lambda: _stretched(random.normal(values, 8), 25, 99.5),
        lambda: _stretched(random.normal(values, 8), 0.5, 90),
        lambda: random.poisson(random.choice([0.3, 3]) * values / values.mean()),
        lambda: [
            np.roll(each, random.integers(-8, 9, 2).tolist(), (0, 1)) * random.uniform(0.7, 1.3)
            for each in values
        ],
        lambda: beside(y < 0.77 + 0.22 * x, -1, 1),
        lambda: beside((y < 0.8) | (np.abs(x - 0.5 * y) < 0.07), 256, 1),
        lambda: beside(x < 4 * z - 0.8 if len(values) > 1 else x < 0.4, 190, int(random.choice([1, 4]))),
    ]
    return sample._replace(pixels=to_uint8(np.asarray(alterations[random.integers(len(alterations))]())))


def _stretched(values: Pixels, low: float, high: float) -> Pixels:
    black, white = np.percentile(values, (low, high))
    return np.asarray(np.clip((values - black) / (white - black) * 255, 0, 255))


VARIATIONS: dict[str, Callable[[Sample, Random], Sample]] = {
    "as it is": lambda sample, _: sample,
    "binned": bin_pixels,
    "enlarged": enlarge,
    "cropped": crop,
    "altered": alter,
}
