"""Simulated data to try the widget on (*File → Open Sample*)."""

from typing import Any

from emdiffuse.acquisition.samples import ANISOTROPY_FACTOR, fast_scan, isotropic_volume
from emdiffuse.imaging.specimen import VOXEL_SIZE

LayerData = tuple[Any, dict[str, Any], str]


def image() -> list[LayerData]:
    """Return a fast, noisy scan."""
    return [_layer(fast_scan().values, "simulated scan", (VOXEL_SIZE, VOXEL_SIZE))]


def volume() -> list[LayerData]:
    """Return a volume of thin slices with an anisotropy factor of 6."""
    size = (ANISOTROPY_FACTOR * VOXEL_SIZE, VOXEL_SIZE, VOXEL_SIZE)
    return [_layer(isotropic_volume().values[::ANISOTROPY_FACTOR], "simulated volume", size)]


def _layer(values: Any, name: str, size: tuple[float, ...]) -> LayerData:
    return values, {"name": name, "scale": size, "units": ("nm",) * len(size)}, "image"
