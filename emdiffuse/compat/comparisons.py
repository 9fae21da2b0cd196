"""Complete the comparisons of results with their measured slices that earlier versions saved."""

from typing import Any

import numpy as np
from numpy.typing import NDArray

MAX_JUDGED_NOISE = 0.3
"""Fraction of the detail from which noise hides a blur. Version 0.6.0 did not consult the adjacent slices."""
MAX_KEPT_BY_BLUR = 0.6
"""Fraction of the detail that rules a blur out."""


def complete_comparison(saved: dict[str, NDArray[Any]]) -> dict[str, NDArray[Any]]:
    """Return the saved arrays of a `ResultComparison`, with those that are missing."""
    if not saved.get("is_doubtful", True):  # version 0.7.0 also listed slices that cannot be blurred
        return saved | {"unjudged": np.array([], int)}
    may_be_blurred = (saved["explained"] > MAX_JUDGED_NOISE) & (saved["kept"] <= MAX_KEPT_BY_BLUR)
    return {"unjudged": np.flatnonzero(may_be_blurred), "fraction": np.array(np.nan)} | saved
