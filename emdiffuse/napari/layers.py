"""Layers that show a restoration, aligned with their source and styled like it.

napari reads them in its drawing thread, so they never wait for the neural network (`viewing.live`).

* Each *output* of a restoration gets a layer: the restored voxels, their uncertainty, and for a denoiser the
  *removed* part, which is the input minus the result.
* A box is a tuple of slices (z, y, x), even for a single image. `LazyArray` implements indexing by calling
  `_read` of its subclass with a box.
"""

from collections.abc import Sequence
from functools import partial
from typing import Any

import napari
import numpy as np
from napari.layers import Image, Layer
from numpy.typing import DTypeLike, NDArray
from superqt.utils import ensure_main_thread

from emdiffuse.enhance.arrays import LazyArray
from emdiffuse.enhance.lazy import Restored
from emdiffuse.napari.inputs import layer_anisotropy, set_geometry
from emdiffuse.restoration.plans.plan import (
    REMOVED_OUTPUT,
    is_denoising,
    restored_origin,
    restored_voxel_size,
)
from emdiffuse.stores.array import Box
from emdiffuse.stores.grids import whole_box
from emdiffuse.viewing.live import REMOVED_DISPLAY_FRACTION, LiveView

MIN_DOWNSAMPLING = 4
"""Downsampling factor from which the source's own pyramid is shown, as restored detail would be invisible."""
READ_TIMEOUT = 0.1
"""Seconds that a read may block, so that cached tiles appear without flicker."""


class LiveArray(LazyArray):
    """A restoration that napari shows while it is computed.

    Indexing returns the current state and schedules the rest; `numpy.asarray` computes all of it.
    """

    def __init__(self, restored: Restored, output: str) -> None:
        self.restored = restored
        self.live = LiveView(restored.volume, output)
        self.shape = restored.shape
        self.dtype = self.live.dtype

    def __getitem__(self, key: Any) -> Any:
        """Return voxels, or a lazy crop if the index has a plain `slice` for every axis.

        napari crops to the visible area before it chooses a z, and that crop must not read the whole depth.
        """
        keys = key if isinstance(key, tuple) else (key,)
        if len(keys) == self.ndim and all(isinstance(k, slice) and k.step in (None, 1) for k in keys):
            return _LazyCrop(self, keys)
        return super().__getitem__(key)

    def __array__(self, dtype: DTypeLike | None = None, copy: bool | None = None) -> NDArray[Any]:
        values = self.restored.volume.read(self.live.output, whole_box(self.live.shape))
        return np.asarray(values.reshape(self.shape), dtype)

    def _read(self, box: Box) -> NDArray[Any]:
        self.live.retain([box])  # cancels the work on whatever is no longer in view
        return self.live.request(box, READ_TIMEOUT)


class _LazyCrop(LazyArray):
    """A part of an array that is read when its values are needed."""

    def __init__(self, parent: LiveArray, keys: Sequence[slice]) -> None:
        ranges = [range(n)[key] for n, key in zip(parent.shape, keys, strict=True)]
        self.parent = parent
        self.dtype = parent.dtype
        self.shape = tuple(len(indices) for indices in ranges)
        # The start (z, y, x) of the crop in its parent; z is 0 for a single image.
        self.origin = (0,) * (3 - len(ranges)) + tuple(indices.start for indices in ranges)

    def _read(self, box: Box) -> NDArray[Any]:
        shifted = (slice(side.start + n, side.stop + n) for side, n in zip(box, self.origin, strict=True))
        return self.parent._read(tuple(shifted))


def add_restored(viewer: napari.Viewer, layer: Image, restored: Restored) -> Image:
    """Add a live restored layer, above hidden layers for the removed part and the uncertainty."""
    plan = restored.volume.plan
    source = restored.volume.source.header
    # For a volume, the options of `emdiffuse view` may have set another slice spacing than the layer has.
    if not plan.images:
        spacing = source.voxel_size[0] / source.voxel_size[1]
        if not np.isclose(spacing, layer_anisotropy(layer)):
            set_geometry(viewer, layer, scale=layer.scale * (spacing / layer_anisotropy(layer), 1, 1))
    # Express the restored grid in voxels of the source layer, and inherit that layer's transform.
    relative_size = np.divide(restored_voxel_size(plan, source), source.voxel_size)[-layer.ndim :]
    shift = np.subtract(restored_origin(plan, source), source.translation)
    origin = np.divide(shift, source.voxel_size)[-layer.ndim :]
    inherited = {name: getattr(layer, name) for name in ("rotate", "shear", "affine", "units", "gamma")}
    inherited |= {
        "scale": layer.scale * relative_size,
        "translate": translation_at(layer, origin),
        "rgb": False,
    }

    # Add the hidden layers first, so that the restored one ends up on top.
    low, high = layer.contrast_limits
    if is_denoising(plan):
        limit = REMOVED_DISPLAY_FRACTION * (high - low)
        appearance = {"contrast_limits": (-limit, limit), "gamma": 1, "visible": False}
        _add_output(viewer, layer, restored, REMOVED_OUTPUT, inherited | appearance)
    if "uncertainty" in plan.outputs:
        appearance = {"colormap": "magma", "contrast_limits": (0, (high - low) / 4), "visible": False}
        _add_output(viewer, layer, restored, "uncertainty", inherited | appearance)
    appearance = {"colormap": layer.colormap, "contrast_limits": (low, high)}
    return _add_output(viewer, layer, restored, "restored", inherited | appearance)


def _add_output(
    viewer: napari.Viewer, layer: Image, restored: Restored, output: str, appearance: dict[str, Any]
) -> Image:
    """Add an output as a layer, with coarse levels if its source has some."""
    array = LiveArray(restored, output)
    levels = []
    if layer.multiscale:
        levels = [level for level in layer.data if MIN_DOWNSAMPLING * level.shape[-1] <= array.shape[-1]]
    if output != "restored":  # the source's levels cannot stand in for these outputs, so show zeros
        levels = [np.broadcast_to(np.zeros((), array.dtype), level.shape) for level in levels]
    data = [array, *levels] if levels else array
    metadata = {"emdiffuse": restored.volume.plan.facts.as_json()}
    output_layer = viewer.add_image(
        data, name=f"{layer.name} {output}", multiscale=bool(levels), metadata=metadata, **appearance
    )
    array.live.centre = lambda: output_layer.corner_pixels.mean(axis=0)
    array.live.on_change = ensure_main_thread(partial(output_layer.refresh, extent=False))
    output_layer.refresh(extent=False)  # parts may have finished before the callback was set
    return output_layer


def live_array(layer: Layer) -> Any:
    """Return the restoration that a layer shows; None if it shows none."""
    data = layer.data[0] if getattr(layer, "multiscale", False) else layer.data
    return data if isinstance(data, LiveArray) else None


def translation_at(layer: Layer, pixel: NDArray[np.float64]) -> NDArray[np.float64]:
    """Return the translation for a new layer whose first pixel lies at the given pixel of this layer."""
    shift = np.subtract(layer.data_to_world(pixel), layer.data_to_world(np.zeros_like(pixel)))
    # `shift` is in world coordinates, but napari applies `translate` before `affine`, so undo the latter.
    translation: NDArray[np.float64] = layer.translate + np.linalg.solve(layer.affine.linear_matrix, shift)
    return translation
