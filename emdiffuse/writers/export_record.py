"""The record of what a project has exported of a result.

Its file, the *marker*, has one line each for the hash of the result, the format, the path and the parts.
These lie in a folder beside the marker, from which `project.delivery` hands them over.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from emdiffuse.config import Config, Restoration, layout
from emdiffuse.runtime.files.atomic import write_atomically
from emdiffuse.runtime.files.copies import link_into_place
from emdiffuse.runtime.files.manifest import Manifest, describe_loss
from emdiffuse.runtime.files.replacing import foreign_content

PAGE_MARK = "page-of:"
"""The start of the history of each page that is handed over."""
UNKNOWN_RECIPIENT = "an earlier order"
"""Stands for the group of an export that 0.9.0 has withdrawn, which it did not record."""


class ExportedImage(NamedTuple):
    """The files of one of several separate images."""

    name: str
    restored: Path
    measured: Path | None
    uncertainty: Path | None


class Export(NamedTuple):
    """The files of an exported result.

    * path: the result, or the folder of its separate images.
    * parts: the files in that folder, or else the measured slices and the uncertainty beside the result.
    """

    result_hash: str
    format: layout.ExportFormat
    path: Path
    parts: tuple[Path, ...] = ()

    @property
    def is_folder_of_images(self) -> bool:
        """Whether each image has a file of its own."""
        return any(part.parent == self.path for part in self.parts)

    @property
    def images(self) -> list[ExportedImage]:
        """The separate images. Version 0.9.0 exported only their results, without a prefix."""
        parts = {part.name: part for part in self.parts if part.parent == self.path}
        images = []
        for name, file in parts.items():
            if not name.startswith((layout.MEASURED_PREFIX, layout.UNCERTAINTY_PREFIX)):
                name = name.removeprefix(layout.RESTORED_PREFIX)
                others = (
                    parts.get(layout.MEASURED_PREFIX + name),
                    parts.get(layout.UNCERTAINTY_PREFIX + name),
                )
                images.append(ExportedImage(self._without_extension(name), file, *others))
        return images

    @property
    def measured(self) -> Path | None:
        """The measured slices, or the original of a single image."""
        return self._part_beside(layout.MEASURED_PREFIX)

    @property
    def uncertainty(self) -> Path | None:
        """The predicted error of each voxel."""
        return self._part_beside(layout.UNCERTAINTY_PREFIX)

    def _part_beside(self, prefix: str) -> Path | None:
        beside = (part for part in self.parts if part.parent != self.path)
        return next((part for part in beside if part.name.startswith(prefix)), None)

    @property
    def files(self) -> list[Path]:
        """All images and volumes."""
        return list(self.parts) if self.is_folder_of_images else [self.path, *self.parts]

    @property
    def page_name(self) -> str:
        """The name of the page on the result."""
        name = self.path.name if self.is_folder_of_images else self._without_extension(self.path.name)
        dataset = self.path.parent.parent.parent.name
        if dataset and name.startswith(layout.RESTORED_PREFIX + dataset):
            name = name.removeprefix(layout.RESTORED_PREFIX)
        return f"{name}.html"

    def _without_extension(self, name: str) -> str:
        return name.removesuffix(layout.EXPORT_EXTENSIONS[self.format])

    def name_of(self, file: Path) -> Path:
        """Return the path that one of its files has within the folder of a group."""
        return Path(file.parent.name, file.name) if file.parent == self.path else Path(file.name)

    def absent_from(self, folder: Path) -> list[Path]:
        """Return those of its files that the folder of a group lacks."""
        return [file for file in self.files if not (folder / self.name_of(file)).exists()]

    def loss(self) -> str | None:
        """Return what its files and folders have lost."""
        for out in self.files:
            manifest = Manifest(out)
            if lost := manifest.missing() if out.is_file() or manifest.is_ours else out:
                return describe_loss(lost)
        return None

    def write(self, marker: Path) -> None:
        """Save the record."""
        lines = (self.result_hash, self.format, self.path, *self.parts)
        write_atomically(marker, "".join(f"{line}\n" for line in lines))


def read_export(marker: Path) -> Export | None:
    """Return the record in a marker, unless that is missing or damaged."""
    with suppress(OSError, ValueError):
        result_hash, format, *lines = marker.read_text(encoding="utf-8").splitlines()
        path, *parts = (_seen_from(marker, line) for line in lines)
        if format in layout.EXPORT_EXTENSIONS:
            return Export(result_hash, format, path, tuple(parts))
    return None


def _seen_from(marker: Path, line: str) -> Path:
    """Return a recorded path within the marker's own results, as the project may have moved."""
    if marker.parts[-5:-4] != layout.RESULTS.parts:  # results/restored/DATASET/LABEL/MARKER
        return Path(line)
    own = layout.export_folder(Path(), *marker.parts[-3:-1])
    for folder in (own, layout.delivery_folder(Path()), layout.withdrawn_folder(Path())):
        _, found, rest = line.partition(f"{(layout.RESULTS / folder).as_posix()}/")
        if found:
            return marker.parents[3] / folder / rest
    return Path(line)


def migrate_export(marker: Path) -> None:
    """Link an export of 0.9.0 or earlier, which lay only where it was handed over, into its own folder."""
    export = read_export(marker)
    folder = marker.with_suffix("")
    if export is None or export.path.parent == folder:
        return
    _keep_recipient(marker, export.path.parent)
    for file in filter(Path.exists, export.files):
        link_into_place(file, folder / export.name_of(file))
    written = marker.stat()
    parts = tuple(folder / export.name_of(part) for part in export.parts)
    export._replace(path=folder / export.path.name, parts=parts).write(marker)
    os.utime(marker, ns=(written.st_atime_ns, written.st_mtime_ns))  # users' rules may depend on it


def _keep_recipient(marker: Path, folder: Path) -> None:
    """Record the group of a dataset, which 0.9.0 stored only as the `folder` of its export."""
    is_withdrawn = folder.match(layout.withdrawn_folder(layout.RESULTS).as_posix())
    if is_withdrawn or folder.match(layout.delivery_folder(layout.RESULTS, "*").as_posix()):
        file = layout.recipient(marker.parents[3], marker.parts[-3])
        if not file.exists():
            write_atomically(file, UNKNOWN_RECIPIENT if is_withdrawn else folder.name)


def spoilt_export(marker: Path, destination: Path) -> str | None:
    """Return what an export has lost, or that it was edited through a hard link before it got somewhere."""
    export = read_export(marker)
    if export is None:
        return None
    edited = (file for file in export.absent_from(destination) if foreign_content(file))
    return export.loss() or next((f"{file} was edited" for file in edited), None)


def planned_path(config: Config, results: Path, item: Restoration) -> Path:
    """Return where the job of an export writes. Only the job can tell whether that is a folder of images."""
    format = config.export_format(item.dataset)
    assert format is not None
    name = item.but(dataset=config.datasets[item.dataset].part_of or item.dataset).file_name
    return layout.export_folder(results, item.dataset, item.label) / (name + layout.EXPORT_EXTENSIONS[format])


def export_of(config: Config, results: Path, item: Restoration) -> Export | None:
    """Return the finished export of a restoration, if it has the format that the configuration asks for."""
    export = read_export(layout.export_marker(results, item.dataset, item.label))
    return export if export and export.format == config.export_format(item.dataset) else None
