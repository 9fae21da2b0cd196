"""The training settings that `init` and `adapt` propose, by task, starting point and device.

On a CPU, time is short: small batches of small patches take the most steps, and only the mean is trained.
A GPU gets steps of at least 0.5 TFLOP, so that it does not wait for launches, and trains the sampler too.
``python -m benchmarks training`` measures the recipes for a CPU.
"""

from __future__ import annotations

from typing import Any, Literal

import numpy as np

from emdiffuse.config.datasets import Disturbances
from emdiffuse.config.tasks import TASKS
from emdiffuse.imaging.noise import haar_noise
from emdiffuse.imaging.sampling import tissue_windows
from emdiffuse.imaging.voxels import Voxels
from emdiffuse.runtime import machine

Recipe = dict[str, dict[str, Any]]
Device = Literal["cpu", "cpu with bfloat16", "gpu"]

TYPICAL_SECTIONS = Disturbances(noise=0.04, correlation=0.3, flicker=0.02, contrast=0.04, warp=0.25)
"""Moderate disturbances of thick slices."""
LEFT_OVER = {"flicker": 0.01, "contrast": 0.02, "warp": 0.15}
"""What is typically left of them after alignment and the correction of brightness."""
WINDOWS, WINDOW = 8, 256
"""Number and side of the windows in which the noise of a volume is measured."""


def this_cpu() -> Device:
    """Return the kind of this machine's processor."""
    return "cpu with bfloat16" if machine.has_native_bfloat16() else "cpu"


def recipe(task: str, init_from: str | None, device: Device, side: int = 0) -> Recipe:
    """Return the sections `patches`, `augmentation`, `network` and `training` of a model.

    `side` is the shortest side of the training images, in pixels.
    """
    volumetric = TASKS[task].volumetric
    fine_tuning = bool(init_from)
    size, network, training = _for_gpu(fine_tuning, side) if device == "gpu" else _for_cpu(fine_tuning)
    if device == "cpu with bfloat16":
        training["precision"] = "bfloat16"
    if network and not volumetric:
        network = {**network, "mean": dict(network)}
    patches: dict[str, Any] = {"size": size}
    if task == "vemdiffuse-i" and device != "gpu":  # little data, and no samples that other axes would spoil
        patches |= {"axes": ["z", "y", "x"], "validation": 0.25, "limit": 8000}
    return {
        "patches": patches,
        "augmentation": {} if volumetric else {"transposition": False},  # scan noise has a direction
        "network": network,
        "training": {**({"init_from": init_from} if init_from else {}), **training, "optimizer": "muon"},
    }


def _for_cpu(fine_tuning: bool) -> tuple[int, dict[str, Any], dict[str, Any]]:
    common = {"batch": 4, "mean_share": 1, "warmup": 20, "ema": 0.99, "validate_every": 250}
    if fine_tuning:
        return 48, {}, {"steps": 1000, "learning_rate": 1e-3, **common}
    return 48, {"blocks": 1}, {"steps": 5000, "learning_rate": 5e-3, **common}


def _for_gpu(fine_tuning: bool, side: int) -> tuple[int, dict[str, Any], dict[str, Any]]:
    size, batch = (128, 48) if side >= 3 * 128 else (64, 192)  # batches that 2, 3, 4 or 8 GPUs can share
    if fine_tuning:
        return (
            size,
            {},
            {"steps": 2000, "minutes": 20, "batch": 2 * batch, "learning_rate": 1e-3, "ema": 0.99},
        )
    return size, {"channels": 48}, {"steps": 20000, "minutes": 120, "batch": batch, "learning_rate": 2e-3}


def disturbances_of(volume: Voxels, thick: bool) -> dict[str, float]:
    """Return the key `augmentation.disturbances` for a volume that is to be restored.

    The noise is measured. Thick slices also get some flicker and warps, which a model would otherwise
    forget to correct.
    """
    windows = tissue_windows(volume, range(volume.shape[0]), WINDOW, WINDOWS)
    images = [volume[slice(z, z + 1), rows, columns][0] for z, rows, columns in windows]
    ratios = [haar_noise(image) / max(np.ptp(np.percentile(image, (0.5, 99.5))), 1e-12) for image in images]
    others = LEFT_OVER if thick else {}
    return {"noise": round(float(np.nan_to_num(np.median(ratios or [0]))), 3), **others}
