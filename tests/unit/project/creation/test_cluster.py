"""The settings that `init` finds or asks for on a made-up cluster."""

import pytest
from slurm_answers import answer

from emdiffuse.project.creation.cluster import ClusterSettings, complete_cluster
from emdiffuse.runtime.errors import ConfigError

CPUS = "cpu*|4:00:00|(null)|64\nlong|8:00:00|(null)|64\n"
GPUS = "gpu|1:00:00|gpu:a100:4|24\nbig|2:00:00|gpu:a100:2|24\n"


def test_partitions_are_asked_for_until_the_answer_names_one(monkeypatch):
    answer(monkeypatch, {"sinfo": CPUS + GPUS})
    answers = ["nowhere", " long ", "gpu"]
    found = complete_cluster(ClusterSettings(), lambda question, default: answers.pop(0))
    assert found.partition == "long"
    assert (found.gpu_partition, found.cores_per_gpu) == ("gpu", 24 / 4)


def test_given_partition_silences_the_questions(monkeypatch, caplog):
    caplog.set_level("INFO", "emdiffuse")
    answer(monkeypatch, {"sinfo": CPUS + GPUS})
    found = complete_cluster(ClusterSettings("long", account="lab"), pytest.fail)
    assert (found.partition, found.account, found.gpu) == ("long", "lab", True)
    (message,) = caplog.messages
    assert message.startswith("on SLURM, jobs") and "--gpu-partition" in message


def test_only_partition_is_taken_without_a_question(monkeypatch, caplog):
    answer(monkeypatch, {"sinfo": CPUS.splitlines()[0]})
    assert complete_cluster(ClusterSettings(), pytest.fail) == ClusterSettings("cpu", gpu=False)
    assert "no partition with GPUs" not in caplog.text


def test_partition_is_an_error_only_if_slurm_refuses_it(monkeypatch, caplog):
    answer(monkeypatch, {"sinfo": CPUS, "sbatch": ""})
    complete_cluster(ClusterSettings("typo"), None)
    assert "--partition" in caplog.text

    answer(monkeypatch, {"sinfo": CPUS, "sbatch": lambda line: (int("typo" in line), "invalid partition")})
    with pytest.raises(ConfigError, match=r"\(invalid partition\); set --partition to cpu or long$"):
        complete_cluster(ClusterSettings("typo"), None)


def test_unexplained_refusal_is_passed_on(monkeypatch, caplog):
    answer(monkeypatch, {"sinfo": CPUS, "sbatch": lambda line: (1, "sbatch: error: give a wckey")})
    complete_cluster(ClusterSettings("cpu"), None)
    assert "give a wckey" in caplog.text
