"""Sources (lazily read stacks) that present several frames, or several detectors, as one.

*Frames* are repeated scans of one field. A *data bar* is the strip of text that a microscope adds below the
image; it is passed on unchanged.
"""

import hashlib
from collections.abc import Sequence
from itertools import product
from math import ceil
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.acquisition.frames.averaging import FrameAverage, average_frames
from emdiffuse.acquisition.frames.detectors import (
    HALO,
    DetectorMatch,
    fuse_detectors,
    match_detector,
    shows_structure,
)
from emdiffuse.acquisition.intensities.counts import announce_float32
from emdiffuse.config.reading import Reading
from emdiffuse.core.boxes import Box, expand, relative_to, shape_of
from emdiffuse.imaging.sampling import tissue_region
from emdiffuse.imaging.warping import Image
from emdiffuse.readers.base import Source
from emdiffuse.readers.contents import format_shape
from emdiffuse.readers.corrected import SourceView
from emdiffuse.readers.reasons import warn_once
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.runtime.mentions import announce
from emdiffuse.runtime.progress import logger
from emdiffuse.stores.intensity import cast_to

AUTO_CORRECT_HINT = "; `auto_correct: false` switches this off"
MIN_IMAGE_SIDE = 32
"""Pixels below which images are too small to be compared."""
MIN_INTEGER_STD = 4.0
"""An average with a smaller standard deviation, as of electron counts, is not rounded but kept as float32."""
PATCH_SIDE = 64
"""Side of the patches in which detectors are compared, in pixels."""
PATCHES_PER_SIDE = 6
"""Maximum number of these patches along each side of a slice."""
SAMPLED_SLICES = 4
"""Maximum number of slices from which they are taken."""


class _CombinedSource(SourceView):
    """A source computed from several parts, with the metadata of the `primary` one.

    `wrap` keeps the primary part as `_source`, and takes over its attributes, such as `name`, `shape` (z, y,
    x), `valid` (the box (y, x) above the data bar) and `auto_correct` (whether defects may be corrected).
    """

    def __init__(self, primary: Source, parts: Sequence[Source], reading: Reading) -> None:
        if reading.data_bar == "auto" and primary.upright:
            primary.look_for_data_bar()
        self.wrap(primary)
        self.files = list(dict.fromkeys(file for part in parts for file in part.files))
        self.compute_fingerprint = lambda: b"".join(part.metadata for part in parts)
        _require_min_size(primary)


def _require_min_size(source: Source) -> None:
    if min(side.stop for side in source.valid) < MIN_IMAGE_SIDE:
        raise DataError(
            f"{source.name}: the images are too small to be compared; give at least {MIN_IMAGE_SIDE} x "
            f"{MIN_IMAGE_SIDE} pixels"
        )


class AveragedFrames(_CombinedSource):
    """A single image: the aligned average of all slices of the stacks, computed on opening."""

    def __init__(self, stacks: Sequence[Source], reading: Reading) -> None:
        super().__init__(stacks[0], stacks, reading)
        _require_compatible(stacks)
        frames = [(stack, z) for stack in stacks for z in range(stack.shape[0])]

        def read(number: int) -> Image:
            stack, z = frames[number]
            return np.asarray(stack.plane(z), np.float32)

        numbers = self._select_frames(len(frames), reading)
        average = average_frames(lambda number: read(number)[self.valid], numbers, self.auto_correct)
        if average is None:
            raise DataError(
                f"{self.name}: no two frames are recognisable as separate scans of the same field; restore "
                "them one by one, without `frames`"
            )

        # Keep the data bar of the first frame that was used, and avoid rounding a few counts.
        self._log_average(average, [stack.name for stack, _ in frames])
        image = read(next(iter(average.weights)))
        image[self.valid] = average.image
        if self.auto_correct and self.dtype.kind != "f" and average.image.std() < MIN_INTEGER_STD:
            announce_float32(self.name)
            self.dtype = self.stored = np.dtype(np.float32)
        self._image = cast_to(image, self.dtype)[None]

        # The metadata now describe a single image.
        self.shape = self.block = (1, *self.shape[1:])
        self.placement = self.placement.for_averaged_frames()
        if self.voxel_size is not None:
            self.voxel_size = (None, *self.voxel_size[1:])
        self.flat = True
        self.frames = False
        self.interval = None
        self.missing = ()
        self.correction_history += (
            f"frames averaged {hashlib.sha256(self._image.tobytes()).hexdigest()[:16]} "
        )

    def _select_frames(self, count: int, reading: Reading) -> list[int]:
        if reading.without and max(reading.without) >= count:
            raise ConfigError(
                f"{self.name}: `without` names frame {max(reading.without)}, but the last one is {count - 1}"
            )
        numbers = sorted(set(range(count)) - set(reading.without))
        if len(numbers) < 2:
            raise DataError(f"{self.name}: `frames` needs two or more frames; give a stack, or several files")
        return numbers

    def _log_average(self, average: FrameAverage, names: Sequence[str]) -> None:
        for number, reason in sorted(average.rejected.items()):
            # Frames with any other reason cannot be aligned, so they are left out whatever the setting.
            remedy = AUTO_CORRECT_HINT if reason in ("duplicate", "blurred") else ""
            warn_once(
                "%s: frame %d (counted from 0) is left out: %s%s", names[number], number, reason, remedy
            )
        if average.bad_pixels:
            message = "%s: %d hot or dead pixels of the camera are ignored where other frames cover them"
            announce(message + AUTO_CORRECT_HINT, self.name, average.bad_pixels)
        if average.has_fixed_pattern:
            warn_once(
                "%s: the camera has a fixed pattern, so the frames are aligned only rigidly, and traces of "
                "it may remain unless you apply a gain reference first" + AUTO_CORRECT_HINT,
                self.name,
            )
        weights = average.weights.values()
        logger.info(
            "%s: averaged %d of %d frames, with weights of %.2f to %.2f and a drift of up to %.1f pixels",
            self.name, len(weights), len(names), min(weights), max(weights), average.drift,
        )  # fmt: skip

    def _where(self, z: int) -> str:
        return self.name

    def _read(self, z0: int, z1: int, y: slice, x: slice) -> NDArray[Any]:
        return self._image[z0:z1, y, x].copy()


def _require_compatible(stacks: Sequence[Source]) -> None:
    def describe(stack: Source) -> str:
        return f"{format_shape(stack.shape[1:])} pixels of {stack.dtype}"

    for stack in stacks:
        if len(stacks) > 1 and stack.shape[0] > 1:
            raise DataError(
                f"{stack.name}: this is a stack of {stack.shape[0]} images; give either one stack of frames, "
                "or several single images"
            )
        if describe(stack) != describe(stacks[0]):
            raise DataError(
                f"{stack.name}: has {describe(stack)}, but {stacks[0].name} has {describe(stacks[0])}; give "
                "frames of the same size and type"
            )


class FusedDetectors(_CombinedSource):
    """The first channel that shows structure, with its noise reduced by the others.

    Weights are estimated once, from patches spread over the stack. Voxels are computed when they are read,
    and any region equals the same region of the whole.
    """

    def __init__(self, channels: Sequence[Source], reading: Reading) -> None:
        _require_min_size(channels[0])
        region = tissue_region(channels[0].voxels, channels[0].valid)
        samples = [_sample_patches(channel, region) for channel in channels]
        primary = next((number for number, patches in enumerate(samples) if shows_structure(patches)), 0)
        super().__init__(channels[primary], channels, reading)
        self.correction_history += "detectors fused "
        self._matches: dict[Source, DetectorMatch] = {}
        names = [channel.channel or str(number) for number, channel in enumerate(channels)]
        for channel, patches, name in zip(channels, samples, names, strict=True):
            if channel is self._source:
                continue
            match = match_detector(samples[primary], patches, self.auto_correct)
            if match is None:
                message = (
                    "%s: channel %s is left out: its contrast or position does not agree with channel %s"
                )
                warn_once(message, self.name, name, names[primary])
                continue
            self._matches[channel] = match
            if any(match.offset):
                message = "%s: channel %s is moved by %.1f pixels to match channel %s"
                announce(
                    message + AUTO_CORRECT_HINT, self.name, name, np.hypot(*match.offset), names[primary]
                )
            inverted = ", inverted," if match.gain < 0 else ""
            logger.info(
                "%s: channel %s%s is added to channel %s where they agree, with a relative weight of %.2f",
                self.name, name, inverted, names[primary], match.weights[0],
            )  # fmt: skip

    def _read(self, z0: int, z1: int, y: slice, x: slice) -> NDArray[Any]:
        window = expand((y, x), HALO, self.shape[1:])
        primary, *secondaries = (part.read(z0, z1, *window) for part in (self._source, *self._matches))
        rows = self.valid[0].stop - window[0].start  # the rows of the window that lie above the data bar
        for z in range(z1 - z0 if rows > 0 else 0):
            first, *others = (stack[z, :rows].astype(np.float32) for stack in (primary, *secondaries))
            primary[z, :rows] = cast_to(
                fuse_detectors(first, others, list(self._matches.values())), self.dtype
            )
        return primary[:, *relative_to((y, x), window)].copy()


def _sample_patches(source: Source, region: Box) -> list[Image]:
    """Read patches on a regular grid in a region (y, x) of a few slices."""
    depth = source.shape[0]

    def patch_starts(first: int, length: int) -> NDArray[Any]:
        count = min(ceil(length / PATCH_SIDE), PATCHES_PER_SIDE)
        return first + np.linspace(0, max(length - PATCH_SIDE, 0), count, dtype=int)

    height, width = shape_of(region)
    tops = patch_starts(region[0].start, height)
    lefts = patch_starts(region[1].start, width)
    boxes = [
        np.s_[top : top + PATCH_SIDE, left : left + PATCH_SIDE]
        for top, left in product(tops.tolist(), lefts.tolist())
    ]
    patches = []
    for z in np.linspace(0, depth - 1, min(depth, SAMPLED_SLICES), dtype=int).tolist():
        plane = source.plane(z) if source.decodes_whole_slices else None  # to decode it only once
        for box in boxes:
            patch = source.plane(z, *box) if plane is None else plane[box]
            patches.append(np.nan_to_num(patch.astype(np.float32)))
    return patches
