"""Convert a `Source`, which is a file that a reader has opened, into an `OutputImage` for the writers."""

from pathlib import Path

from emdiffuse.config.extensions import stem_of
from emdiffuse.config.reading import Reading
from emdiffuse.readers.base import Source
from emdiffuse.readers.corrected import as_upright
from emdiffuse.stores.facts import DisplayHints
from emdiffuse.writers.mrc_metadata import mrc_metadata_of
from emdiffuse.writers.output_image import OutputImage
from emdiffuse.writers.tiff_facts import facts_of, slice_labels


def display_settings(source: Source) -> DisplayHints:
    """Return whether the slices of a source are frames, the name of its channel, and its display range."""
    interval = source.interval if source.frames else None
    return DisplayHints(
        frames=source.frames, interval=interval, channel=source.channel, window=source.display_range
    )


def image_of_source(original: Source, path: Path, reading: Reading) -> OutputImage:
    """Return the image of an opened file, with all its metadata; `reading` has the reader's options."""
    source = as_upright(original)  # with the top row first
    tiff_metadata = facts_of(original, reading)
    voxel_size = source.stated_size
    return OutputImage(
        source.voxels,
        voxel_size,
        source.translation,
        volume=source.shape[0] > 1,
        display=display_settings(source),
        name=stem_of(path.name),
        has_object_ids=source.labels,
        history=f"converted from {path.name}",
        labels=slice_labels(tiff_metadata, source.shape[0], reading),
        tiff_metadata=tiff_metadata,
        mrc_metadata=mrc_metadata_of(original, reading.first_slice),
        bottom=None if original.upright or voxel_size[1] is None else original.translation[1],
        placement=source.placement.for_copy(),
        block=source.block,
        files=source.files,
    )
