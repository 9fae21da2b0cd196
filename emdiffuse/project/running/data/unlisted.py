"""The results and the datasets that the configuration no longer lists, such as those of a closed order."""

import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from glob import escape
from pathlib import Path

from emdiffuse.acquisition.unlike_images import SEPARATOR
from emdiffuse.config import Config, layout
from emdiffuse.project.jobs.findings import exported_files
from emdiffuse.project.jobs.receipts import receipt_file
from emdiffuse.project.running.data.raw_inputs import first_changed_source
from emdiffuse.project.running.folder import remove_from_logs
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.runtime.files.moving import remove
from emdiffuse.runtime.files.records import json_or_empty
from emdiffuse.stores.provenance import recorded_sources
from emdiffuse.writers.export_record import export_of
from emdiffuse.writers.export_stamps import MEASURED_LABEL, exported_result
from emdiffuse.writers.sent_folders import SentFolders

DATA_FOLDERS = ("acquired", "registered", "restored", "checks", "evaluation", "calibration", "slices")
"""The folders of the results that are named after datasets, and to which users may have added something."""
MODEL_RULES = ("patches", "train", "import_weights", "short_jobs")
"""The rules whose records are not named after datasets."""
PREFIX_PATTERN = re.compile(
    rf"^(\.|{layout.RESTORED_PREFIX}|{layout.MEASURED_PREFIX}|{layout.UNCERTAINTY_PREFIX})"
)
"""What may precede the name of a dataset in that of an export."""


def unlisted_results(config: Config, results: Path) -> list[Path]:
    """Return the stores of the results that are no longer listed."""
    listed = {layout.restored_store(results, item.dataset, item.label) for item in config.restorations}
    return sorted(set(results.glob(layout.restored_store(Path(), "*", "*").as_posix())) - listed)


def still_delivered(config: Config, results: Path) -> dict[Path, str]:
    """Return our files in the folders of the groups, except the listed exports, each with its group."""
    exports = filter(None, (export_of(config, results, item) for item in config.exported_restorations))
    wanted = {export.name_of(file) for export in exports for file in export.files}
    folders = SentFolders(results, {})
    return {
        layout.delivery_folder(results, group) / name: group
        for group in folders.groups
        for name in folders.removable(group)
        if name not in wanted
    }


def unlisted_exports(store: Path, config: Config, delivered: Collection[Path]) -> list[Path]:
    """Return the exports of a result and of its measured slices that are no longer to be handed over."""
    results = store.parents[3]
    dataset, label, _ = store.parts[-3:]
    candidates = [file for file in delivered if dataset in str(file)]
    for path in layout.withdrawn_folder(results).glob(f"*{escape(dataset)}*"):
        candidates += [path] if Manifest(path).is_ours else path.glob("*")  # a folder of separate images
    subjects = (store, layout.restored_store(results, dataset, MEASURED_LABEL))
    files = [file for file in candidates if exported_result(results, file) in subjects]

    items = (item for item in config.restorations_of(dataset) if item.label == label)
    if not any(export_of(config, results, item) for item in items):
        recorded = filter(Path.exists, exported_files(layout.export_marker(results, dataset, label)))
        files += [file for file in recorded if file.is_relative_to(store.parent)]  # unless 0.9.0 wrote it
    return sorted(files)


def raw_data_loss(store: Path, results: Path) -> str | None:
    """Return why the raw data of a store may be gone, which only its own metadata can still tell."""
    dataset = store.relative_to(results).parts[1].removesuffix(".ome.zarr")
    with suppress(EmdiffuseError, OSError):
        if sources := recorded_sources(store):
            file = first_changed_source(sources, layout.raw_receipt(results, dataset))
            return f"its raw file {file} is gone or changed" if file else None
    return "its raw data are unknown"


class ClosedOrders:
    """Finds what is left of the datasets that a configuration no longer lists: their `names`."""

    def __init__(self, config: Config, results: Path) -> None:
        self.results = results
        self._listed = {*config.datasets, *(entry.part_of or name for name, entry in config.datasets.items())}
        stored = {path.name for path in results.glob("restored/[!.]*/")}
        stored |= {path.name.removesuffix(".ome.zarr") for path in results.glob("acquired/[!.]*.ome.zarr")}
        self.names = {name for name in stored - config.datasets.keys() if "-earlier-" not in name}

    def data(self, delivered: Mapping[Path, str]) -> Iterator[Path]:
        """Yield their stores, exports, figures and tables, and whatever users have put among these."""
        for folder in DATA_FOLDERS:
            for path in self._named_after(self.names - self._listed, self.results / folder):
                yield from _outputs_in(path)
        for name in self.names & self._listed:  # a folder of images that has since been split
            yield from _outputs_in(self.results / "restored" / name)
        withdrawn = layout.withdrawn_folder(self.results)
        for path in sorted(withdrawn.glob("*")):
            yield from (file for file in _outputs_in(path) if self._has_export(file, withdrawn))
        for file, group in delivered.items():
            if self._has_export(file, layout.delivery_folder(self.results, group)):
                yield file
        yield from withdrawn.glob(f"{layout.INDEX_NAME}*.html")  # as 0.9.0 left them
        report = layout.report(self.results)
        shown = {entry["dataset"] for entry in json_or_empty(report.with_suffix(".json")).get("results", ())}
        if shown & self.names:
            yield from filter(Path.exists, map(report.with_suffix, (".html", ".csv", ".json")))

    def _has_export(self, file: Path, folder: Path) -> bool:
        """Return whether a file is theirs, which lies in the `folder` of a group or of the withdrawn ones."""
        name = file.relative_to(folder).parts[0]
        if self._is_named_after(_with_folders(self.names) - self._listed, name, PREFIX_PATTERN.sub("", name)):
            return True
        store = exported_result(self.results, file)  # a listed folder may have lost some of its images
        return store is not None and store.parts[-3] in self.names

    def forget(self) -> None:
        """Remove the records, the logs and the empty folders of those whose stores are all deleted."""
        deleted = {name for name in self.names if not self._has_stores(name)}
        for name in deleted:
            for record in self.results.glob(layout.plan(Path(), escape(name), "*").as_posix()):
                remove(record)
        # A folder of unlike images keeps its records, such as its group, as long as any of them is left.
        if names := _with_folders(deleted) - _with_folders(self.names - deleted) - self._listed:
            for record in self._records(names):
                remove(record)
            remove_from_logs(names, self.results.parent)
        for folder in (*DATA_FOLDERS, "withdrawn"):
            for path in self._named_after(_with_folders(deleted), self.results / folder):
                for directory, _, _ in path.walk(top_down=False) if not Manifest(path).is_ours else ():
                    with suppress(OSError):
                        directory.rmdir()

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
        paths = sorted(folder.glob("*"))
        return (path for path in paths if self._is_named_after(names, path.name, path.name.removeprefix(".")))

    def _is_named_after(self, names: Collection[str], *texts: str) -> bool:
        """Return whether the readings of a file's name begin with one of some names, and no longer one."""
        starts = (text[: end.start()] for text in texts for end in re.finditer(r"-|\.(?!\d)|$", text))
        known = (start for start in starts if start in self._listed or start in self.names or start in names)
        return max(known, key=len, default=None) in names


def _with_folders(names: Collection[str]) -> set[str]:
    """Return the names of some datasets, and of the folders of unlike images to which they belong."""
    return {*names, *(name.partition(SEPARATOR)[0] for name in names)}


def _outputs_in(path: Path) -> Iterator[Path]:
    """Yield the stores and the files at or below a path."""
    if path.is_dir(follow_symlinks=False) and not (Manifest(path).is_ours or path.suffix == ".zarr"):
        for entry in sorted(path.iterdir()):
            yield from _outputs_in(entry)
    else:
        yield path
