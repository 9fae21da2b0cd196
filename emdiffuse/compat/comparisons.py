"""Complete the comparisons of results with their measured slices that version 0.6.0 saved."""

from __future__ import annotations

from typing import Any

import numpy as np
from numpy.typing import NDArray

MAX_JUDGED_NOISE = 0.3
"""Fraction of the detail from which noise hides a blur. That version did not consult the adjacent slices."""


def complete_comparison(saved: dict[str, NDArray[Any]]) -> dict[str, NDArray[Any]]:
    """Return the saved arrays of a `ResultComparison`, with those that are missing."""
    unjudged = np.flatnonzero(saved["explained"] > MAX_JUDGED_NOISE)
    return {"unjudged": unjudged, "is_doubtful": np.array(False), "fraction": np.array(np.nan)} | saved
