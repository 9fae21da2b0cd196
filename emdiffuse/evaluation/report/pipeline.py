"""How long each stage of the pipeline took, according to Snakemake's benchmarks.

* ``results/benchmarks/{stage}/{what}.tsv`` is one job: its wall time in seconds (``s``) and its peak memory
  (``max_rss``, MiB). The time of an interrupted and resumed job counts from its last start.
* If several workers share a job, each has a file such as ``{what}-1-of-4.tsv``. Files of an earlier run with
  another number of workers are ignored.
* A *stage*, such as "Restore", consists of one or more Snakemake *rules*.
* For a training run, the time that it recorded itself, over all its starts and without queueing, is used.
"""

import csv
import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from emdiffuse.config import layout
from emdiffuse.config.stages import RULES_BY_STAGE
from emdiffuse.runtime.progress import format_clock


def pipeline_rows(times: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the time and the peak memory of each stage that ran, given the `stage_times` of the rules."""
    rows = []
    for stage, rules in RULES_BY_STAGE.items():
        if measured := [row for row in times if row["stage"] in rules]:
            time = format_clock(sum(row["seconds"] for row in measured))
            memory = max((row["memory"] for row in measured if row["memory"]), default=None)
            rows.append({"stage": stage, "time": time, "memory": memory})
    return rows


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
