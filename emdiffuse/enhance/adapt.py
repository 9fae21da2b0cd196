"""Fine-tune a model on the user's own data in one call (`emdiffuse adapt`).

The stages are those of a project: propose a task for the data, *acquire* them (convert them to OME-Zarr), cut
patches, train, and keep the better of the trained and the starting model. A *pair* is an input image with its
ground truth. A *recipe* is the settings for the patches, the augmentation, the network and the training.

Conventions
-----------
* The task and its data are those that `init` proposes (`project.creation.proposal`); for the recipes, see
  `adapt_settings`. The recipe is stored when the work begins, and an interrupted call resumes with it.
* The model keeps that recipe, its curves and the state of its training in its folder ``run``, so that a call
  with more time continues the training.
* Only as many pairs are taken as training can use in its time, and none whose names mark them as test data.
* The starting model is kept unless the trained one is clearly better on held-out data (`training.result`).
  It must not lose on the data that it is to restore either, nor on stacks (`adapt_choice`).
* All stages work in ``.NAME.adapting`` beside the model; see `runtime.files.work_folders`.
* The model folder is moved into place by renaming: whenever the work is killed, `out` is the earlier model,
  missing, or the new one. An earlier model is kept next to it, unless the new one continues it.
"""

import json
import random
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from math import prod
from os.path import realpath
from pathlib import Path
from typing import Any

from emdiffuse.acquisition.degradation import degrade
from emdiffuse.acquisition.discovery import DiscoveryOptions, InputDataset, find_datasets
from emdiffuse.acquisition.image_pairs import acquire_pairs
from emdiffuse.acquisition.pairs.layouts import PairListing
from emdiffuse.acquisition.pairs.purpose import PairSearch
from emdiffuse.acquisition.pairs.words import find_test_names
from emdiffuse.config import Alignment, Model
from emdiffuse.config.datasets import Degrade
from emdiffuse.config.instruments import IF_NEEDED
from emdiffuse.config.migrations import migrate, with_format_version
from emdiffuse.config.reading import PAIR_READING_KEYS, Reading
from emdiffuse.config.removed_keys import SINGLE_SCANS, STOPPED_TRAINING, refuse_removed_keys
from emdiffuse.config.settings import parse, parse_record
from emdiffuse.config.shipped import model_ref, shipped_model_for
from emdiffuse.decision.request import ascii_name
from emdiffuse.enhance.adapt_choice import (
    TargetData,
    choose_on_targets,
    log_verdict,
)
from emdiffuse.enhance.adapt_settings import proposed_model, usable_pair_count
from emdiffuse.enhance.check import volume_to_test
from emdiffuse.enhance.earlier_adaptations import predates_recorded_settings, read_original_recipe
from emdiffuse.enhance.hints import log_hint
from emdiffuse.enhance.inputs import OpenedInput
from emdiffuse.enhance.lazy import Restored
from emdiffuse.enhance.resuming import ResolvedSettings
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.models.backups import MODEL_FILES as MODEL_FILES
from emdiffuse.models.card import CARD_FILE
from emdiffuse.models.description import DESCRIPTION_FILE, read_description
from emdiffuse.models.devices import resolve_device
from emdiffuse.models.saving import require_model_folder
from emdiffuse.models.unfinished import ADAPTATION_FILE, SHORTEST_MINUTES, for_adaptation
from emdiffuse.patches.cut import cut_patches
from emdiffuse.project.creation.opening import SourceOptions
from emdiffuse.project.creation.proposal import (
    GivenModel,
    ModelProposal,
    TrainingChoices,
    propose,
)
from emdiffuse.project.creation.survey import (
    PairsKeys,
    RawData,
    describe_dataset,
    describe_pairs,
    with_unique_names,
)
from emdiffuse.readers.tissue import with_tissue_mask
from emdiffuse.registration.register import register
from emdiffuse.runtime.errors import DataError, OutputError, StoreError
from emdiffuse.runtime.extras import require, require_torchvision
from emdiffuse.runtime.files.additions import json_or_empty
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.runtime.files.moving import move, move_aside, remove
from emdiffuse.runtime.files.outputs import is_own_output
from emdiffuse.runtime.files.permissions import copy_permissions, copy_permissions_within
from emdiffuse.runtime.files.replacing import Replacement, may_overwrite, prepare_replacement
from emdiffuse.runtime.files.work_folders import require_short_path, resumable_work_folder, work_folder
from emdiffuse.runtime.mentions import rewrite_messages, warn_no_effect, with_user_paths
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.remedies import Remedy, corrected_command
from emdiffuse.runtime.system import shell_command
from emdiffuse.runtime.wording import abbreviated_list
from emdiffuse.stores.metadata import is_finished
from emdiffuse.stores.placement import UNKNOWN_PIXEL_SIZE
from emdiffuse.stores.provenance import ESTIMATED_TARGETS, digest, read_provenance
from emdiffuse.stores.volume import open_volume
from emdiffuse.training.launch import TrainingJob, train_locally
from emdiffuse.training.provenance import SETTINGS_FILE, training_identity
from emdiffuse.training.resuming import CURVES_FOLDER, STATE_FILES, copy_curves, copy_states

STATE_FOLDER = "run"
"""The folder in a model from which its training continues."""
NESTED_PATH_LENGTH = 135
"""Largest number of characters by which the paths of training files exceed that of the work folder."""
MAX_TARGETS = 3
"""Number of datasets on which the trained model is tested; each takes up to a minute."""
RECIPE_SECTIONS = ("patches", "augmentation", "network", "training")
"""The sections of a model that make up its recipe."""


def adapt(
    source: Path | str | Sequence[str],
    out: Path,
    settings: Enhancement,
    minutes: float = 10,
    seed: int = 0,
    roles: tuple[str, str] | None = None,
) -> None:
    """Fine-tune a model on image pairs, on clean images, or on volumes without ground truth.

    An interrupted call resumes, and a finished one continues, until `minutes` have passed in all.

    * out: the folder of the new model.
    * minutes: wall time of training, without reading and cutting.
    * roles: the words in file names that mark the inputs and the targets of pairs.
    """
    require("tensorboard", "workflow", "Training")
    resolve_device(settings.device)  # check before the work begins
    require_short_path(work_folder(out, "adapting"), out, NESTED_PATH_LENGTH)

    # Find the datasets, and the task that they can be trained for.
    reading = Reading(**{key: getattr(settings.reading, key) for key in PAIR_READING_KEYS})
    paths = [str(source)] if isinstance(source, Path | str) else source
    discovered = _find_datasets(paths, settings, roles, reading)
    pairs = discovered[0].pairs[0] if discovered[0].pairs else None
    if pairs:
        require_torchvision("Registering image pairs")
        _warn_of_volume_options(settings, stacks=pairs.pairs[0].page is not None)
        settings = replace(settings, reading=reading)
        datasets = [describe_pairs(Path(discovered[0].source), Path(), pairs, PairsKeys(), reading)]
    else:
        datasets = _survey(discovered, settings)
    proposal = _proposal(datasets, settings)

    # Choose the starting model and the recipe; interrupted work resumes with its own recipe.
    start = settings.named_model or model_ref(shipped_model_for(proposal.model.task))
    settings = replace(settings, model=start)
    data_digest = digest(roles, [(realpath(data.typed_path), data.shape, data.size) for data in datasets])
    interrupted = _interrupted_state(out)
    finished = _finished_state(out, settings, data_digest)
    recorded = finished if interrupted is None else interrupted
    model = proposed_model(proposal, settings, minutes, seed, predates_recorded_settings(recorded))
    if recorded and not predates_recorded_settings(recorded):
        model = _with_recorded_recipe(model, recorded, settings, out)
    _refuse_removed_recipe(model, out)
    aligns_by_default = recorded is None or _aligns_by_default(recorded, settings, out)
    if settings.align is None and not aligns_by_default:  # other slices would begin the training again
        settings = replace(settings, align=False)
    state: dict[str, Any] = {
        "settings": ResolvedSettings.of(settings).as_json(),
        "recipe": model.model_dump(mode="json", exclude={"datasets": True, "training": {"init_from"}}),
        "data": data_digest,
        "aligns_by_default": aligns_by_default,
        "finish": corrected_command(Remedy({"minutes": SHORTEST_MINUTES})),
    }

    # Check the inputs and the output, and decide how many pairs to take.
    inputs = [] if pairs else [_open_dataset(data, settings) for data in proposal.sources]
    _require_free(out, [*(Path(path) for path in paths), *(path for data in inputs for path in data.inputs)])
    if recorded is not None:
        state["pairs"] = recorded.get("pairs")  # earlier versions took all
    elif pairs:
        state["pairs"] = usable_pair_count(minutes, prod(datasets[0].shape[1:]), settings)

    # Train in the work folder. Messages name the user's files instead of the temporary stores.
    with _adaptation_folder(out, state, continues=finished is not None) as work:
        job = TrainingJob(
            work / "patches.zarr", model, ascii_name(out.name, "adapted"), work / "model", settings.device
        )
        names = {
            store: data.typed_path
            for number, data in enumerate(proposal.sources)
            for store in _store_paths(job, number)
        }
        with with_user_paths(names), rewrite_messages(lambda text: for_adaptation(text, state["finish"])):
            if pairs:
                _train(job, [_register_pairs(datasets[0], pairs, state["pairs"], job, settings)])
                if job.model.task == "emdiffuse-n":
                    choose_on_targets(_noisy_stacks(pairs, settings), job)
            else:
                _train_without_pairs(inputs, proposal, job, settings)
    curves = shell_command(["tensorboard", "--logdir", str(out / STATE_FOLDER / CURVES_FOLDER)])
    logger.info("to see the curves, run: %s", curves)
    log_verdict(out)


def _warn_of_volume_options(settings: Enhancement, stacks: bool) -> None:
    """Warn of each option that does not apply to pairs."""
    keys = [
        key
        for key in settings.reading.changed
        if key not in PAIR_READING_KEYS or (key == "without" and not stacks)
    ]
    others = ("instrument" if settings.instrument else "thickness", "factor", "tissue_mask")
    keys += ["repair"] if settings.repairs else []
    warn_no_effect([*keys, *(key for key in others if getattr(settings, key))], "these are image pairs")


def _find_datasets(
    paths: Sequence[str], settings: Enhancement, roles: tuple[str, str] | None, pair_reading: Reading
) -> list[InputDataset]:
    """Return the datasets that `init` would find: one folder of pairs, or any number of others."""
    stated = replace(DiscoveryOptions.from_request(settings), any_names=False)
    has_slices = stated.kind == "volume"
    search = PairSearch(roles, pair_reading, is_declared_otherwise=stated.explicit, has_slices=has_slices)
    discovered = find_datasets(paths, replace(stated, canvas=has_slices, pairs=search))
    with_pairs = [data for data in discovered if data.pairs]
    if with_pairs and len(discovered) > 1:
        raise DataError(
            f"{with_pairs[0].source}: image pairs cannot be adapted to together with other data; give only "
            "the folder that holds all pairs"
        )
    if roles and not any(data.pairs[0].roles == roles for data in with_pairs):
        raise DataError(
            f"{paths[0]}: no two names differ only in '{roles[0]}' and '{roles[1]}'; correct `roles`"
        )
    return discovered


def _survey(discovered: Sequence[InputDataset], settings: Enhancement) -> list[RawData]:
    """Describe datasets as `init` does, but with the voxel size that `enhance` would use for them."""
    canvas = DiscoveryOptions.from_request(settings).kind == "volume"
    opening = SourceOptions(
        settings.reading, settings.repair, settings.override, size=settings.voxel_size, canvas=canvas
    )
    datasets = []
    for data in (data for candidate in discovered for data in describe_dataset(candidate, Path(), opening)):
        opened = OpenedInput(data.typed_path, replace(settings, model=settings.named_model))
        pixel = min(opened.size[1:])
        factor = opened.survey.factor
        # `factor` is the slice spacing over the pixel size. If it is unknown or below 1, a volume cannot be
        # used to learn how to fill the gaps between slices, and so counts as having no voxel size.
        is_isotropic = factor == 1 and all(opened.known)
        is_sized = data.kind != "volume" or factor > 1 or is_isotropic
        data = replace(data, size=(max(factor, 1) * pixel, pixel, pixel), has_voxel_size=is_sized)
        datasets.append(replace(data, instrument=settings.instrument, thickness=settings.thickness))
    return with_unique_names(datasets)


def _proposal(datasets: Sequence[RawData], settings: Enhancement) -> ModelProposal:
    """Return the task and the training data that `init` would propose, and log the reason."""
    named = settings.named_model
    start = GivenModel(str(named), read_description(named).task) if named else None
    proposal = propose(datasets, TrainingChoices(start=start, for_project=False).with_recipe_of_start())
    logger.info(
        "%s: %s", abbreviated_list([data.typed_path for data in proposal.sources], 3), proposal.reason
    )
    return proposal


def _open_dataset(data: RawData, settings: Enhancement) -> OpenedInput:
    """Open a dataset with the settings of the starting model, and warn of problems for the training."""
    path = data.typed_path
    opened = OpenedInput(path, settings)
    for option, reason in opened.decision.unused:
        warn_no_effect([option], reason)
    log_hint(opened, displaced=opened.is_displaced())
    start = read_description(settings.given_model)
    if start.fills_gaps and data.anisotropic and start.only_interpolates(data.ratio, settings.sampler):
        logger.warning("%s: its gaps are only interpolated, so this model will not restore it", path)
    return opened


def _store_paths(job: TrainingJob, number: int) -> tuple[Path, Path]:
    """Return the paths of the converted dataset with this index, and of any pairs that are made from it."""
    prefix = f"{number}-" if number else ""
    return job.store.with_name(f"{prefix}input.ome.zarr"), job.store.with_name(f"{prefix}pairs.zarr")


def _register_pairs(
    data: RawData, pairs: PairListing, count: int | None, job: TrainingJob, settings: Enhancement
) -> Path:
    """Acquire and register at most `count` pairs, and return their store."""
    acquired, registered = _store_paths(job, number=0)
    pixel = (settings.voxel_size or data.size)[2] or UNKNOWN_PIXEL_SIZE
    acquire_pairs(
        data.typed_path,
        (pixel,) * 3,
        acquired,
        "pairs",
        keep_going=bool(pairs.unpaired),
        override=settings.override,
        selection=_select_pairs(data, pairs, count) if count else {},
        roles=pairs.roles,
        reading=settings.reading,
    )
    quality, figure = (job.store.with_name(f"registration.{kind}") for kind in ("json", "png"))
    register(acquired, Alignment(equal_brightness=True), registered, quality, figure)
    return registered


def _select_pairs(data: RawData, pairs: PairListing, count: int) -> dict[str, list[str]]:
    """Select at most `count` pairs, the same ones each time, from those that are not kept for testing.

    Return the selection as `acquire_pairs` takes it; an empty one means all pairs.
    """
    names = [pair.name for pair in pairs.pairs]
    tests = find_test_names(names)
    chosen = [name for name in names if name not in tests]
    if len(chosen) > count:
        message = "%s: %d of the %d pairs are taken at random; more `--minutes` would use more"
        logger.info(message, data.typed_path, count, len(chosen))
        chosen = sorted(random.Random(0).sample(chosen, count))
    return {} if chosen == names else {"only": chosen}


def _train_without_pairs(
    inputs: Sequence[OpenedInput], proposal: ModelProposal, job: TrainingJob, settings: Enhancement
) -> None:
    """Train on degraded copies of clean images, or on volumes themselves, and test the result."""
    volumes, pairs = zip(*(_store_paths(job, number) for number in range(len(inputs))), strict=True)
    for data, volume in zip(inputs, volumes, strict=True):
        data.acquire(volume)
    if proposal.derived:  # clean data, whose degraded copies are the inputs
        for derived, clean, out in zip(proposal.derived, volumes, pairs, strict=True):
            degrade(clean, parse(Degrade, derived.keys["degrade"]), out, derived.name, images=False)
        _train(job, pairs)
    else:
        _train(job, volumes, settings.tissue_mask)
    is_for_noisier_images = job.model.task == "emdiffuse-n"
    choose_on_targets(_targets(inputs, proposal, job, settings), job, not is_for_noisier_images)


def _targets(
    inputs: Sequence[OpenedInput], proposal: ModelProposal, job: TrainingJob, settings: Enhancement
) -> Iterator[TargetData]:
    """Yield up to `MAX_TARGETS` datasets on which the trained model is compared with the starting one.

    These are the datasets that the model is to restore. A denoiser is tested on its own training datasets.
    """
    sources = [data.typed_path for data in proposal.sources]
    restored = [data.typed_path for data in proposal.restored]
    for path in (sources if job.model.task == "emdiffuse-n" else restored)[:MAX_TARGETS]:
        if path in sources:
            number = sources.index(path)
            acquired, _ = _store_paths(job, number)
            yield TargetData(inputs[number], with_tissue_mask(open_volume(acquired), settings.tissue_mask))
        else:
            yield _open_target(path, settings)


def _noisy_stacks(pairs: PairListing, settings: Enhancement) -> Iterator[TargetData]:
    """Yield some of the stacks whose pages are the inputs of pairs.

    A stack is denoised with the help of neighbouring slices, and a gain on single ones may not carry over.
    """
    stacks = dict.fromkeys(str(pair.moving) for pair in pairs.pairs if pair.page is not None)
    plain = Enhancement(settings.model, reading=settings.reading, device=settings.device)
    return (_open_target(path, plain) for path in list(stacks)[:MAX_TARGETS])


def _open_target(path: str, settings: Enhancement) -> TargetData:
    if settings.align is None:  # a large stack is aligned without asking, as it was for the training
        settings = replace(settings, align=IF_NEEDED)
    return TargetData(OpenedInput(path, settings), volume_to_test(Restored(path, settings, quiet=True)))


def _train(job: TrainingJob, stores: Sequence[Path], tissue_mask: str | None = None) -> None:
    cut_patches(list(stores), job.model, job.store, dict.fromkeys(job.model.datasets, tissue_mask))
    train_locally(job)


@contextmanager
def _adaptation_folder(out: Path, state: dict[str, Any], continues: bool) -> Iterator[Path]:
    """Yield the work folder, with its `state` recorded, and afterwards move its model into place.

    If it `continues` the training of the model `out`, it begins with the saved state of that model.
    """
    with resumable_work_folder(out, "adapting") as work:
        best, run = work / "model" / "best", work / "model" / "run"
        write_json(work / ADAPTATION_FILE, with_format_version("adaptation", state))
        if continues and not (run / "state.pt").exists():
            copy_curves(out / STATE_FOLDER, run)
            copy_states(out / STATE_FOLDER, run)
        yield work
        copy_curves(run, best / STATE_FOLDER)
        copy_states(run, best / STATE_FOLDER)
        # The command names the user's folders, and the model may be passed on.
        kept_state = with_format_version("adaptation", state | {"finish": None})
        write_json(best / STATE_FOLDER / ADAPTATION_FILE, kept_state)
        _require_free(out, inputs=[])  # the user may have added to it meanwhile
        if out.exists():
            copy_permissions(out, best)
            copy_permissions_within(out, best)
        successor = Replacement(
            has_input_of=lambda _: _is_continuation(best, out), side_files=_marked_files(out)
        )
        prepare_replacement(out / DESCRIPTION_FILE, successor, keep=lambda _: move_aside(out))
        if out.exists():
            remove(work / "earlier")  # left by a run that was killed after the next line
            move(out, work / "earlier", output=out)
        move(best, out)


def _marked_files(model: Path) -> list[Path]:
    """Return the files of a folder that are ours only if they say so; the records of a training cannot."""
    records = ["metrics.json", "batch.png", ADAPTATION_FILE, *STATE_FILES, "events.out.tfevents.*"]
    files = [path for path in model.rglob("*") if not path.is_dir()]
    if not is_own_output(model / DESCRIPTION_FILE):
        return files
    return [file for file in files if not any(map(file.match, records))]


def _is_continuation(new: Path, earlier: Path) -> bool:
    """Return whether a model comes from the same training as an earlier one, and has at least its steps."""
    with suppress(StoreError):
        new_identity, identity = (training_identity(read_provenance(model)) for model in (new, earlier))
        new_steps, steps = (json_or_empty(model / "metrics.json").get("steps", 0) for model in (new, earlier))
        return new_identity == identity and bool(new_steps >= steps)
    return False


def _with_recorded_recipe(
    proposed: Model, recorded: dict[str, Any], settings: Enhancement, out: Path
) -> Model:
    """Return the proposed model, with the recorded recipe if the same work has begun before.

    The time limit, the seed and the starting model are always taken from the proposal.
    """
    if not _recorded_settings(recorded, out).is_for(settings):
        return proposed
    work = work_folder(out, "adapting")
    recorded_recipe = recorded.get("recipe") or read_original_recipe(work / "model" / "run" / SETTINGS_FILE)
    if recorded_recipe.get("task") != proposed.task:
        return proposed
    recipe = {section: recorded_recipe[section] for section in RECIPE_SECTIONS}
    if recipe["training"].get("minutes") != proposed.training.minutes:
        recipe["training"]["steps"] = proposed.training.steps
    recipe["training"] |= proposed.training.model_dump(include={"minutes", "seed", "init_from"})
    model = parse(Model, proposed.model_dump(mode="json") | recipe, str(work / ADAPTATION_FILE))
    if proposed.patches.limit > 2 * model.patches.limit:
        logger.warning(
            "%s: its training continues with the patches that were cut for less time; to use more of the "
            "data, begin anew with another `--out`",
            out,
        )
    return model


def _aligns_by_default(recorded: dict[str, Any], settings: Enhancement, out: Path) -> bool:
    """Return whether slices are aligned unasked, which they are not in work that began up to 0.8.0."""
    is_continued = predates_recorded_settings(recorded) or _recorded_settings(recorded, out).is_for(settings)
    return not is_continued or bool(recorded.get("aligns_by_default"))


def _refuse_removed_recipe(model: Model, out: Path) -> None:
    """Refuse to touch the work of a stopped adaptation whose kind of training has been removed."""
    refuse_removed_keys(model, str(out))
    pairs = work_folder(out, "adapting") / "pairs.zarr"
    if is_finished(pairs) and read_provenance(pairs).name == ESTIMATED_TARGETS:
        raise DataError(f"{out}: {SINGLE_SCANS}{STOPPED_TRAINING}")


def _recorded_settings(recorded: dict[str, Any], out: Path) -> ResolvedSettings:
    state = work_folder(out, "adapting") / ADAPTATION_FILE
    return parse_record(ResolvedSettings, recorded["settings"], state, StoreError)


def _interrupted_state(out: Path) -> dict[str, Any] | None:
    """Return the state that an interrupted adaptation has saved, or None if none was interrupted."""
    state = work_folder(out, "adapting") / ADAPTATION_FILE
    if state.is_file():
        return migrate("adaptation", json.loads(state.read_text(encoding="utf-8")), state)
    return {} if state.with_name("model").is_dir() else None  # the first version recorded nothing


def _finished_state(out: Path, settings: Enhancement, data_digest: str) -> dict[str, Any] | None:
    """Return the state of a finished adaptation if this call continues it; `--overwrite` begins anew."""
    file = out / STATE_FOLDER / ADAPTATION_FILE
    recorded = json_or_empty(file)
    if may_overwrite() or recorded.get("data") != data_digest:
        return None
    recorded = migrate("adaptation", recorded, file)
    return recorded if _recorded_settings(recorded, out).is_for(settings) else None


def _require_free(out: Path, inputs: list[Path]) -> None:
    """Refuse a folder with anything but an earlier emdiffuse model, since it is replaced as a whole."""
    require_model_folder(out, inputs)
    if out.exists() and not out.is_dir():
        raise OutputError(f"{out}: a file is in the way; move it, or choose another output")
    replaceable = may_overwrite() or is_own_output(out / DESCRIPTION_FILE)
    model_files = [*MODEL_FILES, CARD_FILE]
    if (out / STATE_FOLDER / ADAPTATION_FILE).is_file():
        model_files.append(STATE_FOLDER)
    for file in sorted(out.iterdir()) if out.exists() else []:
        if not (replaceable and file.name in model_files):
            raise OutputError(
                f"{file}: this file is not part of a model written by emdiffuse; move it, or choose another "
                "output"
            )
