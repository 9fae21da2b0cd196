"""Training on cards that are used by several threads, and the ways to request them."""

import random
from concurrent.futures import ThreadPoolExecutor

import pytest
import torch
import torch.distributed as dist
from helpers import write_volume
from learning import model_settings

from benchmarks.support.simulated_gpus import simulated
from benchmarks.support.simulated_gpus.cards import M2
from emdiffuse.models.devices import device_lock
from emdiffuse.patches.cut import cut_patches
from emdiffuse.project.running.cluster.sbatch import as_request
from emdiffuse.training import validation
from emdiffuse.training.parallel import ProcessRank
from emdiffuse.training.train import train


@pytest.fixture
def patches(specimen, tmp_path, monkeypatch):
    monkeypatch.setattr(validation, "PATCHES_PER_VALIDATION", 1)
    volume = write_volume(tmp_path / "a.ome.zarr", specimen[:48, :32, :32], (10, 10, 10))
    cut_patches([volume], model_settings(), tmp_path / "p.zarr")
    return tmp_path / "p.zarr"


@pytest.mark.slow
def test_other_threads_can_use_the_gpu_when_the_model_is_judged(patches, tmp_path, monkeypatch):
    def use_gpu():
        with device_lock(torch.device("mps")):
            return "used"

    outcomes = []
    with ThreadPoolExecutor(1) as pool, simulated(M2):

        def finish(*_):
            outcomes.append(pool.submit(use_gpu).result(60))

        monkeypatch.setattr("emdiffuse.training.train.finish", finish)
        train(patches, model_settings(steps=1), "m", tmp_path / "m", "mps")
    assert outcomes == ["used"]


def test_weight_gets_a_gradient_if_any_process_used_it(monkeypatch):
    sent = []

    def all_reduce(values):
        sent.append(values.clone())
        values.copy_(sum(sent))

    monkeypatch.setattr(dist, "all_reduce", all_reduce)
    for rank in range(2):
        network = torch.nn.ParameterList(torch.ones(1) for _ in range(4))
        (network[rank] + network[2]).backward()
        ProcessRank(torch.device("cpu"), rank, 2).average_gradients(network)
    assert [weight.grad for weight in network] == [0.5, 0.5, 1, None]


def test_gpus_are_counted_however_they_are_requested():
    rng = random.Random(0)
    for _ in range(200):
        count, nodes = rng.randint(1, 8), rng.randint(1, 3)
        kind, sign, quote = rng.choice(["", "a100:", "3090:"]), rng.choice("= "), rng.choice(["", "'"])
        gres = f"{rng.choice(['', 'tmp:20,'])}gpu:{kind}{count}"
        options = {"gpus-per-node": f"{kind}{count}", "gpus": f"{kind}{count * nodes}", "gres": gres}
        extras = [f"{quote}--cpus-per-gpu=9 --{name}{sign}{value}{quote}" for name, value in options.items()]
        for given in ({"gres": gres}, *({"slurm_extra": extra} for extra in extras)):
            request = as_request({"gpu": 1, "nodes": nodes, **given}, {})
            assert request.has_gpu_option and request.gpus == count
    assert not as_request({"gres": "tmp:20", "slurm_extra": "--cpus-per-gpu=9"}, {}).has_gpu_option
