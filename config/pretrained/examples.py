"""Training examples for `fine_tune.py`: pairs of a noisy patch and its target, in grey levels of 8 bits.

Each method of `Examples` draws one kind. Where the specimen is a Gaussian random field, the best estimate is
known exactly: it is the Wiener filter of the scan. That is used as the target, which teaches the network much
faster than the field itself to stay linear where there is no structure to recognise.
"""

from __future__ import annotations

import re
from pathlib import Path

import cv2
import numpy as np
import tifffile
from numpy.typing import NDArray
from scipy.fft import fftfreq, irfft2, rfft2, rfftfreq
from scipy.ndimage import gaussian_filter

from emdiffuse.imaging.resampling import enlarge

Image = NDArray[np.floating]
Pair = tuple[Image, Image]

PATCH = 64
"""Side of a training patch, in pixels."""
CANVAS = 80
"""Side of the images from which patches are cut, so that filtered noise does not wrap around in a patch."""
FY, FX = np.meshgrid(fftfreq(CANVAS), rfftfreq(CANVAS), indexing="ij")
Y, X = np.mgrid[:CANVAS, :CANVAS] - CANVAS / 2
WINDOW = np.outer(*[np.hanning(CANVAS)] * 2)
PAIRS = ("scans", "rescans", "brain", "spheres")
"""Kinds of examples that are read as they are, without added noise."""
INTERPOLATIONS = (*(cv2.INTER_LINEAR, cv2.INTER_CUBIC) * 2, cv2.INTER_LANCZOS4, cv2.INTER_NEAREST)


class Folder:
    """The pairs of images in a folder that `prepare.py` wrote, of the fields whose names match a pattern."""

    def __init__(self, path: Path, fields: str = ".*") -> None:
        pairs = [
            np.stack([tifffile.imread(file), tifffile.imread(path / file.name.replace("noisy_", "clean_"))])
            for file in sorted(path.glob("noisy_*.tif"))
            if re.fullmatch(f"noisy_({fields})", file.stem)
        ]
        self.pairs = [pair for pair in pairs if min(pair.shape[1:]) >= CANVAS]
        sides = np.sqrt([pair[0].size for pair in self.pairs])
        self.probabilities = sides / sides.sum()

    def crop(self, random: np.random.Generator) -> Pair:
        """Return the same random square of both images of a pair."""
        pair = self.pairs[random.choice(len(self.pairs), p=self.probabilities)]
        y, x = (random.integers(side - CANVAS + 1) for side in pair.shape[1:])
        noisy, clean = pair[:, y : y + CANVAS, x : x + CANVAS].astype(float)
        return noisy, clean


class Examples:
    """Draws examples for a denoiser from the folders below `raw`, and from synthetic specimens."""

    scale = 1
    """Ratio of the pixel size of the scan to that of the target."""

    def __init__(self, raw: Path) -> None:
        self.folders = {name: Folder(raw / name) for name in ("tissue", "cells", "scans", "brain", "spheres")}
        self.folders["rescans"] = Folder(raw / "scans", "first|second")
        self.folders["sections"] = Folder(raw / "scans", r"cortex_.._\d+")
        self.folders["grainy"] = Folder(raw / "cells", r"hela_2_\d+")
        self.random = np.random.default_rng(0)

    def draw(self, kind: str) -> NDArray[np.float32]:
        """Return a noisy patch and its target (2, PATCH, PATCH), randomly mirrored and inverted."""
        pair = self.folders[kind].crop(self.random) if kind in PAIRS else None
        noisy, target = pair or getattr(self, kind)()
        if self.scale == 1 and self.chance(0.7):
            noisy = np.rint(noisy)
        y, x, sign = self.random.choice([-1, 1], 3)
        patches = np.stack([noisy, target])[:, :PATCH, :PATCH][:, ::y, ::x]
        return (sign * (patches - patches[0].mean())).astype(np.float32)

    def tissue(self) -> Pair:
        """Return the original training tissue, with white or weakly correlated noise of any strength."""
        return self.scan(self.specimen("tissue"), self.between(2, 75) * self.noise_filter(0.6))

    def correlated(self) -> Pair:
        """Return the same tissue with noise that may be strongly correlated."""
        return self.scan(self.specimen("tissue"), self.between(5, 45) * self.noise_filter())

    def cells(self) -> Pair:
        """Return granular cytoplasm and nuclei, half of them with noise that is nearly white."""
        widest = 0.95 if self.chance(0.5) else 0.4
        return self.scan(self.specimen("cells"), self.between(5, 45) * self.noise_filter(widest))

    def sections(self) -> Pair:
        """Return sections of cortex, whose own grain is part of the target, with light noise."""
        return self.scan(self.specimen("sections"), self.between(6, 24) * self.noise_filter(0.6, 0))

    def grainy(self) -> Pair:
        """Return HeLa cells, whose own grain is part of the target, with light noise."""
        return self.scan(self.specimen("grainy"), self.between(5, 25) * self.noise_filter(0.4))

    def structureless(self) -> Pair:
        """Return a Gaussian random field with noise, and its Wiener estimate."""
        return self.random_field(1.2)[:2]

    def scrambled(self) -> Pair:
        """Return Gaussian noise with the spectrum of a scan."""
        source = self.random.choice(["brain", "rescans", "scans", "cells"], p=[0.4, 0.1, 0.2, 0.3])
        return self.scramble(self.cells() if source == "cells" else self.folders[source].crop(self.random))

    def fast_scans(self) -> Pair:
        """Return the same for tissue with the noise of the spheres, so that this noise suggests no edges."""
        noise, clean = np.subtract(*self.folders["spheres"].crop(self.random)), self.any_specimen()
        clean = clean * self.between(0.25, 2) * noise.std() / (clean.std() + 1)
        return self.scramble((clean + noise, clean))

    def scramble(self, pair: Pair) -> Pair:
        """Return Gaussian noise with the spectrum of a scan, and its estimate by the scan's Wiener filter."""
        noisy, clean = (np.fft.fft2(WINDOW * (image - image.mean())) for image in pair)
        power, shared = (
            gaussian_filter((noisy * other.conj()).real, 1.5, mode="wrap")[:, : FX.shape[1]]
            for other in (noisy, clean)
        )
        scan = self.filtered(np.sqrt(power / np.sum(WINDOW**2)))
        return scan, irfft2(np.clip(shared / (power + 1), 0, 1) * rfft2(scan))

    def field(self) -> Pair:
        """Return a random field with less strongly correlated noise, and sometimes beside tissue."""
        scan, estimate, noise = self.random_field(0.95)
        if self.chance(0.75):
            return scan, estimate
        clean, mask = self.any_specimen(), self.region()
        clean = clean - clean.mean() + self.random.normal(0, 20)
        return mask * (clean + noise) + (1 - mask) * scan, mask * clean + (1 - mask) * estimate

    def dots(self) -> Pair:
        """Return sparse particles, like ribosomes or gold labels, on a smooth background."""
        level, radius = self.between(5, 25), self.between(0.7, 2.5)
        centres = self.random.random(X.shape) < self.between(0.002, 0.04) / radius**2
        particles = (
            2 * np.pi * radius**2 * gaussian_filter(centres * self.random.uniform(0.6, 1.4, X.shape), radius)
        )
        clean = level * (self.between(1.5, 8) * particles + self.random.random() * self.smooth_field(6))
        return self.scan(clean, level * self.noise_filter())

    def lattice(self) -> Pair:
        """Return clearly visible fringes or a lattice: learning faint ones makes them appear in noise."""
        level, noise_filter = self.between(5, 25), self.noise_filter()
        period, angle = self.between(2.3, 9), self.random.uniform(0, np.pi)
        directions = self.random.choice([1, 1, 2, 2, 3])
        bend = self.between(0.3, 4) * self.chance(0.5)
        x, y = X + bend * self.smooth_field(20), Y + bend * self.smooth_field(20)
        pattern = np.zeros(X.shape)
        for direction in (
            angle + np.pi * np.arange(directions) / directions + self.random.normal(0, 0.1, directions)
        ):
            fy, fx = np.sin(direction) / period, np.cos(direction) / period
            density = noise_filter[round(abs(fy) * CANVAS), round(abs(fx) * CANVAS)]
            pattern += max(density, 0.7) * np.cos(
                2 * np.pi * ((fx * x + fy * y) / self.scale + self.random.random())
            )
        if period > 5 and self.chance(0.5):
            pattern += self.random.uniform(-0.3, 0.3) * pattern**2 / pattern.std()
        mask = self.region() if self.chance(0.6) else 1
        background = self.any_specimen() * max(self.random.uniform(-0.5, 1), 0)
        clean = level * self.between(0.9, 4) * pattern * mask + background
        return self.scan(clean, level * noise_filter)

    def enlarged(self) -> Pair:
        """Return a noisy image that was enlarged by interpolation, and its target enlarged smoothly."""
        if self.chance(0.25):
            noisy, target = self.field()
        else:
            noisy, target = self.scan(self.any_specimen(), self.between(6, 45) * self.noise_filter(0.45))
        factor = 2 if self.chance(0.35) else self.between(1.2, 4)
        method = INTERPOLATIONS[self.random.integers(len(INTERPOLATIONS))]
        smooth = cv2.INTER_LINEAR if method == cv2.INTER_LINEAR else cv2.INTER_CUBIC
        if method == cv2.INTER_NEAREST:
            method, smooth, factor = (cv2.INTER_NEAREST_EXACT, cv2.INTER_NEAREST_EXACT, round(max(factor, 2)))
        y, x = self.random.integers(4, 12, 2)
        noisy, target = (
            cv2.resize(image, None, fx=factor, fy=factor, interpolation=interpolation)[y:, x:].astype(float)
            for image, interpolation in ((noisy, method), (target, smooth))
        )
        return noisy, target

    def random_field(self, widest: float) -> tuple[Image, Image, Image]:
        """Return the scan of a Gaussian random field, its Wiener estimate, and its noise."""
        level = self.between(5, 25)
        noise_filter = level * self.noise_filter(widest)
        field_filter = level * self.between(0.15, 4) * self.field_filter() * self.chance(0.88)
        noise = self.filtered(noise_filter)
        scan = self.filtered(field_filter) + noise
        gain = field_filter**2 / (field_filter**2 + noise_filter**2)
        gain[0, 0] = 1
        return scan, irfft2(gain * rfft2(scan)), noise

    def specimen(self, folder: str) -> Image:
        """Return a clean image from a folder, in any orientation."""
        clean = self.folders[folder].crop(self.random)[1]
        return clean.T if self.chance(0.5) else clean

    def any_specimen(self) -> Image:
        """Return a clean image of tissue or cells."""
        return self.specimen("cells" if self.chance(0.5) else "tissue")

    def noise_filter(self, widest: float = 0.95, between_lines: float = 0.5) -> Image:
        """Return the amplitude spectrum of noise of unit variance, blurred by up to `widest` pixels.

        `between_lines` is the probability that it is also blurred across the scan lines.
        """
        along, across = self.random.uniform(0.3, widest, 2)
        shares = [0.7 * (1 - between_lines), 0.3 * (1 - between_lines), between_lines / 2, between_lines / 2]
        along, across = [(0.1, 0.1), (along, 0.1), (along, along), (along, across)][
            self.random.choice(4, p=shares)
        ]
        taps = np.arange(-3, 4)
        amplitude = np.ones(FX.shape)
        for sigma, frequency in ((along, FX[:1]), (across, FY[:, :1])):
            amplitude = amplitude * (
                np.cos(2 * np.pi * frequency[..., None] * taps) @ np.exp(-0.5 * (taps / sigma) ** 2)
            )
        white = self.between(0.003, 0.3) * self.chance(0.5)
        return normalised(np.sqrt(normalised(amplitude) ** 2 + white))

    def field_filter(self) -> Image:
        """Return the amplitude spectrum of a field of unit variance: that of real tissue, or a power law."""
        if self.chance(0.5):
            clean = self.any_specimen()
            power = np.abs(np.fft.fft2(WINDOW * (clean - clean.mean()))) ** 2 + 1
            rings = np.rint(np.hypot(*np.meshgrid(*[fftfreq(CANVAS)] * 2)) * CANVAS).astype(int).ravel()
            profile = gaussian_filter(np.log(np.bincount(rings, power.ravel()) / np.bincount(rings)), 1.5)
            return normalised(np.exp(np.interp(np.hypot(FY, FX) * CANVAS, range(len(profile)), profile) / 2))
        angle, stretch = self.random.uniform(0, np.pi), self.between(1, 1.5)
        along, across = FX * np.cos(angle) + FY * np.sin(angle), FY * np.cos(angle) - FX * np.sin(angle)
        frequency = np.hypot(along * stretch, across)
        return normalised(np.hypot(frequency, self.between(0.01, 0.12)) ** -self.random.uniform(0.9, 2.4))

    def scan(self, clean: Image, amplitude: Image) -> Pair:
        """Add noise with an amplitude spectrum; some depends on brightness, and some shifts whole lines."""
        noise = self.filtered(amplitude)
        if self.chance(0.5):
            noise *= np.sqrt(
                np.clip(1 + self.random.uniform(-0.5, 1) * (clean - clean.mean()) / 128, 0.25, 4)
            )
        if self.chance(0.1):
            noise += self.random.normal(0, self.random.uniform(0, 0.4) * noise.std(), (CANVAS, 1))
        return clean + noise, clean

    def filtered(self, amplitude: Image) -> Image:
        """Return Gaussian noise with an amplitude spectrum."""
        return irfft2(amplitude * rfft2(self.random.standard_normal(X.shape)))

    def smooth_field(self, sigma: float) -> Image:
        """Return blurred noise of unit variance."""
        return self.filtered(normalised(np.exp(-2 * (np.pi * sigma) ** 2 * (FX**2 + FY**2))))

    def region(self) -> Image:
        """Return a mask with a soft, winding edge that covers about half of the canvas."""
        field = self.smooth_field(self.between(8, 20))
        return gaussian_filter((field > np.median(field)).astype(float), 1)

    def between(self, low: float, high: float) -> float:
        """Return a number whose logarithm is uniformly distributed."""
        return float(low * (high / low) ** self.random.random())

    def chance(self, probability: float) -> bool:
        """Return True with a probability."""
        return bool(self.random.random() < probability)


class CoarseExamples(Examples):
    """Draws examples for super-resolution: scans with pixels twice as large, enlarged by interpolation."""

    scale = 2

    def __init__(self, raw: Path) -> None:
        super().__init__(raw)
        self.folders["tissue"] = Folder(
            raw / "tissue", r"(medulla_.|liver|worm|neuropil|hemibrain|axons)_\d+"
        )

    def tissue(self) -> Pair:
        """Return the original training tissue, with noise like that of the original training."""
        clean = self.specimen("sections" if self.chance(0.25) else "tissue")
        return self.scan(clean, self.between(6, 30) * self.noise_filter(0.4))

    def cells(self) -> Pair:
        """Return granular cytoplasm and nuclei with noise."""
        return self.scan(self.specimen("cells"), self.between(4, 50) * self.noise_filter())

    def structureless(self) -> Pair:
        """Return a Gaussian random field with noise, and its Wiener estimate, both enlarged."""
        scan, estimate = super().structureless()
        return doubled(scan), doubled(estimate)

    def scan(self, clean: Image, amplitude: Image) -> Pair:
        """Blur and bin an image before noise is added."""
        blurred = gaussian_filter(clean, self.random.uniform(0, 0.7))
        coarse = blurred.reshape(CANVAS // 2, 2, CANVAS // 2, 2).mean((1, 3))
        return doubled(super().scan(np.tile(coarse, (2, 2)), amplitude)[0]), clean


def doubled(image: Image) -> Image:
    """Enlarge the top left quarter of a canvas to its full size, as restoration does."""
    return enlarge(image[None, : CANVAS // 2, : CANVAS // 2].astype(np.float32), 2)[0]


def normalised(amplitude: Image) -> Image:
    """Scale an amplitude spectrum (half plane) so that it preserves the variance of white noise."""
    return amplitude / np.sqrt(irfft2(amplitude**2)[0, 0])
