"""Train in this process, in several processes on this machine, or as the task of a SLURM job.

Conventions
-----------
* Shortly before a job's time limit, SLURM sends it SIGUSR2. The job then saves its state and requeues itself:
  up to the user's limit if there is one, and otherwise for as long as training advances.
* SIGTERM comes from scancel, from scontrol requeue, and from a preemption with a grace time. In the first two
  cases the job saves and exits, since SLURM knows whether it is to run again. After a preemption it requeues
  itself, because SLURM regards a job that exits during the grace time as failed.
* A process that fails reports why, and exits at once with an error. Then srun, or its parent, ends the
  others, which would otherwise wait for it in NCCL.
"""

import logging
import os
import pickle
import re
import signal
import socket
import subprocess
import sys
import traceback
from contextlib import suppress
from dataclasses import dataclass, replace
from multiprocessing.queues import SimpleQueue
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn

from emdiffuse.config import Model
from emdiffuse.models.backups import back_up_model, has_complete_weights, keep_previous_model, restore_backup
from emdiffuse.models.unfinished import resuming_advice
from emdiffuse.runtime.allocator import keep_freed_memory
from emdiffuse.runtime.errors import EmdiffuseError, LaunchError
from emdiffuse.runtime.files.atomic import atomic_file
from emdiffuse.runtime.files.disks import as_user_error
from emdiffuse.runtime.helpers import without_main_module
from emdiffuse.runtime.interruption import Interrupted, catch_signals
from emdiffuse.runtime.progress import logger, setup_logging
from emdiffuse.runtime.slurm.jobs import is_preempted
from emdiffuse.runtime.status import SNAPSHOT_VARIABLE
from emdiffuse.stores.facts import PatchMetadata, parse_metadata, require_provenance
from emdiffuse.stores.provenance import Provenance, read_provenance
from emdiffuse.stores.volume import read_store_metadata
from emdiffuse.training.checkpoints import saved_steps
from emdiffuse.training.provenance import expected_provenance, has_unfinished_state

if TYPE_CHECKING:  # submitit is only installed for clusters
    import submitit

GRACE_SECONDS = 3
"""Time in which the other processes may end by themselves after one has ended, and again after SIGTERM."""


@dataclass(frozen=True)
class TrainingJob:
    """A training run as a callable that can be submitted; most fields are the arguments of `training.train`.

    * requeues: largest number of requeues; None allows any number, as long as training advances.
    * stop_if_gpu_unusable: whether to fail on an unusable GPU instead of training on the CPU.
    """

    store: Path
    model: Model
    name: str
    experiment: Path
    device: str = "auto"
    requeues: int | None = None
    stop_if_gpu_unusable: bool = False

    @property
    def run(self) -> Path:
        """Folder of the state to resume from."""
        return self.experiment / "run"

    @property
    def job_name(self) -> str:
        """Name of its job in SLURM's queue, without spaces, which separate words in SLURM's output."""
        return re.sub(r"[^\w.-]+", "_", f"emdiffuse-train-{self.name}")

    @property
    def identity(self) -> str:
        """Hash of the settings, limits and data that a running job must match to be followed."""
        return self._provenance.hash

    @property
    def _provenance(self) -> Provenance:
        facts = parse_metadata(PatchMetadata, read_store_metadata(self.store), self.store)
        patches = require_provenance(facts, self.store)
        return expected_provenance(self.model, self.name, patches, self.experiment)

    def _is_current(self, model: Path) -> bool:
        """Return whether a finished model has these settings, and its training has not continued since."""
        provenance = self._provenance
        is_continued = has_unfinished_state(self.experiment, provenance)
        return read_provenance(model).hash == provenance.hash and not is_continued

    def is_finished(self) -> bool:
        """Return whether ``best`` holds the complete model of this run, and not a previous one."""
        best = self.experiment / "best"
        complete = all((best / name).exists() for name in ("metrics.json", "model.json"))
        return complete and self._is_current(best)

    def restore_from_copy(self) -> bool:
        """Return whether the finished model exists, or could be restored from its backup."""
        best = self.experiment / "best"
        if (best / "model.json").exists():
            back_up_model(best)
        is_whole = False
        with suppress(EmdiffuseError):  # its description is damaged
            is_whole = has_complete_weights(best) and self.is_finished()
        if not is_whole and not restore_backup(best, self._is_current):
            if keep_previous_model(best, self.run / "previous"):
                logger.info("%s: the previous model stays usable in %s", self.name, self.run / "previous")
            return False
        logger.info("%s: already trained on the same data with the same settings; nothing to do", self.name)
        return True

    def __call__(self) -> EmdiffuseError | None:
        """Train as a task of a job; return the error that ended it, for the process following the job."""
        import submitit

        os.environ.pop(SNAPSHOT_VARIABLE, None)  # a later run of the workflow follows this job
        setup_logging()
        environment = submitit.JobEnvironment()
        # address of the first node, on which srun runs; node names may not resolve
        address = os.environ.get("SLURM_LAUNCH_NODE_IPADDR") or environment.hostnames[0]
        port = 20000 + int(environment.raw_job_id) % 12000  # all tasks of a job derive the same port
        _set_rank(environment.global_rank, environment.local_rank, environment.num_tasks, address, port)
        time_limit_signal = signal.Signals[f"SIG{environment.USR_SIG}"]
        requeue = signal.getsignal(time_limit_signal)  # submitit's handler
        steps_at_start = saved_steps(self.run)
        try:
            train(self, signal.SIGTERM, signal.SIGINT, time_limit_signal)
        except Interrupted as interrupted:
            logger.info("%s", interrupted)
            if interrupted.number != time_limit_signal and not is_preempted(environment.raw_job_id):
                sys.exit(interrupted.exit_code)  # without a result: SLURM decides whether it runs again
            if obstacle := self._obstacle_to_requeue(steps_at_start):
                return LaunchError(f"{self.run}: {obstacle}")
            signal.signal(signal.SIGTERM, signal.SIG_DFL)  # SLURM ends a requeued job by SIGTERM
            try:
                assert callable(requeue)
                requeue(time_limit_signal, None)  # ends the first process through scontrol
            except subprocess.CalledProcessError as error:
                if error.returncode >= 0:
                    raise
                # while requeueing, SLURM ended scontrol, which belongs to the job, before this process
            while True:  # wait for SLURM to end this process; exiting would end the job
                signal.pause()
        except Exception as error:
            if environment.num_tasks > 1:
                _report_for_job(error, environment)
                _exit_at_once()
            if not isinstance(error, EmdiffuseError):
                raise
            return error
        return None

    def _obstacle_to_requeue(self, steps_at_start: object) -> str:
        """Return why the interrupted job should not run again, or else ""."""
        restarts = int(os.environ.get("SLURM_RESTART_COUNT", 0))
        if self.requeues is None and saved_steps(self.run) == steps_at_start:
            return "the training has not advanced in this job, so it is not requeued; raise its `runtime`"
        if self.requeues is not None and restarts >= self.requeues:
            return (
                f"the training was requeued {restarts} times, which is the limit that `requeues` sets; the "
                f"state is saved; {resuming_advice(self.run)}"
            )
        return ""

    def checkpoint(self) -> Any:
        """Return the work of a requeued job: the same, which resumes from its state."""
        import submitit

        return submitit.helpers.DelayedSubmission(self)


def train(training_job: TrainingJob, *signals: int) -> None:
    """Train in this process; save the state and stop when one of the signals arrives."""
    from emdiffuse.models.devices import require_usable_gpu
    from emdiffuse.training.train import train as run

    if training_job.stop_if_gpu_unusable:
        require_usable_gpu()
    keep_freed_memory()
    try:
        with catch_signals(*signals) as stop:
            run(
                training_job.store,
                training_job.model,
                training_job.name,
                training_job.experiment,
                training_job.device,
                stop,
            )
    except OSError as error:  # so that other processes get a readable cause too
        if failure := as_user_error(error):
            raise failure from error
        raise


def train_locally(training_job: TrainingJob, processes: int = 1) -> None:
    """Train on this machine, in one process or several that share each batch.

    SIGINT and SIGTERM save the state and raise `Interrupted`. If one process dies, the others are terminated.
    """
    if training_job.restore_from_copy():
        return
    from emdiffuse.models.gpus import claimed_devices

    with claimed_devices(training_job.device, processes) as devices:
        jobs = [replace(training_job, device=device) for device in devices]
        if processes == 1:
            train(jobs[0], signal.SIGINT, signal.SIGTERM)
        else:
            _train_in_processes(jobs)


def _train_in_processes(jobs: list[TrainingJob]) -> None:
    """Start a process for each job, forward signals to them, and raise what ended the first of them."""
    from torch.multiprocessing import ProcessExitedException, get_context, start_processes

    processes = len(jobs)
    cores = int(os.environ.get("OMP_NUM_THREADS", os.cpu_count() or 1))
    os.environ["OMP_NUM_THREADS"] = str(max(cores // processes, 1))
    log = next(
        (
            Path(handler.baseFilename)
            for handler in logger.handlers
            if isinstance(handler, logging.FileHandler)
        ),
        None,
    )
    failures = get_context("spawn").SimpleQueue()
    with catch_signals(signal.SIGINT, signal.SIGTERM) as stop:
        arguments = (jobs, free_port(), log, failures)
        with without_main_module():
            workers = start_processes(_train_rank, arguments, processes, join=False, start_method="spawn")
        has_forwarded_signal = False
        try:
            while not workers.join(0.5, grace_period=GRACE_SECONDS):
                if stop.number and not has_forwarded_signal:
                    has_forwarded_signal = True
                    for process in workers.processes:
                        os.kill(process.pid, stop.number)
        except ProcessExitedException as error:
            failure = None if failures.empty() else failures.get()
            # `_root_cause` expects the process that ended first at the front of this dictionary.
            exit_codes = {error.error_index: error.exit_code}
            exit_codes |= {number: process.exitcode or 0 for number, process in enumerate(workers.processes)}
            raise _root_cause(failure, exit_codes, stop.number, jobs[0].run) from None


def _root_cause(failure: Exception | None, codes: dict[int, int], received: int, run: Path) -> Exception:
    """Return the exception that explains why the processes ended.

    * failure: the first error that a process reported, if any.
    * codes: exit code by rank, starting with the process that ended first.
    * received: the signal that this process received, or 0.
    """
    from emdiffuse.training.parallel import LostProcess

    if failure is not None and not isinstance(failure, LostProcess):
        return failure
    rank = next(iter(codes))
    # A negative exit code is the number of the signal that killed a process.
    if failure is not None:  # a lost connection is a mere consequence if some process was killed
        killed = [rank for rank, code in codes.items() if code < 0 and code != -signal.SIGTERM]
        if not killed:
            return failure
        rank = killed[0]
    code = codes[rank]
    if code == 128 + received:  # the exit code of a process that stopped in response to this signal
        return Interrupted(received, f"{run}: the state is saved; {resuming_advice(run)}")
    cause = signal.Signals(-code).name if code < 0 else f"exit code {code}"
    return LaunchError(
        f"{run}: process {rank + 1} of {len(codes)} ended with {cause}; start again to resume from the "
        "last saved state"
    )


def _train_rank(
    rank: int,
    jobs: list[TrainingJob],
    port: int,
    log: Path | None,
    failures: SimpleQueue[Exception],
) -> None:
    """Train as one of several processes on this machine, and report an error to the parent process."""
    setup_logging(log if rank == 0 else None)
    _set_rank(rank, local_rank=rank, size=len(jobs), address="127.0.0.1", port=port)
    try:
        train(jobs[rank], signal.SIGINT, signal.SIGTERM)
    except Interrupted as interrupted:
        logger.info("%s", interrupted)
        sys.exit(interrupted.exit_code)
    except Exception as error:  # anything but our own errors is a defect, and keeps its traceback
        defect = RuntimeError(f"process {rank + 1} of {len(jobs)} failed:\n{traceback.format_exc()}")
        failures.put(error if isinstance(error, EmdiffuseError) else defect)
        _exit_at_once()


def _report_for_job(error: Exception, environment: submitit.JobEnvironment) -> None:
    """Log the error of a task, and make the first one the result of task 0, because only that is read."""
    from submitit.core.utils import JobPaths

    from emdiffuse.training.parallel import LostProcess

    # This is submitit's format for results. Our own errors are return values, hence "success".
    outcome = ("success", error) if isinstance(error, EmdiffuseError) else ("error", traceback.format_exc())
    logger.error("%s", outcome[1])
    result = JobPaths(environment.paths.folder, environment.job_id, 0).result_pickle
    slurm_knows_better = isinstance(error, LostProcess)  # after a lost node, the job runs again
    if not result.exists() and not slurm_knows_better:
        with atomic_file(result) as temporary:
            temporary.write_bytes(pickle.dumps(outcome))


def _exit_at_once() -> NoReturn:
    """Exit with an error, without the clean-up of Python, in which NCCL may wait for the other processes."""
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(1)


def free_port() -> int:
    """Return a free port of this machine."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


def _set_rank(rank: int, local_rank: int, size: int, address: str, port: int) -> None:
    """Set torchrun's environment variables, by which the processes of a run find each other."""
    os.environ.update(RANK=str(rank), LOCAL_RANK=str(local_rank), WORLD_SIZE=str(size))
    os.environ.update(MASTER_ADDR=address, MASTER_PORT=str(port))
