"""`emdiffuse init`: write a workflow folder for raw data.

Information missing from the files is taken from the options, or asked for. Without a terminal, an error
names the option to add: nothing is guessed.
"""

import contextlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

from emdiffuse.acquisition.conversion.sizes import unknown_size_error
from emdiffuse.acquisition.discovery import DiscoveryOptions, InputDataset, find_datasets
from emdiffuse.acquisition.frames.movies import has_labelled_movie, is_movie
from emdiffuse.acquisition.pairs.purpose import PairSearch
from emdiffuse.config import MAXIMUM_FACTOR, Config, validate
from emdiffuse.config.instruments import Instrument, has_gaps
from emdiffuse.config.reading import PAIR_READING_KEYS
from emdiffuse.config.tasks import TASKS
from emdiffuse.config.text import parse_yaml
from emdiffuse.config.voxel_sizes import complete_voxel_size, parse_voxel_size
from emdiffuse.project.completion import Project, complete_config
from emdiffuse.project.creation.cluster import ClusterSettings, complete_cluster
from emdiffuse.project.creation.entries import (
    as_training_data,
    describe_steps,
    surveyed_decision,
    with_suitable_denoiser,
)
from emdiffuse.project.creation.geometry import checked_volume
from emdiffuse.project.creation.opening import SourceOptions
from emdiffuse.project.creation.proposal import (
    GivenModel,
    ModelProposal,
    ModelToTrain,
    TrainingChoices,
    other_tasks,
    propose,
    suitable_shipped_model,
    suitable_training_data,
    with_given_model,
    with_unused_data_restored,
)
from emdiffuse.project.creation.settings import with_recipe
from emdiffuse.project.creation.survey import (
    DataKind,
    RawData,
    averaged_scans,
    describe_dataset,
    halves_of_movies,
    with_unique_names,
)
from emdiffuse.project.creation.write import (
    config_text,
    local_profile,
    sheet_text,
    slurm_profile,
    write_folder,
)
from emdiffuse.readers.arrivals import LAST_COMPLETE, stacks_ending_at
from emdiffuse.readers.sizes import Size
from emdiffuse.runtime import machine
from emdiffuse.runtime.errors import ConfigError, EmdiffuseError
from emdiffuse.runtime.extras import require_extra
from emdiffuse.runtime.mentions import warn_no_effect
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.system import WINDOWS
from emdiffuse.training.recipes import DeviceKind, local_cpu_kind

AskFunction = Callable[[str, str], str]
"""Function that asks the user a question with a default; an empty default requires an answer."""
NEARLY_ISOTROPIC_RATIO = 1.5
"""Ratio of the sides of a voxel below which the nearest whole anisotropy factor is 1."""
MAX_LISTED_DATASETS = 4
"""Number of datasets whose steps are listed."""


@dataclass(frozen=True)
class InitOptions:
    """The options of `emdiffuse init`.

    * raw: each item is a path, or all the paths to which the shell has expanded a pattern.
    * sizes: voxel sizes (z, y, x) in nanometers.
    * thickness: the fraction of the slice spacing that each slice averages over.

    `sizes`, `thickness` and `instrument` have one value for all of `raw`, or one for each item.
    """

    raw: tuple[str | tuple[str, ...], ...]
    sizes: tuple[Size, ...] = ()
    images: bool = False
    model: GivenModel | None = None
    train: bool = False
    sheet: bool = False
    cluster: ClusterSettings = field(default_factory=ClusterSettings)
    thickness: tuple[float, ...] = ()
    instrument: tuple[Instrument, ...] = ()
    denoiser: GivenModel | None = None
    roles: tuple[str, str] | None = None
    opening: SourceOptions = field(default_factory=SourceOptions)
    task: str | None = None
    recipe: str | None = None
    minutes: float | None = None

    @property
    def trains(self) -> bool:
        """Whether the user asks for training; `model` is then the starting model."""
        return bool(self.train or self.task or self.recipe or self.minutes)

    @property
    def may_train_denoiser(self) -> bool:
        """Whether the user asks for training, and names no other task."""
        task_of_model = self.model.task if self.model else None
        return self.trains and (self.task or task_of_model) in (None, "emdiffuse-n")

    @property
    def training_factor(self) -> float | None:
        """The anisotropy factor to train for, if `--factor` means that.

        The task "vemdiffuse-i" learns from isotropic volumes, so there the option cannot describe the data.
        """
        factor = self.opening.factor
        return float(factor) if factor and self.task == "vemdiffuse-i" and has_gaps(float(factor)) else None

    @property
    def fills_gaps(self) -> bool | None:
        """Whether the task or the model fills gaps in volumes; None if neither is named."""
        task = self.task or (self.model.task if self.model else None)
        return TASKS[task].volumetric if task else None


@stacks_ending_at(LAST_COMPLETE)
def initialise(folder: Path, options: InitOptions, ask: AskFunction | None = None) -> ModelProposal:
    """Write a workflow folder without replacing any file; without `ask`, missing information is an error."""
    _require_extras(options.cluster)
    if (options.training_factor or 0) > MAXIMUM_FACTOR:
        raise ConfigError(
            f"--factor: a model can be trained for at most {MAXIMUM_FACTOR}; give a smaller one"
        )

    datasets = survey_data(folder, options, ask)
    gpus = _gpu_count()
    proposal = _feasible_proposal(datasets, options, _training_device(options.cluster, gpus))

    # Write the files.
    sheet = bool(proposal.restored) and (options.sheet or len(proposal.restored) > 1)
    thorough = isinstance(proposal.model, ModelToTrain) and _training_choices(options).is_stated
    files = {
        "config.yaml": config_text(proposal, folder, options.denoiser, sheet, thorough),
        "Snakefile": (Path(__file__).parent / "templates" / "Snakefile").read_text(encoding="utf-8"),
        "profiles/local/profile.yaml": local_profile(machine.available_cores(), gpus, len(datasets)),
        "profiles/slurm/profile.yaml": slurm_profile(complete_cluster(options.cluster)),
    }
    if sheet:
        files["datasets.tsv"] = sheet_text(proposal.restored, folder)
    write_folder(folder, files)

    # Validate the configuration as a run would, and remove the files if it is invalid.
    try:
        with contextlib.chdir(folder):
            config_path = str(folder / "config.yaml")
            config = validate(parse_yaml(files["config.yaml"], config_path, Config), config_path)
            _log_steps(complete_config(config, config_path), proposal, options)
    except EmdiffuseError:
        for name in files:
            (folder / name).unlink()
        raise
    _log_thickness_hint(folder, proposal, sheet)
    return proposal


def survey_data(folder: Path, options: InitOptions, ask: AskFunction | None = None) -> list[RawData]:
    """Find and describe the datasets of a project in a `folder`, and add what their files do not state."""
    datasets = _inspect(folder, options)
    if any(data.kind == "pairs" for data in datasets) and not (WINDOWS and options.opening.for_project):
        require_extra("pairs", "Registering image pairs")
    for data in datasets:
        logger.info("%s", data)
    datasets = [_complete_metadata(data, options, ask) for data in datasets]
    if options.fills_gaps is not False:
        datasets = [checked_volume(data, folder) for data in datasets]
    datasets = [_with_square_pixels(data) for data in datasets]
    if options.task == "vemdiffuse-i" and not suitable_training_data(datasets, options.task):
        datasets = [_as_isotropic(data) for data in datasets]
    _warn_of_ignored(options, datasets)
    return datasets


def _training_choices(options: InitOptions) -> TrainingChoices:
    return TrainingChoices(
        options.task,
        options.recipe,
        options.model,
        for_project=options.opening.for_project,
        factor=options.training_factor,
        minutes=options.minutes,
        train=options.train,
    )


def _feasible_proposal(
    datasets: Sequence[RawData], options: InitOptions, device: DeviceKind
) -> ModelProposal:
    """Choose the models; one that cannot be fine-tuned, as ``--train`` asks, is used unchanged."""
    try:
        return choose_models(datasets, options, device)
    except ConfigError as obstacle:
        without_training = replace(options, train=False)
        if not (options.train and options.model) or without_training.trains:
            raise
        proposal = choose_models(datasets, without_training, device)
        warn_no_effect(["train"], f"this model cannot be fine-tuned here ({obstacle})")
        return proposal


def choose_models(datasets: Sequence[RawData], options: InitOptions, device: DeviceKind) -> ModelProposal:
    """Choose the models, and say why, and what to expect of their training."""
    if not options.trains and (given := options.model or suitable_shipped_model(datasets)):
        proposal = with_given_model(datasets, given)
        logger.info("%s", proposal.reason)
    else:
        proposal = _propose_training(datasets, _training_choices(options).with_recipe_of_start(), device)
    for data in datasets:
        if data.typed_path not in proposal.used_paths and not data.keys.scans:
            logger.warning("%s: left out, as this model cannot use it; give it on its own", data.typed_path)
    return proposal.with_data(partial(as_training_data, proposal=proposal))


def _propose_training(
    datasets: Sequence[RawData], wish: TrainingChoices, device: DeviceKind
) -> ModelProposal:
    proposal = propose(datasets, wish)
    logger.info("%s", proposal.reason)
    proposal = with_recipe(proposal, wish, device)
    if not wish.for_project:
        return proposal
    proposal = with_suitable_denoiser(with_unused_data_restored(proposal, datasets))
    if not any(part.restored or part.test_scales for part in proposal.parts):
        raise ConfigError(
            f"{datasets[0].typed_path}: a single field to learn from, and nothing to restore; add images or "
            "a volume with another --raw"
        )
    others = other_tasks(datasets, *(part.model.task for part in proposal.parts))
    if others and not (wish.task or wish.start):
        logger.info("with `--task`, these data can also train %s", " or ".join(others))
    return proposal


def _require_extras(cluster: ClusterSettings) -> None:
    """Refuse to write a project that could not run. On Windows, it is meant for another machine."""
    if WINDOWS:
        return
    if cluster.partition or cluster.gpu_partition or cluster.account:
        require_extra("cluster", "A project on SLURM")
    require_extra("workflow", "A project")


def _log_steps(project: Project, proposal: ModelProposal, options: InitOptions) -> None:
    """List the steps that the workflow will decide on, for the first few datasets."""
    denoises = False
    for data, item in zip(proposal.restored[:MAX_LISTED_DATASETS], project.restorations, strict=False):
        decision = surveyed_decision(project, item)
        logger.info(
            "%s: the steps are\n  %s", data.typed_path, "\n  ".join(describe_steps(decision, proposal))
        )
        denoises |= decision.denoising.shown_in_result
    if options.denoiser and not denoises:
        warn_no_effect(["denoiser"], "no step denoises")


def _log_thickness_hint(folder: Path, proposal: ModelProposal, sheet: bool) -> None:
    """Say if gaps will be filled between slices that were merely assumed to be thin."""
    assumed = [data for data in proposal.restored if data.anisotropic and data.thickness is None]
    assumed = [data for data in assumed if not data.instrument]
    if not (assumed and TASKS[proposal.model.task].volumetric):
        return
    values = f"{Instrument.sbf_sem} or {Instrument.serial_sections}"
    remedy = f"set 'instrument' to {values} in {folder / 'config.yaml'}"
    if sheet:
        remedy = f"add a column 'instrument' with {values} to {folder / 'datasets.tsv'}"
    logger.info(
        "%s: thin slices are assumed, as in FIB-SEM. For SBF-SEM or serial sections, %s",
        assumed[0].typed_path,
        remedy,
    )


def _warn_of_ignored(options: InitOptions, datasets: Sequence[RawData]) -> None:
    if options.roles and not any(data.keys.roles == options.roles for data in datasets):
        warn_no_effect(["roles"], "no pairs in these data are named like that")
    if all(data.kind == "pairs" for data in datasets):
        keys = options.opening.dataset_keys(is_volume=True).keys() - PAIR_READING_KEYS
        warn_no_effect(sorted(keys | ({"images"} if options.images else set())), "these data are image pairs")
    if options.instrument and not any(data.instrument for data in datasets):
        warn_no_effect(["instrument"], "there is no volume in these data")
    if options.opening.factor and not any(data.kind == "volume" for data in datasets):
        warn_no_effect(["factor"], "there is no volume in these data")
    if any(options.thickness) and not any(data.thickness for data in datasets):
        warn_no_effect(["thickness"], "no gaps between slices are filled in these data")


def _inspect(folder: Path, options: InitOptions) -> list[RawData]:
    """Find and describe the datasets of all paths.

    An option that is given once for several paths may be meant for only some of them, so it does not keep the
    others from being read as pairs. But if all then turn out to be pairs, although the option describes
    images or volumes, the search is repeated with the option applied to every path.
    """
    datasets = _survey_all(options, options_are_shared=len(options.raw) > 1)
    describes_data = options.images or options.instrument or options.fills_gaps
    if len(options.raw) > 1 and describes_data and all(data.kind == "pairs" for data in datasets):
        datasets = _survey_all(options, options_are_shared=False)
    if options.may_train_denoiser and not any(data.kind == "pairs" for data in datasets):
        movies = [data for data in datasets if data.opening.reading.frames]
        datasets += halves_of_movies(movies, folder)
    return with_unique_names(datasets)


def _survey_all(options: InitOptions, options_are_shared: bool) -> list[RawData]:
    """Find and describe the datasets of each path, with the options that are meant for it."""
    sizes = _for_each_source("--voxel-size", options.sizes, options.raw)
    instruments = _for_each_source("--instrument", options.instrument, options.raw)
    thicknesses = _for_each_source("--thickness", options.thickness, options.raw)
    # If each path has an instrument of its own, its slices may differ in size, and get a common canvas.
    canvas = len(options.instrument) == len(options.raw)
    found = []
    for raw, size, instrument, thickness in zip(options.raw, sizes, instruments, thicknesses, strict=True):
        opening = replace(options.opening, voxel_size=size, instrument=instrument, thickness=thickness or 0)
        opening = replace(opening, canvas=canvas, images=options.images)
        if options.training_factor:
            opening = replace(opening, factor=None)
        stated = _stated_properties(options, opening)
        options_apply = canvas or not options_are_shared
        paths = [raw] if isinstance(raw, str) else raw
        if (
            options.may_train_denoiser
            and stated.kind != "volume"
            and has_labelled_movie(paths, opening.reading)
        ):
            logger.info("%s: its time points are taken as frames of one field each", paths[0])
            opening = replace(opening, reading=opening.reading.but(frames=True))
        search = PairSearch(
            options.roles,
            is_wanted=options.trains or (options.model is not None and options.model.task == "emdiffuse-r"),
            is_declared_otherwise=options_apply and stated.explicit,
            has_slices=options_apply and stated.kind == "volume",
        )
        found += [(*each, thickness) for each in _find_inputs(paths, opening, stated, search)]

    # One voxel size among several datasets is meant for the volumes that lack theirs, if there are any.
    is_shared = len(options.sizes) == 1 and len(found) > 1 and not options.opening.override
    needs_size = [is_shared and _lacks_size(dataset_input, opening) for dataset_input, opening, _ in found]
    datasets = []
    averages: list[RawData] = []
    for (dataset_input, opening, thickness), is_needed in zip(found, needs_size, strict=True):
        size = opening.voxel_size if is_needed or not any(needs_size) else None
        with_slices = partial(replace, instrument=opening.instrument, thickness=thickness)
        for data in describe_dataset(dataset_input, replace(opening, voxel_size=size)):
            datasets.append(with_slices(data))
            averages += map(with_slices, averaged_scans(data) if data.keys.scans else ())
    return datasets + averages


def _find_inputs(
    paths: Sequence[str], opening: SourceOptions, stated: DiscoveryOptions, search: PairSearch
) -> Iterator[tuple[InputDataset, SourceOptions]]:
    """Yield the datasets at some paths, each with its options; only movies keep `frames`."""
    reading = opening.pair_reading
    options = replace(stated, reading=opening.reading, pairs=replace(search, reading=reading))
    as_stored = replace(opening, reading=opening.reading.but(frames=False))
    for dataset_input in find_datasets(paths, options):
        files = [path for listing in dataset_input.pairs for path in listing.pairs[0].paths]
        if reading.frames and files and not any(is_movie(path, reading) for path in files):
            yield from _find_inputs([dataset_input.source], as_stored, stated, search)
        else:
            yield dataset_input, as_stored if dataset_input.is_still else opening


def _lacks_size(dataset_input: InputDataset, opening: SourceOptions) -> bool:
    """Return whether a dataset is a volume whose files do not state its whole voxel size."""
    if dataset_input.pairs or opening.images:
        return False
    source = dataset_input.opened or opening.open(dataset_input.source)
    return source.shape[0] > 1 and None in complete_voxel_size(None, source.voxel_size)


def _stated_properties(options: InitOptions, opening: SourceOptions) -> DiscoveryOptions:
    """Return what the options say about one path."""
    stated = replace(DiscoveryOptions.from_request(opening), canvas=opening.canvas)
    if options.images:
        return replace(stated, kind="images", explicit=True, results="each" if options.sheet else None)
    return replace(stated, kind="volume", explicit=True) if options.fills_gaps else stated


def _for_each_source(option: str, given: tuple[Any, ...], sources: Sequence[object]) -> tuple[Any, ...]:
    """Return the value of an option for each source; it is None if the option is not given."""
    values = given or (None,)
    if len(values) == 1:
        return values * len(sources)
    if len(values) != len(sources):
        raise ConfigError(
            f"{option} is given {len(values)} times for {len(sources)} of --raw; give it once for all, or "
            "once for each"
        )
    return values


def _complete_metadata(data: RawData, options: InitOptions, ask: AskFunction | None) -> RawData:
    """Determine what the files do not state: whether it is a volume, the voxel size, and the thickness."""
    is_described = data.size[0] or data.instrument or data.opening.needs_volume
    if data.kind == "volume" and ask is not None and not is_described:
        question = f"{data.typed_path}: are these slices of one volume (v), or separate images (i)?"
        kinds: dict[str, DataKind] = {"v": "volume", "volume": "volume", "i": "images", "images": "images"}
        data = replace(data, kind=_ask_choice(ask, question, kinds))
    if data.kind != "volume":
        # Separate images have no slice spacing, and denoising does not need a pixel size.
        has_size = data.size[1] is not None
        return replace(data.with_cubic_voxels(), instrument=None, thickness=None, has_voxel_size=has_size)
    # A model, or the average of repeated scans, can be made without a voxel size unless gaps are filled.
    needs_size = options.opening.for_project and not data.opening.scans
    may_have_gaps = options.fills_gaps or data.instrument or data.size[0]
    if ask is None and not needs_size and not may_have_gaps:
        data = data.with_cubic_voxels()
    while None in data.size:
        if ask is None:
            raise unknown_size_error(data.typed_path, data.size, "`--images` (if these are separate images)")
        data = replace(data, size=complete_voxel_size(_ask_size(data, ask), data.size))
    if data.isotropic or options.fills_gaps is False:
        return replace(data, thickness=None)
    if ask is not None and data.thickness is None and not data.instrument:
        question = (
            f"{data.typed_path}: is each slice about as thick as the slice spacing, as in SBF-SEM and serial "
            "sections (y), or much thinner, as in FIB-SEM with skipped slices (n)?"
        )
        thickness = _ask_choice(ask, question, {"y": 1.0, "yes": 1.0, "n": 0.0, "no": 0.0})
        return replace(data, thickness=thickness)
    return data


def _ask_choice[Answer](ask: AskFunction, question: str, answers: Mapping[str, Answer]) -> Answer:
    """Repeat a question until one of the `answers` is given; the first is the default."""
    while (answer := ask(question, next(iter(answers))).strip().lower()) not in answers:
        logger.warning("please answer %s or %s", *[choice for choice in answers if len(choice) == 1])
    return answers[answer]


def _with_square_pixels(data: RawData) -> RawData:
    """Mark rectangular pixels for resampling to their shorter side."""
    z, y, x = data.whole_size
    if data.kind == "pairs" or data.has_square_pixels:
        return data
    message = "%s: pixels are %g nm high and %g nm wide; they will be resampled to %g nm"
    logger.info(message, data.typed_path, y, x, min(y, x))
    opening = replace(data.opening, reading=data.opening.reading.but(square_pixels=True))
    return replace(data, size=(min(y, x) if data.kind == "images" else z, y, x), opening=opening)


def _as_isotropic(data: RawData) -> RawData:
    """Give a nearly isotropic volume cubic voxels, so that each of its slices is a target for training."""
    is_near = 1 / NEARLY_ISOTROPIC_RATIO < data.ratio < NEARLY_ISOTROPIC_RATIO
    if not (data.kind == "volume" and data.has_square_pixels and is_near):
        return data
    spacing, pixel, _ = data.size
    message = "%s: nearly isotropic, so its slices count as %g nm apart instead of %g nm"
    logger.info(message, data.typed_path, pixel, spacing)
    opening = replace(data.opening, override=True)
    return replace(data, size=(pixel, pixel, pixel), thickness=None, opening=opening)


def _ask_size(data: RawData, ask: AskFunction) -> Size:
    """Ask for a voxel size until the answer is valid."""
    question = (
        f"{data.typed_path}: voxel size in nanometers (slice spacing, pixel height, width; such as 50,8,8)?"
    )
    while True:
        try:
            return parse_voxel_size(ask(question, ""), "voxel size")
        except ConfigError as error:
            logger.warning("%s", error)


def _gpu_count() -> int:
    """Count the GPUs of this machine that PyTorch can use."""
    listed = machine.gpu_names()
    if not listed:
        return 0
    from emdiffuse.models.devices import usable_gpus  # loads PyTorch

    usable = usable_gpus()
    if not usable:
        logger.warning("PyTorch cannot use the %s, so it is left out; `emdiffuse doctor` says why", listed[0])
    return len(usable)


def _training_device(cluster: ClusterSettings, gpus: int) -> DeviceKind:
    """Return what will train the model; the nodes of a cluster may have other processors than this one."""
    if gpus or cluster.gpu_partition:
        return "gpu"
    return "cpu" if cluster.partition else local_cpu_kind()
