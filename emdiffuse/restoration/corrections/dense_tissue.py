"""Bound what a denoiser may remove from tissue.

A network sees only a few dozen pixels around each pixel. A cloud of vesicles or the matrix of a mitochondrion
then looks like strong, coarse noise, and is smoothed away. But noise is much the same all over a slice.

The *loss* of a cell is the covariance of the *scan*, the noisy image, with what was removed from it. For the
best possible denoiser, that equals the power of the noise, in resin and in any tissue. The typical loss in
the slice therefore bounds the noise, and a cell that loses much more gets it back.
Dense tissue that fills a small slice sets that bound itself, and looks just like a heavy, coarse grain. Some
of either is then returned everywhere.

Images are (y, x); see `cell_spectra` for cells, bands and levels. The few numbers of each cell are judged on
the CPU, because a GPU would spend its time on launching their many small operations.
"""

from math import log
from typing import NamedTuple

import torch
import torch.nn.functional as F
from torch import Tensor

from emdiffuse.core.devices import to_device
from emdiffuse.restoration.corrections.cell_spectra import (
    CELL_SIZE,
    EPSILON,
    band_means,
    cell_spectra,
    has_noise,
    pool_powers,
    split_into_bands,
)

EDGE_CELLS = 2
"""Cells beside a blank one that its edge affects: one holds the edge, and the next is pooled with it."""
SHARP_EDGE_LEVEL = 4
"""Level of the result, relative to the typical one of the scan, from which a cell holds a sharp edge."""
MIN_TISSUE_CELLS = 24
"""Number of cells with clear structure from which they alone are typical."""
TYPICAL_QUANTILE = 0.3
"""Quantile of the losses that counts as typical, as in grainy tissue most cells lose some of that too."""
MIN_TYPICAL_LOSS = 0.02
"""Fraction of the typical power that may always be lost, also to a model that otherwise sharpens."""
EXCESS_RANGE = (1.5, 1.85)
"""Multiples of the typical loss between which an excess turns from chance into certainty."""
RETURN_EXPONENTS = (4, 3, 1, 0.5)
"""For each band, how fast the returned fraction approaches 1. A Wiener filter has 1, but would leave dense
tissue paler than its surroundings; the finer bands hold most of the grain."""
COARSE_EXPONENT = 3
"""The exponent for all bands of a coarse scan that is enlarged."""
COARSE_TOLERANCE = 1.6
"""Excess that such a scan may lose, raised to `COARSE_EXPONENT`, if its finest band is all noise."""
MIN_COARSE_FRACTION = 0.1
"""Fraction that it always gets back, as grainy tissue looks like noise everywhere."""
COARSE_PLAINNESS_RANGE = (0.07, 0.65)
"""Its coarse power, relative to the typical one, between which a cell turns from resin into tissue."""
DEBLURRING_ROUNDS = 2
"""Rounds of back-projection that recover the measured pixels from their enlargement."""
NOISIER_LEVELS = (1.15, 2.3)
"""Relative levels between which the bound grows with their square, as the finest band shows tissue too."""
QUIETER_LEVEL = 1 / 3
"""Relative level below which the bound falls with it, as in a quiet tile beside a far noisier one."""
MIN_QUIETER_LOSS = 0.4
"""Fraction of the typical loss that such a tile may always lose."""
STRUCTURE_RANGE = (0.04, 0.1)
"""Coarse power that is left, relative to that removed, between which a cell turns from resin into tissue."""
RICHNESS_RANGE = (1.0, 1.3)
"""The same for the power of the scan, relative to the typical one, which noise alone cannot reach."""
PLAINNESS_RANGE = (0.4, 0.6)
"""The same power of a single cell, below which it is resin, even beside tissue."""
MAX_CLOUD_CELLS = 512
"""Size of the largest slice of which dense tissue is expected to fill the greater part."""
CLOUD_LOSSES = (0.2, 0.3)
"""Typical losses in the coarsest band, relative to its power, between which a slice may be such tissue."""
CLOUD_COLOURS = (12, 18)
"""The same for the ratio of the losses in the second and the fourth band; white noise has 1."""
ENLARGED_COLOURS = (34, 40)
"""Ratios between which that doubt ends, as only the noise of an enlarged image is so coarse."""
CLOUD_FRACTION = 0.35
"""The fraction that is returned then. More would cost over 1 dB where it is noise after all."""


class CellPowers(NamedTuple):
    """The powers (band, row, column) of a `scan` and of the part that was `removed`, and the `loss`."""

    scan: Tensor
    removed: Tensor
    loss: Tensor

    @property
    def left(self) -> Tensor:
        """The power of the result."""
        return self.scan - 2 * self.loss + self.removed


class TypicalCell(NamedTuple):
    """The typical `power` of a scan and its `loss`; NaN if no cell shows noise.

    Both are (band, 1, 1), or (band, row, column) if they vary across a tile. `least_returned` is the fraction
    of the removed part that all tissue gets back. The first cell begins `offset` pixels (y, x) before a tile.
    """

    power: Tensor
    loss: Tensor
    least_returned: Tensor
    offset: tuple[int, ...] = (0, 0)


def erased_tissue(
    scan: Tensor,
    restored: Tensor,
    typical: TypicalCell | None,
    scale: int = 1,
    is_tight: bool = False,
    has_neighbours: bool = False,
) -> Tensor:
    """Return the tissue that a model has removed from a scan, and that is to be added to its result.

    * typical: None if the scan is a whole slice, from which it is then taken.
    * scale: the factor by which the scan was enlarged for the model.
    * is_tight: whether to apply the tighter bound for coarse scans.
    * has_neighbours: whether other slices took part in the result; see `_typical_cell`.
    """
    height, width = scan.shape
    top, left = typical.offset if typical else (0, 0)
    if top or left:
        scan, restored = F.pad(torch.stack([scan, restored]), (left, 0, top, 0), mode="replicate")
    scan, restored = _as_measured(scan, restored, scale)
    cells = _cell_powers(scan, restored)
    typical = typical or _typical_cell(cells, cells.loss[0].numel(), has_neighbours)
    powers, losses = pool_powers(torch.cat([cells.scan, cells.loss])).chunk(2)
    ratios = powers / typical.power
    level = _noise_level(ratios[-1].clamp(min=1)) if is_tight else _level_in_mosaic(ratios)
    excess = losses / (typical.loss * level)
    if is_tight:
        gains = (_coarse_fractions(excess, typical) * _is_clear_of_resin(cells, typical)).nan_to_num(0)
    else:
        richness = (cells.scan / typical.power)[1:3].mean(0, keepdim=True)
        is_tissue = _has_structure(cells).maximum(_ramp(pool_powers(richness) / level, RICHNESS_RANGE))
        # The least fraction is returned evenly, or noise would be left in patches.
        fractions = (is_tissue * _returned_fractions(excess)).maximum(typical.least_returned)
        gains = (fractions * _ramp(richness, PLAINNESS_RANGE)).nan_to_num(0)
    if not gains.any():
        return scan.new_zeros(()).expand(height, width)

    gains = to_device(gains[None].contiguous(), scan.device)
    gains = F.interpolate(gains, scale_factor=CELL_SIZE, mode="bilinear")[0]
    tissue = gains.mul_(split_into_bands(scan - restored, len(gains))).sum(0)
    if scale > 1:
        tissue = _enlarge(_deblur(tissue, scale), scale)
    return tissue[top : top + height, left : left + width]


def typical_of_probes(
    scan: Tensor, restored: Tensor, scale: int, slice_cells: int, has_neighbours: bool
) -> TypicalCell:
    """Return the typical cell of a scan that consists of probes from a slice with `slice_cells` cells."""
    return _typical_cell(_cell_powers(*_as_measured(scan, restored, scale)), slice_cells, has_neighbours)


def _typical_cell(cells: CellPowers, slice_cells: int, has_neighbours: bool) -> TypicalCell:
    """Return what is typical of some cells.

    Only a small slice may be all dense tissue, and its neighbours would tell that from a coarse grain.
    """
    powers, losses = pool_powers(torch.cat([cells.scan, cells.loss])).chunk(2)
    is_usable = has_noise(powers[-1].where(_representative_cells(cells), torch.nan))
    powers, losses = (each.where(is_usable, torch.nan).flatten(1) for each in (powers, losses))
    power = powers.nanquantile(0.5, 1)[:, None, None]
    # Dark regions have less noise, so the loss is also taken as if all cells had the typical level.
    losses = torch.stack([losses, losses * _noise_level(power[-1] / powers[-1])])
    loss = losses.nanquantile(TYPICAL_QUANTILE, 2).amax(0)[:, None, None]
    colour = loss[1] / loss[3].clamp(min=EPSILON)
    is_coarse = _ramp(colour, CLOUD_COLOURS) - _ramp(colour, ENLARGED_COLOURS)
    doubt = _ramp(loss[0] / power[0], CLOUD_LOSSES) * is_coarse
    may_be_cloud = slice_cells <= MAX_CLOUD_CELLS and not has_neighbours
    least_returned = doubt[None] * CLOUD_FRACTION * may_be_cloud
    return TypicalCell(power, loss.maximum(MIN_TYPICAL_LOSS * power), least_returned)


def _representative_cells(cells: CellPowers) -> Tensor:
    """Return which cells show the noise of the specimen: those with clear structure, if there are enough.

    A ground may have another noise, or none. Its sharp edge would pass for fine noise, beside which the real
    noise looks like tissue.
    """
    level = cells.scan[-1]
    is_imaged = ~_dilate(level <= EPSILON, EDGE_CELLS)
    is_tissue = is_imaged & (cells.left[0] > cells.removed[0])
    typical_level = level.where(is_tissue, torch.nan).nanquantile(TYPICAL_QUANTILE)
    is_tissue &= ~_dilate(cells.left[-1] > SHARP_EDGE_LEVEL * typical_level, 1)
    return is_tissue if is_tissue.sum() >= MIN_TISSUE_CELLS else is_imaged


def _dilate(mask: Tensor, radius: int) -> Tensor:
    return F.max_pool2d(mask[None].float(), 2 * radius + 1, stride=1, padding=radius)[0] > 0


def _cell_powers(scan: Tensor, restored: Tensor) -> CellPowers:
    before, removed = cell_spectra(scan), cell_spectra(scan - restored)
    products = (before * before, removed * removed, before * removed)
    return CellPowers(*torch.stack([band_means(product) for product in products]).cpu())


def _level_in_mosaic(ratios: Tensor) -> Tensor:
    """Return how much each cell may lose, given its powers; both are relative to the typical cell.

    An alignment weakens the finest band unevenly, so the next one must confirm a noisier tile. That one alone
    would take strong granules for noise.
    """
    fine, finest = ratios[-2:].clamp(min=1)
    noisier = _noise_level(finest.minimum(_noise_level(fine)))
    quieter = (ratios[-1] / QUIETER_LEVEL).clamp(MIN_QUIETER_LOSS, 1)
    return noisier * quieter


def _noise_level(ratio: Tensor) -> Tensor:
    """Return how much more a cell may lose than another, given the ratio of their powers in a fine band."""
    return ratio * ratio.clamp(*NOISIER_LEVELS) / NOISIER_LEVELS[0]


def _returned_fractions(excess: Tensor) -> Tensor:
    """Return the fraction of the removed part that is put back, in all bands but the finest.

    `excess` is the loss of each band and cell, relative to what noise explains.
    """
    certainty = _ramp(excess[:3].mean(0), EXCESS_RANGE)
    bands = zip(excess[:-1].clamp(min=1), RETURN_EXPONENTS, strict=True)
    return certainty * torch.stack([1 - band**-exponent for band, exponent in bands])


def _coarse_fractions(excess: Tensor, typical: TypicalCell) -> Tensor:
    """Return the same fractions for a coarse scan that is enlarged, in all bands.

    Its vesicles are as fine as noise, so even its typical loss is partly tissue. The cleaner its finest band,
    the less it may lose, and the result for a clean scan averages to the measured pixels.
    """
    noise_fraction = (typical.loss / typical.power)[-1]
    tolerance = COARSE_TOLERANCE * noise_fraction.square()
    fractions = (1 - tolerance / excess**COARSE_EXPONENT).clamp(min=MIN_COARSE_FRACTION)
    return fractions.where(excess > 0, 0)  # what a model has sharpened stays so


def _is_clear_of_resin(cells: CellPowers, typical: TypicalCell) -> Tensor:
    """Return from 0 to 1 whether a coarse scan shows structure in each cell, and in all cells around it.

    The power of single cells scatters widely. It is therefore pooled, and judged by a gentle ramp, or an even
    grain would get holes. The edge of a specimen counts as resin, or it would get a coat of noise.
    Wider filters would reach so far beyond the halo that tiles would disagree.
    """
    low, high = COARSE_PLAINNESS_RANGE
    richness = pool_powers((cells.scan[:1] / typical.power[:1]).clamp(low / 2, 2 * high).log())
    is_resin = 1 - _ramp(richness, (log(low), log(high)))
    return 1 - F.max_pool2d(is_resin, 3, stride=1, padding=1)


def _has_structure(cells: CellPowers) -> Tensor:
    """Return from 0 to 1 whether the result shows coarse structure in each cell, as resin does not.

    Resin can exceed the typical loss too, because only there does a denoiser recognise very coarse noise.
    """
    left, removed = pool_powers(torch.stack([cells.left[0], cells.removed[0]]))
    return _ramp(left / (removed + EPSILON), STRUCTURE_RANGE)


def _ramp(values: Tensor, limits: tuple[float, float]) -> Tensor:
    low, high = limits
    return ((values - low) / (high - low)).clamp(0, 1)


def _as_measured(scan: Tensor, restored: Tensor, scale: int) -> tuple[Tensor, Tensor]:
    """Bin an enlarged scan and its result to the pixels that were measured, and pad them to whole cells."""
    if scale > 1:
        scan, restored = _deblur(_bin(scan, scale), scale), _bin(restored, scale)
    rows, columns = (-side % CELL_SIZE for side in scan.shape)
    if rows or columns:
        scan, restored = F.pad(torch.stack([scan, restored]), (0, columns, 0, rows), mode="replicate")
    return scan, restored


def _deblur(image: Tensor, scale: int) -> Tensor:
    """Undo the blur of an enlargement that is binned again."""
    sharp = image
    for _ in range(DEBLURRING_ROUNDS):
        sharp = sharp + image - _bin(_enlarge(sharp, scale), scale)
    return sharp


def _bin(image: Tensor, scale: int) -> Tensor:
    return F.avg_pool2d(image[None], scale, ceil_mode=True)[0]


def _enlarge(image: Tensor, scale: int) -> Tensor:
    return F.interpolate(image[None, None], scale_factor=scale, mode="bicubic")[0, 0]
