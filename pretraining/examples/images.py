"""Simulated scans for emdiffuse-n and emdiffuse-r: a noisy image and its target, made from a clean patch.

Conventions
-----------
* A *scan* is a noisy input image. A *pair* is a scan and its target. A *level* is a standard deviation of
  noise. A *field* is a Gaussian random field, and a *filter* is an amplitude spectrum on the grid of `rfft2`.
* An example trains either the posterior *mean* (`for_mean`) or the sampler, that is, the later steps of the
  reverse diffusion process. *Network units* are the scale on which the network sees images, about [-1, 1].
* Images are simulated in grey levels of 8 bits, on a *canvas* that is larger than the patch, so that filtered
  noise does not wrap around within the patch. Lengths are in pixels.
* Noise is defined by its spectrum, unlike that of `augmentation.scan_noise`. Where the specimen is a Gaussian
  random field, the best estimate is then known exactly: it is the Wiener filter of the scan. That is used as
  the target, which teaches a network much faster than the field itself to stay linear where there is no
  structure to recognise. It is no sample of the specimen, so the sampler is not trained on it.
"""

from collections.abc import Callable, Mapping
from typing import Any

import cv2
import numpy as np
from numpy.typing import NDArray
from scipy.fft import fft2, fftfreq, irfft2, rfft2, rfftfreq
from scipy.ndimage import gaussian_filter

from emdiffuse.imaging.resampling import block_means, enlarge

Image = NDArray[np.floating[Any]]
Pair = tuple[Image, Image]

CANVAS_MARGIN = 16
"""Pixels by which the canvas is larger than the patch."""
GREY_LEVELS_PER_UNIT = 100
"""Grey levels per network unit, at which tissue has a standard deviation of about 40."""
MAX_CONTRAST = 45
"""Standard deviation to which a scan is scaled down, as restoration scales an image by its range."""
MIN_CONTRAST = 20
"""Standard deviation that is assumed for the tissue around a plain patch."""
KEPT_GRAIN_FRACTION = 0.08
"""Fraction of light noise that stays in the target of a denoiser.

Real specimens have a fine grain that looks like noise, which binned and synthetic targets lack. A network
that learns to remove all noise erases it.
"""
HEAVY_FIELD_FRACTION = 0.15
"""Fraction of random fields among the heavy-noise examples of the mean. Without them, `emdiffuse-r` invented
up to three times as much detail in noise."""
INTERPOLATIONS = (*(cv2.INTER_LINEAR, cv2.INTER_CUBIC) * 2, cv2.INTER_LANCZOS4, cv2.INTER_NEAREST)
"""Methods by which a noisy image may have been enlarged; linear and cubic are drawn twice as often."""


class ScanSimulator:
    """Simulates training examples for a denoiser from one clean patch.

    * clean: the patch (y, x), in network units.
    * real_pair: draws a recorded scan and its target; None if there are no recorded pairs.
    * side: the side of the canvas.
    * fy, fx: the frequencies of its spectrum, in cycles per pixel.
    """

    scale = 1
    """Ratio of the pixel size of the scan to that of the target."""
    resin_probability = 0.4
    """How often an example of the later steps is partly resin, whose noise must not become texture."""

    def __init__(
        self, clean: Image, real_pair: Callable[[], Pair] | None, random: np.random.Generator
    ) -> None:
        self.clean = _on_canvas(clean)
        self.real_pair = real_pair
        self.random = random
        side = len(self.clean)
        self.side = side
        self.fy, self.fx = np.meshgrid(fftfreq(side), rfftfreq(side), indexing="ij")

    def draw(self, for_mean: bool) -> tuple[NDArray[np.float32], NDArray[np.float32]]:
        """Return a scan and its target, in network units; only the mean learns from Wiener estimates."""
        truths, estimates = self.example_weights()
        simulate = weighted_choice(self.random, truths | estimates if for_mean else truths)
        return self.in_network_units(simulate())

    def draw_heavy(self, for_mean: bool) -> tuple[NDArray[np.float32], NDArray[np.float32]]:
        """Return a fast scan of finely sampled tissue, and that tissue, in network units.

        The mean learns light noise from `draw`, whereas the later steps of a reverse process learn it here.
        """
        # Enlarged tissue has no fine grain, which the mean must keep.
        is_magnified = not for_mean and self.chance(0.8)
        clean = self.rotated_and_zoomed() if is_magnified else self.clean
        low, high = (0.8, 2.8) if for_mean else (0.5, 2)
        level = self.random.uniform(low, high) * max(float(clean.std()), MIN_CONTRAST)
        if for_mean and self.chance(HEAVY_FIELD_FRACTION):
            return self.in_network_units(self.fast_scan_of_field(level))
        if not for_mean and self.chance(self.resin_probability):
            # Replace about half of the tissue by empty resin, of uniform brightness.
            resin = clean.mean() + self.random.uniform(0, 60)
            clean = resin + self.random_region_mask() * (clean - resin)
            level *= self.log_uniform(0.3, 1)
        return self.in_network_units(self.fast_scan(clean, level))

    def fast_scan_of_field(self, level: float) -> Pair:
        """Return a fast scan of a Gaussian random field, and its Wiener estimate."""
        field = self.filtered_noise(self.clean.std() * self.field_filter())
        return self.with_wiener_estimate(*self.fast_scan(field, level))

    def with_wiener_estimate(self, scan: Image, field: Image) -> Pair:
        """Return the scan of a Gaussian random field, and the best estimate of that field."""
        _, gain = self.wiener_filter(scan, field)
        gain[0, 0] = 1  # keep the mean brightness
        return scan, irfft2(gain * rfft2(scan))

    def fast_scan(self, clean: Image, level: float) -> Pair:
        """Add noise, which is mostly white. With a slow detector, it is correlated and weaker."""
        amplitude = self.noise_filter(widest=0.7) if self.chance(0.4) else np.ones_like(self.fx)
        return self.scan(clean, level * amplitude / np.sqrt(amplitude[0, 0]))

    def rotated_and_zoomed(self) -> Image:
        """Return the patch rotated by any angle, and mostly enlarged a little."""
        centre = (self.side - CANVAS_MARGIN) / 2
        zoom = 0.95 + 0.85 * self.random.random() ** 3  # from 0.95 to 1.8, mostly near the low end
        matrix = cv2.getRotationMatrix2D((centre, centre), self.random.uniform(0, 360), zoom)
        size = (self.side, self.side)
        rotated = cv2.warpAffine(
            self.clean, matrix, size, flags=cv2.INTER_CUBIC, borderMode=cv2.BORDER_REFLECT
        )
        return rotated.astype(float)

    def in_network_units(self, pair: Pair) -> tuple[NDArray[np.float32], NDArray[np.float32]]:
        """Cut a scan and its target from their canvases, and scale them."""
        scan, target = (image[: self.side - CANVAS_MARGIN, : self.side - CANVAS_MARGIN] for image in pair)
        unit = GREY_LEVELS_PER_UNIT * np.maximum(1, scan.std() / MAX_CONTRAST)
        return (scan / unit).astype(np.float32), (target / unit).astype(np.float32)

    def example_weights(self) -> tuple[dict[Callable[[], Pair], float], dict[Callable[[], Pair], float]]:
        """Return the percentage of each kind of example: with a true target, and with a Wiener estimate."""
        truths = {self.specimen: 69.0, self.enlarged: 7, self.particles: 2, self.lattice: 2}
        return truths, {self.field: 11, self.scrambled: 9}

    def specimen(self) -> Pair:
        """Return the patch with noise, which is mostly light, and sometimes heavy or strongly correlated."""
        # Each option is the lowest and highest noise level and the widest blur of the noise, with its weight.
        low, high, widest = weighted_choice(
            self.random, {(5, 30, 0.5): 55, (2, 75, 0.6): 30, (5, 45, 0.95): 15}
        )
        scan, clean = self.scan(self.clean, self.log_uniform(low, high) * self.noise_filter(widest))
        noise = scan - clean
        kept_fraction = KEPT_GRAIN_FRACTION * clean.var() / (clean.var() + np.var(noise))
        return scan, clean + kept_fraction * noise

    def field(self) -> Pair:
        """Return a Gaussian random field with noise, sometimes beside tissue, and its Wiener estimate."""
        scan, estimate, noise = self.random_field()
        if self.chance(0.9):
            return scan, estimate
        clean = self.clean - self.clean.mean() + self.random.normal(0, 20)
        mask = self.random_region_mask()
        return mask * (clean + noise) + (1 - mask) * scan, mask * clean + (1 - mask) * estimate

    def scrambled(self) -> Pair:
        """Return Gaussian noise with the spectrum of a scan, and its estimate by the scan's Wiener filter.

        Some scans have the noise of one specimen on another, so that this noise suggests no structure.
        """
        if self.real_pair is None or self.chance(0.15):
            noisy, clean = self.specimen()
        else:
            noisy, clean = (_on_canvas(image) for image in self.real_pair())
            if self.chance(0.6):  # put the recorded noise on this patch instead
                noise = noisy - clean
                clean = self.clean * self.log_uniform(0.25, 2) * noise.std() / (self.clean.std() + 1)
                noisy = clean + noise
        power, gain = self.wiener_filter(noisy, clean)
        scan = self.filtered_noise(np.sqrt(power))
        return scan, irfft2(np.minimum(gain, 1) * rfft2(scan))

    def wiener_filter(self, noisy: Image, clean: Image) -> Pair:
        """Return the power spectrum of a scan, and the gains of the best linear estimate of its specimen."""
        noisy_spectrum = _spectrum(noisy)
        clean_spectrum = _spectrum(clean)
        # Smooth the power and the cross spectrum, and keep the half plane that `rfft2` uses.
        half_width = self.fx.shape[1]
        power, cross_power = (
            gaussian_filter((noisy_spectrum * other.conj()).real, sigma=1.5, mode="wrap")[:, :half_width]
            for other in (noisy_spectrum, clean_spectrum)
        )
        return power, np.maximum(cross_power / (power + 1e-3), 0)

    def particles(self) -> Pair:
        """Return sparse particles, like ribosomes or gold labels, on a smooth background."""
        level = self.log_uniform(5, 25)
        radius = self.log_uniform(0.7, 2.5)
        shape = self.clean.shape
        centres = self.random.random(shape) < self.log_uniform(0.002, 0.04) / radius**2
        # Blur each centre into a Gaussian dot; the factor restores its peak to between 0.6 and 1.4.
        dots = 2 * np.pi * radius**2 * gaussian_filter(centres * self.random.uniform(0.6, 1.4, shape), radius)
        clean = level * (self.log_uniform(1.5, 8) * dots + self.random.random() * self.smooth_field(sigma=6))
        return self.scan(clean, level * self.noise_filter())

    def lattice(self) -> Pair:
        """Return clearly visible fringes or a lattice: learning faint ones makes them appear in noise."""
        level = self.log_uniform(5, 25)
        noise_filter = self.noise_filter()
        period = self.log_uniform(2.3, 9)
        angle = self.random.uniform(0, np.pi)
        count = self.random.choice([1, 1, 2, 2, 3])
        bend = self.log_uniform(0.3, 4) * self.chance(0.5)
        # Displace the pixel coordinates smoothly, which bends the waves.
        y, x = (axis + bend * self.smooth_field(sigma=20) for axis in np.indices(self.clean.shape))
        # Sum one to three bent waves, each scaled to stand out from the noise at its frequency.
        pattern = np.zeros(self.clean.shape)
        for direction in angle + np.pi * np.arange(count) / count + self.random.normal(0, 0.1, count):
            fy = np.sin(direction) / period
            fx = np.cos(direction) / period
            density = noise_filter[round(abs(fy) * self.side), round(abs(fx) * self.side)]
            phase = (fx * x + fy * y) / self.scale + self.random.random()
            pattern += max(density, 0.7) * np.cos(2 * np.pi * phase)
        # Add a harmonic where the pixels can resolve it.
        if period > 5 and self.chance(0.5):
            pattern += self.random.uniform(-0.3, 0.3) * pattern**2 / pattern.std()
        # Confine some lattices to a region, and add the tissue as a background.
        mask = self.random_region_mask() if self.chance(0.6) else 1
        background = self.clean * max(self.random.uniform(-0.5, 1), 0)
        return self.scan(level * self.log_uniform(0.9, 4) * pattern * mask + background, level * noise_filter)

    def enlarged(self) -> Pair:
        """Return a noisy image that was enlarged by interpolation, and its target enlarged smoothly."""
        noisy, target = self.scan(self.clean, self.log_uniform(6, 45) * self.noise_filter(widest=0.45))
        factor = 2 if self.chance(0.35) else self.log_uniform(1.2, 4)
        method = INTERPOLATIONS[self.random.integers(len(INTERPOLATIONS))]
        smooth = cv2.INTER_LINEAR if method == cv2.INTER_LINEAR else cv2.INTER_CUBIC
        if method == cv2.INTER_NEAREST:
            method = cv2.INTER_NEAREST_EXACT
            smooth = cv2.INTER_NEAREST_EXACT
            factor = round(max(factor, 2))
        y, x = self.random.integers(4, 12, 2)  # rows and columns that are cropped at the top and left
        noisy, target = (
            cv2.resize(image, None, fx=factor, fy=factor, interpolation=interpolation)[y:, x:].astype(float)
            for image, interpolation in ((noisy, method), (target, smooth))
        )
        return noisy, target

    def random_field(self) -> tuple[Image, Image, Image]:
        """Return the scan of a Gaussian random field, its Wiener estimate, and its noise."""
        level = self.log_uniform(5, 25)
        noise_filter = level * self.noise_filter(widest=1.2)
        # Multiplying by `chance` makes some fields zero, so that the scan is pure noise.
        field_filter = level * self.log_uniform(0.15, 4) * self.field_filter() * self.chance(0.88)
        noise = self.filtered_noise(noise_filter)
        scan = self.filtered_noise(field_filter) + noise
        gain = field_filter**2 / (field_filter**2 + noise_filter**2)
        gain[0, 0] = 1  # keep the mean brightness
        return scan, irfft2(gain * rfft2(scan)), noise

    def noise_filter(self, widest: float = 0.95) -> Image:
        """Return the amplitude spectrum of noise of unit variance, blurred by up to `widest` pixels."""
        # Choose the blur along and across the scan lines: none, along only, isotropic, or independent.
        first, second = self.random.uniform(0.3, widest, 2)
        widths = [(0.1, 0.1), (first, 0.1), (first, first), (first, second)]
        along, across = widths[self.random.choice(4, p=[0.4, 0.2, 0.2, 0.2])]
        # Compute the frequency response of a Gaussian kernel of seven taps, along y and along x.
        taps = np.arange(-3, 4)
        rows, columns = (
            np.cos(2 * np.pi * frequency[..., None] * taps) @ np.exp(-0.5 * (taps / sigma) ** 2)
            for sigma, frequency in ((across, self.fy[:, :1]), (along, self.fx[:1]))
        )
        # Add a floor of white noise to half of the spectra.
        white = self.log_uniform(0.003, 0.3) * self.chance(0.5)
        return _unit_variance_spectrum(np.sqrt(_unit_variance_spectrum(rows * columns) ** 2 + white))

    def field_filter(self) -> Image:
        """Return the amplitude spectrum of a field of unit variance: that of the patch, or a power law."""
        fy = self.fy
        fx = self.fx
        side = self.side
        if self.chance(0.5):
            # Use the radial average of the patch's power spectrum.
            power = np.abs(_spectrum(self.clean)).ravel() ** 2 + 1e-3
            radial_frequency = np.hypot(*np.meshgrid(fftfreq(side), fftfreq(side)))
            rings = np.rint(radial_frequency * side).astype(int).ravel()
            ring_power = np.bincount(rings, weights=power) / np.bincount(rings)
            profile = gaussian_filter(np.log(ring_power), sigma=1.5)
            log_power = np.interp(np.hypot(fy, fx) * side, range(len(profile)), profile)
            return _unit_variance_spectrum(np.exp(log_power / 2))  # the amplitude is the root of the power
        # Use a power law that is stretched in a random direction.
        angle = self.random.uniform(0, np.pi)
        stretch = self.log_uniform(1, 1.5)
        along = fx * np.cos(angle) + fy * np.sin(angle)
        across = fy * np.cos(angle) - fx * np.sin(angle)
        frequency = np.hypot(along * stretch, across)
        corner_frequency = self.log_uniform(0.01, 0.12)  # below it, the spectrum is flat
        exponent = self.random.uniform(0.9, 2.4)
        return _unit_variance_spectrum(np.hypot(frequency, corner_frequency) ** -exponent)

    def scan(self, clean: Image, amplitude: Image) -> Pair:
        """Add noise with an amplitude spectrum; some depends on brightness, and some shifts whole lines."""
        noise = self.filtered_noise(amplitude)
        if self.chance(0.5):
            slope = self.random.uniform(-0.5, 1) / GREY_LEVELS_PER_UNIT
            noise *= np.sqrt(np.clip(1 + slope * (clean - clean.mean()), 0.25, 4))
        if self.chance(0.1):
            noise += self.random.normal(0, self.random.uniform(0, 0.4) * noise.std(), (self.side, 1))
        return clean + noise, clean

    def filtered_noise(self, amplitude: Image) -> Image:
        """Return Gaussian noise with an amplitude spectrum."""
        return np.asarray(irfft2(amplitude * rfft2(self.random.standard_normal(self.clean.shape))))

    def smooth_field(self, sigma: float) -> Image:
        """Return blurred noise of unit variance."""
        gaussian_response = np.exp(-2 * (np.pi * sigma) ** 2 * (self.fx**2 + self.fy**2))
        return self.filtered_noise(_unit_variance_spectrum(gaussian_response))

    def random_region_mask(self) -> Image:
        """Return a mask with a soft, winding edge that covers about half of the canvas."""
        field = self.smooth_field(self.log_uniform(8, 20))
        return np.asarray(gaussian_filter((field > np.median(field)).astype(float), 1))

    def log_uniform(self, low: float, high: float) -> float:
        """Draw a number from a log-uniform distribution."""
        return float(low * (high / low) ** self.random.random())

    def chance(self, probability: float) -> bool:
        """Return True with the given probability."""
        return bool(self.random.random() < probability)


class CoarseScanSimulator(ScanSimulator):
    """Simulates super-resolution examples: scans with pixels twice as large, enlarged by interpolation."""

    scale = 2
    resin_probability = 0.0  # with resin, the later steps learn to add no more than grain

    def example_weights(self) -> tuple[dict[Callable[[], Pair], float], dict[Callable[[], Pair], float]]:
        """Return the weight of each kind of example: with a true target, and with a Wiener estimate."""
        truths = {
            self.specimen: 24.0,
            self.clean_specimen: 26,
            self.dense_texture: 11,
            self.slow_scan: 9,
            self.particles: 1,
            self.lattice: 2,
        }
        return truths, {self.field: 11, self.clean_field: 7, self.mottle: 3, self.coarse_grain: 10}

    def specimen(self) -> Pair:
        """Return the patch with moderate noise, which is mostly nearly white."""
        return self.scan(self.clean, self.log_uniform(6, 35) * self.noise_filter(widest=0.65))

    def clean_specimen(self) -> Pair:
        """Return the patch with hardly any noise. Some are softened, like the images of a TEM."""
        softening = self.random.uniform(0.3, 0.8) * self.chance(0.35)
        return self.scan(
            gaussian_filter(self.clean, softening), self.log_uniform(0.5, 6) * self.noise_filter(widest=0.5)
        )

    def dense_texture(self) -> Pair:
        """Return tissue with regions of granules or lamellae: texture that ends at a border is not noise."""
        contrast = self.clean.std()
        brightness = self.clean.mean() - self.random.uniform(-0.3, 1) * contrast
        flattening = self.random.uniform(0.4, 1) * (brightness - self.clean)
        texture = self.log_uniform(0.25, 0.8) * contrast * self.filtered_noise(self.texture_filter())
        outline = self.smooth_field(self.log_uniform(10, 24)) > self.random.uniform(-0.2, 0.7)
        self.clean = self.clean + gaussian_filter(outline.astype(float), 1.5) * (flattening + texture)
        return self.clean_specimen() if self.chance(0.7) else self.specimen()

    def texture_filter(self) -> Image:
        """Return the amplitude spectrum of granules (a ring) or lamellae (two spots), with unit variance."""
        frequency = self.log_uniform(0.15, 0.55) / self.scale
        width = frequency * self.log_uniform(0.2, 0.8)
        if self.chance(0.6):
            distance = np.hypot(self.fx, self.fy) - frequency
        else:
            angle = self.random.uniform(0, np.pi)
            across = self.fx * np.cos(angle) + self.fy * np.sin(angle)
            along = self.fy * np.cos(angle) - self.fx * np.sin(angle)
            distance = np.hypot(abs(across) - frequency, along)
        return _unit_variance_spectrum(np.exp(-0.5 * (distance / width) ** 2))

    def slow_scan(self) -> Pair:
        """Return smooth tissue with hardly any noise, which must not be sharpened like a `fast_scan`."""
        clean = gaussian_filter(self.rotated_and_zoomed(), self.random.uniform(0, 1.5))
        return self.scan(clean, self.log_uniform(0.2, 4) * self.noise_filter())

    def field(self) -> Pair:
        """Return a Gaussian random field with noise, and its Wiener estimate, both enlarged."""
        scan, estimate, _ = self.random_field()
        return _enlarge_quarter(scan), _enlarge_quarter(estimate)

    def clean_field(self) -> Pair:
        """Return a Gaussian random field with hardly any noise, and its Wiener estimate."""
        self.clean = self.filtered_noise(self.clean.std() * self.field_filter())
        return self.with_wiener_estimate(*self.clean_specimen())

    def mottle(self) -> Pair:
        """Return a smooth random field without noise, which must not be sharpened like blurred tissue."""
        scan = _enlarge_quarter(MAX_CONTRAST * self.smooth_field(self.log_uniform(1, 2)))
        return scan, scan

    def coarse_grain(self) -> Pair:
        """Return a random field under strongly correlated noise, in which a network would draw membranes."""
        grain = self.smooth_field(self.random.uniform(0.35, 1.2))
        grain += self.random.uniform(0, 0.15) * self.smooth_field(sigma=0)
        field = self.random.uniform(0, 0.8) * self.filtered_noise(self.field_filter())
        kept_grain = 0.2  # such grain may also be texture
        scan, target = self.with_wiener_estimate(field + grain, field + kept_grain * grain)
        return _enlarge_quarter(MAX_CONTRAST * scan), _enlarge_quarter(MAX_CONTRAST * target)

    def scan(self, clean: Image, amplitude: Image) -> Pair:
        """Bin an image before noise is added. A blur would teach the network to oversharpen clean images."""
        # Noise is made for a whole canvas, so tile the binned image to that size, and keep one tile.
        coarse = np.tile(block_means(clean, 2), (2, 2))
        noisy, _ = super().scan(coarse, amplitude)
        return _enlarge_quarter(noisy), clean

    def fast_scan(self, clean: Image, level: float) -> Pair:
        """Scan with a wide beam, and often interpolate the result, as a registration does.

        That blurs tissue and noise alike. A network that has not seen it assumes sharp tissue under
        correlated noise, and so weakens the membranes and keeps the noise.
        """
        # Draw how often the scan is resampled.
        interpolations = weighted_choice(self.random, {0: 15, 1: 30, 2: 55})
        beam = self.random.uniform(1, 2.2) if interpolations else self.random.uniform(0, 0.8)
        coarse = block_means(gaussian_filter(clean, beam), 2)
        weakest = (0.2, 0.25, 0.34)[interpolations]  # interpolation removes much of the noise
        noise: Image = level * self.log_uniform(weakest, 0.5) * self.random.standard_normal(coarse.shape)
        for _ in range(interpolations):
            noise = self.warp_noise(noise)
        # Stain gives more backscattered electrons and thus more noise, whichever way the contrast is shown.
        slope = self.random.uniform(-1.2, 0.6) / GREY_LEVELS_PER_UNIT
        noise *= np.sqrt(np.clip(1 + slope * (coarse - coarse.mean()), 0.25, 4))
        return enlarge(coarse + noise, 2), clean

    def warp_noise(self, noise: Image) -> Image:
        """Warp noise smoothly. It is blurred most where it moves by half a pixel."""
        bend = self.log_uniform(0.1, 0.6)
        y, x = (
            (axis + self.random.random() + bend * self.smooth_field(sigma=20)[::2, ::2]).astype(np.float32)
            for axis in np.indices(noise.shape)
        )
        method = weighted_choice(self.random, {cv2.INTER_LINEAR: 65, cv2.INTER_CUBIC: 35})
        return cv2.remap(noise, x, y, method, borderMode=cv2.BORDER_REFLECT).astype(float)


def weighted_choice[Option](random: np.random.Generator, weights: Mapping[Option, float]) -> Option:
    """Draw a key of a mapping, with a probability proportional to its value."""
    values = np.array(list(weights.values()), float)
    return list(weights)[random.choice(len(values), p=values / values.sum())]


def _on_canvas(patch: Image) -> Image:
    """Return a patch in grey levels, mirrored into the margin of the canvas."""
    return GREY_LEVELS_PER_UNIT * np.pad(patch.astype(float), (0, CANVAS_MARGIN), "symmetric")


def _spectrum(image: Image) -> NDArray[np.complex128]:
    """Return the Fourier transform of a tapered image, in which white noise has its variance as its power."""
    window = np.outer(*[np.hanning(len(image))] * 2)
    return np.asarray(fft2(window * (image - image.mean())) / np.linalg.norm(window))


def _enlarge_quarter(image: Image) -> Image:
    """Enlarge the top left quarter of a canvas to its full size, as restoration does."""
    return enlarge(image[: len(image) // 2, : len(image) // 2], 2)


def _unit_variance_spectrum(amplitude: Image) -> Image:
    """Scale an amplitude spectrum (half plane) so that it preserves the variance of white noise."""
    variance = irfft2(amplitude**2)[0, 0]  # the autocovariance at lag 0
    return np.asarray(amplitude / np.sqrt(variance))
