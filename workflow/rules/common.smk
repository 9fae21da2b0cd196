# The configuration, read once, and functions shared by the rules of several stages.
import json
import os
import re
import shlex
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
from emdiffuse.config import layout
from emdiffuse.config.registry import announce_plugins
from emdiffuse.project.estimation.workload import DEFAULT_LIMITS
from emdiffuse.project.running.cluster.containers import configure_apptainer
from emdiffuse.project.running.cluster.gpus import gpu_count
from emdiffuse.project.running.events import scheduled_run
from emdiffuse.project.running.options import check_options, gpu_option, restore_options
from emdiffuse.project.running.run import add_command_to_path

# With `--sdm conda`, jobs import this very package; see envs/emdiffuse.post-deploy.sh.
os.environ.update(EMDIFFUSE_PACKAGE=str(Path(emdiffuse.__file__).parent))
add_command_to_path()


# Snakemake applies a module's `prefix` or `replace_prefix` to inputs, outputs and logs, but not to parameters.
FOLDERS = [Path(log).parent for log in rules.folders.log]
RUN, SCHEDULING, AGENDA = scheduled_run(workflow, *FOLDERS)
# A cluster job runs its jobs itself. Otherwise it would start Snakemake once more for each, as a job step.
IN_CLUSTER_JOB = RUN.invocation.is_cluster_job
if RUN.invocation.needs_default_config:

    configfile: "config/config.yaml"


# Jobs use the snapshot of the configuration that the run took at its start.
envvars:
    "EMDIFFUSE_SNAPSHOT",


CONFIG = RUN.configure(config)
if RUN.invocation.uses_containers:
    configure_apptainer(CONFIG, RUN.folder)
announce_plugins(file for model in CONFIG.models.values() for file in model.plugins)


scattergather:
    **DEFAULT_LIMITS,


# In the rules of a restoration, the wildcard `model` is its label: its `name`, or else that of its model.
wildcard_constraints:
    dataset="[^/]+",
    model="[^/]+",


def marker(job, suffix=".done"):
    """Return the output of a job: a file of this run alone, to which no `prefix` applies."""
    return local(f"{RUN.markers}/{job}{suffix}")


def marker_of(rule, wildcards):
    return str(marker("/".join((rule, *wildcards))))


def once_judged(find_inputs):
    """Return an input function that first waits for the user's rules that make raw data."""

    def inputs(wildcards):
        if AGENDA.awaited_files and AGENDA.checkpoint:
            AGENDA.checkpoint.get(folder=AGENDA.checkpoint_folder)
        return [local(file) for file in find_inputs(wildcards)]

    return inputs


def earlier_jobs(rule):
    """Return the inputs of a rule: the markers of the due jobs that its job waits for."""
    return once_judged(lambda wildcards: AGENDA.before(marker_of(rule, wildcards)))


def command(rule):
    return lambda wildcards: AGENDA.command(marker_of(rule, wildcards))


def arguments(rule):
    """Return the paths and the settings that follow the name of a rule's command."""
    return lambda wildcards: AGENDA.command(marker_of(rule, wildcards))[1:]


def benchmark_file(job):
    return str(layout.benchmarks(layout.RESULTS) / f"{job}.tsv")


def renamed(rule):
    """Return the name that a rule gets in the user's Snakefile."""
    return rules.folders.rule.name.replace("folders", rule)


def requests(name, **own):
    """Return the resources of a rule: time, memory, its `own`, and what depends on the site."""

    def runtime(wildcards, attempt):
        return SCHEDULING.minutes(name, dict(wildcards.items()), attempt)

    def memory(wildcards, attempt):
        return SCHEDULING.memory(name, dict(wildcards.items()), attempt)

    planned = {"runtime": runtime, "mem_mb": memory, **own}
    return SCHEDULING.resources(name, renamed(name), planned)


def threads_of(rule):
    """Return the threads of a job, from the size of its work; `set-threads` overrides it."""
    return lambda wildcards: SCHEDULING.workload.threads(rule, dict(wildcards.items()))


def launch_options(wildcards, resources, threads):
    """Return where a training runs."""
    if resources.launcher == "local":
        return f"--processes {max(gpu_count(resources), 1)}{gpu_option(resources)}"
    request = shlex.quote(json.dumps(SCHEDULING.training_request(resources, threads)))
    launcher = f"--launcher {resources.launcher} --resources {request}"
    has_none = not (gpu_count(resources) or "--gpus" in request)
    device = " --device cpu" if has_none and not SCHEDULING.may_take_any_gpu else ""
    return launcher + device + gpu_option(resources)
