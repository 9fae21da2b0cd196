"""The pipeline as a whole: what each stage did, and how long it took according to Snakemake's benchmarks.

* ``results/benchmarks/{stage}/{what}.tsv`` is one job: its wall time in seconds (``s``) and its peak memory
  (``max_rss``, MiB). The time of an interrupted and resumed job counts from its last start.
* If several workers share a job, each has a file such as ``{what}-1-of-4.tsv``. Files of an earlier run with
  another number of workers are ignored.
* A *stage*, such as "Restore", consists of one or more Snakemake *rules*.
* For a training run, the time that it recorded itself, over all its starts and without queueing, is used.
"""

from __future__ import annotations

import csv
import os
import re
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from emdiffuse.config import Config, layout
from emdiffuse.config.stages import RULES_BY_STAGE
from emdiffuse.config.tasks import TASKS
from emdiffuse.evaluation.report.captions import raw_source
from emdiffuse.evaluation.report.settings import models_in_use, used_datasets
from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.progress import format_clock
from emdiffuse.runtime.wording import join_with_and
from emdiffuse.stores.provenance import read_raw_metadata

MAX_LISTED_NAMES = 5
"""Maximum number of names in a list."""
StageEntries = Iterator[tuple[str, str, str]]
"""Triples of a stage, a sentence on what it did, and a name to fill in for the ``{}`` in that sentence."""


def pipeline_rows(config: Config, results: Path, times: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return a row for each stage that had any work; `times` are the `stage_times` of the rules."""
    # Collect the names by stage and sentence, so that each sentence appears once, with all its names.
    stages: dict[str, dict[str, list[str]]] = {stage: defaultdict(list) for stage in RULES_BY_STAGE}
    for stage, sentence, name in (
        *_preparation_entries(config, results),
        *_training_entries(config),
        *_restoration_entries(config),
    ):
        stages[stage][sentence].append(name)
    rows = []
    for stage, work in stages.items():
        rules = [row for row in times if row["stage"] in RULES_BY_STAGE[stage]]
        time = format_clock(sum(row["seconds"] for row in rules)) if rules else None
        memory = max((row["memory"] for row in rules if row["memory"]), default=None)
        if sentences := [sentence.format(_list_names(names)) for sentence, names in work.items()]:
            rows.append({"stage": stage, "sentences": sentences, "time": time, "memory": memory})
    return rows


def _list_names(names: list[str]) -> str:
    names = list(dict.fromkeys(names))
    if len(names) > MAX_LISTED_NAMES:
        names = [*names[: MAX_LISTED_NAMES - 1], f"{len(names) - MAX_LISTED_NAMES + 1} more"]
    return join_with_and(names)


def _preparation_entries(config: Config, results: Path) -> StageEntries:
    references = (restoration.second_scan or config.truth(restoration) for restoration in config.restorations)
    truths = (name for name in references if name)
    for name in dict.fromkeys([*used_datasets(config), *truths]):
        yield (
            "Acquire",
            "Converted the raw data in {} to OME-Zarr.",
            _short_source_name(raw_source(config, name)),
        )
        if config.datasets[name].keep_every:
            yield "Acquire", "Simulated anisotropic slices for {}.", name
        elif config.datasets[name].degrade:
            yield "Acquire", "Simulated noisy or coarse scans for {}.", name
        store = layout.registered_store(results, name)
        if not (store / "zarr.json").exists():
            store = layout.metadata_copy(results, store)
        with suppress(StoreError):  # a ground truth of pairs has no such store
            yield from _alignment_entries(name, read_raw_metadata(store))


def _short_source_name(source: str) -> str:
    """Return the name of a source with its folder. The rest of an address may be secret."""
    path = Path(urlsplit(source).path if "://" in source else source)
    return Path(path.parent.name, path.name).as_posix()


def _alignment_entries(name: str, metadata: dict[str, Any]) -> StageEntries:
    """Yield the entry on the alignment of a dataset; separate images have none."""
    if metadata.get("kind") == "pairs":
        yield "Register", "Registered the image pairs of {}.", name
    elif metadata.get("slices_moved"):
        yield "Register", "Aligned the slices of {}.", name
    elif metadata.get("kind") != "images":
        yield "Register", "Checked the alignment of {}, and moved no slice.", name


def _training_entries(config: Config) -> StageEntries:
    for name in models_in_use(config):
        model = config.models[name]
        if model.weights:
            continue
        side = model.patches.size
        start = model.training.init_from
        for dataset in model.datasets:
            yield "Patches", f"Cut training patches of {side} x {side} pixels from {{}}.", dataset
        yield "Train", "Fine-tuned the model {}." if start else "Trained the model {} from scratch.", name


def _restoration_entries(config: Config) -> StageEntries:
    for restoration in config.restorations:
        task = TASKS[config.models[restoration.model].task]
        action = "Enlarged" if task.scale > 1 else "Denoised"
        if task.volumetric:
            action = "Filled the gaps of"
        yield "Restore", f"{action} {{}}.", restoration.dataset
        if restoration.calibration:
            names = f"{restoration.dataset} on {restoration.calibration.dataset}"
            yield "Calibrate", "Calibrated the uncertainty of {}.", names
        if config.truth(restoration):
            yield (
                "Evaluate",
                "Scored {} against the ground truth, beside classical methods.",
                restoration.dataset,
            )
        elif config.is_checked(restoration):
            yield "Evaluate", "Checked the result for {} without ground truth.", restoration.dataset


def stage_times(results: Path, names: set[str], training: dict[str, float]) -> list[dict[str, Any]]:
    """Return the number of jobs, their time in seconds and their peak memory in MiB, for each rule.

    * names: the subjects whose jobs count: datasets, models and ``dataset-model``
    * training: the seconds that each model's training run recorded itself
    """
    rows = []
    for rule in (rule for rules in RULES_BY_STAGE.values() for rule in rules):
        seconds = []
        memory = []
        for name, job in _benchmarked_jobs(layout.benchmarks(results) / rule, names):
            seconds.append(training[name] if rule == "train" and name in training else float(job["s"]))
            with suppress(ValueError):  # Snakemake writes NA or - for jobs too short to be sampled
                memory.append(float(job.get("max_rss") or "NA"))
        if seconds:
            times = {"jobs": len(seconds), "seconds": sum(seconds), "longest": max(seconds)}
            rows.append({"stage": rule, **times, "memory": max(memory, default=None)})
    return rows


def _benchmarked_jobs(folder: Path, names: set[str]) -> Iterator[tuple[str, dict[str, str]]]:
    """Yield the subject and the benchmark of each job of a rule; for workers only those of the newest run."""
    newest_worker_count: dict[str, str] = {}
    for path in sorted(folder.glob("*.tsv"), key=os.path.getmtime, reverse=True):
        worker = re.fullmatch(r"(.+)-\d+-of-(\d+)", path.stem)
        name, workers = worker.groups() if worker else (path.stem, "1")
        newest_worker_count.setdefault(name, workers)
        if name in names and workers == newest_worker_count[name]:
            lines = path.read_text(encoding="utf-8").splitlines()
            for job in csv.DictReader(lines, delimiter="\t"):
                yield name, job
