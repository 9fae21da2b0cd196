"""Random but ordinary acquisitions of an isotropic volume, whose truth is known.

Axes are (z, y, x), and lengths are in pixels. The truth has a mean of `MEAN` and a contrast of `CONTRAST`.
"""

from collections.abc import Sequence
from dataclasses import dataclass, fields
from typing import Any

import cv2
import numpy as np
from numpy.typing import NDArray
from scipy.ndimage import gaussian_filter

MEAN, CONTRAST, RESIN = 128, 25, 180
PIXEL_NM = 10
SHORT, LONG = 10, 300
"""Numbers of slices of a short and of a long stack."""
MARGIN = 24
"""Tissue around the field, which moves into it when a slice is displaced."""
FACTORS = {
    "fib-sem": (1, 2, 2, 3, 4),
    "sbf-sem": (2, 3, 4, 5, 7),
    "serial-sections": (4, 5, 6, 8, 10),
}
ENCODINGS = {"uint8": (1, 0), "uint16": (30, 20000), "float32": (1 / 255, 0)}
"""Gain and offset of the stored values of each type."""
Image = NDArray[np.float32]


@dataclass(frozen=True)
class Draw:
    """An acquisition. Noise and flicker are in grey levels, jitter in pixels and rotation in degrees."""

    seed: int
    instrument: str
    factor: int
    slices: int
    side: int
    noise: float
    flicker: float = 0
    jitter: float = 0
    rotation: float = 0
    structure: str = ""
    defect: str = ""
    dtype: str = "uint8"

    @classmethod
    def of(cls, seed: int) -> Draw:
        """Return the acquisition that a seed stands for; every tenth stack is long."""
        random = np.random.default_rng(seed)

        def pick[Choice](choices: Sequence[Choice]) -> Choice:
            return choices[int(random.integers(len(choices)))]

        instrument = pick(list(FACTORS))
        factor = pick(FACTORS[instrument])
        sections = instrument == "serial-sections"
        jitter = pick((0, 1, 3) if sections else (0, 0, 0, 1.5))
        rotation = pick((0, 0, 1, 2)) if sections else 0
        # The thicker the slices, the less they share, and the more of them is needed to align them.
        side = max(128, 24 * factor + 48) if jitter or rotation else 128
        return cls(
            seed=seed,
            instrument=instrument,
            factor=factor,
            slices=LONG if seed % 10 == 9 else SHORT,
            side=side,
            noise=pick((8, 12, 20) if factor == 1 else (3, 5, 8, 12, 20)),  # more than the truth has
            flicker=pick((0, 0, 3, 6)),
            jitter=jitter,
            rotation=rotation,
            structure=pick(("", "", "resin first", "resin beside", "droplet", "fading stain")),
            defect=pick(("", "", "", "blank", "inverted", "noisier")),
            dtype=pick(("uint8", *ENCODINGS)),
        )

    @property
    def thickness(self) -> int:
        """Number of voxels that a slice averages over."""
        return 1 if self.instrument == "fib-sem" else self.factor

    @property
    def depth(self) -> int:
        """Number of slices of the truth."""
        return (self.slices - 1) * self.factor + self.thickness

    @property
    def is_displaced(self) -> bool:
        """Whether the slices need an alignment."""
        return bool(self.jitter or self.rotation)

    def __str__(self) -> str:
        stated = (field.name for field in fields(self) if getattr(self, field.name) != field.default)
        return ", ".join(f"{name} {getattr(self, name)}" for name in stated)


class Acquisition:
    """The recorded `slices` of a draw, in the grey levels of the truth; a small volume is mirrored."""

    def __init__(self, draw: Draw, volume: NDArray[Any]) -> None:
        self.draw = draw
        random = np.random.default_rng([draw.seed, 1])
        self._tissue = (MEAN + CONTRAST * (volume - volume.mean()) / volume.std()).astype(np.float32)
        needed = np.array([draw.depth, draw.side + 2 * MARGIN, draw.side + 2 * MARGIN])
        self._corner = random.integers(np.maximum(volume.shape - needed, 0) + 1)
        self.odd_slice = int(random.integers(2, SHORT - 2))
        self.slices = np.stack([self._record(number, random) for number in range(draw.slices)])

    def truth(self, zs: range) -> Image:
        """Return some slices of the isotropic truth."""
        return self._specimen(zs)[:, MARGIN:-MARGIN, MARGIN:-MARGIN]

    def stored(self) -> NDArray[Any]:
        """Return the slices as the instrument saves them."""
        gain, offset = ENCODINGS[self.draw.dtype]
        return (self.slices * gain + offset).astype(self.draw.dtype)

    def in_grey_levels(self, stored: NDArray[Any]) -> Image:
        """Return stored values in the grey levels of the truth."""
        gain, offset = ENCODINGS[self.draw.dtype]
        return np.asarray((stored.astype(np.float32) - offset) / gain, np.float32)

    def interpolated(self, zs: range, sigma: float) -> Image:
        """Return the linear interpolation of smoothed slices by someone who knows the defective one."""
        draw = self.draw
        slices = self.slices.copy()
        numbers = np.arange(draw.slices)
        if draw.defect == "inverted":
            slices[self.odd_slice] = 255 - slices[self.odd_slice]
        if draw.defect == "blank":
            numbers = np.delete(numbers, self.odd_slice)
        centres = numbers * draw.factor + (draw.thickness - 1) / 2
        weights = np.array([np.interp(zs, centres, row) for row in np.eye(len(numbers))], np.float32)
        used = weights.any(1)
        smoothed = gaussian_filter(slices[numbers[used]], (0, sigma, sigma))
        return np.tensordot(weights[used].T, smoothed, 1)

    def _specimen(self, zs: range) -> Image:
        draw = self.draw
        side = draw.side + 2 * MARGIN
        positions = (np.array(zs), np.arange(side), np.arange(side))
        rows, columns = map(_mirrored, positions[1:], self._corner[1:], self._tissue.shape[1:], strict=True)
        tissue = self._tissue[np.ix_(self._depths(positions[0]), rows, columns)]
        z, y, x = np.ix_(*positions)
        # Every structure changes within the first slices, which are scored in a long stack too.
        progress = z / (SHORT * draw.factor)
        if draw.structure == "fading stain":
            return np.asarray(tissue + 25 * np.minimum(progress, 1), np.float32)
        level = RESIN
        if draw.structure == "resin first":
            distance = z - 0.4 * SHORT * draw.factor + 0.08 * (x - side / 2) + 0 * y
        elif draw.structure == "resin beside":
            distance = x + 0.3 * y - side * (0.7 - 0.2 * np.minimum(progress, 1))
        elif draw.structure == "droplet":
            distance = np.sqrt((z - 40) ** 2 + (y - side / 2) ** 2 + (x - side / 2) ** 2) - 32
            level = 45
        else:
            return tissue
        inside = np.clip(0.5 - distance / 3, 0, 1)
        return np.asarray(tissue + inside * (level - tissue), np.float32)

    def _depths(self, zs: NDArray[np.int64]) -> NDArray[np.int64]:
        """Return the slices of the volume; turning between two recorded slices would make these equal."""
        draw = self.draw
        middle = (draw.thickness - 1) / 2
        length = (len(self._tissue) - self._corner[0] - draw.thickness) // draw.factor * draw.factor
        phase = (zs - middle) % (2 * length)
        folded = np.rint(middle + np.minimum(phase, 2 * length - phase)).astype(int)
        return np.asarray(self._corner[0] + np.where(zs < middle, zs, folded))

    def _record(self, number: int, random: np.random.Generator) -> Image:
        draw = self.draw
        start = number * draw.factor
        image = self._specimen(range(start, start + draw.thickness)).mean(0)
        shift_x, shift_y, angle, gain, offset = random.normal(size=5).clip(-2.5, 2.5)
        if draw.is_displaced:
            centre = (len(image) - 1) / 2
            motion = np.asarray(cv2.getRotationMatrix2D((centre, centre), draw.rotation * angle, 1), float)
            motion[:, 2] += draw.jitter * np.array([shift_x, shift_y])
            image = cv2.warpAffine(image, motion, image.shape, flags=cv2.INTER_LANCZOS4)
        image = image[MARGIN:-MARGIN, MARGIN:-MARGIN]
        image = MEAN + (image - MEAN) * (1 + draw.flicker * gain / 60) + draw.flicker * offset
        defect = draw.defect if number == self.odd_slice else ""
        noise = 2.5 * draw.noise if defect == "noisier" else draw.noise
        image = np.rint(image + random.normal(0, noise, image.shape)).clip(0, 255).astype(np.float32)
        if defect == "blank":
            return np.zeros_like(image)
        return 255 - image if defect == "inverted" else image


def _mirrored(positions: NDArray[np.int64], start: int, length: int) -> NDArray[np.int64]:
    """Return indices that run back and forth through an axis."""
    period = 2 * (length - 1)
    phase = (positions + start) % period
    return np.minimum(phase, period - phase)
