"""Derive the number of workers and the requested time of jobs from the size of their work.

The sizes are rough, and are found before any data are converted. They decide how work is shared and queued,
but never affect a result: a job that runs out of time is resumed by another.

A *worker* is one of several jobs that share a stage; its wildcard "scatteritem" reads like "2-of-8". A
*helper* is a worker that converts or aligns a part of a large dataset, before one last job finishes the
store.
"""

import json
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from math import ceil, prod
from pathlib import Path
from typing import NamedTuple

from emdiffuse.config import Config, Dataset, Restoration, Sampler, Tiling, Training, layout
from emdiffuse.config.shipped import model_folder, name_or_successor
from emdiffuse.config.tasks import TASKS
from emdiffuse.decision.decision import DISTANT_FACTOR
from emdiffuse.models.description import ModelDescription, read_description
from emdiffuse.models.specs import NativeSpec
from emdiffuse.project.completion import Project
from emdiffuse.project.estimation import costs
from emdiffuse.project.estimation.costs import WorkSize
from emdiffuse.project.rules import RULES
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.files.additions import json_or_empty
from emdiffuse.runtime.journal import slices_per_task

FITTED_TILE = 768
"""Typical side of the tiles whose size is fitted to a large slice."""
GPU_SPEEDUP = 50
"""How many times faster an old GPU is assumed to be than a core."""
ASSUMED_SAMPLER_STEPS = 8
"""Assumed steps of a sampler."""
LOCAL_WORKER_SECONDS = 30
"""Least work that is worth a worker of its own on one machine."""
SLOWEST_STEP_MINUTES = 0.5
"""The time that a training job requests for each step; one that needs more requeues itself."""
TIME_SAFETY_FACTOR = 2
"""Factor by which the time that a job requests exceeds its estimate."""
MIN_MINUTES = 10
"""Shortest time that a job requests."""
MAX_MINUTES = 1440
"""Longest time that a job requests."""
ASSUMED_REMOTE_VOXELS = 10**11
"""Assumed size of a remote volume."""
MAX_OPENED_DATASETS = 50
"""Most datasets whose files are opened to find their shapes."""
MAX_UNPACKED_BYTES = 10**8
"""Size from which a compressed file is not opened for that, as it would be unpacked."""
COMPRESSED_SUFFIXES = (".gz", ".bz2", ".nrrd", ".nhdr")
"""Suffixes of files that may be compressed as a whole."""
SERIAL_RULES = (
    "import_weights",
    "patches",
    "calibrate",
    "decide",
    "plan",
    "align",
    "stitch",
    "pyramid",
    "report",
)
"""The rules whose jobs get one thread, unless they have a node to themselves."""

TYPICAL_ANISOTROPY = 6
"""The anisotropy factor for which time is requested if only the raw files state the voxel size."""

HELPER_RULES = {
    "acquire": "convert",
    "keep_every": "convert",
    "degrade": "convert",
    "displacements": "motion",
    "register": "align",
}
"""The rules whose job only finishes the work on a large dataset, and the rules of the jobs that do it."""


class Planned(NamedTuple):
    """What the plan of a restoration has found: the fraction of tiles to skip, and whether any is noisy."""

    skipped: float = 0.0
    denoises: bool = True

    @classmethod
    def read(cls, path: Path) -> Planned:
        """Read a plan; without one, all work counts."""
        plan = json_or_empty(path)
        is_clean = bool(plan) and (plan.get("denoiser") is None or plan.get("denoised") == 0)
        return cls(plan.get("skipped", 0), not is_clean)


UNPLANNED = Planned()


@dataclass(frozen=True)
class Workload:
    """The work of a run on some `datasets`.

    * sizes: the `WorkSize` of each dataset under its name, of each restoration under ``dataset/model``, of a
      model's training data under ``/model``, and of all restorations together under "".
    * limits: the largest number of workers for each rule, or 0 for the default.
    * gpu_cores: the cores of a job that restores on a GPU; 0 without a GPU.
    * unmeasured: the restorations whose input lacks slice statistics, which the job `plan` must then measure.
    * export_cores: the cores of a long export.
    * compared: the restorations for which the job `decide` must compare two models.
    * set_threads: the threads that the profile gives to some rules.
    * max_jobs: the number of workers that the profile and the cluster let restore at a time.
    * node_cores: the cores of the workers of those rules whose jobs get a whole node.
    """

    datasets: Mapping[str, Dataset]
    sizes: Mapping[str, Sequence[float]]
    limits: Mapping[str, int]
    gpu_cores: int = 0
    on_cluster: bool = True
    unmeasured: Collection[str] = ()
    export_cores: int = costs.DEFAULT_CORES
    compared: Collection[str] = ()
    set_threads: Mapping[str, int] = field(default_factory=dict)
    max_jobs: int = costs.MAX_HELPERS
    node_cores: Mapping[str, int] = field(default_factory=dict)

    def seconds(self, rule: str, wildcards: Mapping[str, str], planned: Planned = UNPLANNED) -> float:
        """Return the estimated time of a job."""
        workers = int(wildcards.get("scatteritem", "1-of-1").rpartition("-")[2])
        seconds = self._total_seconds(rule, wildcards, planned) / workers
        feeds_gpu = rule == "restore" and self.gpu_cores  # the total allows for its cores already
        if RULES[rule].is_threaded and not feeds_gpu:
            seconds /= self.set_threads.get(rule) or self.threads(rule, wildcards)
        return RULES[rule].start + seconds

    def threads(self, rule: str, wildcards: Mapping[str, str]) -> int:
        """Return the threads of a job; a short one, most of which is start-up, gets only one."""
        if rule == "restore":  # on one machine, each core has a worker of its own
            return self.gpu_cores or self.node_cores.get(rule, costs.DEFAULT_CORES if self.on_cluster else 1)
        if rule in SERIAL_RULES:
            return self.node_cores.get(rule, 1)
        seconds = self._total_seconds(rule, wildcards)
        if rule == "export_result" and seconds > self._worker_seconds:
            return self.export_cores
        return 1 if seconds < LOCAL_WORKER_SECONDS else costs.DEFAULT_CORES

    def workers(self, rule: str, wildcards: Mapping[str, str]) -> int:
        """Return how many workers share the restoration or the stitching of a volume."""
        limit = self.limits[rule] or self._default_limit(rule)
        seconds = self._total_seconds(rule, wildcards)
        if rule == "restore" and not self.gpu_cores:  # a whole node does the work of several small workers
            seconds /= ceil(self.node_cores.get(rule, 1) / costs.DEFAULT_CORES)
        workers = ceil(seconds / self._worker_seconds)
        if not self.on_cluster:  # the cores or GPUs are divided among the restorations by their size
            restored = self._size(f"{wildcards['dataset']}/{wildcards['model']}").restored
            workers = max(workers, round(limit * restored / max(self._size("").restored, 1)))
        return max(min(workers, limit), 1)

    def helpers(self, rule: str, name: str) -> int:
        """Return how many workers convert or align a dataset before one job finishes it; 0 for most."""
        dataset = self.datasets[name]
        size = self._size(name)
        if rule == "convert":
            kind = costs.conversion_kind(dataset)
            is_divisible = not dataset.pairs
            workers = self.limits[rule]
        else:
            kind = rule
            is_divisible = rule in costs.alignment_kinds(dataset) and not dataset.images
            workers = self.limits["align"]

        # A limit of 1 lets the size of the dataset decide, provided that the size is known.
        if workers == 1 and size.voxels != ASSUMED_REMOTE_VOXELS:
            workers = costs.helper_count(kind, size)
            if rule == "motion" and (slices := int(size.items)):
                # Use no more workers than there are tasks. Only the pixels per slice matter in this shape.
                depth = slices_per_task((slices, int(size.voxels) // slices, 1))
                workers = min(workers, ceil(slices / depth))
        return workers if is_divisible and workers > 1 else 0

    def _default_limit(self, rule: str) -> int:
        if not self.on_cluster:
            return costs.DEFAULT_CORES
        if rule == "restore":
            return costs.default_worker_limit(self.max_jobs, on_gpu=bool(self.gpu_cores))
        return costs.MAX_HELPERS

    @property
    def _worker_seconds(self) -> float:
        return costs.MIN_WORKER_SECONDS if self.on_cluster else LOCAL_WORKER_SECONDS

    def _size(self, name: str) -> WorkSize:
        return WorkSize(*self.sizes[name])  # a job reads it from JSON, as a plain list

    def _total_seconds(self, rule: str, wildcards: Mapping[str, str], planned: Planned = UNPLANNED) -> float:
        # The key of the job in `sizes`.
        name = f"{wildcards.get('dataset', '')}/{wildcards.get('model', '')}".removesuffix("/")
        size = self._size(name)
        if rule == "restore":
            network = size.network if planned.denoises else size.network - size.denoising
            network *= (1 - planned.skipped) / (GPU_SPEEDUP if self.gpu_cores else 1)
            return costs.restoring_seconds(size._replace(network=network), self.gpu_cores)
        return sum(costs.work_seconds(kind, size) for kind in self._kinds(rule, name))

    def _kinds(self, rule: str, name: str) -> Sequence[str]:
        """Return the kinds of work that the jobs of a rule do."""
        if rule in HELPER_RULES and self.helpers(HELPER_RULES[rule], name):
            return ["finish"]
        if rule == "convert":
            return [costs.conversion_kind(self.datasets[name])]
        if rule in ("displacements", "register", "split_pairs"):
            kinds = [rule, *costs.alignment_kinds(self.datasets[name])]
            return [kind for kind in kinds if (rule, kind) != ("displacements", "align")]
        if rule == "plan" and name in self.unmeasured:
            return [rule, "record"]
        if rule == "decide" and name in self.compared:
            return [rule, "check"]
        return [rule]


def requested_minutes(seconds: float) -> int:
    """Return the time limit of a job whose work is estimated at `seconds`."""
    return min(max(ceil(TIME_SAFETY_FACTOR * seconds / 60), MIN_MINUTES), MAX_MINUTES)


def training_minutes(training: Training) -> int:
    """Return the time limit of a training job: that of its rounds, with a margin to load and to compare."""
    rounds = sum(training.minutes or steps * SLOWEST_STEP_MINUTES for steps in training.rounds)
    return min(ceil(rounds) + 2 * MIN_MINUTES, MAX_MINUTES)


def measure_workload(
    config: Project, folder: Path, raw_paths: Callable[[str], Sequence[Path]]
) -> dict[str, object]:
    """Return the fields of a `Workload` that follow from the data; `raw_paths` lists those of a dataset."""
    raw = {
        name: _raw_size(config, name, folder, raw_paths(name))
        for name, dataset in config.datasets.items()
        if not dataset.derived
    }
    sizes = {}
    for name, dataset in config.datasets.items():
        step = dataset.keep_every.factor if dataset.keep_every else 1
        sizes[name] = WorkSize(*(count // step for count in raw[config.origin(name)]))
    for name, model in config.models.items():
        sizes[f"/{name}"] = costs.size_of_patches(
            model, sum(sizes[dataset].voxels for dataset in model.datasets)
        )

    # Add the size of each restoration, and their total.
    unmeasured = []
    rates: dict[object, tuple[float, float]] = {}
    total = 0.0
    for item in likely_restorations(config):
        name = f"{item.dataset}/{item.label}"
        model = config.models[item.model]
        task = TASKS[model.task]
        z, y, _ = config.voxel_size(item.dataset) or (TYPICAL_ANISOTROPY, 1, 1)
        slices, voxels, *_ = sizes[item.dataset]
        pixels = voxels * (config.zoom(model) or task.scale) ** 2
        factor = z / y if task.volumetric else 1
        key = (item.model, item.denoiser, item.sampler.canonical(), z / y)
        if key not in rates:
            model_rate = _model_seconds(config, item.model, item.sampler, factor)
            rates[key] = (
                model_rate,
                _denoiser_seconds(config, item) + _neighbour_seconds(config, item, z / y),
            )
        model_seconds, denoising = (pixels * _tile_overlap(item.tiling) * rate for rate in rates[key])
        network = model_seconds + denoising
        sizes[name] = WorkSize(slices, voxels, pixels * factor, network, denoising if task.volumetric else 0)
        sizes[item.dataset] = WorkSize(slices, voxels, pixels * factor)  # its baselines are as large
        total += pixels * factor
        if task.volumetric and _lacks_record(item, folder):
            unmeasured.append(name)
    sizes[""] = WorkSize(len(config.restorations), restored=total)
    compared = [item.key for item in config.restorations if config.compares_models(item)]
    return {"sizes": sizes, "unmeasured": unmeasured, "compared": compared}


def likely_restorations(project: Project) -> Iterator[Restoration]:
    """Yield the restorations, with `neighbours` wherever their work is likely to include these."""
    for item in project.restorations:
        z, y, _ = project.voxel_size(item.dataset) or (TYPICAL_ANISOTROPY, 1, 1)
        is_open = project.is_decided(item) and item.sampler.neighbours is None
        denoises = item.denoiser or project.models[item.model].task == "emdiffuse-n"
        is_likely = is_open and denoises and project.has_slices(item.dataset) and z / y < DISTANT_FACTOR
        yield item.but(sampler=item.sampler.but(neighbours=True)) if is_likely else item


def _lacks_record(item: Restoration, folder: Path) -> bool:
    """Return whether the input of a restoration lacks the statistics of its slices, as earlier stores do."""
    stores = (
        path(folder / layout.RESULTS, item.dataset)
        for path in (layout.acquired_store, layout.registered_store)
    )
    return any(
        (store / "0").exists() and not (store / "0" / layout.STATISTICS_FOLDER).exists() for store in stores
    )


def _raw_size(config: Config, name: str, folder: Path, paths: Sequence[Path]) -> tuple[int, int]:
    """Return the slices (0 if unknown) and voxels of a raw dataset: from its store, header or file sizes."""
    with suppress(OSError, ValueError, KeyError):
        metadata = layout.acquired_store(folder / layout.RESULTS, name) / "0" / "zarr.json"
        shape = json.loads(metadata.read_bytes())["shape"]
        return shape[0], prod(shape)
    if not paths:
        return 0, ASSUMED_REMOTE_VOXELS
    dataset = config.datasets[name]
    size = sum(path.stat().st_size for path in paths)
    is_quick = len(paths) == 1 and (
        size < MAX_UNPACKED_BYTES or paths[0].suffix.lower() not in COMPRESSED_SUFFIXES
    )
    is_worth_opening = is_quick and len(config.datasets) <= MAX_OPENED_DATASETS
    if dataset.source and (paths[0].is_dir() or is_worth_opening):
        from emdiffuse.readers import open_source
        from emdiffuse.runtime.progress import silence_logging

        # its job reports what is wrong with a file
        with (
            suppress(EmdiffuseError, OSError),
            silence_logging(),
        ):
            shape = open_source(
                dataset.source, repair=True, reading=dataset.reading, images=bool(dataset.images)
            ).shape
            return shape[0], prod(shape)
    # Assume one slice per file, and one byte per voxel.
    return len(paths) if len(paths) > 1 else 0, size


def _tile_overlap(tiling: Tiling) -> float:
    """Return how often the networks see a pixel of a large slice, as their tiles overlap."""
    side = max(tiling.tile, FITTED_TILE) if tiling.fit else tiling.tile
    return (side / (side - 2 * tiling.halo - tiling.blend)) ** 2


def known_description(config: Config, name: str) -> ModelDescription | None:
    """Return the description of a model's weights, or else of those that it is fine-tuned from, if any."""
    start = config.models[config.lineage(name)[-1]]
    if weights := config.models[name].weights or start.weights or start.training.init_from:
        with suppress(EmdiffuseError):  # a published checkpoint has no description
            return read_description(model_folder(name_or_successor(weights)))
    return None


def _denoiser_seconds(config: Config, item: Restoration) -> float:
    """Return the time per pixel of the denoiser before the gaps: the named one, or else the model's own."""
    if item.denoiser:
        return _model_seconds(config, item.denoiser, Sampler(), 1)
    description = known_description(config, item.model)
    if not (description and description.corrects_slices) or item.sampler.denoise_first is False:
        return 0.0
    return costs.network_seconds(read_description(model_folder("emdiffuse-n")).network)


def _neighbour_seconds(config: Config, item: Restoration, anisotropy: float) -> float:
    """Return the time per pixel that the adjacent slices add to denoising, or save."""
    name = item.denoiser or item.model
    if not item.sampler.neighbours or config.models[name].volumetric:
        return 0.0
    alone = _model_seconds(config, name, Sampler(), 1)
    description = known_description(config, name)
    if not (config.models[name].weights and description and description.student):
        return (costs.FUSION_COST - 1) * alone
    # Between distant slices, the student may fall back on the denoiser.
    return (costs.STUDENT_COST - 1) * alone if anisotropy < DISTANT_FACTOR else 0.0


def _model_seconds(config: Config, name: str, sampler: Sampler, slices: float) -> float:
    """Return the time that a model takes per pixel of one image, or of one gap of `slices`."""
    model = config.models[name]
    description = known_description(config, name)
    if description and model.weights:
        # A network that does not give the mean directly is evaluated for each slice.
        evaluations = description.calls(sampler) * (1 if description.native else slices)
        return evaluations * costs.network_seconds(description.network)

    # Estimate the rest from the settings. A native network gives the posterior mean in one evaluation, and
    # needs more only if the sampler draws samples.
    calls = (sampler.steps or ASSUMED_SAMPLER_STEPS) * sampler.samples
    settings = model.network
    if model.weights or settings.architecture != "native":
        return calls * slices * costs.PUBLISHED_NETWORK_SECONDS
    sizes = settings.model_dump(
        include={"channels", "multipliers", "blocks", "detail_channels"}, exclude_none=True
    )
    network = description.network if description else NativeSpec.model_construct(**sizes)
    return (1 + calls * sampler.draws) * costs.network_seconds(network)
