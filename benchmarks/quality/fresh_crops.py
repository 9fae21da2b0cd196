"""Whether a long training on a small volume overfits, and what a step costs.

    python -m benchmarks fresh_crops TRAIN.tif TEST.tif

A small network learns to fill gaps from a corner of the first isotropic volume, and restores a corner of the
second. To measure another version, run this file with its checkout first on `PYTHONPATH`.
"""

import json
import sys
import time
from pathlib import Path

import numpy as np
import tifffile
import torch

import emdiffuse
from benchmarks.support.arguments import run
from benchmarks.support.data import Images, acquired, temporary_folder
from benchmarks.support.tables import Table
from emdiffuse.config import Model
from emdiffuse.evaluation.metrics import psnr
from emdiffuse.patches.cut import cut_patches
from emdiffuse.runtime.allocator import keep_freed_memory
from emdiffuse.training.train import train

FACTOR = 4
TRAINING_CORNER = np.s_[:64, :64, :64]
TEST_CORNER = np.s_[: 16 * FACTOR + 1, :192, :192]


def main(training: Path, test: Path, steps: int = 2000, seed: int = 0) -> None:
    keep_freed_memory()
    torch.set_num_threads(1)
    model = Model.model_validate(
        {
            "task": "vemdiffuse-i",
            "datasets": ["volume"],
            "factor": FACTOR,
            "patches": {"size": 32, "validation": 0.25},
            "network": {"channels": 24, "multipliers": [1, 2], "blocks": 1},
            "training": {
                "steps": steps,
                "batch": 4,
                "seed": seed,
                "optimizer": "muon",
                "learning_rate": 3e-3,
                "ema": 0.99,
                "mean_share": 1,
                "validate_every": steps // 10,
                "patience": None,
            },
        }
    )
    with temporary_folder() as folder:
        volume = acquired(tifffile.imread(training)[TRAINING_CORNER], folder / "volume.ome.zarr", (10,) * 3)
        cut_patches([volume], model, folder / "patches.zarr")
        train(
            folder / "patches.zarr", model.but(training=model.training.part(0)), "m", folder / "warm", "cpu"
        )
        begin = time.process_time()
        train(folder / "patches.zarr", model, "m", folder / "model", "cpu")
        milliseconds = 1000 * (time.process_time() - begin) / steps
        best = folder / "model" / "best"
        history = json.loads((best / "metrics.json").read_text(encoding="utf-8"))["history"]
        gain = _gain(best, tifffile.imread(test)[TEST_CORNER])
    gains = [entry["validation_psnr"] - entry["plain_psnr"] for entry in history]
    table = Table("training loss", "best validation", "last validation", "other volume", "CPU ms per step")
    table.row(history[-1]["loss"], max(gains), gains[-1], gain, milliseconds)


def _gain(model: Path, truth: Images) -> float:
    """Return the gain in dB over linear interpolation, on the slices that are left out."""
    slices = truth[::FACTOR]
    restored = np.asarray(emdiffuse.restore(slices, model, factor=FACTOR), np.float32)
    before, offset = np.divmod(np.flatnonzero(np.arange(len(truth)) % FACTOR), FACTOR)
    weight = (offset / FACTOR)[:, None, None]
    linear = (1 - weight) * slices[before] + weight * slices[before + 1]
    left_out = before * FACTOR + offset
    return psnr(restored[left_out], truth[left_out], 255) - psnr(linear, truth[left_out], 255)


if __name__ == "__main__":
    run(main, sys.argv[1:], __file__, __doc__)
