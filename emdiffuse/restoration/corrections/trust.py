"""Decide for each slice how far it is denoised and trusted, and whether the network sees it inverted.

=========  ===================================================================================================
denoised   The network sees a noisy slice denoised. It never sees one denoised in part, because it would take
           that slice for clean, and keep the noise that is left.
replaced   With a denoising step, the denoised slice also enters the result, the more so the noisier the slice
           is. A clean slice is kept exactly.
trust      A model that was trained on disturbed slices removes noise, flicker and warps itself, but also a
           little of the finest texture. The trust in a thick slice says how much of that is put back.
inverted   A model that prefers dark membranes is shown bright ones inverted, and its result is inverted back.
=========  ===================================================================================================

A verdict depends only on slices nearby, so neither a local change nor further slices affect the rest of a
stack.

Noise is relative to the contrast of the tissue. Clean FIB-SEM measures 0.12 to 0.2, its averaged slices 0.06
to 0.15, and real serial sections 0.25 or more.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from math import ceil, prod, sqrt
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import Sampler
from emdiffuse.imaging.noise import row_difference_noise_ratio, slice_noise_ratio, tissue_pixels
from emdiffuse.imaging.polarity import BRIGHT, membrane_darkness
from emdiffuse.models.description import Description, read_description
from emdiffuse.restoration.planning.plan import PerSlice, Plan
from emdiffuse.restoration.planning.probes import Window, spread_windows
from emdiffuse.runtime.threads import Memo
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
"""Slices on each side whose measurements are pooled with those of a slice."""
OTHER_SCAN = (1.3, 1.7)
"""Range of ratios between the grain of two slices over which they are pooled less and less."""
SMALL_FIELD = (100, 128)
CAUTION = 2.5
"""Sides of a slice, in pixels, over which the evidence needed for bright membranes falls by this factor."""

WINDOWS, SIDE = 3, 128
"""Number and side of the windows in which a slice is measured."""
SEARCHED_PIXELS = 2**18
FARTHEST_SEARCH = 64
"""Pixels per slice in which the tissue is looked for, and the most slices that share one search."""
REMEMBERED = 1024
"""Number of slices whose measurements are kept."""

NOISIER = 1.4
"""Noise, relative to that of a model's training data, from which denoising gains 0.1 dB or more."""
VOLUME_SLICES, VOLUME_SIDE = 5, 256
"""Number and side of the windows from which a volume gets one figure."""

VolumeAt = Callable[[int], Volume]
"""Returns the input, of which the given slice and its neighbours are then read."""


class Measurement(NamedTuple):
    """What is measured of a slice; all is 0 if it is blank.

    * noise, contrast: the standard deviations of its noise and of its tissue, in intensities.
    * grain: its noise together with the fine detail that it shares with its neighbours.
    * darkness: its `membrane_darkness`.
    """

    noise: float = 0.0
    contrast: float = 0.0
    grain: float = 0.0
    darkness: float = 0.0


class SliceTrust:
    """Judges the slices of a plan. Each is measured only when needed, with the same result in any order."""

    def __init__(self, plan: Plan, volume_at: VolumeAt) -> None:
        self.plan = plan
        self.volume_at = volume_at
        self.description = read_description(plan.model)
        self._windows: Memo[list[Window]] = Memo(REMEMBERED)
        self._measurements: Memo[Measurement] = Memo(REMEMBERED)

    def plan_for(self, slices: range) -> Plan:
        """Return the plan with the verdicts on some slices; the others are treated like the nearest."""
        plan = self.plan
        if not (plan.denoising_step or self.description.corrects_slices):
            return plan
        noise, inverted = [], []
        for z in slices:
            noise.append(self.noise(z))
            inverted.append(self._is_inverted(z))

        def for_all(values: Iterable[float]) -> PerSlice:
            return per_slice(np.pad(list(values), (slices.start, plan.slices - slices.stop), "edge"))

        verdicts: dict[str, object] = {"inverted": for_all(inverted)}
        if plan.trust is not None and plan.sampler.consistent is None:
            verdicts["trust"] = for_all(map(self._trust, noise))
            verdicts["weakened_by_trust"] = 0 < plan.sampler.strength < 1
        denoised = [self._denoised(each) for each in noise]
        if plan.denoising_step or any(denoised):
            verdicts["denoiser"] = plan.denoiser or self.description.denoiser
            verdicts["denoised"] = for_all(denoised)
            verdicts["replaced"] = for_all(map(self._replaced, noise))
        return plan.but(**verdicts)

    def noise(self, z: int) -> float:
        """Return the noise of a slice relative to the contrast of its tissue; 0 if it is blank.

        The figure of one slice varies with the tissue that it happens to show. It is therefore pooled with
        those of nearby slices with a similar grain, so that the slices of one scan are treated alike.
        """
        own = self._measurement(z)
        if not own.noise:
            return 0.0
        noise_power = 0.0
        tissue_power = 0.0
        for other in self._nearby(z):
            weight = likeness(own, other)
            noise_power += weight * other.noise**2
            tissue_power += weight * other.contrast**2
        return sqrt(noise_power / tissue_power)

    def _denoised(self, noise: float) -> float:
        """Return the share of the denoiser's result in what the network sees of a slice."""
        plan = self.plan
        if plan.denoising.slices == "none":
            return 0.0
        if plan.denoising.slices == "all":
            return 1.0
        if plan.cubic:
            return ramp(noise, DENOISE_CUBIC_THICK if plan.grid.z.thick else DENOISE_CUBIC_THIN)
        threshold = NOISY_THICK if plan.grid.z.thick else NOISY_THIN
        return float(noise > threshold)

    def _replaced(self, noise: float) -> float:
        """Return the share with which that enters the result, in place of the measured slice."""
        step = self.plan.denoising
        if step.slices == "none" or not step.shown_in_result:
            return 0.0
        if step.slices == "all":
            return 1.0
        # The last bit of noise that is kept shows most, so the share levels off towards 1.
        kept = np.interp(noise, REPLACE, (1, 0)) ** 2
        return rounded(1 - kept)

    def _trust(self, noise: float) -> float:
        return 1 - self.plan.sampler.strength * ramp(noise, DISTRUST)

    def _is_inverted(self, z: int) -> bool:
        set_by_user = self.volume_at(z).intensity.invert
        if set_by_user or not self.description.prefers_dark_membranes:
            return False
        # In a small field, one organelle can outweigh the membranes.
        caution = np.interp(sqrt(prod(self.plan.shape[1:])), SMALL_FIELD, (CAUTION, 1))
        return bool(np.mean([each.darkness for each in self._nearby(z)]) < caution * BRIGHT)

    def _nearby(self, z: int) -> list[Measurement]:
        """Return the measurements of a slice and those around it, without the copies in missing ones."""
        slices = range(max(z - REACH, 0), min(z + REACH + 1, self.plan.slices))
        measured = [n for n in slices if n == z or n not in self.volume_at(n).facts.missing]
        return [self._measurement(n) for n in measured]

    def _measurement(self, z: int) -> Measurement:
        return self._measurements.get(z, partial(self._measure, z))

    def _measure(self, z: int) -> Measurement:
        """Return the medians of the windows of a slice."""
        searched = self._searched_for(z)
        measurements = self._measure_in(z, self._tissue_of(searched))
        if not measurements and searched != z:  # the specimen has moved
            measurements = self._measure_in(z, self._tissue_of(z))
        if not measurements:
            return Measurement()
        return Measurement(*np.median(measurements, 0).tolist())

    def _searched_for(self, z: int) -> int:
        """Return the slice whose windows slice z uses; large slices share a search, which may read all."""
        pixels = prod(self.plan.shape[1:])
        sharing = min(ceil(pixels / SEARCHED_PIXELS), FARTHEST_SEARCH)
        return z // sharing * sharing

    def _tissue_of(self, z: int) -> list[Window]:
        return self._windows.get(z, lambda: spread_windows(self.volume_at(z), [z], SIDE, WINDOWS))

    def _measure_in(self, z: int, windows: Sequence[Window]) -> list[Measurement]:
        """Measure a slice at the positions of some windows, unless it is blank there."""
        measurements = []
        for window in windows:
            stack = read_with_neighbours(self.volume_at(z), z, window)
            tissue = tissue_pixels(stack[0])
            noise = slice_noise_ratio(stack)
            grain = slice_noise_ratio(stack[:1])
            if noise is None or grain is None:
                continue
            contrast = float(np.std(stack[0][tissue], dtype=np.float64))
            darkness = membrane_darkness(stack[0], tissue)
            measurements.append(Measurement(noise * contrast, contrast, grain * contrast, darkness))
        return measurements


def likeness(first: Measurement, second: Measurement) -> float:
    """Return 1 if two slices have a similar grain, falling to 0 if one is clearly noisier, or blank."""
    finer, coarser = sorted([first.grain, second.grain])
    if not finer:
        return 0.0
    return float(np.interp(coarser / finer, OTHER_SCAN, (1, 0)))


def read_with_neighbours(volume: Volume, z: int, window: Window) -> NDArray[Any]:
    """Return slice z at the position of a window, followed by the adjacent slices that were measured."""
    zs = range(max(z - 1, 0), min(z + 2, volume.array.shape[0]))
    neighbours = [n for n in zs if n != z and n not in volume.facts.missing]  # the missing are copies
    stack = volume.array[slice(zs.start, zs.stop), window.y, window.x]
    return stack[[n - zs.start for n in (z, *neighbours)]]


def per_slice(values: NDArray[Any]) -> PerSlice:
    """Return the shares of all slices, or just one if they are equal."""
    if len(set(values)) == 1:
        return float(values[0])
    return tuple(map(float, values))


def ramp(noise: float, ends: tuple[float, float]) -> float:
    """Return where some noise lies in a range, from 0 to 1."""
    return rounded(np.interp(noise, ends, (0, 1)))


def rounded(share: float) -> float:
    """Round a share to the nearest of the `STEPS`."""
    return round(STEPS * share) / STEPS


def initial_trust(sampler: Sampler) -> float | None:
    """Return the trust in thick slices until they are measured; None if the result must average to them."""
    if sampler.consistent:
        return None
    return 0.0 if sampler.consistent is False else 1.0


def is_too_noisy_for(description: Description, volume: Volume) -> bool:
    """Return whether a model that was trained only on clean slices needs the whole volume denoised."""
    if description.corrects_slices or description.noise is None:
        return False
    windows = spread_windows(volume, range(volume.array.shape[0]), VOLUME_SIDE, VOLUME_SLICES)
    noise = row_difference_noise_ratio(window.read(volume) for window in windows)
    return noise > NOISIER * description.noise
