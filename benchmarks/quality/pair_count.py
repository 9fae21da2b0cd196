"""What `adapt` gains over the pretrained denoiser, by the number of pairs and the time.

    python -m benchmarks pair_count DATA

DATA is the folder of public files. A pair has 192 x 192 pixels, and times are CPU seconds on one thread. Each
model is used as its card advises, on other fields, and is scored against a truth that it never saw.
"""

from collections.abc import Callable, Sequence
from itertools import product
from pathlib import Path
from typing import Annotated, NamedTuple

import numpy as np

from benchmarks.quality.stated_gain import Trial, count_cpu_time, registered_truths, with_streaks
from benchmarks.support.data import Images, temporary_folder
from benchmarks.support.tables import Table
from emdiffuse.training import recipes

SIDE = 192


class Scans(NamedTuple):
    """Sixteen pairs to train on, and other scans with their truths."""

    inputs: Images
    targets: Images
    scans: Images
    truths: Images


def real(trial: Trial) -> Scans:
    """Fast and slow scans of metal spheres: two parts of each of eight fields, and four other fields."""
    noisy, clean = (trial.read(f"kriss_sem_dwell_{role}") for role in ("noisy", "clean"))
    inputs, targets = (
        np.concatenate([images[:8, :SIDE, :SIDE], images[:8, -SIDE:, -SIDE:]]) for images in (noisy, clean)
    )
    scans = noisy[9:, :256, :256]
    return Scans(inputs, targets, scans, np.stack(list(registered_truths(scans, clean[9:, :256, :256]))))


def streaks(trial: Trial) -> Scans:
    """Slices of FIB-SEM with simulated streaks; the test is a distant part of the volume."""
    clean = trial.read("medulla_validation_far_250")[:, :SIDE, :SIDE]
    noisy = with_streaks(clean)
    return Scans(noisy[:160:10], clean[:160:10], noisy[200::12], clean[200::12])


KINDS: dict[str, Callable[[Trial], Scans]] = {"real": real, "streaks": streaks}


def main(
    data: Path,
    *,
    kinds: Annotated[Sequence[str], "names from KINDS"] = tuple(KINDS),
    pairs: Sequence[int] = (1, 4, 16),
    seconds: Sequence[float] = (15, 60),
) -> None:
    count_cpu_time()
    recipes.MIN_PAIRS = max(pairs)  # `adapt` would take fewer for so short a time
    table = Table("data", "pairs", "seconds", "steps", "is used", "stated", "measured")
    for kind, count, time in product(kinds, pairs, seconds):
        with temporary_folder() as folder:
            trial = Trial(data, folder, time / 60)
            inputs, targets, scans, truths = KINDS[kind](trial)
            trial.adapt_to_pairs(inputs[:count], targets[:count])
            _, *outcome = trial.row(kind, trial.gain(scans, truths, fit=kind == "real"))
            table.row(kind, count, time, *outcome)
