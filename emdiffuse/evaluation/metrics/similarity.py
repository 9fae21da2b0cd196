"""Structural similarity: SSIM at every pixel, in planes of all orientations, and MS-SSIM.

Conventions
-----------
* SSIM and MS-SSIM share one window: a Gaussian with a sigma of 1.5 pixels, cut at 11 x 11 pixels. Images are
  extended by reflection at their edges.
* A volume is scored block by block, and a *tile* is the part of an xy plane in one block. For each axis,
  `block.counted` lists the voxels that are scored, `block.windows` those whose window lies within the plane,
  and `block.places` the indices of the scored planes in the metric's `sums`.
* Windows are applied in single precision to intensities minus the middle of their range, so that a mean SSIM
  is within 1e-6 of double precision.
"""

from math import prod

import cv2
import numpy as np
from numpy.typing import NDArray

from emdiffuse.evaluation.blocks import SSIM_RADIUS, EvaluationBlock, valid_ssim_range
from emdiffuse.evaluation.metrics.base import Image, Measure, Metric, Piece, Scores, Setting, safe_divide
from emdiffuse.imaging.warping import bin_image

FloatImage = NDArray[np.float32]
ImagePair = tuple[FloatImage, FloatImage]

SCALE_WEIGHTS = (0.0448, 0.2856, 0.3001, 0.2363, 0.1333)
"""Exponents of MS-SSIM's scales, from fine to coarse."""
_WINDOW: FloatImage = np.asarray(cv2.getGaussianKernel(2 * SSIM_RADIUS + 1, 1.5, cv2.CV_32F), np.float32)
_IDENTITY_KERNEL = np.ones(1, np.float32)


def _apply_window(
    planes: FloatImage, along_x: FloatImage = _WINDOW, along_y: FloatImage = _WINDOW
) -> FloatImage:
    """Apply the window in each plane of a stack; `_IDENTITY_KERNEL` leaves an axis as it is."""
    smoothed = np.empty_like(planes, order="C")  # OpenCV writes only into contiguous rows
    for plane, out in zip(planes, smoothed, strict=True):
        cv2.sepFilter2D(plane, cv2.CV_32F, along_x, along_y, dst=out, borderType=cv2.BORDER_REFLECT)
    return smoothed


def _ssim_factors(
    moments: ImagePair, truth: ImagePair, product: FloatImage, centre: float, data_range: float
) -> ImagePair:
    """Return the two factors of SSIM at every pixel: luminance, and contrast times structure.

    * moments, truth: the local mean and mean square of each image, after subtracting `centre`
    * product: the local mean of the product of the two centred images
    """
    mean_a, square_a = moments
    mean_b, square_b = truth
    c1 = np.float32((0.01 * data_range) ** 2)
    c2 = np.float32((0.03 * data_range) ** 2)
    product_of_means = mean_a * mean_b
    squared_means = mean_a * mean_a + mean_b * mean_b
    contrast = 2 * (product - product_of_means) + c2
    contrast /= square_a + square_b - squared_means + c2

    # Only the luminance depends on the centre, which is added back to the means here.
    offset = np.float32(2 * centre) * (mean_a + mean_b)
    offset += np.float32(2 * centre**2) + c1
    luminance = 2 * product_of_means + offset
    luminance /= squared_means + offset
    return luminance, contrast


def ssim_map(image: Image, truth: Image, data_range: float, axes: tuple[int, int] = (-2, -1)) -> FloatImage:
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
    similarity = np.stack(
        [np.multiply(*_plane_factors(*_centre_planes(a, b), data_range)) for a, b in stacks]
    )
    return np.moveaxis(similarity.reshape(shape), (-2, -1), axes)


def _centre_planes(image: Image, truth: Image) -> tuple[FloatImage, FloatImage, float]:
    """Return two planes minus the mean of the truth, and that mean."""
    centre = float(np.mean(truth, dtype=np.float64))
    a, b = ((values.astype(np.float64) - centre).astype(np.float32) for values in (image, truth))
    return a, b, centre


def _plane_factors(a: FloatImage, b: FloatImage, centre: float, data_range: float) -> ImagePair:
    """Return the luminance and contrast factors of two centred planes."""
    mean_a, square_a, mean_b, square_b, product = _apply_window(np.array([a, a * a, b, b * b, a * b]))
    return _ssim_factors((mean_a, square_a), (mean_b, square_b), product, centre, data_range)


def ssim(image: Image, truth: Image, data_range: float) -> float:
    """Return the mean of `ssim_map` over the pixels whose window is within the image.

    Returns
    -------
    float
        Without unit; at most 1, for identical images.
    """
    return _inner_mean(ssim_map(image, truth, data_range))


def _inner_mean(plane: FloatImage) -> float:
    """Return the mean of the pixels whose window is within a plane."""
    rows, columns = (valid_ssim_range(length) for length in plane.shape)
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
    a, b, centre = _centre_planes(image, truth)
    return _combine_scales(a, b, _plane_factors(a, b, centre, data_range), centre, data_range)


def _combine_scales(
    a: FloatImage, b: FloatImage, finest: ImagePair, centre: float, data_range: float
) -> float:
    """Return MS-SSIM of two centred planes, given the terms of SSIM at the finest scale."""
    window = 2 * SSIM_RADIUS + 1
    # Use the scales at which the plane, halved each time, is still as large as the window.
    scale_count = max(1, sum(min(a.shape) >> scale >= window for scale in range(len(SCALE_WEIGHTS))))

    # Each scale contributes its contrast factor, and the coarsest one also its luminance.
    factors = []
    luminance, contrast = finest
    for _ in range(scale_count - 1):
        factors.append(contrast)
        a, b = _downsample_by_two(a), _downsample_by_two(b)
        luminance, contrast = _plane_factors(a, b, centre, data_range)
    factors.append(luminance * contrast)

    means = [max(_inner_mean(factor), 0.0) for factor in factors]
    total_weight = sum(SCALE_WEIGHTS[:scale_count])
    return prod(value ** (weight / total_weight) for value, weight in zip(means, SCALE_WEIGHTS, strict=False))


def _downsample_by_two(plane: FloatImage) -> FloatImage:
    """Bin 2 x 2 pixels; an odd last row or column is dropped."""
    rows, columns = (n // 2 * 2 for n in plane.shape)
    return bin_image(plane[:rows, :columns], 2)


class StructuralSimilarity(Metric):
    """SSIM of planes in all orientations, and MS-SSIM of tiles in xy."""

    measures = (
        Measure("ssim", "SSIM", "no unit, at most 1", digits=3, better=1),
        Measure("ms_ssim", "MS-SSIM", "no unit, at most 1", digits=3, better=1),
    )

    def __init__(self, setting: Setting) -> None:
        super().__init__(setting)
        for name in setting.orientations:
            self.per_plane(f"similarity {name}", f"windows {name}", orientation=name)
        self.per_plane("ms_ssim", entries=(2,))

    def add(self, ours: Piece, truth: Piece, block: EvaluationBlock) -> None:
        """Add the similarity at every voxel whose window is within its plane, and MS-SSIM of tiles."""
        moments = _local_moments(ours)
        true_moments = truth.once(_local_moments)
        products = _window_by_orientation(ours.centred * truth.centred, ours)
        centre_and_range = (self.setting.centre, self.setting.data_range)
        _, y, x = block.own
        for orientation, axis in self.setting.orientations.items():
            # `axis` is perpendicular to the planes, and all planes along it are scored. Within a plane, only
            # voxels with a whole window count.
            counted = list(block.windows)
            counted[axis] = block.counted[axis]
            rows, columns = (
                slice(indices[0], indices[-1] + 1) if len(indices) else slice(0, 0) for indices in counted[1:]
            )
            positions = block.places[axis]
            totals = np.zeros(len(positions))
            for row, product in enumerate(products[orientation]):
                luminance, contrast = _ssim_factors(
                    moments[orientation][row], true_moments[orientation][row], product, *centre_and_range
                )
                similarity = (luminance * contrast)[rows, columns]
                if orientation != "xy":
                    # A slice adds one line to each xz plane (summed over x) or yz plane (summed over y).
                    totals += similarity.sum(axis=2 - axis, dtype=np.float64)
                    continue
                totals[row] = similarity.sum(dtype=np.float64)

                # The same terms are the finest scale of the tile's MS-SSIM.
                tile = ours.planes[row]
                value = _combine_scales(
                    tile, truth.planes[row], (luminance[y, x], contrast[y, x]), *centre_and_range
                )
                self.sums["ms_ssim"][positions[row]] += value * tile.size, tile.size
            self.sums[f"similarity {orientation}"][positions] += totals
            window_count = prod(len(indices) for indices in counted)
            self.sums[f"windows {orientation}"][positions] += window_count / len(positions)

    def score(self) -> Scores:
        """Return SSIM for all orientations, and MS-SSIM in xy."""
        scores = {
            name: {"ssim": safe_divide(self.sums[f"similarity {name}"], self.sums[f"windows {name}"])}
            for name in self.setting.orientations
        }
        scores["xy"]["ms_ssim"] = safe_divide(*self.sums["ms_ssim"].T)
        return scores


def _local_moments(piece: Piece) -> dict[str, list[ImagePair]]:
    """Return the local means and mean squares of each counted slice of a block, by orientation."""
    values, squares = (_window_by_orientation(field, piece) for field in (piece.centred, piece.centred**2))
    return {name: list(zip(values[name], squares[name], strict=True)) for name in values}


def _window_by_orientation(values: FloatImage, piece: Piece) -> dict[str, FloatImage]:
    """Apply the window in the planes of each orientation, at the counted slices.

    The pass along z, which needs the other slices too, is shared by xz and yz.
    """
    counted = piece.block.counted[0]
    smoothed = {"xy": _apply_window(values[counted])}
    if not piece.setting.images:
        # Viewed as one image (z, y * x), the block is filtered along z by a vertical pass.
        as_one_image = (1, len(values), -1)
        along_z = _apply_window(values.reshape(as_one_image), along_x=_IDENTITY_KERNEL)
        along_z = along_z.reshape(values.shape)[counted]
        smoothed |= {
            "xz": _apply_window(along_z, along_y=_IDENTITY_KERNEL),
            "yz": _apply_window(along_z, along_x=_IDENTITY_KERNEL),
        }
    return smoothed
