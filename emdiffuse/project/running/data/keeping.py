"""Find the conversions that must not run because raw data are lost, and the jobs that depend on them.

What was made from lost data must not be replaced, but the other datasets of the run should continue. If the
converted store fits the configuration, the run continues from that store (`WorkflowRun.raw_inputs`).
Otherwise the conversion job fails with an error, so no job that depends on it starts. Jobs are identified by
the numbers that Snakemake gives them.
"""

from emdiffuse.project.running.run import WorkflowRun
from emdiffuse.project.running.status.jobs import with_dependents

CONVERSION_RULES = ("acquire", "convert")


def refused_conversions(run: WorkflowRun) -> dict[int, str]:
    """Return the planned conversions that lack their raw data, by number, with the error of each."""
    refused = {}
    for number, job in run.jobs.items():
        planned = run.planned[number]
        if job.rule not in CONVERSION_RULES or not planned.runs:
            continue
        raw = run.raw(job.name)
        refusal = run.refusal(job.name)
        if refusal and not run.can_fetch(raw):
            refused[number] = refusal
        elif raw.is_remote and run.invocation.forces(planned) and not raw.seems_convertible():
            refused[number] = f"datasets.{job.name}: '{raw.location}' cannot be read; check the address"
    return refused


def with_dependent_jobs(run: WorkflowRun, numbers: set[int]) -> set[int]:
    """Return the given job numbers, and those of all jobs that depend on them."""
    return with_dependents(numbers, {number: job.needs for number, job in run.planned.items() if job.runs})
