"""Training runs as jobs of a real cluster: how they end, where they resume, and the launcher's messages."""

import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest
from helpers import write_volume
from jobs import TYPED_GPUS, run, state, submit, wait_until

from emdiffuse.config import Model
from emdiffuse.patches.cut import cut_patches
from emdiffuse.runtime.status import SNAPSHOT_VARIABLE
from emdiffuse.training.train import train

SETTINGS = {
    "task": "vemdiffuse-i",
    "datasets": ["a"],
    "factor": 3,
    "patches": {"size": 32, "validation": 0.25},
    "network": {"channels": 8, "multipliers": [1, 2], "blocks": 1},
    "training": {"steps": 10**6, "patience": None, "batch": 4, "warmup": 2, "validate_every": 10},
}
"""A training that lasts until it is stopped, however fast the machine is."""
BRIEF = {"minutes": 0.2}
"""A training that ends soon, but reports a step before that even on a busy machine."""


@pytest.fixture(scope="module")
def store(cluster, specimen, tmp_path_factory) -> Path:
    folder = tmp_path_factory.mktemp("patches")
    volume = write_volume(folder / "a.ome.zarr", specimen[:48, :64, :64], (10, 10, 10))
    cut_patches([volume], Model.model_validate(SETTINGS), folder / "p.zarr")
    return folder / "p.zarr"


class Launcher:
    """A process of `emdiffuse train --launcher submitit`, as started by a user."""

    def __init__(self, store: Path, folder: Path, training: dict, **resources) -> None:
        self.run, self.log = folder / "run", folder / "log.txt"
        settings = {**SETTINGS, "training": {**SETTINGS["training"], **training}}
        asked = {"partition": "gpu", "gpus": 1, "memory_mb": 1000, "minutes": 10, **resources}
        arguments = ["train", str(store), "m", str(folder), "--settings", json.dumps(settings)]
        launcher = ["--launcher", "submitit", "--resources", json.dumps(asked)]
        self.command = [sys.executable, "-m", "emdiffuse.cli", "--log", str(self.log), *arguments, *launcher]
        self.start()

    def start(self) -> None:
        self.process = subprocess.Popen(self.command, stderr=subprocess.PIPE, text=True)

    @property
    def job(self) -> str:
        return json.loads((self.run / "job.json").read_text())["job"]

    def wait_for(self, pattern: str, seconds: float = 180) -> re.Match[str]:
        """Wait until the log has a line that matches."""

        def look():
            assert self.process.poll() in (None, 0), self.process.stderr.read()
            return self.log.exists() and re.search(pattern, self.log.read_text())

        return wait_until(look, seconds, f"'{pattern}' in {self.log}")

    def ended(self, seconds: float = 180) -> tuple[int, list[str]]:
        """Wait for its end; return its exit code and its errors."""
        try:
            _, text = self.process.communicate(timeout=seconds)
        finally:
            if self.process.poll() is None:
                self.process.kill()
                run("scancel", self.job)
        assert "Traceback" not in text or "error" in text
        return self.process.returncode, [line for line in text.splitlines() if line.startswith("error:")]


def test_requeued_job_resumes_until_it_is_out_of_requeues(store, tmp_path):
    launcher = Launcher(store, tmp_path, {}, requeues=1)
    launcher.wait_for("step 10 ")
    assert run("squeue", "--noheader", f"--jobs={launcher.job}", "--format=%j %P") == "emdiffuse-train-m gpu"
    run("scontrol", "requeue", launcher.job)
    launcher.wait_for(r"(?s)resumes from step [1-9].*validation PSNR", 300)
    saved = (launcher.run / "state.pt").read_bytes()
    run("scancel", "--signal=USR2", launcher.job)
    code, (error,) = launcher.ended()
    assert code == 1 and str(launcher.run) in error and "requeued" in error
    assert (launcher.run / "state.pt").read_bytes() != saved


def test_restarted_launcher_reattaches_to_its_job(store, tmp_path, monkeypatch):
    snapshots = [tmp_path / f"run-{number}.json" for number in (1, 2)]  # of two runs of the workflow
    snapshots[0].touch()
    monkeypatch.setenv(SNAPSHOT_VARIABLE, str(snapshots[0]))
    launcher = Launcher(store, tmp_path, {"minutes": 0.75})  # outlasts a restart on a busy machine
    launcher.wait_for("step 10 ")
    job = launcher.job
    launcher.process.kill()
    launcher.process.communicate()
    assert state(job) == "RUNNING"
    monkeypatch.setenv(SNAPSHOT_VARIABLE, str(snapshots[0].rename(snapshots[1])))
    launcher.start()
    launcher.wait_for("is already training; following it")
    assert launcher.ended() == (0, []) and launcher.job == job
    assert (tmp_path / "best/model.safetensors").exists()


def test_job_is_cancelled_by_new_settings_and_by_ctrl_c(store, tmp_path):
    old = Launcher(store, tmp_path, {})
    old.wait_for("is running on n")
    job = old.job
    old.process.kill()
    old.process.communicate()
    new = Launcher(store, tmp_path, {"validate_every": 7})
    new.wait_for("step 7 .*validation PSNR")
    assert new.job != job and state(job) == "CANCELLED"
    (new.run / "state.pt").unlink(missing_ok=True)
    new.process.send_signal(signal.SIGINT)
    code, (error,) = new.ended()
    assert code == 130 and f"job {new.job}" in error
    assert state(new.job) == "CANCELLED" and (new.run / "state.pt").exists()


def test_failing_job_gives_one_line_error(store, tmp_path):
    code, errors = Launcher(store, tmp_path / "nan", {"learning_rate": 1e30}).ended()
    assert code == 1 and len(errors) == 1 and "failed_batch.json" in errors[0]
    code, errors = Launcher(store, tmp_path / "refused", {}, partition="nowhere").ended()
    assert code == 1 and len(errors) == 1 and "nowhere" in errors[0]


def test_two_node_job_resumes_after_its_time_limit_and_ends_if_a_process_dies(store, tmp_path):
    launcher = Launcher(store, tmp_path, {}, nodes=2, gpus=0, minutes=20)
    launcher.wait_for("step 10 ")
    run("scontrol", "update", f"JobId={launcher.job}", "EndTime=now+120")  # so near that SLURM warns the job
    saved = launcher.wait_for(r"received SIGUSR2; the state after step (\d+) is saved")[1]
    wait_until(lambda: state(launcher.job) == "PENDING", 180, "the job is requeued")
    run("scontrol", "update", f"JobId={launcher.job}", "TimeLimit=20")
    launcher.wait_for(rf"(?s)resumes from step {saved}\b.*validation PSNR", 300)
    assert "attempt 2" in launcher.log.read_text()
    os.kill(tasks(launcher)[-1], signal.SIGKILL)  # as if out of memory; the other must not wait for it
    code, (error,) = launcher.ended()
    assert code == 1 and f"job {launcher.job} (emdiffuse-train-m)" in error
    assert state(launcher.job) in ("FAILED", "CANCELLED")


def tasks(launcher: Launcher) -> list[int]:
    """The processes of its job, in order of their start."""
    pids = []
    for proc in Path("/proc").glob("[0-9]*"):
        try:
            words = (proc / "cmdline").read_bytes().decode().split("\0")
        except OSError:
            continue
        if (
            "submitit.core._submit" in words
            and str(launcher.run / "slurm") in words
            and "srun" not in words[0]
        ):
            pids.append(int(proc.name))
    return sorted(pids)


def test_processes_that_request_one_gpu_each_see_exactly_those_of_their_job(store, tmp_path, monkeypatch):
    """Each takes the card with the number of its rank."""
    monkeypatch.setenv("SLURM_CONF", TYPED_GPUS)
    launcher = Launcher(store, tmp_path, {}, gpus=2, extra="--gpus-per-task=1")
    wait_until(lambda: len(tasks(launcher)) == 2, 180, "both processes start")
    cards = [psutil.Process(pid).environ().get("CUDA_VISIBLE_DEVICES") for pid in tasks(launcher)]
    launcher.process.send_signal(signal.SIGINT)
    launcher.ended()
    assert cards == ["0,1", "0,1"]


def test_two_node_training_equals_one_process(store, tmp_path):
    training = {"steps": 20}
    launcher = Launcher(store, tmp_path / "two", training, nodes=2)
    settings = Model.model_validate({**SETTINGS, "training": {**SETTINGS["training"], **training}})
    train(store, settings, "m", tmp_path / "one", "cpu")
    assert launcher.ended() == (0, [])
    assert "process 1 of 2" in launcher.log.read_text()
    one, two = (losses(tmp_path / name) for name in ("one", "two"))
    assert two == pytest.approx(one, rel=1e-5)


def losses(experiment: Path) -> list[float]:
    return [entry["loss"] for entry in json.loads((experiment / "best/metrics.json").read_text())["history"]]


@pytest.mark.parametrize("requeue", [True, pytest.param(False, marks=pytest.mark.exhaustive)])
def test_training_goes_on_after_a_lost_node(cluster, store, tmp_path, requeue):
    launcher = Launcher(store, tmp_path, {"minutes": 0.25, "checkpoint_minutes": 0.01}, requeue=requeue)
    node = launcher.wait_for(r"is running on (n\d)")[1]
    wait_until((launcher.run / "state.pt").exists, 180, "the first saved state")
    try:
        run(cluster, "node", node, "stop")
        assert launcher.ended(400) == (0, [])
    finally:
        run(cluster, "node", node, "start")
    assert re.search(r"(?s)(attempt 2|was lost).*resumes from step [1-9]", launcher.log.read_text())


def test_preempted_training_resumes(store, tmp_path):
    """In the grace time it saves its state and requeues itself."""
    launcher = Launcher(store, tmp_path, BRIEF, partition="idle", gpus=0)
    node = launcher.wait_for(r"is running on (n\d)")[1]
    launcher.wait_for("step 10 ")
    submit("true", tmp_path, f"--nodelist={node}", "--exclusive")
    assert launcher.ended(300) == (0, [])
    saved = re.search(r"received SIGTERM; the state after step (\d+) is saved", launcher.log.read_text())[1]
    assert f"from step {saved}" in launcher.log.read_text()
