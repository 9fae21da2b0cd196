"""Earlier name of the writer of TIFFs; see `emdiffuse.writers.tiff`."""

from __future__ import annotations

from pathlib import Path

from emdiffuse.writers import tiff
from emdiffuse.writers.output_image import OutputImage, Voxels
from emdiffuse.writers.tiff_facts import TiffMetadata, facts_of

__all__ = ["TiffMetadata", "facts_of", "write_tiff"]


def write_tiff(
    path: Path,
    array: Voxels,
    facts: TiffMetadata,
    pixel: float | None,
    spacing: float | None,
    same_grid: bool,
    history: str,
) -> None:
    """Write an array (z, y, x) with the metadata of another TIFF; see `emdiffuse.writers.tiff.write_tiff`."""
    metadata = facts if same_grid else facts.without_private_tags()
    tiff.write_tiff(
        path, OutputImage(array, (spacing, pixel, pixel), history=history, tiff_metadata=metadata), path
    )
