"""Complete a configuration with the models and settings that it leaves open, so that jobs can be planned.

A user may merely list a dataset to restore. Snakemake, however, must know every model and conversion before
the first job runs. So each restoration gets all the models that it may need. Its steps are left to the job
`decide`, which has the survey of the data.

* request: what the user wrote about a restoration.
* entry: an item under `datasets` or `models` in the configuration, or its name.
* shipped model: a pretrained model that comes with the package.
"""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from functools import lru_cache
from pathlib import Path
from typing import ClassVar

from pydantic import Field

from emdiffuse.acquisition.unlike_images import split_unlike_images
from emdiffuse.config import Alignment, Config, Dataset, Model, Restoration, layout
from emdiffuse.config.defaults import with_defaults, with_training_defaults
from emdiffuse.config.instruments import IF_NEEDED
from emdiffuse.config.paths import Folders
from emdiffuse.config.settings import parse
from emdiffuse.config.shipped import (
    SHIPPED_TASKS,
    ModelRef,
    RetiredModel,
    model_folder,
    model_ref,
    name_or_successor,
    retired_model_named,
    shipped_model_for,
)
from emdiffuse.config.slice_positions import mean_spacing
from emdiffuse.decision.decision import (
    SHIPPED_DENOISER,
    choose_models,
    default_denoiser,
    is_volume,
    needs_filling,
)
from emdiffuse.decision.in_project import ProjectRequest, is_pinned_version
from emdiffuse.decision.request import Request
from emdiffuse.models.description import read_description
from emdiffuse.models.retired import ran_alone
from emdiffuse.project.single_images import as_image, is_single_image, is_stack_without_gaps
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.stores.survey import InputSurvey


class Project(Config):
    """A configuration that lists every model and restoration.

    A restoration whose steps are decided has the models that it most likely gets, and `requests` has what the
    user wrote for it, under its `key`. `written` is the configuration as the user wrote it, and
    `searched` has the folders in which its paths were looked for after the working directory.
    """

    is_complete: ClassVar[bool] = True
    requests: dict[str, ProjectRequest] = Field(default_factory=dict, exclude=True)
    written: Config | None = Field(None, exclude=True, repr=False)
    searched: tuple[Path, ...] = Field((), exclude=True, repr=False)

    def is_decided(self, item: Restoration) -> bool:
        """Return whether the job `decide` chooses the steps of a restoration."""
        return item.key in self.requests

    def has_slices(self, name: str) -> bool:
        """Return whether a dataset may be a stack, even if it is converted to images."""
        return not (self.written or self).datasets[name].images

    def compares_models(self, item: Restoration) -> bool:
        """Return whether that job first tests a trained model against the one that it would replace."""
        return self.is_decided(item) and bool(self.request_of(item).fallbacks)

    def request_of(self, item: Restoration) -> ProjectRequest:
        """Return the request for a restoration whose steps are decided."""
        return self.requests[item.key]

    def as_snapshot(self) -> dict[str, object]:
        """Return all values as JSON data, from which `model_validate` makes an equal project."""
        requests = {key: request.model_dump(mode="json") for key, request in self.requests.items()}
        return {**self.model_dump(mode="json"), "requests": requests}


def complete_config(
    config: Config, where: str = "config", folder: Path = Path(), searched: Folders = ()
) -> Project:
    """Return the configuration of a run's `folder` with all its entries; errors begin with `where`."""
    if isinstance(config, Project):
        return config
    config = split_unlike_images(config, folder / layout.RESULTS, searched)
    project = _complete_entries(config, where, folder)
    images = _unmarked_images(config, project, folder)
    if images:
        project = _complete_entries(config.but(datasets=config.datasets | images), where, folder)
    return project.but(written=config, searched=tuple(searched))


def _unmarked_images(config: Config, project: Project, folder: Path) -> dict[str, Dataset]:
    """Return corrected entries for the datasets that are single images, but would be converted as volumes.

    If a model or a key requires a volume, the entry is left as it is, so that only the job of that dataset
    fails, and not the whole run.
    """
    gap_fillers = {name for name, model in project.models.items() if model.volumetric}
    volumes = {item.dataset for item in config.restorations if item.model in gap_fillers}
    volumes.update(*(project.models[name].datasets for name in gap_fillers))
    images = {}
    for name, dataset in config.datasets.items():
        is_settled = name in volumes or dataset.images is not None or project.datasets[name].images
        if dataset.source and not is_settled and is_single_image(name, dataset, folder):
            with suppress(ConfigError):
                images[name] = as_image(dataset)
    return images


def _complete_entries(config: Config, where: str, folder: Path) -> Project:
    completion = _ConfigCompleter(config, where, folder)
    listed = all_restorations(config)
    restorations = tuple(completion.restoration(item, index) for index, item in enumerate(listed))
    datasets = {name: completion.dataset(name) for name in config.datasets}
    datasets = {name: dataset.but(images=bool(dataset.images)) for name, dataset in datasets.items()}
    completed = config.but(datasets=datasets, models=completion.models, restorations=restorations)
    project = parse(Project, completed.model_dump(mode="json"), where)
    for item in restorations:
        if item.key in completion.requests:
            completion.include_alignment(item, datasets[item.dataset].alignment)
    return project.but(requests=completion.requests)


def all_restorations(config: Config) -> list[Restoration]:
    """Return the listed restorations, and one for each specimen that has none.

    A source is no specimen if results are scored against it, or if it has no instrument, and only serves to
    train a model or to derive other data.
    """
    taken = {item.dataset for item in config.restorations}
    taken |= {config.origin(name) for name in taken}
    taken |= {name for item in config.restorations for name in (item.truth, item.second_scan) if name}
    supporting = config.supporting_datasets()
    return list(config.restorations) + [
        Restoration(dataset=name, model="")
        for name, dataset in config.datasets.items()
        if dataset.source and name not in taken and (dataset.instrument or name not in supporting)
    ]


def _sides_of_calibrations(config: Config) -> list[set[str]]:
    """Return the keys of each calibrated restoration and of the one that it is calibrated on."""
    calibrations = [(item, config.calibrated_on(item)) for item in config.restorations]
    return [{item.key, other.key} for item, other in calibrations if other and item.model]


def _undecided_restorations(config: Config) -> set[str]:
    """Return the keys of the restorations that run their model alone.

    A calibration holds only for the steps that it was measured with, so both its sides are treated alike.
    """
    keys = {item.key for item in config.restorations if not config.is_decided(item)}
    sides = _sides_of_calibrations(config)
    for _ in range(2):  # several restorations may share one calibration
        keys = keys.union(*(pair for pair in sides if pair & keys))
    return keys


def _needs_its_model(item: Restoration, config: Config) -> bool:
    """Return whether a restoration must use exactly the model that it names, and no fallback.

    This is so if it is scored or calibrated, or if it provides the input of another restoration. But the rows
    of a sheet get the same model, even if some have a truth.
    """
    if item.is_scored_row and not item.calibration:
        return any(config.calibrated_on(other) == item for other in config.restorations)
    is_input = any(other.real_slices == item.label for other in config.restorations_of(item.dataset))
    return bool(item.truth or item.second_scan or item.calibration or is_input)


def stated_survey(dataset: Dataset) -> InputSurvey | None:
    """Return what the entry of a raw dataset says about it; None if only its files have the voxel size."""
    if dataset.images:
        return InputSurvey(stack=dataset.aligned_by is not None)
    if dataset.whole_voxel_size is None:
        return None
    spacing, *pixel = dataset.whole_voxel_size
    if len(dataset.positions) > 1:
        spacing = mean_spacing(dataset.positions)
    return InputSurvey(
        stack=True, factor=spacing / min(pixel), uneven=bool(dataset.positions), missing=bool(dataset.without)
    )


def with_placeholders(request: ProjectRequest, models: Mapping[str, Model]) -> Request:
    """Return a request in which shipped models stand in for those that are still to be made."""
    resolved = request.as_request(lambda name: _model_or_placeholder(models[name]))
    retired = _retired_model(request, models)
    if retired and (ran_alone(retired) or not resolved.instrument):  # its finished result has no denoiser
        return replace(resolved, alone=True)
    return resolved


def _retired_model(request: ProjectRequest, models: Mapping[str, Model]) -> RetiredModel | None:
    """Return the retired version that a request names as its model, if any."""
    return retired_model_named(models[request.model].weights) if request.model else None


_choose_models = lru_cache(maxsize=64)(choose_models)  # most datasets of a sample sheet have the same request


def _model_or_placeholder(model: Model) -> ModelRef:
    """Return the reference of a model, or of a shipped one for the same task if it has no folder yet."""
    weights = model.weights and name_or_successor(model.weights)
    if weights and model_folder(weights).is_dir():
        return model_ref(weights)
    return model_ref(shipped_model_for(model.task))


class _ConfigCompleter:
    """Collects the `models`, and the `requests` of the restorations, for a run in a `folder`."""

    def __init__(self, config: Config, where: str, folder: Path) -> None:
        self.config = config
        self.where = where
        self.folder = folder
        self.models = {name: self._model(name) for name in config.models}
        self.requests: dict[str, ProjectRequest] = {}
        self._undecided = _undecided_restorations(config)
        self._calibrated = set[str]().union(*_sides_of_calibrations(config))
        # The data of experiments are converted exactly as configured.
        self._fixed_datasets = {item.dataset for item in config.restorations if item.key in self._undecided}
        self._fixed_datasets |= config.reference_datasets()
        self._training_datasets = config.supporting_datasets() - self._fixed_datasets
        self._may_be_filled: set[str] = set()
        for item in config.restorations:
            for name in item.models:
                if name not in self.models:
                    self._add_shipped(name, name)

    def _model(self, name: str) -> Model:
        """Return a model with the defaults of its training."""
        model = self.config.models[name]
        completed = with_training_defaults(model, self.config.learns_from_noisy(name))
        start = shipped_model_for(model.task)
        is_name_taken = start in self.config.models and not self.config.models[start].weights
        if not (is_name_taken and completed.training.init_from and model.starts_from_pretrained):
            return completed
        # An entry that is trained has the name of the pretrained model, whose number tells the two apart.
        return completed.but(training=completed.training.but(init_from=f"{start}@{model_ref(start).version}"))

    def restoration(self, item: Restoration, index: int) -> Restoration:
        """Return a restoration with the models that it most likely gets, and note its request."""
        key = f"{self.where}: restorations.{index}"
        if not item.tiling.model_fields_set & {"tile", "width", "fit"}:
            item = item.but(tiling=item.tiling.but(fit=True))
        if item.key in self._undecided:
            return item

        fallbacks = self._fallbacks(item)
        entries = (*item.models, *(fallback for _, fallback in fallbacks))
        request = ProjectRequest(
            dataset=self.config.datasets[item.dataset],
            model=item.model or None,
            denoiser=item.denoiser,
            sampler=item.sampler,
            pinned=tuple(name for name in entries if is_pinned_version(self.models[name].weights)),
            fallbacks=fallbacks,
            overrule_test=item.overrule_test,
            calibrated=item.key in self._calibrated,
        )
        resolved = with_placeholders(request, self.models)
        answers = (False,) if item.model else self._may_have_gaps(item.dataset)  # a named model decides
        if len(answers) > 1 and item.truth:
            raise ConfigError(f"{key}.truth: the comparison depends on the task; also name the `model`")
        try:
            candidates = [_choose_models(resolved, gaps) for gaps in answers]
        except ConfigError as error:
            raise ConfigError(f"{key}: {str(error).removeprefix('--')}") from None

        # Add the entries of the shipped models that the decision may need.
        if not item.model and True in answers:
            request = request.but(default_filler=self._shipped_entry("vemdiffuse"))
        may_only_denoise = not item.model and False in answers
        if not item.denoiser and (may_only_denoise or any(denoiser for _, denoiser in candidates)):
            request = request.but(default_denoiser=self._default_denoiser(request, resolved))
        self.requests[item.key] = request
        if any(read_description(model).fills_gaps for model, _ in candidates):
            self._may_be_filled.add(item.dataset)

        model, denoiser = request.entries_of(*candidates[0])
        if item.calibration and denoiser:
            raise ConfigError(
                f"{key}.calibration: it cannot cover denoised slices; "
                "add `denoise_first: false` to both samplers"
            )
        return item.but(name=item.label, model=model, denoiser=denoiser)

    def dataset(self, name: str) -> Dataset:
        """Return a dataset with the conversion settings that the command `enhance` would choose for it.

        Keys that the user has set are kept. Training data do not depend on the restorations, because adding
        one would then repeat the training.
        """
        dataset = self.config.datasets[name]
        if dataset.pairs:
            return dataset.but(alignment=with_defaults(dataset.alignment, {"equal_brightness": True}))
        if dataset.images or not dataset.source or name in self._fixed_datasets:
            return dataset
        if self._may_be_images(name) and name not in self._may_be_filled:
            return dataset.but(images=True)
        tasks = {model.task for model in self.models.values() if name in model.datasets}
        is_filled = name in self._may_be_filled and name not in self._training_datasets
        if (is_filled or "vemdiffuse-a" in tasks) and dataset.alignment.method == "auto":
            return dataset.but(alignment=dataset.alignment.but(method=IF_NEEDED))
        return dataset

    def include_alignment(self, item: Restoration, alignment: Alignment) -> None:
        """Copy a dataset's final alignment settings into the request, so that the steps list them."""
        request = self.requests[item.key]
        self.requests[item.key] = request.but(dataset=request.dataset.but(alignment=alignment))

    def _fallbacks(self, item: Restoration) -> tuple[tuple[str, str], ...]:
        """Return pairs (trained model, fallback) for a restoration, the denoiser first.

        The fallback is the entry of the pretrained model, which is used unless the training has won.
        """
        if _needs_its_model(item, self.config):
            return ()
        fallbacks = []
        for name in filter(None, (item.denoiser, item.model)):
            model = self.models[name]
            if model.weights or self.config.zoom(model):  # no other model has such a zoom
                continue
            if not model.recipe:  # the user has asked for the published method by name
                fallbacks.append((name, self._shipped_entry(shipped_model_for(model.task))))
        return tuple(fallbacks)

    def _may_be_images(self, name: str) -> bool:
        """Return whether no key, model or training needs a dataset as a volume."""
        dataset = self.config.datasets[name]
        if dataset.images is not None or name in self._fixed_datasets or name in self._training_datasets:
            return False
        has_repairs = dataset.repairs_slices or dataset.repairs_brightness
        if has_repairs or dataset.positions or dataset.slice_thickness or dataset.alignment != Alignment():
            return False
        named = [self.models[entry] for item in self.config.restorations_of(name) for entry in item.models]
        if any(model.patches.context for model in named):
            return False
        request = ProjectRequest(dataset=dataset).as_request(model_ref)
        models = (SHIPPED_DENOISER, *map(_model_or_placeholder, named))
        return not any(is_volume(request, model, is_stack=True) for model in models)

    def _may_have_gaps(self, name: str) -> tuple[bool, ...]:
        """Return the possible answers to whether a dataset has gaps, the likelier one first."""
        dataset = self.config.datasets[name]
        survey = stated_survey(dataset)
        if survey is None:
            # The header is read only if it decides about the conversion.
            is_cubic = self._may_be_images(name) and is_stack_without_gaps(name, dataset, self.folder)
            return (False,) if is_cubic else (True, False)
        if needs_filling(survey):
            return (True,)
        return (False, True) if dataset.repairs_slices else (False,)  # a file may be missing

    def _default_denoiser(self, request: ProjectRequest, resolved: Request) -> str:
        """Return the entry of the shipped denoiser; a version that is named by its number brings its own."""
        weights = default_denoiser(resolved).as_typed
        retired = _retired_model(request, self.models)
        return self._shipped_entry(retired.denoiser if retired and "@" in weights else weights)

    def _shipped_entry(self, shipped: str) -> str:
        """Return the name of the entry for a shipped model, and add that entry if necessary.

        A user's entry of the same name is used instead if it has `weights`. If it is a model to train, the
        shipped model gets another name.
        """
        name = shipped
        while name in self.models and not self.models[name].weights:
            name = f"shipped-{name}"
        if name not in self.models:
            self._add_shipped(name, shipped)
        return name

    def _add_shipped(self, name: str, weights: str) -> None:
        task = SHIPPED_TASKS[weights.partition("@")[0]]
        self.models[name] = parse(Model, {"task": task, "weights": weights})
