"""Serve volumes to Neuroglancer, which requests them in chunks, at the resolution of its current zoom.

* A *part* is such a chunk. Its *factor* is its downsampling along each axis, relative to the finest level.
* A *level* is one array of an image pyramid.
* Axes are (z, y, x), in nanometers; the position of an image is the centre of its first voxel.
* Coarse views of a restoration show only a *preview*, the interpolated input, since restored detail could
  not be seen in them.
"""

import time
from collections.abc import Callable, Sequence
from math import inf, prod
from typing import Any

import neuroglancer
import numpy as np
from neuroglancer.chunks import encode_npz
from neuroglancer.downsample import downsample_with_averaging
from numpy.typing import NDArray

from emdiffuse.imaging.figures import display_range
from emdiffuse.imaging.sampling import tissue_field
from emdiffuse.imaging.voxels import LazyVoxels
from emdiffuse.runtime.errors import DataError, EmdiffuseError
from emdiffuse.stores.array import Box
from emdiffuse.viewing.live import LiveView

CHUNK_PIXELS_LOG2 = 16
"""Binary logarithm of the pixels of a part, 256 x 256: small enough to appear one by one."""
MAX_AVERAGED_VOXELS = 64
"""Largest number of voxels of the coarsest level that are averaged into one voxel of a part."""
MAX_RESTORED_DOWNSAMPLING = 4
"""Largest product of the downsampling factors at which a part is restored, and not only previewed."""
PREVIEW_TIMEOUT = 0.3
"""Seconds that a request waits for the preview of a part."""
RELOAD_TIMEOUT = 3.0
"""Seconds to wait for Neuroglancer to request the visible parts again."""
DRAW_SECONDS = 0.1
"""Seconds allowed for drawing a response."""
DISPLAY_DTYPES = {"bool": "uint8", "float16": "float32", "float64": "float32", "int64": "float32"} | {
    name: name for name in ("uint8", "int8", "uint16", "int16", "uint32", "int32", "uint64", "float32")
}
"""Types that Neuroglancer decodes, by the type of an array."""
CONTRAST_SAMPLE_SIDE = 512
"""Side in pixels of the part from which the contrast is estimated."""


class PyramidVolume(neuroglancer.LocalVolume):
    """An image whose resolution levels Neuroglancer reads in parts; those of a volume are planar.

    * levels: finest first; anything that slices like a numpy array.
    * voxel_size: size of the finest voxels along each axis.
    * units: unit of each axis; "" if it is not a length.
    * names: name of each axis.
    * position: centre of the first voxel.
    * on_error: called with the reason why a part cannot be read.
    """

    def __init__(
        self,
        levels: Sequence[Any],
        voxel_size: Sequence[float],
        units: Sequence[str] | str = "nm",
        names: Sequence[str] = "zyx",
        position: Sequence[float] | None = None,
        on_error: Callable[[str], object] = lambda reason: None,
    ) -> None:
        self.levels = levels
        self.voxel_size = voxel_size
        finest_shape = levels[0].shape
        self.position = position or [0.0] * len(finest_shape)
        self.on_error = on_error
        stored_dtype = np.dtype(levels[0].dtype).name
        if stored_dtype not in DISPLAY_DTYPES:
            raise DataError(f"values of type {stored_dtype} cannot be shown; convert them to float32")
        self.dtype = np.dtype(DISPLAY_DTYPES[stored_dtype])
        # The downsampling of each level along each axis.
        self.factors = [
            tuple(
                max(round(full_length / length), 1)
                for full_length, length in zip(finest_shape, level.shape, strict=True)
            )
            for level in levels
        ]
        super().__init__(
            np.broadcast_to(np.zeros((), self.dtype), finest_shape),  # only its shape and type are used
            neuroglancer.CoordinateSpace(names=names, units=units, scales=voxel_size),
            "image",
            downsampling="2d" if len(finest_shape) == 3 else "3d",
            max_voxels_per_chunk_log2=CHUNK_PIXELS_LOG2,
            max_downsampling=MAX_AVERAGED_VOXELS * max(map(prod, self.factors)),
            max_downsampled_size=2**CHUNK_PIXELS_LOG2,
            max_downsampling_scales=inf,
        )

    def get_encoded_subvolume(
        self, data_format: str, start: NDArray[Any], end: NDArray[Any], scale_key: str
    ) -> tuple[bytes, str]:
        """Return a part of an image that is coarsened by factors such as "1,2,2"."""
        factor = tuple(int(n) for n in scale_key.split(","))
        shape = [-(-length // step) for length, step in zip(self.shape, factor, strict=True)]  # rounded up
        inside = all(
            0 <= first < stop <= length for first, stop, length in zip(start, end, shape, strict=True)
        )
        if not inside or prod(factor) > self.max_downsampling:
            raise ValueError("there is no such part")
        try:
            values = self.part(start.tolist(), end.tolist(), factor)
        except EmdiffuseError as error:  # Neuroglancer would not display the message
            self.on_error(str(error))
            raise
        return encode_npz(values), "application/octet-stream"

    def part(self, start: list[int], end: list[int], factor: tuple[int, ...]) -> NDArray[Any]:
        """Return a part from the coarsest level that is fine enough, averaged further if need be.

        * start, end: corners of the part, in downsampled voxels.
        * factor: downsampling factor along each axis.
        """
        # Take the coarsest level whose own downsampling divides the requested one along every axis.
        level, level_factor = next(
            (level, level_factor)
            for level, level_factor in zip(self.levels[::-1], self.factors[::-1], strict=True)
            if not np.any(np.mod(factor, level_factor))
        )
        remaining = tuple(
            wanted_step // level_step for wanted_step, level_step in zip(factor, level_factor, strict=True)
        )

        # Convert the corners to voxels of that level, keeping at least its last voxel, and read them.
        sides = [
            slice(min(first * step, length - 1), min(stop * step, length))
            for first, stop, step, length in zip(start, end, remaining, level.shape, strict=True)
        ]
        values = _downsample(np.asarray(level[tuple(sides)]).astype(self.dtype, copy=False), remaining)

        # A level whose size was rounded down lacks the last voxel, so its edge is repeated.
        padding = [
            (0, stop - first - length) for first, stop, length in zip(start, end, values.shape, strict=True)
        ]
        return np.pad(values, padding, mode="edge")

    def contrast(self) -> tuple[float, float] | None:
        """Return intensities to show as black and white, from the tissue in the coarsest level."""
        level = self.levels[-1]
        # Only the middle plane is read: one index along each axis other than y and x.
        sides = [slice(n // 2, n // 2 + 1) for n in level.shape[:-2]]

        def read(box: Sequence[slice]) -> NDArray[Any]:
            values = np.asarray(level[(*sides, *box[-2:])], np.float64)
            return values.reshape(1, *values.shape[-2:])

        middle = LazyVoxels((1, *level.shape[-2:]), np.dtype(np.float64), read)
        tissue_box = tissue_field(middle, CONTRAST_SAMPLE_SIDE)
        low, high = display_range(read(tissue_box))
        return (low, high) if low < high else None


class LiveVolume(PyramidVolume):
    """A restoration that is computed as Neuroglancer requests its parts."""

    def __init__(
        self, live: LiveView, voxel_size: Sequence[float], units: Sequence[str], position: Sequence[float]
    ) -> None:
        # the array is never read: it has the shape and type of what is computed
        template = np.broadcast_to(np.zeros((), live.dtype), live.shape)
        super().__init__([template], voxel_size, units, position=position)
        self.live = live
        self.requested: list[Box] = []  # the boxes that Neuroglancer has asked for since the last reload

    def part(self, start: list[int], end: list[int], factor: tuple[int, ...]) -> NDArray[Any]:
        """Schedule a part for restoration, and return the best values available now."""
        # The box of the part in full-resolution voxels; `sides` are its ranges along y and x.
        z, *sides = (
            slice(first * step, min(stop * step, length))
            for first, stop, step, length in zip(start, end, factor, self.shape, strict=True)
        )
        if prod(factor) <= MAX_RESTORED_DOWNSAMPLING:
            values = _downsample(self.live.request((z, *sides), PREVIEW_TIMEOUT), factor)
            self.requested.append((z, *sides))
            return values
        # A coarse view is only previewed. It is subsampled along z, and averaged along y and x.
        planes = [
            self.live.volume.preview(self.live.output, (slice(n, n + 1), *sides))
            for n in range(z.start, z.stop, factor[0])
        ]
        return _downsample(np.concatenate(planes), (1, *factor[1:]))


def reload_buffers(buffers: Sequence[LiveVolume]) -> None:
    """Make Neuroglancer reload the visible parts, and cancel the work on all others.

    A source is blank while it reloads, so the restoration is double-buffered: two superimposed copies reload
    in turn.
    """
    requested: list[Box] = []
    for buffer in buffers:
        previous_count = len(buffer.requested)
        buffer.requested = []
        buffer.invalidate()
        # Wait until this copy has been requested again and drawn, before the other one goes blank.
        deadline = time.monotonic() + RELOAD_TIMEOUT
        while len(buffer.requested) < previous_count and time.monotonic() < deadline:
            time.sleep(DRAW_SECONDS)
        time.sleep(DRAW_SECONDS)
        requested += buffer.requested
    buffers[0].live.retain(requested)


def _downsample(values: NDArray[Any], factor: tuple[int, ...]) -> NDArray[Any]:
    return downsample_with_averaging(values, factor) if prod(factor) > 1 else values
