"""The training settings with which `adapt` fine-tunes a model, in the form of a configuration."""

from __future__ import annotations

from collections.abc import Sequence
from fractions import Fraction
from math import ceil
from typing import Any, TypedDict

from emdiffuse.config import Augmentation, Model, Network, Patches, Training
from emdiffuse.config.datasets import training_factors
from emdiffuse.config.settings import parse
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.imaging.slabs import window
from emdiffuse.imaging.voxels import Voxels
from emdiffuse.models.description import Description, read_description
from emdiffuse.models.devices import resolve_device
from emdiffuse.models.specs import FILTERS, NativeSpec, NetworkSpec, PluginSpec, Unet3dSpec, UnetSpec
from emdiffuse.patches.gaps import left_out_factor
from emdiffuse.patches.origins import training_length
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.training.recipes import disturbances_of, recipe, this_cpu

SIDES = (64, 48, 32, 16)
"""Candidate patch sizes; the largest that fits is used."""
PATCHES = 4000
"""Maximum number of patches: more than one core uses in ten minutes."""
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


def settings_for_pairs(task: str, settings: Enhancement, side: int, limits: Limits) -> Model:
    """Return the recipe for fine-tuning on pairs whose clean images are at least `side` pixels wide."""
    description = read_description(settings.given_model)
    spec = description.network
    if description.task != task or description.context or type(spec) is not NativeSpec or spec.blind_spot:
        raise ConfigError(
            f"--model {settings.given_model}: it cannot learn from these pairs; use `--model {task}`"
        )
    keys = _fine_tuning(task, settings, side, limits)
    keys["network"] = keys["network"].but(reverse_process=True)
    model = parse(Model, {**keys, "datasets": ("pairs",)})
    return model if spec.mean else without_reverse_process(model)  # which would start from scratch


def settings_for_planes(volume: Voxels, factor: Fraction, settings: Enhancement, limits: Limits) -> Model:
    """Return the recipe for fine-tuning a native model on the restored lateral planes of a volume."""
    keys = _fine_tuning("vemdiffuse-a", settings, min(volume.shape[1:]), limits)
    patches = keys["patches"]
    factors = training_factors([factor])
    held_out = patches.get("validation", Patches().validation)
    patches["size"] = min(
        patches["size"], _patch_size(volume.shape, max(factors), settings.thickness, held_out)
    )
    keys["augmentation"]["disturbances"] = disturbances_of(volume, settings.thickness > 0)
    return parse(Model, {**keys, "datasets": ("volume",), "factor": factors, "thickness": settings.thickness})


def settings_for(
    factor: Fraction | None, shape: Sequence[int], settings: Enhancement, limits: Limits
) -> Model:
    """Return the settings for learning from noisy images, or from interpolated lateral planes.

    `factor` and `shape` (z, y, x) are those of the data; images have no factor.
    """
    description = read_description(settings.given_model)
    spec = description.network
    assert not isinstance(spec, PluginSpec)
    if factor is None:
        patches = Patches(size=_patch_size(shape), limit=PATCHES, context=description.context)
        keys = {"task": "emdiffuse-n", "patches": patches}
        learning = {"blind_spot": getattr(spec, "blind_spot", None)}
        if distils(description):
            keys["patches"] = patches.but(overlap=0.0)
            keys["augmentation"] = Augmentation(transposition=False)  # scan noise has a direction
            learning = {
                "mean_share": 1.0 if getattr(spec, "mean", None) or description.has_variance else 0.75
            }
    else:
        keys = {"task": "vemdiffuse-a", **_gap_settings(spec, factor, shape, settings.thickness)}
        disturbances = description.corrects_slices
        keys["augmentation"] = Augmentation(gain=0.3, brightness_jump=0.03, disturbances=disturbances)
        learning = {"mean_share": 0.75}
    training = Training(
        learning_rate=3e-4,
        warmup=50,
        ema=0.99,
        validate_every=50,
        checkpoint_minutes=0.5,
        init_from=str(settings.given_model),
        **limits,
        **learning,
    )
    return parse(
        Model, {**keys, "datasets": ("volume",), "network": _network_like(spec), "training": training}
    )


def without_reverse_process(model: Model) -> Model:
    """Return a recipe for images whose steps all train the mean, and whose samples only add grain."""
    network = model.network.but(reverse_process=False)
    return model.but(network=network, training=model.training.but(mean_share=1.0))


def without_uncertainty(model: Model, device: str) -> Model:
    """Return a recipe as it was before it learned the uncertainty, for work that began then."""
    share = 1.0 if model.network.mean else 0.75
    if resolve_device(device).startswith("cuda"):
        share = 0.5
    training = model.training.but(uncertainty_share=0.0, mean_share=share)
    return model.but(training=training)


def distils(description: Description) -> bool:
    """Return whether a model is adapted by `distillation`."""
    return description.denoises_images and description.learned_from != "hidden pixels"


def _fine_tuning(task: str, settings: Enhancement, side: int, limits: Limits) -> dict[str, Any]:
    """Return the keys that `init` proposes for fine-tuning a native model, with a limit on the time alone."""
    spec = read_description(settings.given_model).network
    gpu = resolve_device(settings.device).startswith("cuda")
    assert isinstance(spec, NativeSpec)
    sections = recipe(task, str(settings.given_model), "gpu" if gpu else this_cpu(), side)
    sections["training"] |= limits
    return {**sections, "task": task, "network": _network_like(spec)}


def _network_like(spec: NativeSpec | UnetSpec | Unet3dSpec) -> Network:
    """Return the settings of a network that can take the weights of another."""
    return Network(
        architecture=spec.architecture,
        channels=spec.channels if isinstance(spec, NativeSpec) else spec.base_channels,
        multipliers=spec.multipliers,
        blocks=spec.blocks,
        mean=spec.model_dump(exclude={"mean": FILTERS}).get("mean"),
    )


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
