"""The training settings that `init` and `adapt` propose, by task, starting point and device.

On a CPU, time is short: small batches of small patches take the most steps. A GPU gets steps of at least
0.5 TFLOP, so that it does not wait for launches. Every recipe ends with a mean, a variance and a sampler.
``python -m benchmarks training`` measures the recipes for a CPU.
"""

from __future__ import annotations

from math import sqrt
from typing import Any, Literal

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import Patches
from emdiffuse.config.datasets import Disturbances
from emdiffuse.config.shipped import is_shipped_name, model_folder, newest, shipped_model_for
from emdiffuse.config.tasks import TASKS
from emdiffuse.imaging.noise import haar_noise, row_difference_noise_ratio
from emdiffuse.imaging.sampling import tissue_windows
from emdiffuse.imaging.voxels import Voxels
from emdiffuse.models.description import read_description
from emdiffuse.runtime import machine
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.training.starting_model import network_like

Recipe = dict[str, dict[str, Any]]
Device = Literal["cpu", "cpu with bfloat16", "gpu"]

TYPICAL_SECTIONS = Disturbances(noise=0.04, correlation=0.3, flicker=0.02, contrast=0.04, warp=0.25)
"""Moderate disturbances of thick slices."""
LEFT_OVER = {"flicker": 0.01, "contrast": 0.02, "warp": 0.15}
"""What is typically left of them after alignment and the correction of brightness."""
COMMON = {"optimizer": "muon", "uncertainty_share": 0.1}
"""Training settings of every recipe."""
WINDOWS, WINDOW = 8, 256
"""Number and side of the windows in which the noise of a volume is measured."""
NOISY = 0.2
"""Ratio of noise to contrast above which images do not count as clean; slow scans have about 0.15."""


def this_cpu() -> Device:
    """Return the kind of this machine's processor."""
    return "cpu with bfloat16" if machine.has_native_bfloat16() else "cpu"


def recipe(task: str, init_from: str | None, device: Device, side: int = 0) -> Recipe:
    """Return the sections `patches`, `augmentation`, `network` and `training` of a model.

    `side` is the shortest side of the training images, in pixels.
    """
    volumetric = TASKS[task].volumetric
    has_start = bool(init_from)
    size, network, training = _for_gpu(side) if device == "gpu" else _for_cpu(has_start)
    if device == "cpu with bfloat16":
        training["precision"] = "bfloat16"
    if network and not volumetric:
        network = {**network, "mean": {**network, "blocks": 2}}
    if not volumetric:
        network["reverse_process"] = True
        training["mean_share"] = 0.75
    if task == "vemdiffuse-a" and has_start:  # it has little to learn, and much to forget
        training["learning_rate"] = 4e-4
    # scan noise has a direction
    augmentation: dict[str, Any] = {} if volumetric else {"transposition": False}
    if task == "emdiffuse-n" and has_start:  # or it forgets all other noise
        augmentation["scan_noise"] = {"share": 0.25, "level": [0.01, 0.12]}
    return {
        "patches": {"size": size, **_patches(task, has_start, device)},
        "augmentation": augmentation,
        "network": network,
        "training": {**({"init_from": init_from} if init_from else {}), **training, **COMMON},
    }


def fine_tuning(task: str, start: str, device: Device, side: int) -> Recipe:
    """Return the recipe for fine-tuning a native model, with its network unless it is a shipped one."""
    description = read_description(model_folder(start))
    network = network_like(start)
    sections = recipe(task, start, device, side)
    is_of_images = not TASKS[task].volumetric
    if (
        description.context
        or getattr(description.network, "blind_spot", None)
        or network["architecture"] != "native"
    ):
        raise ConfigError(
            f"--model {start}: it cannot learn from these data; use `--model {shipped_model_for(task)}`"
        )
    if not is_shipped_name(start):
        sections["network"] |= network
    if is_of_images and not network.get("mean"):  # a reverse process would start from scratch
        sections["network"]["reverse_process"] = False
        sections["training"]["mean_share"] = 1.0
    return sections


def _patches(task: str, has_start: bool, device: Device) -> dict[str, Any]:
    # a CPU gets little data, of which a smaller part would not show a gain reliably
    held_out = {"validation": 0.25} if has_start and device != "gpu" else {}
    dense = {"overlap": 0.75, "limit": 6000}
    if task == "vemdiffuse-a":
        restorer = f"vemdiffuse@{newest('vemdiffuse')}"
        limit = {"limit": Patches().limit} if device == "gpu" else {}
        return {"restored_planes": True, "restorer": restorer, **held_out, **dense, **limit}
    if task == "vemdiffuse-i" and device != "gpu":  # more patches matter more than samples along z
        return {"axes": ["z", "y", "x"], **held_out, **dense}
    if device != "gpu":  # with an odd stride, the patches meet the network's grid in every phase
        return {**held_out, **dense, "overlap": 0.77}
    return held_out


def _for_cpu(has_start: bool) -> tuple[int, dict[str, Any], dict[str, Any]]:
    common = {"batch": 4, "mean_share": 0.75, "warmup": 20, "ema": 0.99}
    if has_start:
        return 48, {}, {"steps": 1000, "learning_rate": 1e-3, "validate_every": 100, **common}
    narrow = {"multipliers": [1, 1, 1], "blocks": 1}  # updating wide levels takes longer than running them
    schedule = {"steps": 5000, "learning_rate": 4e-3, "validate_every": 250}
    return 48, narrow, {**schedule, "weight_decay": 0.5, **common}  # or it learns a few images by heart


def _for_gpu(side: int) -> tuple[int, dict[str, Any], dict[str, Any]]:
    size, batch = (128, 96) if side >= 3 * 128 else (64, 384)  # batches that 2, 3, 4 or 8 GPUs can share
    return size, {}, {"steps": 2000, "minutes": 20, "batch": batch, "learning_rate": 1e-3, "ema": 0.99}


def disturbances_of(volume: Voxels, thick: bool, training: Voxels | None = None) -> dict[str, float]:
    """Return the key `augmentation.disturbances` for a volume that is to be restored.

    The noise is measured. Thick slices also get some flicker and warps, which a model would otherwise
    forget to correct. Thin slices of an isotropic `training` volume keep their own noise, so they get only
    what they lack.
    """
    noise = _relative_noise(volume)
    if training is not None and not thick:
        noise = sqrt(max(noise**2 - _relative_noise(training) ** 2, 0))
    return {"noise": round(noise, 3), **(LEFT_OVER if thick else {})}


def is_noisy(images: Voxels) -> bool:
    """Return whether images are too noisy to be the targets of a denoiser."""
    return row_difference_noise_ratio(_tissue(images)) > NOISY


def _tissue(volume: Voxels) -> list[NDArray[Any]]:
    windows = tissue_windows(volume, range(volume.shape[0]), WINDOW, WINDOWS)
    return [volume[slice(z, z + 1), rows, columns][0] for z, rows, columns in windows]


def _relative_noise(volume: Voxels) -> float:
    images = _tissue(volume)
    ratios = [haar_noise(image) / max(np.ptp(np.percentile(image, (0.5, 99.5))), 1e-12) for image in images]
    return float(np.nan_to_num(np.median(ratios or [0])))
