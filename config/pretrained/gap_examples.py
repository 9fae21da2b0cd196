"""The training examples of `fine_tune_gaps.py`: gaps in varied tissue, as a microscope would record them.

There are only a few isotropic volumes, so blocks are rotated freely, scaled, and given other tone curves and
grain. Some get particles or lattices, which a network must not take for noise, and some are replaced by
Gaussian noise with their spectrum, in which it must not find structure. Values are in network units.
"""

from __future__ import annotations

from math import ceil
from pathlib import Path
from typing import Any

import numpy as np
import tifffile
import torch
import torch.nn.functional as F
from numpy.typing import NDArray
from scipy import fft
from scipy.spatial.transform import Rotation
from torch import Tensor

from emdiffuse.core.batch import Batch
from emdiffuse.core.process import Draws
from emdiffuse.imaging.slabs import window
from emdiffuse.models.microscope import disturbed_gaps
from emdiffuse.patches.gaps import END_FRACTION, cut_gap, target_slices
from emdiffuse.patches.origins import Cut
from emdiffuse.training.augmentation import MISSING

VOLUMES = {
    "medulla_training1_250.tif": 0.29,
    "medulla_training2_250.tif": 0.29,
    "hemibrain.tif": 0.14,
    "gala.tif": 0.14,
    "celegans.tif": 0.09,
    "fibroblast.tif": 0.05,
}
"""The share of the examples that comes from each file."""
FACTORS = (2, 3, 3, 4, 4, 4, 5, 5, 6, 6, 6, 7, 8, 8, 9, 10, 11, 12)
DEPTH = len(target_slices(max(FACTORS), max(FACTORS), end=True))
SIDE = 64
THIN, FULL_THICKNESS = 0.42, 0.48
"""Shares of thin slices and of slices as thick as their spacing; the rest lie in between."""
ROTATED, SCALES = 0.5, (0.55, 3.2)
"""Share of the blocks that are rotated freely, and the range of their voxel size."""
PARTICLES, LATTICES, SCRAMBLED = 0.12, 0.04, 0.04

Block = NDArray[np.floating[Any]]


class GapExamples:
    """Draws batches from the isotropic volumes in the folder `raw` of `prepare.py`."""

    def __init__(self, raw: Path) -> None:
        self.volumes = [_in_network_units(tifffile.imread(raw / name)) for name in VOLUMES]

    def batch(self, seed: int, size: int) -> tuple[Batch, Tensor]:
        """Return a batch and its target (N, D, H, W), which is NaN in absent slices."""
        random = np.random.default_rng(seed)
        factors = random.choice(FACTORS, size)
        shares = [THIN, FULL_THICKNESS, 1 - THIN - FULL_THICKNESS]
        drawn = [random.choice([0, 1, random.random()], p=shares) for _ in factors]
        windows = np.array([window(*pair) for pair in zip(factors, drawn, strict=True)])
        ends = (windows > 1) & (random.random(size) < END_FRACTION)
        cuts = [self._gap(random, *gap) for gap in zip(factors, windows, ends, strict=True)]
        condition, target, positions = (torch.from_numpy(np.stack(part)) for part in zip(*cuts, strict=True))
        first, last = torch.from_numpy(random.random((2, size)) < MISSING)
        condition[first, 0], condition[last, 3] = condition[first, 1], condition[last, 2]
        factor, thickness = torch.from_numpy(
            np.array([factors, np.where(windows > 1, windows / factors, 0)], np.float32)
        )
        condition = disturbed_gaps(condition, thickness, Draws(seed, size))
        for n in np.flatnonzero(random.random(size) < 0.5):
            condition[n], positions[n] = condition[n].flip(0), 1 - positions[n]
        return Batch(condition, positions, factor, thickness), target

    def _gap(self, random: np.random.Generator, factor: int, window: float, end: bool) -> Cut:
        volume = self.volumes[random.choice(len(VOLUMES), p=list(VOLUMES.values()))]
        shape = (3 * factor + ceil(window), SIDE, SIDE)
        if random.random() < ROTATED:
            block = _toned(_rotated_block(volume, shape, random), random)
            block += random.uniform(0, 0.16) * _grain(shape, random)
        else:
            block = _upright_block(volume.numpy(), shape, random)
        if random.random() < SCRAMBLED:
            block = _scrambled(block, random)
        if random.random() < LATTICES:
            block = _with_lattice(block, random)
        if random.random() < PARTICLES:
            _add_particles(block, random)
        block = block * random.uniform(0.7, 1.3) + random.uniform(-0.15, 0.15)
        return cut_gap(block.astype(np.float32), factor, window, end, DEPTH)


def _in_network_units(volume: NDArray[np.uint8]) -> Tensor:
    low, high = np.percentile(volume, (0.5, 99.5))
    return torch.from_numpy(np.float32(2 * (volume - low) / (high - low) - 1))


def _upright_block(volume: Block, shape: tuple[int, int, int], random: np.random.Generator) -> Block:
    """Cut a block along the axes, in any order and direction; a volume that is too small is mirrored."""
    volume = np.flip(volume.transpose(random.permutation(3)), tuple(np.flatnonzero(random.random(3) < 0.5)))
    corner = random.integers(np.maximum(np.subtract(volume.shape, shape), 0) + 1)
    block = volume[tuple(slice(start, start + n) for start, n in zip(corner, shape, strict=True))]
    return np.pad(block, [(0, n - found) for n, found in zip(shape, block.shape, strict=True)], "reflect")


def _rotated_block(volume: Tensor, shape: tuple[int, int, int], random: np.random.Generator) -> Block:
    """Sample a block in any orientation and scale; a volume that is too small is mirrored."""
    axes = Rotation.random(rng=random).as_matrix() * np.exp(random.uniform(*np.log(SCALES)))
    sides, halves = np.array(volume.shape), np.array(shape) // 2
    margin = np.minimum(np.abs(axes).T @ halves, (sides - 1) / 2)
    centre = np.rint(random.uniform(margin, sides - 1 - margin))
    steps, origin = (torch.from_numpy(np.float32(v / (sides - 1) * 2)).flip(-1) for v in (axes, centre))
    z, y, x = ((torch.arange(n) - n // 2)[:, None] * step for n, step in zip(shape, steps, strict=True))
    grid = (origin - 1 + z[:, None, None] + y[:, None]) + x
    sampled = F.grid_sample(volume[None, None], grid[None], padding_mode="reflection", align_corners=True)
    return sampled[0, 0].numpy()


def _toned(block: Block, random: np.random.Generator) -> Block:
    """Apply a random monotonic tone curve, and sometimes invert the contrast."""
    bend, ripple = random.uniform(-0.25, 0.25), random.uniform(-0.15, 0.15)
    block = block + bend * (np.minimum(block**2, 1.5) - 0.3) + ripple * np.sin(3 * block)
    return -block if random.random() < 0.1 else block


def _grain(shape: tuple[int, int, int], random: np.random.Generator) -> Block:
    """Return fine isotropic texture of unit variance, which interpolation takes out of a rotated block."""
    grain, share = random.standard_normal(np.add(shape, 1), np.float32), np.float32(random.random())
    for _ in range(3):
        grain = np.moveaxis(grain[1:] + share * grain[:-1], 0, -1)
    return grain / grain.std()


def _scrambled(block: Block, random: np.random.Generator) -> Block:
    """Return Gaussian noise with the mean and the power spectrum of a block."""
    white = fft.rfftn(random.standard_normal(block.shape, np.float32), norm="ortho")
    return block.mean() + fft.irfftn(np.abs(fft.rfftn(block - block.mean())) * white, block.shape)


def _with_lattice(block: Block, random: np.random.Generator) -> Block:
    """Add fringes or a lattice that run through all slices, almost along z, to fainter tissue."""
    z, y, x = np.ogrid[tuple(map(slice, block.shape))]
    period, angle, count = np.exp(random.uniform(*np.log((2.5, 10)))), random.uniform(0, np.pi), 2
    angles = angle + np.pi / count * np.arange(random.integers(1, count + 1))
    tilts = random.normal(0, 0.02, len(angles)) * random.integers(2)
    waves = (np.cos(a) * y + np.sin(a) * x + tilt * z for a, tilt in zip(angles, tilts, strict=True))
    lattice = sum(np.cos(2 * np.pi * (wave / period + random.random())) for wave in waves)
    return np.asarray(random.random() * block + random.uniform(0.05, 0.4) * lattice, np.float32)


def _add_particles(block: Block, random: np.random.Generator) -> None:
    """Add small dense particles in place; most lie within one thick slice."""
    reach, density = 5, random.uniform(0.6, 2) * random.choice([-1, 1], p=[0.8, 0.2])
    distance = np.linalg.norm(np.mgrid[(slice(-reach, reach + 1),) * 3], axis=0)
    padded = np.pad(block, reach)
    for corner in random.integers(block.shape, size=(random.integers(2, 4 + len(block) // 2), 3)):
        box = tuple(slice(start, start + 2 * reach + 1) for start in corner)
        padded[box] += density * np.clip(random.uniform(1.5, 4) - distance, 0, 1)
    block[:] = padded[(slice(reach, -reach),) * 3]
