"""Align closely spaced slices by optical flow, removing jitter and jumps but keeping oblique tissue.

* See `warping` and `alignment_check`. Between neighbouring slices the tissue moves by a flow (RAFT,
  refined). Only its smooth part is used: a rigid movement, and the rest averaged over `SMOOTH` pixels.
* The sum of these movements up to slice z is the path of the tissue. Its trend over `WINDOW` slices is
  oblique tissue, and is kept; a slice is moved by the deviation of its path from the trend::

      warped(z, p) = slice(z, p + path(z, p) - trend(z, p))

* Slices are compared after binning to at most `SIDE` pixels; paths are stored on a grid of `GRID` such
  pixels. The volume is read and written a shard at a time, and interpolated (cubic) only once, whatever the
  number of rounds.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray
from scipy.signal import savgol_filter

from emdiffuse.acquisition.streaming import shared_array
from emdiffuse.config import Alignment
from emdiffuse.core.boxes import expand, shape_of
from emdiffuse.imaging.refinement import refined
from emdiffuse.imaging.resampling import block_means
from emdiffuse.imaging.warping import Image, Map, binning_for, composed, identity, smoothed, warp
from emdiffuse.registration.pairs.homography import shift_of
from emdiffuse.registration.provenance import link_of_weights
from emdiffuse.registration.stacks.alignment_check import NotAligned, check_alignment, check_volume
from emdiffuse.registration.stacks.register_volume import write_shards
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.runtime.journal import NO_JOURNAL, Journal, Share, partial_store
from emdiffuse.runtime.memory import this_build
from emdiffuse.runtime.progress import logger
from emdiffuse.stores.array import Array, Box
from emdiffuse.stores.intensity import cast_to
from emdiffuse.stores.placement import Step
from emdiffuse.stores.provenance import Link, digest, made_by
from emdiffuse.stores.transforms import Transforms
from emdiffuse.stores.volume import Volume, open_volume, write_image

if TYPE_CHECKING:
    from emdiffuse.registration.pairs.raft import Flow

SIDE = 512
GRID = 16
SMOOTH = 64.0
WINDOW = 15
WINDOWS = (40.0, 24.0)
"""Windows of the refinement, in pixels; wide, as neighbouring slices show only similar tissue."""
ROUNDS = 2
TASK = 16
"""Number of slices in a task that jobs share."""


def align_slices(volume: Path, alignment: Alignment, out: Path, quality: Path, figure: Path) -> None:
    """Write the aligned volume, its quality file and a figure; an aligned volume is only hard-linked."""
    try:
        check_alignment(volume, alignment, out, quality, figure)
        return
    except NotAligned as problem:
        logger.info("%s: %s: they are aligned now", volume, problem.reason)
        before = problem.reason
    opened = open_volume(volume)
    provenance = _provenance(opened, alignment)
    with partial_store(out, "warping", digest(this_build(), provenance.hash)) as store:
        candidate = store.path / volume.name
        moves = _warp_volume(opened, alignment, candidate, store.journal)
        largest = float(np.hypot(*moves.transpose(1, 0, 2, 3)).max())
        depth, height, width = shape = opened.array.shape
        transforms = replace(Transforms.still(depth, (height, width)), bends=moves)
        placement = opened.facts.placement_after(Step(shape=shape, alignment=transforms.packed()))
        facts = opened.facts.but(slices_moved={"reason": before, "largest": largest}, placement=placement)
        write_image(candidate, volume.name, opened.voxel_size, facts, opened.translation)
        try:
            check_alignment(candidate, alignment, out, quality, figure, provenance)
        except NotAligned as problem:
            raise DataError(
                f"{volume}: the slices cannot be aligned ({before}; after warping {problem.reason}); align "
                "the volume first, or raise `alignment.tolerance` of the dataset"
            ) from None
    report = json.loads(quality.read_text(encoding="utf-8"))
    report["conclusion"] += f" They were moved by up to {largest:.1f} pixels; before: {before}."
    write_json(quality, report)


def help_to_align(volume: Path, alignment: Alignment, out: Path, share: Share) -> None:
    """Warp a volume ahead of `align_slices`, as one of several workers, unless it is aligned."""
    opened = open_volume(volume)
    if not check_volume(opened, alignment.tolerance)["aligned"]:
        key = digest(this_build(), _provenance(opened, alignment).hash)
        with partial_store(out, "warping", key, share) as store:
            _warp_volume(opened, alignment, store.path / volume.name, store.journal)


def _provenance(volume: Volume, alignment: Alignment) -> Link:
    weights = link_of_weights(alignment.weights)
    return made_by("register", volume.facts.dataset or "", {"method": "warp"}, volume.made, weights)


def _warp_volume(volume: Volume, alignment: Alignment, image: Path, journal: Journal) -> Map:
    """Write the aligned voxels as level 0 of an image, and return their `corrections`."""
    # imports torch, which an aligned volume does not need
    from emdiffuse.registration.pairs.raft import Flow

    moves = corrections(volume, Flow(alignment.weights), journal)
    array = shared_array(image / "0", volume.array.shape, volume.array.dtype, journal)
    margin = int(np.ceil(np.abs(moves).max())) + 3
    write_shards(array, partial(_warped_box, volume.array, moves, margin), journal)
    return moves


def corrections(volume: Volume, flow: Flow, journal: Journal = NO_JOURNAL) -> NDArray[np.float32]:
    """Return aligning displacements (z, 2, rows, columns) in pixels, on a grid including the corners."""
    depth, height, width = volume.array.shape
    binning = binning_for((height, width), SIDE, shortest=8)
    shape = height // binning, width // binning
    grid = tuple(max(n // GRID, 2) for n in shape)
    moves = np.zeros((depth, 2, *grid), np.float32)

    def read_warped(z: int) -> Image:
        box = slice(z, z + 1), slice(0, shape[0] * binning), slice(0, shape[1] * binning)
        image = block_means(volume.array[box][0].astype(np.float32), binning)
        return warp(image, identity(shape) + _upsample(moves[z], shape) / np.float32(binning))

    def steps(zs: range) -> Iterator[Map]:
        before = read_warped(max(zs.start - 1, 0))
        for z in zs:
            after = read_warped(z)
            step = np.zeros_like(moves[z])
            if z and min(np.ptp(before), np.ptp(after)) > 0:
                step[:] = binning * _smooth_motion(before, after, grid, flow)
            yield step
            before = after

    for number in range(1, ROUNDS + 1):
        label = f"slice-to-slice flow, round {number}"
        path = np.cumsum(journal.map(f"flow {number}", steps, depth, label, "slice", size=TASK), axis=0)
        length = min(WINDOW, depth - 1 + depth % 2)
        trend = savgol_filter(path, length, min(1, length - 1), axis=0, mode="interp")
        moves += (path - trend).astype(np.float32)
    return moves


def _smooth_motion(before: Image, after: Image, grid: tuple[int, ...], flow: Flow) -> Map:
    """Return the smooth movement of tissue from a slice to the next: (2, *grid), in pixels."""
    shift = shift_of(before, after)
    positions = identity(before.shape)
    shifted = warp(after, positions + shift[:, None, None].astype(np.float32))
    dense_flow = refined(before, shifted, flow(before, shifted), WINDOWS)
    rigid = _rigid(dense_flow)
    residual = dense_flow - rigid
    smooth = np.stack([smoothed(np.clip(part, *np.percentile(part, (5, 95))), SMOOTH) for part in residual])
    total = (rigid + smooth + shift[:, None, None]).astype(np.float32)
    rows, columns = (np.linspace(0, n - 1, k) for n, k in zip(before.shape, grid, strict=True))
    return composed(np.array(np.meshgrid(rows, columns, indexing="ij"), np.float32), total)


def _rigid(flow: Map) -> Map:
    """Return the shift and small rotation that best fit a flow (2, y, x), ignoring outliers."""
    positions = identity(flow.shape[1:])
    y, x = positions - positions.mean((1, 2), keepdims=True)
    inliers = np.ones(y.shape, np.bool_)
    for _ in range(3):
        shift = flow[:, inliers].mean(1)
        rotation = float(np.sum(flow[1][inliers] * y[inliers] - flow[0][inliers] * x[inliers])) / float(
            np.sum(y[inliers] ** 2 + x[inliers] ** 2)
        )
        fitted = np.stack([shift[0] - rotation * x, shift[1] + rotation * y]).astype(np.float32)
        distances = np.hypot(*(flow - fitted))
        inliers = distances <= 2 * np.median(distances) + 1e-3
    return fitted


def _upsample(moves: Map, shape: tuple[int, ...], box: tuple[slice, ...] | None = None) -> Map:
    """Interpolate displacements from a grid to every pixel of an image, or of a box of it."""
    ys, xs = box or tuple(slice(0, n) for n in shape)
    rows, columns = (
        np.arange(part.start, part.stop) * (k - 1) / max(n - 1, 1)
        for part, n, k in zip((ys, xs), shape, moves.shape[1:], strict=True)
    )
    return composed(np.array(np.meshgrid(rows, columns, indexing="ij"), np.float32), moves)


def _warped_box(source: Array, moves: NDArray[np.float32], margin: int, box: Box) -> NDArray[Any]:
    """Return a box of the warped volume; `margin` exceeds every displacement."""
    zs, ys, xs = box
    rows, columns = expand((ys, xs), margin, source.shape[1:])
    values = source[zs, rows, columns]
    corner = np.array([ys.start - rows.start, xs.start - columns.start], np.float32)
    positions = identity(shape_of((ys, xs))) + corner[:, None, None]
    warped = [
        warp(image, positions + _upsample(moves[z], source.shape[1:], (ys, xs)))
        for z, image in zip(range(zs.start, zs.stop), values, strict=True)
    ]
    return cast_to(np.stack(warped), source.dtype)
