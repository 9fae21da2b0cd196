"""What a layer stands for: the file that it was read from, and its voxel size.

* A layer's scale is its voxel size. If its unit is not a length, only the ratio of z to y counts.
* A layer that still equals its file is restored from that file, exactly as `emdiffuse enhance` would do it,
  and with its metadata. Any other layer is restored as an array.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import napari
import numpy as np
from napari.layers import Image

from emdiffuse.config import Sampler
from emdiffuse.config.units import NANOMETERS
from emdiffuse.enhance.lazy import Restored, Scan
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.viewing.layers import OPENED_FROM, geometry_of

PROBE = (1, 256, 256)
"""Shape of the part of a lazy layer that is compared with its file."""


def restore_layer(layer: Image, **settings: Any) -> Restored:
    """Restore a layer with its voxel size; `settings` are keywords of `restore`."""
    size, origin = in_nanometers(layer) or (None, None)
    sizes: dict[str, Any]
    if size is not None:
        sizes = {"voxel_size": tuple(size[-3:]), "override": True}
    else:
        spacing = spacing_of(layer)
        sizes = {"factor": spacing if spacing > 1 else None}
    scan = _file_of(layer)
    if scan is None or not _equals(layer, scan):
        return Restored.of(_voxels(layer), place=origin[-3:] if origin else None, **sizes, **settings)
    if np.allclose(size or layer.scale, geometry_of(scan)["scale"]):
        return Restored.of(scan, **settings)
    sizes["override"] = any(scan.source.voxel_size or ())
    return Restored.of(scan, **sizes, **settings)


def spacing_of(layer: Image) -> float:
    """Return the distance between the slices of a layer in pixels; 1 for an image."""
    size = (in_nanometers(layer) or (layer.scale,))[0]
    return float(size[-3] / size[-2]) if layer.ndim > 2 else 1.0


def calibrate(viewer: napari.Viewer, layer: Image) -> None:
    """Give a layer the voxel size that its file states, if its reader and the user have set none."""
    if in_nanometers(layer) or (layer.scale != 1).any() or layer.translate.any():
        return
    scan = _file_of(layer)
    if scan is not None and scan.shape == layer.data.shape:
        stated = geometry_of(scan)
        if stated["units"][0] in NANOMETERS:
            regrid(viewer, layer, **stated)


def resize(viewer: napari.Viewer, layer: Image, pixel_size: float | None, spacing: float | None) -> None:
    """Give a layer the pixel size and slice spacing that the user has entered, in nanometers."""
    if pixel_size is None:
        return
    stated = in_nanometers(layer)
    old_size, old_origin = stated or (layer.scale, layer.translate)
    size = np.array(old_size, float)
    size[-2:] *= pixel_size / size[-2]  # which keeps the shape of pixels that are not square
    if spacing is not None:
        size[-3] = spacing
    if stated and np.allclose(size, old_size):
        return
    # a position without a unit counts pixels
    origin = old_origin if stated else np.multiply(old_origin, size) / old_size
    regrid(viewer, layer, scale=size.tolist(), translate=origin, units=("nanometer",) * layer.ndim)


def regrid(viewer: napari.Viewer, layer: Image, **geometry: Sequence[Any]) -> None:
    """Change the scale, position or units of a layer, and of the labels and annotations on its grid."""
    annotations = [
        other
        for other in viewer.layers
        if not isinstance(other, Image) and np.array_equal(other.scale, layer.scale)
    ]
    shift = np.divide(geometry.get("scale", layer.scale), layer.scale)
    start = layer.translate.copy()
    origin = geometry.get("translate", layer.translate)
    for moved in (layer, *annotations):
        for name, value in (geometry | {"translate": origin + (moved.translate - start) * shift}).items():
            setattr(moved, name, value)
    viewer.reset_view()


def _file_of(layer: Image) -> Scan | None:
    """Return the file that a layer was read from, if emdiffuse can read it too."""
    path, settings = layer.metadata.get(OPENED_FROM) or (layer.source.path, None)
    try:
        return Scan(path, replace(settings or Enhancement(None), sampler=Sampler())) if path else None
    except EmdiffuseError:
        return None


def _equals(layer: Image, scan: Scan) -> bool:
    """Return whether a layer has the position and voxels of a file; of a lazy one, a part is compared."""
    voxels = _voxels(layer)
    origin = (in_nanometers(layer) or (None, layer.translate))[1]
    if voxels.shape != scan.shape or not np.allclose(origin, geometry_of(scan)["translate"]):
        return False
    if isinstance(voxels, np.ndarray):
        parts: list[Any] = list(range(len(voxels))) if scan.ndim == 3 else [...]
    else:
        sides = zip(scan.shape, PROBE[-scan.ndim :], strict=True)
        parts = [tuple(slice(length // 2, length // 2 + side) for length, side in sides)]
    try:
        return all(np.array_equal(np.asarray(voxels[p], scan.dtype), scan[p], equal_nan=True) for p in parts)
    except EmdiffuseError:  # the file has changed or is gone
        return False


def _voxels(layer: Image) -> Any:
    return layer.data[0] if layer.multiscale else layer.data


def in_nanometers(layer: Image) -> tuple[list[float], list[float]] | None:
    """Return a layer's pixel size and origin, or None if its unit is not a length."""
    if not all(f"{unit}" in NANOMETERS for unit in layer.units):
        return None
    units = [NANOMETERS[f"{unit}"] for unit in layer.units]
    size, origin = (np.multiply(numbers, units).tolist() for numbers in (layer.scale, layer.translate))
    return size, origin
