"""Estimate the noise level of images, and of the slices of a volume.

The estimators are not interchangeable: thresholds and model descriptions depend on the arithmetic of each.

*Contrast* is the standard deviation of an image. *Grain* is noise that is correlated over a few pixels, and
so shows in the middle band of frequencies rather than in the finest.
"""

from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.featureless import featureless_mask
from emdiffuse.imaging.fill import fill_mask
from emdiffuse.imaging.medians import median
from emdiffuse.imaging.resampling import block_means

PART_SIDE = 64
"""Side of the parts of an image whose noise is compared with their contrast, in pixels."""
DIFFERENCE_ORDER = 4
"""Order of the differences between rows; they multiply the variance of white noise by 70."""
BLOCK = 16
"""Side of the blocks whose spectra are measured, in pixels."""
FINEST_BAND_START = 0.7
"""Frequency from which the finest band begins, in multiples of the Nyquist frequency."""
WEIGHTED_BANDS = {(FINEST_BAND_START, np.inf): 1.0, (0.4, FINEST_BAND_START): 0.6, (0.2, 0.4): 0.14}
"""Bands of frequencies, in multiples of the Nyquist frequency, and their weights. Coarse ones count less,
because more of their power is tissue."""
SHARED_DETAIL_FRACTION = 0.2
"""Fraction of the tissue's fine detail that adjacent slices have in common."""
MIN_NOISE_FRACTION = 0.3
"""Fraction of a band that always counts as noise, because an interpolated or resampled slice shares its noise
too."""
FULL_GRAIN_RATIO = 3.0
"""Ratio of the middle band's amplitude to the finest band's at which the middle band counts in full. Clean
tissue has a ratio of 1 to 2.3, and the coarse grain of a real block face 7."""
MAX_GRAIN_WEIGHT = 1.5
"""Largest weight of the middle band."""
SCAN_DIRECTION_RATIO = 1.5
"""Ratio of the finest detail across the scan lines to that along them, from which the scan direction is
recognised."""
MIN_TISSUE_BLOCKS = 4
"""Number of blocks of tissue below which featureless regions are measured too."""
EPSILON = 1e-30
"""Guards a division against zero."""


def haar_noise(images: NDArray[Any]) -> NDArray[np.float64]:
    """Return the standard deviation of the noise of images (..., y, x), from their finest diagonal detail.

    It is in grey levels, and 0 for images of a single row or column. Source: Donoho and Johnstone 1994, doi
    10.1093/biomet/81.3.425.
    """
    rows, columns = (side // 2 * 2 for side in images.shape[-2:])
    if not (rows and columns):
        return np.zeros(images.shape[:-2])
    a, b, c, d = (images[..., i:rows:2, j:columns:2].astype(np.float64) for i in (0, 1) for j in (0, 1))
    # a, b, c and d are the pixels of each 2 x 2 square. Their signed sum has twice the standard deviation of
    # the noise, and the median absolute value of a Gaussian is 0.6745 standard deviations.
    return np.asarray(np.median(np.abs(a - b - c + d), (-2, -1)) / 2 / 0.6745)


def haar_noise_ratio(images: NDArray[Any]) -> NDArray[np.float64]:
    """Return the noise of images (N, y, x) relative to their contrast, without the blank ones."""
    noise = haar_noise(images)
    contrast = images.std((1, 2), dtype=np.float64)
    return noise[contrast > 0] / contrast[contrast > 0]


def median_haar_noise_ratio(images: Iterable[NDArray[Any]]) -> float:
    """Return the median `haar_noise` relative to the contrast, in the parts of some images (y, x)."""
    ratios = [haar_noise(part) for part in _normalised_parts(images)]
    return float(np.median(ratios or 0))


def row_difference_noise_ratio(images: Iterable[NDArray[Any]]) -> float:
    """Return the median ratio of noise to contrast in the parts of some images (y, x); 0 if they are blank.

    Differences between rows also detect noise that is correlated along the scan lines, which the diagonal
    Haar detail misses; the larger of the two estimates counts.
    """
    ratios = [max(_difference_noise(part, 0), float(haar_noise(part))) for part in _normalised_parts(images)]
    return float(np.median(ratios or 0))


def directional_noise_ratios(images: Iterable[NDArray[Any]]) -> NDArray[np.float64]:
    """Return the ratios (part, 2) of noise to contrast along y and x, in the parts of some images (y, x)."""
    return np.reshape(
        [_difference_noise(part, axis) for part in _normalised_parts(images) for axis in (0, 1)], (-1, 2)
    )


def _difference_noise(image: NDArray[np.float64], axis: int) -> float:
    """Return the standard deviation of the noise, from the differences along an axis."""
    # 0.6745 converts the median absolute value to a standard deviation; for 70, see `DIFFERENCE_ORDER`.
    return float(np.median(np.abs(np.diff(image, DIFFERENCE_ORDER, axis))) / (0.6745 * 70**0.5))


def is_scanned_along_columns(image: NDArray[np.floating]) -> bool:
    """Return whether the finest detail of an image (y, x), mostly noise, is clearly smoother along y."""
    if min(image.shape) <= DIFFERENCE_ORDER:
        return False
    step = max(min(image.shape) // PART_SIDE, 4)  # some of the lines are enough
    along_y = np.abs(np.diff(image[:, ::step], DIFFERENCE_ORDER, axis=0)).mean()
    along_x = np.abs(np.diff(image[::step], DIFFERENCE_ORDER, axis=1)).mean()
    return bool(along_x > SCAN_DIRECTION_RATIO * along_y)


def _normalised_parts(images: Iterable[NDArray[Any]]) -> Iterator[NDArray[np.float64]]:
    """Yield the parts of images (y, x) that are not blank, scaled to a contrast of 1."""
    for image in images:
        for strip in np.array_split(image.astype(np.float64), max(len(image) // PART_SIDE, 1)):
            for part in np.array_split(strip, max(strip.shape[1] // PART_SIDE, 1), axis=1):
                if min(part.shape) > DIFFERENCE_ORDER and part.std() > 0:
                    yield part / part.std()


def tissue_pixels(image: NDArray[Any]) -> NDArray[np.bool_]:
    """Return the mask (y, x) of the pixels that are neither padding nor featureless.

    Featureless regions are included if too little tissue would remain without them.
    """
    imaged = np.isfinite(image) & ~fill_mask(image)
    tissue = imaged & ~featureless_mask(image)
    if _blocks(tissue[None]).all((2, 3)).sum() < MIN_TISSUE_BLOCKS:
        return np.asarray(imaged)
    return np.asarray(tissue)


class Spectra:
    """The cosine transforms of the whole blocks of an image.

    * image: the image (y, x), cropped to whole blocks.
    * padding, padding_value: the mask of its padding, and the value of that; NaN if there is none.
    * imaged: (row, column), which blocks are free of padding.
    * values: (row, column, y, x), the coefficients of each block.
    * powers: (row, column, band), their mean squares in the bands of `_band_weights`.
    """

    def __init__(self, image: NDArray[Any]) -> None:
        rows, columns = (side // BLOCK for side in image.shape)
        image = np.ascontiguousarray(image[: rows * BLOCK, : columns * BLOCK])
        self.padding = fill_mask(image)
        self.padding_value = float(image.flat[self.padding.argmax()]) if self.padding.any() else np.nan
        if image.dtype.kind == "f":  # its values may be far from 0, or tiny, so use float64
            self.padding |= ~np.isfinite(image)
            self.image = np.nan_to_num(image.astype(np.float64), posinf=0, neginf=0)
        else:
            self.image = image.astype(np.float32)
        self.imaged = ~_any_in_blocks(self.padding)
        basis = cosine_basis().astype(self.image.dtype)
        blocks = self.image.reshape(rows, BLOCK, columns, BLOCK).swapaxes(1, 2)
        self.values = basis @ blocks @ basis.T.copy()
        self.powers = _band_powers(self.values)

    def finest_across_rows(self, blocks: NDArray[np.bool_]) -> float:
        """Return the amplitude of the finest band along y, which noise along the scan lines also reaches."""
        *_, along_y, _ = median(self.powers[blocks])
        return float(np.sqrt(along_y))

    def tissue_blocks(self) -> NDArray[np.bool_]:
        """Return the imaged blocks, without those of featureless regions if enough are left."""
        tissue = self.imaged & ~_any_in_blocks(featureless_mask(self.image))
        return tissue if tissue.sum() >= MIN_TISSUE_BLOCKS else self.imaged


def _any_in_blocks(mask: NDArray[np.bool_]) -> NDArray[np.bool_]:
    rows, columns = (side // BLOCK for side in mask.shape)
    if not mask.any():
        return np.zeros((rows, columns), np.bool_)
    strips = np.asarray(mask.reshape(rows, BLOCK, columns, BLOCK).any(1))
    return np.asarray(strips.any(2))


@cache
def cosine_basis() -> NDArray[np.float64]:
    """Return the orthonormal basis (frequency, pixel) of the cosine transform of a block."""
    basis = np.cos(np.pi / BLOCK * np.outer(np.arange(BLOCK), np.arange(BLOCK) + 0.5))
    return np.asarray(basis / np.linalg.norm(basis, axis=1, keepdims=True))


def noise_power(
    own: Spectra, neighbours: Sequence[Spectra], blocks: NDArray[np.bool_]
) -> tuple[float, float]:
    """Return two estimates of the noise variance in some `blocks` of a slice, given its spectra `own`.

    Adjacent slices share tissue, but not noise. The first estimate therefore subtracts the tissue's power,
    which is derived from the covariance with the `neighbours`. The second subtracts nothing.
    """
    covariances = []
    for other in neighbours:
        both = blocks & other.imaged
        if both.any():
            powers = np.stack([own.powers, other.powers, _band_powers(own.values - other.values)], 2)
            first, second, difference = median(powers[both])
            # var(a - b) = var(a) + var(b) - 2 cov(a, b), in each band.
            covariances.append((first + second - difference) / 2)
    shared = np.min(covariances, 0) if covariances else 0.0
    power = median(own.powers[blocks])
    return _highest_band_noise(power, shared), _highest_band_noise(power, 0.0)


def _highest_band_noise(power: NDArray[Any], shared: NDArray[Any] | float) -> float:
    """Return the highest noise power of any band, which also detects coarse grain and scan streaks."""
    unshared = np.clip(power - shared / SHARED_DETAIL_FRACTION, 0, power)
    fine, middle, coarse, along_y, along_x = np.maximum(unshared, MIN_NOISE_FRACTION * power)
    _, middle_weight, coarse_weight = WEIGHTED_BANDS.values()
    # Coarse grain has much more power in the middle band than in the finest. So does noise-free tissue, but
    # adjacent slices share that, so only the unshared power of the middle band counts.
    grain_weight = min(np.sqrt(middle / (fine + EPSILON)) / FULL_GRAIN_RATIO, MAX_GRAIN_WEIGHT)
    grain = grain_weight**2 * unshared[1]
    return float(max(fine, along_y, along_x, middle_weight**2 * middle, coarse_weight**2 * coarse, grain))


@cache
def _band_weights() -> NDArray[np.float64]:
    """Return the weights (coefficient, band) that average the coefficients of each of five bands.

    These are the three rings of `WEIGHTED_BANDS`, then the finest frequencies along y, and those along x.
    """
    along_y, along_x = np.indices((BLOCK, BLOCK)) / BLOCK
    frequency = np.hypot(along_y, along_x)
    rings = [(low < frequency) & (frequency <= high) for low, high in WEIGHTED_BANDS]
    masks = np.stack([*rings, along_y > FINEST_BAND_START, along_x > FINEST_BAND_START], -1).reshape(
        BLOCK**2, -1
    )
    return np.asarray(masks / masks.sum(0))


def _band_powers(spectra: NDArray[Any]) -> NDArray[Any]:
    """Return the power (row, column, band) of the spectra of blocks in each band of `_band_weights`."""
    power = spectra.reshape(*spectra.shape[:2], BLOCK**2) ** 2
    return np.asarray(power @ _band_weights().astype(power.dtype))


def excess_over_white(images: Iterable[NDArray[Any]]) -> float:
    """Return the relative excess of power in the third quarter of the frequencies over the last one.

    It is 0 for images (y, x) of white noise. The flatter axis counts, because noise is often correlated along
    the scan lines.
    """
    from scipy.fft import dctn

    blocks = np.concatenate([_blocks(image[None].astype(np.float64))[0] for image in images])
    blocks = blocks[np.ptp(blocks, axis=(1, 2)) > 0]
    if not len(blocks):
        return 0.0
    power = dctn(blocks, axes=(1, 2), norm="ortho") ** 2
    # The result is (axis, quarter): the mean power in each quarter of the frequencies, as a median over
    # blocks.
    quarters = np.median([axis.reshape(len(power), 4, -1).mean(2) for axis in (power, power.mT)], axis=1)
    return max(float((quarters[:, 2] / (quarters[:, 3] + EPSILON)).min()) - 1, 0.0)


def _blocks(images: NDArray[Any]) -> NDArray[Any]:
    """Cut images (n, y, x) into whole blocks (n, block, y, x)."""
    rows, columns = (side // BLOCK for side in images.shape[1:])
    grid = images[:, : rows * BLOCK, : columns * BLOCK].reshape(len(images), rows, BLOCK, columns, BLOCK)
    return grid.swapaxes(2, 3).reshape(len(images), rows * columns, BLOCK, BLOCK)


def laplacian_noise_variance(image: NDArray[np.float32]) -> float:
    """Estimate the variance of white noise from the highest frequencies (Immerkaer 1996)."""
    # The squared weights of this 3 x 3 filter add up to 36.
    return float(np.diff(np.diff(image, 2, axis=0), 2, axis=1).var()) / 36 + EPSILON


def two_scale_haar_noise(plane: NDArray[Any]) -> float:
    """Return the standard deviation of the noise, the larger estimate of the two finest scales.

    Registration or the microscope may have smoothed the finest scale.
    """
    return max(float(haar_noise(plane)), 2 * float(haar_noise(block_means(plane, 2))), 1e-6)
