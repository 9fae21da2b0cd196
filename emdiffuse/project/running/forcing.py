"""Delete saved work, so that jobs forced by ``--forcerun``, ``--force`` or ``--forceall`` really recompute.

Every result records its *provenance*: a hash of its settings and of the hashes of its inputs. A job that
finds a result with the expected hash reuses it, even if Snakemake forces the job. So before a forced job
starts, its saved work and its *record*, the JSON file that holds the provenance, are deleted here.

Two kinds of results can get new voxels and yet keep their hash: data that are downloaded again from a URL,
and restorations that are run again. Later jobs would not notice such a change, so all results that were made
from these two are discarded as well. Labels and attributes that users added to a store are kept.
"""

import shutil
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from emdiffuse.config import layout
from emdiffuse.config.sources import parse_source
from emdiffuse.models.backups import backup_folder, discard_training
from emdiffuse.project.faults import known_fault
from emdiffuse.project.jobs.job_list import JobList
from emdiffuse.project.jobs.obstacles import StoreDependencies, irreplaceable_message
from emdiffuse.project.jobs.orders import keep_foreign_outputs
from emdiffuse.project.rules import PARENT_RULES
from emdiffuse.project.running.status.jobs import ScheduledJob, plan_path, with_dependents
from emdiffuse.restoration.plans.plan import read_plan
from emdiffuse.restoration.running.written import discard_chunks
from emdiffuse.runtime.errors import EmdiffuseError, StoreError
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.runtime.files.permissions import remember_permissions
from emdiffuse.stores.provenance import discard_provenance, file_or_backup

ALWAYS_RECOMPUTED = ("import_weights", "decide", "plan", "export_result", "report")
"""Rules that never reuse earlier work, so that there is nothing to discard."""
MADE_FROM_STORES = ("keep_every", "degrade", "register", "patches", "train")
"""Rules whose first output lies in a store or a model that is made from other stores."""
QUALITY_SUFFIX = ".quality.json"
"""Ending of the record of an alignment, which also holds its quality metrics."""


def discard_forced(forced: list[ScheduledJob], jobs: JobList) -> list[str]:
    """Discard the saved work of the `forced` jobs, and the results that would not notice their new voxels.

    Returns a notice for each alignment that had to be kept.
    """
    results = jobs.results
    records: list[Path] = []
    for job in (*forced, *_jobs_that_would_not_notice(forced, jobs)):
        if job.rule in ("restore", "stitch", "pyramid"):
            with suppress(EmdiffuseError):  # there is no plan yet
                discard_chunks(read_plan(file_or_backup(plan_path(job.name, results))), job.rule)
        elif job.rule == "train":
            discard_training(layout.model(jobs.run, job.name))
        elif job.rule == "import_weights":
            shutil.rmtree(backup_folder(layout.model(jobs.run, job.name)), ignore_errors=True)
        elif job.rule not in ALWAYS_RECOMPUTED:
            for work in job.work_folders(results.parent):
                shutil.rmtree(work, ignore_errors=True)
            records += [Path(output) for output in job.outputs if output.endswith(".json")]

    # Discard the records, except for those of alignments on which a user has drawn labels.
    notices = []
    for record in dict.fromkeys(records):
        keep_foreign_outputs([record])
        if record.is_file():
            remember_permissions(record)
        if not record.name.endswith(QUALITY_SUFFIX):
            discard_provenance(record)
        elif notice := _discard_alignment(record, jobs):
            notices.append(notice)
    return notices


def require_remakable(forced: list[ScheduledJob], jobs: JobList) -> None:
    """Raise `StoreError` if a forced job could not make its result again, because its inputs are lost.

    Call this before `discard_forced`, which would otherwise destroy the only copy of that result.
    """
    remaking = StoreDependencies(jobs, must_be_identical=False)
    for job in forced:
        # A rule that does only a part of the work, such as `align`, counts as the rule that finishes it.
        stage = PARENT_RULES.get(job.rule, job.rule)
        if stage in ("restore", "stitch", "pyramid") or _replans_faulty_result(job, jobs.results):
            output = layout.restored_store(jobs.results, job.wildcards["dataset"], job.wildcards["model"])
        elif stage in MADE_FROM_STORES:
            output = Path(job.outputs[0]).parent
        else:
            continue
        if obstacle := remaking.obstacle(output):
            raise StoreError(f"{output}: {irreplaceable_message(obstacle)}", output)


def _replans_faulty_result(job: ScheduledJob, results: Path) -> bool:
    """Return whether a job plans a result with a known fault, which is then restored again."""
    return job.rule == "plan" and bool(known_fault(layout.restored_store(results, **job.wildcards)))


def _discard_alignment(quality: Path, jobs: JobList) -> str | None:
    """Delete the transforms of a dataset and the record `quality`, so that the dataset is aligned again.

    If a user has added labels to the aligned or restored volumes, new transforms could move the tissue under
    these labels. Then nothing is deleted, and a notice for the user is returned.
    """
    from emdiffuse.registration.stacks.saved_transforms import SavedTransforms  # which loads OpenCV

    dataset = quality.name.removesuffix(QUALITY_SUFFIX)
    transforms = SavedTransforms(quality)
    if transforms.path.exists() and (labels := _first_addition(dataset, jobs)):
        return f"{dataset}: its transforms are kept for {labels}; move that elsewhere to align it anew"
    transforms.discard()
    discard_provenance(quality)
    return None


def _first_addition(dataset: str, jobs: JobList) -> Path | None:
    """Return the first file or array that a user has added to a dataset's aligned or restored volumes."""
    labels = (item.label for item in jobs.project.restorations_of(dataset))
    restored = (layout.restored_store(jobs.results, dataset, label) for label in labels)
    stores = [layout.registered_store(jobs.results, dataset), *restored]
    return next((addition for store in stores for addition in Manifest(store).additions), None)


def _jobs_that_would_not_notice(forced: list[ScheduledJob], jobs: JobList) -> Iterator[ScheduledJob]:
    """Yield the jobs that rest on a forced restoration or download, whose hash stays the same."""
    changed = set()  # the IDs of jobs
    for each in forced:
        if each.rule == "restore" or _replans_faulty_result(each, jobs.results):
            changed.add(f"pyramid/{each.name}")
        elif each.rule in ("acquire", "convert"):
            source = parse_source(jobs.project.datasets[each.name].source or "")
            changed |= {f"acquire/{each.name}"} if source.remote else set()
    for name in with_dependents(changed, {name: job.needs for name, job in jobs.items()}):
        job = jobs[name]
        rule = "restore" if job.rule == "pyramid" else job.rule
        yield ScheduledJob(rule, dict(job.wildcards), [str(file) for file in job.results], log="")
        if job.rule == "register":  # results that the configuration has dropped may be listed again
            dataset = job.wildcards["dataset"]
            for plan in layout.plan(jobs.results, dataset, "any").parents[1].glob("*/plan.json"):
                names = {"dataset": dataset, "model": plan.parent.name}
                check = layout.check(jobs.results, dataset, plan.parent.name)
                yield ScheduledJob("restore", names, [], log="")
                yield ScheduledJob("check", names, [str(check)], log="")
