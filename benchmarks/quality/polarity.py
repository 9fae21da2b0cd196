"""The loss in dB when a volume has bright membranes instead of dark ones.

    python -m benchmarks polarity raw/held_out [--models MODEL ...]

Thin slices of each held-out volume are restored as they are, and with their contrast inverted. Each result is
compared with the truth of its own polarity, in the generated slices.
"""

from collections.abc import Sequence
from pathlib import Path

import numpy as np
import tifffile

import emdiffuse
from benchmarks.support.data import HELD_OUT_VOLUMES, Images
from benchmarks.support.tables import Table
from emdiffuse.evaluation.metrics import psnr

REGION = np.s_[:49, :128, :128]


def main(
    held_out: Path,
    *,
    models: Sequence[str] = ("vemdiffuse",),
    volumes: Sequence[str] = HELD_OUT_VOLUMES,
    factor: int = 8,
) -> None:
    table = Table("model", *volumes, "mean")
    truths = [tifffile.imread(held_out / f"{name}.tif")[REGION] for name in volumes]
    for model in models:
        losses = [score(truth, model, factor) - score(255 - truth, model, factor) for truth in truths]
        table.row(model, *(f"{loss:.2f}" for loss in (*losses, np.mean(losses))))


def score(truth: Images, model: str, factor: int) -> float:
    restored = np.asarray(emdiffuse.restore(truth[::factor], model, factor=factor, align=False))
    generated = [z for z in range(len(restored)) if z % factor]
    return psnr(restored[generated], truth[generated], 255)
