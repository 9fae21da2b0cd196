"""Formatting of an estimate as text."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import astuple
from math import ceil

from tqdm import tqdm

from emdiffuse.project.estimation.estimate import Estimate, RestorationCost, TrainingCost
from emdiffuse.project.estimation.stage_costs import StageCost, cores_per_gpu
from emdiffuse.runtime import machine
from emdiffuse.runtime.progress import duration
from emdiffuse.runtime.wording import plural


def text(estimate: Estimate, stages: Mapping[str, StageCost], workers: int, cards: Sequence[str] = ()) -> str:
    """Return an estimate as text; `cards` are other GPUs that the user asked about."""
    costs: list[RestorationCost | TrainingCost] = [*estimate.training_runs, *estimate.restorations]
    total = StageCost(*map(sum, zip(*map(astuple, stages.values()), strict=True)))
    rows = [("stage", "CPU time", "GPU time", "wall time", "disk")]
    for name, cost in (*stages.items(), ("total", total)):
        times = (duration(seconds) if seconds else "-" for seconds in (cost.cpu, cost.gpu, cost.wall))
        rows.append((name, *times, tqdm.format_sizeof(cost.bytes, "B") if cost.bytes else "-"))  # type: ignore[arg-type]
    lines = [line for cost in costs for line in _describe(cost)]
    lines += ["", *(f"{name:<15}" + "".join(f"{cell:>11}" for cell in cells) for name, *cells in rows), ""]
    lines += [
        f"The run needs about {total.cpu / 3600:.3g} CPU hours, {total.gpu / 3600:.3g} GPU hours and "
        f"{tqdm.format_sizeof(total.bytes, 'B')} of disk space at its peak.",
        f"With {plural(workers, 'worker')}, it takes about {duration(total.wall)} plus queueing.",
        "The networks were timed on this GPU."
        if total.gpu
        else "The networks were timed on this CPU; for GPU hours, run this command on a machine with a GPU.",
    ]
    if total.wait:
        lines.append(
            f"With {plural(cores_per_gpu(), 'core')} per GPU, as here, {total.wait / total.gpu:.0%} of the "
            "GPU time is spent waiting for data to be read and written."
        )
    if estimate.restorations and not total.gpu and machine.has_native_bfloat16():
        setting = "`precision: bfloat16` for `restore` under `set-resources` in the profile"
        lines.append(f"With {setting}, {machine.BFLOAT16_GAIN}.")
    lines += [
        f"{card}: unknown; run this command on a machine with this card to measure it" for card in cards
    ]
    return "\n".join(lines)


def _describe(cost: RestorationCost | TrainingCost) -> list[str]:
    if isinstance(cost, TrainingCost):
        training = cost.model.training
        limit = f", at most {training.minutes:g} minutes" if training.minutes else ""
        if training.patience:
            patience_steps = training.patience * training.validate_every
            limit += f"; stops early after {patience_steps} steps without improvement"
        return [
            f"train {cost.name}: {sum(training.rounds)} steps of {training.batch} patches of "
            f"{cost.model.patches.size} x {cost.model.patches.size} pixels{limit}",
        ]
    skipped = f" (about {100 * (1 - cost.computed):.3g} % are skipped)" if cost.computed < 1 else ""
    files = ceil(cost.shards * cost.pyramid) * sum(cost.outputs)
    memory = ", ".join(f"{stage} {mb / 1000:.1f} GB" for stage, mb in cost.memory.items())
    return [
        f"restore {cost.item.dataset} by {cost.item.label}: {' x '.join(map(str, cost.grid.volume))} voxels, "
        f"{cost.tiles} tiles{skipped}, {cost.evaluations} network evaluations",
        f"  workers that can share it: {cost.tiles}; files of the result: about {files}",
        f"  memory per worker: {memory}",
    ]
