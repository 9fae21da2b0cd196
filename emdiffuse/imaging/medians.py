"""The median of a few hundred values, for which `numpy.median` spends most of its time on overhead."""

from typing import Any

import numpy as np
from numpy.typing import ArrayLike


def median(values: ArrayLike) -> Any:
    """Return the median along the first axis of finite values."""
    ordered = np.sort(values, 0)
    return (ordered[(len(ordered) - 1) // 2] + ordered[len(ordered) // 2]) / 2
