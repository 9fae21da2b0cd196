"""Run Snakemake with the given arguments, show its stages, findings and gains, and keep its output in a log.

The progress comes from the workflow's record of its jobs, which `emdiffuse progress` reads too.
"""

from __future__ import annotations

import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from itertools import takewhile
from pathlib import Path
from typing import Any

from tqdm import tqdm

from emdiffuse.config.layout import RESULTS, report
from emdiffuse.config.stages import RULES_BY_STAGE
from emdiffuse.evaluation.findings import finding_lines, findings_by_dataset
from emdiffuse.evaluation.report.files import evaluation_label, read_json
from emdiffuse.evaluation.report.verdicts import result_gains
from emdiffuse.evaluation.verdict import Gain, verdict_against_shipped
from emdiffuse.project.running.status.jobs import Job, JobRecord
from emdiffuse.runtime.progress import format_clock
from emdiffuse.runtime.wording import plural

LOG = Path("logs/demo.log")
REPORT = report(RESULTS)
POLL_SECONDS, LAST_LINES = 0.5, 20


def main(arguments: list[str]) -> int:
    """Run the workflow, and return its exit code."""
    LOG.parent.mkdir(exist_ok=True)
    print(f"Running the workflow; its full output is in {LOG}.", flush=True)
    with LOG.open("ab") as log:
        LOG.touch()
        start, offset = LOG.stat().st_mtime, log.tell()
        process = subprocess.Popen(["snakemake", *arguments], stdout=log, stderr=log)
    signal.signal(signal.SIGINT, lambda *_: None)  # Ctrl+C reaches Snakemake too, which then stops its jobs
    signal.signal(signal.SIGTERM, lambda *_: process.terminate())
    had_jobs = show_stages(snapshots(process, start))
    if process.returncode:
        print(*errors(LOG.read_bytes()[offset:].decode(errors="replace")), sep="\n", file=sys.stderr)
        print(f"The workflow did not finish; see {LOG}. Start it again to continue.", file=sys.stderr)
        return process.returncode
    if had_jobs:
        jobs = JobRecord(Path()).read()
        datasets = [job.name for job in jobs if job.rule == "acquire"]
        for line in finding_lines(findings_by_dataset(RESULTS, datasets)):
            print(line)
    else:
        print("Nothing to do: all results are up to date.")
    if numbers := read_json(REPORT.with_suffix(".json")):
        print("", *gain_lines(numbers), sep="\n")
        print(f"To see the images before and after, open {REPORT.resolve()}")
    return 0


def gain_lines(numbers: dict[str, Any]) -> Iterator[str]:
    """Yield what the restorations and the training have gained, from the numbers of the report."""
    if numbers["evaluations"]:
        yield "Gains in PSNR over the best classical method, measured against the ground truth:"
    for evaluation in numbers["evaluations"]:
        psnr, *_ = result_gains(evaluation)
        dataset, model = evaluation["dataset"], evaluation_label(evaluation)
        yield f"  {dataset}, by {model}: {psnr.amount} over {psnr.rival}"
    for row in numbers["against_shipped"]:
        dataset, model = row.pop("dataset"), row.pop("model")
        yield f"Training {model}, tested on {dataset}: {verdict_against_shipped(Gain(**row))}."


def snapshots(process: subprocess.Popen[bytes], start: float) -> Iterator[list[Job]]:
    """Yield the jobs of the run that began at `start` at intervals, and once more when it has ended."""
    while process.returncode is None:
        with suppress(subprocess.TimeoutExpired):
            process.wait(POLL_SECONDS)
        yield [job for job in JobRecord(Path()).read() if job.since >= start]


def show_stages(states: Iterator[list[Job]]) -> bool:
    """Print each stage when it ends, above a bar in a terminal. Return whether there were any jobs."""
    start, pending, jobs = time.monotonic(), dict(RULES_BY_STAGE), []
    layout = "{elapsed:>5}  {n} of {total} jobs done; {desc}"
    with tqdm(total=0, bar_format="starting", leave=False, disable=None, dynamic_ncols=True) as bar:
        for jobs in filter(None, states):
            for stage, rules in list(pending.items()):
                if result := outcome([job for job in jobs if job.rule in rules]):
                    bar.write(f"{format_clock(time.monotonic() - start):>5}  {stage}: {result}")
                    sys.stdout.flush()
                    del pending[stage]
            bar.bar_format, bar.total, bar.n = layout, len(jobs), sum(job.state == "done" for job in jobs)
            running = (f"{job.rule} {job.name}" for job in jobs if job.state == "submitted")
            bar.set_description_str(", ".join(dict.fromkeys(running)))
    return bool(jobs)


def outcome(jobs: list[Job]) -> str:
    """Return how the jobs of a stage have ended, or nothing if some are still to come."""
    if failed := dict.fromkeys(job.name for job in jobs if job.state == "failed"):
        return f"failed for {', '.join(failed)}"
    if not jobs or any(job.state != "done" for job in jobs):
        return ""
    ran = sum(job.has_started() for job in jobs)
    return f"done ({plural(ran, 'job')})" if ran else "up to date"


def errors(output: str) -> list[str]:
    """Return the workflow's closing list of errors, or else the end of Snakemake's output."""
    lines = output.splitlines()
    count = len(list(takewhile(lambda line: line.startswith("error: "), reversed(lines))))
    return lines[-(count or LAST_LINES) :]


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
