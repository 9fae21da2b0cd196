"""Hand the jobs that are due to Snakemake, which only schedules them.

Their outputs are markers in a folder that belongs to this run alone. So Snakemake has no earlier time,
parameter or code to compare, and no result to delete. The files that users name are the outputs of the local
rule `result`, which runs exactly if their job is due.
"""

import json
import os
import tempfile
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from functools import cached_property, partial
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Any

from emdiffuse.config import layout
from emdiffuse.config.restorations import shown_name
from emdiffuse.project.jobs.job import Command, Job
from emdiffuse.project.jobs.orders import Batch, Order, read_order, write_order
from emdiffuse.project.jobs.receipts import receipt_file
from emdiffuse.project.running.cluster.batches import Batching
from emdiffuse.project.running.data.snapshot import as_argument
from emdiffuse.project.running.folder import hold_lock
from emdiffuse.project.running.options import check_options, restore_options
from emdiffuse.project.running.run import WorkflowRun
from emdiffuse.project.running.status.jobs import ScheduledJob
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.version import __version__

if TYPE_CHECKING:
    from emdiffuse.project.jobs.job_list import JobList
    from emdiffuse.project.jobs.judging import Cause, Judge

FAR_FUTURE = 2**32
"""A modification time that is later than that of any result, even from a machine whose clock is ahead."""

EVERYTHING = "all"
"""The wildcard of the job `finish` that judges a whole run."""

CHECKPOINT_FILE = "emdiffuse-raw-data.done"
"""The name of the output of the checkpoint `raw_data`."""


class Agenda:
    """The due jobs of a `run`, which grow as Snakemake asks for the inputs of its targets.

    * scheduled: their `ScheduledJob` objects by marker; a job with workers has several.
    * batches: the members of each batch, by its marker.
    * checkpoint: Snakemake's checkpoint `raw_data`, which waits for the `awaited_files`.
    """

    def __init__(self, run: WorkflowRun, batching: Batching) -> None:
        self.run = run
        self.invocation = run.invocation
        self.batching = batching
        self.scheduled: dict[str, ScheduledJob] = {}
        self.batches: dict[str, list[ScheduledJob]] = {}
        self.checkpoint: Any = None
        self._causes: dict[str, Cause] = {}  # by ID
        self._job_of: dict[ScheduledJob, Job] = {}
        self._earlier: dict[ScheduledJob, list[ScheduledJob]] = {}
        self._due_inputs: dict[str, list[str]] = {}  # the IDs of the due jobs before each
        self._other_inputs: dict[ScheduledJob, list[str]] = {}
        self._batch_of: dict[ScheduledJob, str] = {}
        self._batch_numbers = count(1)

    # What is due

    @cached_property
    def jobs(self) -> JobList:
        """All jobs of the project. They are imported late, as only the main process needs them."""
        from emdiffuse.project.jobs.listing import list_jobs

        return list_jobs(self.run.config, self.run.experiments.parent, self.run.raw)

    @cached_property
    def _given(self) -> set[str]:
        """The jobs of the rules that the user's Snakefile leaves out."""
        return {name for name, job in self.jobs.items() if job.rule not in self.run.rules}

    @cached_property
    def _producers(self) -> dict[str, Job]:
        jobs = (job for job in self.jobs.values() if job.id not in self._given)
        return {str(file): job for job in jobs for file in job.results}

    @cached_property
    def awaited_files(self) -> list[str]:
        """What users' rules must bring up to date before any job can be judged."""
        run = self.run
        if not (self.invocation.is_main and self.invocation.executes and run.has_own_rules):
            return []
        made = {name: run.made_raw_files(name) for name in run.raw.names}
        absent = [name for name in made if run.raw.can_fetch(name)]
        new = [name for name in absent if not run.raw[name].record]
        if new and self.invocation.is_dry_run:  # there is nothing to compare, so all jobs can be shown
            return []
        # Archived data are fetched only by a job that needs them.
        files = [file for name in made if name in new or name not in absent for file in made[name]]
        provided = (file for name in sorted(self._given) for file in self.jobs[name].results)
        return files + run.external_inputs(filter(run.has_own_rule_for, provided))

    @cached_property
    def judge(self) -> Judge:
        """The judge of all jobs. A real run first undoes changes, and adopts work that has no receipts."""
        from emdiffuse.project.jobs.judging import Judge
        from emdiffuse.project.running.undoing import put_results_back

        if self.awaited_files:
            self.run.raw.forget()
        forced = {name: rules for name, job in self.jobs.items() if (rules := self._forced_rules(job))}
        new_judge = partial(Judge, self.jobs, forced, self._given)
        if not self.invocation.changes_results:
            return new_judge()
        with suppress(ConfigError, OSError):  # that matters only if there is work to do
            hold_lock(Path.cwd())
            for name in filter(self.run.raw.is_final, self.run.raw.names):
                self.run.raw[name].restore_metadata()
            judge = new_judge()
            if put_results_back(self.run, judge):
                judge = new_judge()
            return new_judge() if judge.save_adopted() else judge
        return new_judge()

    def keep_results(self, jobs: Iterable[ScheduledJob]) -> None:
        """Keep the present results of some jobs that are about to run, so that a change can be undone."""
        from emdiffuse.project.running.undoing import keep_results

        due = dict.fromkeys(self._job_of[job] for job in jobs)
        keep_results(self.judge, (job for job in due if self._causes[job.id].purpose != "replace"))

    def release_results(self) -> None:
        """Delete the earlier results at the end of a run, if the change that replaces them is complete."""
        from emdiffuse.project.running.undoing import release_results

        # The report also waits for new specimens, which may never succeed.
        jobs = (job for job in self.run.unfinished_jobs if (job.rule, job.state) != ("report", "waiting"))
        with suppress(ConfigError, OSError):
            if layout.earlier_results(self.run.results).exists() and hold_lock(Path.cwd()):
                release_results(self.jobs, (self._job_of[job] for job in jobs))

    def _forced_rules(self, job: Job) -> list[str]:
        """Return which of the rules of a job and its workers are forced. A graph shows all jobs."""
        if self.invocation.shows_all_jobs:
            return [*job.parts, job.rule]
        forces = self.invocation.forces
        rules = [part for part in job.parts if forces([self.run.name_of(part)]) and self._shares(job, part)]
        return [*rules, job.rule] if forces([self.run.name_of(job.rule)], job.results) else rules

    def is_forced(self, job: ScheduledJob) -> bool:
        """Return whether the user forces a job."""
        return job.rule in self.judge.forced.get(self._job_of[job].id, ())

    def receipt_of(self, job: ScheduledJob) -> Path:
        """Return the file of the receipt that a job contributes to."""
        return receipt_file(self.jobs.results, self._job_of[job].id)

    def explain(self, jobs: Iterable[ScheduledJob]) -> set[str]:
        """Return a line for each change that makes some jobs run again."""
        from emdiffuse.project.jobs.judging import EARLIER_STAGE, FORCED, NEW

        causes = ((job, self._causes[self._job_of[job].id]) for job in jobs)
        return {
            f"{shown_name(job.name)}: {cause.text}"
            for job, cause in causes
            if cause.text not in (EARLIER_STAGE, FORCED, NEW)
        }

    def finished_before(self, jobs: Iterable[ScheduledJob]) -> list[ScheduledJob]:
        """Return the jobs that are not due, but that some others rest on."""
        pending = [self._job_of[job] for job in jobs]
        seen = {job.id for job in pending}
        finished = []
        while pending:
            job = pending.pop()
            for name in {*job.needs, *job.reads, *job.follows} - seen:
                seen.add(name)
                pending.append(earlier := self.jobs[name])
                if name not in self._causes and name not in self._given and self.judge.receipt(name):
                    workers = ("restore", "stitch") if earlier.rule == "pyramid" else ()
                    finished += [self._describe(earlier, rule, "1-of-1") for rule in workers]
                    finished.append(self._describe(earlier, earlier.rule))
        for described in finished:
            described.state = "done"
        return finished

    # The inputs of the rules

    def everything(self) -> list[str]:
        """Return the inputs of the rule `all`."""
        if self.invocation.only_touches:
            return []
        due = self._request(self.judge.goals())
        self._last = [self.scheduled[self._marker(name)] for name in due]
        if due and self.batches:
            return [self._marker(f"finish/{EVERYTHING}")]
        return self._outputs(self._last)

    def results_of(self, rule: str) -> list[tuple[Mapping[str, str], list[Path]]]:
        """Return the wildcards and the files of each finished job of a rule."""
        jobs = (job for job in self.jobs.values() if job.rule == rule and not self.invocation.deletes_outputs)
        return [(job.wildcards, list(job.outputs)) for job in jobs if all(map(Path.exists, job.outputs))]

    def makes(self, file: str) -> bool:
        """Return whether a file is the result of a job."""
        return self.invocation.is_main and file in self._producers

    def before_result(self, file: str) -> list[str]:
        """Return the inputs of the rule `result`, which are newer than its file exactly if that is due."""
        job = self._producers[file]
        if not self.invocation.executes and not self.invocation.shows_all_jobs:
            return []
        is_read = Path(file) in job.stores or not Path(file).exists()
        if self.invocation.only_touches or not (is_read or self.judge.change(job.id)):
            return []
        if job.id not in self._request([job.id]):
            return []
        done = self._marker(f"finish/{job.id}" if self.batches else job.id)
        # A store that was only deleted is made again if something needs it, which Snakemake knows.
        if not (self.judge.change(job.id) or Path(file).exists()):
            return [done]
        return [done, self.stamp()]

    def before_finish(self, name: str) -> list[str]:
        """Return the inputs of the rule `finish`, for all jobs or for one."""
        return self._outputs(self._last if name == EVERYTHING else [self.scheduled[self._marker(name)]])

    def outcomes(self, name: str) -> str:
        """Return the file or the folder with the outcomes that the rule `finish` judges."""
        return str(self.run.markers) if name == EVERYTHING else self._marker(name)

    def before(self, marker: str) -> list[str]:
        """Return the inputs of a job or a batch."""
        if not self.invocation.is_main:
            return []
        if marker not in self.batches and marker not in self.scheduled:
            self._request_by_name("report")  # no other rule can be a target, as they have wildcards
        members = self.batches.get(marker) or [self.scheduled[marker]]
        earlier = self._outputs(other for job in members for other in self._earlier[job])
        others = (file for job in members for file in self._other_inputs.get(job, ()))
        return [file for file in dict.fromkeys((*earlier, *others)) if file != marker]

    def stamp(self) -> str:
        """Return a new file that is newer than any other, until the job that takes it touches it."""
        file = Path(tempfile.mkdtemp(dir=self._stamps.name), "due")  # Snakemake lists a folder only once
        file.touch()
        os.utime(file, (FAR_FUTURE, FAR_FUTURE))
        return str(file)

    @cached_property
    def checkpoint_folder(self) -> str:
        """A folder with a new output of the checkpoint, which thus runs only after a user's rule."""
        Path(self._stamps.name, CHECKPOINT_FILE).touch()
        return self._stamps.name

    @cached_property
    def _stamps(self) -> tempfile.TemporaryDirectory[str]:
        return tempfile.TemporaryDirectory(prefix="emdiffuse-")  # a dry run writes nothing into the project

    def _marker(self, name: str) -> str:
        return f"{self.run.markers}/{name}.done"

    def _outputs(self, jobs: Iterable[ScheduledJob]) -> list[str]:
        """Return the files that Snakemake sees of some jobs: their markers, or those of their batches."""
        return list(dict.fromkeys(self._batch_of.get(job, job.marker) for job in jobs))

    # Scheduling

    def _request(self, goals: Collection[str]) -> dict[str, Cause]:
        """Schedule the jobs that are due for some goals, and return them."""
        if not self._causes:  # take all targets at once, so that their jobs can share batches
            targets = self.invocation.targets
            named = [self._producers[target].id for target in targets if target in self._producers]
            everything = self.judge.goals() if self.run.name_of("all") in targets else []
            self._schedule(self.judge.due([*everything, *goals, *named]))
        due = self.judge.due(goals)
        self._schedule(due)
        return due

    def _request_by_name(self, name: str) -> None:
        """Schedule a job whose rule is a target. Snakemake runs it in any case, but it may do nothing."""
        from emdiffuse.project.jobs.judging import EARLIER_STAGE, Cause

        if name not in self._request([name]):
            self._schedule({name: Cause(EARLIER_STAGE, "follow")})

    def _schedule(self, due: Mapping[str, Cause]) -> None:
        new = [self.jobs[name] for name in due if name not in self._causes]
        if not new:
            return
        self.run.require_raw_data(job.wildcards["dataset"] for job in new if job.rule == "acquire")
        steps = [step for job in new for step in self._add(job, due[job.id])]
        if not self.invocation.executes:
            return
        batches, waiting = self.batching.form(steps, self._earlier)
        for members in batches:
            name = str(next(self._batch_numbers))
            for member in members:
                member.group = self._marker(f"short_jobs/{name}")
            if self.batching.hides_members(steps):
                self.batches[members[0].group] = members
                self._batch_of |= dict.fromkeys(members, members[0].group)
        if waiting and self.batches:
            self._other_inputs.setdefault(waiting, []).extend(members[0].group for members in batches)

    def _add(self, job: Job, cause: Cause) -> list[ScheduledJob]:
        """Schedule a job after its workers, each rule of which waits for the one before it."""
        names = dict.fromkeys((*job.needs, *job.reads, *job.follows))
        self._due_inputs[job.id] = [name for name in names if name in self._causes]
        self._causes[job.id] = cause
        earlier = [self.scheduled[self._marker(name)] for name in self._due_inputs[job.id]]
        others = self.run.made_raw_files(job.wildcards["dataset"]) if job.rule == "acquire" else []
        others += self.run.external_inputs(self.jobs[name].record for name in names if name in self._given)

        steps: list[ScheduledJob] = []
        for rule in (*job.parts, job.rule):
            shares = self._shares(job, rule)
            if not (earlier or steps) and rule not in self.judge.forced.get(job.id, ()):
                shares = [share for share in shares if not (share and job.has_share(rule, share))]
            workers = [self._describe(job, rule, share) for share in shares]
            for worker in workers:
                worker.needs = [other.log for other in earlier]
                self.scheduled[worker.marker] = worker
                self._job_of[worker] = job
                self._earlier[worker] = earlier
                self._other_inputs[worker] = list(others)
            steps += workers
            earlier = workers or earlier
        return steps

    def _shares(self, job: Job, rule: str) -> list[str]:
        """Return the shares of the work of a rule, such as "1-of-4"; "" stands for all of it."""
        workload = self.batching.scheduling.workload
        return [""] if rule == job.rule else workload.shares(rule, job.wildcards)

    def _describe(self, job: Job, rule: str, share: str = "") -> ScheduledJob:
        """Return a job or one of its workers, with the marker and the log that its rule has."""
        wildcards = {**job.wildcards, "scatteritem": share} if share else dict(job.wildcards)
        stage = "acquire" if rule in ("keep_every", "degrade") else rule
        log = "/".join(filter(None, (stage, "-".join(wildcards.values()))))
        outputs = [str(file) for file in job.results]
        marker = self._marker("/".join((rule, *wildcards.values())))
        return ScheduledJob(rule, wildcards, outputs, f"{self.run.logs}/{log}.log", marker=marker)

    # Orders

    def command(self, marker: str) -> Command:
        """Return the command of a job, without the options that follow from its resources."""
        if not self.invocation.is_main:
            return read_order(marker).command
        scheduled = self.scheduled[marker]
        job = self._job_of[scheduled]
        if scheduled.rule == job.rule:
            name, *arguments = job.command
        else:
            name, *arguments = job.parts[scheduled.rule](scheduled.wildcards.get("scatteritem", ""))
        if "--settings" in arguments:
            position = arguments.index("--settings") + 1
            arguments[position] = as_argument(arguments[position])
        raw = self.run.raw
        if job.rule == "acquire" and (last_file := raw.last_files.get(scheduled.name)):
            return [name, f"--last-file={last_file}", *arguments]
        if job.rule == "report" and raw.left_out:
            arguments.append(f"--left-out={as_argument(json.dumps(raw.left_out))}")
        return [name, *arguments]

    def write_orders(self, jobs: Iterable[ScheduledJob]) -> None:
        """Tell some jobs, and their batches, what they need to know."""
        batches = set()
        for job in jobs:
            write_order(job.marker, self._order(job))
            batches.add(job.group)
        for marker in batches & self.batches.keys():
            members = self.batches[marker]
            threads = self.batching.threads(members)
            write_order(marker, Batch([job.marker for job in members], threads, self.invocation.retries))

    def _order(self, scheduled: ScheduledJob) -> Order:
        job = self._job_of[scheduled]
        judge = self.judge
        command = self.command(scheduled.marker)
        if scheduled.group and scheduled.rule in ("restore", "check"):
            options = restore_options if scheduled.rule == "restore" else check_options
            command += options(self.batching.resources(scheduled.rule)).split()
        receipt = judge.receipt(job.id)
        inputs = judge.inputs(job)
        due = [name for name in inputs if name in self._due_inputs[job.id]]
        is_whole = scheduled.rule == job.rule
        benchmark = layout.benchmarks(self.jobs.results) / Path(scheduled.log).relative_to(self.run.logs)
        return Order(
            rule=scheduled.rule,
            wildcards=scheduled.wildcards,
            command=command,
            log=scheduled.log,
            benchmark="" if job.rule == "report" else str(benchmark.with_suffix(".tsv")),
            after=[other.marker for other in self._earlier[scheduled]],
            record=str(job.record),
            results=scheduled.outputs,
            purpose=self._causes[job.id].purpose,
            tokens={name: judge.token(name) for name in inputs if name not in due},
            markers={name: self._marker(name) for name in due},
            unchanged={name: receipt.inputs.get(name) for name in judge.followed(job)} if receipt else {},
            earlier={key: getattr(receipt, key) for key in ("release", "result", "token")} if receipt else {},
            receipt=str(self.receipt_of(scheduled)) if is_whole else "",
            draft={
                "release": __version__,
                "settings": job.settings,
                "asked": job.asked,
                "files": job.files(),
            },
        )
