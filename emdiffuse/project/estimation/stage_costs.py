"""The time and the disk space of each stage of a run, from its counted work and from trials.

Networks, blending and compression are measured on this machine (`speed`). The others have fixed rates.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from math import inf, prod
from pathlib import Path

from emdiffuse.config import Config
from emdiffuse.config.shipped import SHIPPED, model_folder
from emdiffuse.core.slice_grid import CONDITION_OFFSETS
from emdiffuse.core.tiles import tiles_in
from emdiffuse.project.estimation.estimate import Estimate, RestorationCost, TrainingCost
from emdiffuse.project.estimation.speed import Trials
from emdiffuse.project.estimation.workload import MAX_GPU_THREADS, NO_MOVES, helper_count
from emdiffuse.project.rules import RULES, Rate
from emdiffuse.restoration.planning.footprint import held_voxels
from emdiffuse.restoration.running.regions import CHECKPOINT_SECONDS
from emdiffuse.runtime.machine import cores
from emdiffuse.runtime.machine import gpus as installed_gpus
from emdiffuse.stores.array import SHARD

RATES = {name: rule.rate for name, rule in RULES.items()} | {"snakemake": Rate(3.0, 0.15)}
"""For Snakemake itself, a slice stands for a job."""
CHECKED_PAIRS = 64
"""Most pairs of slices whose alignment is checked."""
CHECKED_PIXELS = 24 * 256**2
"""Pixels that the check of a model restores."""
PAIR_SECONDS = 3.0
"""Time to register a pair of images."""
REPORT_BYTES = 12e6
"""Assumed size of the report."""
GPU_HOST_SECONDS = 15e-9
"""Work on the host per restored voxel in a GPU job."""
COMPARISON_SECONDS, SAMPLE_SECONDS = 60, 25
"""Time to compare a fine-tuned model with its start, and to draw the sample that the report shows."""
TRAINING_THREADS = 8
"""Maximum number of threads that speed up a training."""
FLOAT_COMPRESSION, STRIPS = 0.85, 0.1
"""Compressed size of computed floats, and temporary files of workers as a fraction of their result."""
BLANK_EFFORT = 0.15
"""Time to write and average blank shards, relative to others."""
PACKED_SEAMS = 0.3
"""Bytes per voxel that seams add to a stored tile."""


@dataclass(frozen=True)
class Work:
    """One stage's work for one dataset, model or restoration, which up to `shares` workers can share."""

    stage: str
    cpu_seconds: float = 0.0
    shares: int = 1
    gpu_seconds: float = 0.0
    bytes: float = 0.0


@dataclass(frozen=True)
class StageCost:
    """The seconds that a stage takes, and the bytes that it adds to the disk; `wait` is a part of `gpu`."""

    cpu: float
    gpu: float
    wall: float
    bytes: float
    wait: float = 0.0


def stage_costs(estimate: Estimate, trials: Trials, workers: int, gpus: int) -> dict[str, StageCost]:
    """Return the cost of each stage that has work, for `workers` jobs at a time, of which `gpus` on GPUs."""
    config = estimate.config
    works = [work for name in config.datasets for work in _dataset_work(estimate, name, trials)]
    works += [_import_work(model.weights) for model in config.models.values() if model.weights]
    works += [work for cost in estimate.training_runs for work in _training_work(cost, trials)]
    for cost in estimate.restorations:
        works += _restoration_work(config, cost, trials, workers)
    evaluated = [cost for cost in estimate.restorations if config.truth(cost.item)]
    baselines = {(cost.item.dataset, config.baselines(cost.item)): cost for cost in evaluated}
    works += [_sampled_work("baselines", cost) for cost in baselines.values()]
    works += [_sampled_work("evaluate", cost) for cost in evaluated]
    if estimate.restorations:
        sampled = sum(cost.item.sampler.uncertainty for cost in estimate.restorations)
        seconds = RATES["report"].slice * len(estimate.restorations) + SAMPLE_SECONDS * sampled
        works.append(Work("report", seconds, bytes=REPORT_BYTES))
    works.append(Work("snakemake", RATES["snakemake"].slice * len(works)))
    by_stage = {stage: [work for work in works if work.stage == stage] for stage in RATES}
    return {stage: _cost(items, workers, gpus) for stage, items in by_stage.items() if items}


def cores_per_gpu() -> int:
    """Return the cores with which a worker reads and writes for a GPU of this machine."""
    return min(max(cores() // max(len(installed_gpus()), 1), 1), MAX_GPU_THREADS)


def _cost(works: list[Work], workers: int, gpus: int) -> StageCost:
    """Return the cost of the work of one stage, which ends when its longest part and all workers are done."""
    start = RATES[works[0].stage].job
    on_gpu = any(work.gpu_seconds for work in works)
    available = gpus if on_gpu else workers
    threads = cores_per_gpu() if on_gpu else 1
    cpu = occupied = longest = wait = 0.0
    for work in works:
        shares = min(work.shares, available)
        busy = max(work.gpu_seconds, work.cpu_seconds / threads)
        wait += on_gpu * (busy - work.gpu_seconds)
        cpu += work.cpu_seconds + start * (1 if work.stage == "train" else shares)
        occupied += busy + start * shares
        longest = max(longest, busy / shares + start)
    wall = max(longest, occupied / available)
    return StageCost(cpu, occupied if on_gpu else 0.0, wall, sum(work.bytes for work in works), wait)


def _dataset_work(estimate: Estimate, name: str, trials: Trials) -> Iterator[Work]:
    dataset = estimate.config.datasets[name]
    extent = estimate.extents[name]
    stage = "acquire"
    if dataset.derived:
        stage = "keep_every" if dataset.keep_every else "degrade"
    shape = extent.shape
    size = extent.bytes * trials.ratio(extent) * (1 + dataset.holds_pairs)
    yield Work(stage, RATES[stage].seconds(shape), helper_count("convert", prod(shape)), bytes=size)
    if dataset.pairs:
        yield Work("register", PAIR_SECONDS * shape[0], bytes=size)
    elif dataset.holds_pairs or dataset.images:
        yield Work("register")
    else:
        yield Work("register", RATES["register"].slice * min(shape[0], CHECKED_PAIRS))
        if dataset.alignment.method not in NO_MOVES:
            yield Work("align", RATES["align"].seconds(shape), helper_count("align", prod(shape)), bytes=size)


def _import_work(weights: str) -> Work:
    """Return the work of copying a model; shipped weights double in size, as they become float32."""
    source = model_folder(weights)
    files = source.glob("*.safetensors") if source.is_dir() else filter(Path.exists, [source])
    return Work(
        "import_weights", bytes=sum(file.stat().st_size for file in files) * (1 + (weights in SHIPPED))
    )


def _training_work(cost: TrainingCost, trials: Trials) -> Iterator[Work]:
    training = cost.model.training
    pixels = cost.model.patches.size**2
    planes = len(CONDITION_OFFSETS) + max(cost.model.factors) - 1 if cost.description.fills_gaps else 2
    size = cost.patches * planes * pixels * 2  # in half precision
    yield Work("patches", RATES["patches"].slice * cost.patches, bytes=size * FLOAT_COMPRESSION)
    speed = trials.training(cost)
    limit = 60 * (training.minutes or inf)
    seconds = sum(training.rounds) * training.batch * pixels * speed.seconds
    if speed.on_gpu:
        yield Work("train", min(seconds, limit), gpu_seconds=min(seconds, limit), bytes=speed.state_bytes)
    else:
        seconds = min(seconds, limit * min(cores(), TRAINING_THREADS))
        seconds += COMPARISON_SECONDS * bool(training.init_from)
        yield Work("train", seconds, TRAINING_THREADS, bytes=speed.state_bytes)


def _restoration_work(config: Config, cost: RestorationCost, trials: Trials, workers: int) -> Iterator[Work]:
    assembled = 1.0 if cost.masked else cost.computed  # not blank canvas; around a mask there may be resin
    speed = trials.restoration(cost)
    voxels = cost.voxels * assembled
    shape = cost.grid.volume
    effort = max(assembled, BLANK_EFFORT)
    images, maps = cost.outputs
    exact = images * cost.extent.source.dtype.itemsize
    size = voxels * (exact * trials.ratio(cost.extent) + 4 * maps * FLOAT_COMPRESSION)
    network = cost.pixels * speed.seconds
    checkpoints = _checkpoint_bytes(cost, network, workers)
    temporary = max(STRIPS * size, checkpoints)
    if cost.item.decide:
        yield Work("decide")
    yield Work("plan")
    if speed.on_gpu:
        yield Work("restore", voxels * GPU_HOST_SECONDS, cost.tiles, network, size + temporary)
    else:
        host = voxels * speed.assembly + effort * RATES["restore"].seconds(shape)
        yield Work("restore", network + host, cost.tiles, bytes=size + temporary)
    levels = max(size * (cost.pyramid - 1) - temporary, 0)
    yield Work("stitch", effort * RATES["stitch"].seconds(shape), cost.shards, bytes=levels)
    yield Work("pyramid")
    if config.export:
        uncompressed = cost.voxels * cost.extent.source.dtype.itemsize
        yield Work("export_result", RATES["export_result"].seconds(shape), bytes=uncompressed)
    if config.is_checked(cost.item):
        yield Work("check", CHECKED_PIXELS * speed.seconds)
    if cost.item.calibration:
        yield _sampled_work("calibrate", cost)


def _checkpoint_bytes(cost: RestorationCost, seconds: float, workers: int) -> float:
    """Return the size of the tiles that workers store if the first shard of each is slow to finish."""
    first_shard = tuple(slice(0, min(sides)) for sides in zip(cost.grid.volume, SHARD, strict=True))
    if seconds * len(tiles_in(cost.grid, first_shard)) <= CHECKPOINT_SECONDS * cost.tiles:
        return 0.0
    voxels = min(workers * held_voxels(cost.grid), cost.voxels)
    return voxels * (cost.extent.source.dtype.itemsize + PACKED_SEAMS + 4 * cost.item.sampler.has_map)


def _sampled_work(stage: str, cost: RestorationCost) -> Work:
    """Return the work of a stage that reads only a sample of a large volume."""
    return Work(stage, RATES[stage].of_voxels(cost.voxels))
