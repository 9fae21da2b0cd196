"""Decide for each cell of a slice how far it is denoised and trusted, and whether it is seen inverted.

=========  ===================================================================================================
denoised   The network sees a noisy slice denoised. It never sees one denoised in part, because it would take
           that slice for clean, and keep the noise that is left.
replaced   With a denoising step, the denoised slice also enters the result, the more so the noisier the slice
           is. A clean slice is kept exactly.
trust      A model that was trained on disturbed slices removes noise, flicker and warps itself, but also a
           little of the finest texture. The trust in a thick slice says how much of that is put back.
inverted   A model that prefers dark membranes is shown bright ones inverted, and its result is inverted back.
=========  ===================================================================================================

A verdict follows from the record of the cells nearby, so neither a local change nor further slices affect the
rest of a stack. A plan holds the mean verdicts of each slice, and `shares` gives those of each pixel.

Noise is relative to the contrast of the tissue. Clean FIB-SEM measures 0.12 to 0.2, its averaged slices 0.06
to 0.15, and real serial sections 0.25 or more.
"""

from __future__ import annotations

from dataclasses import replace
from math import prod, sqrt
from typing import Any, NamedTuple

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import NDArray

from emdiffuse.config import Sampler
from emdiffuse.core.boxes import Box, expand, shape_of
from emdiffuse.imaging.measures import Measures
from emdiffuse.imaging.polarity import BRIGHT
from emdiffuse.models.description import read_description
from emdiffuse.restoration.planning.plan import PerSlice, Plan
from emdiffuse.restoration.running.conditions import trusted_around
from emdiffuse.stores.cells import LEAST_TISSUE, Record
from emdiffuse.stores.record import StoredRecord, record_of
from emdiffuse.stores.volume import Volume

REPLACE = (0.19, 0.33)
"""Range of noise over which the share of a denoised slice in the result rises from 0 to 1."""
DISTRUST = (0.09, 0.18)
"""Range of noise over which the trust in a thick slice falls from 1 to 0."""
NOISY_THIN = REPLACE[0]
NOISY_THICK = 0.14
"""Noise from which the network sees a thin slice, and a thick one, denoised."""
DENOISE_CUBIC_THIN, DENOISE_CUBIC_THICK = (0.13, 0.22), (0.08, 0.14)
"""Ranges of noise over which slices that are interpolated (`Plan.cubic`) are denoised more and more.

Interpolation passes all their noise on, so they are denoised sooner than others, and at first in part.
"""
STEPS = 8
"""Shares are rounded to so many steps, so that they hardly depend on which pixels were measured."""

REACH = 3
"""Slices on each side whose measurements are pooled with those of a cell and the eight around it."""
READ_AHEAD = 16
"""Slices that are requested together, since a record that is measured on demand reads whole chunks."""
OTHER_SCAN = (1.3, 1.7)
"""Range of ratios between the grain of two cells over which they are pooled less and less."""
SMALL_FIELD = (192, 512)
CAUTION = 1.5
"""Sides of a slice, in pixels, over which the evidence needed for bright membranes falls by this factor."""

RESIN_CONTRAST = 0.15
"""Contrast against which the noise of plain resin is judged, as a fraction of the range of its slice."""

Values = NDArray[np.float64]


class Verdicts(NamedTuple):
    """The verdicts on some cells (row, column). Blank ones are trusted, and have NaN for the others."""

    denoised: Values
    replaced: Values
    trust: Values
    inverted: Values


def with_verdicts(plan: Plan, volume: Volume, slices: range, sides: Box | None = None) -> Plan:
    """Return a plan with the verdicts on some slices, as far as they reach the pixels `sides`.

    The other slices are treated like the nearest.
    """
    description = read_description(plan.model)
    if not (plan.denoising_step or description.corrects_slices):
        return plan
    record = record_of(volume)
    if isinstance(record, StoredRecord):
        record.complete(f"measuring the slices of {volume.path.name}")
    volume = replace(plan.scaled(volume), record=record)
    cells = record.grid.cells(sides or volume.valid, 1)
    rows = []
    for z in slices:
        if (z - slices.start) % READ_AHEAD == 0:
            _read_around(record, range(z, min(z + READ_AHEAD, slices.stop)), cells)
        rows.append([mean_verdict(each) for each in judge(plan, volume, z, cells)])
    others = (slices.start, plan.slices - slices.stop)
    means = Verdicts(*np.pad(rows, (others, (0, 0)), "edge").T)

    fields: dict[str, object] = {"by_cell": record.grid.shape != (1, 1)}
    if description.prefers_dark_membranes and not volume.intensity.invert:
        fields["inverted"] = per_slice(means.inverted)
    if plan.trust is not None and plan.sampler.consistent is None:
        fields["trust"] = per_slice(means.trust)
        fields["weakened_by_trust"] = 0 < plan.sampler.strength < 1
    if plan.denoising_step or means.denoised.any():
        fields["denoiser"] = plan.denoiser or description.denoiser
        fields["denoised"] = per_slice(means.denoised)
        fields["replaced"] = per_slice(means.replaced)
    return plan.but(**fields)


def judge(plan: Plan, volume: Volume, z: int, cells: Box) -> Verdicts:
    """Return the verdicts on some cells of a slice; a missing one gets those of the slice that it copies."""
    if z in volume.facts.missing:
        z = min(trusted_around(volume, z), key=lambda other: abs(other - z))
    nearby = surroundings(volume, z, cells)
    noise = relative_noise(nearby, float(volume.intensity.at(z).span))
    trust = 1 - plan.sampler.strength * ramp(np.nan_to_num(noise), DISTRUST)
    return Verdicts(_denoised(plan, noise), _replaced(plan, noise), trust, _inverted(plan, nearby))


def mean_verdict(verdicts: Values) -> float:
    """Return the mean of the cells that have a verdict; 0 if none has."""
    known = verdicts[~np.isnan(verdicts)]
    return float(known.mean()) if known.size else 0.0


class Surroundings(NamedTuple):
    """Measures (row, column, neighbour) of the cells around each cell, which is the middle one itself."""

    tissue: Values
    contrast: Values
    noise: Values
    grain: Values
    darkness: Values


def surroundings(volume: Volume, z: int, cells: Box) -> Surroundings:
    """Return the measures that are pooled for some cells of a slice."""
    measures, beyond = _read_around(record_of(volume), range(z, z + 1), cells)
    values = np.array([getattr(measures, name) for name in Surroundings._fields], np.float64)
    padded = np.pad(values, [(0, 0), *beyond], constant_values=np.nan)
    windows = sliding_window_view(padded, (2 * REACH + 1, 3, 3), (1, 2, 3))
    return Surroundings(*np.ascontiguousarray(windows).reshape(len(values), *shape_of(cells), -1))


def _read_around(record: Record, zs: range, cells: Box) -> tuple[Measures, list[tuple[int, int]]]:
    """Return the measures around some cells, and how many lie beyond each side of the volume."""
    wanted = (slice(zs.start - REACH, zs.stop + REACH), *(slice(s.start - 1, s.stop + 1) for s in cells))
    box = expand(wanted, 0, record.shape)
    beyond = [
        (read.start - side.start, side.stop - read.stop) for read, side in zip(box, wanted, strict=True)
    ]
    return record.read(range(box[0].start, box[0].stop), box[1:]), beyond


@np.errstate(divide="ignore", invalid="ignore")
def relative_noise(nearby: Surroundings, span: float) -> Values:
    """Return the noise of cells relative to the contrast of the tissue; `span` is the range of their slice.

    The figure of one cell varies with the tissue that it happens to show. It is therefore pooled with those
    of nearby cells with a similar grain, so that all parts of one scan are treated alike.
    """
    own = nearby.grain.shape[-1] // 2
    ratio = nearby.grain / nearby.grain[..., own, None]
    weights = np.interp(np.maximum(ratio, 1 / ratio), OTHER_SCAN, (1, 0)) * (nearby.tissue >= LEAST_TISSUE)
    noise_power = np.nansum(weights * nearby.noise**2, -1)
    tissue_power = np.nansum(weights * nearby.contrast**2, -1)
    of_resin = nearby.noise[..., own] / (RESIN_CONTRAST * span)
    return np.where(tissue_power > 0, np.sqrt(noise_power / tissue_power), of_resin)


def _denoised(plan: Plan, noise: Values) -> Values:
    """Return the share of the denoiser's result in what the network sees."""
    if plan.denoising.slices == "none":
        return np.zeros_like(noise)
    if plan.denoising.slices == "all":
        return np.ones_like(noise)
    if plan.cubic:
        return ramp(noise, DENOISE_CUBIC_THICK if plan.grid.z.thick else DENOISE_CUBIC_THIN)
    threshold = NOISY_THICK if plan.grid.z.thick else NOISY_THIN
    return np.heaviside(noise - threshold, 0)


def _replaced(plan: Plan, noise: Values) -> Values:
    """Return the share with which that enters the result, in place of the measured slice."""
    step = plan.denoising
    if step.slices == "none" or not step.shown_in_result:
        return np.zeros_like(noise)
    if step.slices == "all":
        return np.ones_like(noise)
    # The last bit of noise that is kept shows most, so the share levels off towards 1.
    kept = np.interp(noise, REPLACE, (1, 0)) ** 2
    return rounded(1 - kept)


@np.errstate(invalid="ignore")
def _inverted(plan: Plan, nearby: Surroundings) -> Values:
    """Return 1 where the membranes are bright, and NaN where there are none."""
    weights = nearby.tissue * np.isfinite(nearby.darkness)
    darkness = np.nansum(weights * nearby.darkness, -1) / np.nansum(weights, -1)
    # In a small field, one organelle can outweigh the membranes.
    caution = np.interp(sqrt(prod(plan.shape[1:])), SMALL_FIELD, (CAUTION, 1))
    return np.asarray(np.heaviside(caution * BRIGHT - darkness, 0))


def per_slice(values: NDArray[Any]) -> PerSlice:
    """Return the shares of all slices, or just one if they are equal."""
    if len(set(values)) == 1:
        return float(values[0])
    return tuple(map(float, values))


def ramp(noise: Values, ends: tuple[float, float]) -> Values:
    """Return where some noise lies in a range, from 0 to 1."""
    return rounded(np.interp(noise, ends, (0, 1)))


def rounded(share: Values) -> Values:
    """Round a share to the nearest of the `STEPS`."""
    return np.round(STEPS * share) / STEPS


def initial_trust(sampler: Sampler) -> float | None:
    """Return the trust in thick slices until they are measured; None if the result must average to them."""
    if sampler.consistent:
        return None
    return 0.0 if sampler.consistent is False else 1.0
