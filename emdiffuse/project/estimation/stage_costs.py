"""The time and the disk space of each stage of a run, from the model of costs and from trials.

A *stage* is a rule of the workflow. *Trials* are short measurements on this machine (`speed`). *Modelled*
times are predictions for an A100 GPU, made on a machine that has none. Times are seconds, and sizes are
bytes.
"""

from collections import defaultdict
from collections.abc import Iterator
from math import ceil, inf
from pathlib import Path
from typing import NamedTuple

from emdiffuse.config.shipped import SHIPPED_TASKS, model_folder, name_or_successor
from emdiffuse.core.slice_grid import CONDITION_OFFSETS
from emdiffuse.core.tiles import tiles_in_box
from emdiffuse.models.networks.build import build_network
from emdiffuse.project.estimation import costs
from emdiffuse.project.estimation.capacity import Capacity
from emdiffuse.project.estimation.costs import WorkSize, work_seconds
from emdiffuse.project.estimation.estimate import Estimate, RestorationCost
from emdiffuse.project.estimation.speed import SpeedTrials
from emdiffuse.project.estimation.workload import LOCAL_WORKER_SECONDS
from emdiffuse.project.jobs.listing import list_jobs
from emdiffuse.project.rules import RULES
from emdiffuse.restoration.planning.footprint import max_held_voxels
from emdiffuse.restoration.running.regions import CHECKPOINT_SECONDS
from emdiffuse.runtime.machine import available_cores
from emdiffuse.stores.array import SHARD_SHAPE
from emdiffuse.writers import VolumeFormat

REPORT_BYTES = 12e6
"""Assumed size of the report."""
COMPARISON_SECONDS = 150
"""Time to compare a fine-tuned model with its start, on the reference machine."""
TRAINING_THREADS = 8
"""Maximum number of threads that speed up training."""
THREADED_STAGES = ("train", "export_result")
"""The stages whose work is shared by the threads of one job."""
SAVED_WEIGHT_COPIES = 6
"""Copies of the weights on disk: the network, its average, two moments of Adam, the best state, the model."""
FLOAT_COMPRESSION = 0.85
"""Compressed size of computed floats, as a fraction."""
TEMPORARY_FILE_FRACTION = 0.1
"""Size of the temporary files of workers, as a fraction of their result."""
SEAM_BYTES_PER_VOXEL = 0.3
"""Bytes per voxel that seams add to a stored tile."""


class StageWork(NamedTuple):
    """One stage's work for one dataset, model or restoration.

    * cpu, gpu: seconds on the cores and on a GPU; that is the modelled one if only the cluster has GPUs.
    * max_workers: largest number of workers that can share it.
    * bytes: what it adds to the disk.
    * modelled: seconds on a modelled GPU.
    """

    stage: str
    cpu: float
    max_workers: int = 1
    bytes: float = 0.0
    gpu: float = 0.0
    modelled: float = 0.0


class StageCost(NamedTuple):
    """The seconds that a stage takes, the bytes that it adds to the disk, and its time on a modelled GPU."""

    cpu: float
    gpu: float
    wall: float
    bytes: float
    modelled: float


def stage_costs(estimate: Estimate, trials: SpeedTrials, capacity: Capacity) -> dict[str, StageCost]:
    """Return the cost of each stage that has work."""
    by_stage = defaultdict(list)
    for work in _WorkCounter(estimate, trials, capacity).works():
        by_stage[work.stage].append(work)

    stages = {}
    for stage in (rule for rule in RULES if by_stage.get(rule)):
        works = by_stage[stage]
        start = trials.slowness * RULES[stage].start
        on_gpu = any(work.gpu for work in works)
        available = capacity.workers if on_gpu or stage == "restore" else capacity.jobs
        threads = 1 if on_gpu else _threads(stage, capacity)
        # `occupied` sums the time of all workers, and `longest` is the wall time of the slowest single work.
        cpu = occupied = longest = 0.0
        for work in works:
            max_workers = min(work.max_workers, available)
            busy = work.gpu or work.cpu / threads
            if capacity.on_cluster and stage in ("restore", "stitch"):  # little work gets few workers
                worthwhile = (work.gpu or work.cpu) / trials.slowness / costs.MIN_WORKER_SECONDS
                max_workers = min(max_workers, ceil(worthwhile))
            cpu += work.cpu + start * (1 if stage in THREADED_STAGES else max_workers)
            occupied += busy + start * max_workers
            longest = max(longest, busy / max_workers + start)

        # The stage ends when its longest part and all workers are done.
        wall = max(longest, occupied / available)
        size = sum(work.bytes for work in works)
        gpu = occupied if on_gpu else 0.0
        stages[stage] = StageCost(cpu, gpu, wall, size, sum(work.modelled for work in works))
    return stages


def _threads(stage: str, capacity: Capacity) -> int:
    """Return the cores of each worker of a stage; on one machine, each core counts as a worker."""
    if stage == "restore":
        return capacity.cores
    has_several = capacity.on_cluster and RULES[stage].is_threaded and stage not in THREADED_STAGES
    return costs.DEFAULT_CORES if has_several else 1


class _WorkCounter(NamedTuple):
    estimate: Estimate
    trials: SpeedTrials
    capacity: Capacity

    def works(self) -> Iterator[StageWork]:
        config = self.estimate.config
        restorations = {cost.item.key: cost for cost in self.estimate.restorations}
        for job in list_jobs(config, Path()).values():
            name = "/".join(job.wildcards.values())
            match job.rule:
                case "register":  # with the conversion before it
                    yield from self._dataset(name)
                case "import_weights":
                    yield _import_work(str(config.models[name].weights))
                case "train":  # with its patches
                    yield from self._training(name)
                case "pyramid":  # with its workers
                    yield from self._restoration(restorations[name])
                case "export_result":
                    yield self._export(restorations[name])
                case "check":
                    yield StageWork("check", work_seconds("check", restorations[name].work()))
                case "decide" | "plan" | "calibrate" | "evaluate":
                    cost = restorations[name]
                    yield self._work(job.rule, cost.work())
                    if job.rule == "decide" and config.compares_models(cost.item):
                        yield StageWork("decide", work_seconds("check", cost.work()))
                case "baselines":
                    item = config.restoration_with(*job.wildcards.values())
                    yield self._work("baselines", restorations[item.key].work())
                case "report":
                    yield self._work("report", WorkSize(len(restorations)), REPORT_BYTES)

    def _work(self, kind: str, size: WorkSize, stored: float = 0.0, max_workers: int = 1) -> StageWork:
        """Return work that has a rate; that without a rule of its own is done by `register`."""
        stage = kind if kind in RULES else "register"
        return StageWork(stage, self.trials.slowness * work_seconds(kind, size), max_workers, stored)

    def _dataset(self, name: str) -> Iterator[StageWork]:
        dataset = self.estimate.config.datasets[name]
        extent = self.estimate.extents[name]
        size = extent.work
        stored = size.voxels * extent.source.dtype.itemsize * self.trials.ratio(extent)
        if dataset.holds_pairs:
            stored *= 2
        for kind in (costs.conversion_kind(dataset), *costs.alignment_kinds(dataset)):
            writes = kind not in ("motion", "check_alignment")
            max_workers = 1 if dataset.pairs else costs.helper_count(kind, size)
            yield self._work(kind, size, stored if writes else 0.0, max_workers)

    def _training(self, name: str) -> Iterator[StageWork]:
        model = self.estimate.config.models[name]
        description = self.estimate.training_runs[name]
        training = model.training
        pixels = model.patches.size**2
        size = costs.size_of_patches(
            model, sum(self.estimate.extents[dataset].work.voxels for dataset in model.datasets)
        )
        # A patch has the real slices around a gap and the missing ones in it, or else an input and a target.
        planes = len(CONDITION_OFFSETS) + max(model.factors) - 1 if description.fills_gaps else 2
        yield self._work("patches", size, size.items * planes * pixels * 2 * FLOAT_COMPRESSION)  # in float16

        speed = self.trials.training(model, description)
        steps = sum(training.rounds)
        limit = 60 * (training.minutes or inf)
        seconds = steps * training.batch * pixels * speed.seconds
        modelled = min(steps * (training.batch * pixels * speed.modelled + costs.STEP_LAUNCH_SECONDS), limit)
        stored = SAVED_WEIGHT_COPIES * sum(
            weights.nbytes for weights in build_network(description.network).parameters()
        )
        if self.trials.gpu_cores or "train" in self.capacity.gpu_rules:
            seconds = min(seconds, limit) if self.trials.gpu_cores else modelled
            yield StageWork("train", seconds, 1, stored, gpu=seconds)
        else:
            seconds = min(seconds, limit * min(available_cores(), TRAINING_THREADS))
            if training.init_from:
                seconds += self.trials.slowness * COMPARISON_SECONDS
            yield StageWork("train", seconds, TRAINING_THREADS, stored, modelled=modelled)

    def _restoration(self, cost: RestorationCost) -> Iterator[StageWork]:
        trials = self.trials
        speed = trials.restoration(cost)
        size = cost.work(speed.seconds)

        # Disk space. The temporary files of the workers are deleted before the coarser pyramid levels are
        # written, so these levels add only what exceeds those files. Maps are float32, of 4 bytes.
        images, maps = cost.outputs
        itemsize = cost.extent.source.dtype.itemsize
        voxel_bytes = images * itemsize * trials.ratio(cost.extent) + 4 * maps * FLOAT_COMPRESSION
        stored = cost.voxels * cost.nonblank_fraction * voxel_bytes
        checkpoints = _checkpoint_bytes(cost, size.network, self.capacity.workers)
        temporary = max(TEMPORARY_FILE_FRACTION * stored, checkpoints)
        levels = max(stored * (cost.pyramid - 1) - temporary, 0)

        # The restoration itself, and then the other stages that belong to it.
        gpu_cores = self.capacity.cores if "restore" in self.capacity.gpu_rules else trials.gpu_cores
        restoring = self._work("restore", size, stored + temporary, cost.tiles)
        if gpu_cores:
            on_gpu = size if trials.gpu_cores else cost.work(speed.modelled)
            yield restoring._replace(gpu=costs.restoring_seconds(on_gpu, gpu_cores, trials.slowness))
        else:
            seconds = costs.restoring_seconds(size, slowness=trials.slowness)
            modelled = costs.restoring_seconds(
                cost.work(speed.modelled), costs.MAX_GPU_THREADS, trials.slowness
            )
            yield restoring._replace(cpu=seconds, modelled=modelled)
        yield self._work("stitch", size, levels, cost.shards)
        yield self._work("pyramid", size)

    def _export(self, cost: RestorationCost) -> StageWork:
        stored = cost.voxels * cost.extent.source.dtype.itemsize
        export = self._work("export_result", WorkSize(restored=cost.voxels), stored)
        assert self.estimate.config.export is not None
        format = VolumeFormat(self.estimate.config.export)
        is_long = export.cpu > LOCAL_WORKER_SECONDS and format.is_written_in_bands
        return export._replace(max_workers=costs.MAX_EXPORT_THREADS if is_long else 1)


def _import_work(weights: str) -> StageWork:
    """Return the work of copying a model; shipped weights double in size, as they become float32."""
    source = model_folder(name_or_successor(weights))
    files = source.glob("*.safetensors") if source.is_dir() else (path for path in [source] if path.exists())
    size = sum(file.stat().st_size for file in files)
    if weights in SHIPPED_TASKS:
        size *= 2
    return StageWork("import_weights", cpu=0, bytes=size)


def _checkpoint_bytes(cost: RestorationCost, seconds: float, workers: int) -> float:
    """Return the bytes of the tiles that workers save as checkpoints; the networks take `seconds` in all.

    Workers save none if the tiles of a shard (one file of the result) take at most `CHECKPOINT_SECONDS`.
    """
    first_shard = tuple(slice(0, min(sides)) for sides in zip(cost.grid.volume, SHARD_SHAPE, strict=True))
    if seconds * len(tiles_in_box(cost.grid, first_shard)) <= CHECKPOINT_SECONDS * cost.tiles:
        return 0.0
    voxels = min(workers * max_held_voxels(cost.grid), cost.voxels)
    map_bytes = 4 * cost.item.sampler.has_map  # float32
    return voxels * (cost.extent.source.dtype.itemsize + SEAM_BYTES_PER_VOXEL + map_bytes)
