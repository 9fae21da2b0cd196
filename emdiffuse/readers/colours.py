"""Read a grey image that is stored as RGB, perhaps with a coloured frame, scale bar or text drawn over it."""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.readers.reasons import ReadFailure

COLOUR_IMAGE = (
    "this is a colour image with different red, green and blue; convert it to one grayscale channel"
)
MIN_COLOUR_SPREAD = 0.05
"""Difference of red, green and blue, as a fraction of white, up to which a pixel is still grey."""
MAX_TINTED_FRACTION = 0.5
"""Fraction of the pixels in which they may differ at all, as they do around an annotation in a JPEG."""
MAX_STRAY_FRACTION = 0.02
"""Fraction of the pixels that may have any colours."""
MAX_DRAWN_FRACTION = 0.25
"""Fraction of the pixels that may be coloured if they were drawn in a few inks."""
MAX_INKS = 4
"""Number of colours that then make up most of them."""


def has_colour(samples: NDArray[Any]) -> bool:
    """Return whether red, green and blue differ in any pixel of an array (..., samples)."""
    colours = _without_alpha(samples)
    return bool((colours != colours[..., :1]).any())


def to_grey(samples: NDArray[Any]) -> NDArray[Any]:
    """Return the brightest of red, green and blue.

    That keeps grey pixels, and makes a pure colour white, the ink by which annotations are recognised.
    """
    grey: NDArray[Any] = _without_alpha(samples).max(axis=-1)
    return grey


def annotated_fraction(image: NDArray[Any]) -> float:
    """Return the fraction of coloured pixels in an image (y, x, samples), and refuse a real colour image."""
    colours = _without_alpha(image)
    spread = np.ptp(colours.astype(np.float32), axis=-1)
    if np.mean(spread > 0) > MAX_TINTED_FRACTION:
        raise ReadFailure(COLOUR_IMAGE)
    is_coloured = spread > MIN_COLOUR_SPREAD * float(colours.max())
    require_annotations(colours[is_coloured], is_coloured.size)
    return float(is_coloured.mean())


def require_annotations(coloured: NDArray[Any], pixels: int) -> None:
    """Refuse an image of so many `pixels` unless its `coloured` ones (n, 3) are few, or drawn over it."""
    if len(coloured) <= MAX_STRAY_FRACTION * pixels:
        return
    if len(coloured) <= MAX_DRAWN_FRACTION * pixels:
        _, counts = np.unique(coloured, axis=0, return_counts=True)
        if 2 * np.sort(counts)[-MAX_INKS:].sum() > len(coloured):
            return
    raise ReadFailure(COLOUR_IMAGE)


def _without_alpha(samples: NDArray[Any]) -> NDArray[Any]:
    has_alpha = samples.shape[-1] in (2, 4)  # gray and alpha, or RGBA
    return samples[..., :-1] if has_alpha else samples
