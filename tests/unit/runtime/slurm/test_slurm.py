"""What a user may do on a cluster, read from the output of SLURM 22.05 and of later versions."""

import os
from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from slurm_answers import answer

from emdiffuse.project.creation.cluster import ClusterSettings, complete_cluster
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.slurm import choice, commands, jobs, site, watch
from emdiffuse.runtime.slurm.obstacles import concurrent_jobs, find_obstacle, granted_accesses, whole_node
from emdiffuse.runtime.slurm.requests import JobRequest
from emdiffuse.runtime.slurm.site import query_site
from emdiffuse.runtime.slurm.trials import TrialSubmitter, parse_verdict

quick = settings(max_examples=40)
NAMES = st.sampled_from(["a100", "h100_nvl", "rtx-2080ti", "a100_3g.20gb", "t4"])
RECORDS = {
    "22.05": "PartitionName={name} {access} AllocNodes=ALL Default=NO QoS={qos} DefaultTime=01:00:00 "
    "DisableRootJobs=NO ExclusiveUser=NO GraceTime=0 Hidden=NO MaxNodes=UNLIMITED MaxTime=7-00:00:00 "
    "MinNodes=0 LLN=NO MaxCPUsPerNode=UNLIMITED Nodes=c[1-4] PriorityJobFactor=1 PriorityTier=1 RootOnly=NO "
    "ReqResv=NO OverSubscribe=NO OverTimeLimit=NONE PreemptMode=OFF State=UP TotalCPUs=64 TotalNodes=4 "
    "JobDefaults=(null) DefMemPerNode=UNLIMITED MaxMemPerNode=UNLIMITED TRES=cpu=64,mem=250G,node=4",
    "25.11": "PartitionName={name} {access} AllocNodes=ALL Default=NO CpuBind=cores  QoS={qos} "
    "DefaultTime=NONE DisableRootJobs=NO Exclusive=NO GraceTime=0 Hidden=NO MaxNodes=UNLIMITED "
    "MaxTime=7-00:00:00 MinNodes=0 LLN=NO MaxCPUsPerNode=UNLIMITED MaxCPUsPerSocket=UNLIMITED NodeSets=ALL "
    "Nodes=c[1-4] RootOnly=NO ReqResv=NO OverSubscribe=FORCE:1 PreemptMode=GANG,SUSPEND Topology=tree "
    "State=UP TotalCPUs=64 TotalNodes=4 JobDefaults=DefCpuPerGPU=4,DefMemPerGPU=8000 DefMemPerCPU=1000 "
    "TRES=cpu=64,mem=250G,node=4 TRESBillingWeights=CPU=1.0,Mem=0.25G ResumeTimeout=GLOBAL",
}
PARTITIONS = {
    "main": ("(null)", "AllowGroups=ALL AllowAccounts=ALL AllowQos=ALL", "N/A"),
    "theirs": ("gpu:h100:8(S:0-1)", "AllowGroups=ALL AllowAccounts=physics AllowQos=ALL", "N/A"),
    "staff": ("gpu:2", "AllowGroups=no-such-group AllowAccounts=ALL AllowQos=ALL", "N/A"),
    "course": ("gpu:2", "AllowGroups=ALL DenyAccounts=lab,grant AllowQos=ALL", "N/A"),
    "accel": ("gpu:a100:4(S:0,1),shard:a100:16", "AllowGroups=ALL AllowAccounts=ALL AllowQos=gpu", "accel"),
    "bigmem": ("(null)", "AllowGroups=ALL AllowAccounts=grant,biology DenyQos=gpu", "N/A"),
}
QUALITIES = [
    {"Name": "normal", "MaxWall": "2-00:00:00"},
    {"Name": "gpu", "MaxWall": "1-00:00:00", "MaxTRESPerUser": "gres/gpu=2", "MaxSubmitJobsPerUser": "5"},
    {"Name": "accel", "MaxWall": "04:00:00", "MinTRES": "gres/gpu=1", "MaxTRES": "cpu=8,mem=32G"},
]
LAB = {"Cluster": "hpc", "Account": "lab", "DefaultAccount": "lab", "QOS": "gpu,normal"}
ASSOCIATIONS = [LAB, LAB | {"Account": "grant"}, LAB | {"Cluster": "annex", "Account": "physics"}]


def completed(found, request):
    return choice.complete_request(found, request, TrialSubmitter())


def table(columns, rows):
    return "".join("|".join(row.get(column, "") for column in columns) + "\n" for row in rows)


@pytest.fixture
def university(monkeypatch):
    """A function that simulates a cluster with accounting, and returns what its user finds."""
    monkeypatch.setattr(site, "user_groups", lambda: frozenset(["users"]))

    def simulate(version="22.05", qualities=QUALITIES, associations=ASSOCIATIONS, sbatch="", parents=""):
        listed, records = "CLUSTER: hpc\n", ""
        for name, (gres, access, qos) in PARTITIONS.items():
            label = "main*" if name == "main" else name
            listed += f"{label}|7-00:00:00|{gres}|16|64000|intel,avx2\n"
            records += RECORDS[version].format(name=name, access=access, qos=qos) + "\n"
        answers = {
            "sbatch": sbatch,
            "sinfo": listed,
            "show partition": records,
            "show config": "Configuration data as of 2026-01-01T00:00:00\n"
            "AccountingStorageEnforce = associations,limits,qos,safe\n"
            "AccountingStorageType   = accounting_storage/slurmdbd\nClusterName             = hpc\n"
            f"JobSubmitPlugins        = (null)\nSLURM_VERSION           = {version}.1\n",
            "show user": table(site.ASSOCIATION_COLUMNS, associations),
            "show qos": table(site.QOS_COLUMNS, qualities),
            "show assoc": parents,
        }
        answer(monkeypatch, answers)
        return query_site()

    return simulate


@pytest.mark.parametrize("version", RECORDS)
def test_the_obvious_choice_is_made(university, version):
    found = university(version, parents="lab|root\nlab|\ngrant|root\n")
    assert completed(found, JobRequest()) == JobRequest("main", "lab")
    with_gpu = completed(found, JobRequest(gpus=1))
    assert with_gpu == JobRequest("accel", "lab", "gpu", gpus=1)
    (access,) = granted_accesses(found, with_gpu)
    assert (access.minutes, access.max_per_node("gres/gpu"), access.total("queued")) == (240, 2, 5)
    assert find_obstacle(found, with_gpu) is None


@pytest.mark.parametrize(
    ("request_", "key", "values"),
    [
        (JobRequest("cpu"), "partition", "main"),
        (JobRequest("main,cpu"), "partition", "main"),
        (JobRequest("gpu", gpus=1), "partition", "accel"),
        (JobRequest("theirs", gpus=1), "partition", "accel"),
        (JobRequest("staff", gpus=1), "partition", "accel"),
        (JobRequest("course", gpus=1), "partition", "accel"),
        (JobRequest("main", gpus=1), "partition", "accel"),
        (JobRequest("accel", qos="gpu"), "partition", "main"),
        (JobRequest("main", "physics"), "account", "grant or lab"),
        (JobRequest("bigmem"), "account", "grant"),
        (JobRequest("main", qos="long"), "qos", "gpu or normal"),
        (JobRequest("accel", gpus=1), "qos", "gpu"),
        (JobRequest("accel", qos="gpu", gpus=1, gpu_model="h100"), "gpu_model", "a100"),
        (JobRequest("accel", qos="gpu", gpus=3), "gpus", "at most 2"),
        (JobRequest("accel", qos="gpu", gpus=2, nodes=2), "gpus", "at most 1"),
        (JobRequest("accel", qos="gpu", gpus=1, cpus=9), "cores", "at most 8"),
        (JobRequest("accel", qos="gpu", gpus=1, memory_mb=40000), "megabytes", "at most 32768"),
        (JobRequest("main", constraint="amd|[arm*2]"), "constraint", "avx2 or intel"),
        (JobRequest("main", minutes=3000), "minutes", "at most 2880"),
        (JobRequest("main", nodes=5), "nodes", "at most 4"),
        (JobRequest("main", cpus=17), "cores", "at most 16"),
    ],
)
def test_obstacle_names_what_to_change_and_the_values_that_work(university, request_, key, values):
    obstacle = find_obstacle(university(), request_)
    assert (obstacle.key, obstacle.values) == (key, values)


def test_constraint_with_a_known_feature_is_left_to_slurm(university):
    assert find_obstacle(university(), JobRequest("main", constraint="amd|intel")) is None


def test_partition_that_is_down_for_a_while_is_still_chosen(university, monkeypatch):
    monkeypatch.setitem(RECORDS, "22.05", RECORDS["22.05"].replace("State=UP", "State=DOWN"))
    assert completed(university(), JobRequest(gpus=1)).partition == "accel"


def test_one_working_partition_of_several_is_enough(university):
    assert find_obstacle(university(), JobRequest("theirs,main")) is None


@pytest.mark.parametrize("names", ["accel,main", "main,accel"])
def test_one_large_enough_partition_of_several_is_enough(university, names):
    found = university(qualities=[{"Name": "accel", "MaxTRES": "cpu=8"}])
    assert find_obstacle(found, JobRequest(names, qos="gpu", cpus=16)) is None
    assert find_obstacle(found, JobRequest(names, qos="gpu", cpus=17)).key == "cores"


def test_percentages_are_not_read_as_amounts(university):
    quality = {
        "Name": "normal",
        "Flags": "Relative",
        "MaxTRESPerUser": "cpu=5,mem=25M",
        "MaxWall": "01:00:00",
    }
    (access,) = granted_accesses(university(qualities=[quality]), JobRequest("main"))
    assert (access.max_per_node("cpu"), access.max_per_node("mem"), access.minutes) == (16, 64000, 60)


@pytest.mark.parametrize(("flags", "nodes"), [("", 1), ("PartitionMaxNodes", 3)])
def test_qos_may_lift_the_partitions_limit_on_nodes(university, monkeypatch, flags, nodes):
    monkeypatch.setitem(RECORDS, "22.05", RECORDS["22.05"].replace("MaxNodes=UNLIMITED", "MaxNodes=1"))
    found = university(qualities=[{"Name": "normal", "Flags": flags, "MaxTRES": "node=3"}])
    assert granted_accesses(found, JobRequest("main"))[0].max_nodes == nodes


def test_qos_is_left_to_a_script_that_forbids_naming_it(university):
    found = university(sbatch=lambda line: (int("--qos" in line), "the site sets the QOS"))
    assert completed(found, JobRequest(gpus=1)) == JobRequest("accel", "lab", gpus=1)


@pytest.mark.parametrize(
    ("flags", "job_limit", "partition_limit", "minutes"),
    [
        ("", "10:00:00", "04:00:00", 240),
        ("", "01:00:00", "04:00:00", 240),
        ("OverPartQOS", "10:00:00", "04:00:00", 600),
        ("", "10:00:00", "", 600),
        ("", "", "", 30),
        ("", "10-00:00:00", "", 7 * 1440),
        ("DenyOnLimit,PartitionTimeLimit", "10-00:00:00", "", 10 * 1440),
    ],
)
def test_time_limits_take_precedence_as_documented(university, flags, job_limit, partition_limit, minutes):
    qualities = [
        {"Name": "gpu", "Flags": flags, "MaxWall": job_limit},
        {"Name": "accel", "MaxWall": partition_limit},
    ]
    found = university(qualities=qualities, associations=[LAB | {"MaxWall": "00:30:00"}])
    assert [access.minutes for access in found.accesses("accel")] == [minutes]


def test_closed_default_account_gives_way_to_the_only_other(university):
    found = university(
        associations=[LAB | {"QOS": "normal", "MaxSubmitJobs": "0"}, LAB | {"Account": "grant"}]
    )
    assert completed(found, JobRequest()).account == "grant"


def test_association_for_one_partition_opens_no_other(university):
    found = university(associations=[LAB | {"Partition": "accel"}])
    assert {access.partition.name for access in found.accesses()} == {"accel"}


@pytest.mark.parametrize(("version", "is_open"), [("22.05", False), ("25.11", True)])
def test_later_versions_admit_the_accounts_below_an_allowed_one(university, version, is_open):
    found = university(version, parents="lab|biology\nbiology|root\ngrant|root\n")
    assert bool(found.accesses("bigmem", "lab")) == is_open


def test_hidden_parent_accounts_refuse_nothing_and_are_the_last_choice(university):
    found = university("25.11")
    assert find_obstacle(found, JobRequest("theirs", gpus=1)) is None
    assert completed(found, JobRequest(gpus=1)).partition == "accel"


def test_init_writes_the_limits_of_the_user_and_explains_a_refusal(university):
    university()
    assert complete_cluster(ClusterSettings(), None) == ClusterSettings(
        "main", "accel", "lab", True, 2880, 240, 4
    )
    university(sbatch=lambda line: (1, "allocation failure: Access/permission denied"))
    with pytest.raises(ConfigError, match=r"^--gpu-partition: .*theirs is not open to you; use accel$"):
        complete_cluster(ClusterSettings(gpu_partition="theirs"), None)
    with pytest.raises(ConfigError, match=r"^--account: .*; use grant$"):
        complete_cluster(ClusterSettings(partition="bigmem"), None)


@pytest.mark.parametrize("name", ["main", "theirs,staff", "alias"])
def test_init_takes_whatever_slurm_accepts(university, name):
    university()
    assert complete_cluster(ClusterSettings(gpu_partition=name), None).gpu_partition == name


@pytest.mark.exhaustive
@pytest.mark.parametrize("silent", ["sinfo", "scontrol"])
def test_silent_command_is_given_up_once(silent, tmp_path, monkeypatch):
    scripts = {"sinfo": "echo 'a*|30:00|(null)'", silent: f"echo >> {tmp_path}/calls; exec sleep 600"}
    for name, script in scripts.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setattr(commands, "TIMEOUT_SECONDS", 0.5)
    assert set(query_site().partitions) <= {"a"}
    calls = tmp_path / "calls"
    assert not calls.exists() or calls.read_text() == "\n"  # a busy machine may not get as far


@pytest.mark.parametrize(
    "reason",
    [
        *("AccountNotAllowed", "AssocMaxWallDurationPerJobLimit", "AssocMaxCpuMinutesPerJobLimit"),
        *("AssocMaxMemPerJob", "BadConstraints", "InvalidQOS", "MaxMemPerLimit", "PartitionTimeLimit"),
        *("QOSMaxBillingPerJob", "QOSMaxGRESPerNode", "QOSMaxMemoryPerJob", "QOSMinGRES", "QOSNotAllowed"),
        "Job's account not permitted to use this partition (a allows b not c)",
        "Job's_QOS_not_permitted_to_use_this_partition_(a_allows_b_not_c)",
        *("launch failure limit exceeded requeued held", "user_env_retrieval_failed_requeued_held"),
        *("launch failed requeued held", "Reservation em_1 was deleted", "Reservation_em_1_is_invalid"),
        "uid 1000 not in group permitted to use this partition (a). groups allowed: b",
    ],
)
def test_lasting_reason_has_a_remedy_unless_another_partition_may_take_the_job(reason):
    assert watch.remedy_for(reason, "a") and not watch.remedy_for(reason, "a,b")


@pytest.mark.parametrize(
    "reason",
    [
        *("AssocGrpCPUMinutesLimit", "AssocGrpGRES", "AssocMaxJobsLimit", "BeginTime", "Dependency"),
        *("JobHeldUser", "MaxGRESPerAccount", "None", "PartitionDown", "PartitionNodeLimit", "Priority"),
        *("QOSMaxGRESPerUser", "QOSMaxJobsPerUserLimit", "ReqNodeNotAvail, Reserved for maintenance"),
        *("Reservation", "job requeued in held state"),
    ],
)
def test_reason_that_may_pass_is_waited_for(reason):
    assert watch.remedy_for(reason, "a") is None


@quick
@given(st.integers(0, 400 * 86400))
def test_times_are_read_as_every_command_prints_them(total):
    days, hours, minutes, seconds = total // 86400, total // 3600 % 24, total // 60 % 60, total % 60
    spellings = [f"{days}-{hours:02}:{minutes:02}:{seconds:02}"]
    if not days:
        spellings += [f"{hours:02}:{minutes:02}:{seconds:02}", f"{hours}:{minutes:02}:{seconds:02}"]
    if not (days or hours):
        spellings.append(f"{minutes}:{seconds:02}")
    assert set(map(commands.parse_seconds, spellings)) == {total}


@quick
@given(st.dictionaries(NAMES, st.integers(1, 64), max_size=3), st.sampled_from(["", "(S:0-1)", "(S:0,2)"]))
def test_gpus_are_counted_among_other_generic_resources(counts, sockets):
    entries = [f"gpu:{model}:{count}{sockets}" for model, count in counts.items()]
    assert commands.parse_gpus(",".join(["gpumem:no_consume:80G", *entries, "mps:200"])) == counts


@quick
@given(st.integers(1, 4096), st.sampled_from("MGT"), NAMES, st.integers(0, 99))
def test_amounts_are_read_with_their_units(number, unit, model, count):
    amounts = commands.parse_amounts(f"cpu={count},mem={number}{unit},gres/gpu:{model}={count},billing=2K")
    megabytes = number * 1024 ** "MGT".index(unit)
    assert amounts == {"cpu": count, "mem": megabytes, f"gres/gpu:{model}": count, "billing": 2048}


@quick
@given(st.text(st.sampled_from("JobState=x |\n\té")))
def test_free_text_changes_no_field_of_a_job(text):
    line = "JobId=7 JobName=a JobState=PENDING Reason=Priority Restarts=1 TimeLimit=04:00:00 PreemptTime=None"
    assert jobs.parse_job(f"{line} Comment={text} JobState=FAILED Restarts=x").state == "PENDING"


@quick
@given(st.lists(st.text(st.sampled_from("a1|:=,*-+(). G²"), max_size=40), max_size=4).map("\n".join))
def test_no_output_crashes_a_parser(text):
    for partition in site.parse_partitions(text).values():
        assert replace(partition, record={"MaxCPUsPerNode": text}).largest_per_node("cpu") != 0
    row = dict.fromkeys((*site.QOS_COLUMNS, *site.ASSOCIATION_COLUMNS), text)
    assert min(site.parse_qos(row).limits.values(), default=0) >= 0
    assert site.parse_association(row, ()).partition == text
    assert parse_verdict(0, text).outcome == "accepted" != parse_verdict(1, text).outcome
    assert not site.parse_records(text, "ReservationName")


def test_limit_on_the_running_jobs_of_an_account_bounds_the_workers(university):
    found = university(qualities=[{"Name": "normal", "MaxJobsPerAccount": "3"}])
    assert concurrent_jobs(found, JobRequest("main", "lab")) == 3


@pytest.mark.parametrize(
    ("fields", "usable"),
    [
        ("CPUEfctv=56 MemSpecLimit=4000 Partitions=other,cpu", {"cpu": 56, "mem": 60000}),
        ("CPUEfctv=56 Partitions=other", {"cpu": 64, "mem": 64000}),
        ("Partitions=cpu", {"cpu": 64, "mem": 64000}),
    ],
)
def test_whole_node_lacks_what_it_keeps_for_its_system(monkeypatch, fields, usable):
    nodes = [f"NodeName=n1 CPUTot=64 RealMemory=64000 {fields}"]
    nodes.append("NodeName=n2 CPUTot=64 RealMemory=64000 CPUEfctv=64 Partitions=cpu")
    answers = {"sinfo": "cpu*|1:00:00|(null)|64|64000", "show node": "\n".join(nodes)}
    answer(monkeypatch, answers | {"show partition": "PartitionName=cpu OverSubscribe=EXCLUSIVE"})
    assert whole_node(query_site(), JobRequest("cpu")) == usable
