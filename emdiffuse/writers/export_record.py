"""The record of what a project has exported of a result.

Its file, the *marker*, has one line each for the hash of the result, the format, the path and the parts.
"""

from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from emdiffuse.config import Config, Restoration, layout
from emdiffuse.runtime.files.atomic import write_atomically

PAGE_MARK = "page-of:"
"""The start of the history of each page that is handed over."""


class Export(NamedTuple):
    """The files of an exported result.

    * path: the result, or the folder of its separate images.
    * parts: those images, or else the measured slices beside it, if there are any.
    """

    result_hash: str
    format: layout.ExportFormat
    path: Path
    parts: tuple[Path, ...] = ()

    @property
    def images(self) -> list[Path]:
        """The file of each separate image."""
        return [part for part in self.parts if part.parent == self.path]

    @property
    def measured(self) -> Path | None:
        """The measured slices."""
        return next((part for part in self.parts if part.parent != self.path), None)

    @property
    def files(self) -> list[Path]:
        """All images and volumes."""
        return self.images or [self.path, *self.parts]

    @property
    def contents(self) -> list[Path]:
        """These, with the page and the table."""
        return [*self.files, self.page, *filter(None, [self.table])]

    @property
    def page(self) -> Path:
        """The page on the result."""
        return self._with_extension(self.path, ".html")

    @property
    def table(self) -> Path | None:
        """The table of the measured slices."""
        return self._with_extension(self.measured, ".csv") if self.measured else None

    def _with_extension(self, path: Path, extension: str) -> Path:
        name = path.name if self.images else path.name.removesuffix(layout.EXPORT_EXTENSIONS[self.format])
        return path.with_name(name + extension)

    def in_folder(self, folder: Path) -> Export:
        """Return the same files in another folder."""
        parts = (part.relative_to(part.parents[int(part.parent == self.path)]) for part in self.parts)
        return self._replace(path=folder / self.path.name, parts=tuple(folder / part for part in parts))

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
    for folder in (layout.delivery_folder, layout.withdrawn_folder):
        _, found, rest = line.partition(f"{folder(layout.RESULTS).as_posix()}/")
        if found and marker.parts[-5:-4] == layout.RESULTS.parts:  # results/restored/DATASET/LABEL/MARKER
            return folder(marker.parents[3]) / rest
    return Path(line)


def planned_export(config: Config, results: Path, item: Restoration) -> Export:
    """Return what the key `export` asks for, of which only the job can tell the parts."""
    assert config.export is not None
    group = config.datasets[item.dataset].group
    return Export("", config.export, layout.exported_path(results, item.file_name, config.export, group))


def export_of(config: Config, results: Path, item: Restoration) -> Export:
    """Return the files of a restoration in the folder of its group: the recorded ones, or the planned one."""
    planned = planned_export(config, results, item)
    recorded = read_export(layout.export_marker(results, item.dataset, item.label))
    return (
        recorded.in_folder(planned.path.parent) if recorded and recorded.format == config.export else planned
    )
