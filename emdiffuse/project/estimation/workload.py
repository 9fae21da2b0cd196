"""The work of a project's jobs, and the workers, threads and time that follow from it.

Both the requests of jobs and `emdiffuse estimate` read it. The sizes are rough, and are found before any data
are converted. They never affect a result: a job that runs out of time is resumed by another.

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
from typing import Any, NamedTuple

from emdiffuse.config import Config, Dataset, Model, Restoration, Sampler, Training, layout
from emdiffuse.config.shipped import model_folder, name_or_successor
from emdiffuse.config.tasks import TASKS
from emdiffuse.costs import rates, work
from emdiffuse.costs.work import Speed, WorkSize
from emdiffuse.decision.decision import DISTANT_FACTOR
from emdiffuse.models.description import ModelDescription, read_description
from emdiffuse.models.specs import NativeSpec, NetworkSpec, UnetSpec
from emdiffuse.project.completion import Project
from emdiffuse.project.rules import PARENT_RULES, RULES
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.files.records import json_or_empty
from emdiffuse.runtime.journal import slices_per_task

DEFAULT_CORES = 2
"""Cores that every node has. SLURM never starts a job that requests more than its nodes have."""
MAX_EXPORT_THREADS = 8
"""Most cores that an export uses; see `writers.bands`, which is slow to import."""
MAX_HELPERS = 100
"""Default limit on the number of jobs that convert, align or stitch."""
MAX_GPU_WORKERS = 8
"""Default limit on the number of workers that restore a volume on GPUs, of which a site has few."""
DEFAULT_LIMITS = {"convert": 1, "align": 1, "restore": 0, "stitch": 0}
"""The numbers that `set-scatter` overrides. For `restore` and `stitch` it is the largest number of workers,
and 0 leaves it to the work. For `convert` and `align` it is the exact one, and 1 leaves it to the work."""
MIN_WORKER_SECONDS = 600
"""Least work that is worth a job of its own on a cluster."""
BLOCK_OVERLAP = 1.4
"""Typical ratio of the side of a training block to the distance between two blocks."""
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
    * export_cores: the cores of a long export.
    * compared: the restorations for which the job `decide` must compare two models.
    * cores: the threads of those rules for which the profile, or the size of their nodes, sets them.
    * max_jobs: the number of workers that the profile and the cluster let restore at a time.
    * batches: whether the times allow for jobs that share a process; requests do not count on that.
    * speed: that of the machine for which times are given; workers and threads do not depend on it.
    """

    datasets: Mapping[str, Dataset]
    sizes: Mapping[str, Sequence[float]]
    limits: Mapping[str, int]
    gpu_cores: int = 0
    on_cluster: bool = True
    export_cores: int = DEFAULT_CORES
    compared: Collection[str] = ()
    cores: Mapping[str, int] = field(default_factory=dict)
    max_jobs: int = MAX_HELPERS
    batches: bool = False
    speed: Speed = work.REFERENCE_SPEED

    def seconds(self, rule: str, wildcards: Mapping[str, str], planned: Planned = UNPLANNED) -> float:
        """Return the estimated time of a job."""
        seconds = self._total_seconds(rule, wildcards, planned, self.speed) / worker_count(wildcards)
        return self.start_seconds(rule, wildcards) + seconds / self.busy_threads(rule, wildcards)

    def start_seconds(self, rule: str, wildcards: Mapping[str, str]) -> float:
        """Return the time that a job needs before its work begins."""
        is_batched = self.batches and may_share_process(rule, wildcards)
        return self.speed.host * RULES[rule].start * (rates.BATCHED_START_COST if is_batched else 1)

    def busy_threads(self, rule: str, wildcards: Mapping[str, str]) -> int:
        """Return the threads that share the time of a job; the time of a GPU allows for its cores already."""
        if not RULES[rule].is_threaded or (rule == "restore" and self.gpu_cores):
            return 1
        return self.threads(rule, wildcards)

    def threads(self, rule: str, wildcards: Mapping[str, str]) -> int:
        """Return the threads of a job; a short one, most of which is start-up, gets only one."""
        if rule in self.cores or not RULES[rule].is_threaded:
            return self.cores.get(rule, 1)
        if rule == "restore":  # on one machine, each core has a worker of its own
            return self.gpu_cores or (DEFAULT_CORES if self.on_cluster else 1)
        seconds = self._total_seconds(rule, wildcards)
        if rule == "export_result" and seconds > self._worker_seconds:
            return self.export_cores
        return 1 if seconds < LOCAL_WORKER_SECONDS else DEFAULT_CORES

    def shares(self, rule: str, wildcards: Mapping[str, str]) -> list[str]:
        """Return the shares of the workers that precede a job, such as "1-of-4"; "" stands for all work."""
        if rule in ("restore", "stitch"):
            workers = self.workers(rule, wildcards)
        elif rule != "convert" and not self.helpers("align", wildcards["dataset"]):
            workers = 0
        elif rule == "displacements":
            return [""]
        else:
            workers = self.helpers(rule, wildcards["dataset"])
        return [f"{number}-of-{workers}" for number in range(1, workers + 1)]

    def workers(self, rule: str, wildcards: Mapping[str, str]) -> int:
        """Return how many workers share the restoration or the stitching of a volume."""
        limit = self.limit(rule)
        seconds = self._total_seconds(rule, wildcards)
        if rule == "restore" and not self.gpu_cores:  # a whole node does the work of several small workers
            seconds /= ceil(self.cores.get(rule, 1) / DEFAULT_CORES)
        workers = ceil(seconds / self._worker_seconds)
        if not self.on_cluster:  # the cores or GPUs are divided among the restorations by their size
            restored = self.size(f"{wildcards['dataset']}/{wildcards['model']}").restored
            workers = max(workers, round(limit * restored / max(self.size("").restored, 1)))
        return max(min(workers, limit), 1)

    def helpers(self, rule: str, name: str) -> int:
        """Return how many workers convert or align a dataset before one job finishes it; 0 for most."""
        dataset = self.datasets[name]
        size = self.size(name)
        if rule == "convert":
            kind = conversion_kind(dataset)
            is_divisible = not dataset.pairs
            workers = self.limits[rule]
        else:
            kind = rule
            is_divisible = rule in alignment_kinds(dataset) and not dataset.images
            workers = self.limits["align"]

        # A limit of 1 lets the size of the dataset decide, provided that the size is known.
        if workers == 1 and size.voxels != ASSUMED_REMOTE_VOXELS:
            workers = min(ceil(work.work_seconds(kind, size) / MIN_WORKER_SECONDS), MAX_HELPERS)
            if rule == "motion" and (slices := int(size.items)):
                # Use no more workers than there are tasks. Only the pixels per slice matter in this shape.
                depth = slices_per_task((slices, int(size.voxels) // slices, 1))
                workers = min(workers, ceil(slices / depth))
        return workers if is_divisible and workers > 1 else 0

    def limit(self, rule: str) -> int:
        """Return the most workers that share the restoration or the stitching of a volume."""
        if self.limits[rule] or not self.on_cluster:
            return self.limits[rule] or DEFAULT_CORES
        if rule == "restore":
            return min(self.max_jobs, MAX_GPU_WORKERS) if self.gpu_cores else self.max_jobs
        return MAX_HELPERS

    @property
    def _worker_seconds(self) -> float:
        return MIN_WORKER_SECONDS if self.on_cluster else LOCAL_WORKER_SECONDS

    def size(self, name: str) -> WorkSize:
        """Return one of the `sizes`, which a job reads from JSON as a plain list."""
        return WorkSize(*self.sizes[name])

    def _total_seconds(
        self,
        rule: str,
        wildcards: Mapping[str, str],
        planned: Planned = UNPLANNED,
        speed: Speed = work.REFERENCE_SPEED,
    ) -> float:
        # The key of the job in `sizes`.
        name = f"{wildcards.get('dataset', '')}/{wildcards.get('model', '')}".removesuffix("/")
        size = self.size(name)
        if rule == "restore":
            network = size.network if planned.denoises else size.network - size.denoising
            size = size._replace(network=network * (1 - planned.skipped))
            return work.restoring_seconds(size, self.gpu_cores, speed)
        seconds = speed.host * sum(work.work_seconds(kind, size) for kind in self._kinds(rule, name))
        return seconds + speed.network * size.network if rule == "patches" else seconds

    def _kinds(self, rule: str, name: str) -> Sequence[str]:
        """Return the kinds of work that the jobs of a rule do."""
        if rule in HELPER_RULES and self.helpers(HELPER_RULES[rule], name):
            return ["finish"]
        if rule == "convert":
            return [conversion_kind(self.datasets[name])]
        if rule in ("displacements", "register", "split_pairs"):
            kinds = [rule, *alignment_kinds(self.datasets[name])]
            return [kind for kind in kinds if (rule, kind) != ("displacements", "align")]
        if rule == "export_result" and "align" in alignment_kinds(self.datasets[name.partition("/")[0]]):
            return [rule, "measured_slices"]
        if rule == "decide" and name in self.compared:
            return [rule, "check"]
        return [rule]


def worker_count(wildcards: Mapping[str, str]) -> int:
    """Return among how many workers the work of a job is divided."""
    return int(wildcards.get("scatteritem", "1-of-1").rpartition("-")[2])


def may_share_process(rule: str, wildcards: Mapping[str, str]) -> bool:
    """Return whether a job may run in a batch, if it is short."""
    return rule != "train" and rule not in PARENT_RULES and worker_count(wildcards) == 1


def conversion_kind(dataset: Dataset) -> str:
    """Return the kind of work that makes the store of a dataset."""
    if dataset.keep_every:
        return "keep_every"
    return "degrade" if dataset.degrade else "acquire"


def alignment_kinds(dataset: Dataset) -> tuple[str, ...]:
    """Return the kinds of work that register a dataset, if its slices turn out to be displaced."""
    if dataset.holds_pairs:
        return ("flow",) if dataset.pairs else ()
    if dataset.alignment.method in ("auto", "check"):
        return () if dataset.images else ("check_alignment",)
    return ("align",) if dataset.alignment.transforms else ("motion", "align")


def requested_minutes(seconds: float) -> int:
    """Return the time limit of a job whose work is estimated at `seconds`."""
    return min(max(ceil(TIME_SAFETY_FACTOR * seconds / 60), MIN_MINUTES), MAX_MINUTES)


def training_minutes(training: Training) -> int:
    """Return the time limit of a training job: that of its rounds, with a margin to load and to compare."""
    rounds = sum(training.minutes or steps * SLOWEST_STEP_MINUTES for steps in training.rounds)
    return min(ceil(rounds) + 2 * MIN_MINUTES, MAX_MINUTES)


def measure_workload(
    config: Project, folder: Path, raw_paths: Callable[[str], Sequence[Path]]
) -> dict[str, Any]:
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
    return count_work(config, sizes)


def count_work(config: Project, datasets: Mapping[str, WorkSize]) -> dict[str, Any]:
    """Return the fields of a `Workload` that follow from the sizes of the `datasets`."""
    sizes = dict(datasets)
    for name, model in config.models.items():
        sizes[f"/{name}"] = size_of_patches(model, sum(sizes[dataset].voxels for dataset in model.datasets))

    # Add the size of each restoration, and their total.
    per_pixel: dict[object, tuple[float, float]] = {}
    for item in likely_restorations(config):
        model = config.models[item.model]
        z, y, _ = config.voxel_size(item.dataset) or (TYPICAL_ANISOTROPY, 1, 1)
        factor = z / y if model.volumetric else 1
        key = (item.model, item.denoiser, item.sampler.canonical(), z / y)
        if key not in per_pixel:
            per_pixel[key] = _seconds_per_pixel(config, item, z / y)
        scale = config.zoom(model) or TASKS[model.task].scale
        size = work.restoration_size(sizes[item.dataset], item.tiling, scale, factor, *per_pixel[key])
        sizes[item.key] = size
        sizes[item.dataset] = WorkSize(*size[:3])  # its baselines are as large
    total = sum(sizes[item.key].restored for item in config.restorations)
    sizes[""] = WorkSize(len(config.restorations), restored=total)
    compared = [item.key for item in config.restorations if config.compares_models(item)]
    return {"sizes": sizes, "compared": compared}


def size_of_patches(model: Model, voxels: float) -> WorkSize:
    """Return the size of the work of cutting a model's training data, which have this many `voxels`.

    The data are stored as overlapping *blocks*, from which training draws patches; `items` counts them in
    patches. With `restored_planes`, a network must first restore the blocks, which adds `network` time.
    """
    settings = model.patches
    copies = BLOCK_OVERLAP**2  # how often a voxel is stored, as blocks overlap along y and x
    if model.volumetric:
        # Blocks also overlap along z, and each kind of gap and each factor has blocks of its own. A patch
        # has factor + 3 slices: the factor - 1 missing ones, and the four real ones around them.
        kinds = 2 * max(model.factors) if model.task == "vemdiffuse-a" else len(settings.axes)
        copies *= BLOCK_OVERLAP * kinds * len(model.factors) / (max(model.factors) + 3)
    patches = min(ceil(copies * voxels / settings.size**2), settings.limit)
    if not settings.restored_planes:
        return WorkSize(patches, voxels)

    from emdiffuse.patches import gaps, lateral  # slow to import

    validation_blocks = lateral.VALIDATION_BLOCKS * len(model.datasets)
    blocks = ceil(settings.limit / lateral.PATCHES_PER_BLOCK) + validation_blocks
    pixels = min(blocks * gaps.MAX_BLOCK_SIDE**3 / max(model.factors), voxels)
    denoiser = read_description(model_folder("emdiffuse-n"))
    return WorkSize(patches, voxels, network=pixels * work.network_seconds(denoiser.network))


def likely_restorations(project: Project) -> Iterator[Restoration]:
    """Yield the restorations, with `neighbours` wherever their work is likely to include these."""
    for item in project.restorations:
        z, y, _ = project.voxel_size(item.dataset) or (TYPICAL_ANISOTROPY, 1, 1)
        is_open = project.is_decided(item) and item.sampler.neighbours is None
        denoises = item.denoiser or project.models[item.model].task == "emdiffuse-n"
        is_likely = is_open and denoises and project.has_slices(item.dataset) and z / y < DISTANT_FACTOR
        yield item.but(sampler=item.sampler.but(neighbours=True)) if is_likely else item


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


def known_description(config: Config, name: str) -> ModelDescription | None:
    """Return the description of a model's weights, or else of those that it is fine-tuned from, if any."""
    start = config.models[config.lineage(name)[-1]]
    if weights := config.models[name].weights or start.weights or start.training.init_from:
        with suppress(EmdiffuseError):  # a published checkpoint has no description
            return read_description(model_folder(name_or_successor(weights)))
    return None


def expected_network(config: Config, name: str) -> NetworkSpec:
    """Return a model's network, that of its start, or else one that has the sizes in its settings."""
    model = config.models[name]
    if description := known_description(config, name):
        return description.network
    if model.weights or model.network.architecture != "native":
        return UnetSpec(in_channels=TASKS[model.task].published_channels, slice_index=model.volumetric)
    keys = {"channels", "multipliers", "blocks", "detail_channels"}
    return NativeSpec.model_construct(**model.network.model_dump(include=keys, exclude_none=True))


def _seconds_per_pixel(config: Config, item: Restoration, anisotropy: float) -> tuple[float, float]:
    """Return the time per pixel of the model of a restoration, and that of the denoiser before it."""
    is_volumetric = config.models[item.model].volumetric
    model = _model_seconds(config, item.model, item.sampler, anisotropy if is_volumetric else 1)
    description = known_description(config, item.model)
    denoiser = 0.0
    if item.denoiser:
        denoiser = _model_seconds(config, item.denoiser, Sampler(), 1)
    elif description and description.corrects_slices and item.sampler.denoise_first is not False:
        denoiser = work.network_seconds(read_description(model_folder("emdiffuse-n")).network)

    name = item.denoiser or item.model
    if not item.sampler.neighbours or config.models[name].volumetric:
        return model, denoiser
    description = known_description(config, name) if config.models[name].weights else None
    cost = work.neighbour_cost(bool(description and description.student), anisotropy)
    return (model, cost * denoiser) if item.denoiser else (cost * model, denoiser)


def _model_seconds(config: Config, name: str, sampler: Sampler, factor: float) -> float:
    """Return the time of a model per pixel. Without a description, its evaluations are assumed."""
    description = known_description(config, name)
    if description and config.models[name].weights:
        return work.model_seconds(description, sampler, factor)
    network = expected_network(config, name)
    calls = (sampler.steps or ASSUMED_SAMPLER_STEPS) * sampler.samples
    evaluations = 1 + calls * sampler.draws if isinstance(network, NativeSpec) else calls * factor
    return evaluations * work.network_seconds(network)
