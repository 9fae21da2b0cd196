"""Conversion of an opened source into an image that can be written."""

from __future__ import annotations

from pathlib import Path

from emdiffuse.config.reading import Reading
from emdiffuse.readers.base import Source
from emdiffuse.readers.corrected import upright
from emdiffuse.stores.facts import Display
from emdiffuse.writers.mrc_metadata import mrc_metadata_of
from emdiffuse.writers.output_image import OutputImage
from emdiffuse.writers.tiff_facts import facts_of, labels_of


def display_of(source: Source) -> Display:
    """Return whether the slices of a source are frames, the name of its channel, and its display range."""
    interval = source.interval if source.frames else None
    return Display(
        frames=source.frames, interval=interval, channel=source.channel, window=source.display_range
    )


def image_of_source(original: Source, path: Path, reading: Reading) -> OutputImage:
    """Return the image of an opened file, with all its metadata."""
    source = upright(original)
    metadata = facts_of(original, reading)
    size = source.stated_size
    return OutputImage(
        source.voxels,
        size,
        source.translation,
        volume=source.shape[0] > 1,
        display=display_of(source),
        name=path.stem,
        objects=source.labels,
        history=f"converted from {path.name}",
        labels=labels_of(metadata, source.shape[0], reading),
        tiff_metadata=metadata,
        mrc_metadata=mrc_metadata_of(original, reading.first_slice),
        bottom=None if original.upright or size[1] is None else original.translation[1],
        placement=source.placement.of_copy(),
        block=source.block,
        files=source.files,
    )
