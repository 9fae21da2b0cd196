"""The time and the disk space of each stage of a project, from the `Workload` that its jobs will request.

A *stage* is a rule of the workflow. Times are seconds, and sizes are bytes.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from fractions import Fraction
from math import ceil, inf, prod
from pathlib import Path
from typing import NamedTuple

from emdiffuse.acquisition.frames.sources import open_dataset, open_pair_image
from emdiffuse.acquisition.pairs.layouts import dataset_pairs
from emdiffuse.config import Config, Dataset, Restoration, anisotropy_factor, layout
from emdiffuse.config.paths import converted_store
from emdiffuse.config.sources import parse_source
from emdiffuse.config.tasks import TASKS
from emdiffuse.config.voxel_sizes import complete_voxel_size
from emdiffuse.core.slice_grid import CONDITION_OFFSETS, ImageStack, SliceGrid
from emdiffuse.core.tiles import BlockGrid
from emdiffuse.costs import rates
from emdiffuse.costs.work import MAX_GPU_THREADS, REFERENCE_SPEED, Speed, WorkSize, network_seconds
from emdiffuse.models.description import ModelDescription
from emdiffuse.project.completion import complete_config
from emdiffuse.project.estimation import workload
from emdiffuse.project.estimation.capacity import read_capacity, usual_profile
from emdiffuse.project.jobs.listing import list_jobs
from emdiffuse.project.rules import RULES
from emdiffuse.readers import open_source
from emdiffuse.readers.arrivals import LAST_COMPLETE, stacks_ending_at
from emdiffuse.restoration.plans.footprint import memory_mb
from emdiffuse.restoration.plans.grids import tile_axes
from emdiffuse.restoration.plans.tile_size import fit_tiling
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.progress import logger
from emdiffuse.stores.pairs import open_pairs

TYPICAL_BYTES = {"import_weights": 20e6, "train": 100e6, "report": 12e6}
"""The size of the results that do not grow with the data."""
PYRAMID_FRACTION = {True: 1 / 7, False: 1 / 3}
"""The size of the coarser levels relative to the finest, by whether z is halved too."""
TRAINING_THREADS = 8
"""Most threads that speed up a training."""


class DatasetExtent(NamedTuple):
    """The size of a dataset.

    * shape: (z, y, x).
    * itemsize: bytes of a voxel.
    * size: voxel size (z, y, x) in nanometers, if known.
    * thickness: that of a slice, in slice spacings.
    """

    shape: tuple[int, int, int]
    itemsize: int
    size: tuple[float, float, float] | None = None
    thickness: float = 0.0


class StageCost(NamedTuple):
    """The time of a stage or a job on cores, on GPUs and by the clock, and the bytes that it adds."""

    cpu: float
    gpu: float
    wall: float
    bytes: float


class Estimate:
    """The work of a configuration whose project lies in a `folder`, on machines of some `speed`.

    * workers: the jobs that run at once, instead of those that the project's profile allows.
    * stores: further folders in which archived raw data may have their converted store.
    """

    def __init__(
        self,
        config: Config,
        folder: Path = Path(),
        speed: Speed = REFERENCE_SPEED,
        workers: int | None = None,
        stores: Sequence[Path] = (),
    ) -> None:
        self.folder = folder
        with stacks_ending_at(LAST_COMPLETE):
            self.config = complete_config(config)
            self.extents = {name: _dataset_extent(self.config, name, stores) for name in self.config.datasets}
        self.grids = {item.key: self._grid(item) for item in self.config.restorations}

        self.profile = usual_profile(folder)
        self.jobs, self.trains_on_gpu, fields = read_capacity(self.profile, speed.has_gpu)
        if workers:
            self.jobs = fields["max_jobs"] = workers
            fields["limits"] |= {"restore": workers, "stitch": workers}
        sizes = {name: WorkSize(each.shape[0], prod(each.shape)) for name, each in self.extents.items()}
        fields |= workload.count_work(self.config, sizes)
        self.workload = workload.Workload(self.config.datasets, speed=speed, **fields)
        self.workers = min(self.workload.limit("restore"), self.workload.max_jobs)

    def stages(self) -> dict[str, StageCost]:
        """Return the cost of each stage that has work, in the order of the pipeline."""
        costs = defaultdict(list)
        for rule, wildcards in self._jobs():
            costs[rule].append(self._cost(rule, wildcards))
        stages = {}
        for rule in filter(costs.__contains__, RULES):
            total = StageCost(*map(sum, zip(*costs[rule], strict=True)))
            slots = self.workers if total.gpu or rule == "restore" else self.jobs
            # On one machine, the threads of a job take the cores of others.
            occupied = total.wall if total.gpu or self.workload.on_cluster else total.cpu
            stages[rule] = total._replace(wall=max(occupied / slots, *(job.wall for job in costs[rule])))
        return stages

    def memory(self, item: Restoration) -> dict[str, int]:
        """Return the memory of a worker of a restoration in MB, by stage."""
        network = workload.expected_network(self.config, item.model)
        description = ModelDescription.model_construct(
            task=self.config.models[item.model].task, network=network
        )
        return memory_mb(self.grids[item.key], 1 + item.sampler.has_map, description)

    def reference_gpu_seconds(self) -> float:
        """Return the time of all training and restoring on the card of the `rates`."""
        work = replace(self.workload, gpu_cores=MAX_GPU_THREADS, speed=Speed(self.workload.speed.host))
        restoring = (work.seconds(*job) for job in self._jobs() if job[0] == "restore")
        trained = (name for name, model in self.config.models.items() if not model.weights)
        return sum(restoring) + sum(
            self._training_cost(name, work.speed, on_gpu=True).gpu for name in trained
        )

    def _jobs(self) -> Iterator[tuple[str, Mapping[str, str]]]:
        """Yield the rule and the wildcards of each job and of its workers."""
        jobs = list_jobs(self.config, self.folder).values()
        needed = {name for job in jobs for name in job.needs}
        for job in (job for job in jobs if job.rule != "split_pairs" or job.id in needed):
            for rule in job.parts:
                for share in self.workload.shares(rule, job.wildcards):
                    yield rule, {**job.wildcards, "scatteritem": share or "1-of-1"}
            yield job.rule, job.wildcards

    def _cost(self, rule: str, wildcards: Mapping[str, str]) -> StageCost:
        work = self.workload
        if rule == "train":
            return self._training_cost(wildcards["model"], work.speed, self.trains_on_gpu)
        planned = workload.UNPLANNED
        if rule == "restore":
            plan = layout.plan(self.folder / layout.RESULTS, wildcards["dataset"], wildcards["model"])
            planned = workload.Planned.read(plan)
        seconds = work.seconds(rule, wildcards, planned)
        stored = self._bytes(rule, wildcards) / workload.worker_count(wildcards)
        if rule == "restore" and work.gpu_cores:
            return StageCost(seconds * work.gpu_cores, seconds, seconds, stored)
        start = work.start_seconds(rule, wildcards)
        return StageCost(start + (seconds - start) * work.busy_threads(rule, wildcards), 0, seconds, stored)

    def _training_cost(self, name: str, speed: Speed, on_gpu: bool) -> StageCost:
        model = self.config.models[name]
        training = model.training
        network = workload.expected_network(self.config, name)
        cost = rates.DETAIL_TRAINING_COST if getattr(network, "detail_channels", 0) else rates.TRAINING_COST
        step = training.batch * model.patches.size**2 * cost * network_seconds(network)
        limit = 60 * (training.minutes or inf) * len(training.rounds)
        other = speed.host * RULES["train"].start
        if on_gpu:
            seconds = other + min(sum(training.rounds) * (speed.gpu * step + rates.GPU_STEP_SECONDS), limit)
            return StageCost(seconds, seconds, seconds, TYPICAL_BYTES["train"])
        work = self.workload
        cores = work.cores.get("train", workload.DEFAULT_CORES) if work.on_cluster else self.jobs
        threads = min(cores, TRAINING_THREADS)
        seconds = min(sum(training.rounds) * speed.network * step / threads, limit)
        if training.init_from:
            evaluation = work.size(f"/{name}").voxels * network_seconds(network)
            other += speed.network * min(rates.COMPARISON_COST * evaluation, rates.MAX_COMPARISON_SECONDS)
        return StageCost(other + seconds * threads, 0, other + seconds, TYPICAL_BYTES["train"])

    def _bytes(self, rule: str, wildcards: Mapping[str, str]) -> float:
        """Return what a job, or all workers of its rule together, add to the disk."""
        if rule == "patches":
            model = self.config.models[wildcards["model"]]
            # A patch has the real slices around a gap and the missing ones in it, or an input and a target.
            planes = len(CONDITION_OFFSETS) + max(model.factors) - 1 if model.volumetric else 2
            pixels = self.workload.size(f"/{wildcards['model']}").items * planes * model.patches.size**2
            return 2 * pixels * rates.COMPRESSION  # in float16
        if "dataset" not in wildcards:
            return TYPICAL_BYTES.get(rule, 0)

        dataset = self.config.datasets[wildcards["dataset"]]
        extent = self.extents[wildcards["dataset"]]
        measured = prod(extent.shape) * extent.itemsize
        moves_voxels = not {"align", "flow"}.isdisjoint(workload.alignment_kinds(dataset))
        if rule == workload.conversion_kind(dataset) or (rule == "register" and moves_voxels):
            return (1 + dataset.holds_pairs) * measured * rates.COMPRESSION
        if rule not in ("restore", "stitch", "export_result"):
            return 0

        items = self.config.restorations_of(wildcards["dataset"])
        item = next(item for item in items if item.label == wildcards["model"])
        voxels = prod(self.grids[item.key].volume)
        if rule == "export_result":  # the results of a stack share its measured slices
            has_measured_slices = self.config.has_slices(item.dataset) and item == items[0]
            return voxels * extent.itemsize + has_measured_slices * measured
        # Calibrated intervals add two bounds, and the uncertainty a map of float32.
        voxel_bytes = (3 if item.calibration else 1) * extent.itemsize + 4 * item.sampler.has_map
        finest = voxels * voxel_bytes * rates.COMPRESSION
        return finest * PYRAMID_FRACTION[self.config.task_of(item).volumetric] if rule == "stitch" else finest

    def _grid(self, item: Restoration) -> BlockGrid:
        """Return the tiles that `restoration.planning.planner` will choose."""
        model = self.config.models[item.model]
        extent = self.extents[item.dataset]
        slices, height, width = extent.shape
        scale = self.config.zoom(model) or TASKS[model.task].scale
        sides = (height * scale, width * scale)
        tiling = fit_tiling(item.tiling, sides, workload.expected_network(self.config, item.model))
        z: SliceGrid | ImageStack = ImageStack(slices)
        if model.volumetric:
            if extent.size is None:
                raise ConfigError(
                    f"datasets.{item.dataset}: neither the configuration nor the data state the voxel size; "
                    "add `voxel_size`"
                )
            factor = anisotropy_factor(extent.size, item.dataset, isotropic=True)
            thickness = Fraction(extent.thickness).limit_denominator(1000)
            z = SliceGrid(slices, factor, thickness=thickness, restores_real=bool(item.denoiser))
        return BlockGrid(z, *tile_axes(tiling, sides), tiling.block)


def _dataset_extent(config: Config, name: str, folders: Sequence[Path]) -> DatasetExtent:
    """Return the size of a dataset, from its files or derived from another dataset."""
    dataset = config.datasets[name]
    if dataset.pairs:
        return _extent_of_pairs(dataset, converted_store(name, folders))
    origin = config.datasets[config.origin(name)]
    assert origin.source is not None
    store = None if parse_source(origin.source).exists else converted_store(config.origin(name), folders)
    if store is not None:
        logger.warning("%s is missing; using the size of %s", origin.source, store)
        source = open_source(str(store))
    else:
        source = open_dataset(origin)
    z, y, x = source.shape
    size = config.voxel_size(name)
    factor = dataset.keep_every.factor if dataset.keep_every else 1
    given = origin.voxel_size.nanometers if origin.voxel_size else None
    spacing, height, width = complete_voxel_size(given, source.voxel_size)
    if size is None and spacing and height and width:
        size = (spacing * factor, height, width)
    z = ceil(z / factor)
    if dataset.degrade:
        z = ceil(z / dataset.degrade.every)
        y = y // dataset.degrade.bin
        x = x // dataset.degrade.bin
    thickness = dataset.keep_every.thickness if dataset.keep_every else origin.slice_thickness
    return DatasetExtent((z, y, x), source.dtype.itemsize, size, thickness)


def _extent_of_pairs(dataset: Dataset, store: Path | None) -> DatasetExtent:
    """Return the number and size of the inputs of pairs, from their store if they are archived."""
    if store is not None and dataset.pairs and not Path(dataset.pairs.folder).exists():
        fields = open_pairs(store).fields
        count = len(fields)
        image = open_source(store / fields[0].group / "moving")
    else:
        selected = dataset_pairs(dataset).pairs
        count = len(selected)
        image = open_pair_image(selected[0].moving, dataset.reading)
    return DatasetExtent((count, image.shape[1], image.shape[2]), image.dtype.itemsize)
