"""Describe the validations of a training run, for its log and for ``emdiffuse progress``."""

import json
from pathlib import Path

STATS_FILE = "stats.jsonl"
"""File in an experiment's ``run`` folder with one validation per line."""


def describe_validation(entry: dict[str, float]) -> str:
    """Describe the loss and the scores of one validation, with the scores of the input for comparison.

    The latter have the prefix ``plain_``. For volumes and for super-resolution, the input is interpolated.
    """
    loss = f"loss {entry['loss']:.4g}, " if "loss" in entry else ""
    if "validation_psnr" not in entry:
        return (
            f"{loss}validation error {entry['validation_loss']:.5f} against noisy pixels, noise included "
            f"(input {entry['plain_loss']:.5f})"
        )
    if "validation_crps" in entry:
        loss += f"CRPS of samples {entry['validation_crps']:.4f}, "
    return (
        f"{loss}validation PSNR {entry['validation_psnr']:.2f} dB (input {entry['plain_psnr']:.2f}), "
        f"SSIM {entry['validation_ssim']:.3f} (input {entry['plain_ssim']:.3f})"
    )


def latest_validation(run: Path) -> str:
    """Return the latest validation of a run in words; empty if there has been none."""
    try:
        entry = json.loads((run / STATS_FILE).read_text(encoding="utf-8").splitlines()[-1])
        return f"step {entry['step']}: {describe_validation(entry)}"
    except OSError, IndexError, KeyError, TypeError, ValueError:
        return ""
