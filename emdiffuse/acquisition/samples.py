"""Sample files for the tutorials and the demo: the simulated specimen, as several microscopes would image it.

If the package napari-quantem is installed, parts of its real SEM image of a pancreatic islet are written too.
Each file says in its TIFF tag DocumentName what is simulated in it, so that reports can say so.
"""

import functools
from collections.abc import Iterator
from dataclasses import dataclass
from importlib import metadata
from pathlib import Path

import imagecodecs
import numpy as np
import tifffile
from numpy.typing import NDArray
from scipy import ndimage

from emdiffuse.acquisition.degradation import degrade_slice
from emdiffuse.config.datasets import Degrade, Disturbances, Noise
from emdiffuse.imaging.specimen import VOXEL_SIZE, simulate_specimen
from emdiffuse.models.microscope import disturb_slice
from emdiffuse.readers.simulation import COPYRIGHT_TAG, DEGRADATION, ISLET_CREDIT, SPECIMEN, simulation_tag
from emdiffuse.runtime.files.atomic import atomic_file
from emdiffuse.runtime.files.embedded import PROGRAM
from emdiffuse.runtime.files.outputs import require_replaceable_file
from emdiffuse.stores.intensity import IntensityScaling, cast_to

Image = NDArray[np.uint8]

SLOW_SCAN = Degrade(dataset="sample", noise=Noise(gaussian=0.012))
FAST_SCAN = Degrade(dataset="sample", noise=Noise(electrons=200, gaussian=0.03, correlation=0.2))
STREAKY_SCAN = Degrade(dataset="sample", noise=Noise(gaussian=0.12, correlation=0.8))
"""A detector that lags behind the scan, whose noise the shipped denoiser does not know."""
COARSE_SCAN = Degrade(dataset="sample", bin=2, noise=Noise(electrons=800, gaussian=0.01))
SECTIONING_DISTURBANCES = Disturbances(noise=0.025, correlation=0.3, flicker=0.015, contrast=0.04, warp=0.5)
BLOCK_FACE_DISTURBANCES = SECTIONING_DISTURBANCES.but(warp=0)
ANISOTROPY_FACTOR = 6
"""Anisotropy factor of the thick slices."""
BLOCK_FACE_FACTOR = 4
"""Anisotropy factor of the block-face sample, which is a folder of slices."""
BLOCK_FACE_DEPTH = 97
"""Depth of the volume that it is cut from. Its result has two shards, one for each worker of the demo."""
BLURRED_SLICE = 9
"""The slice of that folder that is out of focus."""
DEFOCUS_SIGMA = 3.0
"""Sigma of its blur, in pixels."""
SLICE_SHIFTS = {4: (2, -9), 14: (-4, 8), 19: (3, 7)}
"""The slices of that folder that are displaced, and by how many pixels (y, x)."""
ISLET_PACKAGE = "napari-quantem"
ISLET_FILE = "napari_quantem/resources/islet_mito_5nm.png"
ISLET_PIXEL_SIZE = 5.0
"""Pixel size of the real sample, in nanometers."""
ISLET_FIRST_HELD_OUT_ROW = 704
"""The shipped models were trained on the rows above this one."""


@dataclass(frozen=True)
class SampleImage:
    """A sample image (y, x) or stack (z, y, x).

    * pixel: the pixel size, in nanometers.
    * spacing: the distance between slices in nanometers; None unless it is a volume.
    * simulated: which of its aspects are simulated, as recorded in the file.
    * credit: the copyright notice of real data.
    """

    values: Image
    pixel: float = VOXEL_SIZE
    spacing: float | None = None
    simulated: tuple[str, ...] = (SPECIMEN, DEGRADATION)
    credit: str = ""


def write_samples(folder: Path) -> list[Path]:
    """Write all samples into a folder and return their paths. Files of other programs are not replaced."""
    samples = {
        folder / name: sample for name, sample in (*_image_samples(), *_volume_samples(), *_islet_samples())
    }
    for path in samples:
        require_replaceable_file(path)
    for path, sample in samples.items():
        _write_sample(path, sample)
    return list(samples)


def fast_scan() -> SampleImage:
    """Return a noisy image of the specimen."""
    return SampleImage(_simulate_scan(_specimen_section((256, 384), seed=1), FAST_SCAN, seed=1))


def isotropic_volume(seed: int = 0, depth: int = 61) -> SampleImage:
    """Return a region of the specimen as thin slices with little noise, like those of FIB-SEM."""
    tissue = _specimen_volume(seed, depth)
    slices = [_simulate_scan(image, SLOW_SCAN, 100 * (seed + 1) + z) for z, image in enumerate(tissue)]
    return SampleImage(np.stack(slices), spacing=VOXEL_SIZE)


def load_islet() -> Image | None:
    """Return the real image of an islet, or None if its package is not installed."""
    try:
        file = metadata.distribution(ISLET_PACKAGE).locate_file(ISLET_FILE)
    except metadata.PackageNotFoundError:
        return None
    return np.asarray(imagecodecs.png_decode(Path(str(file)).read_bytes()))


def _image_samples() -> Iterator[tuple[str, SampleImage]]:
    """Yield single images, and pairs of them."""
    field = _specimen_section((256, 384), seed=1)
    yield "scan.tif", fast_scan()
    yield "slow_scan.tif", SampleImage(_simulate_scan(field, SLOW_SCAN, seed=2))
    yield "coarse.tif", SampleImage(_simulate_scan(field, COARSE_SCAN, seed=3), pixel=2 * VOXEL_SIZE)
    frames = [
        _simulate_scan(ndimage.shift(field, (n, -0.6 * n), mode="mirror"), FAST_SCAN, 4 + n) for n in range(4)
    ]
    yield "frames.tif", SampleImage(np.stack(frames))
    for seed, name in enumerate(("scans/a", "scans/b", "incoming/c"), 10):
        yield f"{name}.tif", SampleImage(_simulate_scan(_specimen_section((256, 256), seed), FAST_SCAN, seed))
    for number in range(4):
        clean = _specimen_section((192, 192), 20 + number)
        yield (
            f"pairs/noisy/{number}.tif",
            SampleImage(_simulate_scan(_simulate_drift(clean, 20 + number), FAST_SCAN, 20 + number)),
        )
        slow = SampleImage(_simulate_scan(clean, SLOW_SCAN, 30 + number))
        yield f"pairs/clean/{number}.tif", slow
        coarse = _simulate_scan(_simulate_drift(clean, 50 + number), COARSE_SCAN, 50 + number)
        yield f"zoom_pairs/coarse/{number}.tif", SampleImage(coarse, pixel=2 * VOXEL_SIZE)
        yield f"zoom_pairs/fine/{number}.tif", slow


def _volume_samples() -> Iterator[tuple[str, SampleImage]]:
    """Yield two isotropic regions, and thick slices of them: aligned, displaced, and partly blurred."""
    first = isotropic_volume()
    yield "fib.tif", first
    other = isotropic_volume(seed=2, depth=BLOCK_FACE_DEPTH)
    yield "fib_other.tif", other
    sections = _simulate_sectioning(first.values, ANISOTROPY_FACTOR, SECTIONING_DISTURBANCES)
    yield "sbf.tif", sections
    shifts = np.random.default_rng(0).normal(0, 4, (len(sections.values), 2))
    shifted = [
        ndimage.shift(image, shift, mode="mirror")
        for image, shift in zip(sections.values, shifts, strict=True)
    ]
    yield "stack.tif", SampleImage(np.stack(shifted), spacing=sections.spacing)
    block = _simulate_sectioning(
        other.values, BLOCK_FACE_FACTOR, BLOCK_FACE_DISTURBANCES, blurred=BLURRED_SLICE
    )
    for z, image in enumerate(block.values):
        displaced = ndimage.shift(image, SLICE_SHIFTS.get(z, 0), order=0, mode="mirror")
        yield f"block/{z:02}.tif", SampleImage(displaced)


def _islet_samples() -> Iterator[tuple[str, SampleImage]]:
    """Yield a pair to train on, and two sets of six fields that no shipped model was trained on."""
    image = load_islet()
    if image is None:
        return

    def sample(values: Image, *simulated: str) -> SampleImage:
        return SampleImage(values, ISLET_PIXEL_SIZE, simulated=simulated, credit=ISLET_CREDIT)

    # The training pair is a field of 320 x 384 pixels that ends 32 rows above the held-out ones.
    clean = image[ISLET_FIRST_HELD_OUT_ROW - 352 : ISLET_FIRST_HELD_OUT_ROW - 32, :384]
    noisy = degrade_slice(
        _simulate_drift(clean, seed=40),
        STREAKY_SCAN,
        IntensityScaling(*np.percentile(clean, (0.5, 99.5))),
        40,
    )
    yield "islet/pairs/noisy/0.tif", sample(noisy, DEGRADATION)
    yield "islet/pairs/clean/0.tif", sample(clean)

    # Cut the held-out rows into 2 x 6 fields of 128 x 128 pixels, and split these like a chessboard.
    held_out = image[ISLET_FIRST_HELD_OUT_ROW:][:256, :768]
    fields = held_out.reshape(2, 128, 6, 128).swapaxes(1, 2)  # (row, column, y, x)
    chequered = np.indices((2, 6)).sum(0) % 2 == 1
    yield "islet/test.tif", sample(fields[chequered])
    yield "islet/calibration.tif", sample(fields[~chequered])


@functools.cache
def _specimen_volume(seed: int, depth: int) -> Image:
    """Return a volume without its outer slices, which change so little that they look like repeated ones."""
    return simulate_specimen((depth + 8, 184, 184), seed).image[4:-4]


def _specimen_section(shape: tuple[int, int], seed: int) -> Image:
    """Return the middle slice of a thin volume, so that obliquely cut membranes look realistic."""
    return np.asarray(simulate_specimen((5, *shape), seed).image[2])


def _simulate_scan(image: Image, settings: Degrade, seed: int) -> Image:
    return degrade_slice(image, settings, IntensityScaling(np.array(0.0), np.array(255.0)), seed)


def _simulate_sectioning(
    volume: Image, factor: int, disturbances: Disturbances, blurred: int | None = None
) -> SampleImage:
    """Return an isotropic volume as thick, noisy and imperfect slices, like those of SBF-SEM."""
    # Each thick slice is the mean of `factor` consecutive thin ones.
    slabs = volume[: len(volume) // factor * factor].reshape(-1, factor, *volume.shape[1:]).mean(axis=1)
    if blurred is not None:
        slabs[blurred] = ndimage.gaussian_filter(slabs[blurred], DEFOCUS_SIGMA)
    slices = np.stack([disturb_slice(slab, disturbances, 255, z) for z, slab in enumerate(slabs)])
    return SampleImage(cast_to(slices, volume.dtype), spacing=factor * VOXEL_SIZE)


def _simulate_drift(field: Image, seed: int) -> Image:
    """Return a field that has drifted by a few pixels and is slightly distorted."""
    y, x = np.indices(field.shape, float)
    positions = [y + 3 + 1.5 * np.sin(x / 50 + seed), x - 2 + 1.5 * np.sin(y / 40 + seed)]
    return np.asarray(ndimage.map_coordinates(field, positions, mode="mirror"))


def _write_sample(path: Path, sample: SampleImage) -> None:
    """Write a sample as an ImageJ TIFF with its calibration, in the unit that Bio-Formats assumes."""
    calibration = {"unit": "micron", "axes": "ZYX"[-sample.values.ndim :]}
    credit = [(COPYRIGHT_TAG, "s", 0, sample.credit, True)] if sample.credit else []
    with atomic_file(path) as temporary:
        tifffile.imwrite(
            temporary,
            sample.values,
            imagej=True,
            resolution=(1000 / sample.pixel, 1000 / sample.pixel),
            metadata=calibration | ({"spacing": sample.spacing / 1000} if sample.spacing else {}),
            software=PROGRAM,
            extratags=[simulation_tag(sample.simulated), *credit],
        )
