"""CPU time and accuracy of aligning large slices, beside a plain warp.

    python -m benchmarks alignment_speed [--side 2048] [--slices 8] [--spacing 2] [--seed 0]

Simulated tissue is displaced as in `stack_alignment`, and acquired. The motion is then estimated, and the
aligned volume is written, as the jobs of a workflow do. The plain warp is OpenCV's Lanczos warp by the affine
part of the transforms, written to the same kind of store. Run it with OMP_NUM_THREADS=1.
"""

from pathlib import Path

import cv2
import numpy as np
import tifffile

from benchmarks.registration.stack_alignment import displaced, error
from benchmarks.support.data import temporary_folder, tissue
from benchmarks.support.tables import Table
from benchmarks.support.timing import timed
from emdiffuse.acquisition.acquire import acquire
from emdiffuse.config import Alignment
from emdiffuse.imaging.warping import identity_map
from emdiffuse.registration.stacks.register_volume import AlignmentJob
from emdiffuse.runtime.allocator import keep_freed_memory
from emdiffuse.stores.array import Array, create_image_array
from emdiffuse.stores.transforms import SliceTransforms


def plain_warp(source: Array, transforms: SliceTransforms, path: Path) -> None:
    """Warp whole slices in memory, and write them."""
    values, flags = source[:, :, :], cv2.INTER_LANCZOS4 | cv2.WARP_INVERSE_MAP
    for image, matrix in zip(values, transforms.matrices, strict=True):
        image[:] = cv2.warpAffine(image, matrix[:2], image.shape[::-1], flags=flags)
    target = create_image_array(path, source.shape, source.dtype)
    for box in target.boxes():
        target[box] = values[box]


def main(*, side: int = 2048, slices: int = 8, spacing: int = 2, seed: int = 0) -> None:
    keep_freed_memory()
    cv2.setNumThreads(1)
    field = tissue(range(0, slices * spacing, spacing), side + 100, side + 100)
    stack, truth = displaced([field], side, 1.0, seed, clean=True)
    with temporary_folder() as folder:
        tifffile.imwrite(folder / "a.tif", stack, photometric="minisblack")
        acquire(str(folder / "a.tif"), (10 * spacing, 10, 10), folder / "a.ome.zarr", "a")
        job = AlignmentJob(folder / "a.ome.zarr", Alignment(method="elastic"), folder / "work")
        with timed() as estimating:
            transforms = job.alignment().transforms
        with timed() as writing:
            job.write()
        with timed() as warping:
            plain_warp(job.volume.array, transforms, folder / "plain")
    whole = slice(0, side), slice(0, side)
    fields = np.stack([transforms.origins(z, *whole) - identity_map((side, side)) for z in range(slices)])
    table = Table("estimating (ns)", "writing (ns)", "plain warp (ns)", "steps", "path", "bent")
    times = (1e9 * each.cpu / stack.size for each in (estimating, writing, warping))
    table.row(*times, *error(fields.astype(np.float64), truth))
