"""Train as a SLURM job: submit it, or find it running, and follow it to its end.

Conventions
-----------
* A job is submitted by submitit (one task per GPU, or per node without GPUs) under the name
  ``emdiffuse-train-{model}``. Its files are in ``run/slurm/``, and ``run/job.json`` names it, so that a
  second start follows it instead of submitting another. A job that still waits is replaced if its request
  has changed.
* The state is read from ``scontrol`` and from the job's result, because submitit relies on accounting
  (sacct), and without it never notices a dead job.
* SIGINT and SIGTERM cancel the job. SIGKILL and a lost connection do not: start again to follow it.
"""

import json
import os
import signal
import sys
import time
from contextlib import closing
from dataclasses import replace
from typing import Any

from pydantic import Field

from emdiffuse.config.settings import Section
from emdiffuse.models.unfinished import resuming_advice
from emdiffuse.runtime.errors import EmdiffuseError, LaunchError
from emdiffuse.runtime.extras import require
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.runtime.interruption import Interrupted, StopRequest, catch_signals
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.slurm.jobs import JobState, query_job
from emdiffuse.runtime.slurm.requests import JobRequest
from emdiffuse.runtime.slurm.temporary import wait_for_controller
from emdiffuse.runtime.slurm.watch import STUCK_MINUTES, StuckJobMonitor
from emdiffuse.runtime.slurm.wrapping import SlurmWrappers
from emdiffuse.training import slurm
from emdiffuse.training.checkpoints import saved_steps, training_lock
from emdiffuse.training.launch import TrainingJob
from emdiffuse.training.slurm import JobLog

POLL_SECONDS = 10.0
"""Longest time between two queries to SLURM."""
GRACE_SECONDS = 15.0
"""Time that a result may take to appear on a shared file system after its job has ended."""
MAX_LOSSES_WITHOUT_PROGRESS = 3
"""Jobs in a row that may be lost without having saved a new state."""
FIXED_SBATCH_OPTIONS = (
    "JOB_NAME",
    "TIMELIMIT",
    "MEM_PER",
    "OUTPUT",
    "ERROR",
    "OPEN_MODE",
    "SIGNAL",
    "NO_REQUEUE",
)
"""Options of sbatch that every training job sets, by the names of their environment variables."""


class JobLost(LaunchError):
    """Raised if a job is preempted or loses a node, and SLURM does not requeue it."""


class Resources(Section, JobRequest):
    """The request of a training job, which requeues itself at its time limit.

    * requeue: whether SLURM may requeue the job.
    * requeues: the most requeues; by default any number, as long as the training advances.
    * stuck_minutes: the time after which a job that cannot start is cancelled; 0 is never.
    """

    memory_mb: int = Field(4000, ge=0)
    minutes: int = Field(60, ge=1)
    is_training: bool = True
    requeue: bool = True
    requeues: int | None = Field(None, ge=0)
    stuck_minutes: int = Field(STUCK_MINUTES, ge=0)

    def request(self) -> dict[str, Any]:
        """Return the values that a job cannot change once it is submitted."""
        return self.model_dump(mode="json", exclude={"stuck_minutes"})


def train_on_slurm(work: TrainingJob, resources: Resources) -> None:
    """Train as a SLURM job, new or already submitted by an earlier start, and follow it to its end."""
    if work.restore_from_copy():
        return
    require("submitit", "cluster", "Training as a SLURM job")
    from submitit.core.utils import JobPaths

    store = work.store.resolve()
    experiment = work.experiment.resolve()
    work = replace(work, store=store, experiment=experiment, requeues=resources.requeues)
    slurm.require_plain_folder(work.experiment)
    if resources.cluster:  # for the commands that follow the job
        os.environ["SLURM_CLUSTERS"] = resources.cluster
    with catch_signals(signal.SIGINT, signal.SIGTERM) as stop:
        attempts = 2  # resubmit once if the job ends without leaving the model
        losses: list[object] = []  # the saved steps at each lost job
        while attempts:
            job, is_new = _submit_when_accepted(work, resources, stop)
            log = JobLog(JobPaths(work.run / "slurm", job, 0).stdout, is_new)
            try:
                _follow_job(job, work, log, stop, resources.stuck_minutes)
                attempts -= 1
            except JobLost as lost:
                losses.append(saved_steps(work.run))
                _check_losses(lost, losses, resources.requeues)
                logger.warning("%s; submitting it again, to resume", lost)
            finally:
                log.drain()
            if work.is_finished():
                return
    raise LaunchError(f"job {job} ({work.job_name}) completed but left no {work.experiment / 'best'}")


def _check_losses(lost: JobLost, losses: list[object], limit: int | None) -> None:
    """Raise an error if a run loses more jobs than the user's `limit`, or keeps losing them at one step."""
    if limit is not None and len(losses) > limit:
        raise LaunchError(f"{lost}, and `requeues` allows no further job; start again to resume")
    if losses.count(losses[-1]) > MAX_LOSSES_WITHOUT_PROGRESS:
        raise LaunchError(f"{lost}, as were others before it advanced; start again, or change its partition")


def _submit_when_accepted(work: TrainingJob, resources: Resources, stop: StopRequest) -> tuple[str, bool]:
    """Return the job to follow, and whether it is new, as soon as SLURM accepts it."""

    def is_stopped() -> bool:
        return bool(stop.number)

    wait_for_controller(logger.warning, is_stopped)  # it is asked about the job of an earlier start
    try:
        if not is_stopped():
            with closing(SlurmWrappers(logger.warning, is_stopped)):
                return _attach_or_submit(work, resources)
    except LaunchError:
        if not is_stopped():
            raise
    signal_name = signal.Signals(stop.number).name
    raise Interrupted(stop.number, f"received {signal_name}: {work.job_name} was not submitted")


def _attach_or_submit(work: TrainingJob, resources: Resources) -> tuple[str, bool]:
    """Return the job to follow, and whether it is new, under a lock."""
    work.run.mkdir(parents=True, exist_ok=True)
    record_file = work.run / "job.json"
    with training_lock(work.run / "launch.lock"):
        record = json.loads(record_file.read_text(encoding="utf-8")) if record_file.exists() else None
        state = query_job(record["job"]) if record else None
        if record and state and state.name == work.job_name and state.state not in slurm.END_STATE_REASONS:
            if _may_follow(record, state, work, resources):
                return record["job"], False
            slurm.cancel(record["job"])
        job = _submit(work, resources)
        record = {"job": job, "name": work.job_name, "identity": work.identity}
        write_json(record_file, record | {"request": resources.request()})
        logger.info("submitted job %s (%s); its files are in %s", job, work.job_name, work.run / "slurm")
        return job, True


def _may_follow(record: dict[str, Any], state: JobState, work: TrainingJob, resources: Resources) -> bool:
    """Return whether the job of an earlier start matches the current request, and log why."""
    job = record["job"]
    if record["identity"] != work.identity:
        logger.info("job %s is training with other settings or data; cancelling it", job)
        return False
    is_changed = record.get("request") != resources.request()
    if state.state != "PENDING":
        logger.info("job %s (%s) is already training; following it", job, work.job_name)
        if is_changed:
            logger.warning(
                "it keeps its earlier resources; to change them, run `scancel %s` and start again", job
            )
        return True
    if is_changed:
        logger.info("job %s is waiting with other resources; replacing it", job)
        return False
    logger.info("job %s (%s) is already in the queue; following it", job, work.job_name)
    return True


def _submit(work: TrainingJob, resources: Resources) -> str:
    """Submit a job; return its number."""
    import submitit
    from submitit.core.utils import FailedJobError

    options = resources.options()
    options["export"] = "ALL"  # whatever the site's default is, as for the other jobs
    options["requeue" if resources.requeue else "no-requeue"] = True
    cpus = resources.cpus
    overridden = [*FIXED_SBATCH_OPTIONS, *(name.upper().replace("-", "_") for name in options)]
    if resources.gpus:
        overridden += ["GPUS", "GRES"]
    with slurm.submission_environment(overridden):
        # submitit gets no limit on requeues, because the job enforces its own.
        executor = submitit.SlurmExecutor(work.run / "slurm", max_num_timeout=sys.maxsize)
        executor.update_parameters(
            job_name=work.job_name,
            stderr_to_stdout=True,
            signal_delay_s=min(120, 10 * resources.minutes),  # before the time limit; less for short jobs
            wckey=None,  # submitit's own name is refused where keys are checked
            additional_parameters=options | slurm.sbatch_options(resources.extra),
            # srun inherits neither the cores nor the log mode from sbatch
            srun_args=[
                *([f"--cpus-per-task={cpus}"] if cpus else []),
                "--open-mode=append",
                "--export=ALL",
                "--kill-on-bad-exit=1",
            ],
            setup=[
                f"export OMP_NUM_THREADS={cpus or 1} OMP_WAIT_POLICY=PASSIVE",
                # Each task must see the cards of its job; --gpu-bind=none would also show those of others.
                "unset SLURM_GPUS_PER_TASK SLURM_TRES_PER_TASK SLURM_TRES_BIND",
            ],
        )
        try:
            return str(executor.submit(work).job_id)
        except FailedJobError as error:
            reason = " ".join(str(error).replace("sbatch: error:", "").split())
            raise LaunchError(f"{work.job_name}: sbatch refused the job: {reason}") from None


def _check_job(
    job: str, label: str, log: JobLog, watch: StuckJobMonitor, stuck_minutes: int, now: float
) -> None:
    """Ask SLURM about a job, and raise an error once it can no longer finish; `now` is the monotonic time."""
    try:
        state = query_job(job)
    except LaunchError as error:
        logger.warning("%s", error)
        return
    seconds = watch.seconds_in_situation(job, (state.state, state.reason) if state else None, now)
    if state and not seconds:  # the state has just changed
        _log_state(label, state)
    if state and (cause := watch.cancellation_reason(state, seconds, stuck_minutes)):
        slurm.cancel(job)
        raise LaunchError(f"{label}: it {cause} for the rule `train`, and start again")

    reason = slurm.failure_reason(state)
    if not reason or seconds <= GRACE_SECONDS:
        return
    if state and (loss := slurm.loss_reason(state)):
        raise JobLost(f"{label}: {loss}")
    raise LaunchError(f"{label}: {reason}" + (f"; its log is {log.path}" if log.path.exists() else ""))


def _follow_job(job: str, work: TrainingJob, log: JobLog, stop: StopRequest, stuck_minutes: int) -> None:
    """Wait for the end of a job."""
    from submitit.core.utils import JobPaths, pickle_load

    label = f"job {job} ({work.job_name})"
    result = JobPaths(work.run / "slurm", job, 0).result_pickle
    watch = StuckJobMonitor(logger.warning)
    start_time = time.monotonic()
    last_poll = -POLL_SECONDS
    while not result.exists():
        if stop.number:
            slurm.cancel(job)
            signal_name = signal.Signals(stop.number).name
            advice = resuming_advice(work.run)
            raise Interrupted(
                stop.number,
                f"received {signal_name}: {label} is cancelled, its state is saved; {advice}",
            )
        log.drain()
        now = time.monotonic()
        # Poll more often at first, when most jobs start or fail.
        interval = min(1 + (now - start_time) / 20, POLL_SECONDS)
        if now - last_poll > interval:
            last_poll = now
            _check_job(job, label, log, watch, stuck_minutes, now)
        time.sleep(0.5)
    outcome, value = pickle_load(result)
    if outcome == "error":
        slurm.cancel(job)  # other processes of the job may still run
        raise RuntimeError(f"{label} failed because of a bug; its log is {log.path}\n{value}")
    if isinstance(value, EmdiffuseError):
        slurm.cancel(job)
        raise LaunchError(f"{label}: {value}; its log is {log.path}")


def _log_state(label: str, state: JobState) -> None:
    if state.state == "PENDING":
        attempt = f" for attempt {state.restarts + 1}" if state.restarts else ""
        logger.warning("%s is waiting in the queue%s (%s)", label, attempt, state.reason)
    elif state.state == "RUNNING":
        logger.info("%s is running on %s", label, state.nodes)
