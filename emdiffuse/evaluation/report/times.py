"""Time and memory of the stages, as measured by Snakemake (its ``benchmark`` files).

Conventions
-----------
* ``results/benchmarks/{stage}/{what}.tsv`` is one job: its wall time in seconds (``s``) and its peak memory
  (``max_rss``, MiB). The time of an interrupted and resumed job counts from its last start.
* Workers are ``...-1-of-4.tsv``; files of an earlier run with another number of workers are ignored.
* The time that a training recorded itself, summed over its starts and without queueing, replaces the job's.
"""

from __future__ import annotations

import csv
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from emdiffuse.config import layout
from emdiffuse.config.stages import STAGES


def stage_times(results: Path, names: set[str], training: dict[str, float]) -> list[dict[str, Any]]:
    """Return the number of jobs, their time in seconds and their peak memory in MiB, for each rule.

    Only jobs about `names` (datasets, models, ``dataset-model``) count. `training` holds the seconds that
    each model's training recorded itself.
    """
    rows = []
    for rule in (rule for rules in STAGES.values() for rule in rules):
        seconds, memory = [], []
        for name, job in _jobs(layout.benchmarks(results) / rule, names):
            seconds.append(training[name] if rule == "train" and name in training else float(job["s"]))
            with suppress(ValueError):  # Snakemake writes NA or - for jobs too short to be sampled
                memory.append(float(job.get("max_rss") or "NA"))
        if seconds:
            times = {"jobs": len(seconds), "seconds": sum(seconds), "longest": max(seconds)}
            rows.append({"stage": rule, **times, "memory": max(memory, default=None)})
    return rows


def _jobs(folder: Path, names: set[str]) -> Iterator[tuple[str, dict[str, str]]]:
    """Yield the subject and the figures of each job of a rule; for workers only those of the newest run."""
    files: dict[tuple[str, int], list[Path]] = {}
    for path in sorted(folder.glob("*.tsv")):
        worker = re.fullmatch(r"(.+?)(?:-(\d+)-of-(\d+))?", path.stem)
        assert worker is not None
        if worker[1] in names:
            files.setdefault((worker[1], int(worker[3] or 1)), []).append(path)
    newest: dict[str, list[Path]] = {}
    for name, workers in sorted(files, key=lambda key: max(path.stat().st_mtime for path in files[key])):
        newest[name] = files[name, workers]
    for name, paths in newest.items():
        for path in paths:
            lines = path.read_text(encoding="utf-8").splitlines()
            yield from ((name, job) for job in csv.DictReader(lines, delimiter="\t"))
