"""Find the file that a napari layer was read from, and get or set its voxel size.

* A layer's scale is its voxel size. If its unit is not a length, only the ratio of z to y counts.
* A layer that still equals its file is restored from that file, exactly as `emdiffuse enhance` would do it,
  and with its metadata. Any other layer is restored as an array.
* A `Scan` is a file that emdiffuse has opened as a lazy array. *Geometry* means scale, position and units.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import napari
import numpy as np
from napari.layers import Image

from emdiffuse.config import Sampler
from emdiffuse.config.units import NANOMETERS_PER_UNIT
from emdiffuse.enhance.lazy import Restored, Scan
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.viewing.layers import SOURCE_METADATA_KEY, scan_geometry

PROBE_SHAPE = (1, 256, 256)
"""Shape of the part of a lazy layer that is compared with its file."""


def restore_layer(layer: Image, **settings: Any) -> Restored:
    """Restore a layer with its voxel size; `settings` are keywords of `restore`."""
    # Pass on the voxel size if the layer has a unit of length, and otherwise only its anisotropy.
    size, origin = geometry_in_nanometers(layer) or (None, None)
    size_settings: dict[str, Any]
    if size is not None:
        size_settings = {"voxel_size": tuple(size[-3:]), "override": True}
    else:
        spacing = layer_anisotropy(layer)
        size_settings = {"factor": spacing if spacing > 1 else None}

    # Restore the layer's own voxels unless they equal those of its file.
    scan = _open_layer_file(layer)
    if scan is None or not _matches_file(layer, scan):
        return Restored.of(
            _finest_level(layer), place=origin[-3:] if origin else None, **size_settings, **settings
        )
    # Restore the file. If the layer has another voxel size, that overrides any that the file states.
    if np.allclose(size or layer.scale, scan_geometry(scan)["scale"]):
        return Restored.of(scan, **settings)
    size_settings["override"] = any(scan.source.voxel_size or ())
    return Restored.of(scan, **size_settings, **settings)


def layer_anisotropy(layer: Image) -> float:
    """Return the distance between the slices of a layer in pixels; 1 for an image."""
    size, _ = geometry_in_nanometers(layer) or (layer.scale, None)
    return float(size[-3] / size[-2]) if layer.ndim > 2 else 1.0


def adopt_file_voxel_size(viewer: napari.Viewer, layer: Image) -> None:
    """Give a layer the voxel size that its file states, if its reader and the user have set none."""
    if geometry_in_nanometers(layer) or (layer.scale != 1).any() or layer.translate.any():
        return
    scan = _open_layer_file(layer)
    if scan is not None and scan.shape == layer.data.shape:
        stated = scan_geometry(scan)
        if stated["units"][0] in NANOMETERS_PER_UNIT:
            set_geometry(viewer, layer, **stated)


def set_voxel_size(
    viewer: napari.Viewer, layer: Image, pixel_size: float | None, spacing: float | None
) -> None:
    """Give a layer the pixel size and slice spacing that the user has entered, in nanometers."""
    if pixel_size is None:
        return
    stated = geometry_in_nanometers(layer)
    old_size, old_origin = stated or (layer.scale, layer.translate)
    size = np.array(old_size, float)
    size[-2:] *= pixel_size / size[-2]  # which keeps the shape of pixels that are not square
    if spacing is not None:
        size[-3] = spacing
    if stated and np.allclose(size, old_size):
        return
    # A position without a unit is rescaled with the voxels, so that it stays the same number of pixels.
    origin = old_origin if stated else np.multiply(old_origin, size) / old_size
    set_geometry(viewer, layer, scale=size.tolist(), translate=origin, units=("nanometer",) * layer.ndim)


def set_geometry(viewer: napari.Viewer, layer: Image, **geometry: Sequence[Any]) -> None:
    """Change the scale, position or units of a layer, and of the labels and annotations on its grid."""
    annotations = [
        other
        for other in viewer.layers
        if not isinstance(other, Image) and np.array_equal(other.scale, layer.scale)
    ]
    scale_ratio = np.divide(geometry.get("scale", layer.scale), layer.scale)
    old_origin = layer.translate.copy()
    new_origin = geometry.get("translate", layer.translate)
    for moved in (layer, *annotations):
        # An annotation keeps its offset from the layer, measured in voxels.
        translation = new_origin + (moved.translate - old_origin) * scale_ratio
        for name, value in (geometry | {"translate": translation}).items():
            setattr(moved, name, value)
    viewer.reset_view()


def _open_layer_file(layer: Image) -> Scan | None:
    """Return the file that a layer was read from, if emdiffuse can read it too."""
    # Our own reader records the path and the settings; for other readers, napari knows only the path.
    path, settings = layer.metadata.get(SOURCE_METADATA_KEY) or (layer.source.path, None)
    try:
        return Scan(path, replace(settings or Enhancement(None), sampler=Sampler())) if path else None
    except EmdiffuseError:
        return None


def _matches_file(layer: Image, scan: Scan) -> bool:
    """Return whether a layer has the position and voxels of a file; of a lazy one, a part is compared."""
    voxels = _finest_level(layer)
    _, origin = geometry_in_nanometers(layer) or (None, layer.translate)
    if voxels.shape != scan.shape or not np.allclose(origin, scan_geometry(scan)["translate"]):
        return False
    if isinstance(voxels, np.ndarray):  # compare everything, one slice at a time
        parts: list[Any] = list(range(len(voxels))) if scan.ndim == 3 else [...]
    else:  # compare one box that starts at the centre
        sides = zip(scan.shape, PROBE_SHAPE[-scan.ndim :], strict=True)
        parts = [tuple(slice(length // 2, length // 2 + side) for length, side in sides)]
    try:
        return all(
            np.array_equal(np.asarray(voxels[part], scan.dtype), scan[part], equal_nan=True) for part in parts
        )
    except EmdiffuseError:  # the file has changed or is gone
        return False


def _finest_level(layer: Image) -> Any:
    return layer.data[0] if layer.multiscale else layer.data


def geometry_in_nanometers(layer: Image) -> tuple[list[float], list[float]] | None:
    """Return a layer's pixel size and origin, or None if its unit is not a length."""
    if not all(f"{unit}" in NANOMETERS_PER_UNIT for unit in layer.units):
        return None
    units = [NANOMETERS_PER_UNIT[f"{unit}"] for unit in layer.units]
    size, origin = (np.multiply(numbers, units).tolist() for numbers in (layer.scale, layer.translate))
    return size, origin
