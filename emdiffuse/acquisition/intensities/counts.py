"""Recognise images with only a few electron counts per pixel.

Their restored values lie between the integers, so they are processed as float32 instead of being rounded.
"""

from itertools import product

import numpy as np

from emdiffuse.readers.base import Source
from emdiffuse.runtime.mentions import announce

MAX_COUNT_RANGE = 10
"""Largest range of values at which rounding would undo a noticeable part of the denoising."""
WINDOW_SIDE = 128
"""Side of the windows that are examined, in pixels."""


def has_few_counts(source: Source) -> bool:
    """Return whether integer data span only a few values, in windows spread over them."""
    if source.dtype.kind == "f":
        return False
    depth = source.shape[0]
    height, width = (side.stop for side in source.valid)

    tops = _window_starts(height)
    lefts = _window_starts(width)
    low = np.inf
    high = -np.inf
    for z, top, left in product(dict.fromkeys((0, depth // 2, depth - 1)), tops, lefts):
        window = source.read(
            z, z + 1, slice(top, min(top + WINDOW_SIDE, height)), slice(left, left + WINDOW_SIDE)
        )
        darkest, brightest = np.percentile(window, (0.05, 99.95))  # without hot pixels
        low = min(low, darkest)
        high = max(high, brightest)
        if high - low > MAX_COUNT_RANGE:
            return False
    return bool(high > low)


def _window_starts(length: int) -> list[int]:
    """Return the distinct starts of the windows at the centre and at both ends of an axis."""
    last = max(length - WINDOW_SIDE, 0)
    return list(dict.fromkeys((last // 2, 0, last)))


def use_float32_for_low_counts(source: Source) -> bool:
    """Read a source as float32 from now on if it has few counts, and return whether it has."""
    if not (source.auto_correct and has_few_counts(source)):
        return False
    source.dtype = source.stored = np.dtype(np.float32)
    source.correction_history += "as float32 "
    announce_float32(source.name)
    return True


def announce_float32(name: str) -> None:
    """Log that the result has another type than the input."""
    message = "%s: there are only a few counts per pixel, so the result is float32; %s switches this off"
    announce(message, name, "`auto_correct: false`")
