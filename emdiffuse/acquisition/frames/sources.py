"""Open paths and arrays as sources, and with `frames` align and average the repeated scans of one field."""

from pathlib import Path
from typing import Any

from emdiffuse.config import Dataset
from emdiffuse.config.reading import ALL_CHANNELS, Reading
from emdiffuse.config.removed_keys import removed_key_error
from emdiffuse.readers import open_array, open_source
from emdiffuse.readers.base import Source
from emdiffuse.runtime.errors import DataError


def open_combined(
    data: Any, reading: Reading, repair: bool = False, images: bool = False, canvas: bool = False
) -> Source:
    """Open a path, URL or array; with `reading.frames` also a list of them, one for each frame.

    `repair`, `images` and `canvas` are passed on to `readers.open_source`.
    """
    is_list = isinstance(data, list | tuple)
    if not reading.frames:
        if is_list:
            raise DataError(
                f"a {type(data).__name__} is neither a path nor an array; give one array, or set "
                "`frames: true` to average scans of one field"
            )
        source = _open_stack(data, reading, repair, images, canvas)
        source.repair = repair
        return source
    from emdiffuse.acquisition.frames.combined import AveragedFrames  # imports OpenCV

    if is_list and not data:
        raise DataError("the list of frames is empty; give two or more")
    as_stored = reading.but(frames=False, without=())
    stacks = [
        _open_stack(item, as_stored, repair=False, images=True) for item in (data if is_list else [data])
    ]
    return AveragedFrames(stacks, reading)


def open_dataset(dataset: Dataset) -> Source:
    """Open the `source` of a dataset."""
    return open_combined(
        dataset.source, dataset.reading, dataset.repairs_slices, bool(dataset.images), dataset.on_canvas
    )


def open_pair_image(path: Path, reading: Reading) -> Source:
    """Open a file of an image pair, without the options that select the same part of both files."""
    return open_combined(path, reading.but(crop=None, without=()), images=True)


def _open_stack(data: Any, reading: Reading, repair: bool, images: bool, canvas: bool = False) -> Source:
    is_path = isinstance(data, str | Path)
    if reading.channel == ALL_CHANNELS:
        raise removed_key_error("channel: all", data if is_path else "the array")
    return open_source(data, repair, reading, images, canvas) if is_path else open_array(data, reading)
