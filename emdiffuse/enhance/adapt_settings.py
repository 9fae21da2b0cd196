"""The training recipes of `adapt`, which are limited only by time.

The recipe of `init` is used wherever it applies. There are two more: one for the published networks, whose
own recipe needs days, and one for denoisers that are trained on noisy slices.
"""

from __future__ import annotations

from math import ceil
from typing import Any

from emdiffuse.config import Model, Patches
from emdiffuse.config.settings import parse
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.imaging.slabs import window
from emdiffuse.models.description import Description, read_description
from emdiffuse.models.devices import resolve_device
from emdiffuse.models.specs import NativeSpec
from emdiffuse.patches.gaps import gap_length, left_out_factor
from emdiffuse.project.creation.proposal import ModelToTrain, Proposal
from emdiffuse.project.creation.settings import fine_tuned, fitting_size, smallest_shape
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.training.recipes import Device, for_gpu, this_cpu, within_budget
from emdiffuse.training.starting_model import network_like

PATCHES = Patches(size=64, limit=4000)
"""Largest patch size of the two extra recipes; the limit exceeds what one core uses in ten minutes."""
SCHEDULE = {"learning_rate": 3e-4, "warmup": 50, "ema": 0.99, "validate_every": 50, "checkpoint_minutes": 0.5}
MARGIN = 16
"""Rows between the training part and the validation part of a slice."""
FIRST_STEPS = 100_000
"""Number of steps in the recipe of earlier versions, whatever the time limit."""
FEWEST_PAIRS = 8
"""Minimum number of pairs, however short the time is, so that two fields can be held out."""
SECONDS_PER_PAIR = 4
"""Training time for each pair that is taken; registering a small one takes about a second."""
CPU_PIXELS_PER_SECOND = 100_000
"""A generous bound on the pixels that a CPU trains on in a second."""


def proposed_model(
    proposal: Proposal, settings: Enhancement, minutes: float, seed: int, is_first_recipe: bool
) -> Model:
    """Return the proposed model with its recipe; see `compat.adaptations` for `is_first_recipe`."""
    model = proposal.model
    assert isinstance(model, ModelToTrain)
    start = str(settings.given_model)
    description = read_description(settings.given_model)
    network = network_like(start)
    device: Device = "gpu" if _has_gpu(settings) else this_cpu()
    if model.noisy:
        keys = _from_noisy_slices(proposal, description, start)
        if device == "gpu" and not is_first_recipe:
            keys["training"] |= for_gpu(PATCHES.size)[1]
    elif model.factors and (is_first_recipe or network["architecture"] != "native"):
        keys = _from_interpolated_planes(proposal, model.factors, description, settings.thickness)
    else:
        keys = fine_tuned(proposal, model, start, device)
    if model.factors:
        keys["factor"] = model.factors
    keys["network"] = network | keys.get("network", {})
    keys["training"] |= {"init_from": start, "minutes": minutes, "seed": seed}
    keys["training"] |= {"steps": FIRST_STEPS, "patience": None}
    if not is_first_recipe:
        keys = within_budget(keys, device, minutes)
    return parse(Model, {"task": model.task, "datasets": model.datasets, **keys})


def usable_pairs(minutes: float, pixels: int, settings: Enhancement) -> int:
    """Return how many pairs a training run can use in its time; `pixels` is the size of one pair."""
    seconds = 60 * minutes
    count = seconds / SECONDS_PER_PAIR
    if not _has_gpu(settings):
        count = min(count, seconds * CPU_PIXELS_PER_SECOND / pixels)
    return max(ceil(count), FEWEST_PAIRS)


def _has_gpu(settings: Enhancement) -> bool:
    return resolve_device(settings.device).startswith("cuda")


def _from_noisy_slices(proposal: Proposal, start: Description, name: str) -> dict[str, Any]:
    """Return the recipe of a denoiser that continues to predict hidden pixels, or else of `distillation`."""
    size = fitting_size(PATCHES, smallest_shape(proposal), MARGIN)
    patches = {"size": size, "limit": PATCHES.limit, "context": start.context}
    if start.learned_from == "hidden pixels":
        blind_spot = getattr(start.network, "blind_spot", None)
        return {"patches": patches, "training": {**SCHEDULE, "blind_spot": blind_spot}}
    if not start.denoises_images:
        raise ConfigError(f"--model {name}: it cannot be adapted without ground truth; give image pairs")
    has_own_mean = getattr(start.network, "mean", None) or start.has_variance
    return {
        "patches": patches | {"overlap": 0.0},
        "augmentation": {"transposition": False},  # scan noise has a direction
        "training": {**SCHEDULE, "mean_share": 1.0 if has_own_mean else 0.75},
    }


def _from_interpolated_planes(
    proposal: Proposal, factors: tuple[int, ...], start: Description, thickness: float
) -> dict[str, Any]:
    """Return the recipe of the published networks for gaps, which earlier versions used for all networks."""
    ratio = proposal.sources[0].ratio
    doubled_factor = left_out_factor(ratio)
    covers_doubled_factor = (
        isinstance(start.network, NativeSpec)
        and doubled_factor
        and doubled_factor <= start.network.factors[1]
    )
    uses_left_out_slices = bool(covers_doubled_factor) and window(ratio, thickness) == 1
    size = fitting_size(PATCHES, smallest_shape(proposal), max(factors), gap_length(max(factors), thickness))
    return {
        "thickness": thickness,
        "patches": {"size": size, "limit": PATCHES.limit, "left_out_slices": uses_left_out_slices},
        "augmentation": {"gain": 0.3, "brightness_jump": 0.03, "disturbances": start.corrects_slices},
        "training": {**SCHEDULE, "mean_share": 0.75},
    }
