# The configuration, read once, and functions shared by the rules of several stages.
import json
import os
import re
import sys
from pathlib import Path

# A clone's workflow also runs if only the dependencies of the package are installed.
SOURCE = (
    Path(workflow.current_basedir.get_path_or_uri(secret_free=True))
    .resolve()
    .parents[1]
)
if (SOURCE / "pyproject.toml").is_file():
    sys.path.append(str(SOURCE))

import emdiffuse
from emdiffuse.config.registry import announce_plugins
from emdiffuse.project.running.cluster.containers import configure_apptainer
from emdiffuse.project.running.events import scheduled_run
from emdiffuse.project.running.invocation import SCATTER_SECTION
from emdiffuse.project.running.run import add_command_to_path
from emdiffuse.project.running.data.snapshot import as_argument
from emdiffuse.runtime.files.additions import json_or_empty

# With `--sdm conda`, jobs import this very package; see envs/emdiffuse.post-deploy.sh.
os.environ.update(EMDIFFUSE_PACKAGE=str(Path(emdiffuse.__file__).parent))
add_command_to_path()


include: "paths.smk"


RUN, SCHEDULING = scheduled_run(workflow, RUN_FOLDER)
# A cluster job runs its jobs itself. Otherwise it would start Snakemake once more for each, as a job step.
IN_CLUSTER_JOB = RUN.invocation.is_cluster_job
if any(RUN_FOLDER / name != folder for name, folder in FOLDERS.items()):
    RUN.reruns.fall_back(
        "`replace_prefix` separates or renames the folders results and experiments"
    )

if RUN.invocation.needs_default_config:

    configfile: "config/config.yaml"


# Jobs use the snapshot of the configuration that the run took at its start.
envvars:
    "EMDIFFUSE_SNAPSHOT",


CONFIG = RUN.configure(config)
if RUN.invocation.uses_containers:
    configure_apptainer(CONFIG, RUN_FOLDER)
announce_plugins(file for model in CONFIG.models.values() for file in model.plugins)
RESTORATIONS = {(item.dataset, item.label): item for item in CONFIG.restorations}
THINNED = [name for name, dataset in CONFIG.datasets.items() if dataset.keep_every]
DEGRADED = [name for name, dataset in CONFIG.datasets.items() if dataset.degrade]
RAW = [name for name, dataset in CONFIG.datasets.items() if not dataset.derived]
IMPORTED = [name for name, model in CONFIG.models.items() if model.weights]
TRAINED = [name for name in CONFIG.models if name not in IMPORTED]

# Numbers of workers, which profiles override with `set-scatter`. For `restore` and `stitch` this is the largest number,
# and 0 leaves it to the size of the work. For `convert` and `align` it is the exact one, and 1 leaves it to the size.
WORKERS = dict(convert=1, align=1, restore=2, stitch=0)


scattergather:
    **(WORKERS | RUN.invocation.declared(SCATTER_SECTION)),


def one_of(names):
    """Return a wildcard constraint that matches exactly these names."""
    return "|".join(map(re.escape, names)) or "(?!)"


# In the rules of a restoration, the wildcard `model` is its label: its `name`, or else that of its model.
wildcard_constraints:
    dataset=one_of(CONFIG.datasets),
    model=one_of(sorted({*CONFIG.models, *(label for _, label in RESTORATIONS)})),


def memory(name):
    """Return the memory of a job. That of workers comes from the tiles and the network of their plan."""

    def fixed(wildcards, input, attempt):
        return SCHEDULING.megabytes(name, attempt)

    def planned(wildcards, input, attempt):
        plan = json_or_empty(Path(input.plan))
        if not plan:  # it is made in the same group of short jobs, or is damaged
            return fixed(wildcards, input, attempt)
        return SCHEDULING.megabytes(name, attempt, plan["memory_mb"][name])

    def deciding(wildcards, input, attempt):
        runs_networks = CONFIG.compares_models(restoration(wildcards))
        return SCHEDULING.megabytes("check" if runs_networks else name, attempt)

    if name == "decide":
        return deciding
    return planned if name in ("restore", "stitch", "pyramid") else fixed


def gpus(rule):
    return lambda wildcards: SCHEDULING.gpus[rule]


def renamed(rule):
    """Return the name that a rule gets in the user's Snakefile."""
    return rules.folders.rule.name.replace("folders", rule)


def requests(name, **own):
    """Return the resources of a rule: time, memory, its `own`, and what depends on the site."""

    def runtime(wildcards, input, attempt):
        plan = Path(input.plan) if name == "restore" else None
        return SCHEDULING.minutes(name, dict(wildcards.items()), attempt, plan)

    planned = {"runtime": runtime, "mem_mb": memory(name), **own}
    return SCHEDULING.resources(name, renamed(name), planned)


def short_jobs(rule):
    """Return the group in which a short job shares a cluster job with others."""

    def group(wildcards):
        member = SCHEDULING.member(rule, dict(wildcards.items()), decide=True)
        return member and member.group

    return group if SCHEDULING.may_group(rule) else None


def previous_job(rule):
    """Return the input that chains the jobs of a group. With `groupid`, Snakemake asks once groups are known."""

    def files(wildcards, groupid):
        member = SCHEDULING.member(rule, dict(wildcards.items()))
        return [local(file) for file in member.after] if member else []

    return files if SCHEDULING.may_group(rule) else []


def threads_of(rule):
    """Return the threads of a job, from the size of its work; `set-threads` overrides it."""

    def threads(wildcards):
        return SCHEDULING.workload.threads(rule, dict(wildcards.items()))

    return SCHEDULING.threads(renamed(rule), threads)


def worker_threads(rule, usual):
    """Return the threads of a worker: the `usual` number, or the cores of a node that it gets to itself."""
    return SCHEDULING.threads(
        renamed(rule), lambda wildcards: SCHEDULING.workload.node_cores.get(rule, usual)
    )


def markers(rule, pattern):
    """Return the marker files of as many workers as the work warrants, at most those of `set-scatter`."""

    def files(wildcards):
        names = {key: value for key, value in wildcards.items() if key != "scatteritem"}
        workers = SCHEDULING.workload.workers(rule, names)
        shares = [f"{number}-of-{workers}" for number in range(1, workers + 1)]
        return expand(pattern, scatteritem=shares, **names)

    return files


def restoration(wildcards):
    """Return the entry of `restorations` that a job belongs to."""
    return RESTORATIONS[wildcards.dataset, wildcards.model]
