"""Propose how to restore data: with which model, and what it learns from.

Conventions
-----------
* Anisotropic volumes get their gaps filled. Isotropic volumes are training data for that; one on its own is
  denoised. Images are restored.
* Pairs are training data, except for those that are held out to evaluate the model: the owner's own test
  data, or else a few. Each kind of pairs trains a model of its own, and the first restores the other data.
* A shipped model is fine-tuned on every device, and kept unless the result is better.
* Images alone are assumed to be noisy, and the shipped denoiser restores them. On request, a denoiser learns
  from them instead.
* A *given* model is used unchanged: its folder, or the name of a shipped one. If none is named and the data
  contain nothing to learn from, a shipped model is proposed.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from math import ceil
from pathlib import Path
from typing import Any

from emdiffuse.acquisition.pair_words import names_test
from emdiffuse.config.datasets import LARGEST_FACTOR, training_factors
from emdiffuse.config.shipped import SHIPPED, model_folder
from emdiffuse.config.tasks import TASKS
from emdiffuse.decision.decision import default_model
from emdiffuse.models.description import read_description
from emdiffuse.project.creation.survey import RawData, as_given
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.stores.survey import Survey
from emdiffuse.training.recipes import Device, disturbances_of, recipe

PATCH, MARGIN = 64, 16
"""Side of a patch, and distance between training and validation patches, in pixels."""
HELD_OUT_FRACTION = 1 / 8
"""Fraction of the specimens or fields of pairs that are held out."""
MAX_HELD_OUT = 5
"""Largest number of them."""
THINNING = 6
"""Factor by which an isotropic volume is thinned for an evaluation."""


@dataclass(frozen=True)
class GivenModel:
    """An existing model: its `weights` in the configuration and its task.

    Unless the user has `named` it, it is not written, and the workflow chooses a model for each dataset.
    """

    weights: str
    task: str
    named: bool = True


@dataclass(frozen=True)
class ModelToTrain:
    """A model to train. `factors` is empty for images; a `noisy` model learns without clean images.

    `settings` holds its remaining keys in the configuration; see `with_recipe`.
    """

    name: str
    task: str
    datasets: tuple[str, ...]
    factors: tuple[int, ...] = ()
    noisy: bool = False
    settings: dict[str, Any] = field(default_factory=dict)


@dataclass(frozen=True)
class Proposal:
    """A proposed configuration.

    `training` data are not restored. `thinned` volumes are reduced to every `THINNING`-th slice, restored,
    and compared with the original. `reason` explains the choice in one sentence. `tests` are pairs that only
    evaluate the model. `further` holds a proposal for each other kind of pairs.
    """

    model: GivenModel | ModelToTrain
    restored: tuple[RawData, ...]
    training: tuple[RawData, ...] = ()
    thinned: tuple[RawData, ...] = ()
    reason: str = ""
    tests: tuple[RawData, ...] = ()
    further: tuple[Proposal, ...] = ()

    @property
    def parts(self) -> tuple[Proposal, ...]:
        """The proposal of each model, beginning with this one."""
        return (self, *self.further)

    def with_data(self, change: Callable[[RawData], RawData]) -> Proposal:
        """Return this proposal with a `change` to each volume and each stack of images."""
        return replace(
            self,
            restored=tuple(map(change, self.restored)),
            training=tuple(map(change, self.training)),
            thinned=tuple(map(change, self.thinned)),
        )

    @property
    def used(self) -> list[RawData]:
        """All data that have a purpose."""
        return [
            data
            for part in self.parts
            for data in (*part.restored, *part.training, *part.thinned, *part.tests)
        ]

    @property
    def tested(self) -> list[RawData]:
        """The training data of which some pairs are held out and scored, which needs clean images."""
        scored = [data for data in self.training if not data.keys.scans]
        if self.tests or any(data.own_test for data in scored):
            return [data for data in scored if data.own_test]
        return [data for data in scored if held_out(data)]

    @property
    def test_scales(self) -> dict[str, int]:
        """The names of the datasets of pairs that evaluate the model, each with its scale."""
        parts = {f"{data.name}_test": data.scale for data in self.tested}
        return parts | {data.name: data.scale for data in self.tests}

    @property
    def model_name(self) -> str:
        """Name of the model in the configuration, and in the paths of the results, which scripts rely on."""
        return self.model.name if isinstance(self.model, ModelToTrain) else "restorer"


def named_model(model: str | None, folder: Path) -> GivenModel | None:
    """Return the model that the user named for the project in a `folder`, if any."""
    if model is None:
        return None
    location = model if model in SHIPPED else as_given(model, folder)
    return GivenModel(location, read_description(model_folder(model)).task)


def held_out(data: RawData) -> list[str]:
    """Return the names that select the pairs to hold out; none unless others remain for training."""
    if data.own_test:
        return list(data.own_test)
    if len(data.groups) < 2:
        return []
    count = min(ceil(len(data.groups) * HELD_OUT_FRACTION), MAX_HELD_OUT)
    return [name for group in data.groups[-count:] for name in group]


def _supervised(
    name: str, task: str, training: Sequence[RawData], factors: tuple[int, ...] = ()
) -> ModelToTrain:
    return ModelToTrain(name, task, tuple(data.name for data in training), factors)


def with_recipe(proposal: Proposal, device: Device) -> Proposal:
    """Add the settings for training on the proposed data; gaps are trained like those that will be filled."""
    model = proposal.model
    proposal = replace(proposal, further=tuple(with_recipe(part, device) for part in proposal.further))
    if isinstance(model, GivenModel) or model.noisy:
        return proposal
    volumetric = TASKS[model.task].volumetric
    training = proposal.training or proposal.restored
    init_from = "vemdiffuse" if volumetric else model.task
    side = min(min(data.shape[1:]) for data in training)
    keys: dict[str, Any] = recipe(model.task, init_from, device, side)
    if volumetric and proposal.restored:
        thicknesses = [data.slice_thickness for data in proposal.restored]
        thin, thick = min(thicknesses), max(thicknesses)
        volume, *isotropic = (
            data.open_source().voxels for data in (proposal.restored[0], *proposal.training[:1])
        )
        keys["augmentation"]["disturbances"] = disturbances_of(volume, thick > 0, *isotropic)
        keys = {"thickness": thick if thin == thick else [thin, thick], **keys}
    settings = {key: value for key, value in keys.items() if value}
    return replace(proposal, model=replace(model, settings=settings))


def propose(datasets: Sequence[RawData], given: GivenModel | None) -> Proposal:
    """Choose a model, and the data that it restores.

    Volumes must have a voxel size. If all are isotropic, the last is thinned for evaluation.
    """
    if given is None or TASKS[given.task].volumetric:
        _require_supported_ratios(datasets)
    if given is not None:
        return _with_given_model(datasets, given)
    pairs = tuple(data for data in datasets if data.kind == "pairs")
    images = tuple(data for data in datasets if data.kind == "images")
    anisotropic = tuple(data for data in datasets if data.anisotropic)
    isotropic = tuple(data for data in datasets if data.kind == "volume" and data.isotropic)
    if pairs:
        return _from_pairs(pairs, images or anisotropic or isotropic)
    if anisotropic:
        return _for_gaps(anisotropic, isotropic)
    if len(isotropic) > 1:
        model = _supervised("gaps", "vemdiffuse-i", isotropic[:-1], (THINNING,))
        reason = (
            f"{isotropic[-1].name} is thinned to every {THINNING}th slice, restored, and compared with "
            "itself (to denoise the volumes instead, use --model emdiffuse-n)"
        )
        return Proposal(model, (), isotropic[:-1], isotropic[-1:], reason)
    return _from_noisy(isotropic + images)


def _require_supported_ratios(datasets: Sequence[RawData]) -> None:
    for volume in datasets:
        if volume.anisotropic and not 1 < volume.ratio <= LARGEST_FACTOR:
            raise ConfigError(
                f"{volume.typed_path}: voxels are {volume.ratio:g} times as long as wide, but gaps can only "
                f"be filled at 1 to {LARGEST_FACTOR} times; correct --voxel-size, or denoise the "
                "volume with --model emdiffuse-n"
            )


def shipped_for(datasets: Sequence[RawData]) -> GivenModel | None:
    """Return the shipped model that suits the data, or None if they include training data."""
    volumes = [data for data in datasets if data.kind == "volume"]
    isotropic = any(volume.isotropic for volume in volumes)
    only_denoised = all(volume.isotropic and volume.instrument for volume in volumes)
    has_examples = isotropic and len(volumes) > 1 and not only_denoised
    if has_examples or any(data.kind == "pairs" for data in datasets):
        return None
    largest_ratio = max((volume.ratio for volume in volumes), default=1)
    name = default_model(Survey(True, largest_ratio)).name
    return GivenModel(name, SHIPPED[name], named=False)


def _is_trainable(images: RawData) -> bool:
    """Return whether images are large enough for training patches and separate validation patches."""
    count, height, width = images.shape
    return width >= PATCH and height >= (PATCH if count > 1 else 2 * PATCH + MARGIN)


def _from_noisy(images: tuple[RawData, ...]) -> Proposal:
    """Propose a denoiser that learns from noisy images alone."""
    training = list(filter(_is_trainable, images))
    if not training:
        _, height, width = images[0].shape
        raise ConfigError(
            f"{images[0].typed_path}: {height} x {width} pixels are too few to learn from; name a model with "
            "--model, such as emdiffuse-n, or add a folder of image pairs (noisy and clean) with another "
            "--raw"
        )
    model = ModelToTrain("denoise", "emdiffuse-n", tuple(data.name for data in training), noisy=True)
    return Proposal(
        model, images, reason="there are no clean images, so a denoiser learns from the noisy images alone"
    )


def _with_given_model(datasets: Sequence[RawData], given: GivenModel) -> Proposal:
    """Propose to restore all data that the given model can restore."""
    if not given.named:
        return Proposal(given, tuple(datasets), reason="the data are restored by the shipped models")
    volumetric = TASKS[given.task].volumetric
    usable = (data for data in datasets if data.kind != "pairs")
    suitable = tuple(data for data in usable if not volumetric or data.anisotropic)
    if not suitable:
        supported = "an anisotropic volume" if volumetric else "images or a volume"
        raise ConfigError(
            f"--model {given.weights}: this model restores {supported}, but --raw has none; add one"
        )
    reason = f"the data are restored by {given.weights} ({TASKS[given.task].title})"
    return Proposal(given, suitable, reason=reason)


def _from_pairs(pairs: tuple[RawData, ...], restored: tuple[RawData, ...]) -> Proposal:
    """Propose a model for each kind of pairs; the first restores images or the slices of volumes."""
    kinds = defaultdict(list)
    for data in pairs:
        kinds[data.scale, bool(data.keys.scans)].append(data)
    parts: list[Proposal] = []
    for kind in kinds.values():
        parts.append(_from_one_kind(kind, taken=[part.model_name for part in parts]))
    if not restored and not any(part.test_scales for part in parts):
        raise ConfigError(
            f"{pairs[0].typed_path}: a single field to learn from, and nothing to restore; add images or a "
            "volume with another --raw"
        )
    reason = "; ".join(part.reason for part in parts)
    if restored and len(parts) > 1:
        reason += f"; '{parts[0].model_name}' restores the other data"
    return replace(parts[0], restored=restored, reason=reason, further=tuple(parts[1:]))


def _from_one_kind(pairs: Sequence[RawData], taken: Sequence[str]) -> Proposal:
    """Propose a model for pairs of one scale, under a name that is not `taken`."""
    scale = pairs[0].scale
    repeated = bool(pairs[0].keys.scans)
    tests = tuple(data for data in pairs if names_test(Path(data.typed_path).name))
    if len(tests) == len(pairs):
        tests = ()
    training = tuple(data for data in pairs if data not in tests)

    task = "emdiffuse-r" if scale > 1 else "emdiffuse-n"
    name = "sharpen" if scale > 1 else "denoise"
    if name in taken:
        name += "_scans" if repeated else f"_{scale}x"
    model = ModelToTrain(name, task, tuple(data.name for data in training), noisy=repeated)
    learner = f"'{name}'" if taken else "a model"
    if repeated:
        reason = (
            f"the scans are equally noisy, so {learner} learns to predict one from the other (Noise2Noise)"
        )
        return Proposal(model, (), training, reason=reason)
    proposal = Proposal(model, (), training, tests=tests)
    reason = f"{learner} learns from the pairs ({TASKS[task].title})"
    if proposal.test_scales:
        reason += ", and is evaluated on some that are held out"
    return replace(proposal, reason=reason)


def _for_gaps(anisotropic: tuple[RawData, ...], isotropic: tuple[RawData, ...]) -> Proposal:
    """Propose to fill the gaps of anisotropic volumes, learned from isotropic ones or their own planes."""
    factors = training_factors(data.ratio for data in anisotropic)
    model = _supervised(
        "gaps", "vemdiffuse-i" if isotropic else "vemdiffuse-a", isotropic or anisotropic, factors
    )
    reason = "there is no isotropic volume, so a model learns from the xy planes of the volumes themselves"
    if isotropic:
        reason = "a model learns to fill gaps from isotropic volumes"
    return Proposal(model, anisotropic, isotropic, reason=reason)
