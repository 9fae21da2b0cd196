"""Free the disk space of a project's intermediate stores, for `emdiffuse clean`.

Converted volumes, registered volumes and training patches can be recomputed from the raw data. Such a store
(a Zarr folder) is deleted only if it can be made again, if all results that need it are finished, and if
users have added nothing to it. The results that the configuration no longer lists are deleted under the same
conditions, with their exports. The `remains` of changes go once no unfinished work needs them.
"""

import os
import uuid
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path
from typing import Literal

from tqdm import tqdm

from emdiffuse.config import Restoration, layout
from emdiffuse.config.sources import parse_source
from emdiffuse.decision.record import with_decisions
from emdiffuse.evaluation.provenance import has_excerpt
from emdiffuse.evaluation.report.excerpts import copy_store_metadata
from emdiffuse.evaluation.report.portraits import load_or_make_portrait, stack_datasets
from emdiffuse.evaluation.report.write import keep_excerpts
from emdiffuse.project.completion import Project
from emdiffuse.project.delivery import hand_over
from emdiffuse.project.jobs.judging import Judge
from emdiffuse.project.jobs.listing import list_jobs
from emdiffuse.project.jobs.obstacles import StoreDependencies
from emdiffuse.project.notices import column_notices
from emdiffuse.project.running.data.remains import remains_of_changes
from emdiffuse.project.running.data.unlisted import (
    ClosedOrders,
    raw_data_loss,
    still_delivered,
    unlisted_exports,
    unlisted_results,
)
from emdiffuse.restoration.plans.plan import WORK_PREFIX
from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.runtime.files.moving import remove
from emdiffuse.runtime.files.records import is_damaged
from emdiffuse.runtime.files.replacing import foreign_content
from emdiffuse.runtime.paths import files_below
from emdiffuse.runtime.progress import progress
from emdiffuse.writers.export_stamps import is_export_of

TRASH_PREFIX = ".deleted-"
"""A store is renamed with this prefix before it is deleted, so that a partial store is never found."""

Kind = Literal["intermediate", "unlisted", "remains", "closed", "last"]
HEADINGS: dict[Kind, str] = {
    "intermediate": "These stores will be deleted; they are made again if later work needs them:",
    "unlisted": "These results and stores ({total}) are no longer listed, and will be deleted:",
    "remains": "These remains of changes ({total}) will be deleted; undoing one then repeats its work:",
    "closed": "These orders ({total}) have left the configuration, and will go with all their records:",
    "last": "These last copies ({total}), whose raw data are gone or changed, will be deleted for good:",
}


@dataclass(frozen=True)
class IntermediateStore:
    """A folder or a file that `clean` considers; `kept` is the reason to keep it, if any."""

    path: Path
    kept: str | None = None
    kind: Kind = "intermediate"


class StoreCleaner:
    """Finds and deletes the intermediate stores of the run in a `folder`, or else its closed `orders`."""

    def __init__(self, config: Project, folder: Path, orders: bool = False) -> None:
        self._closes_orders = orders
        self.results = folder / layout.RESULTS
        self._judge = Judge(list_jobs(config, folder))
        self.config = config = with_decisions(config, self.results)
        self._finished = [item for item in config.restorations if self._is_finished(item)]
        self._delivered = still_delivered(config, self.results)

    def stores(self) -> list[IntermediateStore]:
        """Return all that may be deleted, and the reasons to keep some of it."""
        found = self._closed() if self._closes_orders else self._unneeded()
        return [replace(store, kept=self._protection(store.path) or store.kept) for store in found]

    def delete(self, paths: Sequence[Path]) -> list[str]:
        """Delete some `stores`, and the records of the datasets that then have none; return notices."""
        if not self._closes_orders:
            self._save_for_reports()
        # Check again, as files may have changed while the user was asked for confirmation.
        reasons = {store.path: store.kept for store in self.stores()}
        for path in paths:
            if reason := reasons.get(path, "it is gone"):
                raise StoreError(f"nothing was deleted, because of a change to {path}: {reason}", path)

        orders = ClosedOrders(self.config, self.results)
        notices = self._rebuild_folders(self._delivered.keys() & paths)
        others = [path for path in paths if path not in self._delivered]
        for path in progress(others, len(others), "deleting", "store"):
            remove(path.rename(path.with_name(f"{TRASH_PREFIX}{uuid.uuid4().hex}")))
        orders.forget()
        return notices

    def _protection(self, path: Path) -> str | None:
        """Return why the user's settings forbid deleting a path."""
        if path.resolve() in self._named_inputs:
            return "the configuration names it as raw data or as a mask"
        folder = layout.delivery_folder(self.results, self._delivered.get(path))
        is_protected = path in self._delivered and not os.access(folder, os.W_OK)
        return "its folder is write-protected" if is_protected else None

    def _unneeded(self) -> Iterator[IntermediateStore]:
        """Yield the intermediate stores, what is unlisted, and the remains of changes and of a cleaning."""
        reasons = dict(self._reasons_to_keep())
        remaking = StoreDependencies(self._judge.jobs)
        unlisted = []
        for path in self._existing_stores():
            if path.name.startswith(TRASH_PREFIX):
                yield IntermediateStore(path)
            elif path not in reasons:
                unlisted.append(path)
            elif obstacle := remaking.obstacle(path):
                yield IntermediateStore(path, f"{obstacle}, so it could not be made again")
            else:
                yield IntermediateStore(path, reasons[path] or _irreplaceable_content(path))
        yield from self._unlisted(unlisted)
        for path, reason in remains_of_changes(self._judge):
            yield IntermediateStore(path, reason, "remains")

    def _unlisted(self, stores: Sequence[Path]) -> Iterator[IntermediateStore]:
        """Yield the results and the exports that the configuration lacks, and some such `stores`."""
        unlisted = unlisted_results(self.config, self.results)
        origins: dict[Path, Path] = {}  # the store that records the raw files of each path
        for store in sorted(self.results.glob(layout.restored_store(Path(), "*", "*").as_posix())):
            own, delivered = ([store], self._delivered) if store in unlisted else ([], {})
            origins |= dict.fromkeys([*own, *unlisted_exports(store, self.config, delivered)], store)
        origins |= {store: store for store in stores}
        losses = {store: raw_data_loss(store, self.results) for store in set(origins.values())}

        for path, store in origins.items():
            loss = losses[store]
            reason = f"{loss}, so it could not be made again" if loss else _irreplaceable_content(path)
            if not reason and path != store and not is_export_of(path, store):
                reason = "it may be all that is left of earlier raw files"
            yield IntermediateStore(path, reason, "unlisted")

    def _closed(self) -> Iterator[IntermediateStore]:
        """Yield all data of the datasets that are no longer listed, even if their raw files are gone."""
        orders = ClosedOrders(self.config, self.results)
        for path in orders.data(self._delivered):
            reason = None if _is_record(path) else _irreplaceable_content(path)
            parts = path.relative_to(self.results).parts
            is_export = parts[0] in ("exported", "withdrawn") or parts[3:4] == ("exported",)
            if path.is_file() and not is_export and Manifest(path).kind in ("export", "result"):
                reason = "it was made by another command"
            is_store = path.name.endswith(".ome.zarr") and not is_export
            is_last = is_store and raw_data_loss(path, self.results)
            yield IntermediateStore(path, reason, "last" if is_last else "closed")

    def _save_for_reports(self) -> None:
        """Save the metadata, the excerpts and the overview images (portraits) of the stores.

        Writing a report saves them, but earlier versions did not, and a run may have written no report.
        """
        copy_store_metadata(self.config, self.results)
        lacking = [item for item in self._finished if not has_excerpt(self.config, item, self.results)]
        keep_excerpts(self.config, lacking, self.results)
        for name in stack_datasets(self.config.but(restorations=tuple(self._finished))):
            load_or_make_portrait(self.results, name)

    def _rebuild_folders(self, discarded: set[Path]) -> list[str]:
        """Build the folders of closed groups, and those that lose files, as a run would; return notices."""
        config = self.config
        if not (discarded or unlisted_results(config, self.results)):
            return []
        listed = {config.datasets[item.dataset].group or "" for item in config.exported_restorations}
        spared = listed - {self._delivered[file] for file in discarded}
        notices = list(column_notices(config, self.results)) if spared != listed else []
        lines, errors = hand_over(self._judge, spared=spared, discarded=discarded)
        return [*notices, *lines, *errors]

    def _existing_stores(self) -> list[Path]:
        acquired = layout.acquired_store(self.results, "*").parent
        registered = layout.registered_store(self.results, "*").parent
        patches = layout.patches(self.results, "*").parent
        pair_folders = [registered / name for name, dataset in self.config.datasets.items() if dataset.pairs]
        paths = []
        for folder in (acquired, registered, *pair_folders, patches):
            pattern = "[!.]*.zarr" if folder == patches else "[!.]*.ome.zarr"
            paths += sorted([*folder.glob(pattern), *folder.glob(f"{TRASH_PREFIX}*")])
        for folders in ("restored/*", "restored/*/*/exported", "withdrawn"):
            paths += sorted(self.results.glob(f"{folders}/{TRASH_PREFIX}*"))
            paths += sorted(self.results.glob(f"{folders}/*/{TRASH_PREFIX}*"))
        for folders in ("", "*/", "*/*/"):
            paths += sorted(layout.earlier_results(self.results).glob(f"{folders}{TRASH_PREFIX}*"))
        return paths

    def _reasons_to_keep(self) -> Iterator[tuple[Path, str | None]]:
        """Yield each store of the configuration, and why it is still needed, if it is."""
        waiting = self._unfinished_work()
        for name in self.config.datasets:
            reason = waiting.get(self.config.origin(name))
            for store in (name, f"{name}/input", f"{name}/truth"):
                yield layout.registered_store(self.results, store), reason
            yield layout.acquired_store(self.results, name), reason
        for name in self.config.models:
            reason = None if self._is_trained(name) else f"the model {name} is not finished"
            yield layout.patches(self.results, name), reason

    def _unfinished_work(self) -> dict[str, str]:
        """Return a reason to keep the stores of each raw dataset that unfinished work still needs.

        Work on a derived dataset counts for the raw dataset from which it is derived.
        """
        config = self.config
        waiting = {}
        for item in config.restorations:
            if item not in self._finished:
                names = (item.dataset, config.truth(item), item.second_scan)
                for name in (name for name in names if name):
                    waiting[config.origin(name)] = f"{item.title} is not finished"
        for name, model in config.models.items():
            if model.datasets and not self._is_trained(name):
                for dataset in model.datasets:
                    waiting[config.origin(dataset)] = f"the model {name} is not finished"
        return waiting

    def _is_finished(self, item: Restoration) -> bool:
        """Return whether a restoration, with its evaluation or check, exists and is up to date."""
        rules = ["pyramid", "evaluate"]
        if self.config.check or layout.check(self.results, item.dataset, item.label).exists():
            rules.append("check")
        return self._are_current(f"{rule}/{item.key}" for rule in rules)

    def _is_trained(self, model: str) -> bool:
        return self._are_current([f"train/{model}"])

    def _are_current(self, names: Iterable[str]) -> bool:
        return not self._judge.due(name for name in names if name in self._judge.jobs)

    @cached_property
    def _named_inputs(self) -> set[Path]:
        """The raw data and masks of the configuration, and all folders that contain them."""
        paths = []
        for name, dataset in self.config.datasets.items():
            if not dataset.derived:
                paths += self._judge.jobs.raw[name].paths
            masks = [mask for mask in (dataset.tissue_mask, dataset.damage_mask) if mask]
            paths += [Path(parse_source(mask).path) for mask in masks]
        return {named for path in map(Path.resolve, paths) for named in (path, *path.parents)}


def _is_record(path: Path) -> bool:
    """Return whether a file is one of those that the workflow writes beside a result, without a mark."""
    names = ("page.json", "exported.done", "kept_detail.npz", "plan.tissue.npz")
    is_saved_work = any(part.startswith(WORK_PREFIX) for part in path.parts)
    return path.name.startswith(".") or path.name in names or is_saved_work


def _irreplaceable_content(store: Path) -> str | None:
    """Return why a store holds more than the workflow could make again, if it does."""
    if store.is_symlink():
        return "it is a link"
    if not Manifest(store).is_ours and (store.is_file() or any(files_below(store))):
        return "it is not marked as made by emdiffuse"
    if is_damaged(store / "zarr.json"):
        return "its zarr.json, which may hold your attributes, is damaged"
    content = foreign_content(store)
    return content and f"it {content}"


def format_cleaning_plan(stores: Sequence[IntermediateStore]) -> str:
    """Return which stores are kept and why, and which will be deleted, with their sizes."""
    lines = [f"Keeping {store.path}: {store.kept}." for store in stores if store.kept]
    if left := [store.path for store in stores if store.kept and store.kind == "unlisted"]:
        size = _format_size(sum(_freed_bytes(left)))
        lines.append(f"Of these, {size} are no longer in the configuration, and can be deleted by hand.")
    unneeded = [store for store in stores if not store.kept]
    if not unneeded:
        return "\n".join([*lines, "There is nothing to delete."])
    sizes = dict(zip(unneeded, _freed_bytes([store.path for store in unneeded]), strict=True))
    for kind, heading in HEADINGS.items():
        part = {store.path: size for store, size in sizes.items() if store.kind == kind}
        if part:
            lines.append(heading.format(total=_format_size(sum(part.values()))))
        lines += [f"{_format_size(size):>8}  {path}" for path, size in part.items()]
    lines.append(
        f"This frees {_format_size(sum(sizes.values()))}. Raw data, models and listed results are kept."
    )
    return "\n".join(lines)


def _format_size(size: int) -> str:
    return str(tqdm.format_sizeof(size, "B"))


def _freed_bytes(stores: Sequence[Path]) -> list[int]:
    """Return the bytes that deleting each of the stores in turn frees.

    Stores may share files by hard links, and such a file is freed only when its last link is deleted.
    """
    deleted_links: Counter[int] = Counter()
    sizes = []
    for store in stores:
        size = 0
        for file in [store] if store.is_file() else files_below(store):
            status = file.lstat()
            deleted_links[status.st_ino] += 1
            if deleted_links[status.st_ino] == status.st_nlink:
                size += status.st_size
        sizes.append(size)
    return sizes
