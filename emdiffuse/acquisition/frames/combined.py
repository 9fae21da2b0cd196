"""A source (a lazily read stack) that presents several frames as one.

*Frames* are repeated scans of one field. A *data bar* is the strip of text that a microscope adds below the
image; it is passed on unchanged.
"""

import hashlib
from collections.abc import Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.acquisition.frames.averaging import FrameAverage, average_frames
from emdiffuse.acquisition.intensities.counts import announce_float32
from emdiffuse.config.reading import Reading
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


def require_min_size(source: Source) -> None:
    """Refuse images that are too small to be aligned."""
    if min(side.stop for side in source.valid) < MIN_IMAGE_SIDE:
        raise DataError(
            f"{source.name}: the images are too small to be compared; give at least {MIN_IMAGE_SIDE} x "
            f"{MIN_IMAGE_SIDE} pixels"
        )


class AveragedFrames(SourceView):
    """A single image: the aligned average of all slices of the stacks, computed on opening.

    `wrap` takes over the attributes of the first stack, such as `name`, `shape` (z, y, x), `valid` (the box
    (y, x) above the data bar) and `auto_correct` (whether defects may be corrected).
    """

    def __init__(self, stacks: Sequence[Source], reading: Reading) -> None:
        if reading.data_bar == "auto" and stacks[0].upright:
            stacks[0].look_for_data_bar()
        self.wrap(stacks[0])
        self.files = list(dict.fromkeys(file for stack in stacks for file in stack.files))
        self.compute_fingerprint = lambda: b"".join(stack.metadata for stack in stacks)
        require_min_size(stacks[0])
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
