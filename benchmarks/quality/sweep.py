"""General laws, checked on random acquisitions with a known truth.

    python -m benchmarks sweep MEDULLA.tif HEMIBRAIN.tif --first 0 --count 40

The files are isotropic volumes; without any, the simulated specimen is used. A seed chooses the instrument, a
factor of 1 to 10, noise, flicker, jitter, rotation, a large structure, a defect and the stored type. Every
tenth stack has 300 slices, of which the first, the middle and the last ten are scored. The laws are:

* quiet: an intact stack causes no warning.
* no harm: the result is at most 0.3 dB below the best smoothed interpolation.
* no bands: the mean of no slice is more than 2.5 grey levels further from the truth than after interpolation.
* in place: the slices are at most 1 pixel more displaced than after interpolation (root mean square).
* local: the first slices of a long stack do not change by a bit if its last ones are removed.
* as its crop: every fourth seed also draws a strip of four stitched tiles, which differ in noise, brightness
  or flicker. The middle of a tile is at most 0.3 dB worse than when it is cropped out and restored alone.

If slices were displaced, the PSNR is measured after the median displacement of ten slices is undone. The
baseline is not aligned. The command fails if the laws hold in less than 95 % of the draws.
"""

import logging
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from logging.handlers import BufferingHandler
from pathlib import Path
from typing import Any, NamedTuple

import cv2
import numpy as np
import tifffile
from numpy.typing import NDArray

import emdiffuse
from benchmarks.support.acquisitions import CONTRAST, PIXEL_NM, SHORT, Acquisition, Draw, Image
from benchmarks.support.data import simulated_volume
from benchmarks.support.strips import KINDS, Strip
from benchmarks.support.tables import Table

LAWS = ("quiet", "no harm", "no bands", "in place", "local", "as its crop")
LARGEST_LOSS, LARGEST_BAND, LARGEST_DISPLACEMENT = 0.3, 2.5, 1.0
REQUIRED_SHARE = 0.95
SIGMAS = (0, 0.5, 0.8, 1.2, 1.7)
BORDER = 20
"""Pixels along the edges that are not scored if slices were displaced."""
STRIP_EVERY = 4
REMOVED = 15
"""Number of slices that are removed from the end of a long stack."""


class Score(NamedTuple):
    """The PSNR of a volume, the largest error of the mean of a slice, and the displacement of its slices."""

    psnr: float
    band: float
    displacement: float


class Outcome(NamedTuple):
    """The gain of a draw over smoothed interpolation in dB, and the reason for each violated law."""

    gain: float
    violations: dict[str, str]


def motion_of(image: Image, truth: Image) -> NDArray[np.float32]:
    """Return the rigid transform (2, 3) from the truth to an image; NaN if there is nothing to match."""
    unknown = np.full((2, 3), np.nan, np.float32)
    if np.mean(np.diff(truth) == 0) > 0.6 or truth.std() < CONTRAST / 2:  # mostly resin
        return unknown
    criteria = (cv2.TERM_CRITERIA_COUNT | cv2.TERM_CRITERIA_EPS, 40, 1e-4)
    start = np.eye(2, 3, dtype=np.float32)
    try:
        motion = cv2.findTransformECC(truth, image, start, cv2.MOTION_EUCLIDEAN, criteria, None, 9)[1]  # type: ignore[call-overload]
    except cv2.error:
        return unknown
    return np.asarray(motion)


def score(parts: Sequence[Image], truths: Sequence[Image], draw: Draw) -> Score:
    """Compare runs of slices with their truth."""
    inner = np.s_[:, BORDER:-BORDER, BORDER:-BORDER] if draw.is_displaced else np.s_[:, :, :]
    errors = []
    distances = []
    for part, truth in zip(parts, truths, strict=True):
        part, truth = (np.ascontiguousarray(each[inner]) for each in (part, truth))
        at_slices = slice(draw.thickness // 2, None, draw.factor)
        of_slices = list(map(motion_of, part[at_slices], truth[at_slices], strict=True))
        motions = np.array(of_slices)
        motions = motions[np.isfinite(motions).all((1, 2))]
        side = part.shape[1]
        points = np.array([[1, 1, 3, 3], [1, 3, 1, 3], [4 / side] * 4]) * side / 4
        distances += list(np.hypot(*((motions - np.eye(2, 3)) @ points).transpose(1, 0, 2)).ravel())
        if draw.is_displaced and len(motions):
            common = np.median(motions, 0)
            moved = [cv2.warpAffine(plane, common, plane.shape, flags=cv2.INTER_LANCZOS4) for plane in truth]
            part = part[:, 8:-8, 8:-8]
            truth = np.array(moved, np.float32)[:, 8:-8, 8:-8]
        errors.append(part - truth)
    error = np.concatenate(errors)
    return Score(
        psnr=float(10 * np.log10(255**2 / np.mean(error**2))),
        band=float(np.abs(error.mean((1, 2))).max()),
        displacement=float(np.sqrt(np.mean(np.square(distances)))) if distances else 0.0,
    )


def scored_runs(draw: Draw) -> list[range]:
    """Return the slices of the truth that are compared."""
    if draw.slices == SHORT:
        return [range(draw.depth)]
    firsts = (0, draw.slices // 2, draw.slices - SHORT)
    return [range(z * draw.factor, min((z + SHORT) * draw.factor, draw.depth)) for z in firsts]


@contextmanager
def recorded_warnings() -> Iterator[list[logging.LogRecord]]:
    """Collect the warnings of emdiffuse instead of showing them."""
    logger = logging.getLogger("emdiffuse")
    handler = BufferingHandler(sys.maxsize)
    handler.addFilter(lambda record: record.levelno >= logging.WARNING)
    previous = logger.handlers
    logger.handlers = [handler]
    try:
        yield handler.buffer
    finally:
        logger.handlers = previous


def restored(stack: NDArray[Any], draw: Draw, runs: Sequence[range]) -> list[NDArray[Any]]:
    """Restore some runs of slices with the defaults of the instrument."""
    size = (PIXEL_NM * draw.factor, PIXEL_NM, PIXEL_NM)
    result = emdiffuse.restore(stack, instrument=draw.instrument, voxel_size=size)
    return [np.asarray(result[zs.start : zs.stop]) for zs in runs]


def check(draw: Draw, volume: NDArray[Any]) -> Outcome:
    """Record and restore a draw, and check the laws."""
    scan = Acquisition(draw, volume)
    runs = scored_runs(draw)
    truths = [scan.truth(zs) for zs in runs]
    violations = {}
    with recorded_warnings() as warnings:
        parts = restored(scan.stored(), draw, runs)
        if draw.slices > SHORT:
            (shortened,) = restored(scan.stored()[:-REMOVED], draw, runs[:1])
            if changed := np.count_nonzero(shortened != parts[0]):
                violations["local"] = f"{changed} voxels changed"
    if warnings and not draw.defect:
        violations["quiet"] = warnings[0].getMessage()

    own = score([scan.in_grey_levels(part) for part in parts], truths, draw)
    baselines = (score([scan.interpolated(zs, sigma) for zs in runs], truths, draw) for sigma in SIGMAS)
    plain = max(baselines, key=lambda baseline: baseline.psnr)
    if not own.psnr >= plain.psnr - LARGEST_LOSS:
        violations["no harm"] = f"{own.psnr:.2f} dB against {plain.psnr:.2f}"
    if not own.band <= plain.band + LARGEST_BAND:
        violations["no bands"] = f"{own.band:.1f} grey levels against {plain.band:.1f}"
    if not own.displacement <= plain.displacement + LARGEST_DISPLACEMENT:
        violations["in place"] = f"{own.displacement:.1f} pixels against {plain.displacement:.1f}"
    return Outcome(own.psnr - plain.psnr, violations)


def loss_in_strip(draw: Draw, kind: str, volume: NDArray[Any]) -> float:
    """Return by how many dB a region of a wide strip is worse than its crop, around the middle slice."""
    strip = Strip(draw, kind, volume)
    size = (PIXEL_NM * draw.factor, PIXEL_NM, PIXEL_NM)
    restore = partial(emdiffuse.restore, instrument=draw.instrument, voxel_size=size, align=False)
    zs = slice(draw.slices // 2 * draw.factor, (draw.slices // 2 + 1) * draw.factor)
    in_strip = restore(strip.slices)[zs, :, strip.crop]
    alone = restore(strip.slices[..., strip.crop])[zs]
    return strip.psnr(alone, zs) - strip.psnr(in_strip, zs)


def main(volumes: Sequence[Path] = (), *, first: int = 0, count: int = 40) -> None:
    specimens = [tifffile.imread(path) for path in volumes] or [simulated_volume()]
    outcomes = []
    table = Table("draw", "gain, dB", "violations")
    for seed in range(first, first + count):
        draw = Draw.of(seed)
        specimen = specimens[seed % len(specimens)]
        outcome = check(draw, specimen)
        if seed % STRIP_EVERY == 0:
            kind = KINDS[seed // STRIP_EVERY % len(KINDS)]
            loss = loss_in_strip(draw, kind, specimen)
            if not loss <= LARGEST_LOSS:
                outcome.violations["as its crop"] = f"{loss:.2f} dB less with {kind}"
        table.row(draw, outcome.gain, "; ".join(f"{law}: {why}" for law, why in outcome.violations.items()))
        outcomes.append(outcome)

    violated = Counter(law for outcome in outcomes for law in outcome.violations)
    lawful = sum(not outcome.violations for outcome in outcomes)
    gains = [outcome.gain for outcome in outcomes]
    summary = Table(
        "draws", "all laws hold", *(f'violate "{law}"' for law in LAWS), "median gain", "lowest gain"
    )
    summary.row(count, lawful, *(violated[law] for law in LAWS), float(np.median(gains)), min(gains))
    if lawful < REQUIRED_SHARE * count:
        sys.exit(f"error: the laws hold in only {lawful} of {count} draws")
