"""What each correction of brightness and noise gains, found by switching it off in the draws of the sweep.

    python -m benchmarks corrections MEDULLA.tif HEMIBRAIN.tif --first 0 --count 40

Only short stacks that need no alignment are used. Two defects that the sweep lacks are added to every third
draw each: a shading that differs from slice to slice, and noise that is correlated along the columns.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path
from unittest.mock import patch

import numpy as np
import tifffile
from scipy.ndimage import gaussian_filter1d

from benchmarks.quality.sweep import Score, recorded_warnings, restored, score, scored_runs
from benchmarks.support.acquisitions import SHORT, Acquisition, Draw
from benchmarks.support.tables import Table

OFF = {
    "flicker of whole slices": ("corrections.flicker.removed_flicker_fraction", lambda _: 0.0),
    "surfaces of large structures": ("running.gaps.with_measured_brightness", lambda values, _: values),
    "direction of the scan": ("running.prepared.is_scanned_along_columns", lambda _: False),
    "dense texture": ("running.noise_bounds.noise_bound", lambda _: None),
}
"""The function in `emdiffuse.restoration` behind each correction, and a stand-in that does nothing."""
SHADING = 10
"""Standard deviation of the shading at the edges of a slice, in grey levels."""


def add_defect(scan: Acquisition) -> None:
    draw = scan.draw
    random = np.random.default_rng(draw.seed)
    for image in filter(np.any, scan.slices):
        if draw.seed % 3 == 1:
            image += random.normal(0, SHADING) * np.linspace(-1, 1, draw.side)
        elif draw.seed % 3 == 2:
            image += gaussian_filter1d(random.normal(0, 3 * draw.noise, image.shape), 0.7, axis=0)
    scan.slices = scan.slices.clip(0, 255)


def score_of(scan: Acquisition) -> Score:
    runs = scored_runs(scan.draw)
    with recorded_warnings():
        parts = restored(scan.stored(), scan.draw, runs)
    return score(list(map(scan.in_grey_levels, parts)), list(map(scan.truth, runs)), scan.draw)


def main(volumes: Sequence[Path], *, first: int = 0, count: int = 40) -> None:
    specimens = [tifffile.imread(path) for path in volumes]
    gains = defaultdict(list)
    for draw in map(Draw.of, range(first, first + count)):
        if draw.is_displaced or draw.slices > SHORT:
            continue
        scan = Acquisition(draw, specimens[draw.seed % len(specimens)])
        add_defect(scan)
        with_all = score_of(scan)
        for name, (function, stand_in) in OFF.items():
            with patch(f"emdiffuse.restoration.{function}", stand_in):
                gains[name].append(with_all.psnr - score_of(scan).psnr)

    table = Table("correction", "draws", "mean gain (dB)", "lowest", "highest")
    for name, each in gains.items():
        table.row(name, len(each), float(np.mean(each)), min(each), max(each))
