"""Find the empty parts of arrays: blank canvas, or regions in which a mask is not set."""

from typing import Any

import numpy as np
from numpy.typing import NDArray


def uniform_value(values: NDArray[Any]) -> Any:
    """Return the value that fills an array, bit for bit; None if there are several.

    This is nearly instant for an image of tissue, or for a broadcast value.
    """
    # A broadcast axis has a stride of 0, and only its first entry needs to be read.
    distinct = values[tuple(slice(None) if stride else slice(1) for stride in values.strides)]
    bits = distinct.view(f"u{values.itemsize}")
    first = bits.flat[0]
    # A sample of about 60 values rejects most arrays before all values are compared.
    sample = bits.flat[:: bits.size // 61 + 1]
    return values.flat[0] if (sample == first).all() and bits.min() == bits.max() else None


def any_in_ranges(
    mask: NDArray[np.bool_], starts: NDArray[Any], stops: NDArray[Any], axis: int
) -> NDArray[np.bool_]:
    """Return whether a mask is set anywhere from each start to its stop along an axis.

    The ranges may reach beyond the mask. The result has one entry per range along that axis.
    """
    planes = np.moveaxis(mask, axis, 0)
    result = np.empty((len(starts), *planes.shape[1:]), np.bool_)
    for number, (start, stop) in enumerate(zip(starts, stops, strict=True)):
        result[number] = planes[max(start, 0) : max(stop, 0)].any(0)
    return np.moveaxis(result, 0, axis)
