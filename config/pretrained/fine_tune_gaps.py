"""Fine-tune `vemdiffuse@2` on disturbed slices with undisturbed targets, which gives `vemdiffuse@3`.

    python config/pretrained/fine_tune_gaps.py

It reads the folder `raw` of `prepare.py`, and writes the model to `experiments/vemdiffuse/best`. Every step
has its own seed, and an interrupted run resumes from its checkpoint. It computes in bfloat16, which is slow
on a CPU without `avx512_bf16`.
"""

from __future__ import annotations

import argparse
from pathlib import Path

import numpy as np
import torch
from gap_examples import VOLUMES, GapExamples
from optimise import optimise
from torch import Tensor

from emdiffuse.config.shipped import model_folder
from emdiffuse.core.flow import NativeProcess
from emdiffuse.core.process import Draws
from emdiffuse.models.description import CORRECTING, model_link, read_description
from emdiffuse.models.networks.build import NativeNetwork, load_network
from emdiffuse.models.networks.weights import save_model
from emdiffuse.stores.provenance import SourceFile, file_sha256, made_by
from emdiffuse.stores.provenance import raw as raw_link
from emdiffuse.version import __version__

START = "vemdiffuse@2"
STEPS, BATCH, WARMUP, LEARNING_RATE, WEIGHT_DECAY, EMA = 8_500, 8, 100, 5e-4, 0.02, 0.997
MEAN_SHARE = 0.875
"""Share of each batch that trains the posterior mean; the rest trains the sampler."""
PIXELS = (5.0, 32.0)
"""Range of the pixel sizes of the scaled examples, in nanometers."""


def main() -> None:
    """Train the model, and write it."""
    argparse.ArgumentParser(description=__doc__.splitlines()[0]).parse_args()
    raw, folder = Path("raw"), Path("experiments/vemdiffuse")
    folder.mkdir(parents=True, exist_ok=True)
    network = load_network(model_folder(START)).train().requires_grad_(True)
    assert isinstance(network, NativeNetwork)
    process, examples = NativeProcess(network.residual_scale, MEAN_SHARE), GapExamples(raw)

    def loss(step: int) -> Tensor:
        inputs, wanted = process.example(*examples.batch(step, BATCH), Draws(STEPS + step, BATCH))
        with torch.autocast("cpu", torch.bfloat16):
            output = network(*inputs)
        return process.loss(output, wanted)

    rates = LEARNING_RATE * np.interp(range(STEPS), [-1, WARMUP, 0.4 * STEPS, STEPS], [0, 1, 1, 0])
    save(optimise(network, loss, rates.tolist(), WEIGHT_DECAY, EMA, folder / "checkpoint.pt"), raw, folder)


def save(network: NativeNetwork, raw: Path, folder: Path) -> None:
    """Write the model."""
    origin, files = model_folder(START), [raw / name for name in VOLUMES]
    sources = [SourceFile(path=f.as_posix(), bytes=f.stat().st_size, sha256=file_sha256(f)) for f in files]
    training = {
        "steps": STEPS,
        "batch": BATCH,
        "learning_rate": LEARNING_RATE,
        "warmup": WARMUP,
        "optimizer": "muon",
        "weight_decay": WEIGHT_DECAY,
        "ema": EMA,
        "mean_share": MEAN_SHARE,
        "init_from": START,
    }
    updates = {
        "training": training,
        "augmentation": {"disturbances": True},
        "sources": tuple(sources),
        "emdiffuse": __version__,
        "made": made_by("train", "vemdiffuse", {"training": training}, raw_link(sources), model_link(origin)),
        "pixels": PIXELS,
        **CORRECTING,
    }
    save_model(folder / "best", network, read_description(origin).model_copy(update=updates))


if __name__ == "__main__":
    main()
