"""Formatting of an estimate as text."""

import shutil
from collections.abc import Mapping, Sequence
from math import ceil
from pathlib import Path

import numpy as np
from tqdm import tqdm

from emdiffuse.config import Model, layout
from emdiffuse.config.instruments import IF_NEEDED
from emdiffuse.config.restorations import DEFAULT_LABEL
from emdiffuse.project.estimation.capacity import Capacity
from emdiffuse.project.estimation.costs import MAX_GPU_THREADS
from emdiffuse.project.estimation.estimate import Estimate, RestorationCost
from emdiffuse.project.estimation.stage_costs import StageCost
from emdiffuse.project.running.status.progress import disk_use
from emdiffuse.runtime import machine
from emdiffuse.runtime.progress import format_duration
from emdiffuse.runtime.wording import plural


def format_estimate(
    estimate: Estimate,
    stages: Mapping[str, StageCost],
    capacity: Capacity,
    gpu_cores: int = 0,
    cards: Sequence[str] = (),
) -> str:
    """Return an estimate as text.

    * gpu_cores: number of cores that feed each GPU of this machine.
    * cards: other GPUs that the user asked about.
    """
    config = estimate.config
    total = StageCost(*(sum(column) for column in zip(*stages.values(), strict=True)))
    rows = [("stage", "CPU time", "GPU time", "wall time", "disk")]
    for name, cost in (*stages.items(), ("total", total)):
        times = (format_duration(seconds) if seconds else "-" for seconds in (cost.cpu, cost.gpu, cost.wall))
        rows.append((name, *times, tqdm.format_sizeof(cost.bytes, "B") if cost.bytes else "-"))  # type: ignore[arg-type]
    price = [_describe_total(total, capacity)]
    if estimate.restorations:
        price.append(_describe_workers(capacity, gpu_cores))
    work = [_describe_training(name, config.models[name]) for name in estimate.training_runs]
    work += [_describe_restoration(cost) for cost in estimate.restorations]
    # The figure for a profile leads. Without one, scripts find the work in the first lines.
    lines = [*price, "", *work] if capacity.profile or not work else [*work, "", *price]
    lines += ["", *(f"{name:<15}" + "".join(f"{cell:>11}" for cell in cells) for name, *cells in rows), ""]
    if any(dataset.alignment.method == IF_NEEDED for dataset in config.datasets.values()):
        lines.append("Slices that turn out to be aligned already do not need the stage `align`.")
    if total.gpu and gpu_cores:
        lines.append("The networks were timed on this GPU. Its time includes the wait for its cores.")
    elif total.gpu:
        lines.append(
            "The cores are assumed to be like those of this machine, and the GPU hours are modelled for an "
            "A100; to measure them, run this command on a machine with a GPU."
        )
    elif total.modelled:
        hours = (f"{cost.modelled / 3600:,.2f} for {name}" for name, cost in stages.items() if cost.modelled)
        lines.append(
            f"The networks were timed on this CPU. On an A100 with {MAX_GPU_THREADS} cores, the modelled GPU "
            f"hours are {' and '.join(hours)}; to measure them, run this command on a machine with a GPU."
        )
    if estimate.restorations and not total.gpu and machine.has_native_bfloat16():
        setting = "`precision: bfloat16` for `restore` under `set-resources` in the profile"
        lines.append(f"With {setting}, {machine.BFLOAT16_GAIN_MESSAGE}.")
    lines += [
        f"{card}: unknown; run this command on a machine with this card to measure it" for card in cards
    ]
    return "\n".join(lines)


def disk_warning(stages: Mapping[str, StageCost], folder: Path) -> str | None:
    """Return a warning if the results of the run in a folder will not fit on their disk."""
    results = folder / layout.RESULTS
    needed = sum(cost.bytes for cost in stages.values())
    free = shutil.disk_usage(results if results.exists() else folder).free
    # What an earlier run has written need not be written again. Measuring that is slow, so it comes last.
    if needed <= free or needed <= sum(disk_use(folder, results).values()):
        return None
    return (
        f"the run needs {tqdm.format_sizeof(needed, 'B')}, but only {tqdm.format_sizeof(free, 'B')} are free "
        f"for {results}; make room, or move the project to a larger disk"
    )


def _describe_total(total: StageCost, capacity: Capacity) -> str:
    place = f"With {capacity.profile}" if capacity.profile else "On machines like this one"
    queueing = " plus queueing" if capacity.on_cluster else ""
    gpu_hours = f"{_format_hours(total.gpu)} GPU hours, " if total.gpu else ""
    return (
        f"{place}, the run takes about {format_duration(total.wall)}{queueing}. It needs {gpu_hours}"
        f"{_format_hours(total.cpu)} CPU hours and {tqdm.format_sizeof(total.bytes, 'B')} of disk space at "
        "its peak."
    )


def _describe_workers(capacity: Capacity, gpu_cores: int) -> str:
    workers = plural(capacity.workers, "worker") + (" (`set-scatter`)" if capacity.is_set else "")
    if "restore" in capacity.gpu_rules:
        gpu_cores = capacity.cores
    devices = f"a GPU and {plural(gpu_cores, 'core')}" if gpu_cores else plural(capacity.cores, "core")
    return f"Restoring is shared by up to {workers}, each with {devices}."


def _format_hours(seconds: float) -> str:
    """Return a time in hours, to three digits and without an exponent."""
    return np.format_float_positional(seconds / 3600, precision=3, fractional=False, trim="-")


def _describe_training(name: str, model: Model) -> str:
    training = model.training
    side = model.patches.size
    line = f"train {name}: {sum(training.rounds)} steps of {training.batch} patches of {side} x {side} pixels"
    if training.minutes:
        line += f", at most {training.minutes:g} minutes"
    if training.patience:
        line += f"; stops early after {training.patience * training.validate_every} steps without improvement"
    return line


def _describe_restoration(cost: RestorationCost) -> str:
    skipped = f" (about {100 * (1 - cost.computed):.3g} % are skipped)" if cost.computed < 1 else ""
    files = ceil(cost.shards * cost.pyramid) * sum(cost.outputs)
    memory = ", ".join(f"{stage} {mb / 1000:.1f} GB" for stage, mb in cost.memory.items())
    label = cost.item.label
    model = (cost.description.name or label) if label == DEFAULT_LABEL else label
    return (
        f"restore {cost.item.dataset} by {model}: {' x '.join(map(str, cost.grid.volume))} voxels, "
        f"{cost.tiles} tiles{skipped}, {cost.evaluations} network evaluations\n"
        f"  workers that can share it: {cost.tiles}; files of the result: about {files}\n"
        f"  memory per worker: {memory}"
    )
