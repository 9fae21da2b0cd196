"""Decide for each cell of a slice how far it is denoised and trusted, and whether it is seen inverted.

A *cell* is a square of `imaging.cell_grid`, and a *thick* slice averages over several slices of the result.
"The network" is the one that fills the gaps between slices. Each cell gets four *verdicts*, from 0 to 1:

=========  ===================================================================================================
denoised   The network sees a noisy slice denoised. It never sees one denoised in part, because it would take
           that slice for clean, and keep the noise that is left.
replaced   With a denoising step, the denoised slice also enters the result, the more so the noisier the slice
           is. A clean slice is kept exactly.
trust      A model that was trained on disturbed slices removes noise, flicker and warps itself, but also a
           little of the finest texture. The trust in a thick slice says how much of that is put back.
inverted   A model that prefers dark membranes is shown bright ones inverted, and its result is inverted back.
=========  ===================================================================================================

A verdict follows from the statistics of the cells nearby, so neither a local change nor further slices affect
the rest of a stack. A plan holds the mean verdicts of each slice, and `shares` gives those of each pixel.

*Grain* is the standard deviation of all fine detail, and *noise* that of the fine detail which adjacent
slices do not share. The noise thresholds are relative to the contrast of the tissue. Clean FIB-SEM measures
0.12 to 0.2, its averaged slices 0.06 to 0.15, and real serial sections 0.25 or more.
"""

from dataclasses import replace
from math import prod, sqrt
from typing import Any, NamedTuple

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import NDArray

from emdiffuse.config import Sampler
from emdiffuse.core.boxes import Box, expand, shape_of
from emdiffuse.decision.decision import SHIPPED_DENOISER
from emdiffuse.imaging.measures import CellMeasures
from emdiffuse.imaging.polarity import BRIGHT_MEMBRANE_THRESHOLD
from emdiffuse.models.description import read_description
from emdiffuse.restoration.inputs.conditions import nearest_trusted_slices
from emdiffuse.restoration.plans.plan import PerSlice, Plan, with_matched_ranges
from emdiffuse.stores.cells import MIN_TISSUE_FRACTION, CellStatistics
from emdiffuse.stores.record import StoredCellStatistics, cell_statistics
from emdiffuse.stores.volume import Volume

REPLACE_NOISE_RANGE = (0.19, 0.33)
"""Range of noise over which the weight of a denoised slice in the result rises from 0 to 1."""
DISTRUST_NOISE_RANGE = (0.09, 0.18)
"""Range of noise over which the trust in a thick slice falls from 1 to 0."""
THIN_NOISE_THRESHOLD = REPLACE_NOISE_RANGE[0]
"""Noise above which the network sees a thin slice denoised."""
THICK_NOISE_THRESHOLD = 0.14
"""Noise above which the network sees a thick slice denoised."""
CUBIC_THIN_NOISE_RANGE = (0.13, 0.22)
"""Range of noise over which thin slices that are interpolated (`Plan.cubic`) are denoised more and more.

Interpolation passes all their noise on, so they are denoised sooner than others, and at first in part.
"""
CUBIC_THICK_NOISE_RANGE = (0.08, 0.14)
"""The same range for thick slices."""
REFERENCE_PIXEL_SIZE = 10.0
"""Pixel size in nanometers up to which the limits for denoising hold. They rise in proportion beyond it.

The finest detail of larger pixels is tissue that no other slice shares, and so passes for noise.
"""
CUBIC_REFERENCE_PIXEL_SIZE = 15.0
"""The same size for slices that are interpolated.

Noise that is missed in them reaches the result whole, whereas a false alarm denoises them only in part.
"""
MAX_NOISE_DISCOUNT = 3.0
"""Largest factor by which the limits for denoising rise. Clean cortex measures 0.5 at both 30 and 60 nm."""
WEIGHT_LEVELS = 8
"""Weights are rounded to this many steps, so that they hardly depend on which pixels were measured."""

POOLING_RADIUS = 3
"""Slices on each side whose measurements are pooled with those of a cell and the eight around it."""
READ_AHEAD_SLICES = 16
"""Number of slices that are requested together, since measuring on demand reads whole chunks."""
GRAIN_RATIO_RANGE = (1.3, 1.7)
"""Range of ratios between the grain of two cells over which they are pooled less and less."""
MAX_CONTRAST_RATIO = 2.0
"""Multiple of the usual contrast at a place along z beyond which a cell shows particles or dirt."""
SMALL_FIELD_SIDES = (192, 512)
"""Range of the side of a slice, in pixels, over which `SMALL_FIELD_FACTOR` falls to 1."""
SMALL_FIELD_FACTOR = 1.5
"""Factor by which a small slice needs more evidence for bright membranes."""

RESIN_CONTRAST = 0.15
"""Contrast against which the noise of plain resin is judged, as a fraction of the range of its slice."""

Values = NDArray[np.float64]


class CellVerdicts(NamedTuple):
    """The verdicts on cells (row, column), each from 0 to 1; the module's docstring explains them.

    Blank cells are trusted, and have NaN for the other verdicts.
    """

    denoised: Values
    replaced: Values
    trust: Values
    inverted: Values


def with_verdicts(plan: Plan, volume: Volume, slices: range, yx_box: Box | None = None) -> Plan:
    """Return a plan that holds the mean verdicts of each slice.

    * slices: the slices to judge; the others are treated like the nearest of these.
    * yx_box: a box (y, x) to judge, with the cells that affect it; by default the whole image.
    """
    description = read_description(plan.model)
    if not (plan.denoising_step or description.corrects_slices):
        return plan
    statistics = cell_statistics(volume)
    if isinstance(statistics, StoredCellStatistics):
        statistics.complete(f"measuring the slices of {volume.path.name}")
    volume = replace(with_matched_ranges(volume), record=statistics)

    # Average the verdicts over the cells of each slice.
    cells = statistics.grid.cells(yx_box or volume.valid, margin=1)
    rows = []
    for z in slices:
        if (z - slices.start) % READ_AHEAD_SLICES == 0:
            _read_around(statistics, range(z, min(z + READ_AHEAD_SLICES, slices.stop)), cells)
        rows.append([mean_verdict(verdicts) for verdicts in judge_cells(plan, volume, z, cells)])
    # `rows` is (slice, verdict). Repeat its first and last row for the slices that were not judged.
    padding_slices = (slices.start, plan.slices - slices.stop)
    means = CellVerdicts(*np.pad(rows, (padding_slices, (0, 0)), "edge").T)

    # Record the verdicts that the model and the plan use.
    fields: dict[str, object] = {"by_cell": statistics.grid.shape != (1, 1)}
    if description.prefers_dark_membranes and not volume.intensity.invert:
        fields["inverted"] = compact_per_slice(means.inverted)
    if plan.trust is not None and plan.sampler.consistent is None:
        fields["trust"] = compact_per_slice(means.trust)
    if plan.denoising_step or means.denoised.any():
        fields["denoiser"] = plan.denoiser or SHIPPED_DENOISER.name
        fields["denoised"] = compact_per_slice(means.denoised)
        fields["replaced"] = compact_per_slice(means.replaced)
    return plan.but(**fields)


def judge_cells(plan: Plan, volume: Volume, z: int, cells: Box) -> CellVerdicts:
    """Return the verdicts on some cells of a slice; a missing one gets those of the slice that it copies."""
    if z in volume.facts.missing:
        z = min(nearest_trusted_slices(volume, z), key=lambda other: abs(other - z))
    nearby = neighbour_measures(volume, z, cells)
    noise = relative_noise(nearby, float(volume.intensity.at(z).span))
    trust = 1 - plan.filling.distrust * noise_ramp(np.nan_to_num(noise), DISTRUST_NOISE_RANGE)
    # Large pixels overstate the noise; see `REFERENCE_PIXEL_SIZE`.
    reference_size = CUBIC_REFERENCE_PIXEL_SIZE if plan.cubic else REFERENCE_PIXEL_SIZE
    discounted = noise / np.clip(volume.voxel_size[2] / reference_size, 1, MAX_NOISE_DISCOUNT)
    denoised = _denoised_weight(plan, discounted)
    replaced = _replaced_weight(plan, discounted)
    return CellVerdicts(denoised, replaced, trust, _inversion_flags(plan, nearby))


def mean_verdict(verdicts: Values) -> float:
    """Return the mean of the cells that have a verdict; 0 if none has."""
    known = verdicts[~np.isnan(verdicts)]
    return float(known.mean()) if known.size else 0.0


class NeighbourMeasures(NamedTuple):
    """Some `CellMeasures` of the cells around each cell, in its own slice and in those nearby.

    Each is (row, column, neighbour); the middle neighbour is the cell itself. `tissue` is the fraction of a
    cell that shows structure, and `darkness` says how dark its membranes are.
    """

    tissue: Values
    contrast: Values
    noise: Values
    grain: Values
    darkness: Values


def neighbour_measures(volume: Volume, z: int, cells: Box) -> NeighbourMeasures:
    """Return the measures that are pooled for some cells of a slice."""
    measures, padding = _read_around(cell_statistics(volume), range(z, z + 1), cells)
    # The values are (measure, z, row, column). Each window of 3 x 3 cells in several slices is flattened.
    values = np.array([getattr(measures, name) for name in NeighbourMeasures._fields], np.float64)
    padded = np.pad(values, [(0, 0), *padding], constant_values=np.nan)
    windows = sliding_window_view(padded, (2 * POOLING_RADIUS + 1, 3, 3), axis=(1, 2, 3))
    return NeighbourMeasures(*np.ascontiguousarray(windows).reshape(len(values), *shape_of(cells), -1))


def _read_around(
    statistics: CellStatistics, zs: range, cells: Box
) -> tuple[CellMeasures, list[tuple[int, int]]]:
    """Return the measures around some cells, and the padding that is needed beyond the volume."""
    requested = (
        slice(zs.start - POOLING_RADIUS, zs.stop + POOLING_RADIUS),
        *(slice(s.start - 1, s.stop + 1) for s in cells),
    )
    box = expand(requested, margin=0, shape=statistics.shape)  # only clips the box
    padding = [
        (read.start - side.start, side.stop - read.stop) for read, side in zip(box, requested, strict=True)
    ]
    return statistics.read(range(box[0].start, box[0].stop), box[1:]), padding


@np.errstate(divide="ignore", invalid="ignore")
def relative_noise(nearby: NeighbourMeasures, span: float) -> Values:
    """Return the noise of cells relative to the contrast of the tissue; `span` is the range of their slice.

    The value of one cell varies with the tissue that it happens to show. It is therefore pooled with those
    of nearby cells with a similar grain, so that all parts of one scan are treated alike.
    """
    centre = nearby.grain.shape[-1] // 2
    ratio = nearby.grain / nearby.grain[..., centre, None]
    similarity = np.interp(np.maximum(ratio, 1 / ratio), GRAIN_RATIO_RANGE, (1, 0))
    weights = similarity * (nearby.tissue >= MIN_TISSUE_FRACTION)
    noise_power = np.nansum(weights * nearby.noise**2, -1)
    contrast = _without_outliers(np.where(weights > 0, nearby.contrast, np.nan))
    tissue_power = np.nansum(weights * contrast**2, -1)
    # Without tissue nearby, there is no contrast to compare with, so a fixed one is assumed.
    resin_noise = nearby.noise[..., centre] / (RESIN_CONTRAST * span)
    return np.where(tissue_power > 0, np.sqrt(noise_power / tissue_power), resin_noise)


def _without_outliers(contrast: Values) -> Values:
    """Replace the contrasts that far exceed the median at their place, as one would outweigh all others."""
    by_slice = contrast.reshape(*contrast.shape[:-1], 2 * POOLING_RADIUS + 1, -1)
    middle = np.isfinite(by_slice).sum(-2, keepdims=True) // 2
    usual = np.take_along_axis(np.sort(by_slice, -2), middle, -2)  # NaN is sorted last
    return np.where(by_slice > MAX_CONTRAST_RATIO * usual, usual, by_slice).reshape(contrast.shape)


def _denoised_weight(plan: Plan, noise: Values) -> Values:
    """Return the weight of the denoiser's result in what the network sees."""
    if plan.denoising.slices == "none":
        return np.zeros_like(noise)
    if plan.denoising.slices == "all":
        return np.ones_like(noise)
    if plan.cubic:
        return noise_ramp(noise, CUBIC_THICK_NOISE_RANGE if plan.grid.z.thick else CUBIC_THIN_NOISE_RANGE)
    threshold = THICK_NOISE_THRESHOLD if plan.grid.z.thick else THIN_NOISE_THRESHOLD
    return np.heaviside(noise - threshold, 0)


def _replaced_weight(plan: Plan, noise: Values) -> Values:
    """Return the weight with which the denoised slice replaces the measured one in the result."""
    step = plan.denoising
    if step.slices == "none" or not step.shown_in_result:
        return np.zeros_like(noise)
    if step.slices == "all":
        return np.ones_like(noise)
    # Even a small remainder of the noise is visible, so the kept fraction falls quadratically towards 0.
    kept = np.interp(noise, REPLACE_NOISE_RANGE, (1, 0)) ** 2
    return quantise_weight(1 - kept)


@np.errstate(invalid="ignore")
def _inversion_flags(plan: Plan, nearby: NeighbourMeasures) -> Values:
    """Return 1 where the membranes are bright, 0 where they are dark, and NaN where there are none."""
    weights = nearby.tissue * np.isfinite(nearby.darkness)
    darkness = np.nansum(weights * nearby.darkness, -1) / np.nansum(weights, -1)
    # In a small field, one organelle can outweigh the membranes.
    threshold_factor = np.interp(sqrt(prod(plan.shape[1:])), SMALL_FIELD_SIDES, (SMALL_FIELD_FACTOR, 1))
    return np.asarray(np.heaviside(threshold_factor * BRIGHT_MEMBRANE_THRESHOLD - darkness, 0))


def compact_per_slice(values: NDArray[Any]) -> PerSlice:
    """Return the values of all slices as a tuple, or as a single number if they are equal."""
    if len(set(values)) == 1:
        return float(values[0])
    return tuple(float(value) for value in values)


def noise_ramp(noise: Values, ends: tuple[float, float]) -> Values:
    """Map noise linearly from the range `ends` to weights from 0 to 1, and quantise them."""
    return quantise_weight(np.interp(noise, ends, (0, 1)))


def quantise_weight(weight: Values) -> Values:
    """Round a weight to the nearest multiple of 1 / `WEIGHT_LEVELS`."""
    return np.round(WEIGHT_LEVELS * weight) / WEIGHT_LEVELS


def initial_trust(sampler: Sampler) -> float | None:
    """Return the trust in thick slices until they are measured; None if the result must average to them."""
    if sampler.consistent:
        return None
    return 0.0 if sampler.consistent is False else 1.0
