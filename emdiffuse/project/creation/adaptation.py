"""`emdiffuse adapt`: train the model of the project that `init` would write, in this process.

* The data, the task and the *recipe* (the settings of the patches, the network and the training) are those of
  that project, and so are its stages and the test of the trained model on the data to restore.
* There is no report, so no data are held out for one. Only as many pairs are taken as the time can use.
* A call that repeats an earlier one keeps its pairs and its recipe, and so continues its training.
* A model that fails a test gets the weights of its starting model, whereas a project would refuse the data.
"""

import random
from collections.abc import Sequence
from dataclasses import replace
from functools import cache, partial
from math import prod
from os.path import realpath
from pathlib import Path
from typing import Any

from emdiffuse.acquisition.datasets import acquire_dataset
from emdiffuse.acquisition.degradation import degrade
from emdiffuse.acquisition.pairs.words import find_test_names
from emdiffuse.config import Config, validate
from emdiffuse.config.instruments import Instrument
from emdiffuse.config.settings import parse_record
from emdiffuse.config.shipped import model_in_folder, model_ref, shipped_model_for
from emdiffuse.config.text import parse_yaml
from emdiffuse.decision.decision import decide
from emdiffuse.decision.request import ascii_name
from emdiffuse.enhance.choosing import judge
from emdiffuse.enhance.resuming import ResolvedSettings
from emdiffuse.enhance.settings import Enhancement, instrument_defaults
from emdiffuse.models.description import read_description
from emdiffuse.models.devices import resolve_device
from emdiffuse.models.importing import have_same_weights
from emdiffuse.models.specs import UNCERTAINTY_PREFIX
from emdiffuse.models.unfinished import SHORTEST_MINUTES, for_adaptation
from emdiffuse.patches.cut import cut_patches, is_cut_from
from emdiffuse.project.completion import Project, complete_config
from emdiffuse.project.creation.entries import surveyed_decision
from emdiffuse.project.creation.initialise import InitOptions, choose_models, survey_data
from emdiffuse.project.creation.opening import SourceOptions
from emdiffuse.project.creation.proposal import GivenModel, ModelProposal
from emdiffuse.project.creation.survey import MAX_TESTED_DATASETS, RawData, input_stacks
from emdiffuse.project.creation.write import config_text
from emdiffuse.readers.tissue import with_tissue_mask
from emdiffuse.registration.register import register
from emdiffuse.restoration.planning.stack_survey import compare_stored_slices
from emdiffuse.runtime.errors import DataError, StoreError
from emdiffuse.runtime.extras import require, require_torchvision
from emdiffuse.runtime.files.work_folders import require_short_path, work_folder
from emdiffuse.runtime.mentions import rewrite_messages, with_user_paths
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.remedies import Remedy, corrected_command
from emdiffuse.stores.provenance import digest
from emdiffuse.stores.survey import InputSurvey
from emdiffuse.stores.volume import open_volume
from emdiffuse.training.adapted_models import (
    adaptation_folder,
    finished_record,
    interrupted_record,
    log_verdict,
    require_free,
)
from emdiffuse.training.finishing import keep_starting_model
from emdiffuse.training.launch import TrainingJob, train_locally
from emdiffuse.training.recipes import DeviceKind, local_cpu_kind, usable_pair_count, with_earlier_recipe

NESTED_PATH_LENGTH = 135
"""Largest number of characters by which the paths of training files exceed that of the work folder."""


def adapt(
    source: Path | str | Sequence[str],
    out: Path,
    settings: Enhancement,
    minutes: float = 10,
    seed: int = 0,
    roles: tuple[str, str] | None = None,
) -> None:
    """Fine-tune a model on pairs, repeated scans, clean images or volumes, and write it to the folder `out`.

    * minutes: wall time of training, without reading and cutting, counted over all calls.
    * roles: the words in file names that mark the inputs and the targets of pairs.
    """
    require("tensorboard", "workflow", "Training")
    device: DeviceKind = "gpu" if resolve_device(settings.device).startswith("cuda") else local_cpu_kind()
    require_short_path(work_folder(out, "adapting"), out, NESTED_PATH_LENGTH)
    paths = (str(source),) if isinstance(source, Path | str) else tuple(source)
    options = _options_of_init(paths, settings, minutes, roles)
    datasets = survey_data(Path(), options)
    if roles and not any(data.keys.roles == roles for data in datasets):
        raise DataError(
            f"{paths[0]}: no two names differ only in '{roles[0]}' and '{roles[1]}'; correct `roles`"
        )
    if any(data.kind == "pairs" for data in datasets):
        require_torchvision("Registering image pairs")
    proposal = choose_models(datasets, options, device)
    settings = replace(
        settings, model=settings.named_model or model_ref(shipped_model_for(proposal.model.task))
    )
    require_free(out, [*map(Path, paths), settings.given_model.folder])

    # Complete the configuration, with the pairs and the recipe of any call that this one continues.
    data_digest = digest(roles, [(realpath(data.typed_path), data.shape, data.size) for data in datasets])
    interrupted, finished = (
        record if _is_for(record, settings, out) else {}
        for record in (interrupted_record(out), finished_record(out, data_digest))
    )
    earlier = interrupted or finished
    count = earlier.get("pairs", usable_pair_count(minutes, prod(proposal.sources[0].shape[1:]), device))
    project = _configure(
        proposal.with_data(partial(_with_few_pairs, count=count)), work_folder(out, "adapting")
    )
    model = project.models[proposal.model_name]
    model = model.but(training=model.training.but(seed=seed, patience=None))
    model = with_earlier_recipe(model, earlier["recipe"], out) if earlier else model
    record: dict[str, Any] = {
        "settings": ResolvedSettings.of(settings).as_json(),
        "recipe": model.model_dump(mode="json", exclude={"datasets": True, "training": {"init_from"}}),
        "data": data_digest,
        "pairs": count,
        "roles": list(roles) if roles else None,
        "finish": corrected_command(Remedy({"minutes": SHORTEST_MINUTES})),
    }

    with adaptation_folder(out, record, continues=bool(finished)) as work:
        name = ascii_name(out.name, "adapted")
        job = TrainingJob(work / "patches.zarr", model, name, work / "model", settings.device)
        stages = _Stages(project, proposal.model_name, job)
        with (
            with_user_paths(stages.user_paths()),
            rewrite_messages(lambda text: for_adaptation(text, record["finish"])),
        ):
            stages.train(resumes=bool(interrupted) and interrupted.get("roles") == record["roles"])
            stages.test()
    log_verdict(out)


def _options_of_init(
    paths: tuple[str, ...], settings: Enhancement, minutes: float, roles: tuple[str, str] | None
) -> InitOptions:
    start = None
    if named := settings.named_model:
        weights = str(named) if named.is_shipped else str(named.folder.absolute())
        start = GivenModel(weights, read_description(named).task, typed=str(named))
    keys = ("reading", "repair", "override", "tissue_mask", "factor", "stripes", "brightness")
    usual_thickness = instrument_defaults(settings.instrument).thickness
    return InitOptions(
        raw=(paths,),
        sizes=(settings.voxel_size,) if settings.voxel_size else (),
        thickness=() if settings.thickness == usual_thickness else (settings.thickness,),
        instrument=(settings.instrument,) if settings.instrument else (),
        model=start,
        roles=roles,
        minutes=minutes,
        opening=SourceOptions(**{key: getattr(settings, key) for key in keys}, for_project=False),
    )


def _is_for(record: dict[str, Any], settings: Enhancement, out: Path) -> bool:
    """Return whether a record is that of the same request; the first releases recorded too little to tell."""
    if "recipe" not in record:
        return False
    return parse_record(ResolvedSettings, record["settings"], out, StoreError).is_for(settings)


def _with_few_pairs(data: RawData, count: int | None) -> RawData:
    """Select at most `count` pairs, the same ones each time, from those that are not kept for testing."""
    names = [pair.name for listing in data.found.pairs for pair in listing.pairs]
    tests = find_test_names(names)
    names = [name for name in names if name not in tests]
    if count is None or len(names) <= count:
        return data
    message = "%s: %d of the %d pairs are taken at random; more `--minutes` would use more"
    logger.info(message, data.typed_path, count, len(names))
    return replace(data, keys=data.keys.but(only=tuple(sorted(random.Random(0).sample(names, count)))))


def _configure(proposal: ModelProposal, work: Path) -> Project:
    """Return the configuration that `init` would write for one model."""
    if proposal.other_proposals:
        raise DataError(
            f"{proposal.sources[0].typed_path}: these pairs are of several kinds, and each needs its own "
            "model; give one kind, choose the task with `--model`, or use `emdiffuse init`"
        )
    # A stack is denoised with the help of neighbouring slices, and a gain on single ones may not carry over.
    stacks = (stack for data in proposal.sources for stack in input_stacks(data))
    proposal = replace(proposal, restored=(*proposal.restored, *stacks), holds_out=False)
    text = config_text(proposal, Path(), denoiser=None, sheet=False, thorough=False)
    return complete_config(validate(parse_yaml(text, "adapt", Config), "adapt"), "adapt", work)


class _Stages:
    """Runs the stages that the model `name` of a project needs, in the folder of its training `job`."""

    def __init__(self, project: Project, name: str, job: TrainingJob) -> None:
        self.project = project
        self.name = name
        self.job = job
        self.acquired = cache(self._acquire)
        self.registered = cache(self._register)

    def user_paths(self) -> dict[Path, str]:
        """Return the user's path for each temporary store, for messages."""
        origins = {name: self.project.datasets[self.project.origin(name)] for name in self.project.datasets}
        return {
            self._path(name, kind): origin.pairs.folder if origin.pairs else str(origin.source)
            for name, origin in origins.items()
            for kind in ("acquired.zarr", "registered.zarr")
        }

    def train(self, resumes: bool) -> None:
        """Cut the patches, unless the call `resumes` and has those of the same files, and train."""
        model = self.job.model
        if not (resumes and is_cut_from(self.job.store, [self.acquired(name) for name in model.datasets])):
            sections = {name: self.registered(name) for name in self.project.sections_to_learn(self.name)}
            masks = {name: self.project.tissue_mask(name) for name in (*model.datasets, *sections)}
            stores = [self.registered(name) for name in model.datasets]
            cut_patches(stores, model, self.job.store, masks, sections)
        train_locally(self.job)

    def test(self) -> None:
        """Give the model its starting weights if it fails the test on one of the datasets to restore."""
        trained = model_in_folder(self.job.experiment / "best")
        start = model_ref(str(self.job.model.training.init_from))
        description = read_description(trained)
        if not description.native or have_same_weights(trained.folder, start.folder, UNCERTAINTY_PREFIX):
            return  # the published networks are too slow for a test
        items = [item for item in self.project.restorations if self.project.compares_models(item)]
        for item in items[:MAX_TESTED_DATASETS]:
            specimen = Path(str(self.project.datasets[item.dataset].source)).name
            logger.info("%s: comparing it with the starting model on %s", self.job.name, specimen)
            volume = open_volume(self.registered(item.dataset))
            proposed = surveyed_decision(self.project, item)
            survey = compare_stored_slices(proposed.survey or InputSurvey(), volume)
            request = replace(proposed.request, device=self.job.device)
            requests = (
                replace(request, denoiser=each)
                if description.denoises_images
                else replace(request, model=each)
                for each in (trained, start)
            )
            decisions = (decide(each, survey) for each in requests)
            tissue = with_tissue_mask(volume, self.project.tissue_mask(item.dataset))
            passes, finding = judge(tissue, trained, *decisions)
            if not passes:
                reason = f"{specimen} refuses the trained model: {finding}"
                keep_starting_model(trained.folder, start.folder, reason)
                return

    def _path(self, name: str, kind: str) -> Path:
        return self.job.store.with_name(f"{list(self.project.datasets).index(name)}-{kind}")

    def _acquire(self, name: str) -> Path:
        dataset = self.project.datasets[name]
        store = self._path(name, "acquired.zarr")
        if dataset.degrade:
            degrade(self.acquired(dataset.degrade.dataset), dataset.degrade, store, name, images=False)
        else:
            acquire_dataset(dataset, store, name)
        return store

    def _register(self, name: str) -> Path:
        store, quality, figure = (self._path(name, f"registered.{kind}") for kind in ("zarr", "json", "png"))
        stated = self.project.datasets[name].instrument
        instrument = Instrument(stated) if stated else None
        register(self.acquired(name), self.project.alignment(name), store, quality, figure, instrument)
        return store
