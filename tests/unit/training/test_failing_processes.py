"""One of several processes fails, while the others wait for it as they do in NCCL."""

import os
import pickle
import re
import signal
import threading
import time
from pathlib import Path

import pytest
import torch
import torch.distributed as dist
from dying import fork_server
from learning import model_settings

from emdiffuse.runtime.errors import DataError
from emdiffuse.training import launch
from emdiffuse.training.launch import TrainingJob

NCCL = "NCCL error in: NCCLUtils.cpp:94, unhandled system error\nLast error:\nno space in /dev/shm/nccl-Ab12"
FAULTS = {
    "memory": (torch.OutOfMemoryError("CUDA out of memory"), "^DeviceError: .*memory"),
    "nccl": (dist.DistBackendError(NCCL), "^LaunchError: .*/dev/shm/nccl-Ab12.*NCCL_DEBUG"),
    "defect": (RuntimeError("CUDA error: uncorrectable ECC error"), "process 2 of 2.*\nTraceback"),
}


def hang(*arguments):
    """Wait like a call of NCCL, in which no signal handler runs."""
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    time.sleep(600)


def train_until_the_fault(job: TrainingJob, fault: str, report: Path) -> None:
    def backward(loss):
        if os.environ["RANK"] == "0":
            hang()
        raise FAULTS[fault][0]

    start = torch.multiprocessing.start_processes
    torch.multiprocessing.start_processes = lambda *a, **options: start(
        *a, **options | {"start_method": "fork"}
    )
    torch.Tensor.backward, dist.destroy_process_group, launch.GRACE_SECONDS = backward, hang, 0.1
    try:
        launch.train_locally(job, 2)
    except Exception as error:
        report.write_text(f"{type(error).__name__}: {error}", encoding="utf-8")


def exit_code_of(function, *arguments) -> int | None:
    process = fork_server().Process(target=function, args=arguments)
    process.start()
    process.join(300)
    code = process.exitcode
    process.kill()
    return code


@pytest.mark.slow
@pytest.mark.parametrize("fault", FAULTS)
def test_failure_of_one_process_ends_all_and_is_named(store, tmp_path, fault):
    job = TrainingJob(store, model_settings(), "m", tmp_path / "m", "cpu")
    assert exit_code_of(train_until_the_fault, job, fault, tmp_path / "error") == 0
    assert re.search(FAULTS[fault][1], (tmp_path / "error").read_text())


def fail_as_second_task(folder: Path) -> None:
    def train(*arguments):
        threading.Thread(target=time.sleep, args=(600,)).start()  # which Python would wait for at its exit
        raise DataError("p.zarr: a chunk is missing")

    os.environ.update(SUBMITIT_EXECUTOR="slurm", SUBMITIT_FOLDER=str(folder), SLURM_JOB_ID="7")
    os.environ.update(SLURM_NTASKS="2", SLURM_PROCID="1", SLURM_LOCALID="1", SLURM_JOB_NODELIST="localhost")
    launch.train = train
    TrainingJob(folder, model_settings(), "m", folder)()


@pytest.mark.slow
def test_failure_of_any_task_is_the_result_of_its_job(tmp_path):
    assert exit_code_of(fail_as_second_task, tmp_path) == 1  # so that srun ends the others
    _, error = pickle.loads((tmp_path / "7_0_result.pkl").read_bytes())
    assert isinstance(error, DataError) and "a chunk is missing" in str(error)
