"""Measure how much noise and how much fine structure a denoiser removes, without a clean image.

* Let y be the scan, r its restoration, L the filter `fine_structure`, and <,> the mean product of pixels. Of
  a clean image c, the denoiser keeps the fraction <Lr, Lc> / <Lc, Lc>.
* Without c, the scan stands in for it. Both <Lr, Ly> and <Ly, Ly> are then too large, because the noise
  correlates with itself. The excess is measured by adding more noise n, of which the denoiser passes on d:
  <Ld, Ln> and <Ln, Ln> are subtracted (the Monte Carlo estimate of Ramani, Blu and Unser 2008, doi
  10.1109/TIP.2008.2001404).
* The added noise is cut from what a reference denoiser removes where the image is flattest, so it does not
  depend on the tested model. It may be weaker than the true noise, because the reference leaves some. Taking
  this into account or not gives a lower and an upper limit of the loss.
* Holes, grid bars and padding have hardly any noise, and are ignored together with their edges.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from itertools import product
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray
from scipy.ndimage import gaussian_filter, laplace, maximum_filter, minimum_filter, uniform_filter

from emdiffuse.core.boxes import slice_around
from emdiffuse.evaluation.checks.second_scan import Image, SecondScan, fine_structure
from emdiffuse.evaluation.checks.spectra import Invention, Lattice, find_lost_lattice, without_lattices
from emdiffuse.restoration.planning.probes import Window

PATCH = 16
"""Side of the patches from which the added noise is assembled, in pixels."""
FLAT = 0.25
"""Fraction of an image that counts as flat."""
ADDED = 0.5
"""Strength of the added noise, relative to the removed part."""
SIGMAS = (0.3, 0.4, 0.5, 0.6, 0.7, 0.85, 1.0, 1.2, 1.4, 2.0, 2.8, 4.0)
"""Gaussians that the result is compared with, in pixels."""
LEVELS, MIN_PIXELS = 12, 200
"""Number of brightness levels at which the noise is measured, and the pixels that each needs."""
MIN_NOISE, EDGE = 0.4, 12
"""Relative noise below which a region is a hole, and the width of its edge in pixels."""
Denoiser = Callable[[Image], Image]
Mask = NDArray[np.bool_]


class Response(NamedTuple):
    """What a denoiser does to a scan and to added noise.

    * kept, kept_noise: <Lr, Ly> and <Ld, Ln>.
    * remaining: <d, d>, the variance of the noise that it leaves.
    * change, passed: <r - y, r - y> and <d, n>, from which Stein's formula estimates its error.
    """

    kept: float
    kept_noise: float
    remaining: float
    change: float
    passed: float


@dataclass(frozen=True)
class Removal:
    """What a denoiser removed from a window.

    * scan, restored: images (y, x); `usable` is the mask of the pixels that were measured.
    * removable: the fraction of the variance of noise that the reference removes in flat regions.
    * model, unchanged, gaussians: the responses of the denoiser, of the identity, and of Gaussians by sigma.
    * lattice, invention, second: a periodic pattern that was lost, the test for invented detail, and the
      comparison with a second scan, where there are any.
    """

    window: Window
    scan: Image
    restored: Image
    usable: Mask
    removable: float
    model: Response
    unchanged: Response
    gaussians: dict[float, Response]
    lattice: Lattice | None
    invention: Invention | None = None
    second: SecondScan | None = None


class NoiseSample(NamedTuple):
    """New noise like that of a scan; see `Removal` for the other fields."""

    noise: Image
    usable: Mask
    removable: float


def sample_noise(scan: Image, reference: Denoiser) -> NoiseSample:
    """Make noise like that of an image (y, x), with the help of a reference denoiser."""
    # Find the pixels that have noise, and its strength at each.
    smooth = reference(scan)
    roughness = np.abs(laplace(scan))
    usable = _usable(roughness)
    level = _noise_level(roughness, gaussian_filter(smooth, 1), usable)

    # Make more such noise from what the reference removes where the tissue has the least slope.
    slope = gaussian_filter(np.hypot(*np.gradient(gaussian_filter(smooth, 1.5))), PATCH / 4)
    slope[~usable] = np.inf
    noise = level * _patchwork(without_lattices(scan - smooth) / np.maximum(level, 0.1), slope)

    # The fraction of it that the reference removes again tells how much stronger the true noise may be.
    flat = slope <= np.quantile(slope[usable], FLAT)
    removed = noise - (reference(scan + ADDED * noise) - smooth) / ADDED
    removable = float(np.mean(removed[flat] ** 2) / max(np.mean(noise[flat] ** 2), 1e-30))
    return NoiseSample(noise, usable, min(max(removable, 0.05), 1.0))


def measure_removal(window: Window, scan: Image, denoise: Denoiser, reference: Denoiser) -> Removal:
    """Denoise an image (y, x) twice, the second time with more noise, and measure what was removed."""
    noise, usable, removable = sample_noise(scan, reference)

    # Measure what each method does to the scan, and what it passes on of the added noise.
    fine_scan = fine_structure(scan)
    fine_noise = fine_structure(noise)

    def response(result: Image, passed: Image) -> Response:
        kept = fine_structure(result) * fine_scan, fine_structure(passed) * fine_noise
        products = (*kept, passed**2, (result - scan) ** 2, passed * noise)
        return Response(*(float(np.mean(each * usable)) for each in products))

    restored = denoise(scan)
    return Removal(
        window=window,
        scan=scan,
        restored=restored,
        usable=usable,
        removable=removable,
        model=response(restored, (denoise(scan + ADDED * noise) - restored) / ADDED),
        unchanged=response(scan, noise),
        gaussians={s: response(gaussian_filter(scan, s), gaussian_filter(noise, s)) for s in SIGMAS},
        lattice=find_lost_lattice(scan, restored),
    )


def _usable(roughness: Image) -> Mask:
    """Return the mask of the pixels away from wide regions that have hardly any noise."""
    local = uniform_filter(roughness, 5)
    # The minimum drops quiet specks; the maximum restores the wide regions, and adds their edges.
    holes = maximum_filter(minimum_filter(local < MIN_NOISE * np.quantile(local, 0.6), 7), 11 + 2 * EDGE)
    return np.asarray(~holes if holes.mean() < 0.9 else np.ones_like(holes))


def _noise_level(roughness: Image, brightness: Image, usable: Mask) -> Image:
    """Return the strength of the noise at each pixel, as a function of its brightness; 1 is typical."""
    # Divide the pixels into levels of brightness, and keep those with enough pixels.
    darkest, brightest = np.percentile(brightness[usable], (0.2, 99.8))
    edges = np.linspace(darkest, brightest, LEVELS + 1)
    groups = np.where(usable, np.digitize(brightness, edges[1:-1]), -1)
    masks = (groups == group for group in range(LEVELS))
    members = [mask for mask in masks if mask.sum() >= MIN_PIXELS]
    if not members or not (typical := roughness.mean(where=usable)):
        return np.ones_like(brightness)
    # Interpolate between the mean roughness of the levels.
    centres, levels = ([values[chosen].mean() for chosen in members] for values in (brightness, roughness))
    return np.asarray(np.interp(brightness, centres, levels) / typical)


def _patchwork(removed: Image, slope: Image) -> Image:
    """Return noise like that in the flattest patches of an image, assembled from them at random."""
    # Cover the image with patches; the last ones are moved inwards.
    rows, columns = (
        [slice_around(start + PATCH // 2, PATCH, slice(0, length)) for start in range(0, length, PATCH)]
        for length in removed.shape
    )
    boxes = list(product(rows, columns))

    # Keep the flattest, which hold the least tissue.
    slopes = [slope[box].mean() for box in boxes]
    flattest = np.argsort(slopes)[: max(round(FLAT * np.isfinite(slopes).sum()), 1)]
    patches = np.stack([removed[boxes[index]] for index in flattest])
    patches = patches - patches.mean()

    # Draw one of these for each place, and flip it at random, so that no pattern repeats.
    random = np.random.default_rng(0)
    counts = len(rows), len(columns)
    chosen = random.choice(patches, counts)
    for axis in (2, 3):
        flipped = random.random(counts) < 0.5
        chosen[flipped] = np.flip(chosen, axis)[flipped]
    height, width = removed.shape
    return np.vstack([np.hstack(row) for row in chosen])[:height, :width]
