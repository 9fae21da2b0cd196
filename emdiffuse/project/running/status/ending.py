"""The last lines of a run: the findings, the verdicts, where the results are, and how to view them."""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Collection, Iterable, Sequence
from pathlib import Path

from emdiffuse.config import Restoration, layout
from emdiffuse.evaluation.findings import finding_lines, findings_by_dataset, loss_warnings
from emdiffuse.evaluation.report.files import read_json
from emdiffuse.project.exports import exported_file
from emdiffuse.project.running.status.jobs import Job
from emdiffuse.runtime.errors import escape_controls

MAX_LISTED = 10
"""Maximum number of verdicts, or of paths of one kind."""


def print_results(jobs: Iterable[Job], submitted: Collection[Job]) -> None:
    """List the finished results among the jobs of a run, those that it has `submitted` first."""
    finished = [job for job in jobs if job.state == "done" and all(map(os.path.exists, job.outputs))]
    finished.sort(key=lambda job: (job not in submitted, job.name))
    models = [Path(job.outputs[0]).parent for job in finished if job.rule == "train"]
    volumes = [Path(job.outputs[0]).parent for job in finished if job.rule == "pyramid"]
    exports = [exported_file(Path(job.outputs[0])) for job in finished if job.rule == "export_result"]
    reports = [Path(job.outputs[0]).with_suffix(".html") for job in finished if job.rule == "report"]

    lines = [*_format_list("Trained models:", models), *_format_list("Restored data:", volumes)]
    lines += _format_list("Exported files:", exports)
    lines += _format_list("The report, to open in a browser:", reports)
    if volumes:
        path = shlex.quote(str(volumes[0]))
        lines.append("To look at a result, and to get a paragraph for your methods section, run:")
        lines += [f"  emdiffuse view {path}", f"  emdiffuse provenance {path}"]
    for line in lines:
        print(escape_controls(line), file=sys.stderr)


def print_findings(results: Path, datasets: Iterable[str], restorations: Iterable[Restoration] = ()) -> None:
    """List what was found in the slices of some datasets, and which restorations have erased detail."""
    for line in finding_lines(findings_by_dataset(results, datasets)) + loss_warnings(results, restorations):
        print(escape_controls(line), file=sys.stderr)


def print_verdicts(results: Path) -> None:
    """List the report's verdict on each restoration."""
    numbers = read_json(layout.report(results).with_suffix(".json")) or {}
    for line in _format_list("Verdicts:", numbers.get("verdicts", ())):
        print(escape_controls(line), file=sys.stderr)


def _format_list(heading: str, items: Sequence[object]) -> list[str]:
    if not items:
        return []
    lines = [heading, *(f"  {item}" for item in items[:MAX_LISTED])]
    if len(items) > MAX_LISTED:
        lines.append(f"  and {len(items) - MAX_LISTED} more")
    return lines
