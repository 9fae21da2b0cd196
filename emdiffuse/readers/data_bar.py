"""Detection of the data bar that scanning microscopes write below an image.

Conventions
-----------
* Rows are counted from the bottom; 0 means that there is none.
* Metadata take precedence (see `formats.vendors`). Without them a bar is detected by its appearance: text and
  lines of one grey on another, over the whole width, below an image with many greys.
"""

from __future__ import annotations

from itertools import takewhile
from typing import Any

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import NDArray

MIN_ROWS = 12
"""Minimum height of a bar detected by appearance, in pixels."""
MAX_HEIGHT = 0.25
"""Maximum height of a bar detected by appearance, as a fraction of the image height."""
MIN_BACKGROUND = 0.55
"""Minimum fraction of a bar's pixels with its most common grey."""
TWO_TONES = 0.75
"""Minimum fraction with the two most common greys; anti-aliased text has some in between."""
LINE = 0.98
"""Minimum fraction of one grey in the line above a bar."""
INK_CONTRAST, MIN_INK = 0.25, 0.002
"""Minimum contrast of text, as a fraction of the range of the image, and its minimum share of the bar."""
MAX_INNER = 0.1
"""Fraction of the ink that is surrounded by ink, below which it consists of thin strokes."""
INK_TOLERANCE, MIN_SOLID = 0.03, 0.3
"""Variation of solid ink, as a fraction of the range of the image, and its minimum share of the inner ink."""
EDGE = 0.5
"""Minimum step in the fraction of one grey at the top of a bar; the edge of a section is less straight."""
IMAGE_TONE = 0.3
"""Maximum fraction of one grey in an image."""


def detect_data_bar(plane: NDArray[Any]) -> int:
    """Return the number of rows of a data bar, detected in the pixels (y, x) of an image.

    A row belongs to a bar if most of it has one grey; a few rows of text, with more greys, are tolerated. A
    bar has a straight top edge and text (a band of one grey is padding), and lies below many greys.
    """
    if plane.dtype.kind not in "iu" or min(plane.shape) < 4 * MIN_ROWS:
        return 0
    height = plane.shape[0]
    max_rows = int(MAX_HEIGHT * height)
    bottom = plane[height - max_rows :]
    greys, counts = np.unique(bottom[-MIN_ROWS:], return_counts=True)
    background = greys[np.argsort(counts)[-1]]
    flat = (bottom == background).mean(axis=1)
    rows = 0
    for count, fraction in enumerate(flat[::-1], 1):
        if fraction >= MIN_BACKGROUND:
            rows = count
        elif count - rows > MIN_ROWS:
            break
    if rows < MIN_ROWS or rows >= max_rows:
        return 0
    upwards = plane[: height - rows][:-5:-1]  # a bar may begin with a line of one grey, apart from its ends
    rows += sum(1 for _ in takewhile(lambda row: _uniformity(row) >= LINE, upwards))
    image = plane[: height - rows]
    bar = plane[height - rows :]
    span = float(plane.max()) - float(plane.min()) or 1.0
    contrast = np.abs(bar.astype(np.float64) - background) / span
    has_text = _uniformity(bar, greys=2) >= TWO_TONES and _is_drawn(contrast)
    has_edge = max(map(_uniformity, bar[:3])) - _uniformity(image[-2]) >= EDGE
    is_below_image = _uniformity(image[-max_rows:]) <= IMAGE_TONE
    return rows if has_text and has_edge and is_below_image else 0


def _is_drawn(contrast: NDArray[np.float64]) -> bool:
    """Return whether what stands out from a background is ink: thin strokes, or areas of one grey.

    Tissue in saturated resin is neither.
    """
    ink = contrast > INK_CONTRAST
    if ink.mean() <= MIN_INK:
        return False
    inner = contrast[1:-1, 1:-1][sliding_window_view(ink, (3, 3)).all(axis=(2, 3))]
    if inner.size < MAX_INNER * ink.sum():
        return True
    return bool(np.mean(inner > np.percentile(inner, 95) - INK_TOLERANCE) >= MIN_SOLID)


def _uniformity(values: NDArray[Any], greys: int = 1) -> float:
    """Return the fraction of some pixels that have the most common grey, or one of so many."""
    _, counts = np.unique(values, return_counts=True)
    return float(sum(np.sort(counts)[-greys:] / values.size))
