"""The last lines of a dry run: the steps that are left for each specimen, the jobs, and their time."""

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from graphlib import TopologicalSorter

from emdiffuse.config import Config, Dataset, Restoration
from emdiffuse.config.instruments import IF_NEEDED
from emdiffuse.evaluation.report.captions import model_name
from emdiffuse.project.estimation.workload import Workload
from emdiffuse.project.running.status.jobs import ScheduledJob
from emdiffuse.runtime.progress import format_duration
from emdiffuse.runtime.wording import join_with_and, plural

MAX_ROWS = 8
"""Most specimens and models whose steps are listed."""
LATER_STEPS = {"calibrate": "calibrate", "check": "check", "evaluate": "score", "export_result": "export"}
"""The words for the rules that may accompany a restoration."""


def describe_outlook(
    config: Config, jobs: Sequence[ScheduledJob], workload: Workload, slots: int
) -> list[str]:
    """Return what the unfinished `jobs` of a run would do; `slots` of them can run at a time."""
    rules = defaultdict(set)
    for job in jobs:
        rules[job.wildcards.get("dataset"), job.wildcards.get("model")].add(job.rule)
    rows = [(name, ", ".join(steps)) for name, steps in _steps_by_subject(config, rules) if steps]
    width = max((len(name) for name, _ in rows[:MAX_ROWS]), default=0)

    lines = [f"  {name:<{width}}  {steps}" for name, steps in rows[:MAX_ROWS]]
    if len(rows) > MAX_ROWS:
        lines.append(f"  and {len(rows) - MAX_ROWS} more")
    heading = ["A run would take these steps:"] if rows else []
    return [*heading, *lines, _describe_time(config, jobs, workload, slots)]


def _steps_by_subject(
    config: Config, rules: defaultdict[tuple[str | None, str | None], set[str]]
) -> Iterator[tuple[str, list[str]]]:
    """Yield the steps of each model, restoration and other dataset; `rules` has their jobs."""
    for name, model in config.models.items():
        if "train" in rules[None, name]:
            limit = f" for at most {model.training.minutes:g} min" if model.training.minutes else ""
            yield name, [f"train on {join_with_and(model.datasets)}{limit}"]

    # The preparation of a dataset is listed with the first of its restorations.
    unlisted = {name: _preparation(dataset, rules[name, None]) for name, dataset in config.datasets.items()}
    for item in config.restorations:
        steps = _restoration_steps(config, item, rules[item.dataset, item.label])
        yield item.title, [*unlisted.pop(item.dataset, ()), *steps]
    yield from unlisted.items()


def _preparation(dataset: Dataset, rules: Collection[str]) -> list[str]:
    steps = ["convert"] if "acquire" in rules else []
    if "keep_every" in rules or "degrade" in rules:
        steps.append("simulate")
    if "register" not in rules:
        return steps
    if dataset.pairs:
        steps.append("register the pairs")
    elif dataset.alignment.method == IF_NEEDED:
        steps.append("align if needed")
    elif dataset.alignment.moves_slices:
        steps.append("align")
    return steps


def _restoration_steps(config: Config, item: Restoration, rules: Collection[str]) -> list[str]:
    steps = []
    if "pyramid" in rules:
        task = config.task_of(item)
        if item.denoiser:
            steps.append(f"denoise with {model_name(config, item.denoiser)}")
        verb_for_images = "enlarge" if task.scale > 1 else "denoise"
        verb = "fill any gaps" if task.volumetric else verb_for_images
        steps.append(f"{verb} with {model_name(config, item.model)}")
    return steps + [step for rule, step in LATER_STEPS.items() if rule in rules]


def _describe_time(config: Config, jobs: Sequence[ScheduledJob], workload: Workload, slots: int) -> str:
    """Return the number of jobs, and their time: that of the longest chain, or of all in the `slots`."""
    workload = replace(workload, batches=any(job.group for job in jobs) or not workload.on_cluster)
    seconds = {job.log: workload.seconds(job.rule, job.wildcards) for job in jobs}
    untimed = []
    for job in jobs:
        if job.rule == "train":
            training = config.models[job.name].training
            seconds[job.log] += 60 * (training.minutes or 0) * len(training.rounds)
            untimed += [] if training.minutes else [f"the training of {job.name}"]
    needs = {job.log: seconds.keys() & job.needs for job in jobs}
    ends: dict[str, float] = {}
    for log in TopologicalSorter(needs).static_order():
        ends[log] = seconds[log] + max((ends[earlier] for earlier in needs[log]), default=0)

    duration = format_duration(max(*ends.values(), sum(seconds.values()) / slots))
    untimed += ["queueing"] if workload.on_cluster else []
    extra = f" plus {join_with_and(untimed)}" if untimed else ""
    submitted = len({job.group or job.log for job in jobs})
    is_grouped = workload.on_cluster and submitted < len(jobs)
    grouping = f", grouped into {plural(submitted, 'cluster job')}," if is_grouped else ""
    return (
        f"Its {plural(len(jobs), 'job')}{grouping} would take roughly {duration}{extra}; "
        "`emdiffuse estimate` measures the time."
    )
