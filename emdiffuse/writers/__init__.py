"""Writers of volumes and images in the formats of other programs.

Conventions
-----------
* See `output_image` for what is written. Each format imports its library only when it writes, and
  this module none, since the command line loads it before `--threads` takes effect.
* Voxels are read box by box and written at once: memory does not grow with the volume.
* An output is written in a hidden work folder and then moved into place, so it appears complete, or not at
  all. `runtime.files.replacing` says what it may replace.
* *Additions* are what users have stored inside an earlier output, such as labels.
* A *journal* records which parts of a large file are written, so that an interrupted call can resume.
"""

import importlib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING

from emdiffuse.runtime import system
from emdiffuse.runtime.errors import ConfigError, DataError, InUseError, OutputError
from emdiffuse.runtime.extras import require
from emdiffuse.runtime.files import hdf5_additions
from emdiffuse.runtime.files.additions import NO_GRID, ImageGrid
from emdiffuse.runtime.files.atomic import NESTED_PATH_LENGTH, scratch_folder, swap_in
from emdiffuse.runtime.files.containers import require_outside_containers
from emdiffuse.runtime.files.disks import is_io_error
from emdiffuse.runtime.files.embedded import HDF5_SUFFIXES, MRC_SUFFIXES, TIFF_SUFFIXES
from emdiffuse.runtime.files.inputs import are_of_one_series, require_not_an_input
from emdiffuse.runtime.files.manifest import Manifest, write_checksums, write_manifest
from emdiffuse.runtime.files.moving import move, unused_name
from emdiffuse.runtime.files.replacing import (
    OutputOrigin,
    Replacement,
    prepare_replacement,
    require_replaceable,
)
from emdiffuse.runtime.progress import logger

if TYPE_CHECKING:
    from emdiffuse.runtime.journal import Journal
    from emdiffuse.writers.output_image import OutputImage


class VolumeFormat(StrEnum):
    """A format that volumes are written in."""

    tiff = "tiff"
    tiff_slices = "tiff-slices"
    mrc = "mrc"
    hdf5 = "hdf5"
    ome_zarr = "ome-zarr"
    ome_zarr_old = "ome-zarr-0.4"
    precomputed = "precomputed"
    png = "png"

    @property
    def folder(self) -> bool:
        """Whether it is a folder."""
        return self not in (VolumeFormat.tiff, VolumeFormat.mrc, VolumeFormat.hdf5, VolumeFormat.png)

    @property
    def is_written_in_bands(self) -> bool:
        """Whether threads share the writing of a large volume; see `bands`."""
        return self in (VolumeFormat.tiff, VolumeFormat.tiff_slices, VolumeFormat.mrc, VolumeFormat.hdf5)


FORMAT_SUFFIXES = {
    VolumeFormat.tiff: TIFF_SUFFIXES,
    VolumeFormat.mrc: MRC_SUFFIXES,
    VolumeFormat.hdf5: HDF5_SUFFIXES,
    VolumeFormat.ome_zarr: (".zarr",),
    VolumeFormat.precomputed: (".precomputed",),
    VolumeFormat.png: (".png",),
}
_WRITERS = {
    VolumeFormat.tiff: ("tiff", "write_tiff"),
    VolumeFormat.tiff_slices: ("tiff", "write_slices"),
    VolumeFormat.mrc: ("mrc", "write_mrc"),
    VolumeFormat.hdf5: ("hdf5", "write_hdf5"),
    VolumeFormat.ome_zarr: ("zarr", "write_zarr"),
    VolumeFormat.ome_zarr_old: ("zarr", "write_old_zarr"),
    VolumeFormat.precomputed: ("precomputed", "write_precomputed"),
    VolumeFormat.png: ("png", "write_png"),
}
"""The module and the function that write each format."""
VOLUME_SUFFIX = ".ome.zarr"
"""The extension that a message suggests for a volume."""
WRITING_ACTIVITY = "writing"
"""The suffix of an output's work folder."""
_LIBRARIES = {VolumeFormat.mrc: "mrcfile", VolumeFormat.hdf5: "h5py"}


def format_of(path: Path) -> VolumeFormat:
    """Return the format that a path's extension indicates; without an extension, it is a folder of slices."""
    if path.name not in ("", "..") and not path.suffix:
        return VolumeFormat.tiff_slices
    for format, extensions in FORMAT_SUFFIXES.items():
        if path.suffix.lower() in extensions:
            return format
    require_outside_containers(path, VOLUME_SUFFIX)  # as in data.h5:raw
    supported = ", ".join(extensions[0] for extensions in FORMAT_SUFFIXES.values())
    raise ConfigError(
        f"{path}: choose the format by the extension: {supported}, or none for a folder of slices"
    )


def require_library(format: VolumeFormat, subject: Path | str) -> None:
    """Refuse a format whose library is missing, with an error that begins with the `subject`."""
    if library := _LIBRARIES.get(format):
        require(library, "formats", f"{subject}: writing {format.upper()}")


def require_writable(
    path: Path,
    inputs: Sequence[Path | str],
    format: VolumeFormat | None = None,
    origin: OutputOrigin | None = None,
) -> None:
    """Refuse an output that lies in a container, lacks the library for its format, or may not be replaced.

    * inputs: the paths that it is made from, with the image first.
    * format: by default, that of the extension.
    * origin: what it is made from, which an earlier output at this path must match.
    """
    require_outside_containers(path, VOLUME_SUFFIX)
    format = format or format_of(path)
    require_library(format, path)
    require_not_an_input(path, inputs)
    if inputs and path.exists():
        _require_no_source(path, Path(inputs[0]))
    require_replaceable(path, Replacement(is_folder=format.folder, origin=origin))


def _require_no_source(output: Path, source: Path) -> None:
    """Refuse an existing output from which the source was made, or which is another scan of its series."""
    from emdiffuse.writers.stamps import is_made_from, is_result_of

    if is_result_of(source, output):
        raise OutputError(
            f"{output}: {source} was made from this, and cannot take its place; choose another output"
        )
    is_empty = output.is_dir() and not any(output.iterdir())
    is_result_of_a_scan = Manifest(output).kind == "result" and Manifest(source).kind != "result"
    is_no_scan = is_empty or is_result_of_a_scan
    if are_of_one_series(source, output) and not (is_no_scan or is_made_from(output, source)):
        raise OutputError(
            f"{output}: this seems to be another scan of the series of {source}, and is not replaced; choose "
            "another output"
        )


def require_supported_shape(path: Path, shape: Sequence[int], format: VolumeFormat | None = None) -> None:
    """Refuse a shape (z, y, x) that the format, or the additions to an earlier output, do not fit."""
    format = format or format_of(path)
    require_library(format, path)
    holds_additions = format.folder or format is VolumeFormat.hdf5
    grid = ImageGrid(tuple(shape)) if holds_additions else NO_GRID
    require_replaceable(path, Replacement(is_folder=format.folder, grid=grid))
    if format is VolumeFormat.png and shape[0] != 1:
        raise DataError(f"{path}: a PNG holds one image, but there are {shape[0]}; write .tif or .ome.zarr")


def write(
    path: Path,
    image: OutputImage,
    format: VolumeFormat | None = None,
    keep: bool = False,
    identity: str = "",
    side_files: Sequence[Path] = (),
) -> str:
    """Write an image atomically, and return "written" or "replaced".

    Whatever users added to an earlier output, such as labels, is kept. Call `require_writable` before
    computing the image.

    * format: by default, that of the extension.
    * keep: whether to save the new output under another name if the earlier one is open in another program;
      for callers that cannot resume.
    * identity: a text that changes whenever the image may. An interrupted call for a large TIFF, MRC or HDF5
      file resumes if it is the same.
    * side_files: the figures and records that are kept with an earlier output, if that is kept.
    """
    format = format or format_of(path)
    module, function_name = _WRITERS[format]
    require_supported_shape(path, image.voxels.shape, format)
    warn_of_lost_metadata(path, image, format)
    status = write_status(path)
    writer = getattr(importlib.import_module(f"emdiffuse.writers.{module}"), function_name)

    # Write into the work folder, and then move the result into place.
    target = path.resolve() if format.folder else path
    is_resumable = format in (VolumeFormat.tiff, VolumeFormat.mrc, VolumeFormat.hdf5)
    with _open_work_folder(target, image, identity if is_resumable else "") as (work, journal):
        result = work if format.folder else work / f"output{path.suffix}"
        if format.folder:
            write_manifest(work)
        writer(result, image, path, *([journal] if is_resumable else []))
        try:
            _publish(result, target, image, side_files)
        except InUseError:
            if not keep:
                raise
            fallback_path = unused_name(path)
            move(result, fallback_path)
            raise InUseError(path, f"the new result is kept as {fallback_path}") from None
    return status


@contextmanager
def _open_work_folder(path: Path, image: OutputImage, identity: str) -> Iterator[tuple[Path, Journal]]:
    """Yield a hidden work folder beside an output, and a journal.

    For a large image with an `identity`, both are kept after a kill or an I/O error, so that the call can
    resume. Otherwise the folder is temporary, and the journal records nothing.
    """
    from emdiffuse.runtime.journal import NO_JOURNAL, partial_store, record_folders
    from emdiffuse.runtime.memory import current_build_digest
    from emdiffuse.stores.provenance import digest
    from emdiffuse.writers.bands import is_large

    # A folder to resume from cannot be made beside a link, or if the paths within it would be too long.
    has_room = not (path.is_symlink() or system.is_path_too_long(path, 2 * NESTED_PATH_LENGTH))
    if identity and is_large(image) and has_room:
        key = digest(current_build_digest(), identity)
        try:
            with partial_store(path, WRITING_ACTIVITY, key, keep_after_error=_is_worth_resuming) as store:
                yield store.path, store.journal
        except Exception:
            for records in record_folders(path, WRITING_ACTIVITY):
                logger.info("%s: what was written is kept in %s, to resume from", path, records.parents[1])
            raise
    else:
        with scratch_folder(path) as work:
            yield work, NO_JOURNAL


def _is_worth_resuming(error: Exception) -> bool:
    """Return whether the same call may succeed later; if the output is in use, the result was saved."""
    return is_io_error(error) and not isinstance(error, InUseError)


def warn_of_lost_metadata(path: Path, image: OutputImage, format: VolumeFormat) -> None:
    """Warn if the extended header of an MRC source does not go into its output."""
    header = image.mrc_metadata
    if header.extended and (format is not VolumeFormat.mrc or len(header.records) != image.voxels.shape[0]):
        logger.warning(
            "%s: the source's extended header, which may hold tilt angles, is not kept; that needs one MRC "
            "stack as the source, and an MRC output with the same slices",
            path,
        )


def _publish(result: Path, path: Path, image: OutputImage, side_files: Sequence[Path]) -> None:
    """Write the checksums of a finished output, and move it to its path with the user's additions."""
    from emdiffuse.writers.same_input import replacement_by

    successor = replacement_by(result, image.placement, image.checksums, side_files)
    if result.is_dir():
        swap_in(result, path, sealed=True, successor=successor)
        return
    write_checksums(result)
    prepare_replacement(path, successor)
    if hdf5_additions.is_hdf5(path):
        hdf5_additions.copy_additions(path, result)
    move(result, path)


def write_status(path: Path) -> str:
    """Return "replaced" if there is an output to replace, otherwise "written", for messages."""
    return "replaced" if path.exists() else "written"
