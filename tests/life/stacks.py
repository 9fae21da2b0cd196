"""A stack of slices as its user knows it, and the volume that interpolation must make of it."""

from typing import NamedTuple

import numpy as np
import simulated
import tifffile


class Geometry(NamedTuple):
    """The `side` of the slices, their spacing in pixels, and the spacing that a changed key states."""

    side: int
    factor: int
    other_factor: int


SLICES = 7
SMALL = Geometry(48, 12, 11)
"""At the largest factor, few slices give a result of two shards."""
ALIGNABLE = Geometry(120, 2, 3)
"""Slices are aligned only if they are large for their spacing."""
SHIFT = 5
"""Pixels by which a displaced slice lies beside the others."""
DISPLACED = 2
DEEPER = 30
WITHOUT = 5
CROPPED = 8
"""Columns that the key `crop` leaves out."""
KEYS = ("without", "crop", "voxel_size", "alignment")


def tissue(number, side):
    """Return one of several isotropic volumes. None has the value 0, which a lost shard has."""
    return np.maximum(simulated.tissue()[:, 60 * number : 60 * number + side], 1)


class Stack:
    """A dataset. Its raw files that are `away` lie in an archive, from which they can be brought back."""

    def __init__(self, name, number, model, geometry=SMALL):
        self.name = name
        self.prefix = ""  # of the names of its files
        self.model = model
        self.geometry = geometry
        self.keys = set()
        self.restoration_keys = {}
        self.away = set()
        self.is_displaced = False
        self._tissue = tissue(number, geometry.side)
        self.slices = [self.scan(z) for z in range(SLICES)]
        self.converted = set(range(SLICES))  # only these get archived

    def scan(self, z, shift=0):
        return self._tissue[z, :, shift : shift + self.geometry.side]

    def deeper(self, z):
        """Return a slice of tissue far below the stack."""
        return self.scan(DEEPER + z)

    def displace(self):
        self.is_displaced = True
        self.slices[DISPLACED] = self.scan(DISPLACED, SHIFT)

    def file(self, project, z):
        return project / f"raw/{self.name}/{self.prefix}{z:04}.tif"

    def save(self, project, numbers):
        for z in numbers:
            self.file(project, z).parent.mkdir(parents=True, exist_ok=True)
            tifffile.imwrite(self.file(project, z), self.slices[z])

    @property
    def present(self):
        return sorted(set(range(len(self.slices))) - self.away)

    @property
    def dataset(self):
        values = {
            "without": [WITHOUT],
            "crop": {"x": [CROPPED, self.geometry.side]},
            "alignment": {"method": "shift"},
        }
        dataset = {"source": f"raw/{self.name}", "voxel_size": {"z": 10 * self.factor, "y": 10, "x": 10}}
        return dataset | {key: value for key, value in values.items() if key in self.keys}

    @property
    def factor(self):
        return self.geometry.other_factor if "voxel_size" in self.keys else self.geometry.factor

    @property
    def restoration(self):
        return {"dataset": self.name, "model": self.model, **self.restoration_keys}

    @property
    def result(self):
        return f"results/restored/{self.name}/{self.model}/restored.ome.zarr"

    def explains(self, result):
        """Return whether a result is plainly that of these slices and keys; if not, it may still be right."""
        factor = self.factor
        zs = [z for z in range(len(self.slices)) if z != WITHOUT or "without" not in self.keys]
        slices = np.stack(self.slices)[..., CROPPED * ("crop" in self.keys) :]
        expected = interpolated(slices[zs], zs, factor)
        if expected.shape != result.shape:
            return False
        errors = np.abs(expected - result).max(axis=(1, 2))
        if self.is_displaced and "alignment" in self.keys and self.geometry == ALIGNABLE:
            moved = result[DISPLACED * factor, :, 2 * SHIFT : -SHIFT].astype(float)
            if np.abs(moved - slices[DISPLACED, :, SHIFT : -2 * SHIFT]).mean() > 4:
                return False
            errors[(DISPLACED - 1) * factor + 1 : (DISPLACED + 1) * factor] = 0
        if self.model == "linear":
            return errors.max() < 0.51
        return errors[np.multiply(zs, factor)].max() == 0 and result.any(axis=(1, 2)).all()


def interpolated(slices, zs, factor):
    """Return the linear interpolation of slices that have the numbers `zs`."""
    positions = np.arange(zs[0] * factor, zs[-1] * factor + 1) / factor
    weights = [np.interp(positions, zs, one) for one in np.eye(len(zs))]
    return np.tensordot(weights, slices, (0, 0))
