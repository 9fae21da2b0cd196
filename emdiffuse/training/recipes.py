"""The settings with which `init` and `adapt` train a model, by task, device and time.

A *recipe* holds sections of a model's configuration, such as `patches` and `training`.

A CPU gets the defaults of a project (`config.defaults`). A GPU gets
steps of at least 0.5 TFLOP, so that it does not wait for kernel launches. Every fine-tuned model provides the
posterior mean, its variance, and samples. ``python -m benchmarks stated_gain`` measures those for a CPU.
"""

from collections.abc import Callable, Iterable
from math import ceil, sqrt
from typing import Any, Literal

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import Model, Patches
from emdiffuse.config.datasets import Disturbances
from emdiffuse.config.defaults import (
    CPU_MINUTES,
    Recipe,
    RecipeSection,
    fine_tuning_defaults,
    for_noisy_targets,
    steps_for_minutes,
)
from emdiffuse.config.settings import parse
from emdiffuse.config.shipped import is_shipped_name, model_folder, shipped_model_for
from emdiffuse.config.tasks import TASKS
from emdiffuse.imaging.noise import directional_noise_ratios, haar_noise, row_difference_noise_ratio
from emdiffuse.imaging.sampling import tissue_windows
from emdiffuse.imaging.voxels import Voxels
from emdiffuse.models.description import ModelDescription, read_description
from emdiffuse.runtime import machine
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.progress import logger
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
MIN_PAIRS = 8
"""Number of pairs that are taken however short the time is, so that two fields can be held out."""
SECONDS_PER_PAIR = 4
"""Training time for each pair that is taken; registering a small one takes about a second."""
CPU_PIXELS_PER_SECOND = 100_000
"""A generous bound on the pixels that a CPU trains on in a second."""
NOISE_WINDOW_COUNT = 8
"""Number of windows in which the noise of a volume is measured."""
NOISE_WINDOW_SIDE = 256
"""Side of these windows, in pixels."""
MAX_CLEAN_NOISE_RATIO = 0.2
"""Ratio of noise to contrast above which images do not count as clean; slow scans have about 0.15."""


def local_cpu_kind() -> DeviceKind:
    """Return the kind of this machine's processor."""
    return "cpu with bfloat16" if machine.has_native_bfloat16() else "cpu"


def fine_tuning_recipe(
    task: str, start: str, device: DeviceKind, side: int = 0, is_noisy: bool = False
) -> Recipe:
    """Return the sections `patches`, `augmentation`, `network` and `training` for fine-tuning a native model.

    * start: name or folder of the starting model.
    * side: the shortest side of the training images, in pixels.
    * is_noisy: whether the targets are repeated scans.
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
    return for_noisy_targets(recipe) if is_noisy else recipe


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


def with_earlier_recipe(model: Model, earlier: dict[str, Any], name: object) -> Model:
    """Return a model with the recipe of an `earlier` training of its task, so that this one continues.

    The time limit, the seed and the starting model stay those of `model`.
    """
    if earlier["task"] != model.task:
        return model
    recipe = {section: earlier[section] for section in ("patches", "augmentation", "network", "training")}
    own_keys = {"minutes", "seed", "init_from"}
    if recipe["training"].get("minutes") != model.training.minutes:
        own_keys.add("steps")
    recipe["training"] = recipe["training"] | model.training.model_dump(include=own_keys)
    continued = parse(Model, model.model_dump(mode="json") | recipe, str(name))
    if model.patches.limit > 2 * continued.patches.limit:
        logger.warning(
            "%s: its training continues with the patches that were cut for less time; to use more of the "
            "data, begin anew with another `--out`",
            name,
        )
    return continued


def usable_pair_count(minutes: float, pixels: int, device: DeviceKind) -> int:
    """Return how many pairs a training run can use in its time; `pixels` is the size of one pair."""
    seconds = 60 * minutes
    count = seconds / SECONDS_PER_PAIR
    if device != "gpu":
        count = min(count, seconds * CPU_PIXELS_PER_SECOND / pixels)
    return max(ceil(count), MIN_PAIRS)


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


def noise_comparison(inputs: Iterable[NDArray[Any]]) -> Callable[[Voxels], bool]:
    """Return a test of whether a noise would be unfamiliar to a denoiser of these inputs (y, x)."""
    ratios = directional_noise_ratios(image for each in inputs for image in _tissue_images(each[None]))
    noise = np.quantile(ratios, (0.1, 0.9), axis=0).T.tolist() if len(ratios) else None
    trained = read_description(model_folder(shipped_model_for("emdiffuse-n"))).but(input_noise=noise)

    def is_unfamiliar(volume: Voxels) -> bool:
        own = directional_noise_ratios(_tissue_images(volume))
        return bool(len(own) and trained.input_noise_warning(np.median(own, axis=0)))

    return is_unfamiliar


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
