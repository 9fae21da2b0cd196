"""The hidden stores that unfinished changes have left in a project; see `jobs.earlier`."""

from collections.abc import Iterator
from pathlib import Path

from emdiffuse.config import layout
from emdiffuse.project.jobs.earlier import kept_folders
from emdiffuse.project.jobs.judging import Judge
from emdiffuse.runtime.files.leftovers import TEMPORARY_PATTERN


def remains_of_changes(judge: Judge) -> Iterator[tuple[Path, str | None]]:
    """Yield the folders that changes have left, and why each is still needed, if it is."""
    results = judge.jobs.results
    earlier = kept_folders(results)
    if earlier and judge.undone():
        yield layout.earlier_results(results), "a change was undone, and the next run puts these results back"
    elif earlier:
        needed = _unfinished_chains(judge)
        yield from ((folder, None) for name, folder in earlier.items() if name not in needed)
        if needed & earlier.keys():
            yield layout.earlier_results(results), "a change is unfinished, and undoing it needs some of this"

    # A successor is filled by the next run, unless its restoration is no longer listed.
    listed = {job.record.parent for job in judge.jobs.values() if job.rule == "pyramid"}
    for folder in sorted(results.glob("restored/*/*/")):
        store = layout.restored_store(results, folder.parent.name, folder.name)
        if store not in listed and layout.successor(store).exists():
            yield layout.successor(store), None

    # A kill can strike while a replaced store is being deleted.
    for parent in ("", "restored/*/*/"):
        yield from ((folder, None) for folder in sorted(results.glob(f"{parent}{TEMPORARY_PATTERN}/")))


def _unfinished_chains(judge: Judge) -> set[str]:
    """Return the due jobs and all that they rest on. The report rests on everything, so that is left out."""
    pending = list(judge.due(name for name in judge.goals() if name != "report"))
    names = set(pending)
    while pending:
        earlier = set(judge.jobs[pending.pop()].needs) - names
        names |= earlier
        pending += earlier
    return names | {"report"} if names else names
