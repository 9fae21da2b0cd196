"""When a run keeps, puts back and deletes the earlier results of a change; see `jobs.earlier`."""

from collections.abc import Iterable
from contextlib import suppress

from snakemake.logging import logger

from emdiffuse.config import layout
from emdiffuse.project.jobs.earlier import EarlierResult
from emdiffuse.project.jobs.job import Job
from emdiffuse.project.jobs.job_list import JobList
from emdiffuse.project.jobs.judging import Judge
from emdiffuse.project.jobs.receipts import read_receipt, receipt_file
from emdiffuse.project.running.run import WorkflowRun
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.files.atomic import discard_folder


def keep_results(judge: Judge, jobs: Iterable[Job]) -> None:
    """Keep the present results of some jobs that may change them. Forced work cannot be undone."""
    if judge.forced:
        discard_folder(layout.earlier_results(judge.jobs.results))
        return
    for job in jobs:
        earlier = EarlierResult(judge.jobs, job)
        if not earlier.receipt and judge.is_worth_keeping(job):
            try:
                earlier.keep()
            except OSError, ValueError, EmdiffuseError:  # undoing the change will then repeat this job
                earlier.forget()


def put_results_back(run: WorkflowRun, judge: Judge) -> bool:
    """Put back the results from before a change that was undone, and return whether there were any."""
    results = judge.undone()
    if not results:
        return False
    logger.info("A change was undone, so the results from before it are put back.")
    run.invocation.snapshot.save()  # which stops the remaining jobs of the change
    for result in results:
        with suppress(EmdiffuseError, OSError, ValueError):  # its job then runs, and says what is in the way
            result.put_back()
        result.forget()
    run.raw.forget()
    return True


def release_results(jobs: JobList, unfinished: Iterable[Job]) -> None:
    """Delete the earlier results, unless one belongs to an `unfinished` job, or other work rests on one."""
    if not (any(EarlierResult(jobs, job).receipt for job in unfinished) or _has_outdated_receipts(jobs)):
        discard_folder(layout.earlier_results(jobs.results))


def _has_outdated_receipts(jobs: JobList) -> bool:
    """Return whether finished work rests on a result that has been replaced. The report does not count."""
    receipts = {name: receipt for name in jobs if (receipt := read_receipt(receipt_file(jobs.results, name)))}
    inputs = (item for name in receipts.keys() - {"report"} for item in receipts[name].inputs.items())
    return any(name in receipts and receipts[name].token != token for name, token in inputs)
