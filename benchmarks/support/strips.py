"""Random wide strips of stitched tiles, whose truth is known; see `acquisitions` for the conventions."""

from dataclasses import replace
from typing import Any

import numpy as np
from numpy.typing import NDArray

from benchmarks.support.acquisitions import MEAN, RESIN, Acquisition, Draw, Image

KINDS = ("noisy tile", "shading", "flickering tiles", "clean tile", "darker tile")
TILES, TILE_WIDTHS = 4, (700, 1100)
HEIGHT = 128
CROP, BORDER = 320, 40
"""Width of the crop in the middle of one tile, and of its borders that are not scored."""


class Strip:
    """Aligned `slices` with the instrument and factor of a draw; the tile with the `crop` differs."""

    def __init__(self, draw: Draw, kind: str, volume: NDArray[Any]) -> None:
        random = np.random.default_rng([draw.seed, 2])
        tile_width = int(random.integers(*TILE_WIDTHS))
        width = TILES * tile_width
        tiles = np.arange(width) // tile_width
        chosen = int(random.integers(2))
        start = chosen * tile_width + (tile_width - CROP) // 2
        self.crop = slice(start, start + CROP)

        # Repeated tissue would change its brightness everywhere at once, which is what flicker does.
        specimen = Acquisition(replace(draw, side=HEIGHT, structure=""), volume)
        depths = random.integers(2 * len(volume), size=width // HEIGHT + 1)
        fields = [specimen.truth(range(z, z + draw.depth)) for z in depths]
        self._truth = np.dstack(fields)[..., :width]
        starts = range(0, draw.depth, draw.factor)
        slices = np.stack([self._truth[z : z + draw.thickness].mean(0) for z in starts])
        noise = np.full(width, float(draw.noise))
        self._gain = np.ones(width)
        if kind == "noisy tile":
            noise = np.where(tiles == chosen, noise + 6, 1)
        elif kind == "clean tile":
            noise = np.where(tiles == chosen, 2, noise + 6)
        elif kind == "darker tile":
            self._gain[tiles == chosen] = 0.5
        elif kind == "shading":
            slices[..., tiles == TILES - 1] = RESIN
            self._gain = np.linspace(0.5, 1, width)
        else:
            gain, offset = random.normal(0, 1, (2, draw.slices, 1, TILES))[..., tiles]
            slices = MEAN + (slices - MEAN) * (1 + 0.06 * gain) + 6 * offset
        self.slices = (self._gain * random.normal(slices, noise)).astype(np.float32)

    def psnr(self, restored: Image, zs: slice) -> float:
        """Return the PSNR of some restored slices of the crop, in the grey levels of the truth."""
        error = restored / self._gain[self.crop] - self._truth[zs, :, self.crop]
        return float(10 * np.log10(255**2 / np.mean(error[..., BORDER:-BORDER] ** 2)))
