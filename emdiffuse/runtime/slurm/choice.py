"""Complete job requests, learn their limits and explain their refusals, all by asking SLURM.

* A *trial* is a test submission (``sbatch --test-only``), and its *verdict* is SLURM's answer.
* A request is *routed* if it names no partition, so that a script of the site chooses one.
"""

import os
from collections.abc import Iterator, Mapping
from dataclasses import replace
from itertools import islice
from typing import Any

from emdiffuse.runtime.slurm.commands import parse_names
from emdiffuse.runtime.slurm.requests import JobRequest
from emdiffuse.runtime.slurm.site import LIMITED_FIELDS, Partition, Site
from emdiffuse.runtime.slurm.trials import TrialSubmitter, TrialVerdict
from emdiffuse.runtime.wording import join_with_or

CHOSEN_FIELDS = ("partition", "account", "qos")
"""The fields of a request that the user may leave open."""
WORDS_FOR_FIELDS = {"minutes": "time", "memory_mb": "memory", "cpus": "cpu", "constraint": "feature"}
"""What SLURM's refusals call those fields that it does not call by their names."""
MAX_CANDIDATES = 40
"""Most ways to complete a request that are tried."""
LONG_JOB_MINUTES = 1440
"""Time of the trial that shows to which partition a site sends long jobs, whose limit is what matters."""
UNLIMITED_MINUTES = 7 * 1440
"""A partition that accepts a job of this length counts as unlimited."""


class Chooser:
    """Makes the choices for a `site`."""

    def __init__(self, site: Site) -> None:
        self.site = site
        self.trials = TrialSubmitter()

    def complete(self, request: JobRequest) -> JobRequest:
        """Fill in the first partition, account and QOS that SLURM accepts; none if no partition suits."""
        candidates = list(islice(self._candidates(request), MAX_CANDIDATES))
        waiting = (each for each in candidates if self.trials.verdict(each).outcome == "no nodes")
        choice = next(filter(self.accepts, candidates), None) or next(waiting, None)
        if choice or candidates:
            return choice or candidates[0]
        return replace(request, account=self.site.account_of(request).name)

    def accepts(self, request: JobRequest) -> bool:
        """Return whether SLURM has no objection to a request."""
        return self.trials.verdict(request).outcome in ("accepted", "unknown")

    def refuses(self, request: JobRequest, verdict: TrialVerdict) -> bool:
        """Return whether a submission would fail. It would wait for drained nodes that the job fits on."""
        if verdict.outcome != "no nodes":
            return verdict.outcome == "refused"
        return not any(node.jobs_that_fit(request) for node in self.site.nodes_of(request))

    def partitions(self, request: JobRequest) -> list[str]:
        """Return the partitions that suit a job with or without GPUs, the most natural choice first."""
        of_shell = os.environ.get("SBATCH_PARTITION", "").split(",")

        def rank(partition: Partition) -> tuple[object, ...]:
            is_usual = partition.name == ("gpu" if request.gpus else "cpu")
            # Where all nodes have GPUs, the partition named "gpu" is still the one meant for GPU jobs.
            preferred = (is_usual, partition.is_default) if request.gpus else (partition.is_default, is_usual)
            wastes_gpus = not request.gpus and partition.has_gpus
            is_up = partition.record.get("State", "UP") == "UP"
            is_safe = partition.names("PreemptMode").isdisjoint({"CANCEL", "REQUEUE"})
            minutes = (
                self.site.limit(replace(request, partition=partition.name), "minutes") or UNLIMITED_MINUTES
            )
            return partition.name in of_shell, preferred, not wastes_gpus, is_up, is_safe, minutes

        suitable = [
            partition
            for partition in self.site.partitions.values()
            if partition.has_gpus or not request.gpus
            if partition.name in of_shell or request.reservation or not partition.is_special
        ]
        return [partition.name for partition in sorted(suitable, key=rank, reverse=True)]

    def alternatives(self, request: JobRequest, key: str) -> list[str]:
        """Return the values of one of the `CHOSEN_FIELDS` with which SLURM accepts a request."""
        values = {
            "partition": self.partitions(request),
            "account": [account.name for account in self.site.accounts],
            "qos": self.site.account_of(request).qualities,
        }
        others = (_changed(replace(request, is_routed=False), key, value) for value in values[key] if value)
        admitted = islice(filter(self.site.admits, others), MAX_CANDIDATES)
        return [getattr(other, key) for other in admitted if self.accepts(other)]

    def largest(self, request: JobRequest, key: str, wanted: int) -> int:
        """Return the largest amount of a field that a job may request, up to the `wanted` one."""
        refused = min(wanted, self.site.limit(request, key) or wanted)
        accepted = 0 if key == "gpus" else 1
        if not self.site.partitions or self.accepts(_changed(request, key, refused)):
            return refused
        if not self.accepts(_changed(request, key, accepted)):  # the refusal has another cause
            return refused
        while refused - accepted > 1:
            middle = (accepted + refused) // 2
            if self.accepts(_changed(request, key, middle)):
                accepted = middle
            else:
                refused = middle
        return accepted

    def time_limit(self, request: JobRequest) -> int | None:
        """Return the most minutes that a job may request, if they are limited."""
        stated = self.site.limit(request, "minutes")
        minutes = self.largest(request, "minutes", stated or UNLIMITED_MINUTES)
        return minutes if stated or minutes < UNLIMITED_MINUTES else None

    def cores(self, request: JobRequest) -> int | None:
        """Return the cores that all nodes of a job offer it, for each GPU if it has any; None if unknown."""
        nodes = [node for node in self.site.nodes_of(request) if node.cpus]
        shares = [node.cpus for node in nodes]
        if request.gpus:
            shares = [node.cpus // sum(node.gpus.values()) for node in nodes if any(node.gpus.values())]
        return self.largest(request, "cpus", max(min(shares), 1)) if shares else None

    def advice(self, request: JobRequest, settings: Mapping[str, str]) -> str:
        """Return the changes after which SLURM accepts a request; `settings` names the fields for users."""
        changes = []
        for key, setting in settings.items():
            value = getattr(request, key)
            if key in CHOSEN_FIELDS:
                values = [other for other in self.alternatives(request, key) if other != value]
                if key == "partition" and not values and self.accepts(replace(request, is_routed=True)):
                    values = ['""']
                changes += [f"set {setting} to {join_with_or(values)}"] if values else []
            elif isinstance(value, int):
                if value and (most := self.largest(request, key, value)) < value:
                    changes.append(f"set {setting} to at most {most}")
            elif value and self.accepts(_changed(request, key, "")):
                changes.append(f"remove {setting}")
        # If no single change is enough, go by the words of the refusal.
        words = self.trials.verdict(request).words.lower()
        named = [setting for key, setting in settings.items() if WORDS_FOR_FIELDS.get(key, key) in words]
        return ", or ".join(changes) or (f"change {join_with_or(named)}" if named else "")

    def doubt(self, request: JobRequest, settings: Mapping[str, str]) -> str:
        """Return why a job that SLURM accepts may never start, and what to change; "" if we see no reason."""
        if not self.site.admits(request) or (request.partition and not self.site.partitions_of(request)):
            chosen = {key: settings[key] for key in CHOSEN_FIELDS if key in settings}
            advice = self.advice(request, chosen) or "ask your administrator"
            return f"the partition {request.partition} does not seem to be open to you: {advice}"
        for key in settings.keys() & {"minutes", *LIMITED_FIELDS.values()}:
            if (limit := self.site.limit(request, key)) and (getattr(request, key) or 0) > limit:
                return f"it exceeds a limit of the site: set {settings[key]} to at most {limit}"
        return ""

    def describe(self, choice: JobRequest, setting: str) -> str:
        """Describe where jobs run, as the rest of a sentence on "jobs"; `setting` names their partition."""
        kind = "with a GPU" if choice.gpus else "without a GPU"
        if choice.is_routed:
            return f"{kind} name no partition, so that the site chooses it"
        details = [f"the partition {choice.partition}"]
        details += [f"the account {choice.account}"] if len(self.site.accounts) > 1 else []
        details += [f"the QOS {choice.qos}"] if choice.qos else []
        others = [name for name in self.alternatives(choice, "partition") if name != choice.partition]
        alternatives = f"; {setting} can also be {join_with_or(others)}" if others else ""
        return f"{kind} run in {', with '.join(details)}{alternatives}"

    def _candidates(self, request: JobRequest) -> Iterator[JobRequest]:
        """Yield the ways to complete a request: for each account each partition, and in that each QOS."""
        own = self.site.account_of(request)
        for account in self.site.accounts if self.site.accounts and not request.account else [own]:
            for placed in self._placements(replace(request, account=request.account or account.name)):
                qualities = [request.qos] if request.qos else ["", *account.qualities]
                yield from filter(self.site.admits, (replace(placed, qos=qos) for qos in qualities))

    def _placements(self, request: JobRequest) -> list[JobRequest]:
        """Return a request in each of its possible partitions, and routed if the site has a script."""
        if request.partition:
            return [request]
        named = [replace(request, partition=name, is_routed=False) for name in self.partitions(request)]
        has_script = parse_names(self.site.settings.get("JobSubmitPlugins", ""))
        if not (named and (has_script or request.is_routed)):
            return named
        routed = replace(request, is_routed=True)
        long = self.trials.verdict(replace(routed, minutes=LONG_JOB_MINUTES)).partition
        short = self.trials.verdict(routed).partition
        routed = replace(routed, partition=long or short or named[0].partition)
        if request.is_routed:
            return [routed]
        # The script has made a choice if a trial ends up outside the default partition.
        defaults = {name for name, partition in self.site.partitions.items() if partition.is_default}
        has_chosen = not defaults or {long, short} - defaults - {"", os.environ.get("SBATCH_PARTITION")}
        return [routed, *named] if has_chosen else [*named, routed]


def _changed(request: JobRequest, key: str, value: Any) -> JobRequest:
    return replace(request, **{key: value})
