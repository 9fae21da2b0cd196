"""Decide from the noise of a volume's slices how far they are trusted, and whether they are denoised.

A model that was trained on disturbed slices (`Description.corrects_slices`) removes noise, flicker and warps
itself, but also a little of the finest texture. The *trust* in a thick slice says how much of what it removed
is put back. The denoiser removes noise better still, so the network sees noisy slices denoised. Other models
reproduce the slices, and see all of them denoised if they are noisier than a threshold.

`SliceTrust` judges each slice. Models of revision 0 (`Description.revision`) judge the whole volume by one
figure from its centre instead: `volume_trust` and `denoising`.

Noise is relative to the contrast. Clean FIB-SEM measures 0.1 to 0.25, its averaged slices 0.07 to 0.15, and
real serial sections 0.15 or more.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from math import ceil
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import Sampler
from emdiffuse.core.boxes import central_box
from emdiffuse.imaging.noise import row_difference_noise_ratio, slice_noise_ratio
from emdiffuse.models.description import Description, read_description
from emdiffuse.restoration.planning.plan import PerSlice, Plan
from emdiffuse.restoration.planning.probes import Window, spread_windows
from emdiffuse.runtime.threads import Memo
from emdiffuse.stores.volume import Volume

DISTRUST = (0.08, 0.18)
"""Range of noise over which the trust in a thick slice falls from 1 to 0."""
DENOISE_THICK, DENOISE_THIN = 0.13, 0.17
"""Noise from which a slice is denoised.

It is never denoised in part: the network would take it for clean, and keep the noise that is left.
"""
REPLACE = 0.3
"""Noise from which a denoising step replaces a measured slice, even in a volume that counts as clean."""
DENOISE_CUBIC = (0.1, 0.28)
"""Range of noise over which slices that are only interpolated (`Plan.cubic`) are denoised more and more."""
STEPS = 8
"""Shares are rounded to so many steps, so that they hardly depend on which pixels were measured."""
SEARCHED, MEASURED = 8, 256
"""Largest numbers of slices in which the tissue is looked for, and whose noise is measured."""
WINDOWS, SIDE = 3, 128
"""Number and side of the windows in which a slice is measured."""

NOISY = 1.4
"""Noise, relative to that of the model's training data, from which denoising gains 0.1 dB or more."""
VOLUME_SLICES, VOLUME_SIDE = 5, 256
"""Number and side of the windows from which a volume gets one figure."""
VOLUME_DISTRUST, VOLUME_DENOISE_THICK, VOLUME_DENOISE_THIN = (0.09, 0.16), (0.14, 0.34), (0.24, 0.36)
"""Ranges of that figure over which the trust falls, and the share of the denoised slices rises."""


def judges_slices(description: Description) -> bool:
    """Return whether `SliceTrust` decides for a model."""
    return description.corrects_slices and description.revision > 0


class SliceTrust:
    """Measures the noise of slices in their tissue, each slice once and only when it is needed.

    `volume_at(z)` returns the input, of which slice z and its neighbours are read. The result for a slice
    does not depend on which others are measured, so a lazy volume gets the same as a stored one.
    """

    def __init__(self, plan: Plan, volume_at: Callable[[int], Volume]) -> None:
        self.plan, self.volume_at, self.description = plan, volume_at, read_description(plan.model)
        self._windows: Memo[list[Window]] = Memo(SEARCHED)
        self._noise: Memo[float] = Memo(MEASURED)

    def plan_for(self, slices: range) -> Plan:
        """Return the plan with the verdicts on some slices; the others are treated like the nearest."""
        plan, sampler, is_step = self.plan, self.plan.sampler, self.plan.denoising_step
        if not (is_step or judges_slices(self.description)):
            return plan
        noise = np.pad([self.noise(z) for z in slices], (slices.start, plan.slices - slices.stop), "edge")
        noisy = noise > (DENOISE_THICK if plan.grid.z.thick else DENOISE_THIN)
        replaced = is_step & ((noise > REPLACE) | bool(sampler.denoise_first))
        denoised = np.maximum(replaced, [_ramp(n, DENOISE_CUBIC) for n in noise] if plan.cubic else noisy)
        denoised = denoised * float(sampler.denoise_first is not False)
        verdicts: dict[str, object] = {}
        if plan.trust is not None and sampler.consistent is None:
            trust = np.minimum([1 - _ramp(each, DISTRUST) for each in noise], 1 - replaced * denoised)
            verdicts["trust"] = _per_slice(1 - sampler.strength * (1 - trust))
        if is_step or denoised.any():
            verdicts["denoiser"] = plan.denoiser or self.description.denoiser
            verdicts |= {"denoised": _per_slice(denoised), "replaced": _per_slice(replaced)}
        return plan.model_copy(update=verdicts)

    def noise(self, z: int) -> float:
        """Return the noise of a slice, or in a long stack that of one nearby; 0 if it is blank."""
        measured = self._representative(z, MEASURED)
        return self._noise.get(measured, partial(self._measure, measured))

    def _representative(self, z: int, parts: int) -> int:
        """Return the middle slice of the part that z lies in, if the stack is divided into so many."""
        depth = ceil(self.plan.slices / parts)
        return min(z // depth * depth + depth // 2, self.plan.slices - 1)

    def _measure(self, z: int) -> float:
        searched = self._representative(z, SEARCHED)
        windows = self._windows.get(searched, partial(self._find_tissue, searched))
        ratios = self._ratios(z, windows) or self._ratios(z, self._find_tissue(z))  # the specimen may move
        return float(np.median(ratios)) if ratios else 0.0

    def _find_tissue(self, z: int) -> list[Window]:
        return spread_windows(self.volume_at(z), [z], SIDE, WINDOWS)

    def _ratios(self, z: int, windows: Sequence[Window]) -> list[float]:
        """Return the noise of a slice at the positions of some windows, unless it is blank there."""
        volume, zs = self.volume_at(z), range(max(z - 1, 0), min(z + 2, self.plan.slices))
        neighbours = [n for n in zs if n != z and n not in volume.facts.missing]  # the missing are copies
        order = [n - zs.start for n in (z, *neighbours)]
        stacks = (volume.array[slice(zs.start, zs.stop), each.y, each.x][order] for each in windows)
        ratios = (slice_noise_ratio(stack, self.plan.denoising_step) for stack in stacks)
        return [ratio for ratio in ratios if ratio is not None]


def _per_slice(values: NDArray[Any]) -> PerSlice:
    return float(values[0]) if len(set(values)) == 1 else tuple(map(float, values))


def _ramp(noise: float, ends: tuple[float, float]) -> float:
    """Return where some noise lies in a range, from 0 to 1."""
    return round(float(np.interp(noise, ends, (0, STEPS)))) / STEPS


def volume_trust(volume: Volume, description: Description, sampler: Sampler, thick: bool) -> float | None:
    """Return the trust in all slices, 0 to 1, or None unless the model is left to correct them."""
    if not (thick and description.corrects_slices) or sampler.consistent:
        return None
    if sampler.consistent is False:
        return 0.0
    if judges_slices(description):
        return 1.0  # until they are measured
    return 1 - _ramp(_volume_noise(volume, description), VOLUME_DISTRUST)


def denoising(volume: Volume, description: Description, sampler: Sampler, thick: bool) -> float:
    """Return the share of the denoised slices in what the network sees of a whole volume, 0 to 1."""
    if description.corrects_slices and sampler.denoise_first is not False:
        ends = VOLUME_DENOISE_THICK if thick else VOLUME_DENOISE_THIN
        return _ramp(_volume_noise(volume, description), ends)
    if description.noise is None or not sampler.denoise_first:
        return 0.0
    return float(_volume_noise(volume, description) > NOISY * description.noise)


def _volume_noise(volume: Volume, description: Description) -> float:
    """Return the noise of the finest grain in a few windows, which lie in the tissue from revision 1 on."""
    count = volume.array.shape[0]
    if description.revision:
        windows = spread_windows(volume, range(count), VOLUME_SIDE, VOLUME_SLICES)
    else:
        centre = central_box([side.stop for side in volume.valid], VOLUME_SIDE)
        slices = np.unique(np.linspace(0, count - 1, VOLUME_SLICES, dtype=int)).tolist()
        windows = [Window(z, *centre) for z in slices]
    return row_difference_noise_ratio(window.read(volume) for window in windows)
