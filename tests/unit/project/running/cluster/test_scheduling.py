"""The memory, time and GPUs that jobs request from a cluster, and the groups in which short ones run."""

import os
from functools import partial
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest
from slurm_answers import answer
from snakemake.iocontainers import ResourceList
from snakemake_executor_plugin_slurm.utils import set_gres_string

from emdiffuse.config import Config, Model, layout
from emdiffuse.project.rules import RULES
from emdiffuse.project.running.cluster import scheduling
from emdiffuse.project.running.cluster.batches import Batching
from emdiffuse.project.running.cluster.scheduling import Scheduling
from emdiffuse.project.running.status.jobs import SILENT_END_PHRASE, ScheduledJob
from emdiffuse.runtime.errors import ConfigError, LaunchError
from emdiffuse.runtime.files.atomic import write_json

CPU = "cpu*|2:00:00|(null)|6|30000"
GPU = "gpu|4:00:00|gpu:2|12|40000"
TRAINED = {"task": "vemdiffuse-a", "datasets": ["a"], "factor": 2}
CONFIG = Config.model_validate(
    {
        "datasets": {name: {"source": name, "voxel_size": {"z": 10, "y": 10, "x": 10}} for name in "abc"}
        | {"thin": {"keep_every": {"dataset": "a", "factor": 2}}},
        "models": {
            "own": TRAINED | {"training": {"batch": 9, "minutes": 50}},
            "tuned": TRAINED | {"training": {"batch": 9, "init_from": "own"}},
        },
    }
)
OWN = {"model": "own"}


@pytest.fixture
def schedule(monkeypatch, tmp_path):
    """A function that returns the scheduling of a run, given its resources by rule and its invocation."""
    monkeypatch.setattr(scheduling.workload, "measure_workload", lambda *_: {"sizes": {}})

    def make(given=None, partitions=(CPU, GPU), snakefile="", records="", **changes):
        answer(monkeypatch, {"sbatch": "", "sinfo --all": "\n".join(partitions), "show partition": records})
        (tmp_path / "Snakefile").write_text(snakefile, encoding="utf-8")
        invocation = SimpleNamespace(
            **dict.fromkeys(
                ("is_main", "submits", "may_submit", "is_for_slurm", "names_slurm", "allows_batches"), True
            ),
            **dict.fromkeys(("is_dry_run", "uses_slurm"), False),
            **{name: {} for name in ("slurm_settings", "limits", "set_threads", "default_resources")},
            set_resources=given or {},
            resources=lambda name: invocation.default_resources | invocation.set_resources.get(name, {}),
            snapshot=SimpleNamespace(frozen=lambda key, compute: compute()),
            snakefile=tmp_path / "Snakefile",
            max_jobs=100,
            until=(),
            slots=1,
            names_rule=lambda rule: False,
        )
        vars(invocation).update(changes)
        run = SimpleNamespace(
            invocation=invocation,
            config=CONFIG,
            folder=Path(),
            results=tmp_path,
            name_of=str,
            rules={name: name for name in RULES},
            batched_rules=set(RULES),
            record=SimpleNamespace(read=list),
        )
        return Scheduling(run)

    return make


@pytest.mark.parametrize(
    ("settings", "gpus", "gpu_cores", "on_cluster"),
    [
        ({}, 1, 6, True),
        ({"set_threads": {"restore": "3"}}, 1, 3, True),
        ({"set_threads": {"restore": "2 * attempt"}}, 1, 6, True),
        ({"partitions": [CPU]}, 0, 0, True),
        ({"default_resources": {"gres": "gpu:1"}}, 0, 6, True),
        ({"submits": False}, 1, 0, False),
        ({"submits": False, "given": {"restore": {"gpu": "1"}}}, 1, 1, False),
    ],
)
def test_gpus_and_their_cores_follow_the_site_and_the_profile(
    schedule, settings, gpus, gpu_cores, on_cluster
):
    requests = schedule(**settings)
    requests.limits["restore"] = 5
    assert requests.gpus == {"train": gpus, "restore": gpus}
    work = requests.workload
    assert (work.gpu_cores, work.on_cluster, work.limits) == (gpu_cores, on_cluster, {"restore": 5})


def submitted_gpus(requests, rule):
    """Return the options for GPUs with which the plugin submits the jobs of a rule."""
    declared = {
        name: value(None) if callable(value) else value
        for name, value in requests.resources(rule, rule, {}).items()
    }
    values = (
        requests.invocation.default_resources | declared | requests.invocation.set_resources.get(rule, {})
    )
    values = {name: 0 if value == "0" else value for name, value in values.items() if value is not None}
    job = SimpleNamespace(resources=ResourceList(fromdict=values))
    return f"{set_gres_string(job)} {values.get('slurm_extra', '')}".split()


@pytest.mark.parametrize(
    "typed", [{"gpu_model": "a100"}, {"gres": "gpu:a100:1"}, {"slurm_extra": "--gpus-per-node=a100:1"}]
)
@pytest.mark.parametrize("is_default", [False, True])
def test_type_of_gpu_is_requested_once_and_only_for_work_on_a_gpu(schedule, typed, is_default):
    defaults, own = (typed, {}) if is_default else ({}, typed)
    requests = schedule({"restore": own}, default_resources=defaults)
    (option,) = submitted_gpus(requests, "restore")
    assert option.endswith("a100:1")
    assert submitted_gpus(requests, "acquire") == []


@pytest.mark.parametrize(
    ("defaults", "own", "rule", "options"),
    [
        ({"gpu_model": "a100"}, {"gpu": 0}, "restore", []),
        ({"gpu_model": "a100"}, {"gres": "gpu:h100:2"}, "restore", ["--gres=gpu:h100:2"]),
        ({"gpu": "0"}, {}, "restore", []),
        ({"gpu": "0", "gres": "gpu:1"}, {}, "train", []),
        ({}, {"gpu": "a100:2"}, "restore", ["--gpus=a100:2"]),
        ({"gpu_model": "a100", "gpu": "1"}, {}, "acquire", ["--gpus=a100:1"]),
        ({"gres": "tmp:9", "slurm_extra": "--nice --gpus=1"}, {}, "acquire", ["--gres=tmp:9", "--nice"]),
    ],
)
def test_own_gpus_of_a_rule_come_first_and_other_options_stay(schedule, defaults, own, rule, options):
    assert submitted_gpus(schedule({rule: own}, default_resources=defaults), rule) == options


@pytest.mark.parametrize(
    ("record", "extra", "cores"),
    [
        ("OverSubscribe=EXCLUSIVE", "", 64),
        ("Exclusive=NODE OverSubscribe=NO", "", 64),
        ("OverSubscribe=NO", "--exclusive", 64),
        ("Exclusive=USER OverSubscribe=NO", "--exclusive=user", 2),
    ],
)
def test_worker_uses_the_cores_and_the_memory_of_a_whole_node(schedule, record, extra, cores):
    requests = schedule(
        partitions=["cpu*|2:00:00|(null)|64|100000"],
        records=f"PartitionName=cpu TotalCPUs=256 TotalNodes=4 {record}",
        default_resources={"slurm_extra": extra},
    )
    work = requests.workload
    assert (work.threads("restore", {}), min(work.max_jobs, 100)) == (cores, min(256 // cores, 100))
    assert 1000 * cores <= requests.megabytes("restore", 1, 4000) <= 100000


@pytest.mark.parametrize("rule", ["acquire", "plan", "train", "restore"])
def test_memory_grows_with_each_attempt_as_far_as_the_site_allows(schedule, rule):
    requests = schedule(partitions=[CPU])
    first, second, last = (requests.megabytes(rule, attempt) for attempt in (1, 2, 99))
    assert 0 < first <= second <= last <= 30000  # the memory of the partition
    assert first < second or rule == "train"


def test_memory_covers_the_estimate_and_every_gpu(schedule):
    on_cpu = schedule(partitions=[CPU])
    assert on_cpu.megabytes("restore", 1, 20000) == 20000 < schedule().megabytes("restore", 1, 20000)
    assert schedule().megabytes("stitch", 1, 2000) == 2000, "only a GPU needs memory for its driver"
    assert schedule({"train": {"gpu": "2"}}).megabytes("train", 1) == 2 * schedule().megabytes("train", 1)


def test_no_memory_is_requested_if_the_site_or_the_profile_schedules_none(schedule):
    assert schedule(partitions=["cpu*|2:00:00|(null)|6|1"]).megabytes("plan", 1) == 0  # SLURM's default
    assert schedule(default_resources={"mem_mb": "0"}).megabytes("plan", 1) == 0


@pytest.mark.parametrize(("format", "cores"), [("tiff", 3), ("ome-zarr", 2)])
def test_export_in_bands_gets_the_cores_of_a_small_node(schedule, format, cores):
    requests = schedule(partitions=["cpu*|2:00:00|(null)|3|30000"], max_jobs=7)
    requests.run.config = CONFIG.but(export=format)
    assert (requests.workload.export_cores, requests.workload.max_jobs) == (cores, 7)


@pytest.mark.parametrize(
    ("rule", "partitions", "variables", "is_hidden"),
    [
        ("check", [CPU, GPU], {"SLURM_JOB_ID": "7"}, True),
        ("check", [CPU], {"SLURM_JOB_ID": "7"}, True),
        ("restore", [CPU, GPU], {"SLURM_JOB_ID": "7"}, True),
        ("restore", [CPU], {"SLURM_JOB_ID": "7"}, False),
        ("check", [CPU, GPU], {"SLURM_JOB_ID": "7", "SLURM_JOB_GPUS": "0"}, False),
        ("check", [], {}, False),
    ],
)
def test_job_without_a_gpu_sees_none_unless_it_needs_one_that_the_site_does_not_list(
    schedule, monkeypatch, rule, partitions, variables, is_hidden
):
    monkeypatch.setattr(os, "environ", dict(variables))
    schedule(partitions=partitions).hide_foreign_gpus([rule])
    assert (os.environ.get("CUDA_VISIBLE_DEVICES") == "") == is_hidden


def test_default_of_no_gpu_also_holds_where_the_site_lists_none(schedule, monkeypatch):
    monkeypatch.setattr(os, "environ", {"SLURM_JOB_ID": "7"})
    schedule(partitions=[CPU], default_resources={"gpu": "0"}).hide_foreign_gpus(["restore"])
    assert os.environ["CUDA_VISIBLE_DEVICES"] == ""


@pytest.mark.parametrize(("settings", "gpus"), [({"limits": {"gpu": "2"}}, ["--gpus=1"]), ({}, [])])
def test_check_counts_against_the_gpus_of_a_workstation(schedule, settings, gpus):
    requests = schedule(submits=False, may_submit=False, is_for_slurm=False, **settings)
    assert (submitted_gpus(requests, "check"), submitted_gpus(requests, "register")) == (gpus, [])


@pytest.mark.parametrize(
    ("rule", "given", "attempt", "per_core"),
    [
        ("plan", {}, 1, 500),
        ("plan", {}, 2, 667),
        ("plan", {"mem_mb": "9000"}, 2, 3000),
        ("plan", {"cpus_per_task": "2"}, 2, 1000),
        ("plan", {"cpus_per_task": "-1"}, 2, 667),
        ("plan", {"cpus_per_gpu": "2"}, 2, 667),
        ("restore", {"cpus_per_gpu": "2"}, 2, 1000),
    ],
)
def test_default_memory_per_core_is_raised_to_what_a_job_needs(schedule, rule, given, attempt, per_core):
    requests = schedule({rule: given}, default_resources={"mem_mb_per_cpu": "500"})
    requests.megabytes = lambda rule, attempt, planned=0: 1000 * attempt
    resources = requests.resources(rule, rule, {"mem_mb": partial(requests.memory, rule)})
    assert resources["mem_mb_per_cpu"]({"dataset": "a", "model": "m"}, attempt, threads=3) == per_core


def test_time_covers_the_work_and_grows_with_each_attempt_up_to_the_limit(schedule, tmp_path):
    requests = schedule()
    requests.workload = SimpleNamespace(seconds=lambda rule, wildcards, planned: 600 * (1 - planned.skipped))
    first, second, last = (requests.minutes("plan", {}, attempt) for attempt in (1, 2, 99))
    assert 10 < first < second <= last == 120  # the limit of the partition
    names = {"dataset": "a", "model": "m"}
    unplanned = requests.minutes("restore", names, 1)
    write_json(layout.plan(tmp_path, "a", "m"), {"skipped": 0.5})
    assert requests.minutes("restore", names, 1) < unplanned
    assert requests.minutes("train", OWN, 1) > CONFIG.models["own"].training.minutes


@pytest.mark.parametrize(
    ("settings", "limit"),
    [
        ({"is_for_slurm": False}, None),
        ({"limits": {"time_limit": "1h"}}, 60),
        ({"limits": {"time_limit": "3h"}}, 120),
        ({"limits": {"time_limit": "1h"}, "given": {"plan": {"time_limit": "90"}}}, 90),
    ],
)
def test_time_limit_is_the_tighter_of_the_profile_and_the_site(schedule, settings, limit):
    assert schedule(**settings).time_limit("plan") == limit


def test_training_that_is_submitted_stays_within_the_time_limit(schedule):
    requests = schedule({"plan": {}, "my_train": {"launcher": "submitit"}}, limits={"stuck_minutes": "7"})
    assert requests.destinations.launcher == schedule().destinations.launcher == "submitit"
    assert schedule({"train": {"launcher": "local"}}).destinations.launcher == "local"
    request = requests.training_request({"gpu": 2, "runtime": 999}, threads=3)
    assert request.items() >= {"nodes": 1, "gpus": 2, "cpus": 3, "minutes": 240, "stuck_minutes": 7}.items()


@pytest.mark.parametrize(
    ("name", "valid", "invalid"),
    [("group_minutes", "2h", "soon"), ("launcher", "local", "locale"), ("batch", "10", "0")],
)
def test_meaningless_resources_are_refused(schedule, name, valid, invalid):
    schedule({"train": {name: valid, "constraint": "soon"}}).require_valid_resources()
    for settings in ({"given": {"train": {name: invalid}}}, {"limits": {name: invalid}}):
        with pytest.raises(ConfigError, match=f"^resource `{name}`: '{invalid}'"):
            schedule(**settings).require_valid_resources()


def checked(requests, *jobs):
    """Check jobs, given as (rule, wildcards, resources, state); return the warnings and the trial jobs."""
    trials = {}
    requests.destinations.check = lambda planned: trials.update(planned) or []
    requests.destinations.notices = lambda rules: []
    requests.run.planned = [SimpleNamespace(resources=resources.copy) for _, _, resources, _ in jobs]
    own = [ScheduledJob(rule, wildcards, [], "", state=state) for rule, wildcards, _, state in jobs]
    return list(requests.check_requests(dict(zip(own, count())))), trials


@pytest.mark.parametrize(
    ("resources", "words"),
    [({"gres": "a gpu"}, "GRES format"), ({"gpu_model": "a-1"}, "--gpus-per-node=a-1:1")],
)
def test_what_the_plugin_would_not_submit_is_refused_at_the_start(schedule, resources, words):
    with pytest.raises(LaunchError, match=f"the jobs cannot be submitted.*{words}"):
        list(schedule().destinations.check({"restore": {"gpu": 1, **resources}}))


@pytest.mark.parametrize(("launcher", "warns"), [("local", False), ("submitit", True)])
def test_more_gpus_than_patches_in_a_batch_are_a_warning(schedule, launcher, warns):
    resources = {"gpu": 4, "nodes": 3, "launcher": launcher}
    warnings, _ = checked(schedule(), ("train", OWN, resources, "waiting"))
    assert any("more than 9 of the 12 processes" in warning for warning in warnings) == warns


def test_training_that_cannot_start_is_refused(schedule):
    resources = {"launcher": "submitit", "slurm_extra": "-x"}
    assert checked(schedule(), ("train", OWN, resources, "done")) == ([], {})
    with pytest.raises(ConfigError, match="'-x' is not of the form"):
        checked(schedule(), ("train", OWN, resources, "waiting"))


@pytest.mark.parametrize(
    ("resources", "submits", "doubted"),
    [
        ({"gpu": 3, "mem_mb": 100_000}, True, None),
        ({"mem_mb": 1}, True, "mem_mb"),
        ({"mem_mb": 1}, False, None),
        ({"launcher": "submitit", "mpi": "srun"}, True, "mpi"),
    ],
)
def test_doubtful_request_of_a_training_is_a_warning(schedule, resources, submits, doubted):
    warnings, _ = checked(schedule(submits=submits), ("train", OWN, resources, "waiting"))
    assert [doubted in warning for warning in warnings] == ([True] if doubted else [])


def test_width_that_fine_tuning_ignores_is_a_warning(schedule):
    requests = schedule()
    wide = Model(**TRAINED, network={"channels": 72}, training={"init_from": "vemdiffuse"})
    requests.run.config = CONFIG.but(models={"own": wide})
    (warning,), _ = checked(requests, ("train", OWN, {}, "waiting"))
    assert "network.channels has no effect" in warning


@pytest.mark.parametrize(("is_dry_run", "cores"), [(True, 5), (False, 1)])
def test_dry_run_tries_the_threads_of_the_profile(schedule, is_dry_run, cores):
    requests = schedule(is_dry_run=is_dry_run, set_threads={"plan": "5"})
    _, trials = checked(requests, ("plan", {}, {"_cores": 1}, "waiting"))
    assert trials["plan"]["_cores"] == cores


def chain(*rules, dataset="a"):
    return [
        ScheduledJob(rule, {"dataset": dataset}, [f"{rule} {dataset}", "other output"], "") for rule in rules
    ]


def batched(requests, *chains, seconds=100):
    """Return the batching of some chains of jobs, in which each needs the one before it, and its batches."""
    earlier = {job: jobs[max(index - 1, 0) : index] for jobs in chains for index, job in enumerate(jobs)}
    requests.workload = SimpleNamespace(seconds=lambda *_: seconds, threads=lambda *_: 1, compared=())
    batching = Batching(requests)
    return batching, *batching.form(list(earlier), earlier)


def groups(requests, *chains, seconds=100):
    """Return the batches of some chains of jobs, as lists of their first outputs."""
    _, batches, _ = batched(requests, *chains, seconds=seconds)
    return [[job.outputs[0] for job in members] for members in batches]


@pytest.mark.parametrize(
    ("settings", "seconds", "is_grouped"),
    [
        ({}, 60, True),
        ({}, 3600, False),
        ({"submits": False}, 1, True),
        ({"submits": False}, 300, False),
        ({"allows_batches": False}, 1, False),
        ({"given": {"register": {"qos": "attempt"}, "acquire": {"qos": "attempt"}}}, 1, False),
        ({"limits": {"group_minutes": "0"}}, 0, False),
        ({"default_resources": {"group_minutes": "4"}}, 300, False),
        ({"given": {"report": {"time_limit": "12"}}}, 300, False),
        ({"given": {"train": {"time_limit": "12"}}}, 300, True),
        ({"given": {"register": {"runtime": "30"}}}, 1, False),
        ({"given": {"register": {"mem_mb": "9000"}}}, 1, True),
        ({"given": {"register": {"constraint": "amd"}}}, 1, False),
        ({"snakefile": "localrules: register"}, 1, False),
        ({"snakefile": "localrules: register_users"}, 1, True),
    ],
)
def test_jobs_are_grouped_if_they_are_short_and_request_the_same(schedule, settings, seconds, is_grouped):
    expected = [["acquire a", "register a"]] if is_grouped else []
    assert groups(schedule(**settings), chain("acquire", "register"), seconds=seconds) == expected


@pytest.mark.parametrize("change", ["trains", "helps", "has several workers", "is changed"])
def test_job_that_cannot_be_grouped_leaves_the_others_their_group(schedule, change):
    requests = schedule()
    rule = {"trains": "train", "helps": "align"}.get(change, "stitch")
    others = chain(rule) + chain(rule, dataset="b")
    for job in others:
        job.wildcards["scatteritem"] = "1-of-2" if change == "has several workers" else "1-of-1"
    if change == "is changed":
        requests.run.batched_rules.remove(rule)
    assert groups(requests, others, chain("acquire", "register")) == [["acquire a", "register a"]]


@pytest.mark.parametrize(("reason", "grouped"), [(SILENT_END_PHRASE, "bc"), ("its file is truncated", "abc")])
def test_dataset_that_has_ended_a_process_runs_on_its_own(schedule, reason, grouped):
    requests = schedule()
    requests.run.record.read = lambda: [
        ScheduledJob("keep_every", {"dataset": "thin"}, [], "", reason=reason)
    ]
    (group,) = groups(requests, *(chain("acquire", "register", dataset=name) for name in "abc"))
    assert group == [f"{rule} {name}" for name in grouped for rule in ("acquire", "register")]


def test_until_batches_only_what_it_needs_and_leaves_one_job_to_wait_for_it(schedule):
    chains = [chain("acquire", "register", "plan", dataset=name) for name in "ab"]
    _, (batch,), waiting = batched(schedule(until={"register"}), *chains)
    assert waiting.rule == "register"
    assert {*batch, waiting} == {job for jobs in chains for job in jobs[:2]} and waiting not in batch


def test_batch_requests_the_time_of_all_its_jobs_and_the_resources_of_their_rules(schedule):
    given = {"restore": {"slurm_extra": "--gpus-per-node=a-1:1", "constraint": "fast", "mem_mb": "9000"}}
    requests = schedule(given, default_resources={"slurm_account": "007"})
    chains = [chain("acquire", "register", "restore", dataset=name) for name in "ab"]
    batching, (cpu, gpu), _ = batched(requests, *chains, seconds=300)
    resources = batching.requests(lambda members: members)
    assert (resources["runtime"](cpu, 1), resources["runtime"](cpu, 99)) == (40, 120)
    assert (resources["mem_mb"](cpu, 2), resources["mem_mb"](gpu, 2)) == (8000, 9000)
    keys = ("slurm_partition", "slurm_account", "constraint", "slurm_extra", "gpu")
    assert [resources[key](cpu) for key in keys] == ["cpu", "007", None, None, None]
    assert [resources[key](gpu) for key in keys] == ["gpu", "007", "fast", "--gpus-per-node=a-1:1", 0]


def test_only_rules_with_work_for_the_cluster_are_tried_with_their_real_request(schedule):
    _, trials = checked(
        schedule(snakefile="localrules: report"),
        ("acquire", {}, {}, "done"),
        ("report", {}, {}, "waiting"),
        ("plan", {}, {"runtime": 500}, "waiting"),
        ("restore", {}, {"runtime": "<TBD>"}, "waiting"),
        ("train", OWN, {"runtime": 500, "launcher": "submitit"}, "waiting"),
    )
    assert list(trials) == ["plan", "restore", "train"] and trials["restore"]["runtime"] > 0
    assert (trials["plan"]["runtime"], trials["train"]["runtime"]) == (500, 240), "a training is requeued"
