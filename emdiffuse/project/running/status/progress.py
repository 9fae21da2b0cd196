"""The state of every dataset and stage of a run, for `emdiffuse progress`.

It combines the record of the latest run's jobs, their status files, SLURM's queue, and the results
themselves, which also show work that was done outside the workflow.

A *stage* is the work of one rule on one dataset, model or restoration; several jobs (*workers*) may share it.
"""

import os
import shutil
import time
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Literal, get_args

from tqdm import tqdm

from emdiffuse.config import layout
from emdiffuse.config.restorations import shown_name
from emdiffuse.project.jobs.judging import NEW, Judge
from emdiffuse.project.jobs.listing import list_jobs
from emdiffuse.project.rules import PARENT_RULES, RULES
from emdiffuse.project.running.folder import enter_run_folder, is_running
from emdiffuse.project.running.status.jobs import JobRecord, ScheduledJob, is_newer, job_subject, plan_path
from emdiffuse.restoration.plans.plan import WORK_PREFIX, Plan, read_plan
from emdiffuse.restoration.running.written import describe_kept, measure_progress
from emdiffuse.runtime.errors import EmdiffuseError, StoreError
from emdiffuse.runtime.files.records import json_or_empty
from emdiffuse.runtime.paths import files_below
from emdiffuse.runtime.progress import format_duration
from emdiffuse.runtime.slurm.jobs import QueuedJob, queued_jobs
from emdiffuse.runtime.status import TRAINING_STATUS_FILE, Status, status_file
from emdiffuse.runtime.wording import abbreviated_list
from emdiffuse.stores.metadata import is_finished
from emdiffuse.training.curve import latest_validation

StageState = Literal["failed", "running", "queued", "stopped", "stale", "waiting", "deleted", "done"]
STATES: tuple[StageState, ...] = get_args(StageState)
"""The states by priority: a stage shows the earliest one in this list that any of its workers has."""
ACTIVITY_WINDOW_SECONDS = 600.0
"""Work outside the workflow counts as running if it wrote a file within this time."""
MAX_LINES = 30
"""With more datasets and models than this, those in the same state share a line."""
ACQUIRING_RULES = ("acquire", "keep_every", "degrade")
StageKey = tuple[str, str]
"""The name of the dataset, model or restoration that a stage works on, and the name of its rule."""


@dataclass(frozen=True)
class StageStatus:
    """The state of a stage for a dataset, model or restoration; `detail` is a reason or a message."""

    name: str
    stage: str
    state: StageState
    percent: float | None = None
    seconds_left: float | None = None
    detail: str = ""
    log: str | None = None

    def __str__(self) -> str:
        text = f"{self.stage} {self.state}"
        if self.percent is not None:
            text += f", {self.percent:.0f} %"
        if self.seconds_left is not None:
            text += f", {format_duration(self.seconds_left)} left"
        if self.state == "failed":
            return f"{text}: {self.detail} (see {self.log})" if self.log else f"{text}: {self.detail}"
        return f"{text} ({self.detail})" if self.detail else text


def run_folder(path: Path) -> tuple[Path, Path]:
    """Return the folder of a run and its results folder, given either."""
    if any((path / name).exists() for name in (layout.RESULTS, "Snakefile")):
        return path, path / layout.RESULTS
    folder = path.parent if path.name else Path("..")
    is_in_run_folder = any((folder / name).exists() for name in ("Snakefile", "experiments", "logs"))
    if path.is_dir() or (path.name == layout.RESULTS.name and is_in_run_folder):
        return folder, path
    raise StoreError(f"{path}: there is no such folder; give the folder of a run, or its results folder")


def read_stages(folder: Path, results: Path) -> list[StageStatus]:
    """Return the states of all stages of a run, sorted by name and then in the order of the pipeline."""
    # Start from the recorded jobs, and add what the results show.
    jobs = JobRecord(folder).read()
    active = is_running(folder)
    queue = _queued_jobs_of_run(folder) if any(job.state == "submitted" for job in jobs) else []
    workers: dict[tuple[str, str], list[StageStatus]] = defaultdict(list)
    for job in jobs:
        workers[job.name, job.rule].append(_job_state(job, _find_in_queue(job, queue, folder), active))
    stages = {key: _combine_workers(states) for key, states in workers.items()}
    _add_results(stages, folder, results)

    # Mark finished stages that are out of date.
    if not active:
        done = {key for key, stage in stages.items() if stage.state == "done"}
        for key, reason in outdated_jobs(folder, done).items():
            stages[key] = replace(stages[key], state="stale", detail=reason)

    # Add the details of training runs and restorations.
    for key, stage in stages.items():
        if stage.state == "stopped":
            stages[key] = stage = replace(stage, seconds_left=None)
        if stage.stage == "train" and stage.state in ("running", "stopped"):
            validation = latest_validation(layout.training_run(folder, stage.name))
            stages[key] = replace(stage, detail=validation or stage.detail)
        if stage.stage == "restore" and stage.state in ("running", "stopped", "done"):
            details = (stage.detail, _describe_reuse(plan_path(stage.name, results)))
            stages[key] = replace(stage, detail="; ".join(detail for detail in details if detail))
    rank = {rule: number for number, rule in enumerate(RULES)}
    return sorted(
        stages.values(),
        key=lambda status: (status.stage == "report", status.name, rank.get(status.stage, len(rank))),
    )


def _describe_reuse(plan: Path) -> str:
    """Return how much a restoration has kept of its earlier result, if anything."""
    if any(plan.parent.glob(f"{WORK_PREFIX}*/kept.json")):  # reading all plans of a sheet would be slow
        with suppress(EmdiffuseError, OSError):  # a job may be replacing it
            return describe_kept(read_plan(plan))
    return ""


def _add_results(stages: dict[tuple[str, str], StageStatus], folder: Path, results: Path) -> None:
    """Add what the results show to the recorded stages: other stages, and how far workers have come."""
    recorded = {*stages, *((name, "acquire") for name, rule in stages if rule in ACQUIRING_RULES)}
    finished = {name for (name, rule), stage in stages.items() if (rule, stage.state) == ("pyramid", "done")}
    for stage in _stages_from_files(folder, results, skip=finished):
        key = (stage.name, stage.stage)
        if key not in recorded:
            stages[key] = stage
        elif (known := stages.get(key)) and known.state in ("running", "stopped") and not known.percent:
            stages[key] = replace(known, percent=stage.percent, seconds_left=stage.seconds_left)


def _job_state(job: ScheduledJob, queued: QueuedJob | None, active: bool) -> StageStatus:
    """Return the state of a job; `active` says whether the run's main process lives."""
    stage = StageStatus(job.name, job.rule, "done", log=job.log)
    status = job.status()
    if job.state == "done":
        # The rules in `PARENT_RULES` write only a part of a store, and leave no outputs of their own.
        is_kept = job.rule in PARENT_RULES or all(map(os.path.exists, job.outputs))
        return stage if is_kept else replace(stage, state="deleted")
    if job.has_finished():
        return stage
    if job.state == "waiting":
        return replace(stage, state="waiting")
    if job.state == "failed":
        return replace(stage, state="failed", detail=job.reason, log=None if job.was_refused else job.log)
    if queued and queued.state == "PENDING":
        return replace(stage, state="queued", detail=f"job {queued.number}: {queued.reason}")
    if status.error:
        return replace(stage, state="failed", detail=status.error)
    if not (active or queued):
        return replace(stage, state="stopped")
    if queued and not job.has_started():
        return replace(stage, state="queued", detail=f"in job {queued.number}")
    if job.group and not job.has_started():
        return replace(stage, state="waiting")
    return _with_progress(replace(stage, state="running"), status)


def _with_progress(stage: StageStatus, status: Status) -> StageStatus:
    """Add the progress that a command has reported to a stage."""
    if status.share is None:
        return stage
    return replace(stage, percent=100 * status.share, seconds_left=status.seconds_left, detail=status.label)


def _combine_workers(workers: list[StageStatus]) -> StageStatus:
    """Return the state of a stage from those of its workers."""
    stage = min(workers, key=lambda worker: STATES.index(worker.state))
    if stage.state != "running" or len(workers) == 1:
        return stage
    percents = [100 if worker.state == "done" else worker.percent or 0 for worker in workers]
    times = [worker.seconds_left for worker in workers if worker.seconds_left is not None]
    detail = f"workers: {_count_states(workers)}"
    return replace(
        stage, percent=sum(percents) / len(percents), seconds_left=max(times, default=None), detail=detail
    )


def _count_states(stages: Iterable[StageStatus]) -> str:
    """Return how many stages are in each state, such as "1 running, 3 done"."""
    counts = Counter(stage.state for stage in stages)
    return ", ".join(f"{counts[state]} {state}" for state in STATES if counts[state])


def _stages_from_files(folder: Path, results: Path, skip: set[str]) -> Iterator[StageStatus]:
    """Yield the states that the results show by themselves, except for the restorations in `skip`."""
    # Datasets: each has a store NAME.ome.zarr, or a work folder .NAME.ome.zarr.* while that is written.
    for rule, store in (("acquire", layout.acquired_store), ("register", layout.registered_store)):
        for path in store(results, "*").parent.glob("*.ome.zarr*"):
            name = path.name.removeprefix(".").rpartition(".ome.zarr")[0]
            if is_finished(store(results, name)):
                yield StageStatus(name, rule, "done")
            elif path.is_dir() and path.name.startswith("."):  # its work folder
                status = Status.read(status_file(folder / "logs" / rule / f"{name}.log"))
                yield _with_progress(
                    StageStatus(name, rule, _state_from_file_times([path, *path.rglob("*")])), status
                )

    # Models, which are trained or imported.
    for experiment in folder.glob("experiments/*"):
        rule = "train" if (experiment / "run").exists() else "import_weights"
        file = experiment / "run" / TRAINING_STATUS_FILE
        if file.exists():
            yield _with_progress(
                StageStatus(experiment.name, rule, _state_from_file_times([file])), Status.read(file)
            )
        elif (layout.model(folder, experiment.name) / "model.json").exists():
            yield StageStatus(experiment.name, rule, "done")
        elif rule == "train":
            yield StageStatus(experiment.name, rule, "stopped")

    # Restorations, whose plans lie in the folders DATASET/LABEL.
    for plan in results.glob(str(layout.plan(Path(), "*", "*"))):
        name = "/".join(plan.parts[-3:-1])
        if name not in skip:
            with suppress(EmdiffuseError, OSError):  # a job may be replacing it
                yield _restoration_stage(name, read_plan(plan))


def _state_from_file_times(files: Iterable[Path]) -> StageState:
    return (
        "running"
        if any(is_newer(file, time.time() - ACTIVITY_WINDOW_SECONDS) for file in files)
        else "stopped"
    )


def _restoration_stage(name: str, plan: Plan) -> StageStatus:
    """Return the state of a restoration from its store."""
    if is_finished(plan.restored):
        return StageStatus(name, "restore", "done")
    stage, fraction_done, seconds_left, is_active = measure_progress(plan, ACTIVITY_WINDOW_SECONDS)
    return StageStatus(name, stage, "running" if is_active else "stopped", 100 * fraction_done, seconds_left)


def _find_in_queue(job: ScheduledJob, queue: list[QueuedJob], folder: Path) -> QueuedJob | None:
    """Return the SLURM job of one of ours: by its comment, or by the number of its training job."""
    number = ""
    if job.rule == "train":
        record = layout.training_run(folder, job.name) / "job.json"
        number = str(json_or_empty(record).get("job", ""))
    for queued in queue:
        if queued.number == number or job.runs_in(queued.comment):
            return queued
    return None


def _queued_jobs_of_run(folder: Path) -> list[QueuedJob]:
    """Return the user's SLURM jobs that were submitted from a run's folder, or from one around it."""
    here = folder.resolve()
    return [queued for queued in queued_jobs() if here.is_relative_to(Path(queued.folder).resolve())]


def disk_use(folder: Path, results: Path) -> dict[str, int]:
    """Return the bytes in each folder of results and of the models, and under ``free`` those that are left.

    A file with several hard links counts once, and for a hidden folder only if no other one has it.
    """
    sizes = {}
    seen = set()
    for top in (*sorted(results.glob("[!.]*")), folder / "experiments", *sorted(results.glob(".*"))):
        if not top.is_dir():
            continue
        sizes[top.name] = 0
        for file in files_below(top):
            with suppress(OSError):  # jobs rename their files
                status = file.stat()
                if status.st_ino not in seen:
                    sizes[top.name] += status.st_size
                if status.st_nlink > 1:
                    seen.add(status.st_ino)
    return sizes | {"free": shutil.disk_usage(results if results.exists() else folder).free}


def format_progress(stages: Sequence[StageStatus], disk: dict[str, int], active: bool) -> str:
    """Return an overview: a line for each dataset, model and restoration, the totals, and the disk use."""
    by_name: dict[str, list[StageStatus]] = defaultdict(list)
    for stage in stages:
        by_name[shown_name(stage.name)].append(stage)
    names: dict[tuple[str, str], list[str]] = defaultdict(list)
    for name, its_stages in by_name.items():
        # Names with the same key share a line. In a short list, the key includes the name, so none do.
        line_key = (_describe(its_stages), name if len(by_name) <= MAX_LINES else "")
        names[line_key].append(name)
    lines = [f"{abbreviated_list(same, 1)}: {text}" for (text, _), same in names.items()]
    totals = _count_states(stages) or "none has begun"
    sizes = {name: tqdm.format_sizeof(size, "B") for name, size in disk.items()}
    free = sizes.pop("free")
    used = ", ".join(f"{name} {size}" for name, size in sizes.items()) or "nothing used"
    status = f"The workflow is {'running' if active else 'not running'}. Stages: {totals}."
    return "\n".join([*lines, status, f"Disk: {used}; {free} free."])


def _describe(stages: list[StageStatus]) -> str:
    """Return the stages of a dataset in one line, such as "acquire, register done; restore waiting"."""
    listed: dict[str, list[str]] = defaultdict(list)
    for stage in stages:
        listed[str(stage).removeprefix(f"{stage.stage} ")].append(stage.stage)
    return "; ".join(f"{', '.join(names)} {state}" for state, names in listed.items())


def outdated_jobs(folder: Path, done: Collection[StageKey]) -> dict[StageKey, str]:
    """Return why some of the stages that are `done` are out of date."""
    reasons: dict[StageKey, str] = {}
    # The next run reports what is wrong with the configuration.
    with suppress(EmdiffuseError, OSError), enter_run_folder(folder) as (config, prefix):
        judge = Judge(list_jobs(config, prefix))
        for job in judge.jobs.values():
            rules = [job.rule, *job.parts, *(["acquire"] if job.rule in ACQUIRING_RULES else [])]
            keys = [(job_subject(job.wildcards) or job.rule, rule) for rule in rules]
            if any(key in done for key in keys) and (cause := judge.due([job.id]).get(job.id)):
                is_stale = cause.text != NEW and (cause.purpose != "replace" or job.damage())
                reasons |= {key: cause.text for key in keys if key in done and is_stale}
    return reasons
