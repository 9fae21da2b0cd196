"""Zeiss CZI files, through Zeiss's own library (pylibCZIrw).

Conventions
-----------
* A scene is an image; the library assembles mosaics. Slices are along the axis Z.
* The library reads one plane, or a part of it, at a time, in one thread.
* Bounding boxes come from the finest level, because those of a pyramid are rounded up.
"""

import threading
from collections.abc import Sequence
from typing import Any
from xml.etree import ElementTree

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import shape_of
from emdiffuse.readers.contents import (
    Axis,
    Channel,
    FileImage,
    Level,
    Location,
    PlanewiseArray,
    single_level_image,
)
from emdiffuse.readers.reasons import ReadFailure
from emdiffuse.runtime.extras import require

DTYPE_BY_PIXEL_TYPE = {"Gray8": "uint8", "Gray16": "uint16", "Gray32Float": "float32"}
LEADING_AXES = "TCZ"
SCALING_XPATH = "Metadata/Scaling/Items/Distance"
CHANNELS_XPATH = "Metadata/Information/Image/Dimensions/Channels/Channel"


def images(location: Location) -> list[FileImage]:
    """Return the scenes of a CZI file."""
    czi = require("pylibCZIrw.czi", "czi", f"{location.file}: reading CZI")
    file = czi.CziReader(str(location.file))
    scenes = file.scenes_bounding_rectangle_no_pyramid
    # Only time, channels, z, scenes (S) and the tiles of a mosaic (M) may have more than one entry.
    range_by_axis = _axis_ranges(file)
    extra_axes = [
        axis for axis, (first, last) in range_by_axis.items() if axis not in "TCZSM" and last - first > 1
    ]
    if extra_axes:
        raise ReadFailure(f"it has an axis {extra_axes[0]} besides z, channels and time; export one part")
    ranges = [range_by_axis.get(axis, (0, 1)) for axis in LEADING_AXES]
    # Choose a type that holds the values of all grayscale channels.
    pixel_types = file.pixel_types.values()
    grey_types = [
        DTYPE_BY_PIXEL_TYPE[pixel_type] for pixel_type in pixel_types if pixel_type in DTYPE_BY_PIXEL_TYPE
    ]
    if not grey_types:
        raise ReadFailure(
            f"its pixels are {', '.join(pixel_types) or 'unknown'}, not grayscale; convert them"
        )
    dtype = np.result_type(*grey_types)
    metadata = ElementTree.fromstring(file.raw_metadata)
    meters = {item.get("Id"): item.findtext("Value") for item in metadata.iterfind(SCALING_XPATH)}
    axes = [Axis("t"), Axis("c"), *(Axis(axis, meters.get(axis), "m") for axis in "ZYX")]
    channels = [Channel(channel.get("Name")) for channel in metadata.iterfind(CHANNELS_XPATH)]
    # Make an image of each scene. Its area is a rectangle with the corner x, y, the width w and the height h.
    areas = sorted(scenes.items()) if len(scenes) > 1 else [(None, file.total_bounding_rectangle_no_pyramid)]
    images = []
    for number, area in areas:
        scene = _open_scene(file, number, area, ranges, dtype)
        level = Level(scene, axes, block=(1, 1, 1, area.h, area.w))
        summary = f"{area.h} x {area.w} {dtype.name}"
        scene_channels = channels if len(channels) == scene.shape[1] else []
        name = "" if number is None else f"scene {number}"
        images.append(single_level_image(level, name=name, summary=summary, channels=scene_channels))
    return images


def _open_scene(
    file: Any, scene: int | None, area: Any, ranges: Sequence[tuple[int, int]], dtype: np.dtype[Any]
) -> PlanewiseArray:
    """Return a scene, with axes (t, c, z, y, x)."""
    lock = threading.Lock()

    def read(plane: tuple[int, ...], part: Any) -> NDArray[Any]:
        y, x = part
        numbers = {axis: n + first for axis, n, (first, _) in zip(LEADING_AXES, plane, ranges, strict=True)}
        box = (area.x + x.start, area.y + y.start, *shape_of((x, y)))  # left, top, width, height
        with lock:
            pixels = file.read(plane=numbers, roi=box, scene=scene)
        if pixels.shape[-1] != 1:
            raise ValueError("this channel is a colour image; convert it to one grayscale channel")
        return np.asarray(pixels[..., 0], dtype)

    return PlanewiseArray([last - first for first, last in ranges], (area.h, area.w), dtype, read, file.close)


def _axis_ranges(file: Any) -> dict[str, tuple[int, int]]:
    """Return start and stop of each axis except y and x; the library's own ranges all begin at 0."""
    positions: dict[str, set[int]] = {}

    def record_position(_: int, block: Any) -> bool:
        for axis, number in block.coordinate.to_dict().items():
            positions.setdefault(str(axis), set()).add(int(number))
        return True  # continue with the next block

    file.enumerate_subblocks(record_position)
    return {axis: (min(numbers), max(numbers) + 1) for axis, numbers in positions.items()}
