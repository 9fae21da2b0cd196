"""Recognise the exports of a project by their stamps, also if every other record of them is lost.

A *stamp* is a text in the metadata of an export that identifies the result and the raw files behind it.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from glob import escape
from pathlib import Path

from emdiffuse.config import layout
from emdiffuse.config.restorations import DEFAULT_LABEL
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.stores.provenance import digest, recorded_sources
from emdiffuse.writers.stamps import Stamp, is_made_from_content, parse_stamp, quick_checksums

MEASURED_LABEL = ".measured"
"""Stands for the label of a restoration in the stamp of measured slices; no name begins with a dot."""


def export_stamp(
    restored: Path, raw_files: Sequence[Path], checksums: Mapping[Path, str] | None = None
) -> Stamp:
    """Return the stamp of the export of a result, which stays the same if the project moves."""
    kinds = [(file.parent, file.suffix) for file in raw_files]
    # The slices have the folder and suffix of the first file; this leaves out a mask.
    slices = [file for file, kind in zip(raw_files, kinds, strict=True) if kind == kinds[0]]
    path_in_project = restored.parts[-3:]  # dataset, label and name of the store
    stamp = Stamp("export", digest(path_in_project)[:12]).with_files(slices)
    if checksums:
        return stamp.with_content([checksums[file] for file in slices])
    return stamp._replace(checksums=lambda: quick_checksums(slices))


def exported_result(results: Path, file: Path) -> Path | None:
    """Return the store that a project has exported to a file or folder; None for anything else."""
    path_digest = parse_stamp(Manifest(file).history).path_digest
    names = (re.sub(r"-earlier-\d+", "", name) for name in (file.name, file.parent.name))
    stems = {name.removesuffix(ending) for name in names for ending in layout.EXPORT_EXTENSIONS.values()}
    stems |= {stem.removeprefix(layout.RESTORED_PREFIX) for stem in stems}
    readings = [reading for stem in stems for reading in _readings(results, stem)]
    # Each image of a folder may be a dataset of its own, FOLDER#IMAGE. Its name follows a prefix.
    readings += [(f"{name}#{stem.partition('-')[2]}", label) for name, label in readings for stem in stems]
    stores = (layout.restored_store(results, *parts) for parts in readings)
    return next((store for store in stores if export_stamp(store, []).path_digest == path_digest), None)


def is_export_of(export: Path, store: Path) -> bool:
    """Return whether an export comes from the raw files that a store records, and not from another scan."""
    checksums = [source.sha256 for source in recorded_sources(store)]
    return is_made_from_content(Manifest(export).history, checksums)


def _readings(results: Path, name: str) -> Iterator[tuple[str, str]]:
    """Yield each dataset and label that the name of an export may stand for."""
    name = name.removeprefix(layout.UNCERTAINTY_PREFIX)
    yield name, DEFAULT_LABEL
    yield name.removeprefix(layout.measured_name("")), MEASURED_LABEL
    for hyphen in re.finditer("-", name):
        dataset, label = name[: hyphen.start()], name[hyphen.end() :]
        yield dataset, label
        if layout.PRETRAINED_LABEL in label:  # it usually stands for the name of a trained model
            stores = results.glob(layout.restored_store(Path(), escape(dataset), "*").as_posix())
            models = results.parent.glob(layout.model(Path(), "*").as_posix())
            yield from ((dataset, path.parent.name) for path in (*stores, *models))


def existing_exports(results: Path, dataset: str) -> dict[Path, Path]:
    """Return the exports of a dataset in any format and group, each with the path of its result."""
    folders = [layout.delivery_folder(Path(), group) for group in ("", "*")]
    folders.append(layout.export_folder(Path(), escape(dataset), "*"))
    names = [f"{prefix}{escape(dataset)}*" for prefix in ("", layout.RESTORED_PREFIX)]
    patterns = [(folder / name).as_posix() for folder in folders for name in names]
    files = [file for pattern in patterns for file in results.glob(pattern)]
    stores = {file: exported_result(results, file) for file in files if "-earlier-" not in file.name}
    return {file: store for file, store in stores.items() if store and store.parents[1].name == dataset}
