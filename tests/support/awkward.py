"""Awkward volumes, on which every statistic that is taken from a sample must still describe the tissue.

All are made of the same simulated sections, and none has tissue in the centre of every slice.
"""

import functools
from dataclasses import dataclass

import numpy as np
from scipy import ndimage

from emdiffuse.imaging.specimen import simulate_specimen

KINDS = ("off-centre", "mostly resin", "padded", "changing along z")
DEPTH, SIDE, SPACING = 12, 192, 3
"""Number and side of the sections, and their spacing in pixels."""
RESIN = 185


@dataclass(frozen=True)
class Awkward:
    """An 8-bit volume (z, y, x), the same without noise, the mask of its tissue, and each slice's noise."""

    values: np.ndarray
    clean: np.ndarray
    tissue: np.ndarray
    noise: np.ndarray

    def share_of_tissue(self, window) -> float:
        """Return the fraction of a window (z, y, x) that is tissue."""
        return float(self.tissue[tuple(window)].mean())


@functools.cache
def sections() -> np.ndarray:
    """Return aligned thick sections without noise, as read-only floats."""
    image = simulate_specimen((DEPTH * SPACING, SIDE, SIDE), 3).image
    values = image.reshape(DEPTH, SPACING, SIDE, SIDE).mean(1)
    values.flags.writeable = False
    return values


def awkward(kind: str, specimen=None, noise: float = 8, grain: float = 0, canvas=(448, 900)) -> Awkward:
    """Place sections (z, y, x), by default `sections()`, in a volume of one of the `KINDS`.

    * ordinary: the sections alone, for comparison.
    * off-centre: near a corner of a black canvas.
    * mostly resin: near a corner of a block of plain resin, which has the same noise.
    * padded: with black margins that differ from slice to slice, as another program's alignment leaves them.
    * changing along z: like "mostly resin", but the first third of the slices has no tissue yet, and the last
      third has three times the noise.

    `noise` is a standard deviation in grey levels, and `grain` that of a Gaussian that correlates the noise.
    """
    specimen = sections() if specimen is None else specimen
    depth, height, width = specimen.shape
    random, sigma = np.random.default_rng(0), np.full(depth, float(noise))
    around = {"ordinary": ((0, 0), (0, 0)), "padded": ((0, height // 2), (width // 2, 0))}.get(
        kind, ((12, canvas[0] - height - 12), (canvas[1] - width - 20, 20))
    )
    tissue = np.pad(np.ones(specimen.shape, bool), ((0, 0), *around))
    if kind == "padded":
        for plane, (top, right) in zip(tissue, random.integers(0, width // 5, (depth, 2)), strict=True):
            plane[:top] = plane[:, plane.shape[1] - right :] = False
    elif kind == "changing along z":
        tissue[: depth // 3] = False
        sigma[-(depth // 3) :] *= 3
    elif kind not in (*KINDS, "ordinary"):
        raise ValueError(f"unknown kind of volume: {kind}")
    ground = 0 if kind in ("off-centre", "padded") else RESIN
    clean = np.where(tissue, np.pad(specimen, ((0, 0), *around)), ground).astype(np.float32)
    field = ndimage.gaussian_filter(random.standard_normal(clean.shape, np.float32), (0, grain, grain))
    noisy = np.clip(np.rint(clean + field / field.std() * sigma[:, None, None]), 1, 255)
    return Awkward(np.where(clean > 0, noisy, 0).astype(np.uint8), clean, tissue, sigma)
