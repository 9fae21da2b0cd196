"""The processes of a training and the causes of their end; no process is started, and none connects."""

import logging
import os
import pickle
import shutil
import signal
from contextlib import nullcontext
from pathlib import Path
from queue import SimpleQueue
from types import SimpleNamespace

import pytest
import submitit
import torch
import torch.distributed as dist
from learning import save_tiny_model, tiny_model

from emdiffuse.models.backups import back_up_model
from emdiffuse.models.description import weights_hash
from emdiffuse.patches.cut import PatchStore
from emdiffuse.runtime.errors import ConfigError, DataError, EmdiffuseError, LaunchError
from emdiffuse.runtime.interruption import Interrupted
from emdiffuse.runtime.status import SNAPSHOT_VARIABLE
from emdiffuse.training import checkpoints, launch, parallel
from emdiffuse.training.launch import TrainingJob
from emdiffuse.training.parallel import LostProcess, ProcessRank, process_group
from emdiffuse.training.provenance import record_settings, training_provenance

CPU = torch.device("cpu")
RANK_VARIABLES = ("RANK", "LOCAL_RANK", "WORLD_SIZE", "MASTER_ADDR", "MASTER_PORT")


@pytest.fixture(autouse=True)
def environment(monkeypatch):
    """An environment whose changes do not outlast the test."""
    monkeypatch.setattr(os, "environ", variables := {})
    monkeypatch.setattr(launch, "setup_logging", lambda log=None: variables.update(log=log))
    monkeypatch.setattr(launch, "keep_freed_memory", lambda: None)
    monkeypatch.setattr(os, "_exit", lambda code: fail(SystemExit(f"at once with {code}")))
    return variables


def fail(error):
    raise error


@pytest.fixture
def group(monkeypatch):
    """A machine with two GPUs; returns the list of what happens to its process group."""
    events = []
    monkeypatch.setattr(parallel, "resolve_device", lambda device: device)
    monkeypatch.setattr(parallel, "usable_gpus", lambda: [0, 1])
    monkeypatch.setattr(torch.cuda, "set_device", lambda device: events.append(str(device)))
    monkeypatch.setattr(dist, "init_process_group", lambda backend, timeout: events.append(backend))
    monkeypatch.setattr(dist, "destroy_process_group", lambda: events.append("left"))
    return events


@pytest.mark.parametrize(
    ("variables", "device", "expected", "events"),
    [
        ({}, "cuda", ("cuda", 0, 1), []),
        ({"RANK": "3"}, "cuda:1", ("cuda:1", 0, 1), ["cuda:1"]),
        ({"WORLD_SIZE": "2"}, "cpu", ("cpu", 0, 2), ["gloo", "left"]),
        ({"WORLD_SIZE": "2", "RANK": "1"}, "cuda", ("cuda:1", 1, 2), ["cuda:1", "nccl", "left"]),
        (
            {"WORLD_SIZE": "4", "RANK": "2", "LOCAL_RANK": "0"},
            "cuda",
            ("cuda:0", 2, 4),
            ["cuda:0", "nccl", "left"],
        ),
    ],
)
def test_each_process_takes_its_own_gpu(group, environment, variables, device, expected, events):
    environment.update(variables)
    with process_group(device) as ranks:
        assert (str(ranks.device), ranks.rank, ranks.size) == expected
    assert group == events


def test_processes_must_fit_the_gpus(group, environment):
    environment.update(WORLD_SIZE="3", RANK="2")
    with pytest.raises(ConfigError, match="3 processes on a machine with 2 GPUs"), process_group("cuda"):
        pass


@pytest.mark.parametrize("batch", [1, 4, 9])
@pytest.mark.parametrize("size", [1, 2, 3, 6, 8])
def test_any_number_of_processes_gives_the_loss_of_the_whole_batch(batch, size):
    losses = torch.rand(batch, generator=torch.Generator().manual_seed(0))
    ranks = [ProcessRank(CPU, rank, size) for rank in range(size)]
    total = sum(losses[each.part(batch)].mean() * each.weight(batch) for each in ranks)
    assert total / size == pytest.approx(losses.mean())


@pytest.mark.parametrize(
    ("error", "kind", "message"),
    [
        (RuntimeError("bug"), RuntimeError, "^bug$"),
        (
            RuntimeError("gloo: Connection\n reset by peer"),
            LostProcess,
            "^process 2 of 2 lost .*Connection reset",
        ),
        (RuntimeError("NCCL error"), LaunchError, "NCCL_DEBUG"),
        (dist.DistStoreError("timed out"), LaunchError, "timed out.*check the network"),
        (Interrupted(signal.SIGTERM, "saved"), Interrupted, "^saved$"),
    ],
)
def test_failed_process_names_the_cause_and_waits_for_no_other(group, environment, error, kind, message):
    environment.update(WORLD_SIZE="2", RANK="1")
    with pytest.raises(kind, match=message) as raised, process_group("cpu"):
        raise error
    assert raised.type is kind and ("left" in group) == (kind is Interrupted)


def test_processes_get_the_weights_of_the_first_and_the_values_of_all(monkeypatch):
    def all_gather(gathered, local):
        for rank, values in enumerate(gathered):
            values.copy_(local + 10 * rank)

    monkeypatch.setattr(dist, "broadcast", lambda values, src: values.fill_(7 + src))
    monkeypatch.setattr(dist, "all_gather", all_gather)
    network, second = torch.nn.BatchNorm1d(2), ProcessRank(CPU, 1, 2)
    network.transposed = torch.nn.Parameter(torch.zeros(2, 3).T)
    second.broadcast_weights(network)
    assert all((values == 7).all() for values in network.state_dict().values())
    assert second.gather(0.1, torch.tensor(2)) == [[0.1, 2], [10.1, 12]]


MISTAKE, LOST = DataError("a mistake"), LostProcess("a lost connection")


@pytest.mark.parametrize(("cores", "threads"), [("5", "2"), ("1", "1")])
def test_signal_is_forwarded_once_to_each_process(tmp_path, monkeypatch, environment, cores, threads):
    stop, sent, started = SimpleNamespace(number=0), [], []
    signals = iter([0, signal.SIGINT, signal.SIGINT])

    def join(timeout, grace_period):
        stop.number = next(signals, None) or stop.number
        started.append("waited")
        if started.count("waited") > 3:
            raise torch.multiprocessing.ProcessExitedException("", error_index=1, error_pid=12, exit_code=130)
        return False

    def start_processes(function, arguments, count, join, start_method):
        started.extend([[job.device for job in arguments[0]], count, join])
        return workers

    workers = SimpleNamespace(
        join=join, processes=[SimpleNamespace(pid=11, exitcode=None), SimpleNamespace(pid=12, exitcode=130)]
    )
    environment["OMP_NUM_THREADS"] = cores
    monkeypatch.setattr("emdiffuse.models.gpus.claimed_devices", lambda *_: nullcontext(["cuda:2", "cuda:3"]))
    monkeypatch.setattr(launch, "catch_signals", lambda *_: nullcontext(stop))
    monkeypatch.setattr(launch, "free_port", lambda: 0)
    monkeypatch.setattr(torch.multiprocessing, "start_processes", start_processes)
    monkeypatch.setattr(
        torch.multiprocessing, "get_context", lambda _: SimpleNamespace(SimpleQueue=SimpleQueue)
    )
    monkeypatch.setattr(os, "kill", lambda *arguments: sent.append(arguments))
    with pytest.raises(Interrupted):
        launch.train_locally(TrainingJob(tmp_path, None, "m", tmp_path), processes=2)
    assert started[:3] == [["cuda:2", "cuda:3"], 2, False] and environment["OMP_NUM_THREADS"] == threads
    assert sent == [(11, signal.SIGINT), (12, signal.SIGINT)]


@pytest.mark.parametrize(
    ("rank", "error", "exit_code", "reported"),
    [
        (0, Interrupted(signal.SIGTERM, "saved"), 143, None),
        (0, MISTAKE, "at once with 1", "^a mistake$"),
        (1, KeyError("bug"), "at once with 1", "(?s)^process 2 of 2 failed:\nTraceback.*bug"),
    ],
)
def test_process_reports_its_error_to_its_parent(monkeypatch, environment, rank, error, exit_code, reported):
    monkeypatch.setattr(launch, "train", lambda job, *signals: fail(job))
    jobs, failures = [None, None], SimpleQueue()
    jobs[rank] = error
    with pytest.raises(SystemExit) as ended:
        launch._train_rank(rank, jobs, 1234, Path("log"), failures)
    assert (ended.value.code, failures.empty()) == (exit_code, reported is None)
    assert [environment[name] for name in RANK_VARIABLES] == [str(rank), str(rank), "2", "127.0.0.1", "1234"]
    assert environment["log"] == (None if rank else Path("log"))
    if reported:
        with pytest.raises((DataError, RuntimeError), match=reported):
            raise failures.get()


@pytest.fixture
def task(tmp_path, monkeypatch):
    """Return a function that runs a task of job 12007, whose training ends with an error."""

    def run(error, tasks=1, requeues=None, saves=None):
        job = SimpleNamespace(hostnames=["n1", "n2"], raw_job_id="12007", job_id="12007", USR_SIG="USR2")
        job.global_rank, job.local_rank, job.num_tasks = tasks - 1, 0, tasks
        job.paths = SimpleNamespace(folder=tmp_path)
        monkeypatch.setattr(submitit, "JobEnvironment", lambda: job)
        monkeypatch.setattr(launch, "is_preempted", lambda job: False)

        def train(work, *signals):
            if saves:
                checkpoints.write(work.run / saves, {"identity": "a", "step": 8})
            if error:
                raise error

        monkeypatch.setattr(launch, "train", train)
        return TrainingJob(tmp_path, None, "m", tmp_path, requeues=requeues)()

    return run


def test_single_task_returns_a_mistake_and_raises_a_bug(task, environment):
    environment[SNAPSHOT_VARIABLE] = "of an earlier run"
    assert task(None) is None and task(MISTAKE) is MISTAKE
    assert [environment[name] for name in RANK_VARIABLES] == ["0", "0", "1", "n1", "20007"]
    assert SNAPSHOT_VARIABLE not in environment and "log" in environment
    with pytest.raises(KeyError):
        task(KeyError("bug"))


def test_cancelled_task_exits(task):
    with pytest.raises(SystemExit, match="143"):
        task(Interrupted(signal.SIGTERM, "saved"))


@pytest.mark.parametrize(
    ("limit", "saves", "outcome"),
    [
        (None, "state.pt", "^requeued$"),
        (None, "uncertainty/state.pt", "^requeued$"),
        (None, None, "not advanced"),
        (501, None, "^requeued$"),
        (500, "state.pt", "500 times.*`requeues`"),
    ],
)
def test_task_is_requeued_at_its_time_limit_as_long_as_it_advances_or_the_user_allows(
    task, tmp_path, environment, monkeypatch, limit, saves, outcome
):
    environment["SLURM_RESTART_COUNT"] = "500"
    checkpoints.write(tmp_path / "run/state.pt", {"identity": "a", "step": 7})
    monkeypatch.setattr(signal, "getsignal", lambda number: lambda *_: fail(LaunchError("requeued")))
    monkeypatch.setattr(signal, "signal", lambda number, handler: None)
    with pytest.raises(LaunchError, match=outcome):
        raise task(Interrupted(signal.SIGUSR2, "saved"), requeues=limit, saves=saves)


@pytest.mark.parametrize(("first", "outcome"), [(MISTAKE, "success"), (KeyError("a mistake"), "error")])
def test_first_real_error_of_any_task_is_the_result_of_its_job(
    task, tmp_path, environment, log, first, outcome
):
    environment["SLURM_LAUNCH_NODE_IPADDR"] = "first node"
    for error in (LOST, first, DataError("a later one")):
        with pytest.raises(SystemExit, match="at once with 1"):
            task(error, tasks=2)
    kind, value = pickle.loads((tmp_path / "12007_0_result.pkl").read_bytes())
    assert kind == outcome and "a mistake" in str(value) and "a later one" in log.text
    assert [environment[name] for name in RANK_VARIABLES[:4]] == ["1", "0", "2", "first node"]


def test_local_training_checks_its_gpu_on_request_and_explains_a_full_disk(tmp_path, monkeypatch):
    monkeypatch.setattr("emdiffuse.models.devices.require_usable_gpu", lambda: fail(LaunchError("no GPU")))
    monkeypatch.setattr(
        "emdiffuse.training.train.train", lambda *_: fail(OSError(28, "No space", str(tmp_path)))
    )
    for keys, message in (({"stop_if_gpu_unusable": True}, "no GPU"), ({}, "(?i)space|full")):
        with pytest.raises(EmdiffuseError, match=message):
            launch.train_locally(TrainingJob(tmp_path, None, "m", tmp_path, "cpu", **keys))


def test_removed_model_is_restored_and_stays_usable_while_its_successor_is_trained(tiny_pairs, tmp_path, log):
    job, successor = (
        TrainingJob(tiny_pairs, tiny_model(training={"steps": n}), "m", tmp_path) for n in (4, 5)
    )
    best = save_tiny_model(
        tmp_path / "best", made=training_provenance(job.model, "m", PatchStore(tiny_pairs).facts.made)
    )
    assert not job.is_finished()
    (best / "metrics.json").write_text("{}")
    assert job.is_finished() and not successor.is_finished()
    back_up_model(best)
    before = weights_hash(best)

    (best / "model.json").unlink()  # as Snakemake does
    assert job.restore_from_copy() and job.is_finished() and "nothing to do" in log.text
    (best / "model.json").unlink()
    assert not successor.restore_from_copy() and "previous model stays usable" in log.text
    assert weights_hash(best) == weights_hash(tmp_path / "run/previous") == before


def test_free_port_is_chosen_by_the_system():
    assert launch.free_port() >= 1024


@pytest.fixture
def ended_processes(tmp_path, monkeypatch):
    """Return a function that ends processes with exit codes, of which the second comes first."""

    def run(exit_codes, failure=None):
        def join(timeout, grace_period):
            ended = torch.multiprocessing.ProcessExitedException
            raise ended("", error_index=1, error_pid=12, exit_code=exit_codes[1])

        def start_processes(function, arguments, count, join, start_method):
            _, _, run.log, failures = arguments
            if failure:
                failures.put(failure)
            return workers

        workers = SimpleNamespace(join=join, processes=[SimpleNamespace(exitcode=c) for c in exit_codes])
        monkeypatch.setattr(torch.multiprocessing, "start_processes", start_processes)
        with pytest.raises(EmdiffuseError) as raised:
            launch.train_locally(TrainingJob(tmp_path, None, "a", tmp_path / "a", "cpu"), len(exit_codes))
        return str(raised.value)

    monkeypatch.setattr(launch, "free_port", lambda: 0)
    monkeypatch.setattr(
        torch.multiprocessing, "get_context", lambda _: SimpleNamespace(SimpleQueue=SimpleQueue)
    )
    return run


@pytest.mark.parametrize(
    ("exit_codes", "failure", "words"),
    [
        ([1, -9], MISTAKE, "a mistake"),
        ([None, 1, -15], LOST, "a lost connection"),
        ([-15, 1, -1], LOST, "process 3 of 3 ended with SIGHUP"),
        ([-15, 3], None, "process 2 of 2 ended with exit code 3"),
        ([143, 143], None, "exit code 143"),
    ],
)
def test_end_of_several_processes_is_explained_by_its_first_cause(
    ended_processes, exit_codes, failure, words
):
    assert words in ended_processes(exit_codes, failure)


@pytest.mark.parametrize(("cores", "threads"), [(6, "3"), (None, "1")])
def test_processes_share_the_cores_and_the_log_file(
    ended_processes, tmp_path, monkeypatch, environment, cores, threads
):
    handlers = [logging.NullHandler(), logging.FileHandler(tmp_path / "log", delay=True)]
    monkeypatch.setattr(launch.logger, "handlers", handlers)
    monkeypatch.setattr(os, "cpu_count", lambda: cores)
    ended_processes([0, 1])
    assert (environment["OMP_NUM_THREADS"], ended_processes.log) == (threads, tmp_path / "log")


def test_model_is_not_finished_while_its_training_continues(tiny_pairs, tmp_path):
    job = TrainingJob(tiny_pairs, tiny_model(), "m", tmp_path)
    made = training_provenance(job.model, "m", PatchStore(tiny_pairs).facts.made)
    record_settings(job.run, made)
    (tmp_path / "best").mkdir()
    for name in ("model.json", "metrics.json"):
        shutil.copy(job.run / "settings.json", tmp_path / "best" / name)
    assert job.is_finished()
    (job.run / "unfinished").touch()
    assert not job.is_finished()
