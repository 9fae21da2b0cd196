"""The results and the datasets that the configuration no longer lists, such as those of a closed order."""

import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from glob import escape
from pathlib import Path

from emdiffuse.config import Config, layout
from emdiffuse.project.jobs.receipts import receipt_file
from emdiffuse.project.running.data.raw_inputs import first_changed_source
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.runtime.files.moving import remove
from emdiffuse.runtime.files.records import json_or_empty
from emdiffuse.stores.provenance import recorded_sources
from emdiffuse.writers.export_record import export_of, read_export
from emdiffuse.writers.export_stamps import MEASURED_LABEL, exported_result
from emdiffuse.writers.sent_folders import SentFolders
from emdiffuse.writers.stamps import is_made_from_content

DATA_FOLDERS = (
    "acquired",
    "registered",
    "restored",
    "withdrawn",
    "checks",
    "evaluation",
    "calibration",
    "slices",
)
"""The folders of the results that are named after datasets, and to which users may have added something."""
MODEL_RULES = ("patches", "train", "import_weights", "short_jobs")
"""The rules whose records are not named after datasets."""
PREFIX_PATTERN = re.compile(
    rf"^(\.|{layout.RESTORED_PREFIX}|{layout.MEASURED_PREFIX}|{layout.UNCERTAINTY_PREFIX})"
)
"""What may precede the name of a dataset in that of a file."""


def unlisted_results(config: Config, results: Path) -> list[Path]:
    """Return the stores of the results that are no longer listed."""
    listed = {layout.restored_store(results, item.dataset, item.label) for item in config.restorations}
    return sorted(set(results.glob(layout.restored_store(Path(), "*", "*").as_posix())) - listed)


def spared_groups(config: Config, results: Path) -> dict[str, bool]:
    """Return for each listed group whether its folder is free of unlisted results."""
    unlisted = unlisted_results(config, results)
    groups = {config.datasets[item.dataset].group or "" for item in config.exported_restorations}
    return {group: not _holds_unlisted_exports(group, unlisted) for group in groups}


def still_delivered(config: Config, results: Path) -> dict[Path, Path]:
    """Return the files that a cleaning may withdraw first, each with its path within its group's folder."""
    exports = filter(None, (export_of(config, results, item) for item in config.exported_restorations))
    wanted = {export.name_of(file) for export in exports for file in export.files}
    is_spared = spared_groups(config, results)
    folders = SentFolders(results, {})
    return {
        layout.delivery_folder(results, group) / name: name
        for group in folders.groups
        if not is_spared.get(group)
        for name in folders.removable(group)
        if name not in wanted
    }


def _holds_unlisted_exports(group: str, unlisted: Collection[Path]) -> bool:
    """Return whether the folder of a group has any file of some `unlisted_results`."""
    for store in unlisted:
        results = store.parents[3]
        export = read_export(layout.export_marker(results, *store.parts[-3:-1]))
        if export and export.absent_from(layout.delivery_folder(results, group)) != export.files:
            return True
    return False


def unlisted_exports(store: Path, config: Config, leaving: Collection[Path] = ()) -> list[Path]:
    """Return the exports of a result and of its measured slices that are no longer to be handed over.

    The `leaving` files count as withdrawn already.
    """
    results = store.parents[3]
    dataset, label, _ = store.parts[-3:]
    items = (item for item in config.restorations_of(dataset) if item.label == label)
    is_wanted = any(export_of(config, results, item) for item in items)
    export = None if is_wanted else read_export(layout.export_marker(results, dataset, label))
    files = set(export.files if export else ())

    subjects = (store, layout.restored_store(results, dataset, MEASURED_LABEL))
    for path in layout.withdrawn_folder(results).glob(f"*{escape(dataset)}*"):
        candidates = [path] if Manifest(path).is_ours else path.glob("*")  # a folder of separate images
        files |= {file for file in candidates if exported_result(results, file) in subjects}
    files |= {file for file in leaving if dataset in str(file) and exported_result(results, file) in subjects}
    return sorted(file for file in files if file.exists())


def raw_data_loss(store: Path, results: Path) -> str | None:
    """Return why the raw data of a store may be gone, which only its own metadata can still tell."""
    dataset = store.relative_to(results).parts[1].removesuffix(".ome.zarr")
    with suppress(EmdiffuseError, OSError):
        if sources := recorded_sources(store):
            file = first_changed_source(sources, layout.raw_receipt(results, dataset))
            return f"its raw file {file} is gone or changed" if file else None
    return "its raw data are unknown"


def shows_other_data(export: Path, store: Path) -> bool:
    """Return whether an export may come from other raw files than a result, such as an earlier scan."""
    checksums = [source.sha256 for source in recorded_sources(store)]
    return not is_made_from_content(Manifest(export).history, checksums)


class ClosedOrders:
    """Finds what is left of the datasets that a configuration no longer lists: their `names`."""

    def __init__(self, config: Config, results: Path) -> None:
        self.results = results
        self._listed = {
            *config.datasets,
            *filter(None, (entry.part_of for entry in config.datasets.values())),
        }
        stored = {path.name for path in results.glob("restored/[!.]*/")}
        stored |= {path.name.removesuffix(".ome.zarr") for path in results.glob("acquired/[!.]*.ome.zarr")}
        self.names = {name for name in stored - config.datasets.keys() if "-earlier-" not in name}

    def data(self) -> Iterator[Path]:
        """Yield their stores, exports, figures and tables, and whatever users have put among these."""
        folders = {name.partition("#")[0] for name in self.names}  # of unlike images
        for folder in DATA_FOLDERS:
            names = (
                self.names | (folders - self._listed) if folder == "withdrawn" else self.names - self._listed
            )
            for path in self._named_after(names, self.results / folder):
                yield from _outputs_in(path)
        for name in self.names & self._listed:  # a folder of images that has since been split
            yield from _outputs_in(self.results / "restored" / name)
        for folder in (folders & self._listed) - self.names:  # it has lost some of its images
            for path in self._named_after([folder], layout.withdrawn_folder(self.results)):
                yield from filter(self._is_closed_export, _outputs_in(path))
        yield from self.results.glob(f"withdrawn/{layout.INDEX_NAME}*.html")  # as 0.9.0 left them
        report = layout.report(self.results)
        shown = {entry["dataset"] for entry in json_or_empty(report.with_suffix(".json")).get("results", ())}
        if shown & self.names:
            yield from filter(Path.exists, map(report.with_suffix, (".html", ".csv", ".json")))

    def among(self, delivered: Mapping[Path, Path]) -> Iterator[Path]:
        """Yield those of the `still_delivered` files that count as their data once they are withdrawn."""
        names = {*self.names, *(name.partition("#")[0] for name in self.names)} - self._listed
        for file, name in delivered.items():
            withdrawn = layout.withdrawn_folder(self.results) / name.parts[0]
            if self._is_named_after(names, withdrawn) or self._is_closed_export(file):
                yield file

    def forget(self) -> None:
        """Remove the records, the logs and the empty folders of those whose stores are all deleted."""
        names = {name for name in self.names if not self._has_stores(name)}
        for name in names:
            for record in self.results.glob(layout.plan(Path(), escape(name), "*").as_posix()):
                remove(record)
        for folder in {name.partition("#")[0] for name in names} - self._listed:
            remove(layout.listed_images(self.results, folder))
            remove(layout.recipient(self.results, folder))
        for record in self._records(names - self._listed):
            remove(record)
        for folder in DATA_FOLDERS:
            for path in self._named_after(
                names | {name.partition("#")[0] for name in names}, self.results / folder
            ):
                for directory, _, _ in path.walk(top_down=False) if not Manifest(path).is_ours else ():
                    with suppress(OSError):
                        directory.rmdir()

    def _is_closed_export(self, path: Path) -> bool:
        store = exported_result(self.results, path)
        return store is not None and store.parts[-3] in self.names

    def _has_stores(self, name: str) -> bool:
        stores = (layout.acquired_store(self.results, name), layout.registered_store(self.results, name))
        return any(map(Path.exists, stores)) or any((self.results / "restored" / name).glob("*/*.zarr"))

    def _records(self, names: Collection[str]) -> Iterator[Path]:
        results = self.results
        parents = (results / "excerpts", layout.receipts(results), layout.benchmarks(results))
        for parent in (*parents, layout.earlier_results(results), results.parent / "logs"):
            for folder in parent.glob("*/"):
                yield from self._named_after(names, folder) if folder.name not in MODEL_RULES else ()
        yield from self._named_after(names, layout.raw_receipt(results, "*").parent)
        receipt = receipt_file(results, "report")
        if any(f"register/{name}" in json_or_empty(receipt).get("inputs", ()) for name in names):
            yield from (receipt, layout.earlier_results(results) / "report")

    def _named_after(self, names: Collection[str], folder: Path) -> Iterator[Path]:
        return (path for path in sorted(folder.glob("*")) if self._is_named_after(names, path))

    def _is_named_after(self, names: Collection[str], path: Path) -> bool:
        """Return whether the name of a path begins with one of some names, and with no longer one."""
        name = PREFIX_PATTERN.sub("", path.name)
        texts = (path.name, name) if path.parent.name == "withdrawn" or path.name[0] == "." else (path.name,)
        starts = (text[: end.start()] for text in texts for end in re.finditer(r"-|\.(?!\d)|$", text))
        known = (start for start in starts if start in self._listed or start in self.names or start in names)
        return max(known, key=len, default=None) in names


def _outputs_in(path: Path) -> Iterator[Path]:
    """Yield the stores and the files at or below a path."""
    if path.is_dir(follow_symlinks=False) and not (Manifest(path).is_ours or path.suffix == ".zarr"):
        for entry in sorted(path.iterdir()):
            yield from _outputs_in(entry)
    else:
        yield path
