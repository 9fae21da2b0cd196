"""Free the disk space of a project's intermediate stores, for `emdiffuse clean`.

Converted volumes, registered volumes and training patches can be recomputed from the raw data. Such a store
(a Zarr folder) is deleted only if it can be made again, if all results that need it are finished, and if
users have added nothing to it. The results that the configuration no longer lists are deleted under the same
conditions, with their exports. The `remains` of changes go once no unfinished work needs them.
"""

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
from emdiffuse.project.running.data.raw_inputs import RawInput
from emdiffuse.project.running.data.remains import remains_of_changes
from emdiffuse.project.running.data.remaking import store_dependencies
from emdiffuse.project.running.data.unlisted import (
    ClosedOrders,
    raw_data_loss,
    shows_other_data,
    spared_groups,
    still_delivered,
    unlisted_exports,
    unlisted_results,
)
from emdiffuse.restoration.plans.plan import WORK_PREFIX
from emdiffuse.runtime.errors import OutputError, StoreError
from emdiffuse.runtime.files import hdf5_additions
from emdiffuse.runtime.files.additions import NO_GRID, added_attributes
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.runtime.files.moving import remove
from emdiffuse.runtime.files.records import is_damaged
from emdiffuse.runtime.files.replacing import require_replaceable
from emdiffuse.runtime.paths import files_below
from emdiffuse.runtime.progress import progress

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
    """Finds and deletes the intermediate stores of the run in a `folder`.

    A dry run withdraws no exports, and so finds them in the folders of the groups.
    """

    def __init__(self, config: Project, folder: Path, is_dry_run: bool = False) -> None:
        self.folder = folder
        self._is_dry_run = is_dry_run
        self.results = folder / layout.RESULTS
        self._judge = Judge(list_jobs(config, folder))
        self.config = config = with_decisions(config, self.results)
        self._finished = [item for item in config.restorations if self._is_finished(item)]

    def stores(self) -> list[IntermediateStore]:
        """Return all intermediate stores and unlisted results, and the remains of an interrupted cleaning."""
        reasons = dict(self._reasons_to_keep())
        named = self._named_inputs
        remaking = store_dependencies(self.config, self.folder)
        stores = []
        for path in self._existing_stores():
            if path.name.startswith(TRASH_PREFIX):
                reason = None
            elif path not in reasons:
                continue
            elif path.resolve() in named:
                reason = "the configuration names it as raw data or as a mask"
            elif obstacle := remaking.obstacle(path):
                reason = f"{obstacle}, so it could not be made again"
            else:
                reason = reasons[path] or _irreplaceable_content(path)
            stores.append(IntermediateStore(path, reason))
        remains = (IntermediateStore(path, reason, "remains") for path, reason in self._remains.items())
        return [*stores, *self._unlisted(), *remains]

    @cached_property
    def _remains(self) -> dict[Path, str | None]:
        return dict(remains_of_changes(self._judge))

    @cached_property
    def _delivered(self) -> dict[Path, Path]:
        is_due = self._is_dry_run and unlisted_results(self.config, self.results)
        return still_delivered(self.config, self.results) if is_due else {}

    @cached_property
    def _named_inputs(self) -> set[Path]:
        return set(self._configured_inputs())

    def _unlisted(self) -> Iterator[IntermediateStore]:
        """Yield the stores and the exports that belong to no entry of the configuration."""
        listed = dict(self._reasons_to_keep())
        stores = [path for path in self._existing_stores() if path not in listed]
        unlisted = unlisted_results(self.config, self.results)
        origins: dict[Path, Path] = {}  # the store that records the raw files of each path
        for store in sorted(self.results.glob(layout.restored_store(Path(), "*", "*").as_posix())):
            own = [store] if store in unlisted else []
            origins |= dict.fromkeys([*own, *unlisted_exports(store, self.config, self._delivered)], store)
        origins |= {store: store for store in stores if not store.name.startswith(TRASH_PREFIX)}
        losses = {store: raw_data_loss(store, self.results) for store in set(origins.values())}

        for path, store in origins.items():
            reason: str | None
            if path.resolve() in self._named_inputs:
                reason = "the configuration names it as raw data or as a mask"
            elif loss := losses[store]:
                reason = f"{loss}, so it could not be made again"
            else:
                reason = _irreplaceable_content(path)
            if not reason and path != store and shows_other_data(path, store):
                reason = "it may be all that is left of earlier raw files"
            yield IntermediateStore(path, reason, "unlisted")

    def delete(self, stores: Sequence[Path]) -> None:
        """Delete stores, after saving what later reports and runs need of them."""
        copy_store_metadata(self.config, self.results)
        # A report needs excerpts and overview images (portraits) of the stores. Writing a report saves
        # them, but earlier versions did not, and a run may have written no report.
        without_excerpt = [
            item for item in self._finished if not has_excerpt(self.config, item, self.results)
        ]
        keep_excerpts(self.config, without_excerpt, self.results)
        for name in stack_datasets(self.config.but(restorations=tuple(self._finished))):
            load_or_make_portrait(self.results, name)

        # Check again, as files may have changed while the user was asked for confirmation.
        remaking = store_dependencies(self.config, self.folder)
        unlisted = {store.path: store.kept for store in self._unlisted()}
        for store in stores:
            if reason := unlisted.get(store):
                raise StoreError(f"nothing was deleted, because of a change to {store}: {reason}", store)
            if not (store in unlisted or store in self._remains or store.name.startswith(TRASH_PREFIX)):
                _require_deletable(store, remaking)
        self._remove(stores)

    def withdraw_exports(self) -> list[str]:
        """Build those folders afresh that hold unlisted results, as a run would; return lines on that."""
        if self._is_dry_run or not unlisted_results(self.config, self.results):
            return []
        is_spared = spared_groups(self.config, self.results)
        notices = [] if all(is_spared.values()) else list(column_notices(self.config, self.results))
        lines, errors = hand_over(self._judge, spared={group for group in is_spared if is_spared[group]})
        return [*notices, *lines, *errors]

    def closed_orders(self) -> list[IntermediateStore]:
        """Return all data of the datasets that are no longer listed, even if their raw files are gone."""
        orders = ClosedOrders(self.config, self.results)
        stores = []
        for path in (*orders.data(), *orders.among(self._delivered)):
            is_store = path.is_dir() and path.parent.name != "exported" and "withdrawn" not in path.parts
            is_store &= path not in self._delivered
            is_last = is_store and path.name.endswith(".ome.zarr") and raw_data_loss(path, self.results)
            reason = None if _is_record(path) else _irreplaceable_content(path)
            is_export = {"exported", "withdrawn"} & set(path.relative_to(self.results).parts)
            if path.is_file() and not is_export and Manifest(path).kind in ("export", "result"):
                reason = "it was made by another command"
            if path.resolve() in self._named_inputs:
                reason = "the configuration names it as raw data or as a mask"
            stores.append(IntermediateStore(path, reason, "last" if is_last else "closed"))
        return stores

    def close_orders(self, paths: Sequence[Path]) -> None:
        """Delete some of the `closed_orders`, unless they have changed while the user was asked."""
        deletable = {store.path for store in self.closed_orders() if not store.kept}
        self._remove([path for path in paths if path in deletable])

    def _remove(self, paths: Sequence[Path]) -> None:
        """Delete some paths, and the records of the datasets that then have no store, to free their names."""
        orders = ClosedOrders(self.config, self.results)
        for path in progress(paths, len(paths), "deleting", "store"):
            remove(path.rename(path.with_name(f"{TRASH_PREFIX}{uuid.uuid4().hex}")))
        orders.forget()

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

    def _configured_inputs(self) -> Iterator[Path]:
        """Yield the raw data and masks of the configuration, and all folders that contain them."""
        paths = []
        for name, dataset in self.config.datasets.items():
            if not dataset.derived:
                paths += RawInput.of(self.config, self.folder, name).paths
            masks = [mask for mask in (dataset.tissue_mask, dataset.damage_mask) if mask]
            paths += [Path(parse_source(mask).path) for mask in masks]
        for path in paths:
            resolved = path.resolve()
            yield resolved
            yield from resolved.parents


def _require_deletable(store: Path, remaking: StoreDependencies) -> None:
    try:
        # The store is only deleted, so there is no new voxel grid on which a user's additions could be kept.
        deletion = replace(remaking.future_replacement(store), grid=NO_GRID)
        require_replaceable(store, deletion)
    except (StoreError, OutputError) as error:
        raise StoreError(f"nothing was deleted, because of a change meanwhile: {error}", store) from None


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
    if Manifest(store).first_changed_file():
        return "it was changed after emdiffuse wrote it"
    if store.is_file():
        has_additions = hdf5_additions.is_hdf5(store) and hdf5_additions.find_additions(store)
        return "it holds data that emdiffuse did not write" if has_additions else None
    if added := Manifest(store).additions:
        return f"emdiffuse did not write {added[0].relative_to(store)}"
    if is_damaged(store / "zarr.json"):
        return "its zarr.json, which may hold your attributes, is damaged"
    if attribute := next(iter(added_attributes(store)), None):
        return f"emdiffuse did not write its attribute '{attribute}'"
    return None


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
