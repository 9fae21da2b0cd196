"""Read what a network is shown of a tile: the real slices around a gap, or an image.

Conventions
-----------
* *Real* slices are those of the input, and a *gap* is the space between two of them. A slice is *trusted*
  unless the volume lists it as missing.
* Intensities are scaled to [-1, 1] by each slice's own range (`stores.intensity`).
* Beyond the volume's edges the input is mirrored, and also at annotations (`Volume.tissue`).
"""

from collections.abc import Sequence

import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.resampling import enlarge
from emdiffuse.stores.intensity import network_input
from emdiffuse.stores.volume import Volume

NEIGHBOUR_RADIUS = 3
"""Slices on each side that a slice is denoised with."""


def read_condition(
    volume: Volume, slices: Sequence[int], origin: tuple[int, int], shape: tuple[int, int]
) -> NDArray[np.float32]:
    """Return the real slices that condition a gap, in a tile that may extend past the volume's edges.

    The result is (slice, y, x), each slice scaled by its own range; `origin` and `shape` are (y, x).
    """
    first = min(slices)
    last = max(slices)
    images = read_image(volume, first, origin, shape, scale=1, depth=last + 1 - first)
    return images[[z - first for z in slices]]


def neighbourhood(z: int, slice_count: int) -> range:
    """Return the slices that slice z of a stack is denoised with, including itself."""
    return range(max(z - NEIGHBOUR_RADIUS, 0), min(z + NEIGHBOUR_RADIUS + 1, slice_count))


def denoising_slices(volume: Volume, z: int) -> list[int]:
    """Return slice z, followed by the trusted neighbours that it is denoised with, the nearest first."""
    slices = [n for n in neighbourhood(z, volume.array.shape[0]) if n == z or n not in volume.facts.missing]
    return sorted(slices, key=lambda n: abs(n - z))


def nearest_trusted_slices(volume: Volume, z: int) -> tuple[int, int]:
    """Return the nearest trusted slice at or before z, and that at or after z.

    If one side has none, the other's is returned twice.
    """
    sides = range(z, -1, -1), range(z, volume.array.shape[0])
    candidates = [next((n for n in side if n not in volume.facts.missing), None) for side in sides]
    nearest = [n for n in candidates if n is not None]
    return nearest[0], nearest[-1]


def read_image(
    volume: Volume,
    z: int,
    origin: tuple[int, int],
    shape: tuple[int, int],
    scale: int,
    depth: int = 1,
    hides_fill: bool = False,
) -> NDArray[np.float32]:
    """Return `depth` input slices from z on, on the output's grid, in a tile that may extend past the edges.

    The result is (depth, y, x); `origin` and `shape` are in output pixels. An enlarged tile equals that of
    the whole input, except for two input pixels along inner borders, which are in the halo.
    """
    # Read the input pixels that the tile covers.
    begin = [start // scale for start in origin]
    sides = zip(origin, shape, volume.array.shape[1:], strict=True)
    ends = [min(-(-(start + n) // scale), side) for start, n, side in sides]
    values = volume.tissue((slice(z, z + depth), slice(begin[0], ends[0]), slice(begin[1], ends[1])))

    # Scale and enlarge them, crop them to the tile, and mirror them beyond the edges.
    scaling = volume.intensity.at(range(z, z + depth))
    pixels = enlarge(network_input(values, scaling, hides_fill), scale)
    pixels = pixels[:, origin[0] % scale :, origin[1] % scale :][:, : shape[0], : shape[1]]
    padding = [(0, n - length) for n, length in zip(shape, pixels.shape[1:], strict=True)]
    return pixels if pixels.shape[1:] == shape else np.pad(pixels, [(0, 0), *padding], mode="symmetric")
