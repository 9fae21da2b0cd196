"""The examples on which `distil_denoiser.py` trains: scans, each with the part that is to be removed.

Images are in network units, and lengths in pixels. The target of most examples is largely the result of a
teacher, which has far less variance than the truth. But a teacher hands its faults down, so:

* Dense texture, which it takes for noise, has true targets.
* It never sees resampled noise, which it takes for tissue. The scan and its target are resampled afterwards.
"""

from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import cv2
import numpy as np
import tifffile
import torch
from scipy.ndimage import gaussian_filter

from emdiffuse.core.networks.mean import MeanNetwork
from pretraining.examples.images import (
    GREY_LEVELS_PER_UNIT,
    Image,
    Pair,
    ScanSimulator,
    weighted_choice,
)

SIDE = 128
LIGHT = {"tissue": 20, "cells": 20, "coarse": 10, "sections": 6, "organelles": 4}
HEAVY = {"slow_brain": 18, "organelles": 4, "sections": 6, "coarse": 2, "tissue": 6, "cells": 12}
CRISP = {"sections": 8, "organelles": 4, "cells": 8, "tissue": 4}
RECORDED = {"spheres": 2, "brain": 2, "scans": 5, "coarse": 3, "grainy": 2}
PAIRED = {"spheres": 3, "brain": 1}
SMOOTH = {"organelles": 1, "cells": 1}
CLEAN = {"sections": 2, "cells": 3, "organelles": 1, "tissue": 4, "slow_brain": 1}
"""The weights of the folders of `prepare.py` in each kind of example."""
KERNELS = {cv2.INTER_LANCZOS4: 70, cv2.INTER_CUBIC: 18, cv2.INTER_LINEAR: 12}
"""Our alignment uses the first, and other programs the rest."""
MIN_ERROR = 1e-4
"""Added to the error by which an example is scaled, so that clean images do not dominate."""


class Kind(NamedTuple):
    """A kind of example.

    * simulate: returns a scan and its truth.
    * teacher_weight: the weight of the teacher's result in the target.
    * resampled_fraction: how many of them are resampled.
    """

    simulate: Callable[[], Pair]
    teacher_weight: float
    resampled_fraction: float


class Specimens(ScanSimulator):
    """Simulates what TEM sections show: packed rings, granules and filaments, under the grain of a camera."""

    def dense(self) -> Pair:
        """Return tissue in which a region is full of fine texture, with light noise."""
        contrast = np.maximum(self.clean.std(), 20)
        textures = {self.rings: 2, self.dots: 2, self.filaments: 3, self.granules: 1, self.crowd: 3}
        texture = weighted_choice(self.random, textures)()
        texture = (texture - texture.mean()) / (texture.std() + 1e-6)
        strength = self.log_uniform(0.3, 0.9) * contrast
        brightness = self.clean.mean() - self.random.uniform(-0.6, 0.8) * contrast
        flattening = self.random.uniform(0.5, 1) * (brightness - self.clean)
        outline = self.smooth_field(self.log_uniform(12, 30)) > self.random.uniform(-0.9, 0.5)
        clean = self.clean + gaussian_filter(outline.astype(float), 1.5) * (flattening + strength * texture)
        amplitude = self.camera_filter() if self.chance(0.6) else self.noise_filter(widest=0.5)
        return self.scan(clean, self.log_uniform(0.3, 1.2) * strength * amplitude)

    def grainy(self) -> Pair:
        """Return crisp tissue under the grain of a camera."""
        return self.scan(self.clean, self.log_uniform(0.15, 0.6) * self.clean.std() * self.camera_filter())

    def correlated(self) -> Pair:
        """Return tissue, of which some is smooth, under noise that looks like dense texture everywhere."""
        clean = gaussian_filter(self.clean, self.random.uniform(0.4, 1.3) * self.chance(0.4))
        noise = gaussian_filter(self.random.standard_normal(clean.shape), self.random.uniform(0.35, 0.6))
        return clean + self.log_uniform(0.2, 1.3) * clean.std() * noise / noise.std(), clean

    def camera_filter(self) -> Image:
        """Return the amplitude spectrum of noise of unit variance that a scintillator has blurred."""
        squared_frequency = self.fx**2 + self.fy**2

        def blurred(sigma: float) -> Image:
            return np.exp(-((2 * np.pi * sigma) ** 2) * squared_frequency)

        power = blurred(self.random.uniform(0.45, 0.85))
        power += self.log_uniform(0.003, 0.3) * blurred(0.4) + self.log_uniform(0.002, 0.1)
        return np.asarray(np.sqrt(power / np.mean(power)))

    def rings(self) -> Image:
        """Return dark rings, like microtubules or vesicles in cross-section."""
        radius = self.log_uniform(2, 5.5)
        distance = self.distance_to_centres(spacing=radius * self.log_uniform(2.2, 4.5))
        wall = self.random.uniform(0.6, 1.1)
        return self.unevenly_stained(np.exp(-0.5 * ((distance - radius) / wall) ** 2))

    def dots(self) -> Image:
        """Return dark dots, like ribosomes or filaments in cross-section."""
        radius = self.log_uniform(0.7, 1.8)
        distance = self.distance_to_centres(spacing=radius * self.log_uniform(3, 6))
        return self.unevenly_stained(np.exp(-0.5 * (distance / radius) ** 2))

    def filaments(self) -> Image:
        """Return roughly parallel lines, or a mesh of them."""
        frequency = self.log_uniform(0.08, 0.27)
        radial = (np.hypot(self.fx, self.fy) / frequency - 1) / self.log_uniform(0.2, 0.7)
        angle = np.arctan2(self.fy, self.fx) - self.random.uniform(0, np.pi)
        angular = np.sin(angle) / self.log_uniform(0.2, 1.5)
        return self.filtered_noise(np.exp(-(radial**2 + angular**2) / 2))

    def granules(self) -> Image:
        """Return an even texture that is coarser than noise."""
        return self.smooth_field(self.random.uniform(1, 1.8))

    def crowd(self) -> Image:
        """Return rings and dots that lie above each other, as in a cloud of vesicles in a thick section."""
        layers = [self.rings(), self.rings(), self.dots(), self.dots()]
        return np.asarray(sum(layer / (layer.std() + 1e-6) for layer in layers))

    def distance_to_centres(self, spacing: float) -> Image:
        """Return each pixel's distance from the nearest of random points that keep about a spacing."""
        field = self.smooth_field(spacing / 5).astype(np.float32)
        disc = cv2.getStructuringElement(cv2.MORPH_ELLIPSE, (2 * round(0.75 * spacing) + 1,) * 2)
        is_elsewhere = (field < cv2.dilate(field, disc)).astype(np.uint8)
        return cv2.distanceTransform(is_elsewhere, cv2.DIST_L2, cv2.DIST_MASK_PRECISE).astype(float)

    def unevenly_stained(self, density: Image) -> Image:
        """Return the brightness of structures whose stain varies, among fainter granules."""
        stained = -density * (1 + self.random.uniform(0.1, 0.4) * self.smooth_field(2))
        return stained + self.random.uniform(0.2, 0.7) * stained.std() * self.granules()


class Examples:
    """Draws examples from the folders that `prepare.py` has written."""

    def __init__(self, raw: Path, teacher: MeanNetwork, seed: int) -> None:
        self.teacher = teacher
        self.random = np.random.default_rng(seed)
        self.clean = {name: read_images(raw / name, "clean") for name in LIGHT | HEAVY | PAIRED}
        self.noisy = {name: read_images(raw / name, "noisy") for name in RECORDED}
        self.kinds = {
            Kind(self.light, teacher_weight=0.8, resampled_fraction=0.22): 40,
            Kind(self.heavy, teacher_weight=0.9, resampled_fraction=0.22): 20,
            Kind(self.paired, teacher_weight=0.7, resampled_fraction=0.05): 8,
            Kind(self.recorded, teacher_weight=1, resampled_fraction=0.15): 9,
            Kind(self.untouched, teacher_weight=0.8, resampled_fraction=0): 9,
            Kind(self.grainy, teacher_weight=0.5, resampled_fraction=0.3): 4,
            Kind(self.correlated, teacher_weight=0.6, resampled_fraction=0.1): 9,
            Kind(self.enlarged, teacher_weight=0.7, resampled_fraction=0): 3,
            Kind(self.dense, teacher_weight=0, resampled_fraction=0.25): 10,
        }

    def draw(self) -> Image:
        """Return a scan and what is to be removed from it (2, y, x).

        The networks are scale-equivariant, so the scale of an example only sets its weight in the loss. It
        is the error that a good result has, so that the loss counts decibels.
        """
        kind = weighted_choice(self.random, self.kinds)
        scan, truth = kind.simulate()
        noise = scan - truth
        taught = self.taught(scan) if kind.teacher_weight else noise
        if kind.teacher_weight == 1:  # there is no truth
            error = 0.3 * taught.var()
        elif kind.teacher_weight == 0:
            error = 0.7 * noise.var()
        else:  # the truth of a random field is itself an estimate
            error = max(np.var(noise - taught), 0.1 * taught.var())
        pair = np.stack([scan - scan.mean(), noise + kind.teacher_weight * (taught - noise)])
        if self.random.random() < kind.resampled_fraction:
            pair = self.resampled(pair)
        return np.asarray(pair / np.sqrt(error + MIN_ERROR))

    def scan(self) -> Image:
        """Return a scan for the later steps and the variance head, which matter most in heavy noise."""
        simulate = weighted_choice(self.random, {self.heavy: 5, self.light: 2, self.recorded: 3})
        return np.ascontiguousarray(simulate()[0])

    def faint(self) -> Pair:
        """Return smooth tissue with hardly any noise, for the variance head."""
        simulator = self.simulator(SMOOTH)
        clean = gaussian_filter(simulator.clean, self.random.uniform(0.3, 0.8))
        level = simulator.log_uniform(1, 4)
        return simulator.in_network_units(simulator.scan(clean, level * simulator.noise_filter(widest=0.5)))

    @torch.no_grad()
    def taught(self, scan: Image) -> Image:
        """Return what the teacher removes from a scan."""
        return np.asarray(self.teacher.residual(torch.tensor(scan)[None, None])[0, 0])

    def light(self) -> Pair:
        """Return tissue or a synthetic specimen, mostly with light noise."""
        return self.simulator(LIGHT).draw(for_mean=True)

    def heavy(self) -> Pair:
        """Return a fast scan."""
        return self.simulator(HEAVY).draw_heavy(for_mean=True)

    def grainy(self) -> Pair:
        """See `Specimens.grainy`."""
        simulator = self.simulator(CRISP)
        return simulator.in_network_units(simulator.grainy())

    def correlated(self) -> Pair:
        """See `Specimens.correlated`."""
        simulator = self.simulator(LIGHT | HEAVY)
        return simulator.in_network_units(simulator.correlated())

    def enlarged(self) -> Pair:
        """Return a noisy image that was enlarged."""
        simulator = self.simulator(LIGHT)
        return simulator.in_network_units(simulator.enlarged())

    def dense(self) -> Pair:
        """See `Specimens.dense`."""
        simulator = self.simulator(CRISP)
        return simulator.in_network_units(simulator.dense())

    def paired(self) -> Pair:
        """Return a real fast scan, and a slow one of the same field."""
        name = weighted_choice(self.random, PAIRED)
        pairs = [np.stack(pair) for pair in zip(self.noisy[name], self.clean[name], strict=True)]
        scan, truth = self.crop(pairs)
        return scan, truth

    def untouched(self) -> Pair:
        """Return a clean image, which is its own truth."""
        image = self.crop(self.clean[weighted_choice(self.random, CLEAN)])
        return image, image

    def recorded(self) -> Pair:
        """Return an image as it was recorded, twice, as it has no truth.

        Some get random phases, so that the network does not learn to see structure in such noise.
        """
        scan = self.crop(self.noisy[weighted_choice(self.random, RECORDED)])
        if self.random.random() < 0.12:
            phases = np.fft.rfft2(self.random.standard_normal(scan.shape))
            scan = np.fft.irfft2(np.abs(np.fft.rfft2(scan)) * phases / np.abs(phases)).astype(np.float32)
        return scan, scan

    def simulator(self, weights: dict[str, int]) -> Specimens:
        """Return the simulator of a clean patch from one of some folders."""
        patch = self.crop(self.clean[weighted_choice(self.random, weights)])
        patch = np.rot90(patch, int(self.random.integers(4)))
        sign = -1 if self.random.random() < 0.15 else 1
        return Specimens(sign * patch, None, self.random)

    def crop(self, images: list[Image]) -> Image:
        """Return a patch from one of some images, which is chosen by its area."""
        image = images[weighted_choice(self.random, dict(enumerate(image.size for image in images)))]
        y, x = self.random.integers(np.subtract(image.shape[-2:], SIDE) + 1)
        return image[..., y : y + SIDE, x : x + SIDE]

    def resampled(self, images: Image) -> Image:
        """Move images by a fraction of a pixel, which may vary over the field as in a warped section."""
        bend = 0.4 * self.random.random() * (self.random.random() < 0.4)
        coarse = 0.5 * self.random.random((2, 1, 1)) ** 0.6 + bend * self.random.standard_normal((2, 3, 3))
        y, x = (
            (axis + cv2.resize(move, (SIDE, SIDE), interpolation=cv2.INTER_CUBIC)).astype(np.float32)
            for axis, move in zip(np.indices((SIDE, SIDE)), coarse, strict=True)
        )
        kernel = weighted_choice(self.random, KERNELS)
        return np.stack([cv2.remap(image, x, y, kernel, borderMode=cv2.BORDER_REFLECT) for image in images])


def read_images(folder: Path, role: str) -> list[Image]:
    """Return the images of a folder in network units, mirrored where they are smaller than a patch."""
    images = (tifffile.imread(file).astype(np.float32) for file in sorted(folder.glob(f"{role}_*.tif")))
    padded = (np.pad(image, [(0, max(SIDE - n, 0)) for n in image.shape], "symmetric") for image in images)
    return [(image - 128) / GREY_LEVELS_PER_UNIT for image in padded]
