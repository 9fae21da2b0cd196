"""What `emdiffuse estimate` prints."""

import shutil
from collections.abc import Iterator, Mapping, Sequence
from math import prod
from pathlib import Path

import numpy as np
from tqdm import tqdm

from emdiffuse.config import Model, Restoration, layout
from emdiffuse.config.instruments import IF_NEEDED
from emdiffuse.config.restorations import DEFAULT_LABEL
from emdiffuse.costs import rates
from emdiffuse.evaluation.report.captions import model_name
from emdiffuse.project.estimation.estimate import Estimate, StageCost
from emdiffuse.project.running.status.progress import disk_use
from emdiffuse.runtime import machine
from emdiffuse.runtime.progress import format_duration
from emdiffuse.runtime.wording import plural


def format_estimate(estimate: Estimate, stages: Mapping[str, StageCost], cards: Sequence[str] = ()) -> str:
    """Return an estimate as text; `cards` are other GPUs that the user has asked about."""
    config = estimate.config
    total = StageCost(*map(sum, zip(*stages.values(), strict=True)))
    subjects = [_describe_restoration(estimate, item) for item in config.restorations]
    subjects += [
        _describe_training(name, model) for name, model in config.models.items() if not model.weights
    ]
    table = [_format_row("stage", "CPU time", "GPU time", "wall time", "disk")]
    table += [_format_cost(name, cost) for name, cost in (*stages.items(), ("total", total))]
    remarks = [_describe_total(estimate, total), *_remarks(estimate, total)]
    remarks += [_describe_card(estimate, card) for card in cards]
    return "\n\n".join("\n".join(lines) for lines in (subjects, table, remarks) if lines)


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


def _format_row(name: str, *cells: str) -> str:
    return f"{name:<15}" + "".join(f"{cell:>11}" for cell in cells)


def _format_cost(name: str, cost: StageCost) -> str:
    times = (format_duration(seconds) if seconds else "-" for seconds in (cost.cpu, cost.gpu, cost.wall))
    return _format_row(name, *times, tqdm.format_sizeof(cost.bytes, "B") if cost.bytes else "-")


def _describe_total(estimate: Estimate, total: StageCost) -> str:
    place = f"With {estimate.profile}" if estimate.profile.exists() else "On machines like this one"
    queueing = " plus queueing" if estimate.workload.on_cluster else ""
    gpu_hours = f"{_format_hours(total.gpu)} GPU hours, " if total.gpu else ""
    return (
        f"{place}, the run takes about {format_duration(total.wall)}{queueing}. It needs {gpu_hours}"
        f"{_format_hours(total.cpu)} CPU hours and {tqdm.format_sizeof(total.bytes, 'B')} of disk space at "
        "its peak."
    )


def _remarks(estimate: Estimate, total: StageCost) -> Iterator[str]:
    """Yield what an estimate assumes, and what would shorten the run."""
    config, work = estimate.config, estimate.workload
    if config.restorations:
        equipment = ("a GPU and " if work.gpu_cores else "") + plural(work.threads("restore", {}), "core")
        yield f"Restoring is shared by up to {plural(estimate.workers, 'worker')}, each with {equipment}."
    if any(dataset.alignment.method == IF_NEEDED for dataset in config.datasets.values()):
        yield "Slices that turn out to be aligned already do not need the stage `align`."
    if any(config.restoration_mask(item) for item in config.restorations):
        yield "The tiles outside a mask are counted until the stage `plan` has run."
    if total.gpu and not work.speed.has_gpu:
        yield f"The GPU times are those of the {rates.GPU_NAME}; to time yours, run this command on it."
    if config.restorations and not total.gpu and machine.has_native_bfloat16():
        setting = "`precision: bfloat16` for `restore` under `set-resources` in the profile"
        yield f"With {setting}, {machine.BFLOAT16_GAIN_MESSAGE}."


def _describe_card(estimate: Estimate, card: str) -> str:
    if card.upper() == rates.GPU_NAME:
        return f"{card}: {_format_hours(estimate.reference_gpu_seconds())} GPU hours"
    return f"{card}: unknown; run this command on a machine with this card to measure it"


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


def _describe_restoration(estimate: Estimate, item: Restoration) -> str:
    grid = estimate.grids[item.key]
    tiles = prod((grid.z.gaps, grid.y.count, grid.x.count))
    memory = ", ".join(f"{stage} {mb / 1000:.1f} GB" for stage, mb in estimate.memory(item).items())
    model = model_name(estimate.config, item.model) if item.label == DEFAULT_LABEL else item.label
    return (
        f"restore {item.dataset} by {model}: {' x '.join(map(str, grid.volume))} voxels, {tiles} tiles\n"
        f"  memory per worker: {memory}"
    )
