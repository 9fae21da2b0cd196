"""Find the region in which a denoiser erased the most dense texture.

The other tests of a denoiser measure the noise in the window that they test, and so mistake such texture for
noise, as the denoiser did. This test takes an upper bound on the noise from the plainest regions of the slice
(`noise_bounds`). The loss that it states is a lower limit.

Power is measured in several frequency *bands*, and in square *cells* of `CELL_SIZE` pixels. Tensors of powers
have the shape (band, cell row, cell column). Their last band is the finest, and serves as the local *level*
of the noise. From that level, a `bound` gives the upper limit of the noise power in each of the other bands.
*Network units* are intensities scaled to about -1 to 1.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

import numpy as np
import torch
import torch.nn.functional as F
from numpy.typing import NDArray
from torch import Tensor

from emdiffuse.core.boxes import Box, shape_of, slice_around
from emdiffuse.evaluation.checks.noise_bounds import BLOCK_SIZE, NoiseBoundEstimator
from emdiffuse.evaluation.checks.second_scan import Image
from emdiffuse.imaging.noise import is_scanned_along_columns
from emdiffuse.models.inference import RestorationModel
from emdiffuse.restoration.corrections.cell_spectra import BAND_CENTRES, CELL_SIZE, band_powers, pool_powers
from emdiffuse.restoration.corrections.dense_tissue import erased_tissue
from emdiffuse.restoration.inputs.conditions import read_image
from emdiffuse.restoration.inputs.views import NetworkView
from emdiffuse.restoration.planning.probes import ProbeWindow
from emdiffuse.restoration.running.removal_probes import RemovalProbes
from emdiffuse.stores.intensity import from_network_units, to_network_units
from emdiffuse.stores.volume import Volume

MIN_TEXTURE_POWER_RATIO = 2.0
"""Ratio of the scan's power to the bound on its noise above which there is certainly texture."""
MAX_SEARCHED_BLOCKS = 64
"""Maximum number of blocks that are searched for dense texture."""
TEXTURE_BANDS = slice(1, len(BAND_CENTRES))
"""The bands that count as texture; the coarsest is left out."""


class LostTexture(NamedTuple):
    """The largest loss of dense texture in a window.

    * scan, restored: the window (y, x) before and after denoising
    * centre: the pixel (y, x) of the window around which the most contrast is lost
    * fraction: the fraction of the contrast that is lost there
    """

    window: ProbeWindow
    scan: Image
    restored: Image
    centre: tuple[int, int]
    fraction: float


class TextureTest:
    """Finds dense texture in windows of a volume, by comparing them with the noise of their surroundings."""

    def __init__(self, volume: Volume, model: RestorationModel) -> None:
        self.volume = volume
        self.bounds = NoiseBoundEstimator()
        self.probes = RemovalProbes(model, volume.array.shape[1:], self._read_probe)

    def densest_windows(self, slices: Sequence[int], side: int, count: int) -> list[ProbeWindow]:
        """Return up to `count` square windows around the densest texture in the given slices."""
        # Search a fixed random sample of the blocks of these slices, which are given by their corners.
        rows, columns = self.volume.valid
        corners = [
            (z, y, x)
            for z in slices
            for y in range(0, rows.stop - CELL_SIZE + 1, BLOCK_SIZE)
            for x in range(0, columns.stop - CELL_SIZE + 1, BLOCK_SIZE)
        ]
        sampled_corners = np.random.default_rng(0).permutation(corners)[:MAX_SEARCHED_BLOCKS].tolist()
        candidates = sorted((self._densest_point(*corner) for corner in sampled_corners), reverse=True)
        windows = [
            ProbeWindow(z, slice_around(y, side, rows), slice_around(x, side, columns))
            for density, z, y, x in candidates
            if density > MIN_TEXTURE_POWER_RATIO
            and self.volume.is_tissue((slice(z, z + 1), slice(y, y + 1), slice(x, x + 1)))
        ]
        return windows[:count]

    def _densest_point(self, z: int, y: int, x: int) -> tuple[float, int, int, int]:
        """Return the highest power in a block relative to the noise, and its slice, row and column."""
        _, height, width = self.volume.array.shape
        sides = slice(y, min(y + BLOCK_SIZE, height)), slice(x, min(x + BLOCK_SIZE, width))
        bound = self.bounds.around(self.volume, z, sides)
        if bound is None:
            return 0.0, z, y, x
        powers = self.bounds.powers(self.volume, z, *sides)
        noise = bound.at(pool_powers(powers)[-1])
        power_ratios = (powers[:-1] / noise)[TEXTURE_BANDS].nan_to_num(nan=0.0, posinf=0.0)
        # Take the minimum over 3 x 3 cells, which dense texture fills but a single membrane does not, and
        # then the maximum over the bands. The negations turn max pooling into a minimum filter.
        density = -F.max_pool2d(-power_ratios, kernel_size=3, stride=1, padding=1).amin(dim=0)
        row, column = _centre_of_highest(density)
        return float(density.max()), z, y + row, x + column

    def with_tissue_from_context(
        self, window: ProbeWindow, slices: Sequence[int], scan: Image, restored: Image
    ) -> Image:
        """Put back the tissue that a window would have kept if its whole slice had been restored.

        `slices` are those that the model sees, in its order.
        """
        if scan.shape == self.volume.array.shape[1:]:
            return restored
        model = self.probes.model
        is_transposed = model.description.prefers_scans_along_rows and is_scanned_along_columns(scan)
        view = NetworkView(transposed=is_transposed)
        typical = self.probes.around(slices, (window.y, window.x), view)
        before, after = (self._to_network_units(window, image) for image in (scan, restored))
        tissue = view.convert_map(erased_tissue(view.convert_map(before), view.convert_map(after), typical))
        if not tissue.any():
            return restored
        image = from_network_units((after + tissue)[None].numpy(), self.volume.intensity.at(window.z))[0]
        return image[: scan.shape[0], : scan.shape[1]].astype(float)

    def _read_probe(self, z: int, yx_box: Box) -> NDArray[np.float32]:
        rows, columns = yx_box
        height, width = shape_of(yx_box)
        pixels: NDArray[np.float32]
        (pixels,) = read_image(
            self.volume, z, (rows.start, columns.start), (height, width), 1, hides_fill=True
        )
        return pixels

    def worst_loss(self, results: Iterable[tuple[ProbeWindow, Image, Image]]) -> LostTexture | None:
        """Return the largest loss among windows, each with its scan and restoration; None without any."""
        losses = (self._texture_loss(*result) for result in results)
        return max((loss for loss in losses if loss), key=lambda loss: loss.fraction, default=None)

    def _texture_loss(self, window: ProbeWindow, scan: Image, restored: Image) -> LostTexture | None:
        bound = self.bounds.around(self.volume, window.z, (window.y, window.x))
        if bound is None:
            return None

        # Measure the local power in each band: of the scan, of the result, and of the removed part.
        images = [self._to_network_units(window, scan), self._to_network_units(window, restored)]
        images.append(images[0] - images[1])
        before, after, removed = (pool_powers(pool_powers(band_powers(image))) for image in images)
        noise = bound.at(before[-1])[TEXTURE_BANDS]
        texture = (before[TEXTURE_BANDS] - noise).clamp(min=0)

        # The loss is the covariance of the removed part with the scan, minus the most that noise can explain.
        # As restored = scan - removed, that covariance is (before - after + removed) / 2.
        lost = ((before - after + removed)[TEXTURE_BANDS] / 2 - noise).clamp(min=0)
        # Each band is a ring in the spectrum, whose area grows with its radius.
        band_weights = torch.tensor(BAND_CENTRES[TEXTURE_BANDS])[:, None, None]
        fractions = (band_weights * lost).sum(dim=0) / (band_weights * texture).sum(dim=0)

        # Only cells whose texture clearly exceeds the noise count.
        is_distinct = (before[TEXTURE_BANDS] / noise).amax(dim=0) > MIN_TEXTURE_POWER_RATIO
        fractions = torch.where(is_distinct, fractions, 0).nan_to_num(0.0).clamp(max=1)
        if not fractions.any():
            return None
        return LostTexture(window, scan, restored, _centre_of_highest(fractions), float(fractions.max()))

    def _to_network_units(self, window: ProbeWindow, image: Image) -> Tensor:
        """Return an image in network units, mirrored so that it consists of whole cells."""
        padded = np.pad(image, [(0, -length % CELL_SIZE) for length in image.shape], "symmetric")
        return torch.from_numpy(to_network_units(padded[None], self.volume.intensity.at(window.z))[0])


def _centre_of_highest(cells: Tensor) -> tuple[int, int]:
    """Return the central pixel of the cell with the highest value."""
    row, column = divmod(int(cells.argmax()), cells.shape[1])
    return row * CELL_SIZE + CELL_SIZE // 2, column * CELL_SIZE + CELL_SIZE // 2
