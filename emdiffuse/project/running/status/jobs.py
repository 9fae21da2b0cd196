"""The jobs of a run, and the record of their states that `emdiffuse progress` reads.

The record has one line of JSON per event. Its first line says where the configuration came from, and the
first line of a job describes it; later ones update its fields. Times are those of the file system, so that
they can be compared with files that other machines wrote.
"""

import json
import os
import re
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field, fields
from pathlib import Path
from typing import Any, Literal

from emdiffuse.config import layout
from emdiffuse.config.restorations import shown_name
from emdiffuse.project.jobs.orders import has_succeeded
from emdiffuse.project.rules import PARENT_RULES
from emdiffuse.project.running.configuration import ConfigOrigin
from emdiffuse.runtime.files.atomic import safe_name
from emdiffuse.runtime.files.disks import DISK_FULL_ERRNOS, MIN_FREE_BYTES, describe_failure
from emdiffuse.runtime.slurm.watch import NEVER_STARTS_MESSAGE, NOT_REQUEUED_MESSAGE
from emdiffuse.runtime.status import Status, earlier_log, messages_file, status_file

JobState = Literal["waiting", "submitted", "done", "failed"]
REFUSED_PHRASE = "was refused by SLURM"
REFUSAL_MESSAGES = re.compile(
    r"(?s)sbatch failed\. The error message was '(.*?)'\.\n|Job submission failed with exception: (.*)"
)
"""How Snakemake's plugin reports that sbatch has refused a job, or that it has done so itself."""
SILENT_END_PHRASE = "ended without a message"
FAILURE_EXPLANATIONS = {
    "TIMEOUT": "reached its time limit without saving any work; raise `runtime` of this rule in the profile",
    "OUT_OF_MEMORY": "ran out of memory; raise `mem_mb` of this rule in the profile",
    "CANCELLED": "was cancelled",
    "NODE_FAIL": "lost its node",
}


@dataclass(eq=False)
class ScheduledJob:
    """A job of one of our rules, or one of its workers, as a run schedules it.

    * outputs: the files of the result that it contributes to.
    * needs: the logs of the jobs that it depends on, which identify them.
    * marker: the file that holds its outcome; see `jobs.orders`.
    * group: the marker of the batch of short jobs to which it belongs, if any.
    * comment: the comment by which it, or its batch, is found in SLURM's queue.
    * since: the time of its last submission.
    * reason: why it failed.
    """

    rule: str
    wildcards: dict[str, str]
    outputs: list[str]
    log: str
    needs: list[str] = field(default_factory=list)
    marker: str = ""
    group: str = ""
    comment: str = ""
    state: JobState = "waiting"
    since: float = 0.0
    reason: str = ""

    @property
    def name(self) -> str:
        """The dataset, model or restoration that the job works on."""
        return job_subject(self.wildcards) or self.rule

    @property
    def title(self) -> str:
        """The beginning of a sentence about the job."""
        return f"{shown_name(self.name)}: the job `{self.rule}`"

    @property
    def was_refused(self) -> bool:
        """Whether the job failed because SLURM did not accept it, or would not run it."""
        return REFUSED_PHRASE in self.reason or self.is_stuck

    @property
    def is_stuck(self) -> bool:
        """Whether the job was given up because waiting for it would never end."""
        return NEVER_STARTS_MESSAGE in self.reason or NOT_REQUEUED_MESSAGE in self.reason

    def runs_in(self, comment: str) -> bool:
        """Return whether the job is, or is part of, the SLURM job with this comment."""
        return bool(self.comment) and comment == self.comment

    def has_started(self) -> bool:
        """Return whether the job has written to its log since it was submitted."""
        return is_newer(Path(self.log), self.since)

    def has_finished(self) -> bool:
        """Return whether the job has succeeded, which the main process may not know yet."""
        return bool(self.marker) and has_succeeded(self.marker)

    def has_log(self) -> bool:
        """Return whether the log has any content; Snakemake creates an empty one for a job that never ran."""
        return Path(self.log).exists() and Path(self.log).stat().st_size > 0

    def remove_log(self) -> None:
        """Remove the log of an earlier run, which would be cited if the job never started."""
        for file in (Path(self.log), earlier_log(Path(self.log)), messages_file(Path(self.log))):
            file.unlink(missing_ok=True)

    def status(self) -> Status:
        """Return the progress or the error that the job has reported since it was submitted."""
        file = status_file(Path(self.log))
        return Status.read(file) if is_newer(file, self.since) else Status()

    def messages(self) -> list[tuple[int, str]]:
        """Return the level and text of the warnings and announcements that the job has left for the run."""
        with suppress(OSError, ValueError):
            *lines, _being_written = messages_file(Path(self.log)).read_bytes().split(b"\n")
            return [tuple(json.loads(line)) for line in lines]
        return []

    def work_folders(self, run: Path) -> Iterator[Path]:
        """Yield the folders of a `run` in which the job saves work that it can resume."""
        results = run / layout.RESULTS
        if self.rule == "train":
            yield layout.training_run(run, self.name)
        elif self.rule in ("restore", "stitch", "pyramid"):
            plan = plan_path(self.name, results)
            yield from (path for path in plan.parent.glob("*") if path.is_dir())
        elif self.wildcards.keys() - {"scatteritem"} == {"dataset"}:
            # A job on a dataset works in hidden folders beside the store that it contributes to.
            registers = PARENT_RULES.get(self.rule, self.rule) in ("register", "split_pairs")
            store = (layout.registered_store if registers else layout.acquired_store)(results, self.name)
            prefixes = (f".{store.name}.", f".{safe_name(store.name)}.")
            yield from (path for path in store.parent.glob(".*") if path.name.startswith(prefixes))

    def cause_of_failure(self, message: str) -> str:
        """Return one sentence on why the job failed: from its status, or from its executor's `message`."""
        if self.is_stuck:  # its executor only knows that it was cancelled
            return self.reason
        if error := self.status().error or next(self._full_disk_errors(), ""):
            return error
        if refusal := REFUSAL_MESSAGES.search(message):
            return f"{self.title} {REFUSED_PHRASE}: {' '.join((refusal[1] or refusal[2] or '').split())}"
        if state := next((state for state in FAILURE_EXPLANATIONS if state in message), None):
            return f"{self.title} {FAILURE_EXPLANATIONS[state]}"
        return f"{self.title} {SILENT_END_PHRASE}; it crashed or was killed, perhaps for lack of memory"

    def _full_disk_errors(self) -> Iterator[str]:
        """Yield an error for each file of the job that has no room. Only writing reveals a full quota."""
        for name in (*self.outputs, self.log):
            path = Path(name)
            try:
                folder = next(parent for parent in path.parents if parent.is_dir())
                with tempfile.TemporaryFile(dir=folder) as trial:
                    trial.write(bytes(MIN_FREE_BYTES))
            except OSError as error:
                if error.errno in DISK_FULL_ERRNOS:
                    yield describe_failure(path.resolve(), "written", error.errno)


def undecided(jobs: Iterable[ScheduledJob]) -> set[str]:
    """Return the keys of the restorations whose job `decide` has failed, as when a model is refused."""
    return {job.name for job in jobs if job.rule == "decide" and job.state == "failed"}


class JobRecord:
    """The file with the states of the jobs in a run's `folder`."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.path = layout.job_record(folder)

    def begin(self, origin: ConfigOrigin) -> None:
        """Replace the record of the previous run."""
        self.path.parent.mkdir(parents=True, exist_ok=True)
        # Relative paths let a copy of the folder read its own files.
        files = [_relative_to_cwd(file) for file in origin.files]
        self._write("w", [{"origin": asdict(ConfigOrigin(files, origin.values)), "prefix": str(self.folder)}])

    def add(self, jobs: Iterable[ScheduledJob]) -> None:
        """Describe jobs that have joined the run."""
        common = {"folder": str(self.folder), "since": self.now()}
        self._write("a", (asdict(job) | common for job in jobs))

    def update(self, jobs: list[ScheduledJob], **changes: Any) -> None:
        """Change fields of some jobs, in memory and in the record."""
        for job in jobs:
            vars(job).update(changes)
        with suppress(OSError):  # a full disk or a deleted folder must not end the run
            self._write("a", ({"log": job.log, **changes} for job in jobs))

    def now(self) -> float:
        """Return the present time of the file system."""
        self.path.parent.mkdir(parents=True, exist_ok=True)
        self.path.touch()
        return self.path.stat().st_mtime

    def read(self) -> list[ScheduledJob]:
        """Return the jobs of the latest run, with paths that are valid from the working directory."""
        merged: dict[str, dict[str, Any]] = {}
        for event in self._events():
            merged.setdefault(event.get("log", ""), {}).update(event)
        return [self._job_from_record(values) for values in merged.values() if "folder" in values]

    def origin(self) -> tuple[ConfigOrigin, Path]:
        """Return where the latest run read its configuration, and the `prefix` of its folder."""
        first = next(self._events(), {})
        if "origin" not in first:
            return ConfigOrigin(["config.yaml"], {}), Path()
        return ConfigOrigin(**first["origin"]), Path(first["prefix"])

    def _events(self) -> Iterator[dict[str, Any]]:
        with suppress(OSError):
            for line in self.path.read_bytes().splitlines():
                with suppress(ValueError):  # a line that is being written
                    yield json.loads(line)

    def _job_from_record(self, values: dict[str, Any]) -> ScheduledJob:
        def relocate(path: str) -> str:
            with suppress(ValueError):  # a user's rule may have its files elsewhere
                return str(self.folder / Path(path).relative_to(values["folder"]))
            return path

        job = ScheduledJob(
            **{key.name: values[key.name] for key in fields(ScheduledJob) if key.name in values}
        )
        job.log = relocate(job.log)
        if job.marker:  # it lies in the working directory of the run, above any `prefix`
            prefix = Path(values["folder"])
            workdir = self.folder.joinpath(*[".."] * len(prefix.parts))
            job.marker = job.marker if prefix.is_absolute() else os.path.normpath(workdir / job.marker)
        job.outputs = [relocate(output) for output in job.outputs]
        job.needs = [relocate(log) for log in job.needs]
        return job

    def _write(self, mode: str, events: Iterable[dict[str, Any]]) -> None:
        with self.path.open(mode, encoding="utf-8") as file:
            file.write("".join(f"{json.dumps(event, default=str)}\n" for event in events))


def _relative_to_cwd(file: str) -> str:
    """Return the path of a file from the working directory, if it lies inside."""
    with suppress(ValueError):
        return str(Path(file).relative_to(Path.cwd()))
    return file


def with_dependents[Key](jobs: set[Key], needs: Mapping[Key, Iterable[Key]]) -> set[Key]:
    """Return some jobs, and all that need their results, directly or not.

    `needs` maps each job to the jobs that it depends on.
    """
    while new_dependents := {job for job in needs if not jobs.isdisjoint(needs[job])} - jobs:
        jobs = jobs | new_dependents
    return jobs


def job_subject(wildcards: Mapping[str, str]) -> str:
    """Return what a job works on: a dataset, a model, or ``dataset/model``."""
    return "/".join(wildcards[key] for key in ("dataset", "model") if key in wildcards)


def plan_path(name: str, results: Path) -> Path:
    """Return the path of the plan of a restoration, whose `name` is ``dataset/model``."""
    return layout.plan(results, *name.split("/"))


def is_newer(path: Path, time: float) -> bool:
    """Return whether a file exists and was written at or after a time."""
    try:
        return path.stat().st_mtime >= time
    except OSError:
        return False
