"""Write the files that a project exports of one result, in a folder that belongs to that result alone."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from emdiffuse.config import layout
from emdiffuse.imaging.voxels import LazyVoxels
from emdiffuse.runtime.files.copies import keep_copy
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.runtime.files.moving import remove
from emdiffuse.runtime.files.replacing import Replacement, foreign_content, prepare_replacement
from emdiffuse.runtime.progress import progress
from emdiffuse.stores.provenance import recorded_sources
from emdiffuse.writers import VolumeFormat, require_writable
from emdiffuse.writers.export import write_export
from emdiffuse.writers.export_stamps import export_stamp
from emdiffuse.writers.output_image import OutputImage


class ResultWriter:
    """Writes the files of a `restored` store."""

    def __init__(self, restored: Path, format: layout.ExportFormat) -> None:
        self.restored = restored
        self.format = format
        self.checksums = {Path(source.path): source.sha256 for source in recorded_sources(restored)}

    def write(self, image: OutputImage, out: Path, label: str = "", raw_files: Sequence[Path] = ()) -> None:
        """Write an image in place of its earlier export; by default, it is the result of all raw files."""
        format = VolumeFormat(self.format)
        if format is VolumeFormat.tiff_slices and raw_files:
            format = VolumeFormat.tiff
        store = self.restored.parents[1] / label / self.restored.name if label else self.restored
        stamp = export_stamp(store, raw_files or list(self.checksums), self.checksums)
        # This keeps an export that is damaged or a last copy; the voxels are compared once they are written.
        successor = Replacement(format.folder, [self.restored], origin=stamp, has_input_of=lambda _: True)
        prepare_replacement(out, successor)
        require_writable(out, [self.restored], format, stamp._replace(source_name=self.restored.name))
        write_export(image, out, format, stamp)

    def write_images(
        self, folder: Path, names: Sequence[str], kinds: Mapping[str, OutputImage | None]
    ) -> Iterator[Path]:
        """Write a file for each name and each kind of image, given by its prefix, and yield these files."""
        extension = layout.EXPORT_EXTENSIONS[self.format] or layout.EXPORT_EXTENSIONS["tiff"]
        files = list(self.checksums)
        if Manifest(folder).is_ours:  # it has held slices
            remove(folder)
        for z, name in enumerate(progress(_distinct(names), len(names), "exporting", "image")):
            raw_files = [files[z]] if len(files) == len(names) else files
            for prefix, images in kinds.items():
                if images:
                    out = folder / f"{prefix}{name}{extension}"
                    self.write(_single_image(images, z, name), out, raw_files=raw_files)
                    yield out

    def withdraw_edited(self) -> None:
        """Withdraw the earlier files that were edited through the hard links that were handed over."""
        for file in filter(foreign_content, self._earlier_files()):
            self._withdraw(file)

    def keep_only(self, files: Sequence[Path]) -> None:
        """Remove all other files. One that was set aside may be all that is left of other raw data."""
        for file in set(self._earlier_files()).difference(files):
            if "-earlier-" in file.name:
                self._withdraw(file)
            remove(file)

    @property
    def _folder(self) -> Path:
        return layout.export_folder(self.restored.parents[3], *self.restored.parts[-3:-1])

    def _earlier_files(self) -> list[Path]:
        files: list[Path] = []
        for path in self._folder.glob("[!.]*"):
            is_folder_of_images = path.is_dir() and not (Manifest(path).is_ours or Manifest(path).history)
            files += path.glob("[!.]*") if is_folder_of_images else [path]
        return files

    def _withdraw(self, file: Path) -> None:
        keep_copy(file, layout.withdrawn_folder(self.restored.parents[3]) / file.relative_to(self._folder))
        remove(file)


def _distinct(names: Sequence[str]) -> list[str]:
    """Add a number to the names that repeat, also on a disk that ignores case."""
    counts = Counter(name.casefold() for name in names)
    seen: Counter[str] = Counter()
    numbered = []
    for name in names:
        seen[name.casefold()] += 1
        numbered.append(name if counts[name.casefold()] == 1 else f"{name}#{seen[name.casefold()]}")
    return numbered


def _single_image(images: OutputImage, z: int, name: str) -> OutputImage:
    def read(box: Any) -> Any:
        return images.voxels[slice(z, z + 1), *box[1:]]

    _, height, width = images.voxels.shape
    return replace(
        images,
        voxels=LazyVoxels((1, height, width), images.voxels.dtype, read),
        origin=(0.0, *images.origin[1:]),
        name=name,
        coarser_levels=(),
        scales=(),
        placement=images.placement.for_averaged_frames() if images.placement else None,
    )
