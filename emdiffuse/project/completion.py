"""Complete a configuration with the models and settings that it leaves open, so that jobs can be planned.

A user may merely list a dataset to restore. Snakemake, however, must know every model and conversion before
the first job runs. So they are predicted here from the configuration alone, without reading any pixel.

* request: what the user wrote about a restoration.
* survey: the properties of the data that matter for the choice, such as their anisotropy.
* decision: the steps and models that the function `decide` chooses for a request and a survey.
* entry: an item under `datasets` or `models` in the configuration, or its name.
* shipped model: a pretrained model that comes with the package.

The decision made here is only the *expected* one. The job `decide` later repeats it with a survey of the real
data, and the restoration follows that second decision.
"""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from functools import lru_cache
from pathlib import Path
from typing import ClassVar

from pydantic import Field

from emdiffuse.config import Alignment, Config, Dataset, Model, Restoration
from emdiffuse.config.defaults import with_defaults, with_training_defaults
from emdiffuse.config.instruments import IF_NEEDED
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
from emdiffuse.decision.decision import decide, default_denoiser
from emdiffuse.decision.in_project import ProjectRequest, is_pinned_version
from emdiffuse.decision.request import Request
from emdiffuse.decision.steps import Decision
from emdiffuse.models.retired import ran_alone
from emdiffuse.project.single_images import as_image, is_single_image
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.stores.survey import InputSurvey

ASSUMED_ANISOTROPY = 6
"""The anisotropy factor that is assumed if only the raw files state the voxel size."""


class Project(Config):
    """A configuration that lists every model and restoration.

    A restoration whose steps are decided has the models and settings that are expected, and `requests` has
    what the user wrote for it, under its `key`. `written` is the configuration as the user wrote it.
    """

    is_complete: ClassVar[bool] = True
    requests: dict[str, ProjectRequest] = Field(default_factory=dict, exclude=True)
    written: Config | None = Field(None, exclude=True, repr=False)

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


def complete_config(config: Config, where: str = "config", folder: Path = Path()) -> Project:
    """Return the configuration of a run's `folder` with all its entries; errors begin with `where`."""
    if isinstance(config, Project):
        return config
    project = _complete_entries(config, where)
    images = _unmarked_images(config, project, folder)
    if images:
        project = _complete_entries(config.but(datasets=config.datasets | images), where)
    return project.but(written=config)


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


def _complete_entries(config: Config, where: str) -> Project:
    completion = _ConfigCompleter(config, where)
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


def _undecided_restorations(config: Config) -> set[str]:
    """Return the keys of the restorations that run their model alone.

    A calibration holds only for the steps that it was measured with, so both its sides are treated alike.
    """
    keys = {item.key for item in config.restorations if not config.is_decided(item)}
    calibrations = [(item, config.calibrated_on(item)) for item in config.restorations]
    sides = [{item.key, other.key} for item, other in calibrations if other and item.model]
    for _ in range(2):  # several restorations may share one calibration
        keys = keys.union(*(pair for pair in sides if pair & keys))
    return keys


def _needs_its_model(item: Restoration, config: Config) -> bool:
    """Return whether a restoration must use exactly the model that it names, and no fallback.

    This is so if it is scored or calibrated, or if it provides the input of another restoration.
    """
    is_input = any(other.real_slices == item.label for other in config.restorations_of(item.dataset))
    return bool(item.truth or item.second_scan or item.calibration or is_input)


def survey_from_config(dataset: Dataset) -> InputSurvey:
    """Return what a configuration says about a dataset that has a `source`."""
    if dataset.images:
        return InputSurvey(stack=dataset.aligned_by is not None)
    spacing, *pixel = dataset.whole_voxel_size or (ASSUMED_ANISOTROPY, 1, 1)
    if len(dataset.positions) > 1:
        spacing = mean_spacing(dataset.positions)
    return InputSurvey(
        stack=True, factor=spacing / min(pixel), uneven=bool(dataset.positions), missing=bool(dataset.without)
    )


def expected_decision(
    request: ProjectRequest, models: Mapping[str, Model], survey: InputSurvey | None = None
) -> Decision[Request]:
    """Return the decision for a request; without a `survey`, the configuration describes the data."""
    resolved = request.as_request(lambda name: _model_or_placeholder(models[name]))
    retired = _retired_model(request, models)
    if retired and ran_alone(retired) and not request.denoiser:  # its finished result must keep its steps
        resolved = replace(resolved, instrument=None)
    return _decide(resolved, survey or survey_from_config(request.dataset))


def _retired_model(request: ProjectRequest, models: Mapping[str, Model]) -> RetiredModel | None:
    """Return the retired version that a request names as its model, if any."""
    return retired_model_named(models[request.model].weights) if request.model else None


@lru_cache(maxsize=64)  # most datasets of a sample sheet have the same request
def _decide(request: Request, survey: InputSurvey) -> Decision[Request]:
    return decide(request, survey)


def _model_or_placeholder(model: Model) -> ModelRef:
    """Return the reference of a model, or of a shipped one for the same task if it has no folder yet."""
    weights = model.weights and name_or_successor(model.weights)
    if weights and model_folder(weights).is_dir():
        return model_ref(weights)
    return model_ref(shipped_model_for(model.task))


class _ConfigCompleter:
    """Collects the `models`, and the `requests` and expected decisions of the restorations."""

    def __init__(self, config: Config, where: str) -> None:
        self.config = config
        self.where = where
        self.models = {name: self._model(name) for name in config.models}
        self._undecided = _undecided_restorations(config)
        self.requests: dict[str, ProjectRequest] = {}
        self._expected: dict[str, list[Decision[Request]]] = {}
        # Datasets that must be converted exactly as configured, since other work depends on them.
        self._fixed_datasets = config.supporting_datasets()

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
        """Return a restoration with the models and settings that are expected for it."""
        key = f"{self.where}: restorations.{index}"
        for name in item.models:
            if name not in self.models:
                self._add_shipped(name, name)
        if not item.tiling.model_fields_set & {"tile", "width", "fit"}:
            item = item.but(tiling=item.tiling.but(fit=True))
        if item.key in self._undecided:
            self._fixed_datasets.add(item.dataset)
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
        )
        try:
            decision = expected_decision(request, self.models)
        except ConfigError as error:
            raise ConfigError(f"{key}: {str(error).removeprefix('--')}") from None
        is_uncertain = self._may_differ_from_files(item)
        if is_uncertain and item.truth:
            raise ConfigError(f"{key}.truth: the comparison depends on the task; also name the `model`")
        if item.calibration and decision.denoiser:
            raise ConfigError(
                f"{key}.calibration: it cannot cover denoised slices; "
                "add `denoise_first: false` to both samplers"
            )

        request = self._with_defaults(request, decision, is_uncertain)
        self.requests[item.key] = request
        self._expected.setdefault(item.dataset, []).append(decision)
        model, denoiser = request.entries_of(decision)
        return item.but(name=item.label, model=model, denoiser=denoiser, sampler=decision.sampler)

    def dataset(self, name: str) -> Dataset:
        """Return a dataset with the conversion settings that the command `enhance` would choose for it.

        Keys that the user has set are kept, and so is the whole entry if other work depends on its
        conversion.
        """
        dataset = self.config.datasets[name]
        if dataset.pairs:
            return dataset.but(alignment=with_defaults(dataset.alignment, {"equal_brightness": True}))
        expected_decisions = self._expected.get(name)
        if not expected_decisions or name in self._fixed_datasets:
            return dataset
        if dataset.images:
            return dataset
        if all(decision.images for decision in expected_decisions) and not self._needs_volume(name):
            return dataset.but(images=True)
        if dataset.alignment.method == "auto":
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

    def _needs_volume(self, name: str) -> bool:
        """Return whether a dataset has a key or a model that separate images cannot have."""
        dataset = self.config.datasets[name]
        if dataset.images is not None:
            return True
        if dataset.repairs_slices or dataset.repairs_brightness or dataset.positions:
            return True
        if dataset.alignment != Alignment(method=dataset.alignment.method):
            return True
        as_images = dataset.but(images=True)
        if dataset.alignment.method != (as_images.aligned_by or "auto"):
            return True
        if dataset.slice_thickness and not dataset.instrument:
            return True
        models = (model for item in self.config.restorations_of(name) for model in item.models)
        return any(self.models[model].patches.context for model in models)

    def _may_differ_from_files(self, item: Restoration) -> bool:
        """Return whether only the raw files can tell if there are gaps to fill."""
        dataset = self.config.datasets[item.dataset]
        if item.model or dataset.images:
            return False
        return dataset.whole_voxel_size is None or dataset.repairs_slices

    def _with_defaults(
        self, request: ProjectRequest, decision: Decision[Request], is_uncertain: bool
    ) -> ProjectRequest:
        """Return a request with the entries of the shipped models that its decision may add."""
        if request.model is None and (decision.fills_gaps or is_uncertain):
            request = request.but(default_filler=self._shipped_entry("vemdiffuse"))
        only_denoises = request.model is None and (is_uncertain or not decision.fills_gaps)
        if request.denoiser is None and (only_denoises or decision.denoiser):
            weights = default_denoiser(decision.request).as_typed
            retired = _retired_model(request, self.models)
            if retired and "@" in weights:  # a version that is named by its number brings its own
                weights = retired.denoiser
            request = request.but(default_denoiser=self._shipped_entry(weights))
        return request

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
