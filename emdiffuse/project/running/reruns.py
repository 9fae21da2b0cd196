"""Patch two methods of Snakemake, so that provenance decides which of our jobs run again.

Snakemake's own triggers compare modification times and the metadata in ``.snakemake``. They would train again
in a copied project, rerun everything after an upgrade, and miss a changed setting once ``.snakemake`` is
gone, and no public interface turns them off for single rules. So `DAG.reason` is wrapped. If a version of
Snakemake lacks what this needs, its own triggers decide, after a warning.

Snakemake also reruns every job that depends on one that runs. An intermediate store that is made again only
because it was deleted, wholly or in part, changes no result, so `DAG.update_needrun` is wrapped to hide the
jobs that depend on it. If that is impossible, those jobs run, also after a warning. The same wrapper adds
the jobs that are *required* only because another one runs (`upgrades`). The copy of a retired model is then
replaced like a deleted store, without repeating the results that it has made.

Terms: the DAG is Snakemake's graph of jobs. Each job has a `Reason` object, which is true if the job must
run. The *judge* is our function that compares the recorded provenance of a result with the expected one.
"""

import inspect
import os
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import cache, partial
from pathlib import Path
from typing import Any, Literal, NamedTuple

from snakemake.logging import logger

from emdiffuse.project.rules import INTERMEDIATE_RULES, PARENT_RULES, RULES, IncompleteStoreReason

RuleChanges = Literal["nothing", "execution", "result"]
"""What a user has changed with ``use rule ... with:``. Inputs and parameters change the result."""
RerunCheck = Callable[[str, Mapping[str, str], list[Path]], str | None]
"""Given a rule, and the wildcards and outputs of its job, says why the job must run again, if it must."""
REPEATABLE_RULES = (*INTERMEDIATE_RULES, "import_weights")
"""The rules whose jobs can run again without a change to the results that were made from theirs."""
TRIGGERS = ("params_changed", "input_changed", "code_changed", "software_stack_changed")
METADATA_ATTRIBUTES = ("no_metadata", "outdated_metadata")
DAG_ATTRIBUTES = ("jobs", "depending", "forcerules", "forcefiles", "job_dependencies", "needrun")
"""What the wrapper of `DAG.update_needrun` uses. Most of it exists only once the graph is built."""
UNKNOWN_VERSION_MESSAGE = "emdiffuse does not know this version of Snakemake ({})"


class UsedRule(NamedTuple):
    """The `name` under which a Snakefile uses one of our rules, and what it `changes`."""

    name: str
    changes: RuleChanges


class RequiredJob(NamedTuple):
    """A job that must run because another one does, and the `cause` that is shown to the user."""

    rule: str
    wildcards: Mapping[str, str]
    cause: str


Requirements = Callable[[str, Mapping[str, str], bool], Iterable[RequiredJob]]
"""Given a rule, the wildcards of its job and whether that is forced, yields the jobs that it requires."""


class RerunPolicy:
    """Lets a `judge` decide which jobs of our rules run again.

    Who decides depends on what the user has changed in a rule (see `RuleChanges`):

    * "nothing": the judge replaces Snakemake's triggers.
    * "execution", such as the resources: the judge and the triggers can each cause a rerun.
    * "result": only the triggers decide.

    A user's Snakefile may rename our rules. The keys of `rules` are their names in our own Snakefile.
    """

    def __init__(self, workflow: Any, judge: RerunCheck, required_by: Requirements) -> None:
        self._workflow = workflow
        self._required_by = required_by
        self._judge = judge
        self.rules: dict[str, UsedRule] = {}
        self._originals: dict[str, str] = {}  # our name of each rule, by the user's name for it
        try:
            self._wrap_reason()
            self._is_known_version = True
        except (ImportError, AttributeError, TypeError) as error:
            self.fall_back(UNKNOWN_VERSION_MESSAGE.format(error))

    def adopt(self, rules: Any) -> None:
        """Record which of our Snakefile's `rules` the current ``use rule`` statement imports."""
        try:
            if self._is_known_version:
                changes = self._changes()
                used = {id(rule) for rule in self._workflow.rules}
                for name in RULES:
                    rule = getattr(rules, name).rule
                    if id(rule) in used:
                        self.rules[name] = UsedRule(rule.name, changes)
                        self._originals[rule.name] = name
        except AttributeError as error:
            self.fall_back(UNKNOWN_VERSION_MESSAGE.format(error))

    def is_unchanged(self) -> bool:
        """Return whether the current ``use rule`` statement imports our rules without changing them."""
        with suppress(AttributeError):  # `adopt` reports it
            return self._is_known_version and self._changes() == "nothing"
        return False

    def original_name(self, rule: str) -> str | None:
        """Return the name that a rule has in our Snakefile; None if it is not ours."""
        return self._originals.get(rule)

    def _wrap_reason(self) -> None:
        """Patch `DAG.reason`, so that our jobs get a `Reason` that asks the judge."""
        from snakemake.dag import DAG

        reason_classes = _reason_classes()
        original = DAG.reason
        if list(inspect.signature(original).parameters)[1:] != ["job"]:
            raise TypeError("DAG.reason has other parameters")
        # Snakemake creates new objects for the jobs that it chains into a group. A new object must get the
        # `Reason` of the old one, or Snakemake would forget the jobs at which --until stops. So a `Reason` is
        # stored under the rule and the outputs of its job; `cache` only saves repeating this look-up.
        reasons: dict[tuple[str, ...], Any] = {}

        @cache
        def reason_of(job: Any) -> Any:
            """Return our `Reason` for a job, or None if Snakemake's own one applies."""
            rule = self.original_name(job.name)
            if rule is None or self.rules[rule].changes not in reason_classes:
                return None
            outputs = [Path(output) for output in job.output]
            judge = partial(self._judge, rule, _wildcards(job), outputs)
            reason_class = reason_classes[self.rules[rule].changes]
            return reasons.setdefault((job.name, *job.output), reason_class(judge))

        DAG.reason = lambda dag, job: original(dag, job) if reason_of(job) is None else reason_of(job)
        self._wrap_update(reason_of)

    def _wrap_update(self, reason_of: Callable[[Any], Any]) -> None:
        """Patch `DAG.update_needrun`, so that making a deleted store again does not rerun later jobs.

        `reason_of` returns our `Reason` for a job.
        """
        from snakemake.dag import DAG

        original = getattr(DAG, "update_needrun", None)
        if not inspect.iscoroutinefunction(original):
            _warn_of_dependent_reruns("DAG.update_needrun")
            return
        # The first answer of `reproduces_result` for each job. It is kept, because Snakemake asks again once
        # it has chained unrelated jobs into groups.
        first_answers: dict[tuple[str, ...], bool] = {}

        def lacks_a_result(job: Any) -> bool:
            """Return whether an output is missing that is not an intermediate store."""
            may_be_deleted = self.original_name(job.name) in REPEATABLE_RULES
            return not may_be_deleted and not all(os.path.exists(output) for output in job.output)  # noqa: PTH110

        def reproduces_result(dag: Any, job: Any) -> bool:
            """Return whether a job would write the same result as before, and so would all jobs before it."""
            key = (job.name, *job.output)
            if key not in first_answers:
                first_answers[key] = (
                    self._is_left_to_judge(job)
                    and not _is_forced(dag, job)
                    and not lacks_a_result(job)
                    and all(reproduces_result(dag, earlier) for earlier in dag.job_dependencies(job))
                    # The judge finds no cause for a rerun, or only that the store has lost files.
                    and isinstance(reason_of(job).judge(), IncompleteStoreReason | None)
                )
            return first_answers[key]

        asked = set[Any]()

        def add_required_jobs(dag: Any) -> bool:
            """Give a cause to the jobs that those which run require; return whether there are new ones."""
            ours = [job for job in dag.jobs if reason_of(job) is not None]
            running = [job for job in ours if dag.needrun(job) and job not in asked]
            asked.update(running)
            causes = {
                _job_key(required.rule, required.wildcards): required.cause
                for job in running
                for required in self._required_by(
                    self._originals[job.name], _wildcards(job), _is_forced(dag, job)
                )
            }
            idle = [job for job in ours if not dag.needrun(job)] if causes else []
            for job in idle:
                reason_of(job).required = causes.get(_job_key(self._originals[job.name], _wildcards(job)))
            return any(reason_of(job).required for job in idle)

        async def update_needrun(dag: Any, *arguments: Any, **options: Any) -> None:
            if missing := [name for name in DAG_ATTRIBUTES if not hasattr(dag, name)]:
                _warn_of_dependent_reruns(f"DAG.{missing[0]}")
                await original(dag, *arguments, **options)
                return
            # While Snakemake decides what must run, hide the edges from these stores to later jobs.
            stores = [job for job in dag.jobs if self.original_name(job.name) in REPEATABLE_RULES]
            hidden = {job: dag.depending[job] for job in stores if reproduces_result(dag, job)}
            for job, followers in hidden.items():
                dag.depending[job] = {
                    later: files
                    for later, files in followers.items()
                    if self._always_reruns_after(job, later)
                }
            try:
                await original(dag, *arguments, **options)
                while add_required_jobs(dag):
                    await original(dag, *arguments, **options)
            finally:
                dag.depending.update(hidden)

        DAG.update_needrun = update_needrun

    def _is_left_to_judge(self, job: Any) -> bool:
        rule = self.original_name(job.name)
        return rule is not None and self.rules[rule].changes == "nothing"

    def _always_reruns_after(self, job: Any, later: Any) -> bool:
        """Return whether `later` must run whenever `job` does, even if the result of `job` is unchanged.

        This is so if both work on the same store, or if the rule of `later` is a user's own or changed one.
        """
        is_part = (
            self.original_name(job.name) in PARENT_RULES or self.original_name(later.name) in PARENT_RULES
        )
        return is_part or not self._is_left_to_judge(later)

    def _changes(self) -> RuleChanges:
        """Return what the ``use rule`` statements that are being evaluated change."""
        overrides = []
        modifier = self._workflow.modifier
        while modifier is not None:
            overrides.append(modifier.ruleinfo_overwrite)
            modifier = modifier.parent_modifier
        if any(override.input or override.params for override in overrides if override):
            return "result"
        return "execution" if any(overrides) else "nothing"

    def fall_back(self, cause: str) -> None:
        """Leave all decisions to Snakemake, with a warning that begins with the `cause`."""
        logger.warning(
            f"{cause}, so Snakemake's own triggers decide what runs again; keep .snakemake and the "
            "modification times when you copy the project"
        )
        self._is_known_version = False
        self.rules.update({name: UsedRule(name, "result") for name in RULES})
        self._originals = {name: name for name in RULES}


@cache
def _warn_of_dependent_reruns(name: str) -> None:
    cause = UNKNOWN_VERSION_MESSAGE.format(f"{name} has changed")
    logger.warning(
        f"{cause}, so Snakemake's own triggers decide what runs after a deleted store is made again"
    )


def _wildcards(job: Any) -> Mapping[str, str]:
    (target,) = job.get_target_spec()
    return dict(target.wildcards_dict)


def _job_key(rule: str, wildcards: Mapping[str, str]) -> tuple[object, ...]:
    return (rule, *sorted(wildcards.items()))


def _is_forced(dag: Any, job: Any) -> bool:
    return job.rule in dag.forcerules or not dag.forcefiles.isdisjoint(job.output)


def _reason_classes() -> dict[RuleChanges, type]:
    """Return subclasses of Snakemake's `Reason` that ask a judge, by what the user has changed in a rule.

    The class for "nothing" ignores Snakemake's own triggers, and that for "execution" keeps them.
    """
    from snakemake.jobs import Reason

    # Raise AttributeError now if this version of Snakemake lacks an attribute that is used below.
    for name in (*TRIGGERS, *METADATA_ATTRIBUTES, "updated_input", "finished", "get_names"):
        getattr(Reason(), name)

    class Judged(Reason):
        def __init__(self, judge: Callable[[], str | None]) -> None:
            super().__init__()
            self.judge = cache(judge)
            self.required: str | None = None
            self.cause: str | None = None

        def __bool__(self) -> bool:
            if super().__bool__():
                return True
            self.cause = self.judge() or self.required
            return bool(self.cause) and not self.finished

        def __str__(self) -> str:
            return self.cause or str(super().__str__())

        def get_names(self) -> Iterable[str]:
            return ["changed settings or data"] if self.cause else super().get_names()

    # Turn the triggers off with properties that always read as false, whatever Snakemake assigns to them.
    always_false = property(fget=lambda _: False, fset=lambda *_: None)
    ignored = dict.fromkeys((*TRIGGERS, *METADATA_ATTRIBUTES), always_false)
    ignored["updated_input"] = property(lambda _: set())
    return {"nothing": type("OnlyJudged", (Judged,), ignored), "execution": Judged}
