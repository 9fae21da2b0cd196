"""Resolution and fine detail, from the Fourier transforms of planes and boxes.

Conventions
-----------
* Frequencies are in cycles per voxel. A resolution is the inverse of a frequency, in voxels, so that 2
  (Nyquist) is the finest. Voxels are cubes.
* A volume is scored block by block, and a *tile* is the part of an xy plane in one block. `block.places[0]`
  holds the indices of these planes in the metric's `sums`, and `block.own` is the block without its margin.
* Before a transform the mean is removed and a Hann window is applied along every axis, so that the jump
  between opposite faces does not count as detail.
* A *ring* is a range of frequencies: a ring in planes, a shell in boxes. There are `RINGS` up to the Nyquist
  frequency, whatever the shape, so that rings can be summed over planes and boxes.
"""

from collections.abc import Callable
from functools import lru_cache, reduce
from typing import Any

import numpy as np
from numpy import fft
from numpy.typing import NDArray

from emdiffuse.evaluation.blocks import EvaluationBlock
from emdiffuse.evaluation.metrics.base import (
    Image,
    Measure,
    Metric,
    Piece,
    Scores,
    Setting,
    Vector,
    safe_divide,
)

FloatArray = NDArray[np.float64]
Spectrum = NDArray[Any]

HIGH_FREQUENCY = 0.25
"""Lower limit of high frequencies, in cycles per pixel: half the Nyquist frequency."""
RINGS = 64
"""Number of rings between zero and the Nyquist frequency."""
CORRELATION_THRESHOLD = 1 / 7
"""Correlation threshold of the resolution (Rosenthal and Henderson 2003, for two half data sets)."""
_RING_FREQUENCIES = (np.arange(RINGS) + 0.5) / (2 * RINGS)
"""Frequency of each ring, in cycles per voxel."""
_MIN_PEAK_DROP = 1e-3
"""A maximum of the correlation counts as a peak if the curve then drops by at least this much."""


@lru_cache(maxsize=16)
def _hann_window(shape: tuple[int, ...]) -> NDArray[np.float32]:
    """Return the Hann window of a plane or box; axes of one voxel are not windowed."""
    along_axes = (np.hanning(length + 2)[1:-1] for length in shape)
    return reduce(np.multiply.outer, along_axes).astype(np.float32)


@lru_cache(maxsize=16)
def _radial_frequencies(shape: tuple[int, ...]) -> NDArray[np.float32]:
    """Return the frequency of every Fourier coefficient of a real transform."""
    axes = [fft.fftfreq(n) for n in shape[:-1]] + [fft.rfftfreq(shape[-1])]
    return np.asarray(np.sqrt(sum(f**2 for f in np.ix_(*axes))), np.float32)


def _multiplicities(shape: tuple[int, ...]) -> NDArray[np.float32]:
    """Return how often each coefficient of a flat real transform occurs in the full one: once or twice."""
    length = shape[-1]
    columns = np.arange(length)
    weight = np.bincount(np.minimum(columns, length - columns)).astype(np.float32)  # mirror images coincide
    return np.broadcast_to(weight, _radial_frequencies(shape).shape).ravel()


def spectrum(image: Image) -> Spectrum:
    """Return the real Fourier transform (half spectrum) of a plane or box, windowed, without its mean."""
    values = image.astype(np.float32)
    transform: Spectrum = fft.rfftn((values - values.mean(dtype=np.float64)) * _hann_window(image.shape))
    return transform


def high_frequency_power(transform: Spectrum, shape: tuple[int, ...]) -> float:
    """Return the spectral power above `HIGH_FREQUENCY`, in squared intensities.

    Parameters
    ----------
    transform : ndarray
        Result of `spectrum`.
    shape : tuple of int
        Shape of the plane or box.

    Returns
    -------
    float
        Normalized by the window's mean square, so that white noise of variance v in a plane gives about 0.8
        v.
    """
    indices, multiplicity, normalization = _high_frequency_coefficients(shape)
    coefficients = transform.ravel()[indices]
    return float((_power(coefficients) * multiplicity).sum(dtype=np.float64)) / normalization


@lru_cache(maxsize=16)
def _high_frequency_coefficients(
    shape: tuple[int, ...],
) -> tuple[NDArray[np.int64], NDArray[np.float32], float]:
    """Return the coefficients above `HIGH_FREQUENCY`, how often each occurs, and the normalization."""
    indices = np.flatnonzero(_radial_frequencies(shape) > HIGH_FREQUENCY)
    return (
        indices,
        _multiplicities(shape)[indices],
        float(np.prod(shape) * (_hann_window(shape).astype(np.float64) ** 2).sum()),
    )


def ring_sums(transform: Spectrum, truth: Spectrum, shape: tuple[int, ...]) -> FloatArray:
    """Return the sums over rings from which resolutions are computed; they add up over planes or boxes.

    Parameters
    ----------
    transform, truth : ndarray
        Results of `spectrum` for the two.
    shape : tuple of int
        Shape of the planes or boxes.

    Returns
    -------
    ndarray
        (5, RINGS): for every ring the correlation of the two, the power of each, the sum of the amplitudes of
        the first, and the number of coefficients. The mean, and frequencies that the window mixes with it,
        are excluded.
    """
    indices, ring, multiplicity = _ring_coefficients(shape)
    image = transform.take(indices)
    reference = truth.take(indices)
    cross_power = image.real * reference.real + image.imag * reference.imag
    power = _power(image)
    terms = cross_power, power, _power(reference), np.sqrt(power), 1
    return np.array(
        [np.bincount(ring, weights=term * multiplicity, minlength=RINGS) for term in terms], float
    )


def _power(coefficients: Spectrum) -> NDArray[Any]:
    return coefficients.real**2 + coefficients.imag**2


@lru_cache(maxsize=16)
def _ring_coefficients(
    shape: tuple[int, ...],
) -> tuple[NDArray[np.int64], NDArray[np.int64], NDArray[np.float32]]:
    """Return the coefficients (of the flat transform) in rings, their ring, and how often each occurs."""
    radius = _radial_frequencies(shape)
    ring = (radius * (2 * RINGS)).astype(np.int64)
    # The window spreads the mean over the lowest frequencies, so those below two cycles per side are left
    # out.
    indices = np.flatnonzero((ring < RINGS) & (radius >= 2 / max(shape)))
    return indices, ring.ravel()[indices], _multiplicities(shape)[indices]


def correlation_resolution(sums: FloatArray) -> float:
    """Return the resolution at which the Fourier ring (planes) or shell (boxes) correlation falls below 1/7.

    The image is correlated with the truth ring by ring; the crossing is interpolated linearly. An image that
    correlates up to the Nyquist frequency has a resolution of 2 voxels.

    Parameters
    ----------
    sums : ndarray
        Sum of the results of `ring_sums` over planes or boxes.

    Returns
    -------
    float
        In voxels; smaller is finer. NaN if one of the two is constant.

    References
    ----------
    Saxton and Baumeister 1982, doi 10.1111/j.1365-2818.1982.tb00405.x (rings); Harauz and van Heel 1986,
    Optik 73, 146 (shells); Rosenthal and Henderson 2003, doi 10.1016/j.jmb.2003.07.013 (1/7).
    """
    cross_power, power, true_power, _, count = sums
    occupied = count > 0
    product = np.sqrt(power[occupied] * true_power[occupied])
    if not product.any():
        return float("nan")
    curve = np.nan_to_num(safe_divide(cross_power[occupied], product))
    curve = np.concatenate([[1.0], curve])
    frequencies = np.concatenate([[0.0], _RING_FREQUENCIES[occupied]])

    # Interpolate between the first ring below the threshold and the one before it.
    below = np.flatnonzero(curve < CORRELATION_THRESHOLD)
    if not len(below):
        return 2.0
    crossing = [below[0], below[0] - 1]
    return float(1 / np.interp(CORRELATION_THRESHOLD, curve[crossing], frequencies[crossing]))


def decorrelation_resolution(sums: FloatArray) -> float:
    """Return the resolution of an image, without reference, by decorrelation analysis.

    The image is correlated with its own phases within a growing circle; the correlation peaks where the
    circle contains the signal and little noise. High-pass filters move the peak outwards, to the highest
    frequency that is still above the noise.

    Parameters
    ----------
    sums : ndarray
        Sum of the results of `ring_sums` over planes or boxes.

    Returns
    -------
    float
        In voxels; smaller is finer. Needs no truth, so invented detail counts as real. NaN if there is no
        peak, as in white noise.

    References
    ----------
    Descloux, Grussmayer and Radenovic 2019, doi 10.1038/s41592-019-0515-7.
    """
    _, power, _, amplitude, count = sums
    # Each row is a Gaussian high-pass filter; the first passes everything.
    widths = [np.inf, *np.geomspace(32, 0.5, 24)]
    filter_gains = 1 - np.exp(-2 * (np.pi * np.outer(widths, _RING_FREQUENCIES)) ** 2)

    # Correlate each filtered image with its phases, up to each ring.
    norms = np.sqrt(np.outer(filter_gains**2 @ power, count.cumsum()))
    curves = np.nan_to_num(safe_divide(np.cumsum(amplitude * filter_gains, axis=1), norms))
    finest = _peak_indices(curves).max()
    return float(1 / _RING_FREQUENCIES[finest]) if finest else np.nan


def _peak_indices(curves: FloatArray) -> NDArray[np.int64]:
    """Return the index of each curve's highest maximum that a drop follows, or 0 if there is none."""
    highest_so_far = np.maximum.accumulate(curves, axis=1)
    has_fallen = highest_so_far - curves >= _MIN_PEAK_DROP
    # Find the highest value from which a curve later falls, and then the first index that reaches it.
    heights = (highest_so_far * has_fallen).max(axis=1, keepdims=True)
    peaks: NDArray[np.int64] = (curves >= heights).argmax(axis=1)
    return peaks


class FourierResolution(Metric):
    """Fourier metrics: resolution of planes (rings) and blocks (shells), and fine detail."""

    measures = (
        Measure(
            "frc_resolution",
            "Ring correlation (nm)",
            "nm, where Fourier ring correlation with the truth falls below 1/7",
            digits=1,
            better=-1,
        ),
        Measure(
            "fsc_resolution",
            "Shell correlation (nm)",
            "nm, where Fourier shell correlation with the truth falls below 1/7",
            digits=1,
            better=-1,
        ),
        Measure(
            "decorrelation_resolution",
            "Decorrelation (nm)",
            "nm, by decorrelation analysis of the image itself",
            digits=1,
            better=0,
        ),
        Measure(
            "high_frequency_ratio",
            "Fine detail (truth = 1)",
            "spectral power above a quarter of the sampling frequency, relative to the truth",
            digits=2,
            better=0,
        ),
    )

    def __init__(self, setting: Setting) -> None:
        super().__init__(setting)
        self.per_plane("power", entries=(2,))  # high-frequency power of the restoration and of the truth
        self.per_plane("rings", entries=(5, RINGS))  # the result of `ring_sums`
        if not setting.images:
            self.per_plane("shells", orientation="xyz", entries=(5, RINGS))

    def add(self, ours: Piece, truth: Piece, block: EvaluationBlock) -> None:
        """Add the sums of each ring of every tile, and each shell of the block."""
        planes = zip(block.places[0], ours.planes, truth.once(_plane_spectra), strict=True)
        for index, plane, true_spectrum in planes:
            spectra = spectrum(plane), true_spectrum
            self.sums["rings"][index] += ring_sums(*spectra, plane.shape)
            self.sums["power"][index] += [
                high_frequency_power(transform, plane.shape) * plane.size for transform in spectra
            ]
        if not self.setting.images:
            spectra = _block_spectrum(ours), truth.once(_block_spectrum)
            self.sums["shells"][block.index] += ring_sums(*spectra, ours.centred[block.own].shape)

    def score(self) -> Scores:
        """Return resolutions and fine detail in xy, and shell correlation of blocks."""

        def in_nanometres(resolution: Callable[[FloatArray], float], sums: FloatArray) -> Vector:
            return self.setting.voxel * np.array([resolution(entry) for entry in sums])

        rings = self.sums["rings"]
        scores: Scores = {
            "xy": {
                "frc_resolution": in_nanometres(correlation_resolution, rings),
                "decorrelation_resolution": in_nanometres(decorrelation_resolution, rings),
                "high_frequency_ratio": safe_divide(*self.sums["power"].T),
            }
        }
        if not self.setting.images:
            scores["xyz"] = {"fsc_resolution": in_nanometres(correlation_resolution, self.sums["shells"])}
        return scores


def _plane_spectra(piece: Piece) -> list[Spectrum]:
    return [spectrum(plane) for plane in piece.planes]


def _block_spectrum(piece: Piece) -> Spectrum:
    return spectrum(piece.centred[piece.block.own])
