"""Derive the number of workers and the requested time of jobs from the size of their work.

The estimates are rough, and are made before any data are converted. They decide how work is shared and
queued, never a result; a job that needs more time than it was given continues in another.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from math import ceil, prod
from pathlib import Path

from emdiffuse.config import Config, Dataset, Restoration, Training, layout
from emdiffuse.config.shipped import model_folder
from emdiffuse.config.tasks import TASKS
from emdiffuse.project.rules import CHECKING, FINISHING, MEASURING, RULES
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.journal import slices_per_task

SLOWER_NODE = 3
"""How many times slower than in `RULES` the nodes and the file system of a cluster are assumed to be."""
FLOW_SECONDS = 1e-5
"""Time to register a pixel of an image pair or a slice by optical flow."""
NETWORK_SECONDS = 3e-6
"""Time of one network evaluation per restored voxel on one core, including the overlap of tiles."""
PUBLISHED_COST, GPU_SPEEDUP = 20, 20
"""How many times slower a published network is assumed to be, and how many times faster a GPU."""
MAX_GPU_THREADS = 8
"""Threads that keep a fast GPU supplied with tiles; see the `gpu_wait` benchmark."""
START_SECONDS, CHECK_SECONDS = 5, 600
"""Time that any command takes, and the longest that a check spends in the network."""
CLUSTER_WORKER_SECONDS, LOCAL_WORKER_SECONDS = 600, 30
"""Least work that is worth a worker of its own, on a cluster and on one machine."""
SLOWEST_STEP_MINUTES = 0.5
"""The time that a training job requests for each step; one that needs more requeues itself."""
MAX_HELPERS = 100
"""Most workers that convert or align a dataset, unless `set-scatter` asks for more."""
MARGIN, MIN_MINUTES, MAX_MINUTES = 3, 10, 1440
"""A job requests `MARGIN` times its estimate plus `MIN_MINUTES`, but at most `MAX_MINUTES`."""
UNKNOWN_VOXELS = 10**11
"""Assumed size of a remote volume."""
UNKNOWN_FACTOR = 6
"""Assumed anisotropy if only the raw files state the voxel size."""
NO_MOVES = ("auto", "check")
"""The methods of alignment that only check a volume."""
FEW_DATASETS = 50
"""Most datasets whose files are opened to find their shapes."""
SMALL_BYTES = 10**8
"""Size from which a compressed file is not opened for that, as it would be unpacked."""
PACKED = (".gz", ".bz2", ".nrrd", ".nhdr")
"""Suffixes of files that may be compressed as a whole."""


@dataclass(frozen=True)
class Workload:
    """The size of a run's work.

    `voxels` has the size of each dataset, of each restored volume under ``dataset/model``, of a model's
    training data under ``/model``, and of all restored volumes under an empty name. `network_seconds` is the
    time that each restoration spends in the network on one core, and `limits` the most workers by rule.
    `slices` has the number of slices of the datasets for which it is known, and `unmeasured` the voxels of
    each input of a restoration that has no record.
    """

    voxels: dict[str, int]
    network_seconds: dict[str, float]
    with_flow: list[str]
    limits: dict[str, int]
    gpu: bool
    on_cluster: bool
    slices: dict[str, int] = field(default_factory=dict)
    unmeasured: dict[str, int] = field(default_factory=dict)

    def seconds(self, rule: str, wildcards: Mapping[str, str], skipped: float = 0.0) -> float:
        """Return the estimated time of a job; a restoration's plan has `skipped` a share of its tiles."""
        workers = int(wildcards.get("scatteritem", "1-of-1").rpartition("-")[2])
        return START_SECONDS + self._total_seconds(rule, wildcards, skipped) / workers

    def threads(self, rule: str, wildcards: Mapping[str, str]) -> int:
        """Return one thread for a short job, most of which is start-up, and two for a longer one.

        Two is the most that every node has; SLURM never starts a job that requests more than that.
        """
        return 1 if self._total_seconds(rule, wildcards) < LOCAL_WORKER_SECONDS else 2

    def workers(self, rule: str, wildcards: Mapping[str, str]) -> int:
        """Return how many workers share the restoration or the stitching of a volume."""
        least = CLUSTER_WORKER_SECONDS if self.on_cluster else LOCAL_WORKER_SECONDS
        workers = ceil(self._total_seconds(rule, wildcards) / least)
        if not self.on_cluster:  # cores and GPUs that no other restoration needs would stay idle
            workers = max(workers, ceil(self.limits[rule] / len(self.network_seconds)))
        return max(min(workers, self.limits[rule]), 1)

    def helpers(self, rule: str, name: str, dataset: Dataset) -> int:
        """Return how many workers convert or align a dataset before one job finishes it; 0 for most."""
        if rule == "convert":
            divisible = dataset.pairs is None
        else:
            moves = dataset.alignment.method not in NO_MOVES
            divisible = moves and not (dataset.holds_pairs or dataset.images)
            divisible &= rule == "align" or dataset.alignment.transforms is None
        workers = self.limits["convert" if rule == "convert" else "align"]
        if workers == 1 and self.voxels[name] != UNKNOWN_VOXELS:
            workers = helper_count(
                "degrade" if rule == "convert" and dataset.degrade else rule, self.voxels[name]
            )
            if rule == "motion" and (slices := self.slices.get(name)):
                workers = min(
                    workers, ceil(slices / slices_per_task((slices, self.voxels[name] // slices, 1)))
                )
        return workers if divisible and workers > 1 else 0

    def finishing_seconds(self, rule: str, name: str, dataset: Dataset) -> float | None:
        """Return the time of a job that only completes the work of helpers, or has no slices to move."""
        alignment = dataset.alignment
        is_stack = name not in self.with_flow
        finishes = {
            **dict.fromkeys(("acquire", "keep_every", "degrade"), self.helpers("convert", name, dataset)),
            "displacements": self.helpers("motion", name, dataset) or alignment.transforms,
            "register": is_stack and (self.helpers("align", name, dataset) or alignment.method in NO_MOVES),
        }
        seconds = FINISHING.of_voxels(self.voxels[name])
        if rule == "register" and alignment.method in NO_MOVES:
            seconds = max(seconds, CHECKING.of_voxels(self.voxels[name]))
        return START_SECONDS + SLOWER_NODE * seconds if finishes.get(rule) else None

    def _total_seconds(self, rule: str, wildcards: Mapping[str, str], skipped: float = 0.0) -> float:
        name = f"{wildcards.get('dataset', '')}/{wildcards.get('model', '')}".removesuffix("/")
        seconds = _voxel_seconds(rule, self.voxels[name])
        if rule == "restore":
            seconds += (1 - skipped) * self.network_seconds[name] / (GPU_SPEEDUP if self.gpu else 1)
        elif rule == "plan":
            seconds += SLOWER_NODE * MEASURING.of_voxels(self.unmeasured.get(name, 0))
        elif rule == "check":
            seconds += min(5 * self.network_seconds[name], CHECK_SECONDS)
        elif rule in ("register", "split_pairs") and name in self.with_flow:
            seconds += self.voxels[name] * FLOW_SECONDS
        return seconds


def helper_count(rule: str, voxels: int) -> int:
    """Return the number of jobs among which a rule's work on a dataset is shared by default."""
    return min(ceil(_voxel_seconds(rule, voxels) / CLUSTER_WORKER_SECONDS), MAX_HELPERS)


def _voxel_seconds(rule: str, voxels: int) -> float:
    return SLOWER_NODE * RULES[rule].rate.of_voxels(voxels)


def requested_minutes(seconds: float) -> int:
    """Return the time limit of a job whose work is estimated at `seconds`."""
    return min(MIN_MINUTES + ceil(MARGIN * seconds / 60), MAX_MINUTES)


def training_minutes(training: Training) -> int:
    """Return the time limit of a training job: that of its rounds, with a margin to load and to compare."""
    rounds = sum(training.minutes or steps * SLOWEST_STEP_MINUTES for steps in training.rounds)
    return min(ceil(rounds) + 2 * MIN_MINUTES, MAX_MINUTES)


def measure(
    config: Config, folder: Path, raw_paths: Callable[[str], Sequence[Path]]
) -> dict[str, dict[str, int] | dict[str, float] | list[str]]:
    """Return the fields of a `Workload` that follow from the data; `raw_paths` lists those of a dataset."""
    raw = {
        name: _raw_size(config, name, folder, raw_paths(name))
        for name, dataset in config.datasets.items()
        if not dataset.derived
    }
    voxels = {}
    slices = {}
    network_seconds = {}
    unmeasured = {}
    for name, dataset in config.datasets.items():
        factor = dataset.keep_every.factor if dataset.keep_every else 1
        slices[name], voxels[name] = (count // factor for count in raw[config.origin(name)])
    costs: dict[object, float] = {}
    for item in config.restorations:
        name = f"{item.dataset}/{item.label}"
        task = TASKS[config.models[item.model].task]
        z, y, _ = config.voxel_size(item.dataset) or (UNKNOWN_FACTOR, 1, 1)
        scale = config.zoom(config.models[item.model]) or task.scale
        voxels[name] = int(voxels[item.dataset] * (z / y if task.volumetric else scale**2))
        if task.volumetric and _lacks_record(config, item, folder):
            unmeasured[name] = voxels[item.dataset]
        key = (item.model, item.sampler.canonical())
        costs[key] = costs.get(key) or _network_cost(config, item)
        network_seconds[name] = voxels[name] * costs[key] * NETWORK_SECONDS
    voxels[""] = sum(voxels[name] for name in network_seconds)
    voxels |= {f"/{name}": sum(map(voxels.__getitem__, m.datasets)) for name, m in config.models.items()}
    with_flow = [name for name, dataset in config.datasets.items() if dataset.pairs is not None]
    return {
        "voxels": voxels,
        "network_seconds": network_seconds,
        "with_flow": with_flow,
        "slices": slices,
        "unmeasured": unmeasured,
    }


def _lacks_record(config: Config, item: Restoration, folder: Path) -> bool:
    """Return whether the input of a restoration comes from an earlier version, or from no measuring job."""
    if item.real_slices:
        return True
    stores = (path(folder / layout.RESULTS, item.dataset) for path in (layout.acquired, layout.registered))
    return any((store / "0").exists() and not (store / "0" / layout.RECORD).exists() for store in stores)


def _raw_size(config: Config, name: str, folder: Path, paths: Sequence[Path]) -> tuple[int, int]:
    """Return the slices (0 if unknown) and voxels of a raw dataset: from its store, header or file sizes."""
    with suppress(OSError, ValueError, KeyError):
        metadata = layout.acquired(folder / layout.RESULTS, name) / "0" / "zarr.json"
        shape = json.loads(metadata.read_bytes())["shape"]
        return shape[0], prod(shape)
    if not paths:
        return 0, UNKNOWN_VOXELS
    dataset = config.datasets[name]
    size = sum(path.stat().st_size for path in paths)
    is_quick = len(paths) == 1 and (size < SMALL_BYTES or paths[0].suffix.lower() not in PACKED)
    is_worth_opening = is_quick and len(config.datasets) <= FEW_DATASETS
    if dataset.source and (paths[0].is_dir() or is_worth_opening):
        from emdiffuse.readers import open_source
        from emdiffuse.runtime.progress import silenced

        with suppress(EmdiffuseError, OSError), silenced():  # its job reports what is wrong with a file
            shape = open_source(dataset.source, True, dataset.reading, dataset.images).shape
            return shape[0], prod(shape)
    return len(paths) if len(paths) > 1 else 0, size


def _network_cost(config: Config, item: Restoration) -> float:
    """Return the number of network evaluations per voxel, weighted by the size of the network."""
    from emdiffuse.models.description import read_description

    weights = config.models[item.model].weights
    sampler = item.sampler
    if weights is None:
        native = config.models[item.model].network.architecture == "native"
        return 1 + (sampler.steps or 8) * sampler.samples * (sampler.draws or not native)
    try:
        description = read_description(model_folder(weights))
        return max(description.calls(sampler), 1) * (1 if description.native else PUBLISHED_COST)
    except EmdiffuseError:  # a published checkpoint
        return (sampler.steps or 1000) * sampler.samples * PUBLISHED_COST
