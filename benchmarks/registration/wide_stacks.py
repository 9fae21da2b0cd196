"""Alignment of sections of real width and of a moving field, beside a plain mesh and SOFIMA.

    python -m benchmarks wide_stacks VOLUME.tif ... [--rows jumps-2000] [--side-views FILE.png]

The specimen is a patchwork of random crops of the isotropic TIFFs (z, y, x), which is cut forwards and
backwards into noisy strips. Its seams run straight along z, which helps every method.

The *zigzag* is the RMS distance of the tissue from the middle between its neighbours, and the *position* its
RMS distance from where it belongs, without the part that all slices share. The plain mesh follows the steps
of cells of 128 pixels, and keeps what a Gaussian of 10 slices lets through. See `stack_alignment` for SOFIMA.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import pairwise
from pathlib import Path

import cv2
import numpy as np
import tifffile
from numpy.typing import NDArray
from scipy.ndimage import gaussian_filter1d, median_filter, zoom

import emdiffuse
from benchmarks.registration.stack_alignment import Fields, sofima
from benchmarks.support.data import to_uint8
from benchmarks.support.tables import Table
from benchmarks.support.timing import timed
from emdiffuse.imaging.phase_correlation import subpixel_peak
from emdiffuse.imaging.warping import bin_image, homography_about_centre, identity_map, is_inside, warp
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.align_stack import aligned
from emdiffuse.registration.stacks.estimation import estimate_alignment
from emdiffuse.runtime.allocator import keep_freed_memory
from emdiffuse.stores.transforms import SliceTransforms, rigid_matrix

Slices = NDArray[np.uint8]
PIECE, NOISE, CELL = 150, 6, 128
POINTS = np.s_[..., 32:-32:24, 32:-32:24]


@dataclass(frozen=True)
class Row:
    """A stack, and the standard deviations of its distortions; those without a unit are in pixels."""

    shape: tuple[int, int, int]
    spacing: int = 4
    shift: float = 0.0
    degrees: float = 0.0
    percent: float = 0.0
    warp: float = 0.0
    tiles: float = 0.0
    walk: float = 0.0
    jumps: float = 0.0


ROWS = {
    "still-2048": Row((10, 384, 2048)),
    "compressed-512": Row((10, 512, 512), shift=5, degrees=0.2, percent=1),
    "compressed-2048": Row((10, 384, 2048), shift=5, degrees=0.2, percent=1),
    "compressed-8192": Row((8, 384, 8192), shift=20, degrees=0.2, percent=0.7),
    "warped-4096": Row((8, 384, 4096), shift=4, warp=3),
    "tiles-4096": Row((8, 384, 4096), tiles=3),
    "jumps-100": Row((100, 128, 512), spacing=1, walk=0.5, jumps=15),
    "jumps-2000": Row((2000, 128, 512), spacing=1, walk=0.5, jumps=15),
}


def distortions(row: Row, rng: np.random.Generator) -> SliceTransforms:
    """Return where the pixels of each section lie in the specimen."""
    depth, size = row.shape[0], row.shape[1:]
    shifts = rng.normal(0, row.shift, (depth, 2)) + rng.normal(0, row.walk, (depth, 2)).cumsum(0)
    for z in range(40, depth, 300):  # the field creeps back after a jump
        shifts[z:] += np.outer(np.exp(-np.arange(depth - z) / 12), rng.normal(0, row.jumps, 2))
    nodes = np.array(size) // 32 + 1
    result = replace(SliceTransforms.unmoved(depth, size), bends=np.zeros((depth, 2, *nodes), np.float32))
    for z, bend in enumerate(result.bends):
        compression = homography_about_centre(size, np.diag([1 + rng.normal(0, row.percent / 100), 1]))
        result.matrices[z] = compression @ rigid_matrix(size, shifts[z], rng.normal(0, row.degrees))
        if row.warp:  # it changes over 512 pixels
            knots = rng.normal(0, row.warp, (2, *(nodes // 16 + 2)))
            bend += zoom(knots, (1, 16, 16))[:, : nodes[0], : nodes[1]]
        bend[..., : nodes[1] // 4] += rng.normal(0, row.tiles, (2, 1, 1))
        bend[..., -nodes[1] // 4 :] += rng.normal(0, row.tiles, (2, 1, 1))
    return result


def recorded(volumes: Sequence[Slices], row: Row, seed: int) -> tuple[Slices, SliceTransforms]:
    """Return the distorted sections of a patchwork, and their distortions."""
    rng = np.random.default_rng(seed)
    truth = distortions(row, rng)
    depth, height, width = row.shape
    margin = max(map(truth.max_displacement, range(depth))) + 1
    rows, columns = (int(n + 2 * margin) // PIECE + 1 for n in truth.size)
    pieces = []
    for _ in range(rows * columns):
        volume = volumes[int(rng.integers(len(volumes)))]
        volume = np.flip(volume, tuple(np.flatnonzero(rng.integers(2, size=3))))
        z, y, x = rng.integers(np.subtract(volume.shape, (0, PIECE, PIECE)))
        planes = np.pad(np.arange(len(volume)), (0, depth * row.spacing), "reflect")[z:]
        pieces.append((volume[:, y : y + PIECE, x : x + PIECE], planes))
    slices = np.empty(row.shape, np.uint8)
    for z in range(depth):
        parts = np.array([piece[zs[z * row.spacing :][: row.spacing]].mean(0, "f4") for piece, zs in pieces])
        parts += 128 - parts.mean((1, 2), keepdims=True)
        section = parts.reshape(rows, columns, PIECE, PIECE).swapaxes(1, 2).reshape(rows * PIECE, -1)
        image = warp(section, truth.origins(z, slice(0, height), slice(0, width)) + margin, cubic=False)
        slices[z] = to_uint8(image + NOISE * rng.standard_normal(image.shape, np.float32))
    return slices, truth


def ours(slices: Slices, spacing: int) -> Fields:
    """Return the displacements that emdiffuse finds at the `POINTS`."""
    transforms = estimate_alignment(ArraySource(slices), spacing).transforms
    points = identity_map(slices.shape[1:])[POINTS].astype(np.float64)
    return np.stack([transforms.origin(z, points) - points for z in range(len(slices))])


def plain_mesh(slices: Slices, spacing: int) -> Fields:
    """Return the displacements of the plain mesh at the `POINTS`."""
    size = slices.shape[1:]
    cells = size[0] // CELL, size[1] // CELL
    mesh = np.zeros((len(slices), 2, *cells), np.float32)

    def moved(binning: int, z: int) -> NDArray[np.float32]:
        image = bin_image(slices[z], binning)
        field = np.stack([cv2.resize(part / binning, image.shape[::-1]) for part in mesh[z]])
        return warp(image - image.mean(), identity_map(image.shape) + field.astype(np.float32), cubic=False)

    for binning, radius, neighbours in ((4, 32, 3), (2, 8, 1)):
        side = CELL // binning
        steps = np.zeros_like(mesh)
        for z, (before, after) in enumerate(pairwise(map(partial(moved, binning), range(len(slices)))), 1):
            padded = np.pad(after, radius)
            for y, x in np.ndindex(cells):
                area = padded[y * side :, x * side :][: side + 2 * radius, : side + 2 * radius]
                patch = before[y * side :, x * side :][:side, :side]
                steps[z, :, y, x] = subpixel_peak(
                    np.asarray(cv2.matchTemplate(area, patch, cv2.TM_CCOEFF_NORMED), "f4")
                )
        path = mesh + binning * median_filter(steps, (1, 1, neighbours, neighbours)).cumsum(0)
        mesh[:] = path - gaussian_filter1d(path, 10, axis=0)
    points = np.asarray((identity_map(size)[POINTS] + 0.5) / CELL - 0.5, np.float32)
    return np.array([[warp(part, points, cubic=False) for part in field] for field in mesh], np.float64)


def errors(fields: Fields, truth: SliceTransforms) -> tuple[float, float]:
    """Return the zigzag and the error of the positions, at the points that every slice has imaged."""
    points = identity_map(truth.size)[POINTS].astype(np.float64)
    zs = range(len(fields))
    is_imaged = np.all([is_inside(truth.destination(z, points).astype("f4"), truth.size) for z in zs], axis=0)
    shown = np.stack([truth.origin(z, points + fields[z])[:, is_imaged] for z in zs])
    zigzag = np.diff(shown, 2, axis=0) / 2
    return float(np.sqrt(2 * np.mean(zigzag**2))), float(np.sqrt(2 * shown.var(0).mean()))


def draw_corner(volumes: Sequence[Slices], path: Path) -> None:
    """Draw restored side views from the corner of a wide stack, as it is given and after the alignment."""
    from matplotlib.figure import Figure

    row = Row((24, 256, 4096), shift=4, degrees=0.1, percent=0.5, warp=2)
    source = ArraySource(recorded(volumes, row, seed=1)[0])
    source.odd_slices = "keep"
    stacks = {"restored as given": source, "aligned and restored": aligned(source, row.spacing)[0]}
    figure = Figure(figsize=(8, 4.4), layout="constrained")
    for axis, (title, stack) in zip(figure.subplots(2), stacks.items(), strict=True):
        corner = stack.read(0, row.shape[0], slice(32, 96), slice(48, 432))
        restored = emdiffuse.restore(corner, "vemdiffuse", factor=row.spacing, odd_slices="keep", align=False)
        axis.imshow(np.asarray(restored)[:, 32], "gray")
        axis.set(title=title, xticks=[], yticks=[])
    figure.savefig(path)


METHODS: dict[str, Callable[[Slices, int], Fields]] = {
    "as given": lambda slices, spacing: np.zeros((len(slices), 2, 1, 1)),
    "emdiffuse": ours,
    "plain": plain_mesh,
    "SOFIMA": partial(sofima, step=40, points=POINTS),
}


def main(
    volumes: Sequence[Path],
    *,
    rows: Sequence[str] = tuple(ROWS),
    methods: Sequence[str] = tuple(METHODS),
    seed: int = 0,
    side_views: Path | None = None,
) -> None:
    keep_freed_memory()
    cv2.setNumThreads(1)
    tissue = [tifffile.imread(path) for path in volumes]
    table = Table("stack", "method", "zigzag", "position", "CPU (ns per voxel)")
    for name in rows:
        slices, truth = recorded(tissue, ROWS[name], seed)
        for method in methods:
            try:
                with timed() as elapsed:
                    fields = METHODS[method](slices, ROWS[name].spacing)
            except ImportError:
                continue
            table.row(name, method, *errors(fields, truth), 1e9 * elapsed.cpu / slices.size)
    if side_views:
        draw_corner(tissue, side_views)
