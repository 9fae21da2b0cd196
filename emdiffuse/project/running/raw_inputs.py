"""The raw data of a dataset, which may be present, archived, or the output of a user's rule."""

from __future__ import annotations

from contextlib import suppress
from math import prod
from pathlib import Path

from emdiffuse.acquisition.provenance import conversion_link
from emdiffuse.config import Config, layout
from emdiffuse.config.sources import MARKS, is_pattern, parse_source, source_files
from emdiffuse.project.running.raw_files import RawFiles
from emdiffuse.runtime.errors import DataError, EmdiffuseError
from emdiffuse.stores.provenance import read_link, read_record

MAX_TRIED_VOXELS = 2**23
"""Larger raw data are only opened, and not read, to find out whether they can be converted."""
RULE_OUTPUT = ".snakemake_timestamp"
"""The file that Snakemake puts into the ``directory()`` that a rule has made."""


class RawInput:
    """The raw data of a dataset of the run in a `folder`, as they are now.

    `files` are those that were found, `summary` describes image pairs, and `missing` is the error if there
    are none.
    """

    def __init__(self, config: Config, folder: Path, name: str) -> None:
        self.dataset = dataset = config.datasets[name]
        self.location = dataset.pairs.folder if dataset.pairs else dataset.source or ""
        self.store = layout.acquired(folder / layout.RESULTS, name)
        self._receipt = layout.workflow_state(folder) / "raw" / f"{name}.json"
        self.missing: EmdiffuseError | None = None
        try:
            self.files, self.summary = self._list()
        except EmdiffuseError as error:
            self.files, self.summary, self.missing = [], "", error

    @property
    def paths(self) -> list[Path]:
        """What holds the voxels: the files, or the folder of a store; nothing if missing or remote."""
        source = self.dataset.source and parse_source(self.dataset.source)
        if source and source.kind in MARKS and not (source.remote or self.missing):
            return [Path(source.path)]
        return self.files

    def state(self) -> RawFiles | None:
        """Return the directory entries of the files; None if they are missing."""
        return None if self.missing else RawFiles(self.dataset, self.paths, self._receipt)

    def inputs(self) -> list[Path]:
        """Return the inputs of the conversion, or raise the error that they are missing.

        For archived data this is a file that does not exist; Snakemake then continues from the store.
        """
        if self.missing is None:
            folders = (self.path, *self.path.parents[:-1])
            return [folder for folder in folders if (folder / RULE_OUTPUT).exists()][:1] or self.files
        try:
            recorded, sources = read_link(self.store), read_record(self.store)["sources"]
        except (EmdiffuseError, KeyError):
            raise self.missing from None
        settings = conversion_link(self.dataset, recorded).settings
        if any(key != "within" and recorded.settings.get(key) != value for key, value in settings.items()):
            raise DataError(
                f"the settings of its conversion changed, but its raw data '{self.location}' are missing; "
                "restore them, or undo the change"
            )
        files = [self.path, Path(self.location), *(Path(source["path"]) for source in sources)]
        return [next((file for file in files if not file.exists()), Path(self.location, "moved"))]

    @property
    def path(self) -> Path:
        """The file or folder of the source, or the folder in which its pattern is searched."""
        path = Path(parse_source(self.location).path)
        return next(part for part in (path, *path.parents) if part.exists() or not is_pattern(str(part)))

    def seems_convertible(self) -> bool:
        """Return whether the data can be opened and, if they are small, have readable voxels that differ."""
        from emdiffuse.acquisition.acquire import canonical_source
        from emdiffuse.readers import open_source
        from emdiffuse.runtime.progress import silenced

        dataset, size = self.dataset, self.dataset.voxel_size
        if dataset.source is None or dataset.combines:  # only their jobs can tell
            return True
        with suppress(Exception), silenced():  # its job reports what is wrong
            repair = dataset.repairs_slices and not dataset.images
            source = open_source(dataset.source, repair, dataset.reading, dataset.images)
            nanometers, override = (size.nanometers, size.override) if size else (None, False)
            canonical_source(source, nanometers, dataset.images, dataset.reading, override)
            if prod(source.shape) > MAX_TRIED_VOXELS:
                return True
            voxels = source.read(0, source.shape[0])
            return bool(voxels.min() < voxels.max())
        return False

    def _list(self) -> tuple[list[Path], str]:
        from emdiffuse.acquisition.layouts import find_pairs

        if (pairs := self.dataset.pairs) is None:
            return source_files(self.location), ""
        listing = find_pairs(Path(pairs.folder), pairs.pattern, pairs.scale, pairs.scans)
        listing = listing.select(pairs.selection, pairs.folder)
        return [Path(file) for file in listing.files()], listing.summary()
