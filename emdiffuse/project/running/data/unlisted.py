"""The results and the datasets that the configuration no longer lists, such as a past order."""

from contextlib import suppress
from glob import escape
from pathlib import Path

from emdiffuse.config import Config, layout
from emdiffuse.project.export_stamps import MEASURED_LABEL, exported_result
from emdiffuse.project.jobs.receipts import receipt_file
from emdiffuse.project.running.data.raw_inputs import first_changed_source
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.runtime.files.moving import remove
from emdiffuse.stores.provenance import recorded_sources
from emdiffuse.writers.export_record import read_export
from emdiffuse.writers.stamps import is_made_from_content


def unlisted_results(config: Config, results: Path) -> list[Path]:
    """Return the stores of the results that are no longer listed."""
    listed = {layout.restored_store(results, item.dataset, item.label) for item in config.restorations}
    return sorted(set(results.glob(layout.restored_store(Path(), "*", "*").as_posix())) - listed)


def unlisted_exports(store: Path, config: Config) -> list[Path]:
    """Return the exports of a result and of its measured slices that are no longer to be handed over."""
    results = store.parents[3]
    dataset, label, _ = store.parts[-3:]
    listed = [item.label for item in config.restorations_of(dataset)]
    files = set()
    if label not in listed and (export := read_export(layout.export_marker(results, dataset, label))):
        files = set(export.files) - {export.measured if listed else None}

    subjects = (store, layout.restored_store(results, dataset, MEASURED_LABEL))
    for path in layout.withdrawn_folder(results).glob(f"*{escape(dataset)}*"):
        candidates = [path] if Manifest(path).is_ours else path.glob("*")  # a folder of separate images
        files |= {file for file in candidates if exported_result(results, file) in subjects}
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


def forget_dataset(results: Path, dataset: str) -> None:
    """Remove the records of a dataset whose stores are all deleted, so that a new one can have its name."""
    stores = [layout.acquired_store(results, dataset), layout.registered_store(results, dataset)]
    restored = layout.restored_store(results, dataset, "*").parents[1]
    if any(store.exists() for store in stores) or any(restored.glob("*/*.zarr")):
        return
    records = [layout.metadata_copy(results, store) for store in stores]
    records += [layout.portrait(results, dataset), layout.excerpt(results, dataset, "*").parent]
    records += [receipt_file(results, f"{rule}/{dataset}") for rule in ("acquire", "register")]
    records += [
        layout.raw_receipt(results, dataset),
        *results.glob(layout.plan(Path(), escape(dataset), "*").as_posix()),
    ]
    for record in records:
        remove(record)
