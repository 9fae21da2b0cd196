"""The state of a training run at a step: its creation, saving and resuming.

Conventions
-----------
* `run/state.pt` contains weights, their moving average, the optimizer and the step. A state of other settings
  or data is not resumed from; see `training.resuming`.
* `run/best.pt` is the moving average of the weights at the validation with the highest PSNR.
* `model` is the user's settings, and a *spec* describes the architecture of a network. `start` is the model
  that is fine-tuned, and `initial` is its spec.
* A *native* network is our own design, as opposed to the *published* U-Nets of the EMDiffuse paper. It may
  have separate parts for the posterior *mean* and for the *uncertainty*. With a *reverse process*, it draws
  samples with the mean network itself, plus small adapters.
* The *plain estimate* is the result without a network: the input image, or linear interpolation of slices.
  The *residual* is the target minus that estimate.
"""

import math
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal

import numpy as np
import torch
from torch import nn

from emdiffuse.config import Model, Network
from emdiffuse.config.migrations import migrate, with_format_version
from emdiffuse.config.registry import PLUGIN_ARCHITECTURE, import_plugins
from emdiffuse.config.shipped import model_folder, shipped_model_for
from emdiffuse.config.tasks import TASKS
from emdiffuse.core.batch import plain_estimate
from emdiffuse.core.flow import NativeProcess
from emdiffuse.core.networks.native import NativeNetwork, blocks_per_level
from emdiffuse.core.networks.reverse import ADAPTER_RANK
from emdiffuse.core.process import Process
from emdiffuse.models.description import CURRENT_REVISION, ModelDescription
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.networks.build import build_network, copy_into_deeper_network
from emdiffuse.models.networks.plugin import plugin_spec
from emdiffuse.models.networks.precision import autocast_for
from emdiffuse.models.networks.weights import load_weights
from emdiffuse.models.processes import Loss, loss_function, new_process
from emdiffuse.models.specs import (
    MEAN_FILTER_FIELDS,
    UNCERTAINTY_PREFIX,
    MeanSpec,
    NativeSpec,
    NetworkSpec,
    PluginSpec,
    Unet3dSpec,
    UnetSpec,
)
from emdiffuse.patches.cut import PatchStore
from emdiffuse.patches.gaps import MAX_GAP_NARROWING
from emdiffuse.runtime.errors import ConfigError, DataError, StoreError
from emdiffuse.runtime.progress import logger
from emdiffuse.training import checkpoints
from emdiffuse.training.feed import read_batch
from emdiffuse.training.optimizers import new_optimizer
from emdiffuse.training.sections import SectionLoss

PROGRESS_FIELDS = (
    "step",
    "seconds",
    "best",
    "stale",
    "losses",
    "history",
    "round_starts",
    "unused_steps",
    "revision",
)
LEARNED_FROM_SCANS = (
    "learned from noisy images alone: each of two scans predicts the other (Noise2Noise). The model gives "
    "the mean of the possible clean images, and draws no samples"
)
RESIDUAL_SCALE_PATCHES = 256
"""Number of patches on which the scale of the residual is measured."""
STATE_DICT_FIELDS = ("network", "average", "optimizer", "scaler")
MEAN_WEIGHT_PREFIXES = ("mean.", "timing.", "adapters.")


@dataclass
class TrainingState:
    """The complete state of a training run at a step.

    * average: the network with the moving average of the weights.
    * start: the starting model, if it can be compared with this one.
    * origin: the description of the model whose weights the run began with.
    * section_loss: the loss on real sections, if the patch store has any.
    * revision: the model revision when the run began, kept so that an upgrade does not alter the model.
    * best: the highest validation score, in dB.
    * stale: number of validations since that score.
    * losses: those of the steps since the last validation.
    * history: one entry per validation; see `training.convergence`.
    * round_starts: the step and the seconds at which each round began; see `training.run`.
    * unused_steps: the steps that earlier rounds were allowed, but did not take.
    """

    process: Process
    loss: Loss
    spec: NetworkSpec
    network: nn.Module
    average: nn.Module
    optimizer: torch.optim.Optimizer
    autocast: torch.autocast
    scaler: torch.amp.GradScaler
    start: RestorationModel | None = None
    origin: ModelDescription | None = None
    section_loss: SectionLoss | None = None
    revision: int = CURRENT_REVISION
    step: int = 0
    seconds: float = 0.0
    best: float = -math.inf
    stale: int = 0
    losses: list[float] = field(default_factory=list)
    history: list[dict[str, float]] = field(default_factory=list)
    round_starts: list[tuple[int, float]] = field(default_factory=lambda: [(0, 0.0)])
    unused_steps: int = 0


def new_state(
    model: Model,
    patches: PatchStore,
    device: torch.device,
    retired_start: ModelDescription | None = None,
) -> TrainingState:
    """Build the network, its moving average and the optimizer.

    A saved run that began from a `retired_start` keeps that network, and is compared with the current one.
    """
    training = model.training
    import_plugins(model.plugins)
    torch.manual_seed(training.seed)
    # Measure the scale of the network's output.
    scale = _residual_scale(patches)
    noise = model.augmentation.scan_noise
    if noise is not None:
        # Add typical simulated noise: the geometric mean of its lowest and highest level, in a range of 2.
        typical_noise = 2 * math.sqrt(math.prod(noise.level))
        scale = math.hypot(scale, typical_noise)
    # Load any starting model.
    start = None
    if training.init_from:
        start = RestorationModel.load(model_folder(training.init_from), str(device))
    if start and start.description.fills_gaps != model.volumetric:
        raise ConfigError(
            f"training.init_from: '{training.init_from}' is a model for {start.description.task}, not for "
            f"{model.task}; start from {shipped_model_for(model.task)}, or set it to null"
        )
    origin = retired_start or (start.description if start else None)
    initial = origin.network if origin else None
    if start and start.description.zoom != patches.facts.zoom and isinstance(initial, NativeSpec):
        # These parts were trained for another super-resolution factor, and are not inherited.
        initial = initial.but(uncertainty=False, reverse_process=False, adapter_rank=0)
    # Refuse data and settings that cannot be trained.
    if scale == 0 and initial is None:
        raise DataError(f"{patches.path}: every target equals its plain estimate; there is nothing to learn")
    if patches.facts.noisy:
        logger.info("%s", LEARNED_FROM_SCANS)
        if model.network.architecture != "native":
            raise ConfigError("network.architecture: learning from repeated scans needs the native network")
        if training.uncertainty_share:
            raise ConfigError(
                "training.uncertainty_share: errors cannot be learned without clean images; remove it"
            )
        if model.network.reverse_process:
            raise ConfigError("network.reverse_process: it cannot be learned without clean images; remove it")
    # Build the network and everything that updates it.
    spec = network_spec(model, scale, initial)
    network, average = (build_network(spec, model.network.checkpointing) for _ in range(2))
    if start and not retired_start:
        _load_initial_weights(network, spec, start)
    if start and getattr(initial, "blind_spot", None) is not None:
        logger.info("the starting model has a blind spot, so the two cannot be compared")
        start = None
    network = network.to(device)
    average = average.to(device)
    average.load_state_dict(network.state_dict())
    average.eval().requires_grad_(False)
    optimizer = new_optimizer(network, training)
    process = new_process(network, training, noisy=patches.facts.noisy is not None)
    autocast, scaler = autocast_for(device, training.precision, training=True)
    loss = loss_function(training.loss, process)
    state = TrainingState(process, loss, spec, network, average, optimizer, autocast, scaler, start, origin)
    if start and patches.sections and isinstance(process, NativeProcess):
        state.section_loss = SectionLoss(patches.sections, start, process)
    return state


def _residual_scale(patches: PatchStore) -> float:
    """Return the standard deviation of the targets about their plain estimates: the unit of the output."""
    if patches.facts.residual_scale:  # a saved run may have begun with it
        return patches.facts.residual_scale
    squares = []
    stride = max(len(patches.training) // RESIDUAL_SCALE_PATCHES, 1)
    for row in patches.training[::stride].tolist():
        batch, target = read_batch(patches, row)
        estimate = plain_estimate(batch.condition, batch.positions)
        squares.append(float((target - estimate).square().nanmean()))
    return math.sqrt(np.mean(squares))


def _load_initial_weights(network: nn.Module, spec: NetworkSpec, start: RestorationModel) -> None:
    """Initialize a network with the weights of a model, which may have fewer blocks."""
    initial = start.description.network
    name = start.directory.name
    if isinstance(spec, PluginSpec) != isinstance(initial, PluginSpec):
        raise ConfigError(
            f"training.init_from: '{name}' has another architecture, so its weights do not fit; "
            "set it to null to train from scratch"
        )
    if not (isinstance(spec, NativeSpec) and isinstance(initial, NativeSpec)):
        load_weights(start.directory, network)
        return

    # The weights of the mean network fit only if its settings are the same, apart from its filters.
    new_mean, old_mean = (
        network_settings.mean and network_settings.mean.model_dump(exclude=MEAN_FILTER_FIELDS)
        for network_settings in (spec, initial)
    )
    if new_mean and old_mean and new_mean != old_mean:
        logger.warning(
            "network.mean: it differs from that of '%s', so the mean is trained from scratch; remove this "
            "key to fine-tune it",
            name,
        )

    # A model with a reverse process consists of its mean network, and has no weights for any other.
    if initial.reverse_process and not spec.reverse_process:
        untrained = "the sampler" if new_mean else "the whole network"
        logger.info("training.init_from: '%s' has other layers, so %s starts from scratch", name, untrained)

    # Copy the weights of the starting model, in the way that the difference of the architectures allows.
    shape_keys = {"conditions", "channels", "multipliers"}
    if spec.reverse_process or initial.reverse_process:
        _copy_matching_weights(start.network, network, with_mean=new_mean == old_mean)
    elif (
        spec.model_dump(include=shape_keys) == initial.model_dump(include=shape_keys)
        and initial.blocks != spec.blocks
    ):
        assert isinstance(start.network, NativeNetwork) and isinstance(network, NativeNetwork)
        copy_into_deeper_network(start.network, network, with_mean=new_mean == old_mean)
    else:
        fresh_prefixes = []  # the parts that only one of the two networks has
        if new_mean != old_mean:
            fresh_prefixes.append("mean.")
        if spec.uncertainty != initial.uncertainty:
            fresh_prefixes.append(UNCERTAINTY_PREFIX)
        if spec.sees_removed != initial.sees_removed:
            fresh_prefixes += ["removed_entry.", "bypass."]
        load_weights(start.directory, network, tuple(fresh_prefixes))


def _copy_matching_weights(start: nn.Module, network: nn.Module, with_mean: bool) -> None:
    """Copy the weights that both networks have, with the same name and shape."""
    shapes = {name: tensor.shape for name, tensor in network.state_dict().items()}
    weights = {
        name: tensor for name, tensor in start.state_dict().items() if shapes.get(name) == tensor.shape
    }
    if not with_mean:
        weights = {
            name: tensor for name, tensor in weights.items() if not name.startswith(MEAN_WEIGHT_PREFIXES)
        }
    network.load_state_dict(weights, strict=False)


def network_spec(model: Model, residual_scale: float, initial: NetworkSpec | None = None) -> NetworkSpec:
    """Return the network specified by a model's settings.

    A fine-tuned network keeps the width and the residual scale of its starting model, and
    covers the factors and thicknesses of both. It has at least as many blocks. It also keeps a separate
    network for the mean. That is trained without the filter that keeps periodic structure, which would put
    back any interference that the network learns to remove (see `result`).
    The networks of the uncertainty are kept too, unless the training asks only for a sampler of its own.

    * residual_scale: standard deviation of the targets about their plain estimates.
    * initial: the network of the starting model, if any.
    """
    settings = model.network
    if settings.kind is PLUGIN_ARCHITECTURE:
        return plugin_spec(settings.architecture, TASKS[model.task].volumetric, dict(settings.options))
    if settings.architecture == "native":
        return _native_spec(model, residual_scale, initial)
    spec = _published_spec(model)
    if isinstance(initial, type(spec)):
        spec = spec.but(base_channels=initial.base_channels, multipliers=initial.multipliers)
    if isinstance(spec, UnetSpec) or model.training.loss == "difficulty":
        return spec
    if isinstance(initial, Unet3dSpec):
        return spec.but(in_channels=initial.in_channels, residual_scale=initial.residual_scale)
    # A 3-D U-Net that predicts the residual requires 7 input channels instead of 4; see `Unet3dSpec`.
    return spec.but(in_channels=7, residual_scale=residual_scale)


def _native_spec(model: Model, residual_scale: float, initial: NetworkSpec | None) -> NativeSpec:
    settings = model.network
    training = model.training
    volumetric = TASKS[model.task].volumetric
    start = initial if isinstance(initial, NativeSpec) else None

    # Cover the factors and thicknesses of both the data and the starting model.
    factors: list[float] = [*model.factors]
    if volumetric and model.simulates_examples:
        factors.append(min(factors) - MAX_GAP_NARROWING)
    thicknesses: list[float] = [*model.thicknesses]
    if start is not None:
        residual_scale = start.residual_scale
        factors += start.factors
        thicknesses += start.thickness

    # Decide on the optional parts: a mean network, a reverse process, and the uncertainty.
    # When only a time estimate is made, the starting model is named but not loaded.
    starts_with_uncertainty = getattr(initial, "uncertainty", bool(training.init_from))
    mean = _mean_spec(model, start)
    reverse_process = settings.reverse_process or bool(mean and start and start.reverse_process)
    keeps_uncertainty = starts_with_uncertainty and (reverse_process or not training.trains_sampler)
    has_uncertainty = training.uncertainty_share > 0 or keeps_uncertainty
    if reverse_process and not has_uncertainty:
        raise ConfigError("training.uncertainty_share: the reverse process needs the variance; set it to 0.1")
    if reverse_process and mean is None:
        mean = _default_mean_spec(settings, start)
    optional_keys = _multipliers(settings)
    if not volumetric:
        optional_keys["conditions"] = 1
    spec = NativeSpec(
        factors=(min(factors), max(factors)),
        thickness=(min(thicknesses), max(thicknesses)),
        channels=settings.channels,
        blocks=settings.blocks,
        detail_channels=settings.detail_channels,
        residual_scale=residual_scale,
        mean=mean,
        uncertainty=has_uncertainty,
        sees_removed=bool(model.augmentation.denoiser or getattr(initial, "sees_removed", False)),
        reverse_process=reverse_process,
        adapter_rank=ADAPTER_RANK if reverse_process else 0,
        **optional_keys,
    )
    if start is None:
        return spec
    # Keep the width of the starting model; a reverse process takes its width from the mean network instead.
    if not (reverse_process or start.reverse_process):
        spec = spec.but(
            channels=start.channels, multipliers=start.multipliers, detail_channels=start.detail_channels
        )
    return _match_depth(spec, start)


def _mean_spec(model: Model, start: NativeSpec | None) -> MeanSpec | None:
    """Return the separate network for the mean: that of the settings, or that of the starting model."""
    configured = model.network.mean
    mean = None if configured is None else MeanSpec(**dict(configured))
    if start is None or start.mean is None:
        return mean
    if mean is None:
        mean = start.mean
    elif all(getattr(start.mean, key) == value for key, value in configured or ()):
        mean = start.mean  # with its blocks at each level, which the settings cannot state
    return mean.but(drop_faint=start.mean.drop_faint, keep_periodic=False)


def _default_mean_spec(settings: Network, start: NativeSpec | None) -> MeanSpec:
    """Return the mean network for a reverse process if `network.mean` is unset, with the general sizes."""
    if start is not None:
        raise ConfigError(
            "network.reverse_process: the starting model has no mean network to fine-tune; remove this key, "
            "or start from a pretrained model"
        )
    blocks = max(blocks_per_level(settings.blocks, 1))
    return MeanSpec(channels=settings.channels, blocks=blocks, **_multipliers(settings))


def _published_spec(model: Model) -> UnetSpec | Unet3dSpec:
    settings = model.network
    task = TASKS[model.task]
    outputs: Literal[1, 2] = 2 if model.training.loss == "difficulty" else 1
    sizes = _multipliers(settings)
    sizes |= {"base_channels": settings.channels, "blocks": settings.blocks, "dropout": settings.dropout}
    if settings.kind.restores_whole_gaps:
        return Unet3dSpec(out_channels=outputs, **sizes)
    return UnetSpec(
        in_channels=task.published_channels, out_channels=outputs, slice_index=task.volumetric, **sizes
    )


def _multipliers(settings: Network) -> dict[str, Any]:
    """Return the key `multipliers` if it is set; otherwise each architecture has its own default."""
    return {} if settings.multipliers is None else {"multipliers": settings.multipliers}


def _match_depth(spec: NativeSpec, initial: NativeSpec) -> NativeSpec:
    """Return a network with at least the blocks of its starting model."""
    if spec.multipliers != initial.multipliers:  # in a reverse process, which does not use these levels
        return spec
    levels = len(spec.multipliers)
    pairs = zip(blocks_per_level(spec.blocks, levels), blocks_per_level(initial.blocks, levels), strict=True)
    deepest = tuple(max(pair) for pair in pairs)
    return spec.but(blocks=deepest[0] if len(set(deepest)) == 1 else deepest)


def save_state(run: Path, identity: str, state: TrainingState) -> None:
    """Save everything needed to resume."""
    content = {name: getattr(state, name) for name in PROGRESS_FIELDS}
    parts = {name: getattr(state, name).state_dict() for name in STATE_DICT_FIELDS}
    checkpoints.write(
        run / "state.pt", with_format_version("training", {"identity": identity, **content, **parts})
    )


def load_saved_state(run: Path, identity: str, state: TrainingState) -> None:
    """Resume from the saved state with an identity, if there is one."""
    path = run / "state.pt"
    saved = checkpoints.read(path, identity)
    if saved is None:
        return
    saved = migrate("training", saved, path)
    remedy = "restore the file from a backup, or delete it to train from the beginning"
    if missing := [name for name in (*STATE_DICT_FIELDS, *PROGRESS_FIELDS) if name not in saved]:
        raise StoreError(f"{path}: this saved training lacks {', '.join(missing)}; {remedy}", path)
    for name in STATE_DICT_FIELDS:
        if name == "scaler" and not saved[name]:  # empty if it was saved without loss scaling
            continue
        try:
            getattr(state, name).load_state_dict(saved[name])
        except RuntimeError, ValueError, KeyError, TypeError, AttributeError:
            raise StoreError(
                f"{path}: `{name}` of this saved training cannot be used; {remedy}", path
            ) from None
    for name in PROGRESS_FIELDS:
        setattr(state, name, saved[name])
    logger.info("the training resumes from step %d", state.step)
