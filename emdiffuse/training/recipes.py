"""The settings with which `init` and `adapt` train a model, by task, device and time.

A *recipe* holds sections of a model's configuration, such as `patches` and `training`.

A CPU gets the defaults of a project (`config.defaults`). A GPU gets
steps of at least 0.5 TFLOP, so that it does not wait for kernel launches. Every fine-tuned model provides the
posterior mean, its variance, and samples. ``python -m benchmarks training`` measures the recipes for a CPU.
"""

from math import sqrt
from typing import Any, Literal

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import Network, Patches
from emdiffuse.config.datasets import Disturbances
from emdiffuse.config.defaults import (
    CPU_MINUTES,
    Recipe,
    RecipeSection,
    fine_tuning_defaults,
    steps_for_minutes,
)
from emdiffuse.config.shipped import is_shipped_name, model_folder, shipped_model_for
from emdiffuse.config.tasks import TASKS
from emdiffuse.imaging.noise import haar_noise, row_difference_noise_ratio
from emdiffuse.imaging.sampling import tissue_windows
from emdiffuse.imaging.voxels import Voxels
from emdiffuse.models.description import ModelDescription, read_description
from emdiffuse.runtime import machine
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.training.starting_model import inherited_network_settings

DeviceKind = Literal["cpu", "cpu with bfloat16", "gpu"]

TYPICAL_DISTURBANCES = Disturbances(noise=0.04, correlation=0.3, flicker=0.02, contrast=0.04, warp=0.25)
"""Moderate imaging faults (disturbances) of thick slices."""
RESIDUAL_DISTURBANCES = {"flicker": 0.01, "contrast": 0.02, "warp": 0.15}
"""What is typically left of them after alignment and the correction of brightness."""
GPU_MINUTES = 20
"""Default training time on a GPU."""
DETAIL_PATH_SPEED_UP = 2.5
"""A network with a detail path does so much less work that a GPU needs a batch this many times as large."""
FEWER_BLOCKS_SPEED_UP = 2
"""The same for a denoiser that lacks blocks at its coarse levels, as the pretrained one does."""
DATA_SCALE_RANGE = (0.1, 12)
"""The amount of data scales with the training time, within these limits; the upper one bounds the store."""
NOISE_WINDOW_COUNT = 8
"""Number of windows in which the noise of a volume is measured."""
NOISE_WINDOW_SIDE = 256
"""Side of these windows, in pixels."""
MAX_CLEAN_NOISE_RATIO = 0.2
"""Ratio of noise to contrast above which images do not count as clean; slow scans have about 0.15."""


def local_cpu_kind() -> DeviceKind:
    """Return the kind of this machine's processor."""
    return "cpu with bfloat16" if machine.has_native_bfloat16() else "cpu"


def fine_tuning_recipe(task: str, start: str, device: DeviceKind, side: int = 0) -> Recipe:
    """Return the sections `patches`, `augmentation`, `network` and `training` for fine-tuning a native model.

    * start: name or folder of the starting model.
    * side: the shortest side of the training images, in pixels.
    """
    description = read_description(model_folder(start))
    inherited = inherited_network_settings(start)
    hides_pixels = getattr(description.network, "blind_spot", None)
    if description.context or hides_pixels or inherited["architecture"] != "native":
        raise ConfigError(
            f"--model {start}: it cannot learn from these data; use `--model {shipped_model_for(task)}`"
        )

    recipe = fine_tuning_defaults(task)
    recipe["network"] = {} if is_shipped_name(start) else inherited
    recipe["training"]["init_from"] = start
    if device == "gpu":
        _fit_to_gpu(recipe, description, side)
    if device == "cpu with bfloat16":
        recipe["training"]["precision"] = "bfloat16"
    if not TASKS[task].volumetric:
        has_mean = bool(inherited.get("mean"))  # without it, a reverse process would start from scratch
        recipe["network"]["reverse_process"] = has_mean
        recipe["training"]["mean_share"] = 0.75 if has_mean else 1.0
    return recipe


def _fit_to_gpu(recipe: Recipe, start: ModelDescription, side: int) -> None:
    """Give a recipe the larger patches and batches that keep a GPU busy, for as long as its time lasts."""
    patches, training = gpu_settings(side)
    if getattr(start.network, "detail_channels", None):
        training["batch"] = round(DETAIL_PATH_SPEED_UP * training["batch"])
    mean = getattr(start.network, "mean", None)
    if mean and mean.decoder_blocks:
        training["batch"] *= FEWER_BLOCKS_SPEED_UP
    if "axes" in recipe["patches"]:
        patches["axes"] = ["z"]
    recipe["patches"] |= {**patches, "limit": Patches().limit}
    recipe["training"] |= training
    del recipe["training"]["steps"]


def self_supervised_recipe(start: str | None, device: DeviceKind, side: int = 0) -> Recipe:
    """Return the sections for a denoiser of repeated scans, from scratch if there is no `start`."""
    patches: RecipeSection = {"size": 64}
    training: RecipeSection = {"validate_every": 100}
    network: RecipeSection = {"blocks": 1}  # half as many blocks allow twice as many steps
    if device == "gpu":
        patches, training = gpu_settings(side)
        network = {"blocks": Network().blocks}
    if start is not None:
        network = {} if is_shipped_name(start) else inherited_network_settings(start) | {"mean": None}
        training = {"init_from": start, **training}
    return {"patches": patches, "network": network, "training": training}


def fit_to_time_budget(recipe: Recipe, device: DeviceKind, minutes: float | None = None) -> Recipe:
    """Return a recipe whose steps and amount of data follow from its time.

    Without `minutes`, a recipe keeps any steps of its own, and otherwise gets the default time.
    """
    default_minutes = GPU_MINUTES if device == "gpu" else CPU_MINUTES
    patches = dict(recipe["patches"])
    training = dict(recipe["training"])
    if minutes or "steps" not in training:
        minutes = minutes or default_minutes
        training |= {"steps": steps_for_minutes(minutes), "minutes": minutes}
    scale = float(np.clip((minutes or default_minutes) / default_minutes, *DATA_SCALE_RANGE))
    patches["limit"] = round(scale * patches.get("limit", Patches().limit))
    return recipe | {"patches": patches, "training": training}


def gpu_settings(side: int) -> tuple[RecipeSection, RecipeSection]:
    """Return the keys of `patches` and of `training` that keep a GPU busy, given the side of the images."""
    size, batch = (128, 96) if side >= 3 * 128 else (64, 384)  # batches that 2, 3, 4 or 8 GPUs can share
    return {"size": size}, {"batch": batch}


def measure_disturbances(volume: Voxels, thick: bool, training: Voxels | None = None) -> dict[str, float]:
    """Return the key `augmentation.disturbances` for a volume that is to be restored.

    The noise is measured. Thick slices also get some flicker and warps, which a model would otherwise
    forget to correct. Thin slices of an isotropic `training` volume keep their own noise, so they get only
    what they lack.
    """
    noise = _relative_noise(volume)
    if training is not None and not thick:
        noise = sqrt(max(noise**2 - _relative_noise(training) ** 2, 0))
    return {"noise": round(noise, 3), **(RESIDUAL_DISTURBANCES if thick else {})}


def is_noisy(images: Voxels) -> bool:
    """Return whether images are too noisy to be the targets of a denoiser."""
    return row_difference_noise_ratio(_tissue_images(images)) > MAX_CLEAN_NOISE_RATIO


def _tissue_images(volume: Voxels) -> list[NDArray[Any]]:
    windows = tissue_windows(volume, range(volume.shape[0]), NOISE_WINDOW_SIDE, NOISE_WINDOW_COUNT)
    return [volume[slice(z, z + 1), rows, columns][0] for z, rows, columns in windows]


def _relative_noise(volume: Voxels) -> float:
    """Return the typical noise of the tissue, as a fraction of its intensity range."""
    ratios = []
    for image in _tissue_images(volume):
        low, high = np.percentile(image, (0.5, 99.5))
        ratios.append(haar_noise(image) / max(high - low, 1e-12))
    return float(np.nan_to_num(np.median(ratios))) if ratios else 0.0
