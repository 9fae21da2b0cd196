"""Simulated stacks for `neighbours.py`: real tissue with the noise and the faults of real acquisitions."""

from functools import partial
from pathlib import Path

import numpy as np
import tifffile
from scipy.ndimage import correlate1d, gaussian_filter, map_coordinates, shift, zoom
from skimage.transform import downscale_local_mean

from emdiffuse.models.neighbours.bands import FloatArray

DEPTH, CENTRE = 7, 3


def read_file(data: Path, name: str) -> FloatArray:
    """Return the voxels of a public file."""
    return tifffile.imread(data / f"{name}.tif").astype(np.float32)


class Simulator:
    """Draws noisy stacks from the public files in a folder (see README.md)."""

    def __init__(self, data: Path) -> None:
        read = partial(read_file, data)
        self.isotropic = [read(f"medulla_training{n}_250") for n in (1, 2)]
        self.coarse = [downscale_local_mean(volume, 2) for volume in self.isotropic]
        self.coarse += [volume[::2, ::2, ::2] for volume in self.isotropic]
        corners = [read(f"more/mouse_cortex_atum_{corner}_63x480")[:30] for corner in ("nw", "ne", "sw")]
        self.sections = [downscale_local_mean(v, (1, n, n)) for v in corners for n in (1, 2, 3, 4, 5)]
        brain, fast = (read(f"brain22_level07_{role}")[:512] for role in ("gt", "input"))
        self.images = [brain, read("more/axon_sem_rat7_1024"), *read("more/mouse_liver_2x256")]
        self.images += [read("more/neubias_fibsem_slice_517x360"), *(v[0] for v in self.sections[1::5])]
        first, _, second = read("more/mouse_cortex_scanned_twice_1008x664")[:, :672]
        self.real_noise = [noise - gaussian_filter(noise, 8) for noise in (first - second, fast - brain)]

    def draw(self, seed: int, side: int) -> tuple[FloatArray, FloatArray]:
        """Return a noisy stack (n, side, side), the nearest slices first, and its clean first slice."""
        self.random, self.shape = np.random.default_rng(seed), (DEPTH, side, side)
        clean = self.tissue()
        clean = (clean - clean.mean()) * self.between(18, 60) / clean.std() + self.random.uniform(105, 155)
        level = self.between(8, 45)
        clean = np.clip(self.with_faults(self.with_texture(clean, level)), 0, 255)
        noise = level * self.noise()
        if self.chance(0.25):  # shot noise, of either contrast
            noise *= np.sqrt((10 + (clean if self.chance(0.5) else 255 - clean)) / 138)
        if self.chance(0.15):  # aligned by interpolation
            order = self.random.choice([1, 3])
            for z, offset in enumerate(self.random.uniform(-0.5, 0.5, (DEPTH, 2))):
                noise[z] = shift(noise[z], offset, order=order, mode="mirror")
        stack = np.clip(np.rint(clean + noise), 0, 255)
        first = self.random.integers(1, CENTRE + 1) if self.chance(0.15) else 0  # at an end of the volume
        slices = [z for z in range(first, DEPTH) if z == CENTRE or self.chance(0.98)]
        slices.sort(key=lambda z: abs(z - CENTRE))
        return stack[slices[: self.random.integers(2, 4) if self.chance(0.04) else DEPTH]], clean[CENTRE]

    def chance(self, probability: float) -> bool:
        """Return True with a probability."""
        return self.random.random() < probability

    def between(self, low: float, high: float) -> float:
        """Return a number that is uniform in its logarithm."""
        return float(low * (high / low) ** self.random.random())

    def field(self, sigma: float | tuple[float, ...]) -> FloatArray:
        """Return smoothed Gaussian noise of unit variance."""
        values: FloatArray = gaussian_filter(self.random.standard_normal(self.shape, np.float32), sigma)
        return values / values.std()

    def crop(self, arrays: list[FloatArray], shape: tuple[int, ...]) -> FloatArray:
        """Return a random part of one of the arrays that are large enough."""
        large = [array for array in arrays if np.all(np.array(array.shape) >= shape)]
        array = large[self.random.integers(len(large))]
        corner = self.random.integers(np.subtract(array.shape, shape) + 1)
        return array[tuple(slice(start, start + n) for start, n in zip(corner, shape, strict=True))]

    def tissue(self) -> FloatArray:
        """Return consecutive slices, at any scale, spacing and orientation."""
        side, axes = self.shape[1], self.random.permutation(3).tolist()
        step = self.random.choice([1, 2, 3, 4], p=[0.7, 0.17, 0.07, 0.06])
        kind = self.random.choice(
            ["plain", "coarse", "fine", "sections", "image"], p=[0.3, 0.2, 0.15, 0.2, 0.15]
        )
        if kind == "sections":
            stack = self.crop(self.sections, self.shape)
        elif kind == "image":
            stack = self.extruded()
        elif kind == "fine":
            factor = self.between(1.2, 2.2)
            shape = tuple(int(n / factor) + 2 for n in self.shape)
            volumes = [volume.transpose(axes)[::step] for volume in self.isotropic]
            stack = self.crop([zoom(self.crop(volumes, shape), factor, order=2)], self.shape)
        else:
            volumes = self.coarse if kind == "coarse" and side <= len(self.coarse[0]) else self.isotropic
            stack = self.crop([volume.transpose(axes)[::step] for volume in volumes], self.shape)
        stack = np.rot90(stack[:: self.random.choice([1, -1])], int(self.random.integers(4)), (1, 2))
        return -stack if self.chance(0.15) else stack

    def extruded(self) -> FloatArray:
        """Return a stack in which the structures of an image drift, and fade into those of others."""
        plane, speed, fading = self.shape[1:], self.between(0.3, 1.5), self.between(0.05, 0.4)
        image, other = (self.crop(self.images, plane) for _ in range(2))
        other = (other - other.mean()) * image.std() / other.std()
        flow = speed * self.field((0, 8, 8))[:2]
        return np.stack(
            [
                map_coordinates(
                    np.cos(fading * z) * (image - image.mean()) + np.sin(fading * z) * other,
                    np.indices(plane) + z * flow,
                    mode="mirror",
                )
                for z in range(-CENTRE, CENTRE + 1)
            ]
        )

    def with_texture(self, stack: FloatArray, level: float) -> FloatArray:
        """Sharpen a stack, or add fine granules that extend over slices, which are not to be removed."""
        if self.chance(0.25):
            stack = stack + self.between(0.3, 1.5) * (stack - gaussian_filter(stack, self.between(0.8, 2)))
        if self.chance(0.3):
            size = self.between(0.45, 1.1)
            stack = stack + min(self.between(4, 20), level) * self.field((self.between(0.4, 1), size, size))
        return stack

    def with_faults(self, stack: FloatArray) -> FloatArray:
        """Add jitter, flicker, and a slice that is displaced or has particles on it."""
        if self.chance(0.1):
            offsets = self.random.normal(0, self.between(0.3, 2), (DEPTH, 2))
            stack = np.stack([shift(*pair, mode="mirror") for pair in zip(stack, offsets, strict=True)])
        if self.chance(0.1):
            stack = stack * self.random.uniform(0.8, 1.2, (DEPTH, 1, 1))
        z = self.random.integers(CENTRE - 1, CENTRE + 2)
        if self.chance(0.05):
            stack[z] = np.roll(stack[z], self.random.integers(-12, 13, 2).tolist(), (0, 1))
        if self.chance(0.12):
            size = self.between(1.5, 6)
            particles = np.clip(5 * (self.field((0, size, size))[0] - 2.6), 0, 1)
            stack[z] += self.random.uniform(-120, 100) * particles
        return stack

    def noise(self) -> FloatArray:
        """Return noise of about unit variance: white, correlated along the lines or in the plane, or real."""
        kind = self.random.choice(["white", "lines", "plane", "real"], p=[0.2, 0.45, 0.25, 0.1])
        noise = self.field(0)
        if kind == "real":
            source = self.real_noise[self.random.integers(2)]
            noise = np.stack([self.crop([source], self.shape[1:]) for _ in range(DEPTH)])
        elif kind == "lines":
            weight = self.random.uniform(0.05, 0.5)
            kernel = [weight, 1, weight] if self.chance(0.6) else (1.4 * weight) ** np.arange(8)
            noise = correlate1d(noise, kernel, mode="wrap")
        elif kind == "plane":
            size = self.between(0.4, 0.9)
            noise = self.field((0, size * min(self.random.uniform(0.5, 1.4), 1), size))
            noise += self.between(0.01, 0.4) * self.field(0)
        if self.chance(0.25 if kind == "plane" else 0.04):  # resampled along z
            noise = gaussian_filter(noise, (self.between(0.35, 0.75), 0, 0))
        noise = noise / noise.std()
        if self.chance(0.05):  # fixed pattern
            noise += self.between(0.2, 1) * self.field(0)[0]
        if self.chance(0.08):  # offsets of whole lines
            noise += self.between(0.05, 0.3) * self.field(0)[:, :, :1]
        if self.chance(0.1):  # the dose varies
            noise *= np.exp(self.random.normal(0, 0.3, (DEPTH, 1, 1)))
        return noise.swapaxes(1, 2) if self.chance(0.25) else noise


class VariedSimulator(Simulator):
    """Also draws crisp tissue and cells, with fine structure that changes from one slice to the next.

    Without these, a network learns that whatever the slices do not share is noise.
    """

    particle_share = 0.35
    """Share of the examples in which `particles` are added to the central slice."""

    def __init__(self, data: Path) -> None:
        super().__init__(data)
        read = partial(read_file, data / "more")
        corners = [read(f"mouse_cortex_atum_{corner}_63x480")[:30, :320] for corner in ("nw", "ne", "sw")]
        cortex = np.concatenate(corners, 1)  # so that it is large enough when binned
        self.sections = [downscale_local_mean(cortex, (1, n, n)) for n in (1, 2, 3, 4, 5, 5)]
        self.images = self.images[: -len(corners)] + [corner[0] for corner in corners]
        self.images += [*downscale_local_mean(read("hela_sbfsem_a_5x2000")[[0, 1, 3]], (1, 2, 2))]
        self.images += [read("mouse_islet_sem_1024")[:704]]
        self.crisp = [
            read("hemibrain_8nm_92x128x128")[:, :96],
            read("gala_flyem_50x100x200")[:, :, :150],
            read("celegans_21x256x188")[:, :192],
            read("mef_hsv1_fibsem_26x94x302"),
        ]

    def tissue(self) -> FloatArray:
        """Return consecutive slices, at any scale, spacing and orientation."""
        step = self.random.choice([1, 2, 3, 4], p=[0.4, 0.25, 0.2, 0.15])
        volumes = [np.moveaxis(volume, axis, 0)[::step] for volume in self.crisp for axis in range(3)]
        if self.chance(0.1) and self.shape[1] <= self.sections[-1].shape[2]:
            return self.crop(self.sections[-3:], self.shape)
        if self.chance(0.15):
            return self.cells() if self.chance(0.6) else self.extruded()
        if self.chance(0.7) or not any(np.all(np.array(v.shape) >= self.shape) for v in volumes):
            return super().tissue()
        return np.rot90(self.crop(volumes, self.shape), int(self.random.integers(4)), (1, 2))

    def with_texture(self, stack: FloatArray, level: float) -> FloatArray:
        """Add fine granules, which may be thinner than the distance between the slices."""
        if self.chance(0.04):
            size = self.between(0.7, 1.5)
            return stack + self.between(6, 20) * self.field((self.between(0.2, 0.5), size, size))
        return super().with_texture(stack, level)

    def cells(self) -> FloatArray:
        """Return slices in which regions of even brightness, like organelles, move over fainter tissue."""
        tissue = self.extruded() if self.chance(0.6) else super().tissue()
        tissue = (tissue - tissue.mean()) / tissue.std()
        size = self.between(3, 12)
        shapes = self.field((size * self.between(0.3, 1), size, size))
        shapes += 0.1 * tissue - self.random.uniform(0, 1.5)
        inside = np.clip(shapes * size / self.between(0.7, 2) + 0.5, 0, 1)
        contrast = self.between(0.5, 4) * (-1 if self.chance(0.7) else 1)
        return np.asarray(tissue * self.between(0.4, 2) ** (1 - inside) + contrast * inside)

    def particles(self, level: float) -> FloatArray:
        """Return a few discs and rods (y, x) that stand out from noise of a level."""
        y, x = np.indices(self.shape[1:])
        image = np.zeros(self.shape[1:], np.float32)
        for _ in range(self.random.integers(1, 8)):
            row, column = self.random.uniform(0, len(image), 2)
            offsets = (y - row + 1j * (x - column)) * np.exp(2j * np.pi * self.random.random())
            length = self.between(2, 40) if self.chance(0.15) else 0
            beyond_end = np.abs(offsets.real) - length
            distance = np.hypot(np.maximum(beyond_end, 0), offsets.imag)
            radius = self.between(1, 3) if self.chance(0.7) else self.between(3, 12)
            contrast = level * self.between(1.5, 7) * (-1 if self.chance(0.65) else 1)
            image += contrast * np.clip((radius - distance) / self.between(0.5, 2) + 0.5, 0, 1)
        return image


class CellSimulator(VariedSimulator):
    """Draws more cells and fewer particles, so that a network leaves less noise in even regions."""

    particle_share = 0.1

    def draw(self, seed: int, side: int) -> tuple[FloatArray, FloatArray]:
        """Return other stacks than `VariedSimulator` does for the same seed."""
        return super().draw(seed + 10**7, side)

    def tissue(self) -> FloatArray:
        """Return consecutive slices, at any scale, spacing and orientation."""
        if self.chance(0.25):
            return self.cells() if self.chance(0.7) else self.extruded()
        return super().tissue()
