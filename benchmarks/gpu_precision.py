"""Voxels that the lower precisions of a GPU change, on a simulated NVIDIA card.

    python -m benchmarks gpu_precision

The rounding is that of tensor cores, but the order of summation is the CPU's.
"""

import numpy as np

import emdiffuse
from benchmarks.support.simulated_gpus import simulated
from benchmarks.support.simulated_gpus.cards import A100
from benchmarks.support.tables import Table
from emdiffuse.imaging.specimen import simulate_specimen
from emdiffuse.runtime.progress import silence_logging

PRECISIONS = ("tf32", "float16", "bfloat16")


def main(*, side: int = 128) -> None:
    tissue = simulate_specimen((7, side, side)).image
    noisy = np.random.default_rng(0).normal(tissue[0], 15).clip(0, 255).astype(np.uint8)
    inputs = {"emdiffuse-n": (noisy, None), "vemdiffuse": (tissue[::6], 6)}
    table = Table("model", "precision", "voxels that change", "largest change")
    with silence_logging(), simulated(A100):
        for model, (values, factor) in inputs.items():
            exact, *results = (
                np.asarray(emdiffuse.restore(values, model, factor=factor, precision=precision)).astype(int)
                for precision in ("float32", *PRECISIONS)
            )
            for precision, result in zip(PRECISIONS, results, strict=True):
                change = np.abs(result - exact)[1:-1] if factor else np.abs(result - exact)
                table.row(model, precision, f"{(change > 0).mean():.1%}", change.max())
