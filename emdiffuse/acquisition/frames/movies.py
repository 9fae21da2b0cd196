"""Make training pairs of *movies*: stacks of frames of one field, in a file or as the images of a folder.

The two sides of a pair never share a frame, since a model would learn to keep the noise that they share.

===============  ==========================  =======================================
input            target                      what is trained on
===============  ==========================  =======================================
a movie          none, or its own average    its even frames against its odd ones
a movie          a slow scan                 its average against that scan
an image         a movie                     the image against the other frames
one of scans     their average               that scan against the others
===============  ==========================  =======================================
"""

from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import numpy as np

from emdiffuse.acquisition.frames.combined import MIN_IMAGE_SIDE, AveragedFrames
from emdiffuse.acquisition.frames.drift import common_structure, find_shift
from emdiffuse.acquisition.frames.sources import count_frames, open_pair_image
from emdiffuse.config.reading import Crop, Reading
from emdiffuse.core.boxes import central_box
from emdiffuse.imaging.shared_noise import have_same_noise, shared_noise
from emdiffuse.readers.base import Source
from emdiffuse.readers.listing import source_files
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.runtime.mentions import announce
from emdiffuse.runtime.progress import silence_logging

COMPARED_IMAGES = 12
"""Number of consecutive images by which a volume is distinguished from a movie."""
COMPARISON_WINDOW = 512
"""Side of their central part that is compared, in pixels."""
MIN_LASTING_STRUCTURE = 0.55
"""What the ends of a movie have in common, despite drift and shrinkage, relative to neighbouring frames."""


class Sides(NamedTuple):
    """The input and the target of a pair as single images, and whether that target is a few noisy frames."""

    scan: Source
    target: Source
    is_noisy: bool = False


def movies_among(files: Sequence[Path], reading: Reading) -> list[Path]:
    """Return the files that hold several frames, and the folders whose files hold one each."""
    by_folder = defaultdict(list)
    for file in files:
        by_folder[file.parent].append(file)
    movies = []
    for folder, own in by_folder.items():
        stacks = [file for file in own if count_frames(file, reading) > 1]
        movies += stacks if stacks or len(own) == 1 else [folder]
    return movies


def is_volume(stack: Source) -> bool:
    """Return whether the tissue clearly changes along a stack, whereas frames differ in noise and drift."""
    depth = stack.shape[0]
    count = min(depth, COMPARED_IMAGES)
    if count < 3 or min(stack.shape[1:]) < MIN_IMAGE_SIDE:
        return False
    start = (depth - count) // 2
    window = stack.read(start, start + count, *central_box(stack.shape[1:], COMPARISON_WINDOW))
    images = np.nan_to_num(window.astype(np.float32))
    neighbours = images[count // 2], images[count // 2 + 1]
    if find_shift(*neighbours) is None:
        return False
    ends = ((0, -1), (1, -1), (0, -2))  # one frame may be spoilt
    lasting = max(common_structure(images[first], images[last]) for first, last in ends)
    return lasting < MIN_LASTING_STRUCTURE * common_structure(*neighbours)


def is_movie(path: Path, reading: Reading) -> bool:
    """Return whether a path holds several images that may be frames."""
    return count_frames(path, reading) > 1 and not is_volume(open_pair_image(path, reading))


def refuse_volumes(paths: Sequence[str], reading: Reading) -> None:
    """Refuse to average the slices of a volume, among several stacks that are each taken for a movie."""
    for path in paths:
        with suppress(DataError), silence_logging():  # an unreadable file is reported when its turn comes
            if Path(path).is_file() and is_volume(open_pair_image(Path(path), reading)):
                raise ConfigError(
                    f"{path}: its tissue changes from image to image, so these are slices and not frames; "
                    "leave out `frames`, or to average the scans of one volume, give `enhance` their files "
                    "and a single output file"
                )


def is_labelled_movie(path: str, reading: Reading) -> bool:
    """Return whether the first file at a path states time points, and shows one field throughout."""
    with suppress(DataError, IndexError), silence_logging():
        stack = open_pair_image(source_files(path)[0], reading)
        if stack.frames and not is_volume(stack):
            first, last = (np.asarray(stack.plane(z), np.float32) for z in (0, stack.shape[0] - 1))
            return find_shift(first, last) is not None
    return False


def are_one_field(first: Source, second: Source) -> bool:
    """Return whether two files hold a single image, and either another or a stack that may be frames."""
    shallow, deep = sorted((first, second), key=lambda stack: stack.shape[0])
    return shallow.shape[0] == 1 and not is_volume(deep)


def open_sides(scan: Path, target: Path, further_scans: Sequence[Path], reading: Reading) -> Sides:
    """Open the input and the target of a pair, which are the same path for a movie without a target."""
    first, second = (open_pair_image(path, reading) for path in (scan, target))
    if scan == target:
        return _halves(scan, reading)
    if not (reading.frames or are_one_field(first, second)):
        raise DataError(
            f"{scan}: it has {first.shape[0]} images, and {target} has {second.shape[0]}; give stacks of the "
            "same length, or if these are frames of one field, set `frames: true`"
        )
    if second.shape[0] > 1:
        own_frames = [first.plane(z) for z in range(first.shape[0])]
        numbers = _selected_frames(second, reading)
        others = [z for z in numbers if not any(np.array_equal(second.plane(z), own) for own in own_frames)]
        if not others:
            return _halves(scan, reading)
        mean = _average(scan, _selected_frames(first, reading), reading) if own_frames[1:] else first
        return Sides(mean, _average(target, others, reading), is_noisy=others != numbers)
    if first.shape[0] > 1:
        mean = _average(scan, _selected_frames(first, reading), reading)
        if _is_part_of(first, mean, second):
            announce(
                "%s: this is the average of %s, so those frames predict each other instead", target, scan
            )
            return _halves(scan, reading)
        return Sides(mean, second)
    if further_scans:
        scans = [open_pair_image(path, reading) for path in further_scans]
        if _is_part_of(first, _mean_of([first, *scans], reading), second):
            announce(
                "%s: this is an average with %s, so the other scans are the target instead", target, scan
            )
            return Sides(first, _mean_of(scans, reading), is_noisy=True)
    return Sides(first, second)


def _is_part_of(frames: Source, mean: Source, target: Source) -> bool:
    """Return whether a target was averaged from some frames, whose `mean` is given too."""
    if target.shape != mean.shape:
        return False
    image = target.plane(0)
    return have_same_noise(mean.plane(0), image) or shared_noise(frames.plane(0), image) > 0


def _halves(movie: Path, reading: Reading) -> Sides:
    numbers = _selected_frames(open_pair_image(movie, reading), reading)
    if len(numbers) < 2:
        raise DataError(f"{movie}: fewer than two frames are left; correct `crop` and `without`")
    even, odd = (_average(movie, numbers[start::2], reading) for start in (0, 1))
    return Sides(even, odd, is_noisy=True)


def _selected_frames(movie: Source, reading: Reading) -> list[int]:
    numbers = range(movie.shape[0])[slice(*reading.cropped_slices or (None,))]
    return [z for z in numbers if z not in reading.without]


def _average(movie: Path, numbers: Sequence[int], reading: Reading) -> Source:
    """Return the aligned average of some frames of a movie."""
    stack = open_pair_image(movie, reading)
    if len(numbers) == 1:
        stack.crop(Crop(z=(numbers[0], numbers[0] + 1)))
        return stack
    others = tuple(z for z in range(stack.shape[0]) if z not in numbers)
    return AveragedFrames([stack], reading.but(without=others))


def _mean_of(scans: Sequence[Source], reading: Reading) -> Source:
    return AveragedFrames(scans, reading.but(without=())) if len(scans) > 1 else scans[0]
