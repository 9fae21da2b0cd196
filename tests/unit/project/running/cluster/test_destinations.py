"""Only SLURM refuses a job; what we read of the site chooses defaults, warns and explains."""

from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace

import pytest
from slurm_answers import answer

from emdiffuse.project.running.cluster.destinations import JobDestinations
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.slurm.site import Association, Site, parse_partitions

PARTITIONS = "cpu*|1:00:00|(null)|8|8000\ngpu|4:00:00|gpu:2|8|8000\nspare|2:00:00|gpu:2|8|8000"
QUERY = "emdiffuse.project.running.cluster.destinations.query_site"
NO_NODES = "allocation failure: Requested node configuration is not available"
FITS = {"slurm_partition": "cpu", "mem_mb": 1000}
TOO_LARGE = {"slurm_partition": "cpu,gpu", "mem_mb": 9000}


def started_in(partition):
    return (
        0,
        f"sbatch: Job 1 to start at 12:00:00 using 1 processors on nodes n in partition {partition}",
    )


def accepting(line):
    return 0, ""


def routing(line):
    return started_in("gpu" if "--gpus" in line else "cpu")


def forbidding(words, otherwise=accepting):
    return lambda line: (1, "sbatch: error: not allowed") if words in line else otherwise(line)


def without_routing(line):
    if "--gpus" in line and "--partition" not in line:
        return 1, NO_NODES
    return accepting(line)


@pytest.fixture
def site(monkeypatch):
    """A function that returns the destinations at a site with a submit script, and the commands called."""

    def make(sbatch, filtered="", limits=None, given=None, listed=PARTITIONS, **settings):
        answers = {
            "sbatch": sbatch,
            "sinfo --all": listed,
            "sinfo": filtered,
            "show config": "JobSubmitPlugins = lua",
            "show reservation": "ReservationName=em PartitionName=spare\nReservationName=any",
        }
        calls = answer(monkeypatch, answers)
        invocation = SimpleNamespace(is_main=True, submits=True, is_for_slurm=True, slurm_settings=settings)
        invocation.uses_slurm = False
        invocation.default_resources = given or {}
        invocation.limits = limits or {}
        invocation.set_resources = {}
        invocation.profile_files = []
        return JobDestinations(
            SimpleNamespace(invocation=invocation, rules=["plan", "restore"], name_of=str)
        ), calls

    return make


def partitions(destinations):
    return [destinations.chosen_resources(rule).get("slurm_partition") for rule in ("plan", "restore")]


@pytest.mark.parametrize(
    ("sbatch", "named", "minutes"),
    [
        (without_routing, ["cpu", "gpu"], 240),
        (routing, ["cpu", None], 240),
        (forbidding("--partition=gpu"), ["cpu", None], 240),
        (forbidding("--partition", routing), [None, None], 240),
        (forbidding("--partition=gpu", without_routing), ["cpu", "spare"], 120),
        (forbidding("sbatch"), ["cpu", "gpu"], 240),
        (lambda line: (1, NO_NODES), ["cpu", "gpu"], 240),
    ],
)
def test_choice_is_one_that_slurm_accepts(site, sbatch, named, minutes):
    destinations, _ = site(sbatch)
    assert partitions(destinations) == named
    assert destinations.site_routes_jobs() == (None in named)
    assert destinations.most_minutes("restore") == minutes and not destinations.lacks_gpus("restore")


@pytest.mark.parametrize(
    ("variable", "reservation", "named"),
    [
        ("spare", "", ["spare", "spare"]),
        ("cpu,spare", "any", ["cpu,spare", "spare"]),
        ("cpu", "", ["cpu", "gpu"]),
        ("cpu", "em", ["spare", "spare"]),
    ],
)
def test_reservation_and_login_shell_imply_a_partition(site, monkeypatch, variable, reservation, named):
    monkeypatch.setenv("SBATCH_PARTITION", variable)
    destinations, _ = site(accepting, reservation=reservation)
    assert partitions(destinations) == named


@pytest.mark.parametrize(
    "outcome",
    [
        (0, ""),
        (1, "allocation failure: Unable to contact slurm controller (connect failure)"),
        (1, "sbatch: error: AssocMaxSubmitJobLimit\nallocation failure: Job violates accounting/QOS policy"),
        (255, "sbatch: unrecognized option '--test-only'"),
    ],
)
@pytest.mark.parametrize("resources", [TOO_LARGE, {"slurm_partition": "alias"}])
def test_our_doubt_alone_is_a_warning(site, outcome, resources):
    destinations, _ = site(lambda line: outcome)
    (warning,) = destinations.check({"plan": resources})
    assert warning.startswith("The rule plan may never start")


@pytest.mark.parametrize(("nodes", "cores"), [("gpu:2|8", 4), ("gpu:4|128", 8), ("gpu:4|2", 1)])
def test_restore_gets_its_share_of_the_cores(site, nodes, cores):
    destinations, _ = site(without_routing, listed=PARTITIONS.replace("gpu:2|8", nodes))
    assert destinations.cores_per_gpu("restore") == cores


def test_drained_nodes_refuse_only_what_would_never_fit(site):
    destinations, _ = site(lambda line: (1, NO_NODES))
    (warning,) = destinations.check({"plan": FITS})
    assert "no node for the rule plan now" in warning
    with pytest.raises(ConfigError, match=r"not available\), as .*set `mem_mb` to at most 8000"):
        list(destinations.check({"plan": TOO_LARGE}))


@pytest.mark.parametrize(
    ("forbidden", "resources", "advice"),
    [
        ("--mem", FITS, "change its resources"),
        ("--partition", FITS, 'set `slurm_partition` to ""'),
        ("--partition", {}, "plugin names the partition cpu: ask your administrator"),
    ],
)
def test_refusal_has_the_words_of_slurm_and_advice(site, forbidden, resources, advice):
    destinations, _ = site(forbidding(forbidden), filtered="cpu*")
    with pytest.raises(ConfigError, match=rf"^SLURM refuses the rule plan \(not allowed\).*{advice}"):
        list(destinations.check({"plan": resources}))


def test_patience_may_be_set_for_the_run_or_for_a_rule(site):
    assert site(accepting)[0].stuck_minutes("plan") == 5
    assert site(accepting, limits={"stuck_minutes": "0"})[0].stuck_minutes("plan") == 0
    assert site(accepting, given={"stuck_minutes": "1h"})[0].stuck_minutes("plan") == 60


@pytest.mark.parametrize(
    ("resources", "option"),
    [
        ({"gpu": 1, "gres": "gpu:a100:1"}, "--gpus=1"),
        ({"gpu_model": "a100"}, "--gpus=a100:1"),
        ({"gpu": 2, "tasks_per_gpu": 3}, "--ntasks-per-gpu=3"),
        ({"mem_mb": "<TBD>", "qos": "long"}, "--qos=long --mem 1000"),
    ],
)
def test_trial_has_what_the_plugin_adds(site, resources, option):
    destinations, _ = site(forbidding(option))
    with pytest.raises(ConfigError, match="SLURM refuses the rule plan"):
        list(destinations.check({"plan": FITS | resources}))


def test_limits_of_a_rule_are_those_of_all_its_partitions(site):
    listed = "cpu*|1:00:00|(null)|6|8000\nbig|4:00:00|(null)|32|64000\nunknown|4:00:00|(null)"
    for names, megabytes, cores in (("cpu,big", 64000, 6), ("unknown", 0, 2), ("alias", None, 2)):
        destinations, _ = site(accepting, given={"slurm_partition": names}, listed=listed)
        assert (destinations.max_megabytes("plan"), destinations.max_cores("plan")) == (megabytes, cores)
    assert not destinations.lacks_gpus("restore")


@pytest.mark.parametrize(("no_account", "account"), [(False, {"slurm_account": "lab"}), (True, {})])
def test_only_account_is_chosen_unless_the_user_wants_none(site, monkeypatch, no_account, account):
    destinations, _ = site(accepting, no_account=no_account)
    known = Site(parse_partitions(PARTITIONS), associations=(Association("lab"),))
    monkeypatch.setattr(QUERY, lambda cluster: known)
    assert destinations.chosen_resources("plan") == {"slurm_partition": "cpu", **account}


@pytest.mark.parametrize("settings", [{"partition_config": "partitions.yaml"}, {}])
def test_nothing_is_chosen_or_tried_if_the_plugin_chooses_the_partition(site, monkeypatch, settings):
    if not settings:
        monkeypatch.setenv("SNAKEMAKE_SLURM_PARTITIONS", "partitions.yaml")
    destinations, _ = site(forbidding("sbatch"), **settings)
    assert partitions(destinations) == [None, None] and destinations.most_minutes("plan") is None
    with pytest.raises(ConfigError, match=r"^SLURM refuses the rule report [^;]*$"):
        list(destinations.check({"plan": {}, "stitch": {"slurm_partition": "<TBD>"}, "report": FITS}))


def test_job_on_the_cluster_asks_slurm_nothing(site):
    destinations, calls = site(accepting)
    destinations.invocation.is_main = False
    assert (
        partitions(destinations) == [None, None] and list(destinations.check({"plan": FITS})) == calls == []
    )


def with_profile(destinations, folder, text):
    """Give the run a profile, after one that cannot be read; return its file."""
    file = folder / "config.yaml"
    file.write_bytes(text.encode() + b"\n# caf\xe9")
    destinations.invocation.profile_files = [folder / "gone.yaml", file]
    return file


OF_THE_RULE = "(under `set-resources`, for `plan`)"


@pytest.mark.parametrize(
    ("resources", "advice"),
    [
        ({"mem_mb": 9000}, "set `mem_mb` to at most 8000 (FILE, lines 2 and 4)"),
        ({"mem_mb": 9001}, f"set `mem_mb` to at most 8000 {OF_THE_RULE}"),
        ({"_cores": 9, "gpu": 1}, "under `set-threads`, set `plan` to at most 8 (FILE, line 5)"),
        (
            {"cpus_per_gpu": 5, "gpu": 2},
            f"set `cpus_per_gpu` to at most 8, divided by the number of GPUs {OF_THE_RULE}",
        ),
        ({"gpu": 4}, f"set `gpu` to at most 2 {OF_THE_RULE}"),
        ({"gres": "gpu:3"}, "set the number in `gres` to at most 2 (FILE, line 6)"),
        ({"gres": "gpu:t4:1"}, "set the type in `gres` to a100"),
        ({"gres": "gpu:1", "runtime": 241}, f"set `runtime` to at most 240 {OF_THE_RULE}"),
        ({"constraint": "amd"}, "remove `constraint`"),
    ],
)
def test_advice_names_the_setting_and_its_lines_in_the_profile(site, tmp_path, resources, advice):
    destinations, _ = site(accepting, listed=PARTITIONS.replace("gpu:2", "gpu:a100:2"))
    lines = ["# mem_mb: 9000", "mem_mb: 9000", "mem_mb: 90000", "- mem_mb=9000", "plan: 9", "gres: 'gpu:3'"]
    file = with_profile(destinations, tmp_path, "\n".join(lines))
    (warning,) = destinations.check({"plan": {"slurm_partition": "gpu", **resources}, "stitch": FITS})
    assert warning.partition(": ")[2] == advice.replace("FILE", str(file))


def test_job_without_a_partition_is_judged_in_the_one_that_slurm_gives_it(site):
    destinations, calls = site(lambda line: started_in("spare"), filtered="cpu*")
    (warning,) = destinations.check({"train": {"runtime": 999, "launcher": "submitit"}})
    assert "the partition spare allows you 120 minutes" in warning and "--partition" not in calls[-1]


def test_unknown_cluster_is_refused_with_the_names_of_the_others(site, monkeypatch):
    destinations, _ = site(accepting)
    answer(monkeypatch, {"sbatch": forbidding("sbatch"), "show cluster": "hpc\nannex"})
    own = Site(parse_partitions(PARTITIONS), {"AccountingStorageType": "slurmdbd"})
    monkeypatch.setattr(QUERY, lambda cluster: Site() if cluster == "typo" else own)
    with pytest.raises(ConfigError, match=r"\(not allowed\): set `clusters` to hpc or annex$"):
        list(destinations.check({"plan": FITS | {"clusters": "typo"}}))
    for cluster in ({"clusters": "annex"}, {}):
        with pytest.raises(ConfigError, match=r"\(not allowed\): change its resources"):
            list(destinations.check({"plan": FITS | cluster}))


@pytest.mark.parametrize(
    ("plan", "restore", "command", "is_refused"),
    [
        ({"clusters": "a"}, {"clusters": "a"}, "squeue", False),
        ({"clusters": "a"}, {}, "squeue", True),
        ({"clusters": "a"}, {}, "sacct", False),
        ({"clusters": "a,b"}, {"launcher": "submitit"}, "squeue", True),
        ({"clusters": "a"}, {"launcher": "submitit"}, "squeue", False),
    ],
)
def test_squeue_cannot_follow_several_clusters(site, plan, restore, command, is_refused):
    destinations, _ = site(accepting, status_command=command)
    destinations.invocation.set_resources = {"plan": plan, "restore": restore}
    with pytest.raises(ConfigError, match=r"to sacct$") if is_refused else nullcontext():
        assert list(destinations.check({})) == []


def notices(destinations):
    destinations.invocation.set_resources_option = str
    return list(destinations.notices(["plan", "restore"]))


def test_our_choices_are_announced_with_their_alternatives(site):
    without_gpu, with_gpu = notices(site(without_routing)[0])
    assert all(part in without_gpu for part in ("partition cpu", "`slurm_partition`", "gpu or spare"))
    assert "partition gpu" in with_gpu and "spare" in with_gpu and "cpu" not in with_gpu
    assert "no partition" in notices(site(routing)[0])[1]


@pytest.mark.parametrize(
    ("gpu_record", "notice"),
    [
        ({}, "run with `{'restore': {'slurm_partition': 'gpu'}}`"),
        ({"AllowAccounts": "grant"}, "{'slurm_partition': 'gpu', 'slurm_account': 'grant'}}`"),
        ({"State": "DRAIN"}, "restore runs without a GPU, as no partition with GPUs is open to you."),
    ],
)
def test_restoring_without_a_gpu_is_announced_unless_the_user_asks_for_it(
    site, monkeypatch, gpu_record, notice
):
    destinations, _ = site(accepting, given={"slurm_partition": "cpu", "slurm_account": "lab", "gpu": "0"})
    cpu, gpu, _ = parse_partitions(PARTITIONS).values()
    accounts = tuple(Association(name, name == "lab", lineage=(name,)) for name in ("grant", "lab"))
    known = Site({"cpu": cpu, "gpu": replace(gpu, record=gpu_record)}, associations=accounts)
    monkeypatch.setattr(QUERY, lambda cluster: known)
    (line,) = notices(destinations)
    assert line.endswith(notice)
    destinations.invocation.set_resources = {"restore": {"gpu": "0"}}
    assert notices(destinations) == []
