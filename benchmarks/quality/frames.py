"""Gain from combining repeated frames and detectors, on real pairs of scans and simulated series.

    python -m benchmarks frames --pairs twice.tif overlaps.npz --clean clean.tif ...

A pair is the first two pages of a TIFF, or the arrays NAME_a and NAME_b of an .npz. Two scans leave no third
as a reference, so errors are estimated without one. Half the difference of the aligned scans is a sample of
the noise of their mean; it gives Stein's unbiased risk estimate of any filter (Ramani, Blu & Unser 2008).
A single filtered scan is compared with the other scan, less that scan's noise. Both assume equally noisy
scans. With --clean, simulated scans are compared with the truth, which also tests the estimate.
Figures are PSNR in dB for the 8-bit range; Gaussians have the width that scores best.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import tifffile
from numpy.typing import NDArray
from scipy import ndimage
from skimage.registration import phase_cross_correlation

import emdiffuse
from benchmarks.support.tables import Table
from benchmarks.support.timing import cpu_seconds
from emdiffuse.acquisition.frames.averaging import average_frames
from emdiffuse.acquisition.frames.contrast import high_pass, relative_gain
from emdiffuse.acquisition.frames.drift import find_displacement
from emdiffuse.acquisition.frames.sources import open_combined
from emdiffuse.config.reading import Reading

Image = NDArray[Any]
Filter = Callable[[Image], Image]
Errors = dict[str, float]
INNER = np.s_[20:-20, 20:-20]
GAUSSIANS = [
    partial(ndimage.gaussian_filter, sigma=sigma) for sigma in (0.4, 0.5, 0.6, 0.8, 1, 1.3, 1.7, 2.2)
]
FRAMES, DETECTORS = Reading(frames=True), Reading(channel="all", axes="cyx")
STEP = 0.25
"""Step of the finite difference in Stein's estimate, in units of the noise."""


def denoise(image: Image) -> Image:
    """Run the shipped denoiser."""
    return np.asarray(emdiffuse.restore(image.astype(np.float32), "emdiffuse-n"))


def combine(images: list[Image], reading: Reading) -> Image:
    """Combine frames or detectors as `enhance` does before it denoises."""
    return np.asarray(open_combined(np.stack(images), reading).read(0, 1)[0])


def power(image: Image) -> float:
    """Return the mean square away from the border."""
    return float(np.mean(image[INNER] ** 2))


def align(first: Image, second: Image) -> Image:
    """Resample the second scan onto the first."""
    displacement = find_displacement(first, second)
    if displacement is None:
        raise SystemExit("the scans of a pair do not show the same field")
    return displacement.apply(second, np.ones(second.shape, bool))[0]


def align_rigidly(first: Image, second: Image) -> Image:
    """Shift the second scan onto the first with scikit-image, as a baseline."""
    shift = phase_cross_correlation(
        high_pass(first), high_pass(second), upsample_factor=20, normalization=None
    )[0]
    return np.asarray(ndimage.shift(second, shift, mode="reflect"))


def disagreement(first: Image, second: Image) -> Errors:
    """Return the mean squared difference of two scans, without shading, after each kind of alignment."""
    scans = {"as stored": second, "rigid": align_rigidly(first, second), "--frames": align(first, second)}
    return {name: power(high_pass(first - scan)) for name, scan in scans.items()}


def uses_both(pair: Image) -> bool:
    """Return whether neither scan of a pair is left out, as the estimate assumes."""
    average = average_frames(lambda number: pair[number], (0, 1))
    return average is not None and not average.rejected


def estimated_errors(first: Image, second: Image) -> Errors:
    """Estimate mean squared errors from two scans alone; blind to shading and to blur from resampling."""
    aligned = align(first, second)
    noise = high_pass(np.asarray(first - aligned / relative_gain(aligned, first), np.float32)) / 2
    mean, partner = combine([first, second], FRAMES), first - 2 * noise

    def of_one(run: Filter) -> float:
        return (power(run(first) - partner) + power(run(partner) - first)) / 2 - 2 * power(noise)

    def of_both(run: Filter) -> float:
        response = (run(mean + STEP * noise) - run(mean - STEP * noise)) / (2 * STEP)
        return power(run(mean) - mean) - power(noise) + 2 * float(np.mean((noise * response)[INNER]))

    return {
        "one scan": 2 * power(noise),
        "one, Gaussian": min(map(of_one, GAUSSIANS)),
        "one, denoised": of_one(denoise),
        "aligned mean": power(noise),
        "aligned mean, Gaussian": min(map(of_both, GAUSSIANS)),
        "--frames": of_both(denoise),
    }


def add_noise(image: Image, sigma: float, random: np.random.Generator) -> Image:
    """Add noise that is correlated along the scan lines."""
    noise = ndimage.gaussian_filter1d(random.normal(size=image.shape), 0.55)
    return np.asarray(image + sigma * noise / noise.std(), np.float32)


def simulate(clean: Image, count: int, sigma: float) -> list[Image]:
    """Simulate frames that drift by 0.8 pixels each, with a smooth distortion of 0.5 pixels RMS per axis."""
    random, frames = np.random.default_rng(0), [clean]
    for number in range(1, count):
        distortion = ndimage.gaussian_filter(random.normal(size=(2, *clean.shape)), (0, 50, 50))
        drift = number * np.array([0.7, -0.4])[:, None, None]
        positions = np.indices(clean.shape) + drift + 0.5 * distortion / distortion.std()
        frames.append(ndimage.map_coordinates(clean, positions, order=5, mode="reflect"))
    return [add_noise(frame, sigma, random) for frame in frames]


def frame_errors(clean: Image, count: int, sigma: float) -> Errors:
    """Return the true errors for a simulated series."""
    frames = simulate(clean, count, sigma)
    rigid = np.mean([align_rigidly(frames[0], frame) for frame in frames], 0)
    mean = combine(frames, FRAMES)
    return {
        "one, denoised": power(denoise(frames[0]) - clean),
        "plain mean, denoised": power(denoise(np.mean(frames, 0)) - clean),
        "rigid mean, denoised": power(denoise(rigid) - clean),
        "aligned mean": power(mean - clean),
        "aligned mean, Gaussian": min(power(run(mean) - clean) for run in GAUSSIANS),
        "--frames": power(denoise(mean) - clean),
    }


def detector_errors(clean: Image, disagreeing: float) -> Errors:
    """Return the true errors for an inverted second detector, part of whose rows show other structure."""
    random, rows = np.random.default_rng(0), int(disagreeing * len(clean))
    first = add_noise(clean, 20, random)
    second = add_noise(np.vstack([clean[:rows, ::-1], clean[rows:]]), 20, random)
    return {
        "one, denoised": power(denoise(first) - clean),
        "mean with the true gain, denoised": power(denoise((first + second) / 2) - clean),
        "--channel all": power(denoise(combine([first, 200 - 0.6 * second], DETECTORS)) - clean),
    }


def read_pairs(path: Path) -> list[Image]:
    """Return the pairs (2, y, x) of a file."""
    if path.suffix != ".npz":
        return [tifffile.imread(path)[:2].astype(np.float32)]
    arrays = np.load(path)
    names = [name[:-2] for name in arrays if name.endswith("_a")]
    return [np.array([arrays[f"{name}_a"], arrays[f"{name}_b"]], np.float32) for name in names]


def report(table: Table, label: str, results: list[Errors]) -> None:
    """Print the PSNR of each method's mean squared error."""
    errors = {method: np.mean([result[method] for result in results]) for method in results[0]}
    table.named_row(
        {"data": label} | {name: f"{10 * np.log10(255**2 / error):.1f}" for name, error in errors.items()}
    )


def main(*, pairs: Sequence[Path] = (), clean: Sequence[Path] = ()) -> None:
    for path in pairs:
        scans = read_pairs(path)
        report(Table(), f"{path.name}, one scan against the other", [disagreement(*pair) for pair in scans])
        sharp = [pair for pair in scans if uses_both(pair)]
        report(
            Table(),
            f"{len(sharp)} of {len(scans)} pairs, estimated",
            [estimated_errors(*pair) for pair in sharp],
        )
    images = [tifffile.imread(path, key=0)[:384, :384].astype(np.float32) for path in clean]
    if not images:
        return
    report(
        Table(),
        "2 frames, noise 16, estimated",
        [estimated_errors(*simulate(image, 2, 16)) for image in images],
    )
    table = Table()
    for count, sigma in ((2, 16), (8, 30), (16, 80)):
        report(
            table, f"{count} frames, noise {sigma}", [frame_errors(image, count, sigma) for image in images]
        )
    table = Table()
    for share in (0, 0.3):
        report(
            table, f"2 detectors, {share:.0%} disagree", [detector_errors(image, share) for image in images]
        )
    frames = simulate(images[0], 8, 30)
    seconds = cpu_seconds(lambda: combine(frames, FRAMES))
    print(f"\n{seconds / np.size(frames) * 1e6:.1f} CPU seconds per megapixel of frames")
