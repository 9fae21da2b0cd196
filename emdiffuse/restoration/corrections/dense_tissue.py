"""Bound what a denoiser may remove from tissue.

A network sees only a few dozen pixels around each pixel. A cloud of vesicles or the matrix of a mitochondrion
then looks like strong, coarse noise, and is smoothed away. But noise is much the same all over a slice.

The *loss* of a cell is the covariance of the *scan*, the noisy image, with what was removed from it. For the
best possible denoiser, that equals the power of the noise, in resin and in any tissue. The typical loss in
some fixed *probes* of the slice therefore bounds the noise, and a cell that loses much more gets it back.
Dense tissue that fills a small slice sets that bound itself, and looks just like a heavy, coarse grain. Some
of either is then returned everywhere.

Images are (y, x); see `cell_spectra` for cells, bands and levels.
"""

from collections.abc import Iterable
from itertools import product
from typing import NamedTuple

import torch
import torch.nn.functional as F
from torch import Tensor

from emdiffuse.core.boxes import slice_around
from emdiffuse.core.networks.mean import binomial_filter
from emdiffuse.restoration.corrections.cell_spectra import (
    CELL_SIZE,
    EPSILON,
    band_means,
    band_powers,
    cell_spectra,
    has_noise,
    pool_powers,
    split_into_bands,
)

PROBE_CELLS = 6
"""Side of a probe, in cells. In much smaller ones, a network removes less than in a tile."""
PROBE_SPACING = 32
"""Distance between the probes of a wide slice, in cells."""
PROBES_PER_SIDE = 3
"""Number of probes along each axis from which a bound is taken."""
EDGE_CELLS = 2
"""Cells beside a blank one that its edge affects: one holds the edge, and the next is pooled with it."""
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
DEBLURRING_ROUNDS = 2
"""Rounds of back-projection that recover the measured pixels from their enlargement."""
NOISIER_LEVELS = (1.15, 2.3)
"""Relative levels between which the bound grows with their square, as the finest band shows tissue too."""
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


class TypicalCell(NamedTuple):
    """The typical `power` of a scan and its `loss`, each (band, 1, 1); NaN if no probe shows noise.

    `least_returned` is the fraction of the removed part that all tissue gets back.
    """

    power: Tensor
    loss: Tensor
    least_returned: Tensor


def erased_tissue(
    scan: Tensor, restored: Tensor, typical: TypicalCell | None, scale: int = 1, is_tight: bool = False
) -> Tensor:
    """Return the tissue that a model has removed from a scan, and that is to be added to its result.

    * typical: None if the scan is a whole slice, whose probes are then cut from it.
    * scale: the factor by which the scan was enlarged for the model.
    * is_tight: whether to apply the tighter bound for coarse scans.
    """
    height, width = scan.shape
    scan, restored = _as_measured(scan, restored, scale)
    measures = _measure_cells(scan, restored)
    if typical is None:
        sides = (probe_sides(cells, scale) for cells in measures.shape[2:])
        probes = (measures[:, :, rows, columns] for rows, columns in product(*sides))
        typical = typical_cell(probes, slice_cells=measures[0, 0].numel())
    typical = _or_from_all_cells(typical, measures)

    removed = scan - restored
    excess = pool_powers(measures[1]) / (typical.loss * _noise_level(measures[0], typical))
    if is_tight:
        gains = _coarse_fractions(excess, typical).nan_to_num(0)
    else:
        richness = (measures[0] / typical.power)[1:3].mean(0, keepdim=True)
        relative_richness = pool_powers(richness) / _noise_level(measures[0], typical)
        is_tissue = _is_tissue(relative_richness, band_powers(restored), band_powers(removed))
        # The least fraction is returned evenly, or noise would be left in patches.
        fractions = (is_tissue * _returned_fractions(excess)).maximum(typical.least_returned)
        gains = (fractions * _ramp(richness, PLAINNESS_RANGE)).nan_to_num(0)
    if gains.device.type == "cpu" and not gains.any():  # on a GPU, waiting for the answer would cost more
        return scan.new_zeros(()).expand(height, width)
    gains = F.interpolate(gains[None].contiguous(), scale_factor=CELL_SIZE, mode="bilinear")[0]
    tissue = (gains * split_into_bands(removed, len(gains))).sum(0)
    if scale > 1:
        tissue = _enlarge(_deblur(tissue, scale), scale)
    return tissue[:height, :width]


def probe_sides(cells: int, scale: int) -> list[slice]:
    """Return the cells of each probe along an axis. A model that enlarges costs more, and gets fewer."""
    count = max(cells // PROBE_SPACING, PROBES_PER_SIDE if scale == 1 else PROBES_PER_SIDE - 1)
    centres = (cells * (2 * n + 1) // (2 * count) for n in range(count))
    return list(dict.fromkeys(slice_around(centre, PROBE_CELLS, slice(0, cells)) for centre in centres))


def measure_probe(scan: Tensor, restored: Tensor, scale: int = 1) -> Tensor:
    """Return the power of a scan and its loss, (2, band, row, column)."""
    return _measure_cells(*_as_measured(scan, restored, scale))


def typical_cell(probes: Iterable[Tensor], slice_cells: int) -> TypicalCell:
    """Return what is typical of the cells of some probes of one size, without holes and padding."""
    cells = _pool_away_from_blanks(torch.stack(list(probes), 2)).flatten(2)
    cells = cells.where(has_noise(cells[0, -1]), torch.nan)
    power = cells[0].nanquantile(0.5, 1)[:, None, None]
    # Dark regions have less noise, so the loss is also taken as if all cells had the typical level.
    losses = torch.stack([cells[1], cells[1] * power[-1] / cells[0, -1]])
    loss = losses.nanquantile(TYPICAL_QUANTILE, 2).amax(0)[:, None, None]
    colour = loss[1] / loss[3].clamp(min=EPSILON)
    is_coarse = _ramp(colour, CLOUD_COLOURS) - _ramp(colour, ENLARGED_COLOURS)
    doubt = _ramp(loss[0] / power[0], CLOUD_LOSSES) * is_coarse
    least_returned = doubt * (CLOUD_FRACTION if slice_cells <= MAX_CLOUD_CELLS else 0)
    return TypicalCell(power, loss.maximum(MIN_TYPICAL_LOSS * power), least_returned)


def _pool_away_from_blanks(probes: Tensor) -> Tensor:
    """Pool the cells of probes (2, band, probe, row, column), with NaN near a blank ground.

    Its sharp edge would pass for fine noise, beside which the real noise looks like tissue.
    """
    is_blank = probes[0, -1] <= EPSILON
    is_near = F.max_pool2d(is_blank.float(), 2 * EDGE_CELLS + 1, stride=1, padding=EDGE_CELLS) > 0
    pooled = binomial_filter(probes.flatten(0, 1), 1).reshape_as(probes)
    return pooled.masked_fill(is_near, torch.nan)


def _or_from_all_cells(typical: TypicalCell, measures: Tensor) -> TypicalCell:
    """Take the typical cell from the scan itself if all probes have missed a specimen on a blank ground."""
    is_missed = typical.power.isnan().any()
    if is_missed.device.type == "cpu" and not is_missed:  # on a GPU, waiting for the answer would cost more
        return typical
    own = typical_cell([measures], slice_cells=measures[0, 0].numel())
    return TypicalCell(*(torch.where(is_missed, *pair) for pair in zip(own, typical, strict=True)))


def _measure_cells(scan: Tensor, restored: Tensor) -> Tensor:
    before, removed = cell_spectra(scan), cell_spectra(scan - restored)
    return torch.stack([band_means(before * before), band_means(before * removed)])


def _noise_level(power: Tensor, typical: TypicalCell) -> Tensor:
    """Return how much more than the typical cell each may lose, as in a noisier tile of a mosaic."""
    level = (pool_powers(power) / typical.power)[-1].clamp(min=1)
    return level * level.clamp(*NOISIER_LEVELS) / NOISIER_LEVELS[0]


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
    The model leaves such tissue as blank as resin, so resin gets no exception.
    """
    noise_fraction = (typical.loss / typical.power)[-1]
    tolerance = COARSE_TOLERANCE * noise_fraction.square()
    fractions = (1 - tolerance / excess**COARSE_EXPONENT).clamp(min=MIN_COARSE_FRACTION)
    return fractions.where(excess > 0, 0)  # what a model has sharpened stays so


def _is_tissue(richness: Tensor, left: Tensor, removed: Tensor) -> Tensor:
    """Return from 0 to 1 whether each cell is tissue, given its `richness` and the powers of its two parts.

    Resin can exceed the typical loss too, because only there does a denoiser recognise very coarse noise.
    """
    structure = pool_powers(left)[0] / (pool_powers(removed)[0] + EPSILON)
    return _ramp(structure, STRUCTURE_RANGE).maximum(_ramp(richness, RICHNESS_RANGE))


def _ramp(values: Tensor, limits: tuple[float, float]) -> Tensor:
    low, high = limits
    return ((values - low) / (high - low)).clamp(0, 1)


def _as_measured(scan: Tensor, restored: Tensor, scale: int) -> tuple[Tensor, Tensor]:
    """Bin an enlarged scan and its result to the pixels that were measured, and pad them to whole cells."""
    if scale > 1:
        scan, restored = _deblur(_bin(scan, scale), scale), _bin(restored, scale)
    rows, columns = (-side % CELL_SIZE for side in scan.shape)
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
