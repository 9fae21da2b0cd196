"""Overlap of structures segmented without learned weights: membranes, and large dark regions.

Conventions
-----------
* Planes are (rows, columns) of any real dtype, dark on bright as heavy metals stain; masks are boolean.
  Lengths are in nanometers, and `voxel` is the side of a pixel.
* Nothing is tuned by hand: Otsu's threshold is computed for each segmented image, as a user would do. These
  are simple segmentations: their agreement between two images shows whether structures survive, not whether
  either is anatomically correct.
* A volume is scored block by block, and a *tile* is the part of a plane in one block. Segmenting is slow, so
  only the slices listed in `block.costly` are used; `block.places[0]` gives their indices in the `sums`.
"""

from typing import Any

import cv2
import numpy as np
from numpy.typing import NDArray
from scipy.ndimage import gaussian_filter, gaussian_filter1d

from emdiffuse.evaluation.blocks import EvaluationBlock
from emdiffuse.evaluation.metrics.base import Measure, Metric, Piece, Scores, Setting, safe_divide

Mask = NDArray[np.bool_]

STRUCTURES = ("membranes", "dark")
MEMBRANE_HALF_WIDTH_NM = 8.0
"""Half width of a membrane, in nm."""
MIN_DARK_RADIUS_NM = 50.0
"""Minimum radius of a dark region, in nm."""
MIN_RIDGE_SIGMA = 1.5
"""Smallest scale at which ridges are detected, in pixels."""
RIDGE_AREA_FRACTION = 0.25
"""Fraction of a plane that `membrane_overlap` treats as membranes."""
MIN_MEMBRANE_AREA = 4
"""Minimum area of a membrane, in squared widths."""


def segment_structures(plane: NDArray[Any], voxel: float) -> dict[str, Mask]:
    """Segment a plane with pixels of `voxel` nm.

    ``membranes`` are dark ridges: the larger eigenvalue of the Hessian, at the scale of a membrane, exceeds
    Otsu's threshold. ``dark`` regions, such as mitochondria, lie below Otsu's threshold after smoothing and
    contain a disk of radius `MIN_DARK_RADIUS_NM`.
    """
    values = plane.astype(np.float32)
    return {"membranes": _membrane_mask(values, voxel), "dark": _dark_region_mask(values, voxel)}


def membrane_overlap(plane: NDArray[Any], reference: NDArray[Any]) -> float:
    """Return the intersection over union of the strongest dark ridges of two planes, 0 to 1.

    Both get the same area of ridges. With a threshold for each, as in `segment_structures`, adding grain to a
    smooth plane would enlarge its mask and could raise the overlap.
    """
    ridges = (_ridge_strength(values.astype(np.float32), MIN_RIDGE_SIGMA) for values in (plane, reference))
    intersection, union = intersection_and_union(
        *(ridge > np.quantile(ridge, 1 - RIDGE_AREA_FRACTION) for ridge in ridges)
    )
    return intersection / max(union, 1)


def _ridge_strength(values: NDArray[np.float32], sigma: float) -> NDArray[np.float32]:
    """Return the strength of dark ridges: the larger eigenvalue of the Hessian, where it is positive."""
    # SciPy's kernels for the derivatives of a Gaussian are applied by OpenCV, which is several times as fast.
    impulse = np.pad([1.0], int(4 * sigma + 0.5))
    kernels = [gaussian_filter1d(impulse, sigma, order=order, mode="constant")[::-1] for order in range(3)]
    yy, yx, xx = (
        cv2.sepFilter2D(values, cv2.CV_64F, kernels[x], kernels[y], borderType=cv2.BORDER_REFLECT)
        for y, x in ((2, 0), (1, 1), (0, 2))
    )
    return np.asarray(np.maximum((yy + xx) / 2 + np.sqrt((yy - xx) ** 2 / 4 + yx**2), 0), np.float32)


def _membrane_mask(values: NDArray[np.float32], voxel: float) -> Mask:
    """Return dark ridges."""
    sigma = max(MEMBRANE_HALF_WIDTH_NM / voxel, MIN_RIDGE_SIGMA)
    ridge = _ridge_strength(values, sigma)
    from skimage.morphology import remove_small_objects

    membranes: Mask = remove_small_objects(
        _above_otsu_threshold(ridge), max_size=round(MIN_MEMBRANE_AREA * sigma**2)
    )
    return membranes


def _dark_region_mask(values: NDArray[np.float32], voxel: float) -> Mask:
    """Return dark regions, opened by a disk."""
    radius = MIN_DARK_RADIUS_NM / voxel
    dark = _above_otsu_threshold(-gaussian_filter(values, radius / 3))
    # Erode, and then dilate, by thresholding distance transforms.
    core = _distance_transform(dark) > radius
    return _distance_transform(~core) <= radius if core.any() else core


def _distance_transform(mask: Mask) -> NDArray[np.float32]:
    """Return the distance of every pixel to the nearest pixel outside a mask, in pixels."""
    distance = cv2.distanceTransform(mask.astype(np.uint8), cv2.DIST_L2, cv2.DIST_MASK_PRECISE)
    return np.asarray(distance, np.float32)


def _above_otsu_threshold(values: NDArray[np.float32]) -> Mask:
    """Return the pixels above Otsu's threshold (256 bins); none in a constant image."""
    from skimage.filters import threshold_otsu

    above: Mask = values > threshold_otsu(values.astype(float))  # float32 may lack room for 256 bins
    return above


def intersection_and_union(mask: Mask, truth: Mask) -> tuple[int, int]:
    """Return the areas of intersection and union, in pixels, to be summed over tiles."""
    return int((mask & truth).sum()), int((mask | truth).sum())


class StructureOverlap(Metric):
    """Overlap of segmented structures in xy, pooled over the tiles of each plane; a costly metric."""

    measures = (
        Measure(
            "membranes_iou",
            "Membranes, IoU",
            "intersection over union of the segmented membranes with those of the truth",
            digits=3,
            better=1,
        ),
        Measure(
            "dark_iou",
            "Dark regions, IoU",
            "intersection over union of the segmented dark regions (mitochondria, dark processes) with the "
            "truth",
            digits=3,
            better=1,
        ),
    )

    def __init__(self, setting: Setting) -> None:
        super().__init__(setting)
        self.per_plane(*STRUCTURES, entries=(2,))

    def add(self, ours: Piece, truth: Piece, block: EvaluationBlock) -> None:
        """Add intersection and union."""
        for row, masks, true_masks in zip(
            block.costly, _segment_planes(ours), truth.once(_segment_planes), strict=True
        ):
            for name in STRUCTURES:
                self.sums[name][block.places[0][row]] += intersection_and_union(masks[name], true_masks[name])

    def score(self) -> Scores:
        """Return intersection over union; NaN for planes where neither has the structure."""
        return {"xy": {f"{name}_iou": safe_divide(*self.sums[name].T) for name in STRUCTURES}}


def _segment_planes(piece: Piece) -> list[dict[str, Mask]]:
    return [segment_structures(piece.plane(row), piece.setting.voxel) for row in piece.block.costly]
