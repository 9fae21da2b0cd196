"""Export the results of a project.

* marker: the record of an export job; see `writers.export_record`.
* stamp: a text in the metadata of an exported file that identifies the result; see `export_stamps`.
"""

import os
import shlex
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from emdiffuse.acquisition.frames.sources import open_dataset
from emdiffuse.config import Dataset, layout
from emdiffuse.config.extensions import extension_of, stem_of
from emdiffuse.config.sources import is_pattern, parse_source
from emdiffuse.imaging.voxels import LazyVoxels
from emdiffuse.project.delivery import withdraw
from emdiffuse.project.export_stamps import MEASURED_LABEL, export_stamp
from emdiffuse.project.faults import known_fault
from emdiffuse.project.measured_slices import MeasuredSlices
from emdiffuse.readers.separate_images import are_separate_images
from emdiffuse.runtime.errors import DataError, StoreError
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.runtime.files.replacing import Replacement, prepare_replacement
from emdiffuse.runtime.progress import logger, progress, silence_logging
from emdiffuse.runtime.status import REPEAT_IN_WORKFLOW_LOG
from emdiffuse.stores.provenance import read_provenance, recorded_sources
from emdiffuse.writers import VolumeFormat, require_writable
from emdiffuse.writers.export import open_result, write_export
from emdiffuse.writers.export_record import Export, read_export
from emdiffuse.writers.output_image import OutputImage


def export_result(
    restored: Path,
    out: Path,
    format: layout.ExportFormat,
    marker: Path,
    dataset: Dataset | None = None,
    are_images: bool = False,
) -> None:
    """Write a result in a format. A file that another program has written or changed is refused.

    So is a result with a known fault, which its recipient could not know of. Given its `dataset`, a stack
    gets its measured slices, and separate images a file each. `are_images` says that the user calls them so.
    """
    if fault := known_fault(restored):
        plan = shlex.quote(str(restored.with_name("plan.json")))
        raise StoreError(
            f"{restored}: it is not exported, because {fault}; to make it again, start the workflow with "
            f"`--forcerun {plan}`, or write it as it is with `emdiffuse export`"
        )
    exporter = _Exporter(restored, format)
    earlier = read_export(marker) if dataset else None
    names = exporter.image_names(dataset, are_images) if dataset else []
    if names:
        out = out.with_name(out.name.removesuffix(layout.EXPORT_EXTENSIONS[format]))
    # A folder may have held slices and now get images, or the reverse.
    if earlier and earlier.path == out and bool(earlier.images) != bool(names):
        withdraw(earlier.files, restored.parents[3])

    if names:
        parts = tuple(exporter.write_images(out, names))
    else:
        is_stack = dataset and not are_images and exporter.image.voxels.shape[0] > 1
        parts = exporter.write_measured(out.parent, dataset) if dataset and is_stack else ()
        exporter.write(exporter.image, out)
    export = Export(read_provenance(restored).hash, format, out, parts)
    if earlier:
        withdraw(set(earlier.files) - {export.path, *export.files}, restored.parents[3])
    export.write(marker)


class _Exporter:
    """Writes the files of a `restored` store."""

    def __init__(self, restored: Path, format: layout.ExportFormat) -> None:
        self.restored = restored
        self.format = format
        self.image = open_result(restored)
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

    def write_measured(self, folder: Path, dataset: Dataset) -> tuple[Path, ...]:
        """Write the measured slices, unless they are up to date; return their file, if there is one."""
        slices = MeasuredSlices(self.restored, self.image, dataset)
        out = folder / f"{layout.measured_name(slices.name)}{layout.EXPORT_EXTENSIONS[self.format]}"
        manifest = Manifest(out)
        if manifest.is_ours and slices.description in manifest.history and not manifest.missing():
            return (out,)
        if image := slices.read():
            self.write(image, out, MEASURED_LABEL)
            return (out,)
        logger.warning(
            "%s: the measured slices are not exported, because neither the raw data nor an uncorrected copy "
            "are at hand; bring the raw data back, and start the workflow with `--forcerun export_result`",
            slices.name,
            extra=REPEAT_IN_WORKFLOW_LOG,
        )
        return ()

    def write_images(self, folder: Path, names: Sequence[str]) -> Iterator[Path]:
        """Write each image under its name, and yield its file."""
        extension = layout.EXPORT_EXTENSIONS[self.format] or layout.EXPORT_EXTENSIONS["tiff"]
        files = list(self.checksums)
        for z, name in enumerate(progress(names, len(names), "exporting", "image")):
            out = folder / f"{name}{extension}"
            raw_files = [files[z]] if len(files) == len(names) else files
            self.write(_single_image(self.image, z, name), out, raw_files=raw_files)
            yield out

    def image_names(self, dataset: Dataset, are_images: bool) -> list[str]:
        """Return a name for each of the separate images of a folder or pattern; none for any other data."""
        source = parse_source(dataset.source or "")
        is_series = source.kind == "image" and (is_pattern(source.path) or not extension_of(source.path))
        has_images = dataset.source and dataset.images and is_series
        if not has_images or dataset.aligned_by or dataset.combines:
            return []
        files = list(self.checksums)
        # Slices that are only denoised count as images too.
        if not (are_images or are_separate_images(files)):
            return []
        count = self.image.voxels.shape[0]
        folder = os.path.commonpath([file.parent for file in files])
        names = ["_".join(file.relative_to(folder).parts) for file in files]
        if len(files) != count:  # some files hold several images, or were cropped off
            names = ["image"] * count
            with suppress(DataError, IndexError), silence_logging():
                stack = open_dataset(dataset)
                names = [stack.file_of(z) or "image" for z in range(count)]
        return _distinct([stem_of(name) for name in names])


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
