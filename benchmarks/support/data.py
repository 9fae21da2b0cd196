"""Data, scores and pipeline runs that several benchmarks use."""

import functools
import os
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.restoration.plans.plan import read_plan

if TYPE_CHECKING:  # the package is imported late, so that a process can measure the memory of one stage
    from emdiffuse.config.datasets import Disturbances
    from emdiffuse.core.slice_grid import SliceGrid
    from emdiffuse.restoration.plans.plan import Plan

HELD_OUT_VOLUMES = ("medulla_far", "hemibrain", "gala", "celegans", "cortex_30nm")
"""The isotropic volumes that `pretraining/prepare.py` excludes from training."""
SIGMAS = (0, 0.4, 0.5, 0.6, 0.7, 0.8, 0.9, 1.0, 1.2, 1.4, 1.7, 2.0, 2.5)
FACTOR = 6
"""Anisotropy factor in the benchmarks of speed."""
Images = NDArray[Any]


@contextmanager
def temporary_folder() -> Iterator[Path]:
    """Yield a folder that is deleted afterwards."""
    with tempfile.TemporaryDirectory() as name:
        yield Path(name)


def disk_use(folder: Path) -> int:
    """Return the bytes of the files in a folder that is being written, counting hard links once."""
    sizes = {}
    for parent, _, names in os.walk(folder):
        for name in names:
            with suppress(FileNotFoundError):
                status = Path(parent, name).stat()
                sizes[status.st_ino] = status.st_size
    return sum(sizes.values())


@functools.cache
def simulated_volume() -> NDArray[np.uint8]:
    """Return isotropic tissue of 168 x 192 x 192 voxels with the noise of FIB-SEM, for measuring speed."""
    from emdiffuse.imaging.specimen import simulate_specimen

    tissue = simulate_specimen((168, 192, 192)).image
    return to_uint8(tissue + 4 * np.random.default_rng(0).standard_normal(tissue.shape, np.float32))


def to_uint8(values: Images) -> NDArray[np.uint8]:
    """Round and clip grey levels to 8 bits."""
    return np.clip(np.rint(values), 0, 255).astype(np.uint8)


def central_box(shape: Sequence[int], largest: Sequence[int]) -> tuple[slice, ...]:
    """Return the box in the centre of a shape whose sides are at most the `largest` ones."""
    excess = np.subtract(shape, largest)
    starts = np.maximum(excess, 0) // 2
    return tuple(slice(start, start + side) for start, side in zip(starts.tolist(), largest, strict=True))


def mean_score(metric: Callable[[Images, Images, float], float], images: Images, truth: Images) -> float:
    """Return the mean of a metric over the planes of a stack (z, y, x), for a data range of 255."""
    pairs = zip(np.clip(images, 0, 255).astype(np.float32), truth.astype(np.float32), strict=True)
    return float(np.mean([metric(image, expected, 255) for image, expected in pairs]))


def linear_interpolation(slices: Images, factor: int) -> NDArray[np.float64]:
    """Insert `factor - 1` linearly interpolated slices into each gap, without rounding."""
    position = np.arange((len(slices) - 1) * factor + 1) / factor
    before = np.minimum(position.astype(int), len(slices) - 2)
    weight = (position - before)[:, None, None]
    return np.asarray((1 - weight) * slices[before] + weight * slices[before + 1])


def thick_slices(volume: Images, factor: int, disturbances: Disturbances) -> NDArray[np.uint8]:
    """Average a volume to slices `factor` voxels thick, and disturb them in units of its contrast."""
    from emdiffuse.models.microscope import disturb_slice

    slabs = volume[: len(volume) // factor * factor].reshape(-1, factor, *volume.shape[1:]).mean(1)
    contrast = float(volume.std())
    return to_uint8(
        np.stack([disturb_slice(slab, disturbances, contrast, z) for z, slab in enumerate(slabs)])
    )


def smoothed_interpolations(
    slices: Images, grid: SliceGrid, sigmas: Sequence[float] = SIGMAS
) -> Iterator[NDArray[np.float32]]:
    """Yield every interpolation that suits the slices, after in-plane Gaussians of several widths."""
    from scipy.ndimage import gaussian_filter

    from emdiffuse.evaluation.baselines import interpolate

    for sigma in sigmas:
        smoothed = gaussian_filter(slices.astype(np.float32), (0, sigma, sigma))
        for kind in ("linear", "cubic", "spline") if grid.thick else ("linear", "cubic"):
            yield interpolate(smoothed, grid, range(grid.length), kind)


def best_interpolation(slices: Images, grid: SliceGrid, truth: Images) -> NDArray[np.float32]:
    """Return the one of the `smoothed_interpolations` whose generated slices are closest to the truth."""
    generated = [z for z in range(grid.length) if grid.real(z) is None]
    return min(
        smoothed_interpolations(slices, grid),
        key=lambda volume: float(np.mean((volume[generated] - truth[generated]) ** 2)),
    )


def acquired(
    values: Images, path: Path, voxel_size: tuple[float, float, float], images: bool = False, **keys: Any
) -> Path:
    """Convert an array to the store `path` by way of a TIFF beside it, as the pipeline would."""
    import tifffile

    from emdiffuse.acquisition.acquire import acquire

    name = path.name.partition(".")[0]
    path.parent.mkdir(parents=True, exist_ok=True)
    tifffile.imwrite(path.with_name(f"{name}.tif"), values, photometric="minisblack")
    acquire(str(path.with_name(f"{name}.tif")), voxel_size, path, name, images=images, **keys)
    return path


def restore_store(volume: Path, model: Path, folder: Path, **keys: Any) -> Plan:
    """Run the stages of a restoration in this process; `keys` are its keys in a configuration."""
    from emdiffuse.config import Restoration
    from emdiffuse.restoration.output.stitch import pyramid, stitch
    from emdiffuse.restoration.planning.planner import make_plan
    from emdiffuse.restoration.running.worker import restore

    path = folder / "plan.json"
    plan = make_plan(volume, model, Restoration.model_validate({"dataset": "a", "model": "m", **keys}), path)
    restore(read_plan(path), 1, 1)
    stitch(read_plan(path), 1, 1)
    pyramid(read_plan(path))
    return plan


def tissue(zs: Sequence[int], height: int, width: int) -> NDArray[np.uint8]:
    """Return slices of simulated tissue, mirrored along all axes as often as needed."""
    volume = simulated_volume()
    order = np.pad(np.arange(len(volume)), (0, max(zs)), mode="reflect")
    slices = volume[order[list(zs)], :height, :width]
    lacking = np.subtract((len(zs), height, width), slices.shape)
    return np.asarray(np.pad(slices, [(0, length) for length in lacking], mode="reflect"))
