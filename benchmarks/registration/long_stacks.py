"""Alignment of stacks of real length, beside the plain method, StackReg and SOFIMA.

    python -m benchmarks long_stacks VOLUME.tif [--depths 500 2000] [--kinds jitter drift jumps rotation]

An isotropic TIFF (z, y, x) is cut forwards and backwards into thick, noisy and narrow slices:

* jitter: each slice is shifted at random by 4 pixels (standard deviation).
* drift: the field wanders by about 8 pixels over hundreds of slices, with a jitter of 1 pixel.
* jumps: it jumps by 10 to 30 pixels about every 125 slices, with a jitter of half a pixel.
* rotation: each slice is rotated at random by 8 degrees, with a jitter of 2 pixels.

The plain method adds up the motion between neighbours, and keeps what a Gaussian of 10 slices lets through.
It knows whether the slices are rotated. See `stack_alignment` for StackReg and SOFIMA.

The error is the RMS distance of a pixel from its true position, per axis, without the part that all slices
share. `--side-views FILE.png` draws the last stack as it should be, as given, and after each method.
"""

from collections.abc import Callable, Sequence
from functools import partial
from itertools import pairwise, product
from pathlib import Path

import cv2
import numpy as np
import tifffile
from numpy.typing import NDArray
from scipy.ndimage import gaussian_filter1d

from benchmarks.registration.stack_alignment import Fields, emdiffuse_fields, sofima, stackreg
from benchmarks.support.data import to_uint8
from benchmarks.support.tables import Table
from benchmarks.support.timing import timed
from emdiffuse.imaging.phase_correlation import phase_correlation, subpixel_peaks, windowed_spectrum
from emdiffuse.imaging.warping import apply_homography, identity_map, warp
from emdiffuse.runtime.allocator import keep_freed_memory
from emdiffuse.stores.transforms import rigid_matrix

Poses = NDArray[np.float64]
"""For each slice, a shift (x, y) in pixels and an angle in degrees."""
JITTER = {"jitter": 4.0, "drift": 1.0, "jumps": 0.5, "rotation": 2.0}
NOISE = 4
ANGLE_STEP, ANGLES = 4.0, np.arange(-36.0, 37, 4)
INNER = np.s_[..., 20:-20:8, 20:-20:8]


def true_poses(kind: str, depth: int, rng: np.random.Generator) -> Poses:
    """Draw the displacements of a kind of stack."""
    poses = np.zeros((depth, 3))
    if kind == "drift":
        wander = gaussian_filter1d(rng.normal(size=(depth, 2)), 60, axis=0)
        poses[:, :2] = 8 * (wander - wander.mean(0)) / wander.std(0)
    elif kind == "jumps":
        for z in range(62, depth, 125):
            towards_centre = np.where(poses[z, :2] > 0, -1, 1)
            poses[z + rng.integers(-30, 30) :, :2] += towards_centre * rng.uniform(7, 21, 2)
    elif kind == "rotation":
        poses[:, 2] = rng.normal(0, 8, depth)
    poses[:, :2] += rng.normal(0, JITTER[kind], (depth, 2))
    return poses


def recorded(
    volume: NDArray[np.uint8], poses: Poses, side: int, spacing: int, rng: np.random.Generator
) -> NDArray[np.uint8]:
    """Return the displaced, noisy slices from the middle of a volume."""
    zs = np.pad(np.arange(len(volume)), (0, spacing * len(poses)), "reflect")
    corner = (np.array(volume.shape[1:], np.float32)[:, None, None] - side) // 2
    slices = []
    for z, pose in enumerate(poses):
        section = volume[zs[z * spacing : (z + 1) * spacing]].mean(0, np.float32)
        inverse = np.linalg.inv(rigid_matrix((side, side), pose[:2], pose[2])).astype(np.float64)
        positions = apply_homography(inverse, identity_map((side, side)))
        slices.append(to_uint8(warp(section, positions + corner) + rng.normal(0, NOISE, (side, side))))
    return np.stack(slices)


def fields_of(poses: Poses, size: tuple[int, ...]) -> Fields:
    """Return the displacement of each pixel."""
    positions = identity_map(size)
    matrices = (rigid_matrix((size[0], size[1]), pose[:2], pose[2]) for pose in poses)
    return np.stack([apply_homography(matrix, positions) - positions for matrix in matrices])


def plain(slices: NDArray[np.uint8], spacing: int, rotated: bool) -> Fields:
    """Return the fields of the plain method."""
    size = slices.shape[1:]
    angles = ANGLES if rotated else np.zeros(1)
    rotations = [apply_homography(rigid_matrix(size, degrees=angle), identity_map(size)) for angle in angles]
    path = [np.zeros(3)]
    for before, after in pairwise(slices.astype(np.float32)):
        candidates = np.stack([warp(after, positions, cubic=False) for positions in rotations])
        shifts, heights = subpixel_peaks(
            phase_correlation(windowed_spectrum(before), windowed_spectrum(candidates))
        )
        best = int(heights.argmax())
        angle = angles[best]
        if 0 < best < len(angles) - 1:
            below, top, above = heights[best - 1 : best + 2]
            angle += ANGLE_STEP * (above - below) / (2 * (2 * top - below - above))
        path.append(path[-1] + [*shifts[best, ::-1], angle])
    return fields_of(path - gaussian_filter1d(path, 10, axis=0), size)


def error(estimated: Fields, truth: Fields) -> float:
    """Return the RMS error; see the module."""
    return float(np.sqrt((estimated[INNER] - truth[INNER]).var(0).mean()))


def side_view(slices: NDArray[np.uint8], fields: Fields) -> NDArray[np.uint8]:
    """Return the middle row of each aligned slice, as an image (x, z)."""
    middle = np.s_[:, slices.shape[1] // 2, None]
    row = identity_map(slices.shape[1:])[middle]
    positions = ((row + field[middle]).astype(np.float32) for field in fields)
    return to_uint8(
        np.stack([warp(image / 1.0, at)[0] for image, at in zip(slices, positions, strict=True)]).T
    )


def draw(views: dict[str, NDArray[np.uint8]], spacing: int, path: Path) -> None:
    """Draw side views below each other."""
    from matplotlib.figure import Figure

    figure = Figure(figsize=(15, 1.6 * len(views)), layout="constrained")
    for axis, (name, view) in zip(figure.subplots(len(views)), views.items(), strict=True):
        axis.imshow(view, "gray", aspect=1 / spacing, vmin=0, vmax=255)
        axis.set(ylabel=name, yticks=[])
    figure.savefig(path)


def main(
    volume: Path,
    *,
    depths: Sequence[int] = (500, 2000),
    kinds: Sequence[str] = tuple(JITTER),
    methods: Sequence[str] = ("plain", "emdiffuse", "StackReg", "SOFIMA"),
    side: int = 112,
    spacing: int = 3,
    seed: int = 0,
    side_views: Path | None = None,
) -> None:
    keep_freed_memory()
    cv2.setNumThreads(1)
    tissue = tifffile.imread(volume)
    table = Table("slices", "kind", "method", "error", "CPU (s)")
    for depth, kind in product(depths, kinds):
        rng = np.random.default_rng([seed, depth, *kind.encode()])
        poses = true_poses(kind, depth, rng)
        slices = recorded(tissue, poses, side, spacing, rng)
        truth = fields_of(poses, (side, side))
        table.row(depth, kind, "as given", error(np.zeros_like(truth), truth))
        views = {"truth": side_view(slices, truth), "as given": side_view(slices, np.zeros_like(truth))}
        aligners: dict[str, Callable[[NDArray[np.uint8], int], Fields]] = {
            "plain": partial(plain, rotated=kind == "rotation"),
            "emdiffuse": emdiffuse_fields,
            "StackReg": stackreg,
            "SOFIMA": sofima,
        }
        for name in methods:
            try:
                with timed() as elapsed:
                    estimated = aligners[name](slices, spacing)
            except ImportError:
                continue
            table.row(depth, kind, name, error(estimated, truth), elapsed.cpu)
            views[name] = side_view(slices, estimated)
        if side_views:
            draw(views, spacing, side_views)
