"""Propose how to restore data: with which model, and on which training data; for `init` and `adapt`.

Terms
-----
* The tasks are "emdiffuse-n" (denoising), "emdiffuse-r" (super-resolution), and two that fill the *gaps*
  between the slices of an anisotropic volume: "vemdiffuse-i" learns from isotropic volumes, and
  "vemdiffuse-a" from the xy planes of the anisotropic volume itself.
* A *pair* is a noisy or coarse image and a clean one of the same field. Pairs are of one *kind* if they have
  the same ratio of pixel sizes, and either all or none are repeated noisy scans.
* A *shipped* model is a pretrained one that comes with the package.

Conventions
-----------
* The user's `TrainingChoices` (`wish`) may name the task, the recipe and the starting model. A task is
  trained on all data that suit it. If no task is named, it follows from the data (`likely_task`).
* Pairs are training data, except for those that are held out to evaluate the model: the owner's own test
  data, or else a few, if the user chose the training or there is nothing else to restore. Each kind of pairs
  trains a model of its own, and the first restores the other data.
* Volumes and images whose names say "test" or "validation" are not trained on either.
* Without pairs, clean images are degraded; noisy ones train no denoiser.
* Training fine-tunes a shipped model on every device, and the shipped one is kept unless the result is
  better.
* A project restores all the images and volumes that it was given, except isotropic volumes without an
  instrument that train a gap-filling model.
* A *given* model is used unchanged: its folder, or the name of a shipped one. If none is named and the data
  contain no pairs, a shipped model is proposed. A named model is scored on any pairs.
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from emdiffuse.acquisition.conversion.sizes import require_fillable
from emdiffuse.acquisition.pairs.words import is_test_name
from emdiffuse.config.datasets import MAX_FILLED_FACTOR, training_factors
from emdiffuse.config.removed_keys import SINGLE_SCANS, STOPPED_TRAINING
from emdiffuse.config.shipped import SHIPPED_TASKS, model_ref, shipped_model_for
from emdiffuse.config.tasks import TASKS
from emdiffuse.decision.decision import default_model
from emdiffuse.models.description import read_description
from emdiffuse.project.creation import holding_out
from emdiffuse.project.creation.holding_out import DerivedDataset, held_out_names
from emdiffuse.project.creation.survey import RawData, path_for_config
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.stores.survey import InputSurvey
from emdiffuse.training.recipes import is_noisy
from emdiffuse.training.starting_model import inherited_network_settings

PATCH_SIZE = 64
"""Side of a patch, in pixels."""
VALIDATION_MARGIN = 16
"""Distance between training and validation patches, in pixels."""
DEFAULT_THINNING_FACTOR = 6
"""Factor by which an isotropic volume is thinned, if no volume with gaps is given."""
SAME_PIXEL_SIZE_RATIO = 1.2
"""Ratio up to which images count as equally fine."""
REQUIRED_TRAINING_DATA = {
    "emdiffuse-n": "pairs of a fast and a slow scan, or clean images",
    "emdiffuse-r": "pairs of a coarse and a fine scan, or fine images",
    "vemdiffuse-i": "an isotropic volume",
    "vemdiffuse-a": "an anisotropic volume",
}
"""The data that each task is trained on."""


@dataclass(frozen=True)
class GivenModel:
    """An existing model.

    * weights: the value of that key in the configuration.
    * named: whether the user named it. Otherwise it is not written, and the workflow chooses a model for each
      dataset.
    * typed: its name from the working directory, where that differs from `weights`.
    """

    weights: str
    task: str
    named: bool = True
    typed: str = ""

    @property
    def path(self) -> str:
        """The name by which it can be read now."""
        return self.typed or self.weights


@dataclass(frozen=True)
class TrainingChoices:
    """The user's choices for training.

    * start: the model to fine-tune.
    * for_project: whether a project is created. Otherwise there is no report to hold out test data for.
    * factor: the anisotropy factor for which isotropic volumes are to train a model.
    * minutes: the training time.
    * train: whether ``--train`` was given. Otherwise pairs train their models, and volumes beside them none.
    """

    task: str | None = None
    recipe: str | None = None
    start: GivenModel | None = None
    for_project: bool = True
    factor: float | None = None
    minutes: float | None = None
    train: bool = False

    @property
    def is_stated(self) -> bool:
        """Whether the user has made any choice other than `minutes` and `train`.

        The report then always compares the trained model with the shipped one.
        """
        return self != TrainingChoices(minutes=self.minutes, train=self.train)

    def with_recipe_of_start(self) -> TrainingChoices:
        """Add the recipe that the starting model needs, and refuse options that do not suit it."""
        start = self.start
        if start is None:
            return self
        option = f"--model {start.weights}"
        if self.task and shipped_model_for(self.task) != shipped_model_for(start.task):
            raise ConfigError(f"{option}: it was trained for {start.task}; leave it out, or `--task`")
        recipe = (
            "fine-tune" if inherited_network_settings(start.path)["architecture"] == "native" else "published"
        )
        if self.recipe not in (None, recipe):
            raise ConfigError(f"{option}: its network needs `--recipe {recipe}`; leave out one of the two")
        return replace(self, recipe=recipe)


@dataclass(frozen=True)
class ModelToTrain:
    """A model to train. `factors` is empty for images; a `noisy` model learns from repeated scans.

    `settings` holds its remaining keys in the configuration; see `settings.with_recipe`.
    """

    name: str
    task: str
    datasets: tuple[str, ...]
    factors: tuple[int, ...] = ()
    noisy: bool = False
    settings: dict[str, Any] = field(default_factory=dict)

    @property
    def is_published(self) -> bool:
        """Whether it has the recipe of the paper."""
        return "recipe" in self.settings


@dataclass(frozen=True)
class ModelProposal:
    """A proposed configuration.

    * restored: the data to restore.
    * training: the data that are only trained on.
    * derived: the datasets that are made from others.
    * reason: explains the choice in one sentence.
    * tests: the data that only evaluate the model: pairs, a part of what is restored, or the truths of the
      last `derived` datasets.
    * other_proposals: a proposal for each other model.
    * holds_out: whether a few pairs are held out if none are named for testing.
    * suits_restored: whether the restored data have the noise that the model is trained for.
    """

    model: GivenModel | ModelToTrain
    restored: tuple[RawData, ...]
    training: tuple[RawData, ...] = ()
    derived: tuple[DerivedDataset, ...] = ()
    reason: str = ""
    tests: tuple[RawData, ...] = ()
    other_proposals: tuple[ModelProposal, ...] = ()
    holds_out: bool = True
    suits_restored: bool = True

    @property
    def parts(self) -> tuple[ModelProposal, ...]:
        """The proposal of each model, beginning with this one."""
        return (self, *self.other_proposals)

    def with_data(self, change: Callable[[RawData], RawData]) -> ModelProposal:
        """Return this proposal with a `change` to each volume and each stack of images."""
        return replace(
            self,
            restored=tuple(change(data) for data in self.restored),
            training=tuple(change(data) for data in self.training),
            tests=tuple(change(data) for data in self.tests),
            other_proposals=tuple(part.with_data(change) for part in self.other_proposals),
        )

    @property
    def sources(self) -> tuple[RawData, ...]:
        """The data that the model is trained on."""
        assert isinstance(self.model, ModelToTrain)
        return self.training or tuple(data for data in self.restored if data.name in self.model.datasets)

    @property
    def used_paths(self) -> set[str]:
        """The paths of all data that have a purpose."""
        return {
            data.typed_path for part in self.parts for data in (*part.restored, *part.training, *part.tests)
        }

    @property
    def tested(self) -> list[RawData]:
        """The training data of which some pairs are held out and scored, which needs clean images."""
        scored = [data for data in self.training if not data.keys.scans]
        if self.tests or not self.holds_out or any(data.reserved_for_testing for data in scored):
            return [data for data in scored if data.reserved_for_testing]
        return [data for data in scored if held_out_names(data)]

    @property
    def test_scales(self) -> dict[str, int]:
        """The names of the datasets that evaluate the model, each with the scale of its pairs, or 1."""
        if self.derived:
            # The last derived datasets are the test inputs, one for each of `tests`.
            return {derived.name: 1 for derived in self.derived[len(self.derived) - len(self.tests) :]}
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
    reference = model_ref(model)
    if reference.is_shipped and (model in SHIPPED_TASKS or not Path(model).exists()):
        return GivenModel(reference.as_typed, read_description(reference).task)
    return GivenModel(path_for_config(model, folder), read_description(reference).task, typed=model)


def suitable_training_data(datasets: Sequence[RawData], task: str) -> tuple[RawData, ...]:
    """Return the data from which a task can learn; pairs are better than images alone."""
    if task == "vemdiffuse-a":
        return tuple(data for data in datasets if data.anisotropic)
    if task == "vemdiffuse-i":
        return tuple(
            data for data in datasets if data.kind == "volume" and data.has_voxel_size and data.isotropic
        )
    pairs = [data for data in datasets if data.kind == "pairs"]
    of_task = tuple(data for data in pairs if (data.scale > 1) == (task == "emdiffuse-r"))
    return of_task or _without_pairs(datasets)


def _without_pairs(datasets: Sequence[RawData]) -> tuple[RawData, ...]:
    return tuple(data for data in datasets if data.kind != "pairs")


def likely_task(datasets: Sequence[RawData], start: GivenModel | None) -> str:
    """Return the task that a starting model, or else some data without pairs, suggest."""
    isotropic = suitable_training_data(datasets, "vemdiffuse-i")
    if start and not TASKS[start.task].volumetric:
        return start.task
    if start or suitable_training_data(datasets, "vemdiffuse-a"):
        return "vemdiffuse-i" if isotropic else "vemdiffuse-a"
    is_deep = any(
        data.shape[0] >= holding_out.min_training_slices(DEFAULT_THINNING_FACTOR) for data in isotropic
    )
    has_test = is_deep or len(isotropic) > 1
    is_to_be_denoised = any(data.instrument for data in isotropic) or _are_noisy(isotropic)
    return "vemdiffuse-i" if has_test and not is_to_be_denoised else "emdiffuse-n"


def _are_noisy(datasets: Sequence[RawData]) -> bool:
    return any(is_noisy(data.open_source().voxels) for data in datasets)


def propose(datasets: Sequence[RawData], wish: TrainingChoices) -> ModelProposal:
    """Choose the models to train, and the data that they restore. Volumes must have a voxel size."""
    pairs = tuple(data for data in datasets if data.kind == "pairs")
    if pairs and not (wish.task or wish.start):
        proposal = _propose_from_all_data(pairs, datasets, wish)
        return replace(proposal, holds_out=wish.is_stated or not proposal.restored)
    task = wish.task or likely_task(datasets, wish.start)
    training = suitable_training_data(datasets, task)
    if not training:
        other = other_tasks(datasets, task)[-1]
        option = f"--model {shipped_model_for(other)}" if wish.start else f"--task {other}"
        raise ConfigError(
            f"{datasets[0].typed_path}: {task} learns from {REQUIRED_TRAINING_DATA[task]}, but these data "
            f"have none; add some, check --voxel-size, or use `{option}`"
        )
    if TASKS[task].volumetric:
        return _propose_gap_filling(task, training, suitable_training_data(datasets, "vemdiffuse-a"), wish)
    if training[0].kind == "pairs":
        return _propose_from_pairs(training, _without_pairs(datasets))
    if noisy := _single_noisy_scans(datasets, task):
        note = "" if wish.for_project else STOPPED_TRAINING
        frames = "; if a stack holds frames of one field, add `--frames`" if noisy[0].shape[0] > 1 else ""
        raise ConfigError(f"{noisy[0].typed_path}: {SINGLE_SCANS}{frames}{note}")
    return _propose_from_clean(task, training, wish)


def with_unused_data_restored(proposal: ModelProposal, datasets: Sequence[RawData]) -> ModelProposal:
    """Return a proposal that also restores the specimens, and the data for which it had no purpose."""
    restored = {data.typed_path for data in proposal.restored}
    remaining = [
        data
        for data in _without_pairs(datasets)
        if data.typed_path not in restored and (data.instrument or data.typed_path not in proposal.used_paths)
    ]
    return replace(proposal, restored=(*proposal.restored, *remaining))


def other_tasks(datasets: Sequence[RawData], *tasks: str) -> list[str]:
    """Return the tasks that the data also suit."""
    others = (task for task in TASKS if task not in tasks and suitable_training_data(datasets, task))
    return [task for task in others if not _single_noisy_scans(datasets, task)]


def _single_noisy_scans(datasets: Sequence[RawData], task: str) -> list[RawData]:
    """Return the data that would train a denoiser, but have no partner and are too noisy to be its truth."""
    training = suitable_training_data(datasets, task) if task == "emdiffuse-n" else ()
    return [data for data in _without_pairs(training) if _are_noisy([data])]


def _require_supported_ratios(datasets: Sequence[RawData]) -> None:
    for volume in datasets:
        if volume.anisotropic and volume.ratio > MAX_FILLED_FACTOR:
            require_fillable(volume.open_source(), volume.whole_size)
        if volume.anisotropic and volume.ratio < 1:
            raise ConfigError(
                f"{volume.typed_path}: voxels are {volume.ratio:g} times as long as wide, but gaps can only "
                f"be filled at 1 to {MAX_FILLED_FACTOR} times; correct --voxel-size, or denoise the "
                "volume with --model emdiffuse-n"
            )


def suitable_shipped_model(datasets: Sequence[RawData]) -> GivenModel | None:
    """Return the shipped model that suits the data, or None if they include pairs, which are to train one."""
    volumes = [data for data in datasets if data.kind == "volume"]
    if any(data.kind == "pairs" for data in datasets):
        return None
    largest_ratio = max((volume.ratio for volume in volumes), default=1)
    name = default_model(InputSurvey(stack=True, factor=largest_ratio)).name
    return GivenModel(name, SHIPPED_TASKS[name], named=False)


def with_given_model(datasets: Sequence[RawData], given: GivenModel) -> ModelProposal:
    """Propose to restore all data that the given model can restore."""
    volumetric = TASKS[given.task].volumetric
    if volumetric:
        _require_supported_ratios(datasets)
    if not given.named:
        return ModelProposal(given, tuple(datasets), reason="the data are restored by the pretrained models")
    restored = tuple(data for data in _without_pairs(datasets) if not volumetric or data.anisotropic)
    pairs = (data for data in suitable_training_data(datasets, given.task) if data.kind == "pairs")
    tests = tuple(_test_pairs(data) for data in pairs if not data.keys.scans)
    if not (restored or tests):
        supported = "an anisotropic volume" if volumetric else "images or a volume"
        raise ConfigError(
            f"--model {given.weights}: this model restores {supported}, but --raw has none; add one"
        )
    treatment = "interpolated linearly" if given.weights == "linear" else f"restored by {given.weights}"
    reason = f"the data are {treatment}"
    if tests:
        reason += ", which is scored on the pairs"
    return ModelProposal(given, restored, reason=reason, tests=tests)


def _test_pairs(pairs: RawData) -> RawData:
    """Return the pairs of a folder that score a finished model: those that are named for testing, or all."""
    only = pairs.reserved_for_testing or pairs.keys.only
    return replace(pairs, reserved_for_testing=(), keys=pairs.keys.but(only=only))


def _large_enough_to_train(stacks: Sequence[RawData]) -> tuple[RawData, ...]:
    """Return the images that are large enough for training patches and separate validation patches."""

    def is_large(count: int, height: int, width: int) -> bool:
        # A single image must hold both a training patch and a validation patch.
        min_height = PATCH_SIZE if count > 1 else 2 * PATCH_SIZE + VALIDATION_MARGIN
        return width >= PATCH_SIZE and height >= min_height

    large = tuple(data for data in stacks if is_large(*data.shape))
    if not large:
        _, height, width = stacks[0].shape
        raise ConfigError(
            f"{stacks[0].typed_path}: {height} x {width} pixels are too few to learn from; give larger "
            "images or a folder of pairs, or use a pretrained model as it is, such as `--model emdiffuse-n`"
        )
    return large


def _propose_from_clean(task: str, images: tuple[RawData, ...], wish: TrainingChoices) -> ModelProposal:
    """Propose a model that learns from degraded copies of clean images."""
    # Super-resolution learns only from the images with the smallest pixels; the others are `coarse`.
    pixels = {
        data.name: data.size[2] or 1 for data in images if data.has_voxel_size and task == "emdiffuse-r"
    }
    finest = min(pixels.values(), default=1)
    coarse = tuple(data for data in images if pixels.get(data.name, finest) > SAME_PIXEL_SIZE_RATIO * finest)

    # Hold out test images: those that are named so, or else the last ones.
    training, tests = holding_out.split_by_name([_as_images(data) for data in images if data not in coarse])
    if not wish.for_project:
        tests = ()
    elif not tests:
        training, tests = holding_out.split_images(training)
    restored = images if wish.for_project or task == "emdiffuse-n" else coarse
    training = _large_enough_to_train(training)

    # Derive the degraded training pairs and test inputs.
    pairs = [holding_out.degraded_pairs(data, task, _distinct_name(data, restored)) for data in training]
    model = ModelToTrain(_model_name(task), task, tuple(derived.name for derived in pairs))
    reason = f"a model learns from degraded copies of the images ({TASKS[task].title})"
    degraded_tests = [holding_out.degraded_test(test, task, _distinct_name(test, restored)) for test in tests]
    training, tests = (
        tuple(replace(data, name=_distinct_name(data, restored)) for data in part)
        for part in (training, tests)
    )
    return ModelProposal(model, restored, training, (*pairs, *degraded_tests), reason, tests)


def _distinct_name(clean: RawData, restored: Sequence[RawData]) -> str:
    """Return a name for clean images; it is a new one if the same file is restored with other keys."""
    is_taken = clean.name in _names(restored) and clean not in restored
    return f"{clean.name}_clean" if is_taken else clean.name


def _as_images(data: RawData) -> RawData:
    return (
        data if data.opening.needs_volume else replace(data, kind="images", instrument=None, thickness=None)
    )


def _propose_from_all_data(
    pairs: tuple[RawData, ...], datasets: Sequence[RawData], wish: TrainingChoices
) -> ModelProposal:
    """Propose a model for each kind of pairs, and if asked one for gaps, given both kinds of volumes."""
    _require_supported_ratios(datasets)
    isotropic = suitable_training_data(datasets, "vemdiffuse-i")
    anisotropic = suitable_training_data(datasets, "vemdiffuse-a")
    if not (wish.train and isotropic and anisotropic):
        return _propose_from_pairs(pairs, _without_pairs(datasets))
    restored = tuple(data for data in _without_pairs(datasets) if data not in isotropic)
    proposal = _propose_from_pairs(pairs, restored)
    gaps = _propose_gap_filling("vemdiffuse-i", isotropic, anisotropic, wish)
    reason = f"{proposal.reason}; {gaps.reason}"
    return replace(proposal, reason=reason, other_proposals=(*proposal.other_proposals, gaps))


def _propose_from_pairs(pairs: tuple[RawData, ...], restored: tuple[RawData, ...]) -> ModelProposal:
    """Propose a model for each kind of pairs; the first restores images or the slices of volumes."""
    kinds = defaultdict(list)
    for data in pairs:
        kinds[data.scale, bool(data.keys.scans)].append(data)
    parts: list[ModelProposal] = []
    for kind in kinds.values():
        parts.append(_propose_from_one_kind(kind, taken=[part.model_name for part in parts]))
    reason = "; ".join(part.reason for part in parts)
    if restored and len(parts) > 1:
        reason += f"; '{parts[0].model_name}' restores the other data"
    return replace(parts[0], restored=restored, reason=reason, other_proposals=tuple(parts[1:]))


def _propose_from_one_kind(pairs: Sequence[RawData], taken: Sequence[str]) -> ModelProposal:
    """Propose a model for pairs of one scale, under a name that is not `taken`."""
    scale = pairs[0].scale
    repeated = bool(pairs[0].keys.scans)
    tests = tuple(data for data in pairs if is_test_name(Path(data.typed_path).name))
    if len(tests) == len(pairs):
        tests = ()
    training = tuple(data for data in pairs if data not in tests)

    task = "emdiffuse-r" if scale > 1 else "emdiffuse-n"
    name = _model_name(task)
    if name in taken:
        name += "_scans" if repeated else f"_{scale}x"
    model = ModelToTrain(name, task, _names(training), noisy=repeated)
    subject = f"'{name}'" if taken else "a model"
    if repeated:
        reason = (
            f"the scans are equally noisy, so {subject} learns to predict one from the other (Noise2Noise)"
        )
        return ModelProposal(model, (), training, reason=reason)
    reason = f"{subject} learns from the pairs ({TASKS[task].title})"
    return ModelProposal(model, (), training, reason=reason, tests=tests)


def _propose_gap_filling(
    task: str, training: tuple[RawData, ...], anisotropic: tuple[RawData, ...], wish: TrainingChoices
) -> ModelProposal:
    """Propose to fill the gaps of anisotropic volumes, trained on isotropic ones or their own planes."""
    _require_supported_ratios(anisotropic)
    training, tests = holding_out.split_by_name(training)

    # Choose the anisotropy factors to train for.
    ratios = [data.ratio for data in anisotropic]
    if wish.factor or not ratios:
        ratios.append(wish.factor or DEFAULT_THINNING_FACTOR)
    if wish.recipe == "published":  # its network knows only whole factors
        ratios = [round(ratio) for ratio in ratios]
    factors = training_factors(ratios)
    model = ModelToTrain("gaps", task, _names(training), factors)
    if task == "vemdiffuse-a":
        reason = "a model learns from the xy planes of the volumes themselves"
        tests = (holding_out.validation_strip(training[-1]),) if wish.is_stated else ()
        return ModelProposal(model, anisotropic, reason=reason, tests=tests)
    reason = "a model learns to fill gaps from isotropic volumes"
    needs_no_test = anisotropic and not wish.is_stated and not tests
    if not wish.for_project or needs_no_test:
        return ModelProposal(model, anisotropic, training, reason=reason)

    # Thin some held-out isotropic data, so that the omitted slices are the ground truth.
    factor = training_factors(ratios[-1:])[-1] if wish.factor else factors[-1]
    thickness = max((data.slice_thickness for data in anisotropic), default=0)
    if not tests:
        whole = training
        training, tests = holding_out.split_volumes(whole, factor, thickness)
        training = tuple(data if data in whole else _as_training_part(data) for data in training)
    if wish.task:
        for volume in training:
            holding_out.require_depth(volume, factor, thickness)
    thinned = tuple(holding_out.thinned_dataset(test, factor, thickness) for test in tests)
    subject = tests[0].name if len(tests) == 1 else "each test volume"
    reason += f"; {subject} is thinned by a factor of {factor}, restored, and compared with itself"
    return ModelProposal(
        replace(model, datasets=_names(training)), anisotropic, training, thinned, reason, tests
    )


def _as_training_part(part: RawData) -> RawData:
    """Return a part of a volume under a name of its own, if the whole volume is a specimen to restore."""
    return replace(part, name=f"{part.name}_training", instrument=None) if part.instrument else part


def _names(datasets: Sequence[RawData]) -> tuple[str, ...]:
    return tuple(data.name for data in datasets)


def _model_name(task: str) -> str:
    return "sharpen" if task == "emdiffuse-r" else "denoise"
