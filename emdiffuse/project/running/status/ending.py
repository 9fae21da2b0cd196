"""The last lines of a run: where its results are, the commands that show them, and the findings."""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Collection, Iterable
from pathlib import Path

from emdiffuse.config import Restoration
from emdiffuse.evaluation.findings import finding_lines, findings_by_dataset, loss_warnings
from emdiffuse.project.exports import exported_file
from emdiffuse.project.running.status.jobs import Job

MAX_LISTED_PATHS = 10
"""Maximum number of paths of one kind."""


def print_results(jobs: Iterable[Job], submitted: Collection[Job]) -> None:
    """List the finished results among the jobs of a run, those that it has `submitted` first."""
    finished = [job for job in jobs if job.state == "done" and all(map(os.path.exists, job.outputs))]
    finished.sort(key=lambda job: (job not in submitted, job.name))
    models = [Path(job.outputs[0]).parent for job in finished if job.rule == "train"]
    volumes = [Path(job.outputs[0]).parent for job in finished if job.rule == "pyramid"]
    exports = [exported_file(Path(job.outputs[0])) for job in finished if job.rule == "export_result"]
    reports = [Path(job.outputs[0]).with_suffix(".html") for job in finished if job.rule == "report"]

    lines = [*_format_paths("Trained models:", models), *_format_paths("Restored data:", volumes)]
    lines += _format_paths("Exported files:", exports)
    lines += _format_paths("The report, to open in a browser:", reports)
    if volumes:
        path = shlex.quote(str(volumes[0]))
        lines.append("To look at a result, and to get a paragraph for your methods section, run:")
        lines += [f"  emdiffuse view {path}", f"  emdiffuse provenance {path}"]
    for line in lines:
        print(line, file=sys.stderr)


def print_findings(results: Path, datasets: Iterable[str], restorations: Iterable[Restoration] = ()) -> None:
    """List what was found in the slices of some datasets, and which restorations have erased detail."""
    for line in finding_lines(findings_by_dataset(results, datasets)) + loss_warnings(results, restorations):
        print(line, file=sys.stderr)


def _format_paths(heading: str, paths: list[Path]) -> list[str]:
    if not paths:
        return []
    lines = [heading, *(f"  {path}" for path in paths[:MAX_LISTED_PATHS])]
    if len(paths) > MAX_LISTED_PATHS:
        lines.append(f"  and {len(paths) - MAX_LISTED_PATHS} more")
    return lines
