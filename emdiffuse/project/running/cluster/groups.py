"""Choose which short jobs run together, as one batch (a *group*).

* row: a raw dataset, that is, one row of the sample sheet.
* part: a set of rows whose jobs may share groups. All stages use the same parts, so that the
  parts never wait for one another.
* kind: the partition and devices that a job needs.
* level: the number of changes of kind between a job and the last jobs that depend on it. A group holds only
  one level, so that it never waits for a job that in turn waits for the group.
* class: the kind and level of a job, and the long jobs that it waits for. Jobs that wait for different long
  jobs are kept apart, so that no training run or large volume delays the others.

A group consists of the short jobs of one class within one part. Jobs are identified by their numbers.
"""

from collections import defaultdict
from collections.abc import Collection, Hashable, Mapping
from graphlib import TopologicalSorter
from math import ceil
from typing import NamedTuple

MAX_SHORT_JOB_SECONDS = 660
"""Longest estimated time of a job that is grouped with others."""
MAX_JOBS_PER_GROUP = 150
"""Maximum number of jobs in a group."""
TARGET_PART_COUNT = 5
"""Number of parts into which the rows of a sheet are divided, which run in parallel on a cluster."""
MIN_ROWS_PER_PART = 8
"""Rows that a part may always hold, so that small sheets are not divided."""


class ShortJob(NamedTuple):
    """A job that may be grouped: its raw dataset if it has one, its kind, and its estimated time."""

    row: str | None
    kind: Hashable
    seconds: float


def form_groups(
    needs: Mapping[int, Collection[int]],
    short: Mapping[int, ShortJob],
    max_seconds: float,
    cores: int | None = None,
) -> list[list[int]]:
    """Return groups of `short` jobs, each in an order in which they can run; none if no two can share one.

    `needs` maps every job to those that it depends on. On one machine, each of its `cores` gets a part.
    """
    # Find the long jobs that each job waits for; a long job counts itself.
    order = list(TopologicalSorter(needs).static_order())
    awaited: dict[int, frozenset[int]] = {}
    for job in order:
        inherited = [awaited[earlier] for earlier in needs[job]]
        awaited[job] = frozenset([] if job in short else [job]).union(*inherited)

    def classify(kinds: Mapping[int, Hashable]) -> dict[int, Hashable]:
        """Return the class of each job: its kind, the long jobs that it waits for, and its level."""
        # Walk from the last jobs to the first. A job that is not in `kinds` always counts as a change.
        levels = dict.fromkeys(order, 0)
        for job in reversed(order):
            for earlier in (earlier for earlier in needs[job] if awaited[earlier] == awaited[job]):
                changes_kind = job not in kinds or kinds[job] != kinds.get(earlier)
                levels[earlier] = max(levels[earlier], levels[job] + changes_kind)
        return {job: (kinds[job], awaited[job], levels[job]) for job in order if job in kinds}

    # Divide the rows into parts, and group the jobs of one class within each part.
    parts = _assign_rows_to_parts(
        short, classify({job: short[job].kind for job in short}), max_seconds, cores
    )
    # Jobs without a row, such as the report, would tie several parts together. So they are grouped only if
    # there is a single part, whose number is 0.
    if not any(parts.values()):
        parts[None] = 0
    groups: dict[Hashable, list[int]] = defaultdict(list)
    kinds = {number: (parts[job.row], job.kind) for number, job in short.items() if job.row in parts}
    for job, key in classify(kinds).items():
        groups[key].append(job)
    # A single job stays a group too, or its failure would keep the groups after it from starting.
    return list(groups.values()) if any(len(group) > 1 for group in groups.values()) else []


def _assign_rows_to_parts(
    short: Mapping[int, ShortJob], classes: Mapping[int, Hashable], max_seconds: float, cores: int | None
) -> dict[str | None, int]:
    """Divide the rows into parts in which each class of jobs fits into a group; omit rows that never fit."""
    rows: dict[str, list[int]] = defaultdict(list)
    for number, job in short.items():
        if job.row is not None:
            rows[job.row].append(number)

    def fits_in_group(names: list[str]) -> bool:
        times: dict[Hashable, list[float]] = defaultdict(list)
        for number in (number for name in names for number in rows[name]):
            times[classes[number]].append(short[number].seconds)
        return all(
            len(values) <= MAX_JOBS_PER_GROUP and sum(values) <= max_seconds for values in times.values()
        )

    rows_per_part = max(ceil(len(rows) / TARGET_PART_COUNT), MIN_ROWS_PER_PART)
    if cores:
        rows_per_part = ceil(len(rows) / cores)
    parts: list[list[str]] = [[]]
    for row in sorted(row for row in rows if fits_in_group([row])):
        if len(parts[-1]) >= rows_per_part or not fits_in_group([*parts[-1], row]):
            parts.append([])
        parts[-1].append(row)
    return {row: number for number, part in enumerate(parts) for row in part}
