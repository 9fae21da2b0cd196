"""The settings that `init` finds or asks for on a made-up cluster."""

from types import SimpleNamespace

import pytest
from slurm_answers import answer

from emdiffuse.project.creation import cluster
from emdiffuse.project.creation.cluster import ClusterSettings, complete_cluster
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.slurm.requests import JobRequest

CPUS = "cpu*|4:00:00|(null)|64\nlong|8:00:00|(null)|64\n"
GPUS = "gpu|1:00:00|gpu:a100:4|24\nbig|2:00:00|gpu:a100:2|24\n"


def test_partitions_are_asked_for_until_the_answer_names_one(monkeypatch, caplog):
    answer(monkeypatch, {"sinfo": CPUS + GPUS})
    answers = ["nowhere", " long ", "gpu"]
    questions = []

    def ask(question, default):
        questions.append(question.split(" (")[0])
        return answers.pop(0)

    assert complete_cluster(ClusterSettings(), ask) == ClusterSettings("long", "gpu", None, True, 480, 60, 6)
    assert questions == ["Partition for jobs without a GPU"] * 2 + ["Partition for jobs with a GPU"]
    assert caplog.messages[0].startswith("please answer cpu")


def test_given_partition_silences_the_questions(monkeypatch, caplog):
    caplog.set_level("INFO", "emdiffuse")
    answer(monkeypatch, {"sinfo": CPUS + GPUS})
    found = complete_cluster(ClusterSettings("long", account="lab"), pytest.fail)
    assert (found.partition, found.account, found.gpu) == ("long", "lab", True)
    (message,) = caplog.messages
    assert message.startswith("on SLURM, jobs") and "--gpu-partition" in message


def test_only_partition_is_taken_without_a_question(monkeypatch, caplog):
    answer(monkeypatch, {"sinfo": CPUS.splitlines()[0]})
    assert complete_cluster(ClusterSettings(), pytest.fail) == ClusterSettings("cpu", gpu=False, minutes=240)
    assert "no partition with GPUs" not in caplog.text


@pytest.fixture
def check(monkeypatch):
    """Return a function that checks an option, given what the site and a trial job say about it."""

    def run(obstacle=None, outcome="accepted", gpus=0, routes=False):
        def complete(site, request, trials):
            return request if request.partition else SimpleNamespace(is_routed=routes)

        verdict = SimpleNamespace(outcome=outcome, words="no", refuses=lambda obstacle: outcome == "refused")
        monkeypatch.setattr(cluster, "complete_request", complete)
        monkeypatch.setattr(cluster, "find_obstacle", lambda site, request: obstacle)
        monkeypatch.setattr(cluster, "suitable_partitions", lambda site, request: [])
        trials = SimpleNamespace(verdict=lambda request: verdict)
        cluster._check_option(None, trials, JobRequest(partition="p", gpus=gpus), "--partition")

    return run


@pytest.mark.parametrize(
    ("key", "values", "gpus", "message"),
    [
        ("partition", "q", 0, "--partition: closed; use q"),
        ("partition", "", 0, "--partition: closed; ask your administrator"),
        ("gpus", "q", 1, "--partition: closed; leave this option out"),
        ("account", "lab", 1, "--account: closed; use lab"),
    ],
)
def test_obstacle_is_an_error_only_if_slurm_confirms_it(check, key, values, gpus, message, caplog):
    obstacle = SimpleNamespace(key=key, values=values, reason="closed")
    check(obstacle, gpus=gpus)
    assert caplog.messages == [message]
    with pytest.raises(ConfigError, match=f"^{message}$"):
        check(obstacle, "refused", gpus)


def test_unexplained_refusal_is_passed_on(check, caplog):
    check()
    check(outcome="refused")
    check(SimpleNamespace(key="memory"), "refused", routes=True)
    warning = "SLURM refuses a trial job (no); add what it needs to profiles/slurm/profile.yaml"
    assert caplog.messages == [warning] * 2
    with pytest.raises(ConfigError, match="leave this option out, as the site chooses the partition"):
        check(outcome="refused", routes=True)
