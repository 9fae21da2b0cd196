"""Detection of the data bar that scanning microscopes write below an image.

Conventions
-----------
* The height of a bar is given in rows from the bottom of the image; 0 means that there is no bar.
* The *background* is the most common grey of a bar, and *ink* is what contrasts with it. *Inner* ink pixels
  have only ink in their 3 x 3 neighbourhood.
* The *uniformity* of a region is the fraction of its pixels that have its most common grey.
* Metadata take precedence (see `formats.vendors`). Without them a bar is detected by its appearance: text and
  lines of one grey on another, over the whole width, below an image with many greys.
"""

from itertools import takewhile
from typing import Any

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import NDArray

MIN_BAR_ROWS = 12
"""Minimum height of a bar detected by appearance, in pixels."""
MAX_HEIGHT_FRACTION = 0.25
"""Maximum height of a bar detected by appearance, as a fraction of the image height."""
MIN_BACKGROUND_FRACTION = 0.55
"""Minimum fraction of a bar's pixels with its most common grey."""
MIN_TWO_TONE_FRACTION = 0.75
"""Minimum fraction with the two most common greys; anti-aliased text has some in between."""
MIN_LINE_UNIFORMITY = 0.98
"""Minimum uniformity of a row of the border line above a bar."""
MIN_INK_CONTRAST = 0.25
"""Minimum contrast of ink (text and lines), as a fraction of the range of the image."""
MIN_INK_FRACTION = 0.002
"""Minimum fraction of a bar's pixels that are ink."""
MAX_INNER_INK_FRACTION = 0.1
"""If less than this fraction of the ink is inner ink, the ink consists of thin strokes."""
INK_TOLERANCE = 0.03
"""Variation within solid ink, as a fraction of the range of the image."""
MIN_SOLID_INK_FRACTION = 0.3
"""Minimum fraction of the inner ink that is solid."""
MIN_EDGE_STEP = 0.5
"""Minimum rise in the uniformity of rows at the top of a bar; the edge of a section is less straight."""
MAX_IMAGE_UNIFORMITY = 0.3
"""Maximum uniformity of the image just above a bar."""


def detect_data_bar(plane: NDArray[Any]) -> int:
    """Return the number of rows of a data bar, detected in the pixels (y, x) of an image.

    A row belongs to a bar if most of it has one grey; a few rows of text, with more greys, are tolerated. A
    bar has a straight top edge and text (a band of one grey is padding), and lies below many greys.
    """
    if plane.dtype.kind not in "iu" or min(plane.shape) < 4 * MIN_BAR_ROWS:
        return 0
    # The background is the most common grey of the lowest rows.
    height = plane.shape[0]
    max_rows = int(MAX_HEIGHT_FRACTION * height)
    bottom = plane[height - max_rows :]
    greys, counts = np.unique(bottom[-MIN_BAR_ROWS:], return_counts=True)
    background = greys[np.argsort(counts)[-1]]
    background_fractions = (bottom == background).mean(axis=1)
    # Grow the bar upwards, until too many consecutive rows lack that background.
    rows = 0
    for count, fraction in enumerate(background_fractions[::-1], 1):
        if fraction >= MIN_BACKGROUND_FRACTION:
            rows = count
        elif count - rows > MIN_BAR_ROWS:
            break
    if rows < MIN_BAR_ROWS or rows >= max_rows:
        return 0
    # Include up to four rows of a border line, which has one grey apart from its ends.
    rows_above = plane[: height - rows][::-1][:4]  # from the bar upwards
    rows += sum(1 for _ in takewhile(lambda row: _uniformity(row) >= MIN_LINE_UNIFORMITY, rows_above))
    # Accept the bar if it has text and a straight edge, and lies below a real image.
    image = plane[: height - rows]
    bar = plane[height - rows :]
    value_range = float(plane.max()) - float(plane.min()) or 1.0
    contrast = np.abs(bar.astype(np.float64) - background) / value_range
    has_text = _uniformity(bar, greys=2) >= MIN_TWO_TONE_FRACTION and _has_ink(contrast)
    has_edge = max(_uniformity(row) for row in bar[:3]) - _uniformity(image[-2]) >= MIN_EDGE_STEP
    is_below_image = _uniformity(image[-max_rows:]) <= MAX_IMAGE_UNIFORMITY
    return rows if has_text and has_edge and is_below_image else 0


def _has_ink(contrast: NDArray[np.float64]) -> bool:
    """Return whether what stands out from a background is ink: thin strokes, or areas of one grey.

    Tissue in saturated resin is neither.
    """
    ink = contrast > MIN_INK_CONTRAST
    if ink.mean() <= MIN_INK_FRACTION:
        return False
    is_inner = sliding_window_view(ink, (3, 3)).all(axis=(2, 3))  # lacks the outermost rows and columns
    inner = contrast[1:-1, 1:-1][is_inner]
    if inner.size < MAX_INNER_INK_FRACTION * ink.sum():
        return True
    # Thick ink must be solid: much of it has nearly the highest contrast.
    is_solid = inner > np.percentile(inner, 95) - INK_TOLERANCE
    return bool(np.mean(is_solid) >= MIN_SOLID_INK_FRACTION)


def _uniformity(values: NDArray[Any], greys: int = 1) -> float:
    """Return the fraction of pixels that have one of the most common greys; `greys` is their number."""
    _, counts = np.unique(values, return_counts=True)
    return float(sum(np.sort(counts)[-greys:] / values.size))
