"""Open paths and arrays as sources, and with `frames` align and average the repeated scans of one field."""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from emdiffuse.acquisition.pairs.names import role_of
from emdiffuse.config import Dataset
from emdiffuse.config.reading import ALL_CHANNELS, Reading
from emdiffuse.config.removed_keys import removed_key_error
from emdiffuse.readers import open_array, open_source
from emdiffuse.readers.base import Source
from emdiffuse.readers.listing import pattern_for, source_files
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.progress import silence_logging


def open_combined(
    data: Any, reading: Reading, repair: bool = False, images: bool = False, canvas: bool = False
) -> Source:
    """Open a path, URL or array; with `reading.frames` also a list of them, one for each frame or scan.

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
    if len(stacks) > 1 and all(stack.shape[0] > 1 and not stack.frames for stack in stacks):
        return _open_scans(data, reading.but(frames=False), repair, images)
    return AveragedFrames(stacks, reading)


def files_of_scans(pattern: str, scans: Sequence[str]) -> list[list[Path]]:
    """Return the files of each of the `scans`: the folders or words by which a pattern's files differ."""
    files = source_files(pattern)
    folder = os.path.commonpath([file.parent for file in files])
    roles = {file: role_of(file.relative_to(folder).as_posix(), scans) for file in files}
    return [[file for file in files if roles[file] == scan] for scan in scans]


def open_repeated(pattern: str, scans: Sequence[str], reading: Reading, repair: bool, images: bool) -> Source:
    """Open the average of the `scans` among the files of a pattern."""
    sources = [pattern_for(own) if own[1:] else own[0] for own in files_of_scans(pattern, scans) if own]
    if len(sources) < 2 or None in sources:
        raise DataError(f"{pattern}: its files are not named after the scans {list(scans)}; correct `scans`")
    source = _open_scans(sources, reading, repair, images)
    source.name = pattern
    return source


def _open_scans(scans: Sequence[Any], reading: Reading, repair: bool, images: bool) -> Source:
    from emdiffuse.acquisition.frames.scans import AveragedScans  # imports OpenCV

    return AveragedScans([open_combined(scan, reading, repair, images) for scan in scans], reading)


def open_dataset(dataset: Dataset) -> Source:
    """Open the `source` of a dataset."""
    options = (dataset.reading, dataset.repairs_slices, bool(dataset.images))
    if dataset.source and dataset.scans:
        return open_repeated(dataset.source, dataset.scans, *options)
    return open_combined(dataset.source, *options, dataset.on_canvas)


def open_pair_image(path: Path, reading: Reading) -> Source:
    """Open a file of an image pair, without the options that select the same part of both files."""
    step = reading.step if path.is_dir() else None  # the other side may be a folder of frames
    return open_combined(path, reading.but(crop=None, without=(), frames=False, step=step), images=True)


def count_frames(path: Path | str, reading: Reading) -> int:
    """Return the number of images at a path; 1 if it is unreadable, which is reported when it is read."""
    try:
        with silence_logging():
            return open_pair_image(Path(path), reading).shape[0]
    except DataError:
        return 1


def _open_stack(data: Any, reading: Reading, repair: bool, images: bool, canvas: bool = False) -> Source:
    is_path = isinstance(data, str | Path)
    if reading.channel == ALL_CHANNELS:
        raise removed_key_error("channel: all", data if is_path else "the array")
    return open_source(data, repair, reading, images, canvas) if is_path else open_array(data, reading)
