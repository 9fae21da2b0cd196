"""Only SLURM refuses a job; what we read of the site chooses defaults, warns and explains."""

import re
from contextlib import nullcontext
from types import SimpleNamespace

import pytest
from slurm_answers import answer

from emdiffuse.project.estimation.capacity import fields_of_cluster
from emdiffuse.project.running.cluster.destinations import JobDestinations
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.slurm.site import Account, Site, parse_partitions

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


def forbidding(pattern, otherwise=accepting, words="sbatch: error: not allowed"):
    return lambda line: (1, words) if re.search(pattern, line) else otherwise(line)


def without_routing(line):
    if "--gpus" in line and "--partition" not in line:
        return 1, NO_NODES
    return accepting(line)


@pytest.fixture
def site(monkeypatch):
    """A function that returns the destinations at a site with a submit script, and the commands called."""

    def make(sbatch, limits=None, given=None, listed=PARTITIONS, **settings):
        answers = {
            "sbatch": sbatch,
            "sinfo --all": listed,
            "show config": "JobSubmitPlugins = lua",
        }
        calls = answer(monkeypatch, answers)
        invocation = SimpleNamespace(is_main=True, submits=True, is_for_slurm=True, slurm_settings=settings)
        invocation.uses_slurm = False
        invocation.default_resources = given or {}
        invocation.limits = limits or {}
        invocation.set_resources = {}
        invocation.names_slurm = True
        return JobDestinations(
            SimpleNamespace(
                invocation=invocation, rules=["plan", "restore"], name_of=str, is_ours="plan".__eq__
            )
        ), calls

    return make


def partitions(destinations):
    return [destinations.chosen_resources(rule).get("slurm_partition") for rule in ("plan", "restore")]


@pytest.mark.parametrize(
    ("sbatch", "named", "minutes"),
    [
        (without_routing, ["cpu", "gpu"], 240),
        (routing, ["cpu", None], 240),
        (forbidding("--partition=(gpu|spare)"), ["cpu", None], 240),
        (forbidding("--partition", routing), [None, None], 240),
        (forbidding("--partition=gpu", without_routing), ["cpu", "spare"], 120),
        (lambda line: (1, NO_NODES), ["cpu", "gpu"], 240),
    ],
)
def test_choice_is_one_that_slurm_accepts(site, sbatch, named, minutes):
    destinations, _ = site(sbatch)
    assert partitions(destinations) == named
    assert destinations.site_routes_jobs() == (None in named)
    assert destinations.most_minutes("restore") == minutes and destinations.request("restore").gpus


@pytest.mark.parametrize(("variable", "named"), [("spare", ["spare", "spare"]), ("cpu", ["cpu", "gpu"])])
def test_login_shell_implies_a_partition(site, monkeypatch, variable, named):
    monkeypatch.setenv("SBATCH_PARTITION", variable)
    assert partitions(site(accepting)[0]) == named


def test_reservation_leads_to_the_partition_in_which_slurm_accepts_it(site):
    destinations, _ = site(forbidding("^(?!.*partition=spare)"), reservation="em")
    assert partitions(destinations) == ["spare", "spare"]


@pytest.mark.parametrize(
    "outcome",
    [
        (0, ""),
        (1, "allocation failure: Unable to contact slurm controller (connect failure)"),
        (1, "sbatch: error: AssocMaxSubmitJobLimit\nallocation failure: Job violates accounting/QOS policy"),
        (255, "sbatch: unrecognized option '--test-only'"),
    ],
)
def test_our_doubt_alone_is_a_warning(site, outcome):
    destinations, _ = site(lambda line: outcome)
    (warning,) = destinations.check({"plan": {"slurm_partition": "alias"}})
    assert warning.startswith("The rule plan may never start")


@pytest.mark.parametrize(("nodes", "cores"), [("gpu:2|8", 4), ("gpu:4|128", 8), ("gpu:4|2", 1)])
def test_restore_gets_its_share_of_the_cores(site, nodes, cores):
    destinations, _ = site(without_routing, listed=PARTITIONS.replace("gpu:2|8", nodes))
    assert fields_of_cluster(destinations.place, {}, 1)["gpu_cores"] == cores


@pytest.mark.parametrize(("minutes", "warnings"), [(60, []), (61, ["set `runtime` to at most 60"])])
def test_time_beyond_the_limit_is_a_warning_if_slurm_accepts_it(site, minutes, warnings):
    lines = site(accepting)[0].check({"plan": FITS | {"runtime": minutes}})
    assert [line.rpartition(": ")[2] for line in lines] == warnings


def test_drained_nodes_refuse_only_what_would_never_fit(site):
    destinations, _ = site(lambda line: (1, NO_NODES))
    (warning,) = destinations.check({"plan": FITS})
    assert "no node for the rule plan now" in warning
    destinations, _ = site(forbidding("--mem.(8(?!000)|9)...", words=NO_NODES))
    with pytest.raises(ConfigError, match=r"not available\): set `mem_mb` to at most 8000"):
        list(destinations.check({"plan": TOO_LARGE}))


@pytest.mark.parametrize(
    ("forbidden", "resources", "advice"),
    [
        ("--mem", FITS, "change its resources"),
        ("--partition", FITS, 'set `slurm_partition` to ""'),
        ("--gpus=1", FITS | {"gpu": 1, "gres": "gpu:a100:1"}, "remove `gpu`"),
        ("--cpus-per-task=[3-9]", FITS | {"_cores": 8}, "set `plan` under `set-threads` to at most 2"),
        ("typo", FITS | {"clusters": "typo"}, "remove `clusters`"),
    ],
)
def test_refusal_has_the_words_of_slurm_and_advice(site, forbidden, resources, advice):
    destinations, _ = site(forbidding(forbidden))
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


def test_memory_of_a_rule_is_that_of_its_largest_node(site):
    listed = "cpu*|1:00:00|(null)|6|8000\nbig|4:00:00|(null)|32|64000\nunknown|4:00:00|(null)"
    for names, megabytes in (("cpu,big", 64000), ("unknown", 0), ("alias", 0)):
        destinations, _ = site(accepting, given={"slurm_partition": names}, listed=listed)
        assert destinations.max_megabytes("plan") == megabytes


@pytest.mark.parametrize(("no_account", "account"), [(False, {"slurm_account": "lab"}), (True, {})])
def test_only_account_is_chosen_unless_the_user_wants_none(site, monkeypatch, no_account, account):
    destinations, _ = site(accepting, no_account=no_account)
    known = Site(parse_partitions(PARTITIONS), accounts=(Account("lab"),))
    monkeypatch.setattr(QUERY, lambda cluster: known)
    assert destinations.chosen_resources("plan") == {"slurm_partition": "cpu", **account}


@pytest.mark.parametrize("settings", [{"partition_config": "partitions.yaml"}, {}])
def test_nothing_is_chosen_or_tried_if_the_plugin_chooses_the_partition(site, monkeypatch, settings):
    if not settings:
        monkeypatch.setenv("SNAKEMAKE_SLURM_PARTITIONS", "partitions.yaml")
    destinations, _ = site(forbidding("sbatch"), **settings)
    assert partitions(destinations) == [None, None] and destinations.most_minutes("plan") is None
    assert not list(destinations.check({"plan": {}, "stitch": {"slurm_partition": "<TBD>"}}))


def test_job_on_the_cluster_asks_slurm_nothing(site):
    destinations, calls = site(accepting)
    destinations.invocation.is_main = False
    assert (
        partitions(destinations) == [None, None] and list(destinations.check({"plan": FITS})) == calls == []
    )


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
    return list(destinations.notices(["plan", "restore"]))


def test_our_choices_are_announced_with_their_alternatives(site):
    without_gpu, with_gpu = notices(site(without_routing)[0])
    assert all(part in without_gpu for part in ("partition cpu", "`slurm_partition`", "gpu or spare"))
    assert "partition gpu" in with_gpu and "spare" in with_gpu and "cpu" not in with_gpu
    assert "no partition" in notices(site(routing)[0])[1]


@pytest.mark.parametrize(
    ("defaults", "own", "partition", "gpus", "notice"),
    [
        ({}, {}, "gpu", 1, "Jobs with a GPU run in the partition gpu"),
        ({}, {"slurm_partition": "cpu"}, "cpu", 0, "restore runs without a GPU"),
        ({}, {"gpu": "0"}, "cpu", 0, ""),
        ({"gpu": "0"}, {}, "cpu", 0, ""),
        ({"gpu": "0"}, {"gpu": "1", "slurm_partition": "gpu"}, "gpu", 1, "despite `gpu: 0`"),
    ],
)
def test_restoring_leaves_a_default_partition_without_gpus_unless_the_user_wants_none(
    site, defaults, own, partition, gpus, notice
):
    destinations, _ = site(without_routing, given={"slurm_partition": "cpu"} | defaults)
    destinations.invocation.set_resources = {"restore": own}
    request = destinations.request("restore")
    assert (request.partition, request.gpus) == (partition, gpus)
    assert [notice in line for line in notices(destinations)] == [True] * bool(notice)


@pytest.mark.parametrize(("rules", "is_refused"), [("all", True), ("mine, plan", True), ("mine", False)])
def test_only_the_rules_of_the_user_may_run_as_job_arrays(site, rules, is_refused):
    destinations, _ = site(accepting, array_jobs=rules)
    with pytest.raises(ConfigError, match="--slurm-array-jobs") if is_refused else nullcontext():
        assert list(destinations.check({})) == []


def test_restoring_does_without_a_gpu_that_slurm_refuses_and_quotes_it(site):
    destinations, _ = site(forbidding("--gpus"))
    assert partitions(destinations) == ["cpu", "cpu"] and not destinations.request("restore").gpus
    assert "restore runs without a GPU (not allowed)" in notices(destinations)[-1]
