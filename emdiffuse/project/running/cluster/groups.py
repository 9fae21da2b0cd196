"""Choose which short jobs share a cluster job.

Jobs can share one if they are of the same *kind*, that is, they need the same partition and devices, and if
they wait for the same long jobs, so that a training or a large volume holds up nothing else. A group must not
wait for a job that in turn waits for the group, so jobs are sorted into levels: the level rises along every
dependency that changes the kind. All stages divide the rows of a sheet in the same way, because a failure
stops its whole group and everything that depends on it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Hashable, Mapping
from graphlib import TopologicalSorter
from math import ceil
from typing import NamedTuple

SHORT_SECONDS = 660
"""Longest estimated time of a job that is grouped with others."""
MAX_JOBS = 150
"""Maximum number of jobs in a group; Snakemake names them all on one command line."""
PARTS, FEW_ROWS = 5, 8
"""More than a few rows are divided into parts, which run side by side and fail independently."""


class ShortJob(NamedTuple):
    """A job that may be grouped: its raw dataset if it has one, its kind, and its estimated time."""

    row: str | None
    kind: Hashable
    seconds: float


def needs_of_run(needs: Mapping[int, Collection[int]], running: Collection[int]) -> dict[int, list[int]]:
    """Return the dependencies among the jobs that are `running`, and the finished ones between them.

    A finished job lies behind a running one if a deleted store is made again. Snakemake refuses a group that
    has such a job between two of its members, so it must count like a long job.
    """
    relevant: dict[int, list[int]] = {}
    for job in TopologicalSorter(needs).static_order():
        earlier = sorted(each for each in needs[job] if each in relevant)
        if earlier or job in running:
            relevant[job] = earlier
    return dict(sorted(relevant.items()))


def form_groups(
    needs: Mapping[int, Collection[int]], short: Mapping[int, ShortJob], max_seconds: float
) -> list[list[int]]:
    """Return groups of two or more `short` jobs, each in an order in which they can run.

    `needs` maps every job to those that it depends on.
    """
    order = list(TopologicalSorter(needs).static_order())
    awaited: dict[int, frozenset[int]] = {}
    for job in order:
        awaited[job] = frozenset([] if job in short else [job]).union(*map(awaited.__getitem__, needs[job]))

    def classify(kinds: Mapping[int, Hashable]) -> dict[int, Hashable]:
        levels = dict.fromkeys(order, 0)
        for job in reversed(order):
            for earlier in (earlier for earlier in needs[job] if awaited[earlier] == awaited[job]):
                step = job not in kinds or kinds[job] != kinds.get(earlier)
                levels[earlier] = max(levels[earlier], levels[job] + step)
        return {job: (kinds[job], awaited[job], levels[job]) for job in order if job in kinds}

    parts = _parts_of_rows(short, classify({job: short[job].kind for job in short}), max_seconds)
    if not any(parts.values()):  # jobs that serve all rows would tie several parts together
        parts[None] = 0
    groups: dict[Hashable, list[int]] = defaultdict(list)
    kinds = {number: (parts[job.row], job.kind) for number, job in short.items() if job.row in parts}
    for job, key in classify(kinds).items():
        groups[key].append(job)
    return [group for group in groups.values() if len(group) > 1]


def _parts_of_rows(
    short: Mapping[int, ShortJob], classes: Mapping[int, Hashable], max_seconds: float
) -> dict[str | None, int]:
    """Divide the rows into parts in which each class of jobs fits into a group; omit rows that never fit."""
    rows: dict[str, list[int]] = defaultdict(list)
    for number, job in short.items():
        if job.row is not None:
            rows[job.row].append(number)

    def fit(names: list[str]) -> bool:
        times: dict[Hashable, list[float]] = defaultdict(list)
        for number in (number for name in names for number in rows[name]):
            times[classes[number]].append(short[number].seconds)
        return all(len(values) <= MAX_JOBS and sum(values) <= max_seconds for values in times.values())

    parts: list[list[str]] = [[]]
    for row in sorted(row for row in rows if fit([row])):
        if len(parts[-1]) >= max(ceil(len(rows) / PARTS), FEW_ROWS) or not fit([*parts[-1], row]):
            parts.append([])
        parts[-1].append(row)
    return {row: number for number, part in enumerate(parts) for row in part}
