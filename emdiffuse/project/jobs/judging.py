"""Decide which jobs are due, by comparing them with their receipts.

Modification times and Snakemake's metadata play no part, so a project can be copied or moved. A stage still
compares the provenance of its result in order to resume, which the workflow does not try to predict.
"""

from collections.abc import Collection, Iterable, Mapping
from functools import cache
from math import inf
from pathlib import Path
from typing import Literal, NamedTuple

from emdiffuse.project.jobs.adoption import Adoption
from emdiffuse.project.jobs.earlier import EarlierResult
from emdiffuse.project.jobs.job import Job, different_keys
from emdiffuse.project.jobs.job_list import JobList
from emdiffuse.project.jobs.receipts import Receipt, fingerprint, read_receipt, receipt_file
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.version import __version__

MAX_NAMED_KEYS = 4

NEW = "it has not been made"
FORCED = "it is forced"
EARLIER_STAGE = "an earlier stage is stale"

Purpose = Literal["change", "follow", "replace"]
"""Why a job is due. It may `change` its result, `follow` a job that may, or only `replace` a lost store."""


class Cause(NamedTuple):
    """Why a job is due, as a clause and as its `purpose`."""

    text: str
    purpose: Purpose


def why_stale(job: Job, receipt: Receipt | None) -> str | None:
    """Return why a job is not current, whatever the jobs before it do; None if it is."""
    if receipt is None:
        return NEW
    if keys := _changed_keys(job, receipt):
        more = " and more" if keys[MAX_NAMED_KEYS:] else ""
        return f"{', '.join(keys[:MAX_NAMED_KEYS])}{more} changed"
    if cause := job.change() or (None if job.is_repeatable else _loss(job, job.results)):
        return cause
    found = fingerprint(job.rule, job.record)
    if found == receipt.result or (job.is_repeatable and (found is None or _loss(job, ()))):
        return None
    return f"{job.record} was replaced" if found else f"{job.record} is damaged or incomplete"


def _changed_keys(job: Job, receipt: Receipt) -> list[str]:
    """Return the keys whose settings or files differ from those of a receipt."""
    files = {key: checksum for key, checksum in job.files().items() if checksum is not None}
    return _edited_keys(job, receipt) + [key for key in files if files[key] != receipt.files.get(key, "")]


def _edited_keys(job: Job, receipt: Receipt) -> list[str]:
    """Return the settings that have changed, unless only the defaults of another release differ."""
    changed = different_keys(receipt.settings, job.settings)
    if changed and not receipt.is_of_this_release:
        written = different_keys(receipt.asked, job.asked)
        changed = [key for key in written if key in changed or key not in job.settings]

    def is_lowered(key: str) -> bool:
        old, new = (
            inf if values.get(key) is None else values[key] for values in (receipt.settings, job.settings)
        )
        return bool(new <= old)

    return [key for key in changed if not (key in job.limits and is_lowered(key))]


def _loss(job: Job, files: Iterable[Path]) -> str | None:
    """Return which of some files of a job is missing, or what else its result has lost."""
    if missing := next((file for file in files if not file.exists()), None):
        return f"{missing} is missing"
    try:
        return job.damage()
    except EmdiffuseError, OSError:
        return f"{job.record} is damaged or incomplete"


def _is_damaged_store(job: Job) -> bool:
    return bool(job.stores and job.record.parent.exists() and _loss(job, job.stores))


class Judge:
    """Finds the due jobs of a list. All jobs are named by their IDs.

    * forced: the jobs that are due in any case, each with the rules of it or of its parts that are forced.
    * given: those that are never due, because the user provides their results.
    """

    def __init__(
        self, jobs: JobList, forced: Mapping[str, Collection[str]] = {}, given: Collection[str] = ()
    ) -> None:
        self.jobs = jobs
        self.forced = forced
        self._given = given
        self._stored = cache(lambda name: read_receipt(receipt_file(jobs.results, name)))
        self._adoption = Adoption(jobs, self._receipt)
        self.receipt = cache(self._receipt)
        self._undone = cache(self._earlier_receipt)
        self._why_stale = cache(
            lambda name: None if self._undone(name) else why_stale(jobs[name], self.receipt(name))
        )
        self._renewed: set[str] = set()
        self.change = cache(self._change)
        while outdated := self._outdated() - self._renewed:
            self._renewed |= outdated
            self.change.cache_clear()

    def due(self, goals: Iterable[str]) -> dict[str, Cause]:
        """Return the jobs that must run to reach some goals, earlier ones first."""
        due: dict[str, Cause] = {}

        def visit(name: str, is_read: bool = True) -> None:
            job = self.jobs[name]
            if name in due or self._is_exempt(job):
                return
            cause = self.change(name)
            if job.is_repeatable and (cause is None or cause.purpose == "follow"):
                if name in self._renewed and is_read:
                    cause = Cause("new work needs its successor", "replace")
                elif loss := self._loss(job, is_read or bool(cause)):
                    cause = Cause(loss, "replace")
            if cause:
                for earlier in (*job.needs, *job.reads):
                    visit(earlier)
                for earlier in job.follows:
                    visit(earlier, is_read=False)
                due[name] = cause

        for goal in goals:
            visit(goal)
        return due

    def goals(self) -> list[str]:
        """Return the jobs that a whole run is for: the results, the models, and stores that need repair."""
        by_rules = (("pyramid", "export_result"), ("train", "import_weights"), ("evaluate", "check"))
        wanted = [job.id for rules in by_rules for job in self.jobs.values() if job.rule in rules]
        damaged = [name for name, job in self.jobs.items() if _is_damaged_store(job)]
        names = dict.fromkeys([*wanted, *damaged, *self.jobs.keys() & {"report"}])
        return [name for name in names if not self._is_kept_copy(self.jobs[name])]

    def _is_kept_copy(self, job: Job) -> bool:
        """Return whether a job has imported a model that is now retired, which matters only to new work."""
        return job.rule == "import_weights" and job.is_outdated() and not self.change(job.id)

    def inputs(self, job: Job) -> list[str]:
        """Return the jobs whose tokens the next receipt of a job records."""
        return [name for name in (*job.needs, *job.follows) if not self._is_optional(self.jobs[name])]

    def followed(self, job: Job) -> list[str]:
        """Return those that can make it due. A job that a later release has put before it cannot."""
        receipt = self.receipt(job.id)
        if receipt is None or receipt.is_of_this_release:
            return self.inputs(job)
        return [name for name in (*job.needs, *job.follows) if name in receipt.inputs]

    def token(self, name: str) -> str:
        """Return the token that a job has now; "" if it has not run."""
        receipt = self.receipt(name)
        return receipt.token if receipt else ""

    def save_adopted(self) -> bool:
        """Write the receipts of the finished work that has none, and return whether there was any.

        Those of stale work are left out, so that the user can still undo an edit.
        """
        adopted = {
            name: receipt
            for name in self.jobs
            if not self._stored(name) and name not in self._given and (receipt := self.receipt(name))
        }
        current = [name for name in adopted if not self._why_stale(name)]
        for name in current:
            self._adoption.complete(self.jobs[name], adopted[name])
            adopted[name].write(receipt_file(self.jobs.results, name))
        return bool(current)

    def _receipt(self, name: str) -> Receipt | None:
        job = self.jobs[name]
        if name in self._given:
            found = fingerprint(job.rule, job.record) or ""
            return Receipt(__version__, {}, {}, {}, {}, found, found)
        if receipt := self._undone(name):
            return receipt
        receipt = self._stored(name) or self._adoption.receipt(name)
        # A store that stands in for lost raw data never gets another receipt, so its record counts.
        recorded = fingerprint(job.rule, job.record) if job.is_final() else None
        if receipt and recorded and recorded != receipt.result:
            return receipt._replace(result=recorded, token=recorded)
        return receipt

    def undone(self) -> list[EarlierResult]:
        """Return the earlier results that count as current, because a change was undone."""
        return [EarlierResult(self.jobs, job) for name, job in self.jobs.items() if self._undone(name)]

    def _earlier_receipt(self, name: str) -> Receipt | None:
        """Return the receipt of a job's earlier result, if that is current and not the present one."""
        job = self.jobs[name]
        earlier = EarlierResult(self.jobs, job)
        if name in self._given or not earlier.receipt or not self._has_inputs(job, earlier.receipt):
            return None
        present = self._stored(name)
        is_interrupted = present == earlier.receipt and not earlier.is_in_place()
        if present and not is_interrupted and self._has_inputs(job, present) and not why_stale(job, present):
            return None
        is_current = not _changed_keys(job, earlier.receipt) and job.has_data_of(earlier.copy_of)
        return earlier.receipt if is_current else None

    def _has_inputs(self, job: Job, receipt: Receipt) -> bool:
        names = receipt.inputs.keys() & {*job.needs, *job.follows}
        return all(self.token(name) == receipt.inputs[name] for name in names)

    def is_worth_keeping(self, job: Job) -> bool:
        """Return whether the present result of a job would be current again if a change were undone."""
        receipt = self._stored(job.id)
        found = fingerprint(job.rule, job.record)
        is_cleaned_away = found is None and job.is_repeatable
        if receipt is None or not (found == receipt.result or is_cleaned_away):
            return False
        return bool(_changed_keys(job, receipt)) or not (found and _loss(job, job.outputs))

    def _change(self, name: str) -> Cause | None:
        """Return why the result of a job may come to differ from the stored one."""
        job = self.jobs[name]
        if name in self._given:
            return None
        if text := FORCED if name in self.forced else self._why_stale(name):
            return None if self._is_optional(job) or job.is_final() else Cause(text, "change")
        if name in self._renewed and not job.is_repeatable:
            return Cause("it is made anew, as another release made it", "change")
        receipt = self.receipt(name)
        assert receipt is not None
        for earlier in self.followed(job):
            if self.change(earlier) or self.token(earlier) != receipt.inputs.get(earlier):
                return Cause(EARLIER_STAGE, "follow")
        return None

    def _outdated(self) -> set[str]:
        """Return the jobs that must run again because new work would rest on their results."""
        names = set()
        for name, job in self.jobs.items():
            if not (job.renews and (cause := self.change(name))):
                continue
            # A finished result keeps its plan, unless its voxels are to be computed again.
            if job.rule == "pyramid" and "restore" not in self.forced.get(name, ()):
                continue
            for other in job.renews:
                # If both only follow an earlier job, that may still turn out to change nothing.
                is_open = cause.purpose == "follow" and self.change(other)
                if other not in self._given and not is_open and self.jobs[other].is_outdated():
                    names.add(other)
        return names

    def _loss(self, job: Job, is_read: bool) -> str | None:
        """Return what a repeatable job must replace; its stores count only for a job that reads them."""
        if not is_read:
            return next((f"{file} is missing" for file in job.outputs if not file.exists()), None)
        if job.record.exists() and fingerprint(job.rule, job.record) is None:
            return _loss(job, job.results) or f"{job.record} is damaged or incomplete"
        return _loss(job, job.results)

    def _is_exempt(self, job: Job) -> bool:
        return job.id in self._given or self._is_optional(job) or job.is_final()

    def _is_optional(self, job: Job) -> bool:
        """Return whether a job would only add to another release's work, whose inputs may be gone."""
        if not job.optional_after or self.receipt(job.id):
            return False
        other = self.receipt(job.optional_after)
        return bool(other and not other.is_of_this_release and not self.change(job.optional_after))
