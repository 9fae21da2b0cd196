"""Fine-tune a model on the user's own pairs or volume in one call: acquire, cut, train, keep the best.

Conventions
-----------
* Pairs are registered, and the model of their task is trained by the recipe that `init` proposes. Only as
  many are taken as the time can use, and none that their owner keeps for testing.
* Other folders are surveyed as by `init`. Several volumes train one model, and clean images are degraded.
* The recipe is stored when the work begins, and an interrupted call resumes with it.
* Gaps are learned from restored lateral planes (`patches.lateral`), by the recipe of vemdiffuse-a. The
  published networks learn from interpolated planes instead, as does work that an earlier version began.
* The far end of the volume along y is held out. The starting model is kept unless the trained one is clearly
  better on it (`training.result`).
* The stages work in ``.NAME.adapting`` beside the model; see `runtime.files.work_folders`.
* The model folder is moved into place by renaming: whenever the work is killed, `out` is the earlier model,
  missing, or the new one. An earlier model of other data is kept beside it.
* A denoiser learns from neighbouring slices (`distillation`). One that learned from noisy images itself goes
  on predicting hidden pixels (`training.blind_spot`).
"""

from __future__ import annotations

import json
import random
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from fractions import Fraction
from pathlib import Path
from typing import Any

from emdiffuse.acquisition.acquire import acquire
from emdiffuse.acquisition.degradation import degrade
from emdiffuse.acquisition.image_pairs import acquire_pairs, typical_pair
from emdiffuse.acquisition.pairs.layouts import PairListing
from emdiffuse.acquisition.pairs.purpose import pairs_in
from emdiffuse.acquisition.pairs.words import kept_for_testing
from emdiffuse.compat.adaptations import as_begun, began_with_interpolated_planes
from emdiffuse.compat.unrecorded import first_version
from emdiffuse.config import Alignment, Model, anisotropy_factor
from emdiffuse.config.datasets import Degrade
from emdiffuse.config.migrations import migrate, numbered
from emdiffuse.config.reading import PAIR_KEYS, Reading
from emdiffuse.config.settings import parse, parse_record
from emdiffuse.config.shipped import ModelRef, model_ref
from emdiffuse.decision.decision import DENOISER
from emdiffuse.decision.request import plain_name
from emdiffuse.enhance.adapt_settings import (
    Limits,
    as_model,
    device_of,
    distils,
    keys_for_planes,
    keys_without_planes,
    limits_of,
    usable_pairs,
    within_budget,
)
from emdiffuse.enhance.distillation import FEWEST_SLICES, keep_better, write_pairs
from emdiffuse.enhance.hints import log_hint
from emdiffuse.enhance.inputs import OpenedInput
from emdiffuse.enhance.resuming import OTHER_MODEL, ResolvedSettings, model_with_hash
from emdiffuse.enhance.settings import Enhancement, describes_volume
from emdiffuse.models.backups import FILES as MODEL_FILES
from emdiffuse.models.card import CARD_FILE
from emdiffuse.models.description import DESCRIPTION_FILE, Description, model_link, read_description
from emdiffuse.models.devices import resolve_device
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.networks.weights import require_model_folder
from emdiffuse.models.specs import NativeSpec
from emdiffuse.patches.cut import cut_patches
from emdiffuse.project.creation.opening import Opening
from emdiffuse.project.creation.proposal import GivenModel, ModelToTrain, Proposal, Wish, propose
from emdiffuse.project.creation.settings import with_recipe
from emdiffuse.project.creation.survey import RawData, survey, with_unique_names
from emdiffuse.readers.tissue import masked
from emdiffuse.registration.register import register
from emdiffuse.runtime.errors import ConfigError, DataError, OutputError, StoreError
from emdiffuse.runtime.extras import require, require_torchvision
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.runtime.files.moving import move, remove, set_aside
from emdiffuse.runtime.files.outputs import is_own
from emdiffuse.runtime.files.work_folders import require_short_path, resumed, work_folder
from emdiffuse.runtime.mentions import warn_no_effect, with_user_paths
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.wording import first_few
from emdiffuse.stores.placement import UNKNOWN_PIXEL
from emdiffuse.stores.provenance import read_link
from emdiffuse.stores.volume import open_volume
from emdiffuse.training.launch import TrainingJob, train_locally
from emdiffuse.training.recipes import fine_tuning
from emdiffuse.training.starting_model import network_like

STATE = "adapting.json"
"""File that marks an interrupted adaptation, and records its settings and starting model."""
NESTED = 135
"""Characters that the training adds to the path of the work folder, at most."""
FOR_IMAGES = "to train a denoiser on separate noisy images, make a project with `emdiffuse init --train`"


def adapt(
    source: Path | str,
    out: Path,
    settings: Enhancement,
    minutes: float = 10,
    seed: int = 0,
    overwrite: bool = False,
    roles: tuple[str, str] | None = None,
) -> None:
    """Fine-tune a model on a folder of image pairs, or on a volume without ground truth.

    `minutes` is the wall time of the training, without reading and cutting. An interrupted call resumes.
    `roles` are the words that mark the inputs and the targets of pairs.
    """
    require("tensorboard", "workflow", "Training")
    resolve_device(settings.device)  # check before the work begins
    require_short_path(work_folder(out, "adapting"), out, NESTED)
    reading = Reading(**{key: getattr(settings.reading, key) for key in PAIR_KEYS})
    limits = limits_of(minutes, seed)
    if pairs := pairs_in(Path(source), roles, reading, expects_volume=bool(settings.instrument)):
        _warn_of_volume_options(settings, stacks=pairs.pairs[0].page is not None)
        _adapt_to_pairs(Path(source), pairs, out, replace(settings, reading=reading), limits, overwrite)
    else:
        _adapt_without_pairs(source, out, settings, limits, overwrite)
    logger.info("%s: use it with `--model %s`", out, out)


def _warn_of_volume_options(settings: Enhancement, stacks: bool) -> None:
    """Warn of each option that does not apply to pairs."""
    keys = [
        key for key in settings.reading.changed if key not in PAIR_KEYS or (key == "without" and not stacks)
    ]
    others = ("instrument" if settings.instrument else "thickness", "factor", "repair", "tissue_mask")
    warn_no_effect([*keys, *(key for key in others if getattr(settings, key))], "these are image pairs")


def _adapt_to_pairs(
    folder: Path, pairs: PairListing, out: Path, requested: Enhancement, limits: Limits, overwrite: bool
) -> None:
    """Register pairs, and fine-tune the model of their task on them."""
    require_torchvision("Registering image pairs")
    typical = typical_pair(pairs, requested.reading)
    _, target = typical.at_scale(typical.scale, requested.reading.crop)
    task = "emdiffuse-r" if typical.scale > 1 else "emdiffuse-n"
    if not requested.model_named:
        requested = replace(requested, model=model_ref(task))
    settings = resumed_adaptation(requested, out)
    if read_description(settings.given_model).task != task:
        raise ConfigError(
            f"--model {settings.given_model}: it cannot learn from these pairs; use `--model {task}`"
        )
    keys = fine_tuning(task, str(settings.given_model), device_of(settings), min(target.shape))
    model = as_model(task, keys, ["pairs"], limits)
    pixel = (settings.voxel_size or typical.sources[1].voxel_size or (None, None, None))[2] or UNKNOWN_PIXEL
    _require_free(out, [folder], overwrite)
    recorded = _interrupted(out)
    count: int | None
    if recorded is None:
        count = usable_pairs(limits["minutes"], target.size, settings.device)
    else:
        count = recorded.get("pairs")  # earlier versions took all
    selection = {} if count is None else _selection(folder, pairs, count)
    record = ResolvedSettings.of(requested, settings)
    with _adapting(out, record, model, settings, overwrite, count) as job:
        acquired, registered = (job.store.with_name(name) for name in ("input.ome.zarr", "pairs.zarr"))
        with with_user_paths({acquired: folder, registered: folder}):
            acquire_pairs(
                str(folder),
                (pixel,) * 3,
                acquired,
                "pairs",
                keep_going=bool(pairs.alone),
                override=settings.override,
                selection=selection,
                roles=pairs.roles,
                reading=settings.reading,
            )
            reports = (job.store.with_name(f"registration.{kind}") for kind in ("json", "png"))
            register(acquired, Alignment(equal_brightness=True), registered, *reports)
            cut_patches([registered], job.model, job.store)
            train_locally(job)


def _selection(folder: Path, pairs: PairListing, count: int) -> dict[str, list[str]]:
    """Select at most `count` pairs, the same ones each time, from those that are not kept for testing."""
    names = [pair.name for pair in pairs.pairs]
    marks = kept_for_testing(names)
    if marks:
        own_test = list(dict.fromkeys(marks.values()))
        logger.info("%s: %s will not be trained on, as its name asks", folder, first_few(own_test, 3))
    chosen = [name for name in names if name not in marks]
    if len(chosen) > count:
        message = "%s: %d of the %d pairs are taken at random; more `--minutes` would use more"
        logger.info(message, folder, count, len(chosen))
        chosen = sorted(random.Random(0).sample(chosen, count))
    return {} if len(chosen) == len(names) else {"only": chosen}


def _adapt_without_pairs(
    source: Path | str, out: Path, settings: Enhancement, limits: Limits, overwrite: bool
) -> None:
    """Find out whether the data are volumes or separate images, and fine-tune a model on them."""
    start = settings.given_model if settings.model_named else DENOISER
    enlarges = read_description(start).task == "emdiffuse-r"
    datasets = _survey(source, settings) if enlarges or Path(source).is_dir() else []
    are_images = len(datasets) > 1 and any(data.kind != "volume" for data in datasets)
    if enlarges or (are_images and distils(read_description(start))):
        requested = replace(settings, model=start)
        _adapt_to_images(Path(source), datasets, out, requested, limits, overwrite)
    elif len(datasets) > 1 and not are_images:
        _adapt_to_volumes([data.typed_path for data in datasets], out, settings, limits, overwrite)
    else:
        _adapt_to_volumes([source], out, settings, limits, overwrite)


def _survey(source: Path | str, settings: Enhancement) -> list[RawData]:
    """Return the datasets that `init` would find."""
    is_volume = describes_volume(settings)
    opening = Opening(
        settings.reading, settings.repair, settings.override, size=settings.voxel_size, canvas=is_volume
    )
    separate = False if is_volume else None
    return with_unique_names(
        survey(str(source), Path(), separate, None, is_volume, trains=False, opening=opening)
    )


def _adapt_to_images(
    source: Path,
    datasets: Sequence[RawData],
    out: Path,
    requested: Enhancement,
    limits: Limits,
    overwrite: bool,
) -> None:
    """Fine-tune a model on degraded copies of clean images, as `init` proposes it."""
    settings = resumed_adaptation(requested, out)
    task = read_description(settings.given_model).task
    wish = Wish(task, start=GivenModel(str(settings.given_model), task))
    proposal = _proposal_for_images(source, datasets, wish)
    proposed = with_recipe(proposal, wish, device_of(settings)).model
    assert isinstance(proposed, ModelToTrain)
    logger.info("%s: %s", source, proposal.reason)
    model = as_model(task, proposed.settings, proposed.datasets, limits)
    _require_free(out, [source], overwrite)
    with _adapting(out, ResolvedSettings.of(requested, settings), model, settings, overwrite) as job:
        stores = []
        for number, (data, pairs) in enumerate(zip(proposal.training, proposal.derived, strict=False)):
            clean, degraded = (_numbered(job, name, number) for name in ("input.ome.zarr", "pairs.zarr"))
            size = (data.size[2] or UNKNOWN_PIXEL,) * 3
            with with_user_paths({clean: data.typed_path, degraded: data.typed_path}):
                acquire(
                    data.typed_path,
                    size,
                    clean,
                    data.name,
                    images=True,
                    reading=data.opening.reading,
                    override=True,
                )
                degrade(clean, parse(Degrade, pairs.keys["degrade"]), degraded, pairs.name, images=False)
            stores.append(degraded)
        cut_patches(stores, job.model, job.store)
        train_locally(job)


def _proposal_for_images(source: Path, datasets: Sequence[RawData], wish: Wish) -> Proposal:
    """Refuse noisy images, on which a model could not be compared with its start."""
    proposal = propose([replace(data, kind="images") for data in datasets], wish)
    if not proposal.derived:
        raise DataError(f"{source}: these files are noisy, and neither pairs nor a volume; {FOR_IMAGES}")
    return proposal


def _adapt_to_volumes(
    sources: Sequence[Path | str], out: Path, settings: Enhancement, limits: Limits, overwrite: bool
) -> None:
    """Fine-tune a model on volumes alone."""
    requested = _with_default_model(sources[0], settings)
    settings = resumed_adaptation(requested, out)
    description = read_description(settings.given_model)
    _require_adaptable(settings.given_model, description)
    inputs = [_opened_volume(source, settings, description) for source in sources]
    _require_free(out, [path for data in inputs for path in data.inputs], overwrite)
    model = _model_for_volumes(inputs, description, limits, _interrupted(out))
    with _adapting(out, ResolvedSettings.of(requested, settings), model, settings, overwrite) as job:
        volumes = [_numbered(job, "input.ome.zarr", number) for number in range(len(inputs))]
        with with_user_paths(dict(zip(volumes, map(str, sources), strict=True))):
            for data, volume in zip(inputs, volumes, strict=True):
                data.acquire(volume)
            if distils(description):
                logger.info("%s: %s", out, _distil(volumes, job, settings))
            else:
                masks = dict.fromkeys(model.datasets, settings.tissue_mask)
                cut_patches(volumes, job.model, job.store, masks)
                train_locally(job)


def _opened_volume(source: Path | str, settings: Enhancement, description: Description) -> OpenedInput:
    data = OpenedInput(source, settings)
    for option, reason in data.decision.unused:
        warn_no_effect([option], reason)
    log_hint(data, displaced=data.is_displaced())
    if distils(description) and data.source.shape[0] < FEWEST_SLICES:
        raise DataError(
            f"{source}: a denoiser learns from neighbouring slices, and needs {FEWEST_SLICES} or more; "
            f"{FOR_IMAGES}"
        )
    return data


def _model_for_volumes(
    inputs: Sequence[OpenedInput], description: Description, limits: Limits, recorded: dict[str, Any] | None
) -> Model:
    """Return the recipe for some volumes; the smallest of them sets the size of the patches."""
    smallest = min(inputs, key=lambda data: min(data.source.shape[1:]))
    settings = smallest.settings
    names = ["volume", *(f"volume_{number}" for number in range(1, len(inputs)))]
    if not description.fills_gaps:
        return as_model(
            "emdiffuse-n", keys_without_planes(None, smallest.source.shape, settings), names, limits
        )
    factors = [anisotropy_factor(data.size, str(data.given)) for data in inputs]
    if type(description.network) is NativeSpec and not began_with_interpolated_planes(recorded):
        keys = keys_for_planes(smallest.source.voxels, factors, settings)
    else:
        keys = keys_without_planes(max(factors), smallest.source.shape, settings)
    return as_model("vemdiffuse-a", keys, names, limits)


def _numbered(job: TrainingJob, name: str, number: int) -> Path:
    """Return the path of a store in the work folder; that of the first dataset has no number."""
    return job.store.with_name(f"{number}-{name}" if number else name)


@contextmanager
def _adapting(
    out: Path,
    record: ResolvedSettings,
    proposed: Model,
    settings: Enhancement,
    overwrite: bool,
    pairs: int | None = None,
) -> Iterator[TrainingJob]:
    """Yield a training job in the work folder, and afterwards move its model into place.

    `pairs` is the largest number of pairs that are used, which a resumed call must keep.
    """
    model = _recipe(out, record, proposed, settings)
    with resumed(out, "adapting") as work:
        state = {"settings": record.as_json(), "recipe": model.model_dump(mode="json"), "pairs": pairs}
        write_json(work / STATE, numbered("adaptation", state))
        name = plain_name(out.name, "adapted")
        yield TrainingJob(work / "patches.zarr", model, name, work / "model", settings.device)
        best = work / "model" / "best"
        if not overwrite and (out / DESCRIPTION_FILE).exists() and _data_of(out) != _data_of(best):
            set_aside(out)
        if out.exists():
            remove(work / "earlier")  # of a run killed below
            move(out, work / "earlier", output=out)
        move(best, out)


def _data_of(model: Path) -> list[str]:
    """Return the task of a model and the hashes of its datasets, or nothing if they are unknown."""
    with suppress(StoreError, LookupError):
        patches = read_link(model).inputs[0]
        return [str(patches.settings["task"]), *(dataset.hash for dataset in patches.inputs)]
    return []


def _recipe(out: Path, record: ResolvedSettings, proposed: Model, settings: Enhancement) -> Model:
    """Return the recipe with which the same work began, or else the `proposed` one."""
    recorded = _interrupted(out)
    if recorded is None:
        return within_budget(proposed)
    if "recipe" not in recorded:
        return as_begun(proposed, recorded, gpu=device_of(settings) == "gpu")
    stored = parse(Model, recorded["recipe"], str(work_folder(out, "adapting") / STATE))
    purpose = {"task", "datasets", "factor", "thickness"}
    if recorded["settings"] != record.as_json() or stored.canonical(purpose) != proposed.canonical(purpose):
        return within_budget(proposed)
    asked = {key: getattr(proposed.training, key) for key in ("minutes", "seed", "init_from")}
    return stored.but(training=stored.training.but(**asked))


def _interrupted(out: Path) -> dict[str, Any] | None:
    """Return what an interrupted adaptation has recorded, or None if there is none."""
    state = work_folder(out, "adapting") / STATE
    if state.is_file():
        return migrate("adaptation", json.loads(state.read_text(encoding="utf-8")), state)
    return {} if state.with_name("model").is_dir() else None  # the first version recorded nothing


def _distil(volumes: Sequence[Path], job: TrainingJob, settings: Enhancement) -> str:
    """Train a denoiser on targets from neighbouring slices, and return a sentence on what it gained."""
    noisy = [masked(open_volume(volume), settings.tissue_mask) for volume in volumes]
    start = RestorationModel.load(settings.given_model.folder, resolve_device(settings.device))
    with with_user_paths({}, quiet=True):
        pairs = [write_pairs(each, start, _numbered(job, "pairs.zarr", n)) for n, each in enumerate(noisy)]
        cut_patches(pairs, job.model, job.store)
        train_locally(job)
    return keep_better(noisy, start, job.experiment / "best")


def _with_default_model(source: Path | str, settings: Enhancement) -> Enhancement:
    """Choose the network that restores most of a volume, unless the user has named one."""
    data = OpenedInput(source, settings if settings.model_named else replace(settings, model=None))
    model = read_description(data.decision.model)
    factor = Fraction(data.survey.factor).limit_denominator(1000)
    if model.fills_gaps and not model.only_interpolates(factor, settings.sampler):
        return replace(settings, model=data.decision.model)
    if not settings.model_named:
        logger.info(
            "%s: no gap needs a network, so the denoiser is adapted; use it with `--denoiser`", source
        )
        return replace(settings, model=DENOISER)
    if model.fills_gaps:
        logger.warning("%s: its gaps are only interpolated, so this model will not restore it", source)
    return settings


def resumed_adaptation(settings: Enhancement, out: Path) -> Enhancement:
    """Return the settings, with the model version and the defaults of an interrupted adaptation."""
    recorded = _interrupted(out)
    if recorded is None:
        return settings
    if "settings" in recorded:
        state = work_folder(out, "adapting") / STATE
        record = parse_record(ResolvedSettings, recorded["settings"], state, StoreError)
        return record.continued(settings, out, OTHER_MODEL) or settings
    model = recorded.get("model") or model_link(first_version(settings.given_model)).hash
    return replace(settings, model=model_with_hash(settings.given_model, model, out))


def _require_free(out: Path, inputs: list[Path], overwrite: bool) -> None:
    """Refuse a folder with anything but an earlier emdiffuse model, since it is replaced as a whole."""
    require_model_folder(out, inputs, overwrite)
    if out.exists() and not out.is_dir():
        raise OutputError(f"{out}: a file is in the way; move it, or choose another output")
    replaceable = overwrite or is_own(out / DESCRIPTION_FILE)
    for file in sorted(out.iterdir()) if out.exists() else []:
        if not (replaceable and file.name in (*MODEL_FILES, CARD_FILE)):
            raise OutputError(
                f"{file}: this file is not part of a model written by emdiffuse; move it, or choose another "
                "output"
            )


def _require_adaptable(model: ModelRef, description: Description) -> None:
    """Refuse models that cannot learn from the data alone, or cannot be compared with the result."""
    network_like(str(model))
    if not (description.fills_gaps or description.learned_from == "hidden pixels" or distils(description)):
        raise ConfigError(
            f"--model {model}: {description.task} cannot be adapted without ground truth; give a folder "
            "of image pairs"
        )
