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
from dataclasses import dataclass, field, replace
from typing import Any, NoReturn

from pydantic import Field

from emdiffuse.config.settings import Section, added_field
from emdiffuse.models.unfinished import resuming_advice
from emdiffuse.runtime.errors import EmdiffuseError, LaunchError
from emdiffuse.runtime.extras import require
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.runtime.interruption import Interrupted, StopRequest, catch_signals
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.slurm.jobs import JobState, query_job
from emdiffuse.runtime.slurm.requests import JobRequest
from emdiffuse.runtime.slurm.temporary import wait_for_controller
from emdiffuse.runtime.slurm.watch import NOT_REQUEUED_MESSAGE, STUCK_MINUTES, StuckJobMonitor
from emdiffuse.runtime.slurm.wrapping import SlurmWrappers
from emdiffuse.training import slurm
from emdiffuse.training.checkpoints import saved_steps, training_lock
from emdiffuse.training.launch import TrainingJob
from emdiffuse.training.slurm import JobLog

POLL_SECONDS = 10.0
"""Longest time between two queries to SLURM."""
GRACE_SECONDS = 15.0
"""Time that a result may take to appear on a shared file system after its job has ended."""
NODE_FAILURES = ("NODE_FAIL", "BOOT_FAIL")
MAX_NODE_LOSSES_WITHOUT_PROGRESS = 3
"""Jobs in a row that may lose a node without having saved a new state."""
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


class Preempted(LaunchError):
    """Raised if a job is preempted and SLURM does not requeue it."""


class NodeLost(LaunchError):
    """Raised if a job has lost a node and SLURM does not requeue it."""


class Resources(Section):
    """Resources of a SLURM job."""

    partition: str | None = Field(None, description="Partition.")
    account: str | None = Field(None, description="Account to charge.")
    cluster: str | None = added_field(None, description="Cluster, at a site with several.")
    reservation: str | None = added_field(None, description="Reservation.")
    exclude: str | None = added_field(None, description="Nodes to avoid.")
    gres: str | None = added_field(None, description="Generic resources per node; they may include the GPUs.")
    qos: str | None = Field(None, description="Quality of service.")
    constraint: str | None = Field(None, description="Required features of the nodes.")
    nodes: int = Field(1, ge=1, description="Nodes.")
    gpus: int = Field(0, ge=0, description="GPUs per node, with one process each.")
    gpu_model: str | None = Field(None, description="Type of GPU.")
    extra: str = Field(
        "", description="Further options of sbatch, such as `--mail-type=END --reservation=em`."
    )
    cpus: int = Field(1, ge=0, description="Cores per process; 0 leaves them to SLURM.")
    memory_mb: int = Field(4000, ge=0, description="Memory per node, in MB; 0 requests none.")
    memory_mb_per_cpu: int | None = added_field(
        None, ge=1, description="Memory per core, instead of `memory_mb`."
    )
    minutes: int = Field(60, ge=1, description="Time limit, at which the job requeues itself.")
    requeue: bool = added_field(True, description="Whether SLURM may requeue the job.")
    requeues: int | None = Field(
        None,
        ge=0,
        description="Maximum number of requeues; by default any, as long as the training advances.",
    )
    stuck_minutes: int = added_field(
        STUCK_MINUTES, ge=0, description="Time after which a job that cannot start is cancelled; 0 is never."
    )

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
        node_losses: list[object] = []  # the saved steps at each lost node
        while attempts:
            job, is_new = _submit_when_accepted(work, resources, stop)
            log = JobLog(JobPaths(work.run / "slurm", job, 0).stdout, is_new)
            try:
                _follow_job(job, work, log, stop, resources.stuck_minutes)
                attempts -= 1
            except Preempted as preempted:
                logger.warning("%s; submitting it again, to resume", preempted)
                continue
            except NodeLost as lost:
                node_losses.append(saved_steps(work.run))
                _check_node_losses(lost, node_losses, resources.requeues)
                logger.warning("%s; submitting it again, to resume", lost)
                continue
            finally:
                log.drain()
            if work.is_finished():
                return
    raise LaunchError(f"job {job} ({work.job_name}) completed but left no {work.experiment / 'best'}")


def _check_node_losses(lost: NodeLost, node_losses: list[object], limit: int | None) -> None:
    """Raise an error if a run loses more nodes than the user's `limit`, or keeps losing them at one step."""
    if limit is not None and len(node_losses) > limit:
        raise LaunchError(f"{lost}, and `requeues` allows no further job; start again to resume")
    if node_losses.count(node_losses[-1]) > MAX_NODE_LOSSES_WITHOUT_PROGRESS:
        raise LaunchError(f"{lost}, as were others before it advanced; check the nodes, and start again")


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

    values = resources.model_dump(exclude={"requeue", "requeues", "stuck_minutes"}, exclude_none=True)
    options = JobRequest(**values, is_training=True).options()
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


@dataclass
class _JobMonitor:
    """Tracks a job between queries; `poll` raises an error once the job can no longer finish."""

    job: str
    label: str
    log: JobLog
    stuck_minutes: int
    _watch: StuckJobMonitor = field(default_factory=lambda: StuckJobMonitor(logger.warning))
    _last_running_state: JobState | None = None  # the last state in which it had nodes

    def poll(self, now: float) -> None:
        """Ask SLURM for the state of the job, at a time of the monotonic clock."""
        try:
            state = query_job(self.job)
        except LaunchError as error:
            logger.warning("%s", error)
            return
        condition = (state.state, state.reason) if state else None
        seconds = self._watch.seconds_in_situation(self.job, condition, now)
        if state:
            if not seconds:  # the state has just changed
                _log_state(self.label, state)
            self._follow_nodes(state)
            if cause := self._watch.cancellation_reason(state, seconds, self.stuck_minutes):
                self._fail(f"it {cause} for the rule `train`, and start again")

        reason = slurm.failure_reason(state)
        if not reason or seconds <= GRACE_SECONDS:
            return
        if state and _was_preempted(state):
            raise Preempted(f"{self.label}: it {NOT_REQUEUED_MESSAGE}")
        # Its tasks may have been reported dead before the node was.
        loss = self._lost_nodes_message()
        if not loss and state and state.state in NODE_FAILURES:
            loss = reason
        if loss:
            raise NodeLost(f"{self.label}: {loss}")
        self._fail(f"{reason}; its log is {self.log.path}" if self.log.path.exists() else reason)

    def _follow_nodes(self, state: JobState) -> None:
        """Remember where the job runs, and say if it was requeued because one of those nodes was lost."""
        if self._last_running_state and (
            state.state == "PENDING" or state.restarts > self._last_running_state.restarts
        ):
            if loss := self._lost_nodes_message():
                self._watch.warn_once(f"{self.label}: {loss}; attempt {state.restarts + 1} will resume")
            self._last_running_state = None
        if state.nodes:
            self._last_running_state = state

    def _lost_nodes_message(self) -> str:
        """Return which of the job's latest nodes are lost, or "" if none is."""
        lost = slurm.nodes_down(self._last_running_state.nodes) if self._last_running_state else []
        return f"its node {', '.join(lost)} was lost" if lost else ""

    def _fail(self, reason: str) -> NoReturn:
        slurm.cancel(self.job)
        raise LaunchError(f"{self.label}: {reason}")


def _was_preempted(state: JobState) -> bool:
    if state.state == "FAILED":  # a task that is preempted while it starts cannot requeue its job
        return state.preempted
    return state.state == "PREEMPTED"


def _follow_job(job: str, work: TrainingJob, log: JobLog, stop: StopRequest, stuck_minutes: int) -> None:
    """Wait for the end of a job."""
    from submitit.core.utils import JobPaths, pickle_load

    label = f"job {job} ({work.job_name})"
    result = JobPaths(work.run / "slurm", job, 0).result_pickle
    monitor = _JobMonitor(job, label, log, stuck_minutes)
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
            monitor.poll(now)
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
