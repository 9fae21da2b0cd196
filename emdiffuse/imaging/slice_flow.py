"""Interpolate between two slices (y, x) along the optical flow."""

from functools import cached_property

import cv2
import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.warping import identity_map, warp


class FlowInterpolator:
    """Two slices, and interpolation along the optical flow between them.

    The flow from an intermediate slice to either is combined from the two flows between the slices, assuming
    that points move in straight lines (Jiang et al. 2018, doi 10.1109/CVPR.2018.00938, equation 4).
    """

    def __init__(self, first: NDArray[np.float32], second: NDArray[np.float32]) -> None:
        self.first = first
        self.second = second

    @cached_property
    def _flows(self) -> tuple[NDArray[np.float32], NDArray[np.float32]]:
        return slice_flow(self.first, self.second), slice_flow(self.second, self.first)

    def at(self, t: float) -> NDArray[np.float32]:
        """Return the slice at t, from 0 (the first) to 1 (the second)."""
        if t in (0, 1):
            return self.second if t else self.first

        # Convert the flows from OpenCV's layout to (2, y, x), with y first.
        forward, backward = (flow.transpose(2, 0, 1)[::-1] for flow in self._flows)
        positions = identity_map(self.first.shape)
        to_first = t * (t * backward - (1 - t) * forward)
        to_second = (1 - t) * ((1 - t) * forward - t * backward)
        first = warp(self.first, np.asarray(positions + to_first, np.float32))
        second = warp(self.second, np.asarray(positions + to_second, np.float32))
        return np.asarray((1 - t) * first + t * second, np.float32)


def slice_flow(first: NDArray[np.float32], second: NDArray[np.float32]) -> NDArray[np.float32]:
    """Return the optical flow (H, W, 2) from one slice to the next, as (x, y) in pixels.

    Uses OpenCV's dense inverse search (Kroeger et al. 2016, doi 10.1007/978-3-319-46493-0_29). The flow is
    zero for planes below 16 pixels a side.
    """
    if min(first.shape) < 16:
        return np.zeros((*first.shape, 2), np.float32)
    low = float(min(first.min(), second.min()))
    high = float(max(first.max(), second.max()))
    scale = 255 / (high - low) if high > low else 0.0
    gray = [np.rint((plane - low) * scale).astype(np.uint8) for plane in (first, second)]
    method = cv2.DISOpticalFlow.create(cv2.DISOPTICAL_FLOW_PRESET_MEDIUM)
    return np.asarray(method.calc(gray[0], gray[1], np.zeros((*first.shape, 2), np.float32)), np.float32)
