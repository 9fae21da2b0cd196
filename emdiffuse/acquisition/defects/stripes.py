"""Detect stripes, line noise, brightness bands and line jitter, and remove the stripes.

* *Vertical stripes* are offsets of columns (curtaining), *horizontal stripes* of lines, and *brightness
  bands* of groups of lines, all narrower than `MAX_STRIPE_WIDTH` pixels. *Line jitter* displaces lines
  along x. Amounts are standard deviations, in stored grey levels or pixels.
* Unlike tissue and noise, an artefact is constant along a line. So the image is cut into `BAND_COUNT` bands,
  each of which holds a part of every line. The *profile* of a band has one value for each line. The profiles
  share only the artefact, so their covariance estimates its variance.
* An artefact is reported if its mean over `SAMPLED_SLICES` slices exceeds `MIN_SIGNIFICANCE` standard errors,
  and `MIN_STRIPE_AMPLITUDE` of the intensity range or `MIN_JITTER` pixels.
* A membrane that crosses a small image looks like a broad stripe, but not like a narrow one. So broad
  offsets need more evidence where the lines are short.
* Only directions with stripes are filtered, with the wavelet-Fourier filter of Münch et al. 2009 (doi
  10.1364/OE.17.008567). Of the alternatives, pyvsnr takes minutes per slice without a GPU and pystripe is
  unmaintained.
"""

from collections.abc import Iterable, Sequence
from math import sqrt
from typing import Any, Literal, NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import central_box
from emdiffuse.imaging.fill import crop_padding, fill_mask
from emdiffuse.imaging.sampling import CELL_SIZE, TissueWindow, central_windows
from emdiffuse.readers.base import Source
from emdiffuse.readers.corrected import SourceView
from emdiffuse.runtime.mentions import announce
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.result_warnings import warn_of_result
from emdiffuse.runtime.threads import map_in_threads
from emdiffuse.stores.facts import Artefact
from emdiffuse.stores.intensity import cast_to

BAND_COUNT = 4
"""Number of bands whose profiles are compared."""
MAX_STRIPE_WIDTH = 32
"""Maximum width of a stripe, in pixels; wider structures are brightness drift."""
NARROW_STRIPE_SIGMA = 3.0
"""Sigma of the Gaussian that separates narrow stripes from brightness bands, in lines."""
MIN_NARROW_FRACTION = 0.3
"""Fraction of the variance of line offsets in narrow stripes, below which the offsets count as bands.

It is 0.4 for stripes 5 lines wide, and 0.2 for 10 lines.
"""
SAMPLED_SLICES = 8
"""Slices, evenly spread over the stack, in which artefacts are measured."""
MAX_MEASURED_SIDE = 768
"""Maximum side of the part of a slice's tissue that is measured, in pixels."""
MIN_SIGNIFICANCE = 5.0
"""Standard errors by which an artefact must stand out. The error is estimated from only six pairs of bands:
at 3, tissue passes for stripes in 6 % of the profiles of real images, and at 5 in 1 %."""
LONG_LINE = 265
"""Length of the lines, in pixels, for which broad offsets need only exceed those by chance. On lines that are
a quarter as long, they must be four times as strong."""
MIN_STRIPE_AMPLITUDE = 0.005
"""Weakest stripes that are reported, as a fraction of the intensity range."""
MIN_JITTER = 0.1
"""Smallest jitter of scan lines that is reported, in pixels."""
SPIKE_MARGIN = 1.0
"""Distance outside the intensity range, in widths of the range, beyond which a value is a spike."""
MIN_IMAGE_SIDE = 64
"""Minimum side of an image that is measured, in pixels."""
WAVELET = "db6"
DAMPING_SIGMA = 1.0
"""Width of the Gaussian that the Fourier filter removes, in periods along the image. Of 0.5 to 3, this gave
the highest PSNR for stripes of 12 grey levels on medulla, brain, liver and C. elegans."""

ArtefactKind = Literal["vertical stripes", "horizontal stripes", "brightness bands", "line jitter"]
Image = NDArray[Any]


class Offsets(NamedTuple):
    """What the profiles of an image share in one direction.

    * pairs: the covariance of each pair of bands.
    * narrow: the part of their mean that lies in narrow stripes.
    * chance: the standard deviation that their mean would have without an artefact.
    * length: the length of the lines, in pixels.
    """

    pairs: NDArray[np.float64]
    narrow: float
    chance: float
    length: int


def find_artefacts(source: Source, will_remove: bool = False) -> tuple[Artefact, ...]:
    """Measure the structured artefacts of a source, and log those that are present, with their remedy."""
    present = [z for z in range(source.shape[0]) if z not in source.missing]
    chosen = [present[int(i)] for i in np.unique(np.linspace(0, len(present) - 1, SAMPLED_SLICES).round())]
    centre = central_box([side.stop for side in source.valid], MAX_MEASURED_SIDE)
    windows = central_windows(source.voxels, chosen, MAX_MEASURED_SIDE, len(chosen), source.valid)

    def read(window: TissueWindow) -> Image:
        z, y, x = window
        image = np.nan_to_num(source.read(z, z + 1, y, x)[0].astype(np.float32))
        # A window that was moved to the tissue is trimmed, as it may include the outline of the specimen.
        edge = 0 if (y, x) == centre else min(CELL_SIZE, max(min(image.shape) - MIN_IMAGE_SIDE, 0) // 2)
        return crop_padding(image[edge : -edge or None, edge : -edge or None])  # an outline is no stripe

    images = [image for image in map(read, windows) if min(image.shape) >= MIN_IMAGE_SIDE]
    if not images:
        logger.info("%s: the images are too small to look for stripes", source.name)
        return ()
    low, high = _range_without_spikes(np.concatenate([image[::4, ::4].ravel() for image in images]))
    span = (high - low) / (1 + 2 * SPIKE_MARGIN)  # without the margin for spikes at each end
    detected = detect_artefacts((np.clip(image, low, high) for image in images), span)
    for artefact in detected:
        finding = f"{artefact.description} (standard deviation)"
        if artefact.kind == "line jitter":
            warn_of_result(source.name, finding)
        elif will_remove:
            announce("%s: %s; they are removed", source.name, finding)
        else:
            warn_of_result(
                source.name, f"{finding}; they stay, unless you remove them with `repair: stripes`"
            )
    return detected


def _range_without_spikes(values: NDArray[Any]) -> tuple[float, float]:
    """Return the range of values of an image without spikes, which would dominate any filter."""
    low, high = np.percentile(values, [0.5, 99.5]).astype(float)
    return float(low - SPIKE_MARGIN * (high - low)), float(high + SPIKE_MARGIN * (high - low))


def detect_artefacts(images: Iterable[Image], span: float) -> tuple[Artefact, ...]:
    """Return the artefacts of images (y, x) with the intensity range `span`; see the module."""
    vertical, horizontal, jitter = zip(*map_in_threads(_measure, images), strict=True)
    amounts: dict[ArtefactKind, float] = {}
    if amount := _offset_amount(vertical, span):
        amounts["vertical stripes"] = amount
    if amount := _offset_amount(horizontal, span):
        amounts["brightness bands" if _are_broad(horizontal) else "horizontal stripes"] = amount
    if amount := _significant_amount(np.stack(jitter), MIN_JITTER):
        amounts["line jitter"] = amount
    return tuple(
        Artefact(
            kind=kind,
            amount=float(f"{amount:.3g}"),
            unit="pixels" if kind == "line jitter" else "grey levels",
        )
        for kind, amount in amounts.items()
    )


def _offset_amount(offsets: Sequence[Offsets], span: float) -> float:
    """Return the standard deviation of the offsets in one direction, or 0 if they may be tissue."""
    amount = _significant_amount(np.stack([each.pairs for each in offsets]), MIN_STRIPE_AMPLITUDE * span)
    tissue_variance = np.mean([each.chance * (LONG_LINE / each.length) ** 2 for each in offsets])
    may_be_tissue = _are_broad(offsets) and amount**2 < tissue_variance
    return 0.0 if may_be_tissue else amount


def _are_broad(offsets: Sequence[Offsets]) -> bool:
    variance = sum(float(each.pairs.mean()) for each in offsets)
    return sum(each.narrow for each in offsets) < MIN_NARROW_FRACTION * variance


def _significant_amount(pairs: NDArray[np.float64], threshold: float) -> float:
    """Return the root of the mean of covariances (image, pair of bands), or 0 if it is weak or uncertain."""
    mean = float(pairs.mean())
    estimates = pairs.mean(1) if len(pairs) > 2 else pairs.ravel()
    # The standard error comes from the scatter among the images.
    error = float(estimates.std(ddof=1)) / sqrt(len(estimates))
    # Slices of similar tissue are not independent, so the scatter among the pairs of bands counts too.
    error = max(error, float(pairs.mean(0).std(ddof=1)) / sqrt(pairs.shape[1]))
    return sqrt(mean) if mean > MIN_SIGNIFICANCE * error and sqrt(mean) >= threshold else 0.0


def _measure(image: Image) -> tuple[Offsets, Offsets, NDArray[np.float64]]:
    """Return the offsets of the columns and of the lines, and the covariances of jitter."""
    return _column_offsets(image), _column_offsets(image.T), jitter_covariances(image)


def _column_offsets(image: Image) -> Offsets:
    profiles = _column_profiles(image)
    narrow = profiles - _smooth_rows(profiles, NARROW_STRIPE_SIGMA)
    profiles = profiles - _smooth_rows(profiles, MAX_STRIPE_WIDTH / 2)
    pairs = _covariances(profiles)

    # The variance of a covariance by chance follows from the spectrum of what the bands do not share.
    unshared = profiles - profiles.mean(0)
    count = profiles.shape[1]
    spectra = np.abs(np.fft.fft(unshared - unshared.mean(1, keepdims=True))) ** 2 / count
    spectrum = spectra.sum(0) / (BAND_COUNT - 1)
    chance = sqrt((spectrum**2).mean() / (count * len(pairs)))
    return Offsets(pairs, float(_covariances(narrow).mean()), chance, len(image))


def _column_profiles(image: Image) -> NDArray[np.float64]:
    # The median of each column is the mean of its middle two sorted values. This is faster than `np.median`.
    bands = (np.sort(band, axis=0) for band in np.array_split(image, BAND_COUNT))
    medians = [band[[(len(band) - 1) // 2, len(band) // 2]].mean(0) for band in bands]
    return np.stack(medians, dtype=np.float64)


def jitter_covariances(image: Image) -> NDArray[np.float64]:
    """Return the covariances of the displacements of lines in bands of columns, in pixels squared.

    The displacement of a line against the mean of its neighbours follows from its gradient by least squares
    (Lucas and Kanade 1981); lines that move independently differ from that mean by 3/2 of their variance.
    """
    smooth = _smooth_rows(image, 1)
    smooth -= smooth.mean(1, keepdims=True)
    displacements = []
    for lines in np.array_split(smooth, BAND_COUNT, axis=1):
        neighbour_mean = (lines[:-2] + lines[2:]) / 2
        slope = np.gradient(neighbour_mean, axis=1)
        displacements.append(
            ((neighbour_mean - lines[1:-1]) * slope).sum(1) / np.maximum((slope**2).sum(1), 1e-12)
        )
    return _covariances(np.stack(displacements).astype(np.float64)) / 1.5


def _smooth_rows(lines: Image, sigma: float) -> Image:
    """Filter along x with a Gaussian, mirrored at the edges."""
    import cv2

    return cv2.GaussianBlur(lines, (2 * round(4 * sigma) + 1, 1), sigma, borderType=cv2.BORDER_REFLECT)


def _covariances(profiles: NDArray[np.float64]) -> NDArray[np.float64]:
    """Return the covariance of each pair of profiles, clipped against outlier lines."""
    profiles = profiles - np.median(profiles, 1, keepdims=True)
    deviation = 1.4826 * np.median(np.abs(profiles), 1, keepdims=True)  # a robust standard deviation
    profiles = np.clip(profiles, -4 * deviation, 4 * deviation)
    matrix = profiles @ profiles.T / profiles.shape[1]
    covariances: NDArray[np.float64] = matrix[np.triu_indices(len(profiles), 1)]
    return covariances


def destripe(image: NDArray[Any], detected: Sequence[Artefact]) -> NDArray[Any]:
    """Remove stripes from an image in the directions in which they were found."""
    kinds = {artefact.kind for artefact in detected} - {"line jitter"}
    if not kinds:
        return image
    # Padding, non-finite values and spikes are kept unchanged.
    kept = fill_mask(image) | ~np.isfinite(image)
    if kept.all():
        return image
    low, high = _range_without_spikes(image[~kept])
    kept |= (image < low) | (image > high)
    median = np.median(image[~kept])
    values = np.where(np.isfinite(image), image, median).astype(np.float64)
    values = np.clip(values, low, high)
    if "vertical stripes" in kinds:
        values = _remove_vertical_stripes(values)
    if kinds & {"horizontal stripes", "brightness bands"}:
        values = _remove_vertical_stripes(values.T).T
    return np.where(kept, image, cast_to(values, image.dtype))


def _remove_vertical_stripes(image: Image) -> Image:
    """Damp low frequencies along y in the detail coefficients along x of every scale."""
    import pywt

    rows, columns = image.shape
    margin = [min(MAX_STRIPE_WIDTH, n - 1) for n in image.shape]
    padded = np.pad(image, [(m, m) for m in margin], mode="reflect")
    levels = min(int(np.log2(MAX_STRIPE_WIDTH)), pywt.dwt_max_level(min(padded.shape), WAVELET))
    base, *details = pywt.wavedec2(padded, WAVELET, mode="symmetric", level=levels)
    filtered = []
    for horizontal, vertical, diagonal in details:
        spectrum = np.fft.rfft(vertical, axis=0)
        frequency = np.arange(len(spectrum))[:, None]
        spectrum *= 1 - np.exp(-(frequency**2) / (2 * DAMPING_SIGMA**2))
        filtered.append((horizontal, np.fft.irfft(spectrum, len(vertical), axis=0), diagonal))
    out: Image = pywt.waverec2([base, *filtered], WAVELET, mode="symmetric")
    return out[margin[0] : margin[0] + rows, margin[1] : margin[1] + columns]


class DestripedSource(SourceView):
    """A source without stripes; slices are always read whole."""

    def __init__(self, source: Source, detected: Sequence[Artefact]) -> None:
        self.wrap(source)
        self.artefacts = tuple(detected)
        self.destriped = True
        self.block = (1, *source.shape[1:])

    def _read(self, z0: int, z1: int, y: slice, x: slice) -> NDArray[Any]:
        """Return slices without stripes; the data bar is unchanged."""
        values = self._source.read(z0, z1).copy()
        valid = self._source.valid
        for plane in values:
            plane[valid] = destripe(plane[valid], self.artefacts or ())
        return values[:, y, x]
