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
from itertools import chain, islice
from pathlib import Path
from typing import NamedTuple

import numpy as np

from emdiffuse.acquisition.frames.combined import MIN_IMAGE_SIDE, AveragedFrames
from emdiffuse.acquisition.frames.drift import common_structure, find_shift
from emdiffuse.acquisition.frames.sources import count_frames, open_pair_image
from emdiffuse.config.reading import Crop, Reading
from emdiffuse.core.boxes import central_box
from emdiffuse.imaging.fill import with_mean_for_nan
from emdiffuse.imaging.shared_noise import have_same_noise, shared_noise
from emdiffuse.imaging.warping import Image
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
FEW_IMAGES = 4
"""Number of images that are compared in a stack that is too short for that."""
MIN_BRIEF_STRUCTURE = 0.85
"""What their ends have in common in a movie; in FIB-SEM with cubic voxels, it is 0.75 to 0.81."""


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
    if lasting < MIN_LASTING_STRUCTURE * common_structure(*neighbours):
        return True
    return count < COMPARED_IMAGES and _changes_at_once(images[:FEW_IMAGES])


def _changes_at_once(images: Image) -> bool:
    """Return whether the first and the last image resemble their neighbours more than each other."""
    ends = (images[:2], images[-2:])
    if any(find_shift(*end) is None for end in ends):  # a spoilt frame
        return False
    weakest = min(common_structure(*end) for end in ends)
    return common_structure(images[0], images[-1]) < MIN_BRIEF_STRUCTURE * weakest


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


def has_labelled_movie(paths: Sequence[str], reading: Reading) -> bool:
    """Return whether the first stack at some paths states time points, and shows one field throughout."""
    with suppress(DataError, StopIteration), silence_logging():
        files = islice(chain.from_iterable(map(source_files, paths)), COMPARED_IMAGES)
        stack = open_pair_image(next(file for file in files if count_frames(file, reading) > 1), reading)
        if stack.frames and not is_volume(stack):
            first, last = (np.asarray(stack.plane(z), np.float32) for z in (0, stack.shape[0] - 1))
            return find_shift(first, last) is not None
    return False


def are_one_field(first: Source, second: Source) -> bool:
    """Return whether two files hold a single image, and either another or a stack that may be frames."""
    shallow, deep = sorted((first, second), key=lambda stack: stack.shape[0])
    states_slices = deep.shape[0] > 1 and not deep.frames and deep.stated_size[0] is not None
    return shallow.shape[0] == 1 and not (states_slices or is_volume(deep))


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
        return _against_movie(scan, target, reading)
    if first.shape[0] > 1:
        return _movie_against_image(scan, target, reading)
    return _against_image(first, second, further_scans, reading)


def _against_movie(scan: Path, target: Path, reading: Reading) -> Sides:
    """Return an image or a movie, and those frames of another movie that it does not contain."""
    first, second = (open_pair_image(path, reading) for path in (scan, target))
    own_frames = [first.plane(z) for z in range(first.shape[0])]
    numbers = _selected_frames(second, reading)
    others = [z for z in numbers if not any(np.array_equal(second.plane(z), own) for own in own_frames)]
    if not others:
        return _halves(scan, reading)
    mean = _average(scan, _selected_frames(first, reading), reading) if own_frames[1:] else first
    return Sides(mean, _average(target, others, reading), is_noisy=others != numbers)


def _movie_against_image(movie: Path, target: Path, reading: Reading) -> Sides:
    """Return the average of a movie and a target, or the movie's halves if the target is that average."""
    frames, image = (open_pair_image(path, reading) for path in (movie, target))
    mean = _average(movie, _selected_frames(frames, reading), reading)
    if not _is_part_of(frames, mean, image):
        return Sides(mean, image)
    announce("%s: this is the average of %s, so those frames predict each other instead", target, movie)
    return _halves(movie, reading)


def _against_image(scan: Source, target: Source, further_scans: Sequence[Path], reading: Reading) -> Sides:
    """Return a scan and its target, or the further scans instead if the target is the average of all."""
    others = [open_pair_image(path, reading) for path in further_scans]
    if not (others and _is_part_of(scan, _mean_of([scan, *others], reading), target)):
        return Sides(scan, target)
    message = "%s: this is an average with %s, so the other scans are the target instead"
    announce(message, target.name, scan.name)
    return Sides(scan, _mean_of(others, reading), is_noisy=True)


def _is_part_of(frames: Source, mean: Source, target: Source) -> bool:
    """Return whether a target was averaged from some frames, whose `mean` is given too."""
    if target.shape != mean.shape:
        return False
    frame, average, image = (with_mean_for_nan(source.plane(0)) for source in (frames, mean, target))
    return have_same_noise(average, image) or shared_noise(frame, image) > 0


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
