"""Measure how much noise and how much fine structure a denoiser removes, without a clean image.

* Let y be the noisy image (the *scan*), r its restoration, and c the clean image. Let L be the high-pass
  filter `fine_structure`, and <a, b> the mean of the product of two images. The denoiser keeps the fraction
  <Lr, Lc> / <Lc, Lc> of the fine structure.
* Since c is unknown, the scan is used instead. Both <Lr, Ly> and <Ly, Ly> are then too large, because the
  noise correlates with itself. The excess is measured by adding more noise n, which changes the restoration
  by d. Then <Ld, Ln> is subtracted from the numerator, and <Ln, Ln> from the denominator (the Monte Carlo
  estimate of Ramani, Blu and Unser 2008, doi 10.1109/TIP.2008.2001404).
* The added noise is cut from what a reference denoiser removes where the image is flattest, so it does not
  depend on the tested model. It may be weaker than the true noise, because the reference leaves some. The
  loss is computed with and without a correction for this, which gives its two limits.
* Holes, grid bars and padding have hardly any noise, and are ignored together with their edges. So are
  very bright particles, whose outlines would pass for noise.
"""

from collections.abc import Callable
from dataclasses import dataclass
from itertools import product
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray
from scipy.ndimage import laplace, maximum_filter, minimum_filter, uniform_filter

from emdiffuse.core.boxes import slice_around
from emdiffuse.evaluation.checks.second_scan import Image, ScanComparison, fine_structure
from emdiffuse.evaluation.checks.spectra import (
    InventedDetail,
    LostLattice,
    find_lost_lattice,
    remove_lattices,
)
from emdiffuse.imaging.warping import precise_blur
from emdiffuse.restoration.planning.probes import ProbeWindow

NOISE_PATCH_SIDE = 16
"""Side of the patches from which the added noise is assembled, in pixels."""
FLAT_FRACTION = 0.25
"""Fraction of an image that counts as flat."""
ADDED_NOISE_STRENGTH = 0.5
"""Strength of the added noise, relative to the removed part."""
GAUSSIAN_SIGMAS = (0.3, 0.4, 0.5, 0.6, 0.7, 0.85, 1.0, 1.2, 1.4, 2.0, 2.8, 4.0)
"""Sigmas of the Gaussian filters that the result is compared with, in pixels."""
BRIGHTNESS_BINS = 12
"""Number of brightness bins in which the noise is measured."""
MIN_BIN_PIXELS = 200
"""Minimum number of pixels in such a bin."""
MIN_RELATIVE_NOISE = 0.4
"""A region is a hole if its noise is below this fraction of the typical noise."""
MAX_RELATIVE_NOISE = 10
"""A region holds a particle if it seems to have more than this multiple of the typical noise."""
HOLE_EDGE_WIDTH = 12
"""Width of the edge around a hole that is ignored too, in pixels."""
Denoiser = Callable[[Image], Image]
Mask = NDArray[np.bool_]


class DenoiserResponse(NamedTuple):
    """The response of a denoiser to a scan and to added noise, in the notation of the module's docstring.

    * kept: <Lr, Ly>, the fine structure of the scan that remains in the result.
    * kept_noise: <Ld, Ln>, the same for the added noise.
    * remaining_noise: <d, d>, the variance of the noise that the denoiser leaves.
    * change: <r - y, r - y>, the mean squared change of the scan.
    * noise_covariance: <d, n>; from this and the change, Stein's formula estimates the error.
    """

    kept: float
    kept_noise: float
    remaining_noise: float
    change: float
    noise_covariance: float


@dataclass(frozen=True)
class RemovalMeasurement:
    """Measurements of what a denoiser removed from a window.

    * scan, restored: the window (y, x) before and after denoising.
    * usable: the mask of the pixels that were measured.
    * removable_fraction: the fraction of the variance of noise that the reference removes in flat regions.
    * model, unchanged, gaussians: the responses of the denoiser, of the identity, and of Gaussians by sigma.
    * lattice: a periodic pattern that was lost, if any.
    * invention: the test for invented detail, if it was run.
    * second: the comparison with a second scan, if there is one.
    """

    window: ProbeWindow
    scan: Image
    restored: Image
    usable: Mask
    removable_fraction: float
    model: DenoiserResponse
    unchanged: DenoiserResponse
    gaussians: dict[float, DenoiserResponse]
    lattice: LostLattice | None
    invention: InventedDetail | None = None
    second: ScanComparison | None = None


class NoiseSample(NamedTuple):
    """Synthetic noise like that of a scan; see `RemovalMeasurement` for the other fields."""

    noise: Image
    usable: Mask
    removable_fraction: float


def sample_noise(scan: Image, reference: Denoiser) -> NoiseSample:
    """Make noise like that of an image (y, x), with the help of a reference denoiser."""
    # Find the pixels that have noise, and its strength at each.
    denoised = reference(scan)
    roughness = np.abs(laplace(scan))
    usable = _usable_mask(roughness)
    noise_level = _noise_level(roughness, precise_blur(denoised, 1), usable)

    # Make more such noise from what the reference removes where the tissue has the least slope.
    slope = precise_blur(np.hypot(*np.gradient(precise_blur(denoised, 1.5))), NOISE_PATCH_SIDE / 4)
    slope[~usable] = np.inf
    # The noise is divided by its local level before the patches are shuffled, and multiplied by it after.
    noise = noise_level * _assemble_noise(
        remove_lattices(scan - denoised) / np.maximum(noise_level, 0.1), slope
    )

    # Add this noise to the scan, and measure the fraction of it that the reference removes in flat regions.
    # If the reference removed only that fraction of the true noise too, the true noise is that much stronger.
    flat = slope <= np.quantile(slope[usable], FLAT_FRACTION)
    removed = noise - (reference(scan + ADDED_NOISE_STRENGTH * noise) - denoised) / ADDED_NOISE_STRENGTH
    removable_fraction = float(np.mean(removed[flat] ** 2) / max(np.mean(noise[flat] ** 2), 1e-30))
    return NoiseSample(noise, usable, min(max(removable_fraction, 0.05), 1.0))


def measure_removal(
    window: ProbeWindow, scan: Image, denoise: Denoiser, reference: Denoiser
) -> RemovalMeasurement:
    """Denoise an image (y, x) twice, the second time with more noise, and measure what was removed."""
    noise, usable, removable_fraction = sample_noise(scan, reference)

    # Measure what each method does to the scan, and how much of the added noise it lets through.
    fine_scan = fine_structure(scan)
    fine_noise = fine_structure(noise)

    def response(result: Image, passed_noise: Image) -> DenoiserResponse:
        """Summarise a method's result r, and the part d of the added noise that it lets through."""
        # The products are in the order of the fields of `DenoiserResponse`.
        kept = fine_structure(result) * fine_scan, fine_structure(passed_noise) * fine_noise
        products = (*kept, passed_noise**2, (result - scan) ** 2, passed_noise * noise)
        return DenoiserResponse(*(float(np.mean(term * usable)) for term in products))

    restored = denoise(scan)
    return RemovalMeasurement(
        window=window,
        scan=scan,
        restored=restored,
        usable=usable,
        removable_fraction=removable_fraction,
        model=response(
            restored, (denoise(scan + ADDED_NOISE_STRENGTH * noise) - restored) / ADDED_NOISE_STRENGTH
        ),
        unchanged=response(scan, noise),
        gaussians={
            sigma: response(precise_blur(scan, sigma), precise_blur(noise, sigma))
            for sigma in GAUSSIAN_SIGMAS
        },
        lattice=find_lost_lattice(scan, restored),
    )


def _usable_mask(roughness: Image) -> Mask:
    """Return the mask of the pixels away from holes and particles, given the absolute Laplacian."""
    local_roughness = uniform_filter(roughness, size=5)
    typical_roughness = np.quantile(local_roughness, 0.6)
    is_quiet = local_roughness < MIN_RELATIVE_NOISE * typical_roughness
    # The erosion drops small quiet specks. The dilation restores the wide regions, and adds their edges.
    holes = maximum_filter(minimum_filter(is_quiet, size=7), size=11 + 2 * HOLE_EDGE_WIDTH)
    is_particle = local_roughness > MAX_RELATIVE_NOISE * typical_roughness
    holes |= maximum_filter(is_particle, size=1 + 2 * HOLE_EDGE_WIDTH)
    # If holes cover nearly everything, use the whole image after all.
    return np.asarray(~holes if holes.mean() < 0.9 else np.ones_like(holes))


def _noise_level(roughness: Image, brightness: Image, usable: Mask) -> Image:
    """Return the strength of the noise at each pixel, as a function of its brightness; 1 is typical."""
    # Divide the pixels into levels of brightness, and keep those with enough pixels.
    darkest, brightest = np.percentile(brightness[usable], (0.2, 99.8))
    edges = np.linspace(darkest, brightest, BRIGHTNESS_BINS + 1)
    groups = np.where(usable, np.digitize(brightness, edges[1:-1]), -1)
    masks = (groups == group for group in range(BRIGHTNESS_BINS))
    bin_masks = [mask for mask in masks if mask.sum() >= MIN_BIN_PIXELS]
    if not bin_masks or not (typical := roughness.mean(where=usable)):
        return np.ones_like(brightness)
    # Interpolate between the mean roughness of the levels.
    centres, levels = ([values[mask].mean() for mask in bin_masks] for values in (brightness, roughness))
    return np.asarray(np.interp(brightness, centres, levels) / typical)


def _assemble_noise(removed: Image, slope: Image) -> Image:
    """Return noise like that in the flattest patches of an image, assembled from them at random."""
    # Cover the image with patches; the last ones are moved inwards.
    rows, columns = (
        [
            slice_around(start + NOISE_PATCH_SIDE // 2, NOISE_PATCH_SIDE, slice(0, length))
            for start in range(0, length, NOISE_PATCH_SIDE)
        ]
        for length in removed.shape
    )
    boxes = list(product(rows, columns))

    # Keep the flattest, which hold the least tissue.
    slopes = [slope[box].mean() for box in boxes]
    flattest = np.argsort(slopes)[: max(round(FLAT_FRACTION * np.isfinite(slopes).sum()), 1)]
    patches = np.stack([removed[boxes[index]] for index in flattest])
    patches = patches - patches.mean()

    # Draw one of these for each position, and flip it at random, so that no pattern repeats.
    generator = np.random.default_rng(0)
    counts = len(rows), len(columns)
    chosen = generator.choice(patches, counts)  # (patch rows, patch columns, y, x)
    for axis in (2, 3):
        flipped = generator.random(counts) < 0.5
        chosen[flipped] = np.flip(chosen, axis)[flipped]
    height, width = removed.shape
    return np.vstack([np.hstack(row) for row in chosen])[:height, :width]
