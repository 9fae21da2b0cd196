"""The partitions, accounts and limits of a cluster, and the obstacles and choices that follow from them."""

from collections import Counter
from dataclasses import replace
from types import SimpleNamespace

import pytest
from slurm_answers import answer

from emdiffuse.runtime.slurm import site
from emdiffuse.runtime.slurm.choice import complete_request
from emdiffuse.runtime.slurm.obstacles import (
    concurrent_jobs,
    cores_per_gpu,
    find_obstacle,
    granted_accesses,
    suitable_partitions,
)
from emdiffuse.runtime.slurm.requests import JobRequest
from emdiffuse.runtime.slurm.site import Association, Partition, Qos, Site, parse_partitions, query_site
from emdiffuse.runtime.slurm.trials import TrialVerdict

ENFORCED = {"AccountingStorageEnforce": "associations,limits,qos"}
CPU = "main*|1:00:00|(null)|8|8000"
GPU = "accel|2:00:00|gpu:a100:2,gpu:t4:4|24|8000"


def site_of(*lines, records=None, limits=None, **fields):
    """Return a site from the lines of sinfo, the records of its partitions, and the limits of the user."""
    partitions = {
        name: replace(partition, record=(records or {}).get(name, {}))
        for name, partition in parse_partitions("\n".join(lines)).items()
    }
    if limits:
        fields |= {"settings": ENFORCED, "associations": (Association("lab", limits=limits),)}
    return Site(partitions, **fields)


def test_partition_has_all_its_kinds_of_nodes():
    lines = [
        "CLUSTER: a|b",
        "mixed*|30:00|gpu:t4:3|8+|100|amd|more",
        "mixed*|30:00|gpu:1|5|x|ib",
        "bare|infinite|",
    ]
    mixed, bare = parse_partitions("\n".join(lines)).values()
    nodes = (
        Counter({"cpu": 8, "mem": 100, "gres/gpu": 3, "gres/gpu:t4": 3}),
        Counter({"cpu": 5, "gres/gpu": 1, "gres/gpu:": 1}),
    )
    assert mixed == Partition("mixed", True, 30, nodes, ("amd", "ib"))
    assert (mixed.gpu_models, mixed.cores_per_gpu, mixed.largest_per_node("cpu")) == (["", "t4"], 2, 8)
    assert bare == Partition("bare", False, None, (Counter(),)) and bare.largest_per_node("mem") is None
    assert replace(mixed, record={"MaxMemPerNode": "60"}).largest_per_node("mem") == 60


@pytest.mark.parametrize(("nodes", "cores"), [("gpu:4|2", 1), ("gpu:4|", None), ("(null)|8", None)])
def test_gpu_has_at_least_one_core_if_the_cores_are_known(nodes, cores):
    assert parse_partitions(f"a|1|{nodes}")["a"].cores_per_gpu == cores


@pytest.mark.parametrize(
    ("record", "flags"),
    [
        ({}, "accepts_jobs"),
        ({"State": "DRAIN"}, "is_down"),
        ({"State": "INACTIVE", "Alternate": "b"}, "is_down accepts_jobs"),
        ({"Hidden": "YES", "RootOnly": "NO"}, "accepts_jobs is_special"),
        ({"PreemptMode": "REQUEUE", "GraceTime": "0"}, "accepts_jobs preempts"),
        ({"PreemptMode": "GANG,CANCEL", "GraceTime": "60"}, "accepts_jobs preempts"),
        ({"PreemptMode": "CANCEL", "GraceTime": "0"}, "accepts_jobs preempts cancels_preempted"),
    ],
)
def test_record_says_how_a_partition_treats_jobs(record, flags):
    partition = Partition("a", False, None, record=record)
    names = ("is_down", "accepts_jobs", "is_special", "preempts", "cancels_preempted")
    assert [name for name in names if getattr(partition, name)] == flags.split()


@pytest.mark.parametrize(
    ("groups", "doubts"), [(None, [True]), (frozenset(["em"]), [False]), (frozenset(["users"]), [])]
)
def test_partition_of_a_group_is_doubtful_if_the_users_groups_are_unknown(groups, doubts):
    cluster = site_of(CPU, records={"main": {"AllowGroups": "em,staff"}}, groups=groups)
    assert [access.is_doubtful for access in cluster.accesses()] == doubts


@pytest.mark.parametrize(
    ("qualities", "settings", "requested", "names"),
    [
        (("a", "b"), ENFORCED, "", ["b", "a"]),
        (("a", "b"), ENFORCED, "c", []),
        (("a", "b"), {}, "C", ["c"]),
        ((), ENFORCED, "c", ["c"]),
    ],
)
def test_qos_is_checked_only_if_slurm_does_so(qualities, settings, requested, names):
    lab = Association("lab", qualities=qualities, default_qos="b")
    cluster = site_of(CPU, settings=settings, associations=(lab,))
    assert [access.qos for access in cluster.accesses(qos=requested)] == names


@pytest.mark.parametrize(
    ("records", "is_trusted"),
    [
        ("PartitionName=main MaxTime=1:00:00\nPartitionName=accel", True),
        ("PartitionName=main MaxTime=2:00:00\nPartitionName=accel", False),
        ("PartitionName=main MaxTime=1:00:00", False),
    ],
)
def test_records_of_another_cluster_are_ignored(monkeypatch, records, is_trusted):
    answers = {"sinfo": f"{CPU}\n{GPU}", "show partition": records, "show config": "ClusterName = hpc"}
    answer(monkeypatch, answers)
    cluster = query_site()
    assert bool(cluster.partitions["main"].record) == bool(cluster.settings) == is_trusted


@pytest.mark.parametrize(
    "config", ["AccountingStorageType = slurmdbd", "AccountingStorageEnforce = associations"]
)
def test_database_is_asked_only_if_it_exists_and_is_enforced(monkeypatch, config):
    calls = answer(monkeypatch, {"sinfo": CPU, "show config": config})
    assert query_site().associations == () and "sacctmgr" not in str(calls)


@pytest.mark.parametrize(
    ("qualities", "given", "default"),
    [("a", "", "a"), ("a,normal", "", "normal"), ("a,b", "", ""), ("a,b", "b", "b")],
)
def test_default_qos_is_one_that_the_user_may_use(qualities, given, default):
    row = dict.fromkeys(site.ASSOCIATION_COLUMNS, "") | {"QOS": qualities, "DefaultQOS": given}
    row |= {"Account": "Lab", "DefaultAccount": "grant", "MaxJobs": "3"}
    names = tuple(qualities.split(","))
    expected = Association("lab", False, "", names, default, {("user", "running"): 3}, ("lab",))
    assert site.parse_association(row, ("lab",)) == expected


def test_partitions_are_ranked_by_convention_then_by_drawbacks_then_by_time():
    hours = {"short": 1, "long": 2, "preempting": 3, "down": 4, "hidden": 5, "default*": 1, "gpu": 1}
    lines = [f"{name}|{limit}:00:00|gpu:t4:1" for name, limit in hours.items()]
    records = {
        "preempting": {"PreemptMode": "REQUEUE"},
        "down": {"State": "DOWN"},
        "hidden": {"Hidden": "YES"},
    }
    cluster = site_of(*lines, "endless|infinite|gpu:a100:1", "plain|1:00|", "cpu|1:00|gpu:1", records=records)
    last = ["endless", "long", "short", "cpu", "preempting", "down"]
    assert suitable_partitions(cluster, JobRequest("short", gpus=1)) == ["gpu", "default", *last]
    assert suitable_partitions(cluster, JobRequest(gpus=1, gpu_model="h100")) == ["gpu", "default", *last]
    assert suitable_partitions(cluster, JobRequest(gpus=1, gpu_model="a100")) == ["endless"]
    assert suitable_partitions(cluster, JobRequest())[:4] == ["default", "cpu", "plain", "endless"]


def test_cores_for_a_gpu_are_limited_by_the_nodes_and_by_the_user():
    request = JobRequest("accel,main")
    assert cores_per_gpu(site_of(CPU, GPU), request) == 24 // 6
    assert cores_per_gpu(site_of(CPU, GPU, limits={("node", "cpu"): 3}), request) == 3
    assert cores_per_gpu(Site(), request) is None


def advice_on(cluster, request):
    """Return what must change for a job to start, and the values that would work."""
    obstacle = find_obstacle(cluster, request)
    if obstacle and obstacle.values.startswith("at "):
        assert f" {obstacle.values.split()[-1]} " in obstacle.reason, "the reason states the same limit"
    return obstacle and (obstacle.key, obstacle.values)


MINIMUM = {("minimum", "cpu"): 5, ("minimum", "mem"): 100}


@pytest.mark.parametrize(
    ("limits", "request_", "advice"),
    [
        (None, {"minutes": 120, "gpus": 2, "gpu_model": "a100", "cpus": 24}, None),
        (None, {"gpu_model": "h100"}, None),
        (None, {"minutes": 121}, ("minutes", "at most 120")),
        (None, {"gpus": 3, "gpu_model": "a100"}, ("gpus", "at most 2")),
        ({("job", "gres/gpu:a100"): 0}, {"gpus": 1, "gpu_model": "a100"}, ("gpu_model", "t4")),
        ({("job", "gres/gpu"): 0}, {"gpus": 1}, ("gpus", "0")),
        ({("minimum", "gres/gpu"): 1}, {}, ("partition", "")),
        (MINIMUM, {"cpus": 3, "nodes": 2}, None),
        (MINIMUM, {"cpus": 2, "nodes": 2}, ("cores", "at least 3")),
        (MINIMUM, {"cpus": 1}, ("cores", "at least 5")),
    ],
)
def test_amounts_must_lie_within_the_limits(limits, request_, advice):
    assert advice_on(site_of(GPU, limits=limits), JobRequest("accel", **request_)) == advice


RESERVED = site_of(CPU, GPU, reservations={"em": "accel", "any": ""})
NO_DEFAULT = site_of(CPU, associations=(Association("lab", is_default=False),))


@pytest.mark.parametrize(
    ("cluster", "request_", "advice"),
    [
        (Site(), JobRequest("a"), None),
        (site_of(CPU), JobRequest("main,a,b", gpus=1), ("partition", "main")),
        (site_of(GPU), JobRequest(), ("partition", "accel")),
        (site_of(GPU, settings={"JobSubmitPlugins": "lua"}), JobRequest(), None),
        (RESERVED, JobRequest("accel", reservation="em"), None),
        (RESERVED, JobRequest(reservation="x,any"), None),
        (RESERVED, JobRequest(reservation="em"), ("partition", "accel")),
        (RESERVED, JobRequest(reservation="x"), ("reservation", "any or em")),
        (RESERVED, JobRequest("main,accel", minutes=999), ("minutes", "at most 60")),
        (site_of(CPU, GPU, "big|1|"), JobRequest("typo"), ("partition", "main, big or accel")),
        (NO_DEFAULT, JobRequest(), ("account", "lab")),
        (site_of(CPU, GPU, records={"main": {"State": "DRAIN"}}), JobRequest(), ("partition", "accel")),
        (site_of(CPU, records={"main": {"State": "DRAIN"}}), JobRequest(gpus=1), ("partition", "")),
    ],
)
def test_obstacle_says_where_a_job_would_have_a_place(cluster, request_, advice):
    assert advice_on(cluster, request_) == advice


def test_nothing_is_granted_without_an_account():
    assert granted_accesses(NO_DEFAULT, JobRequest()) == []


def completed(cluster, request, verdict=lambda request: TrialVerdict("accepted")):
    return complete_request(cluster, request, SimpleNamespace(verdict=verdict))


@pytest.mark.parametrize(
    ("lines", "gpus", "expected"),
    [
        ([CPU.replace("*", "")], 0, JobRequest("main", is_routed=True)),
        ([CPU.replace("*", "")], 1, JobRequest(gpus=1)),
        ([GPU], 1, JobRequest("accel", gpus=1, is_routed=True)),
    ],
)
def test_script_of_a_site_without_a_default_partition_chooses_one(lines, gpus, expected):
    assert completed(site_of(*lines, settings={"JobSubmitPlugins": "lua"}), JobRequest(gpus=gpus)) == expected


def test_routed_job_is_expected_where_the_site_sends_long_jobs():
    def verdict(request):
        return TrialVerdict("accepted", partition="accel" if request.minutes >= 1440 else "main")

    routed = JobRequest(is_routed=True)
    assert completed(site_of(CPU, GPU), routed, verdict) == replace(routed, partition="accel")


def test_login_shell_names_only_those_partitions_that_suit_the_job(monkeypatch):
    monkeypatch.setenv("SBATCH_PARTITION", "main,accel")
    chosen = [completed(site_of(CPU, GPU), JobRequest(gpus=gpus)).partition for gpus in (0, 1)]
    assert chosen == ["main,accel", "accel"]


@pytest.mark.parametrize(("given", "chosen"), [("", "fast"), ("Fast", "Fast")])
def test_only_qos_of_a_partition_is_named_unless_the_user_has_named_it(given, chosen):
    lab = Association("lab", qualities=("fast",))
    cluster = site_of(CPU, associations=(lab,), qualities={"fast": Qos({}, ())})
    assert completed(cluster, JobRequest(qos=given)) == JobRequest("main", "lab", chosen)


@pytest.mark.parametrize(
    ("limits", "record", "jobs"),
    [
        (None, {}, None),
        (None, {"TotalCPUs": "64"}, 32),
        ({("user", "running"): 10}, {"TotalCPUs": "64"}, 10),
        ({("group", "cpu"): 40}, {}, 20),
        ({("job", "cpu"): 4}, {}, None),
    ],
)
def test_jobs_of_two_cores_that_run_at_a_time_follow_the_tightest_limit(limits, record, jobs):
    cluster = site_of(CPU, records={"main": record}, limits=limits)
    assert concurrent_jobs(cluster, JobRequest(cpus=2)) == jobs


@pytest.mark.parametrize(
    ("limits", "record", "model", "jobs"),
    [
        ({("user", "gres/gpu"): 1}, {}, "", 1),
        ({("group", "gres/gpu:a100"): 1}, {}, "a100", 1),
        ({("group", "gres/gpu:a100"): 1}, {}, "", None),
        ({("account", "mem"): 3500}, {}, "", 3),
        ({("user", "node"): 2}, {}, "", 2 * 6),
        (None, {"TotalNodes": "3"}, "a100", 3 * 2),
        (None, {"TotalNodes": "3", "OverSubscribe": "EXCLUSIVE"}, "", 3),
        ({("user", "gres/gpu"): 12}, {"OverSubscribe": "EXCLUSIVE"}, "", 12 // 6),
    ],
)
def test_jobs_with_a_gpu_are_limited_by_gpus_memory_and_nodes(limits, record, model, jobs):
    cluster = site_of(GPU, records={"accel": record}, limits=limits)
    assert concurrent_jobs(cluster, JobRequest("accel", gpus=1, gpu_model=model, memory_mb=1000)) == jobs
