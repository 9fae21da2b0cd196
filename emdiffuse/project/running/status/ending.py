"""The last lines of a run: the findings, a table of the results, and how to view them."""

import os
import shlex
import sys
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from emdiffuse.config import Config, Restoration, layout
from emdiffuse.decision.record import with_decisions
from emdiffuse.evaluation.findings import finding_lines, findings_by_dataset
from emdiffuse.evaluation.provenance import has_current_check
from emdiffuse.evaluation.report.captions import model_name
from emdiffuse.evaluation.result_warnings import result_warnings, warning_lines
from emdiffuse.project.running.data.unlisted import unlisted_results
from emdiffuse.project.running.status.jobs import SILENT_END_PHRASE, ScheduledJob, undecided
from emdiffuse.runtime.errors import escape_controls
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.runtime.files.records import json_or_empty
from emdiffuse.runtime.wording import abbreviated_list, plural, terminal_width, wrap_line
from emdiffuse.stores.metadata import is_finished

MAX_ROWS = 30
"""Most results in the table; the report has all."""
MAX_UNLISTED = 10
"""Most results that are named as no longer listed."""


class ResultRow(NamedTuple):
    """A trained model or a restoration in the table; the fields are its headings."""

    specimen: str
    model: str
    variant: str
    verdict: str
    path: str
    new: str

    def as_paragraph(self) -> list[str]:
        """Return its cells as a few lines, for a table that would be too wide."""
        subject = ", ".join(filter(None, (self.specimen, self.model, self.variant)))
        remark = " (new)" if self.new == "yes" else ""
        location = [f"  {self.path}{remark}"] if self.path else []
        return [": ".join(filter(None, (subject, self.verdict))), *location]


def print_lines(lines: Iterable[str]) -> None:
    """Print lines that may contain the names of files."""
    for line in lines:
        print(wrap_line(escape_controls(line)), file=sys.stderr)


def print_results(
    config: Config,
    results: Path,
    jobs: Collection[ScheduledJob],
    submitted: Collection[ScheduledJob],
    has_report: bool,
) -> None:
    """Print the results among the jobs of a run, in the order of the configuration.

    * submitted: the jobs that this run has executed.
    * has_report: whether the report is up to date, so that its verdicts apply.
    """
    done = [job for job in jobs if job.state == "done" and all(map(os.path.exists, job.outputs))]
    finished = {(job.rule, job.name): job for job in done}
    refused = undecided(jobs)
    numbers = json_or_empty(layout.report(results).with_suffix(".json")) if has_report else {}
    entries = {f"{entry['dataset']}/{entry['label']}": entry for entry in numbers.get("results", ())}
    config = with_decisions(config, results)

    rows = []
    for name, model in config.models.items():
        if job := finished.get(("train", name)):
            metrics = json_or_empty(Path(job.outputs[0]).with_name("metrics.json"))
            subject = (abbreviated_list(model.datasets, 2), name, "", metrics.get("verdict", ""))
            rows.append(ResultRow(*subject, *_location(job, submitted)))
    stores = []
    warnings = {}
    for item in config.restorations:
        if job := finished.get(("pyramid", f"{item.dataset}/{item.label}")):
            warnings[item.title] = result_warnings(config, item, results)
            subject = _describe_restoration(config, item, entries.get(job.name, {}), warnings[item.title])
            rows.append(ResultRow(*subject, *_location(job, submitted)))
            stores.append(rows[-1])
        elif item.key in refused:
            rows.append(ResultRow(item.dataset, "", "", "No result; see the error below", "", ""))

    lines = _format_table(rows) + warning_lines(warnings)
    lines += [note for entry in entries.values() for note in entry.get("notes", ())][:MAX_ROWS]
    unchecked = (item for item in config.restorations if not (config.is_checked(item) or config.truth(item)))
    has_untested = any(not has_current_check(item, results) for item in unchecked)
    if has_report and has_untested and config.check is None:
        lines.append("To test every result on its own data, add `check: true` to the configuration.")
    if has_report:
        lines.append(f"The report, to open in a browser: {layout.report(results)}")
    if stores:
        path = shlex.quote(max(stores, key=lambda row: row.new).path)
        lines.append(f"To look at a result: emdiffuse view {path}")
    print_lines(lines)


def _describe_restoration(
    config: Config, item: Restoration, entry: Mapping[str, Any], warnings: Sequence[str]
) -> tuple[str, str, str, str]:
    """Return the specimen, the models, the variant and the verdict; `entry` is what the report says."""
    models = " + ".join(model_name(config, name) for name in (item.denoiser, item.model) if name)
    gain = f" ({entry['gain']})" if entry.get("gain") else ""
    parts = [entry.get("verdict", "") + gain, plural(len(warnings), "warning") if warnings else ""]
    return item.dataset, models, entry.get("differences", ""), "; ".join(filter(None, parts))


def _location(job: ScheduledJob, submitted: Collection[ScheduledJob]) -> tuple[str, str]:
    """Return the path of a job's result, and whether this run has made it."""
    return str(Path(job.outputs[0]).parent), "yes" if job in submitted else "no"


def _format_table(rows: Sequence[ResultRow]) -> list[str]:
    """Return the lines of the table, without empty columns. If it is too long, earlier results give way."""
    if not rows:
        return []
    shown = set(sorted(rows, key=lambda row: row.new, reverse=True)[:MAX_ROWS])
    table = [ResultRow._fields, *(row for row in rows if row in shown)]
    columns = [column for column in zip(*table, strict=True) if any(column[1:])]
    padded = [[cell.ljust(max(map(len, column))) for cell in column] for column in columns]
    lines = ["  ".join(cells).rstrip() for cells in zip(*padded, strict=True)]
    if max(map(len, lines)) > terminal_width():
        lines = [line for row in rows if row in shown for line in row.as_paragraph()]
    return [*lines, f"and {len(rows) - MAX_ROWS} more"] if len(rows) > MAX_ROWS else lines


def print_failures(failed: Collection[ScheduledJob]) -> None:
    """Print the sentence and the log of each failed job."""
    if any(job.group and SILENT_END_PHRASE in job.reason for job in failed):
        print_lines(["A crash also stops its batch; at the next start, its dataset runs on its own."])
    print_lines([f"{len(failed)} failed; correct this and start again to do what is left:"])
    for job in failed:
        reference = f" (see {job.log})" if job.has_log() else ""
        print_lines([f"error: {job.reason}{reference}"])


def print_findings(results: Path, datasets: Iterable[str]) -> None:
    """List what was found in the slices of some datasets."""
    print_lines(finding_lines(findings_by_dataset(results, datasets)))


def print_unlisted(config: Config, folder: Path) -> None:
    """Name the results in a run's folder that the configuration no longer lists, unless a run has done so."""
    unlisted = sorted(map(str, _unlisted_results(config, folder)))
    record = layout.workflow_state(folder) / "unlisted.json"
    named = json_or_empty(record).get("paths", [])
    if unnamed := sorted(set(unlisted).difference(named)):
        paths = abbreviated_list(unnamed, MAX_UNLISTED)
        print_lines([f"No longer in the configuration or the report, but kept on disk: {paths}"])
    if unlisted != named:
        with suppress(OSError):
            write_json(record, {"paths": unlisted})


def _unlisted_results(config: Config, folder: Path) -> Iterator[Path]:
    yield from filter(is_finished, unlisted_results(config, folder / layout.RESULTS))
    for run in folder.glob(layout.training_run(Path(), "*").as_posix()):
        model = layout.model(folder, run.parent.name)
        if run.parent.name not in config.models and model.exists():
            yield model
