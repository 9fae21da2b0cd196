"""The choices at a cluster, from SLURM's verdicts and from the output of its versions 22.05 and later."""

import os
import re

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from slurm_answers import answer

from emdiffuse.project.creation.cluster import ClusterSettings, complete_cluster
from emdiffuse.runtime.slurm import commands, jobs, site, watch
from emdiffuse.runtime.slurm.choice import Chooser
from emdiffuse.runtime.slurm.requests import JobRequest
from emdiffuse.runtime.slurm.site import query_site
from emdiffuse.runtime.slurm.trials import parse_verdict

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


def refusing(pattern, words="sbatch: error: no"):
    """Return an sbatch that refuses the jobs whose options match a pattern."""
    return lambda line: (1, words) if re.search(pattern, line) else (0, "")


def refusing_above(option, most):
    def sbatch(line):
        return (1, "too much") if int(re.search(rf"--{option}=(\d+)", line)[1]) > most else (0, "")

    return sbatch


def table(columns, rows):
    return "".join("|".join(row.get(column, "") for column in columns) + "\n" for row in rows)


@pytest.fixture
def university(monkeypatch):
    """A function that simulates a cluster with accounting, and returns its chooser."""

    def simulate(version="22.05", qualities=QUALITIES, associations=ASSOCIATIONS, sbatch="", checks="NO"):
        listed, records = "CLUSTER: hpc\n", ""
        for name, (gres, access, qos) in PARTITIONS.items():
            label = "main*" if name == "main" else name
            listed += f"{label}|7-00:00:00|{gres}|16|64000|intel,avx2\n"
            records += RECORDS[version].format(name=name, access=access, qos=qos) + "\n"
        answers = {
            "sbatch": sbatch,
            "sinfo --all": listed,
            "sinfo": re.sub("staff.*", "", listed),
            "show partition": records,
            "show config": "Configuration data as of 2026-01-01T00:00:00\n"
            "AccountingStorageEnforce = associations,limits,qos,safe\n"
            "AccountingStorageType   = accounting_storage/slurmdbd\nClusterName             = hpc\n"
            f"JobSubmitPlugins        = (null)\nEnforcePartLimits       = {checks}\n",
            "show user": table(site.ACCOUNT_COLUMNS, associations),
            "show qos": table(site.QOS_COLUMNS, qualities),
        }
        answer(monkeypatch, answers)
        return Chooser(query_site())

    return simulate


@pytest.mark.parametrize("version", RECORDS)
def test_partitions_that_list_others_are_passed_over_although_slurm_accepts_them(university, version):
    chooser = university(version)
    assert chooser.complete(JobRequest()) == JobRequest("main", "lab")
    assert chooser.complete(JobRequest(gpus=1)) == JobRequest("accel", "lab", "gpu", gpus=1)
    assert chooser.complete(JobRequest("bigmem")).account == "grant"
    assert "set P to main" in chooser.doubt(JobRequest("theirs"), {"partition": "P"})
    assert not chooser.doubt(JobRequest("theirs,main"), {"partition": "P"})


def test_slurm_that_checks_these_lists_is_the_only_judge(university):
    """It may admit an account through its parent."""
    chooser = university(sbatch=refusing("accel|staff|course"), checks="ALL")
    assert chooser.complete(JobRequest(gpus=1)).partition == "theirs"


def test_job_without_a_gpu_leaves_the_cards_to_others(university):
    chooser = university(sbatch=refusing("partition=main"), checks="ALL")
    assert chooser.complete(JobRequest()).partition == "bigmem"


@pytest.mark.parametrize(
    ("refused", "choice"),
    [
        ("account=lab", JobRequest("main", "grant")),
        ("^(?!.*qos=gpu)", JobRequest("main", "lab", "gpu")),
        ("partition=main", JobRequest("accel", "lab", "gpu")),
        ("sbatch", JobRequest("main", "lab")),
    ],
)
def test_first_combination_that_slurm_accepts_is_taken(university, refused, choice):
    assert university(sbatch=refusing(refused)).complete(JobRequest()) == choice


def test_full_queue_changes_no_account_but_a_closed_account_gives_way(university):
    full = refusing("account=lab", "AssocMaxSubmitJobLimit")
    assert university(sbatch=full).complete(JobRequest()).account == "lab"
    closed = [LAB | {"MaxSubmitJobs": "0"}, LAB | {"Account": "grant"}]
    assert university(sbatch=full, associations=closed).complete(JobRequest()).account == "grant"


@pytest.mark.parametrize(
    ("request_", "sbatch", "advice"),
    [
        (JobRequest("cpu"), refusing("=cpu"), "set partition to main"),
        (JobRequest("main", "physics"), refusing("physics"), "set account to lab or grant"),
        (JobRequest("main", qos="long"), refusing("long"), "set qos to normal or gpu"),
        (JobRequest("main", constraint="amd"), refusing("amd"), "remove constraint"),
        (JobRequest("main", cpus=17), refusing_above("cpus-per-task", 12), "set cpus to at most 12"),
        (JobRequest("main", minutes=900), refusing_above("time", 600), "set minutes to at most 600"),
        (JobRequest("main", cpus=17), refusing("sbatch"), ""),
        (JobRequest("main"), refusing("sbatch", "Invalid qos specification"), "change qos"),
    ],
)
def test_advice_is_what_slurm_then_accepts(university, request_, sbatch, advice):
    settings = {key: key for key in ("partition", "account", "qos", "constraint", "cpus", "minutes")}
    assert university(sbatch=sbatch).advice(request_, settings) == advice


@pytest.mark.parametrize(
    ("job_limit", "partition_limit", "minutes"),
    [("10:00:00", "04:00:00", 240), ("10:00:00", "", 600), ("", "", 30), ("10-00:00:00", "", 7 * 1440)],
)
def test_stated_time_limit_is_kept_although_slurm_accepts_more(
    university, job_limit, partition_limit, minutes
):
    qualities = [{"Name": "gpu", "MaxWall": job_limit}, {"Name": "accel", "MaxWall": partition_limit}]
    chooser = university(qualities=qualities, associations=[LAB | {"MaxWall": "00:30:00"}])
    assert chooser.time_limit(JobRequest("accel", qos="gpu")) == minutes


@pytest.mark.parametrize("minutes", [1, 2, 239, 240, 1441])
def test_time_limit_that_nothing_states_is_learned_by_trials(university, minutes):
    chooser = university(qualities=[], sbatch=refusing_above("time", minutes))
    assert chooser.time_limit(JobRequest("main")) == minutes


def test_cores_are_those_that_the_node_and_the_qos_allow_and_percentages_are_no_amounts(university):
    assert university(sbatch=refusing_above("cpus-per-task", 14)).cores(JobRequest("main")) == 14
    assert university().cores(JobRequest("accel")) == 8
    assert "set C to at most 8" in university().doubt(JobRequest("accel", qos="gpu", cpus=9), {"cpus": "C"})
    relative = {"Name": "normal", "Flags": "Relative", "MaxTRESPerUser": "cpu=5,mem=25M"}
    assert university(qualities=[relative]).cores(JobRequest("main")) == 16


def test_init_writes_what_the_user_may_use_and_whatever_slurm_accepts(university):
    university()
    assert complete_cluster(ClusterSettings()) == ClusterSettings("main", "accel", "lab", True, 4)
    for name in ("theirs,staff", "alias"):
        assert complete_cluster(ClusterSettings(gpu_partition=name)).gpu_partition == name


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
        "PartitionCpuLimit",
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
    assert amounts == {"cpu": count, "mem": megabytes, f"gres/gpu:{model}": count}


@quick
@given(st.text(st.sampled_from("JobState=x |\n\té")))
def test_free_text_changes_no_field_of_a_job(text):
    line = "JobId=7 JobName=a JobState=PENDING Reason=Priority Restarts=1 TimeLimit=04:00:00 PreemptTime=None"
    assert jobs.parse_job(f"{line} Comment={text} JobState=FAILED Restarts=x").state == "PENDING"


@quick
@given(st.lists(st.text(st.sampled_from("a1|:=,*-+(). G²"), max_size=40), max_size=4).map("\n".join))
def test_no_output_crashes_a_parser(text):
    for partition in site.parse_partitions(text).values():
        assert all(node.jobs_that_fit(JobRequest(gpus=1)) >= 0 for node in partition.nodes)
    assert min(site.parse_limits(dict.fromkeys(site.QOS_COLUMNS, text)).values(), default=0) >= 0
    assert parse_verdict(0, text).outcome == "accepted" != parse_verdict(1, text).outcome
