"""The training settings with which `adapt` fine-tunes a model, in the form of a configuration."""

from __future__ import annotations

from collections.abc import Sequence
from fractions import Fraction
from math import ceil
from typing import Any, TypedDict

from emdiffuse.config import Augmentation, Model, Patches
from emdiffuse.config.datasets import training_factors
from emdiffuse.config.settings import parse
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.imaging.slabs import window
from emdiffuse.imaging.voxels import Voxels
from emdiffuse.models.description import Description, read_description
from emdiffuse.models.devices import resolve_device
from emdiffuse.models.specs import NativeSpec, NetworkSpec
from emdiffuse.patches.gaps import left_out_factor
from emdiffuse.patches.origins import training_length
from emdiffuse.runtime.errors import DataError
from emdiffuse.training.recipes import Device, disturbances_of, fine_tuning, this_cpu
from emdiffuse.training.starting_model import network_like

SIDES = (64, 48, 32, 16)
"""Candidate patch sizes; the largest that fits is used."""
PATCHES = 4000
"""Maximum number of patches: more than one core uses in ten minutes."""
USUAL_MINUTES, BUDGETS = 10, (0.1, 4)
"""The time for which a recipe has its patches, and the range of the factor by which another changes them."""
MAX_STEPS = 100_000
"""So many steps that the time ends a training first."""
FEWEST_PAIRS = 8
"""Number of pairs that are taken however short the time is, so that two fields can be held out."""
SECONDS_PER_PAIR = 4
"""Training time for each pair that is taken; registering a small one takes about a second."""
CPU_PIXELS_PER_SECOND = 100_000
"""A generous bound on the pixels that a CPU trains on in a second."""


class Limits(TypedDict):
    """The keys of `Training` that say when it ends, and its seed."""

    steps: int
    minutes: float
    patience: int | None
    seed: int


def limits_of(minutes: float, seed: int) -> Limits:
    """Return the keys of a training that only the user's time ends."""
    return Limits(steps=MAX_STEPS, minutes=minutes, patience=None, seed=seed)


def usable_pairs(minutes: float, pixels: int, device: str) -> int:
    """Return how many pairs of so many `pixels` a training of some minutes can use."""
    seconds = 60 * minutes
    count = seconds / SECONDS_PER_PAIR
    if not resolve_device(device).startswith("cuda"):
        count = min(count, seconds * CPU_PIXELS_PER_SECOND / pixels)
    return max(ceil(count), FEWEST_PAIRS)


def within_budget(model: Model) -> Model:
    """Return a recipe whose patches, and so the time to prepare them, are in proportion to its minutes."""
    least, most = BUDGETS
    budget = min(max((model.training.minutes or USUAL_MINUTES) / USUAL_MINUTES, least), most)
    return model.but(patches=model.patches.but(limit=round(budget * model.patches.limit)))


def device_of(settings: Enhancement) -> Device:
    """Return the kind of device that will train."""
    return "gpu" if resolve_device(settings.device).startswith("cuda") else this_cpu()


def as_model(task: str, keys: dict[str, Any], datasets: Sequence[str], limits: Limits) -> Model:
    """Return the model of a recipe that `init` proposes, with a limit on the time alone."""
    training = keys["training"] | limits
    network = network_like(training["init_from"]) | keys.get("network", {})
    return parse(
        Model, {**keys, "task": task, "datasets": datasets, "network": network, "training": training}
    )


def keys_for_planes(volume: Voxels, factors: Sequence[Fraction], settings: Enhancement) -> dict[str, Any]:
    """Return the recipe for fine-tuning a native model on the restored lateral planes of a volume."""
    keys = fine_tuning("vemdiffuse-a", str(settings.given_model), device_of(settings), min(volume.shape[1:]))
    patches = keys["patches"]
    whole = training_factors(factors)
    held_out = patches.get("validation", Patches().validation)
    patches["size"] = min(
        patches["size"], _patch_size(volume.shape, max(whole), settings.thickness, held_out)
    )
    keys["augmentation"]["disturbances"] = disturbances_of(volume, settings.thickness > 0)
    return {**keys, "factor": whole, "thickness": settings.thickness}


def keys_without_planes(
    factor: Fraction | None, shape: Sequence[int], settings: Enhancement
) -> dict[str, Any]:
    """Return the recipe for learning from noisy slices, or from interpolated lateral planes.

    `factor` and `shape` (z, y, x) are those of the data; a denoiser has no factor.
    """
    description = read_description(settings.given_model)
    spec = description.network
    keys: dict[str, Any]
    if factor is None:
        patches = Patches(size=_patch_size(shape), limit=PATCHES, context=description.context)
        keys = {"patches": patches}
        learning = {"blind_spot": getattr(spec, "blind_spot", None)}
        if distils(description):
            keys["patches"] = patches.but(overlap=0.0)
            keys["augmentation"] = Augmentation(transposition=False)  # scan noise has a direction
            learning = {
                "mean_share": 1.0 if getattr(spec, "mean", None) or description.has_variance else 0.75
            }
    else:
        keys = _gap_settings(spec, factor, shape, settings.thickness)
        disturbances = description.corrects_slices
        keys["augmentation"] = Augmentation(gain=0.3, brightness_jump=0.03, disturbances=disturbances)
        learning = {"mean_share": 0.75}
    schedule = {
        "learning_rate": 3e-4,
        "warmup": 50,
        "ema": 0.99,
        "validate_every": 50,
        "checkpoint_minutes": 0.5,
    }
    return {**keys, "training": {**schedule, **learning, "init_from": str(settings.given_model)}}


def distils(description: Description) -> bool:
    """Return whether a model is adapted by `distillation`."""
    return description.denoises_images and description.learned_from != "hidden pixels"


def _gap_settings(
    spec: NetworkSpec, factor: Fraction, shape: Sequence[int], thickness: float
) -> dict[str, Any]:
    """Return the settings that a volume of some anisotropy factor needs."""
    factors = training_factors([factor if isinstance(spec, NativeSpec) else round(factor)])
    twice = left_out_factor(float(factor))
    in_range = isinstance(spec, NativeSpec) and twice is not None and twice <= spec.factors[1]
    thin = window(float(factor), thickness) == 1
    size = _patch_size(shape, max(factors), thickness)
    patches = Patches(size=size, limit=PATCHES, left_out_slices=in_range and thin)
    return {"factor": factors, "thickness": thickness, "patches": patches}


def _patch_size(shape: Sequence[int], factor: int = 0, thickness: float = 0, held_out: float = 0.125) -> int:
    """Return the largest patch size that fits beside the held-out part; images have no `factor`."""
    length, largest = (3 * factor + ceil(window(factor, thickness)), factor) if factor else (1, 16)
    _, height, width = shape
    for size in SIDES:
        end, _ = training_length(height, held_out, max(length, size), largest)
        if end >= size and width >= size:
            return size
    raise DataError(
        f"{height} x {width} pixels are too few to train on and hold out a part, at gaps of {length} "
        "pixels; give a larger part of the volume"
    )
