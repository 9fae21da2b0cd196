"""Structural similarity: SSIM at every pixel, in planes of all orientations, and MS-SSIM.

Conventions
-----------
* See `emdiffuse.evaluation.metrics`. SSIM and MS-SSIM share one window: a Gaussian of 1.5 pixels, cut at 11 x
  11. Images are extended by reflection at their edges.
* Windows are applied in single precision to intensities minus the middle of their range, so that a mean SSIM
  is within 1e-6 of double precision.
"""

from __future__ import annotations

from math import prod

import cv2
import numpy as np
from numpy.typing import NDArray

from emdiffuse.evaluation.blocks import MARGIN, EvaluationBlock, inside
from emdiffuse.evaluation.metrics.base import Image, Measure, Metric, Piece, Scores, Setting, ratio
from emdiffuse.imaging.warping import binned

Map = NDArray[np.float32]
Terms = tuple[Map, Map]

SCALE_WEIGHTS = (0.0448, 0.2856, 0.3001, 0.2363, 0.1333)
"""Exponents of MS-SSIM's scales, from fine to coarse."""
_WINDOW: Map = np.asarray(cv2.getGaussianKernel(2 * MARGIN + 1, 1.5, cv2.CV_32F), np.float32)
_ONE = np.ones(1, np.float32)


def _smooth(planes: Map, along_x: Map = _WINDOW, along_y: Map = _WINDOW) -> Map:
    """Apply the window in each plane of a stack; `_ONE` leaves an axis as it is."""
    smooth = np.empty_like(planes, order="C")  # OpenCV writes only into contiguous rows
    for plane, out in zip(planes, smooth, strict=True):
        cv2.sepFilter2D(plane, cv2.CV_32F, along_x, along_y, dst=out, borderType=cv2.BORDER_REFLECT)
    return smooth


def _terms(moments: Terms, truth: Terms, product: Map, centre: float, data_range: float) -> Terms:
    """Return the two factors of SSIM at every pixel: luminance, and contrast times structure.

    `moments` and `truth` hold the windowed mean and mean square after subtracting `centre`; `product` is the
    windowed product of the two images.
    """
    (mean_a, square_a) = moments
    (mean_b, square_b) = truth
    c1 = np.float32((0.01 * data_range) ** 2)
    c2 = np.float32((0.03 * data_range) ** 2)
    cross = mean_a * mean_b
    both = mean_a * mean_a + mean_b * mean_b
    contrast = 2 * (product - cross) + c2
    contrast /= square_a + square_b - both + c2
    # luminance needs the means m + c, where c is the centre; contrast and structure do not
    offset = np.float32(2 * centre) * (mean_a + mean_b)
    offset += np.float32(2 * centre**2) + c1
    luminance = 2 * cross + offset
    luminance /= both + offset
    return luminance, contrast


def ssim_map(image: Image, truth: Image, data_range: float, axes: tuple[int, int] = (-2, -1)) -> Map:
    """Return the structural similarity at every pixel.

    Gaussian window of sigma 1.5 cut at 11 x 11 pixels, K1 = 0.01, K2 = 0.03, variances without Bessel's
    correction.

    Parameters
    ----------
    image, truth : ndarray
        Equal shapes; planes span `axes`, other axes stack planes.
    data_range : float
        Intensity range.
    axes : tuple of int
        The two axes that span a plane.

    Returns
    -------
    ndarray
        float32, same shape, values in [-1, 1].

    References
    ----------
    Wang, Bovik, Sheikh and Simoncelli 2004, doi 10.1109/TIP.2003.819861.
    """
    planes = [np.moveaxis(values, axes, (-2, -1)) for values in (image, truth)]
    shape = planes[0].shape
    stacks = zip(*(values.reshape(-1, *shape[-2:]) for values in planes), strict=True)
    similarity = np.stack([np.multiply(*_plane_terms(*_centred(a, b), data_range)) for a, b in stacks])
    return np.moveaxis(similarity.reshape(shape), (-2, -1), axes)


def _centred(image: Image, truth: Image) -> tuple[Map, Map, float]:
    """Return two planes minus the mean of the truth, and that mean."""
    centre = float(np.mean(truth, dtype=np.float64))
    a, b = ((values.astype(np.float64) - centre).astype(np.float32) for values in (image, truth))
    return a, b, centre


def _plane_terms(a: Map, b: Map, centre: float, data_range: float) -> Terms:
    """Return the luminance and contrast factors of two centred planes."""
    mean_a, square_a, mean_b, square_b, product = _smooth(np.array([a, a * a, b, b * b, a * b]))
    return _terms((mean_a, square_a), (mean_b, square_b), product, centre, data_range)


def ssim(image: Image, truth: Image, data_range: float) -> float:
    """Return the mean of `ssim_map` over the pixels whose window is within the image.

    Returns
    -------
    float
        Without unit; at most 1, for identical images.
    """
    return _inner_mean(ssim_map(image, truth, data_range))


def _inner_mean(plane: Map) -> float:
    """Return the mean of the pixels whose window is within a plane."""
    rows, columns = map(inside, plane.shape)
    return float(plane[rows, columns].mean(dtype=np.float64))


def ms_ssim(image: Image, truth: Image, data_range: float) -> float:
    """Return the multi-scale structural similarity of two planes.

    The product, over scales, of the mean contrast and structure of SSIM to the power of `SCALE_WEIGHTS`,
    times luminance at the coarsest scale; planes are binned 2 x 2 from scale to scale. Negative
    means count as 0. Planes below 176 pixels a side have fewer scales, with weights rescaled to sum to 1.

    Parameters
    ----------
    image, truth : ndarray
        Planes of equal shape.
    data_range : float
        Intensity range.

    Returns
    -------
    float
        Without unit, in [0, 1]; 1 for identical images.

    References
    ----------
    Wang, Simoncelli and Bovik 2003, doi 10.1109/ACSSC.2003.1292216.
    """
    a, b, centre = _centred(image, truth)
    return _over_scales(a, b, _plane_terms(a, b, centre, data_range), centre, data_range)


def _over_scales(a: Map, b: Map, finest: Terms, centre: float, data_range: float) -> float:
    """Return MS-SSIM of two centred planes, given the terms of SSIM at the finest scale."""
    window = 2 * MARGIN + 1
    count = max(1, sum(min(a.shape) >> scale >= window for scale in range(len(SCALE_WEIGHTS))))
    factors = []
    luminance, contrast = finest
    for _ in range(count - 1):
        factors.append(contrast)
        a, b = _halved(a), _halved(b)
        luminance, contrast = _plane_terms(a, b, centre, data_range)
    factors.append(luminance * contrast)
    means = [max(_inner_mean(factor), 0.0) for factor in factors]
    total = sum(SCALE_WEIGHTS[:count])
    return prod(value ** (weight / total) for value, weight in zip(means, SCALE_WEIGHTS, strict=False))


def _halved(plane: Map) -> Map:
    """Bin 2 x 2 pixels; an odd last row or column is dropped."""
    rows, columns = (n // 2 * 2 for n in plane.shape)
    return binned(plane[:rows, :columns], 2)


class Similarity(Metric):
    """SSIM of planes in all orientations, and MS-SSIM of tiles in xy."""

    measures = (
        Measure("ssim", "SSIM", "no unit, at most 1", 3, 1),
        Measure("ms_ssim", "MS-SSIM", "no unit, at most 1", 3, 1),
    )

    def __init__(self, setting: Setting) -> None:
        super().__init__(setting)
        for name in setting.orientations:
            self.per_plane(f"similarity {name}", f"windows {name}", orientation=name)
        self.per_plane("ms_ssim", entries=(2,))

    def add(self, ours: Piece, truth: Piece, block: EvaluationBlock) -> None:
        """Add the similarity at every voxel whose window is within its plane, and MS-SSIM of tiles."""
        moments = _windowed(ours)
        true_moments = truth.once(_windowed)
        products = _oriented(ours.centred * truth.centred, ours)
        scale = (self.setting.centre, self.setting.data_range)
        _, y, x = block.own
        for name, axis in self.setting.orientations.items():
            # Along the axes of a plane only voxels with a whole window count, and across it all planes.
            kept = list(block.windows)
            kept[axis] = block.counted[axis]
            rows, columns = (slice(k[0], k[-1] + 1) if len(k) else slice(0, 0) for k in kept[1:])
            places = block.places[axis]
            totals = np.zeros(len(places))
            for row, product in enumerate(products[name]):
                luminance, contrast = _terms(moments[name][row], true_moments[name][row], product, *scale)
                similarity = (luminance * contrast)[rows, columns]
                if name != "xy":
                    totals += similarity.sum(axis=2 - axis, dtype=np.float64)
                    continue
                totals[row] = similarity.sum(dtype=np.float64)

                # The same terms are the finest scale of the tile's MS-SSIM.
                tile = ours.planes[row]
                value = _over_scales(tile, truth.planes[row], (luminance[y, x], contrast[y, x]), *scale)
                self.sums["ms_ssim"][places[row]] += value * tile.size, tile.size
            self.sums[f"similarity {name}"][places] += totals
            self.sums[f"windows {name}"][places] += prod(map(len, kept)) / len(places)

    def score(self) -> Scores:
        """Return SSIM for all orientations, and MS-SSIM in xy."""
        scores = {
            name: {"ssim": ratio(self.sums[f"similarity {name}"], self.sums[f"windows {name}"])}
            for name in self.setting.orientations
        }
        scores["xy"]["ms_ssim"] = ratio(*self.sums["ms_ssim"].T)
        return scores


def _windowed(piece: Piece) -> dict[str, list[Terms]]:
    """Return the windowed values and squares of each counted slice of a piece, by orientation."""
    values, squares = (_oriented(field, piece) for field in (piece.centred, piece.centred**2))
    return {name: list(zip(values[name], squares[name], strict=True)) for name in values}


def _oriented(values: Map, piece: Piece) -> dict[str, Map]:
    """Apply the window in the planes of each orientation, at the counted slices.

    The pass along z, which needs the other slices too, is shared by xz and yz.
    """
    counted = piece.block.counted[0]
    smoothed = {"xy": _smooth(values[counted])}
    if not piece.setting.images:
        along_z = _smooth(values.reshape(1, len(values), -1), along_x=_ONE).reshape(values.shape)[counted]
        smoothed |= {"xz": _smooth(along_z, along_y=_ONE), "yz": _smooth(along_z, along_x=_ONE)}
    return smoothed
