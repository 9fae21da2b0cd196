"""Keep `export_precomputed` available to other programs; `export` writes this format like any other."""

from __future__ import annotations

from pathlib import Path

from emdiffuse.writers import VolumeFormat
from emdiffuse.writers.export import export_volume


def export_precomputed(volume: Path, out: Path) -> None:
    """Write an OME-Zarr image as Neuroglancer precomputed; see `export.export_volume`."""
    export_volume(volume, out, VolumeFormat.precomputed)
