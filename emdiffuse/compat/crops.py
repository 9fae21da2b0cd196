"""Recognise a store that was cropped before stores recorded where they lie in their raw data."""

from emdiffuse.readers.reasons import warn_once
from emdiffuse.stores.volume import Volume


def warn_of_unplaced_crop(volume: Volume) -> None:
    """Say how a tissue mask is placed on such a store."""
    if volume.facts.placement is not None or volume.facts.made is None:
        return
    readings = (link.settings.get("reading") for _, link in volume.facts.made.chain())
    if any(isinstance(reading, dict) and reading.get("crop") for reading in readings):
        warn_once(
            "%s: an earlier version cropped this, so a tissue mask that states no voxel size is taken to "
            "cover the crop, not the whole file",
            volume.path,
        )
