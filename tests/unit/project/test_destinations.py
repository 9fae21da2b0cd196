"""Only SLURM refuses a job; what we read of the site chooses defaults, warns and explains."""

import shlex
from types import SimpleNamespace

import pytest
from slurm_answers import answer
from snakemake_executor_plugin_slurm.submit_string import get_submit_command
from snakemake_executor_plugin_slurm.utils import set_gres_string

from emdiffuse.project.running.cluster.destinations import JobDestinations
from emdiffuse.runtime.errors import ConfigError

PARTITIONS = "cpu*|1:00:00|(null)|8|8000\ngpu|4:00:00|gpu:2|8|8000\nspare|2:00:00|gpu:2|8|8000"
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
        invocation.resources = lambda name: dict(given or {})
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


class Resources(dict):
    __getattr__ = dict.get


@pytest.mark.parametrize(
    "resources",
    [
        {"qos": "long", "constraint": "amd", "slurm_extra": "--wckey=lab --exclusive"},
        {"gpu": 2, "gpu_model": "a100", "cpus_per_gpu": 3, "tasks_per_gpu": 1},
        {"gres": "gpu:1", "cpus_per_task": -1, "mem_mb_per_cpu": 500},
    ],
)
def test_trial_has_the_options_that_the_plugin_submits(site, resources):
    resources = FITS | {"nodes": 1, "runtime": 30, "_cores": 2} | resources
    destinations, calls = site(accepting)
    list(destinations.check({"plan": resources}))
    (trial,) = (call for call in calls if call.startswith("sbatch"))

    job = SimpleNamespace(resources=Resources(resources), threads=2)
    names = dict.fromkeys(("run_uuid", "comment_str", "slurm_logfile"), "emdiffuse")
    real = get_submit_command(job, names | {"account": "", "partition": "--partition cpu", "workdir": ""})
    real = real.replace(" -t ", " --time ").replace(" -C ", " --constraint ") + set_gres_string(job)
    tried, submitted = (set(shlex.split(line.replace("=", " "))) for line in (trial, real))
    assert tried - submitted == {"--test-only", "--wrap", "true"}
    assert submitted - tried == {"--parsable", "--output", "--export", "ALL"}
