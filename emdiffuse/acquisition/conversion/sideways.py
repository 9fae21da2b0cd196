"""Refuse an array whose sections lie along another axis than the one that is read as z.

The *step* of an axis is the mean difference between neighbouring voxels along it. In a sound stack, no step
within a slice is much larger than that between slices. In a stack that is read *sideways*, the step between
its sections is much larger than both others.
"""

from collections.abc import Sequence
from typing import Any

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import NDArray

from emdiffuse.acquisition.conversion.sizes import SQUARE_TOLERANCE
from emdiffuse.config.voxel_sizes import size_setting
from emdiffuse.imaging.sampling import central_windows
from emdiffuse.readers.base import Source
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.remedies import Remedy, advise

MIN_STEP_RATIO = 1.4
"""Ratio of the steps from which a stack is sideways; sound ones have up to 1.2, and most others over 2."""
MIN_STRIPE_LENGTH = 35
"""Length from which a line counts as a stripe, in pixels."""
WINDOW_SHAPE = (3, 192)
"""Number of slices of a sampled window, and its side in pixels."""
SAMPLED_WINDOWS = 3
"""Number of windows that must all show it."""
MIN_SECTION_SIDE = 32
"""Side of the smallest sections that are judged, in pixels."""


def require_sections_along_z(source: Source, size: Sequence[float]) -> None:
    """Refuse a stack whose images clearly contradict its axes, unless the user has stated these."""
    _, height, width = size
    is_one_array = "z" in source.stored_axes and not source.frames
    has_square_pixels = abs(height - width) <= SQUARE_TOLERANCE * height  # otherwise the steps must differ
    if source.trusted_axes or not (is_one_array and has_square_pixels):
        return
    if axis := _axis_of_sections(source):
        raise DataError(
            f"{source.name}: its sections seem to lie along {axis}, where the tissue changes much faster "
            f"than along z; {advise(_remedy(source, axis, size))}, or state `axes: {source.stored_axes}` if "
            "they do not"
        )
    source.trusted_axes = True


def _axis_of_sections(source: Source) -> str | None:
    """Return "y" or "x" if the sections clearly follow each other along that axis."""
    depth, side = WINDOW_SHAPE
    _, second_longest, _ = sorted(source.shape)
    if min(source.shape[0], second_longest) < MIN_SECTION_SIDE or min(source.shape) < 2:
        return None
    slices = range(source.shape[0] - depth + 1)
    windows = central_windows(source.voxels, slices, side, SAMPLED_WINDOWS, source.valid)
    axes = {_coarse_axis(source.read(z, z + depth, y, x)) for z, y, x in windows}
    return axes.pop() if len(axes) == 1 else None


def _coarse_axis(voxels: NDArray[Any]) -> str | None:
    """Return the lateral axis whose step is much larger than both others, if there is one."""
    values = voxels.astype(np.float32)
    for name, axis, other_axis in (("y", 1, 2), ("x", 2, 1)):
        # Stripes, such as curtains, change slowly along the other lateral axis, and do not count.
        detail = values - _running_mean(values, MIN_STRIPE_LENGTH, other_axis)
        other_steps = _step(detail, 0), _step(detail, other_axis)
        if min(other_steps) > 0 and _step(detail, axis) >= MIN_STEP_RATIO * max(other_steps):
            return name
    return None


def _step(values: NDArray[np.float32], axis: int) -> float:
    """Return the step along an axis, after averaging along the other two, since noise evens out the steps."""
    differences = np.diff(values, axis=axis)
    for other_axis in {0, 1, 2} - {axis}:
        differences = _running_mean(differences, 3, other_axis)
    return float(np.abs(differences).mean())


def _running_mean(values: NDArray[np.float32], length: int, axis: int) -> NDArray[np.float32]:
    """Average over an odd `length` along an axis; importing SciPy for this would delay every start."""
    margins = [(length // 2,) * 2 if each == axis else (0, 0) for each in range(3)]
    windows = sliding_window_view(np.pad(values, margins, "symmetric"), length, axis)
    return np.asarray(windows.mean(-1))


def _remedy(source: Source, axis: str, size: Sequence[float]) -> Remedy:
    """Return the settings that read the sections as slices, without transposing them."""
    # The libraries for NIfTI and NRRD reverse the order of the axes, so that the first one is stored last.
    renamed = "yxz" if axis == "x" and source.directions is None else {"x": "xyz", "y": "yzx"}[axis]
    settings: dict[str, Any] = {"axes": source.stored_axes.translate(str.maketrans("zyx", renamed))}
    if len(set(source.stated_size)) > 1:  # the stated sides would follow the axes
        settings |= {"voxel_size": size_setting(*size), "override": True, "factor": None}
    return Remedy(settings, source=source.name)
