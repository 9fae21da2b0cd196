"""Conversion of an opened source into an image that can be written."""

from __future__ import annotations

from pathlib import Path

from emdiffuse.config.reading import Reading
from emdiffuse.imaging.voxels import LazyVoxels
from emdiffuse.readers.base import Source
from emdiffuse.readers.corrected import upright
from emdiffuse.readers.display import display_of
from emdiffuse.writers.mrc_metadata import mrc_metadata_of
from emdiffuse.writers.output_image import OutputImage
from emdiffuse.writers.tiff_facts import facts_of, first_slice, labels_of


def voxels_of(source: Source) -> LazyVoxels:
    """Return a source as an array (z, y, x)."""
    return LazyVoxels(
        source.shape, source.dtype, lambda box: source.read(box[0].start, box[0].stop, *box[1:])
    )


def image_of_source(original: Source, path: Path, reading: Reading) -> OutputImage:
    """Return the image of an opened file, with all its metadata."""
    source, metadata = upright(original), facts_of(original, reading)
    height = (source.voxel_size or (None,) * 3)[1]
    return OutputImage(
        voxels_of(source),
        source.voxel_size or (None, None, None),
        source.translation,
        volume=source.shape[0] > 1,
        display=display_of(source),
        name=path.stem,
        objects=source.labels,
        history=f"converted from {path.name}",
        labels=labels_of(metadata, source.shape[0], reading),
        tiff_metadata=metadata,
        mrc_metadata=mrc_metadata_of(original, first_slice(reading)),
        bottom=None if original.upright or height is None else original.translation[1],
        placement=source.placement.of_copy(),
    )
