"""Export the results of a project, each to a folder of its own; `delivery` hands them over.

* marker: the record of an export job; see `writers.export_record`.
* stamp: a text in the metadata of an exported file that identifies the result;
  see `writers.export_stamps`.
"""

import os
import shlex
from contextlib import suppress
from pathlib import Path

from emdiffuse.acquisition.frames.sources import open_dataset
from emdiffuse.acquisition.unlike_images import SEPARATOR
from emdiffuse.config import Dataset, layout
from emdiffuse.config.extensions import extension_of, stem_of
from emdiffuse.config.sources import is_pattern, parse_source
from emdiffuse.evaluation.comparison import open_uncertainty
from emdiffuse.project.faults import known_fault
from emdiffuse.project.measured_slices import MeasuredSlices
from emdiffuse.readers.separate_images import are_separate_images
from emdiffuse.runtime.errors import DataError, StoreError
from emdiffuse.runtime.files.copies import link_into_place
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.runtime.files.moving import remove
from emdiffuse.runtime.files.replacing import foreign_content
from emdiffuse.runtime.progress import silence_logging
from emdiffuse.stores.provenance import read_provenance
from emdiffuse.stores.volume import open_volume
from emdiffuse.writers.export import open_result
from emdiffuse.writers.export_record import Export, migrate_export
from emdiffuse.writers.export_stamps import MEASURED_LABEL
from emdiffuse.writers.result_files import ResultWriter


def export_result(
    restored: Path,
    out: Path,
    format: layout.ExportFormat,
    marker: Path,
    dataset: Dataset | None = None,
    are_images: bool = False,
) -> None:
    """Write a result in a format. A file that another program has written or changed is refused.

    So is a result with a known fault, which its recipient could not know of. Given its `dataset`, it comes
    with what was measured, and separate images get a file each. With `are_images`, the user calls them so.
    """
    if fault := known_fault(restored):
        plan = shlex.quote(str(restored.with_name("plan.json")))
        raise StoreError(
            f"{restored}: it is not exported, because {fault}; to make it again, start the workflow with "
            f"`--forcerun {plan}`, or write it as it is with `emdiffuse export`"
        )
    writer = ResultWriter(restored, format)
    image = open_result(restored)
    result_hash = read_provenance(restored).hash
    if dataset is None:
        writer.write(image, out)
        Export(result_hash, format, out).write(marker)
        return

    # Without its marker, an export that is stopped halfway cannot pass for a finished one.
    migrate_export(marker)
    remove(marker)
    writer.withdraw_edited()
    slices = MeasuredSlices(restored, image, dataset)
    store = open_uncertainty(restored)
    uncertainty = open_result(store.path) if store else None
    if names := _image_names(writer, dataset, are_images, count=image.voxels.shape[0]):
        out = out.with_name(out.name.removesuffix(layout.EXPORT_EXTENSIONS[format]))
        kinds = {
            layout.RESTORED_PREFIX: image,
            layout.MEASURED_PREFIX: slices.read(),
            layout.UNCERTAINTY_PREFIX: uncertainty,
        }
        parts = list(writer.write_images(out, names, kinds))
    else:
        parts = _write_measured(writer, slices, out.parent)
        if out.is_dir() and not Manifest(out).is_ours:  # it has held separate images
            writer.keep_only(parts)
        name = out.name
        raw_names = {file.name.casefold() for file in writer.checksums}
        if image.voxels.shape[0] == 1 and name.casefold() in raw_names:
            out = out.with_name(layout.RESTORED_PREFIX + name)
        writer.write(image, out)
        if uncertainty:
            parts.append(out.with_name(layout.UNCERTAINTY_PREFIX + name))
            writer.write(uncertainty, parts[-1])
    export = Export(result_hash, format, out, tuple(parts))
    writer.keep_only(export.files)
    export.write(marker)


def _write_measured(writer: ResultWriter, slices: MeasuredSlices, folder: Path) -> list[Path]:
    """Write the measured slices, unless a variant has them already; return their file, if there is one."""
    out = folder / f"{layout.measured_name(slices.name)}{layout.EXPORT_EXTENSIONS[writer.format]}"
    for file in (out, *(other / out.name for other in writer.restored.parents[1].glob("*/exported"))):
        manifest = Manifest(file)
        if slices.description in manifest.history and not (manifest.missing() or foreign_content(file)):
            link_into_place(file, out)
            return [out]
    if image := slices.read():
        writer.write(image, out, MEASURED_LABEL)
        return [out]
    return []


def _image_names(writer: ResultWriter, dataset: Dataset, are_images: bool, count: int) -> list[str]:
    """Return a name for each of the separate images of a folder or of pairs; none for any other data."""
    restored = writer.restored
    if dataset.pairs:
        inputs = open_volume(layout.registered_store(restored.parents[3], f"{restored.parts[-3]}/input"))
        return [name.replace("/", "_") for name in inputs.facts.as_json()["alignment"]["pairs"]]
    if dataset.part_of:
        return [restored.parts[-3].removeprefix(dataset.part_of + SEPARATOR)] * count
    source = parse_source(dataset.source or "")
    is_series = source.kind == "image" and (is_pattern(source.path) or not extension_of(source.path))
    has_images = dataset.source and dataset.images and is_series
    if not has_images or dataset.aligned_by or dataset.combines:
        return []
    files = list(writer.checksums)
    # Slices that are only denoised count as images too.
    if not (are_images or are_separate_images(files)):
        return []
    folder = os.path.commonpath([file.parent for file in files])
    names = ["_".join(file.relative_to(folder).parts) for file in files]
    if len(files) != count:  # some files hold several images, or were cropped off
        names = ["image"] * count
        with suppress(DataError, IndexError), silence_logging():
            stack = open_dataset(dataset)
            names = [stack.file_of(z) or "image" for z in range(count)]
    return [stem_of(name) for name in names]
