"""The settings that `init` finds on a made-up cluster."""

import pytest
from slurm_answers import answer

from emdiffuse.project.creation.cluster import ClusterSettings, complete_cluster
from emdiffuse.runtime.errors import ConfigError

CPUS = "cpu*|4:00:00|(null)|64\nlong|8:00:00|(null)|64\n"
GPUS = "gpu|1:00:00|gpu:a100:4|24\nbig|2:00:00|gpu:a100:2|24\n"


def test_usual_partitions_are_taken_with_the_cores_of_their_gpus(monkeypatch):
    answer(monkeypatch, {"sinfo": CPUS + GPUS})
    found = complete_cluster(ClusterSettings())
    assert (found.partition, found.gpu_partition, found.cores_per_gpu) == ("cpu", "gpu", 24 / 4)


def test_only_our_own_choice_is_announced(monkeypatch, caplog):
    caplog.set_level("INFO", "emdiffuse")
    answer(monkeypatch, {"sinfo": CPUS + GPUS})
    found = complete_cluster(ClusterSettings("long", account="lab"))
    assert (found.partition, found.account, found.gpu) == ("long", "lab", True)
    (message,) = caplog.messages
    assert message.startswith("on SLURM, jobs") and "--gpu-partition" in message


def test_site_without_gpus_gets_no_warning(monkeypatch, caplog):
    answer(monkeypatch, {"sinfo": CPUS.splitlines()[0]})
    assert complete_cluster(ClusterSettings()) == ClusterSettings("cpu", gpu=False)
    assert "no partition with GPUs" not in caplog.text


def test_partition_is_an_error_only_if_slurm_refuses_it(monkeypatch, caplog):
    answer(monkeypatch, {"sinfo": CPUS, "sbatch": ""})
    complete_cluster(ClusterSettings("typo"))
    assert "--partition" in caplog.text

    answer(monkeypatch, {"sinfo": CPUS, "sbatch": lambda line: (int("typo" in line), "invalid partition")})
    with pytest.raises(ConfigError, match=r"\(invalid partition\); set --partition to cpu or long$"):
        complete_cluster(ClusterSettings("typo"))


def test_unexplained_refusal_is_passed_on(monkeypatch, caplog):
    answer(monkeypatch, {"sinfo": CPUS, "sbatch": lambda line: (1, "sbatch: error: give a wckey")})
    complete_cluster(ClusterSettings("cpu"))
    assert "give a wckey" in caplog.text
