"""The rules before `corrections.trust`. Models of revisions 0 and 1 keep them, and so keep their voxels.

Revision 0 judges a whole volume by one figure from its centre. Revision 1 judges slices, but samples those
of a long stack, and either keeps a thin slice or replaces it in full. So does revision 0 if denoising is a
step of its own.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from math import ceil

import numpy as np

from emdiffuse.config import Sampler
from emdiffuse.core.boxes import central_box
from emdiffuse.imaging.noise import row_difference_noise_ratio, slice_noise_ratio
from emdiffuse.models.description import Description, read_description
from emdiffuse.restoration.corrections.trust import (
    VolumeAt,
    initial_trust,
    per_slice,
    ramp,
    read_with_neighbours,
)
from emdiffuse.restoration.planning.plan import Plan
from emdiffuse.restoration.planning.probes import Window, spread_windows
from emdiffuse.runtime.threads import Memo
from emdiffuse.stores.volume import Volume

# Revision 1; the constants mean the same as in `corrections.trust`.
DISTRUST = (0.08, 0.18)
DENOISE_THICK, DENOISE_THIN = 0.13, 0.17
DENOISE_CUBIC = (0.1, 0.28)
WINDOWS, SIDE = 3, 128
REPLACE = 0.3
"""Noise from which a denoising step replaces a measured slice, even in a volume that counts as clean."""
SEARCHED, MEASURED = 8, 256
"""Largest numbers of slices in which the tissue is looked for, and whose noise is measured."""

# Revision 0
NOISIER = 1.4
VOLUME_SLICES, VOLUME_SIDE = 5, 256
VOLUME_DISTRUST = (0.09, 0.16)
VOLUME_DENOISE_THICK, VOLUME_DENOISE_THIN = (0.14, 0.34), (0.24, 0.36)


class SampledTrust:
    """The forerunner of `SliceTrust`."""

    def __init__(self, plan: Plan, volume_at: VolumeAt) -> None:
        self.plan = plan
        self.volume_at = volume_at
        self.description = read_description(plan.model)
        self._windows: Memo[list[Window]] = Memo(SEARCHED)
        self._noise: Memo[float] = Memo(MEASURED)

    def plan_for(self, slices: range) -> Plan:
        """Return the plan with the verdicts on some slices; the others are treated like the nearest."""
        plan = self.plan
        sampler = self.plan.sampler
        by_model = self.description.corrects_slices and self.description.revision > 0
        if not (plan.denoising_step or by_model):
            return plan
        noise = np.pad([self.noise(z) for z in slices], (slices.start, plan.slices - slices.stop), "edge")

        replaced = np.zeros(plan.slices, np.bool_)
        if plan.denoising_step:
            replaced = (noise > REPLACE) | bool(sampler.denoise_first)
        if sampler.denoise_first is False:
            denoised = np.zeros(plan.slices)
        elif plan.cubic:
            denoised = np.maximum(replaced, [ramp(each, DENOISE_CUBIC) for each in noise])
        else:
            threshold = DENOISE_THICK if plan.grid.z.thick else DENOISE_THIN
            denoised = np.where(replaced | (noise > threshold), 1.0, 0.0)

        verdicts: dict[str, object] = {}
        if plan.trust is not None and sampler.consistent is None:
            trust = np.minimum([1 - ramp(each, DISTRUST) for each in noise], 1 - replaced * denoised)
            verdicts["trust"] = per_slice(1 - sampler.strength * (1 - trust))
        if plan.denoising_step or denoised.any():
            verdicts["denoiser"] = plan.denoiser or self.description.denoiser
            verdicts["denoised"] = per_slice(denoised)
            verdicts["replaced"] = per_slice(replaced)
        return plan.but(**verdicts)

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
        stacks = (read_with_neighbours(self.volume_at(z), z, window) for window in windows)
        ratios = (slice_noise_ratio(stack, coarse_grain=self.plan.denoising_step) for stack in stacks)
        return [ratio for ratio in ratios if ratio is not None]


def central_trust(volume: Volume, sampler: Sampler) -> float | None:
    """Return the trust of revision 0 in all thick slices; None if the result must average to them."""
    if sampler.consistent is not None:
        return initial_trust(volume, sampler)
    return 1 - ramp(_central_noise(volume), VOLUME_DISTRUST)


def central_denoising(volume: Volume, description: Description, sampler: Sampler, thick: bool) -> float:
    """Return the share of the denoised slices in what a network of revision 0 sees of a volume."""
    if description.corrects_slices and sampler.denoise_first is not False:
        ends = VOLUME_DENOISE_THICK if thick else VOLUME_DENOISE_THIN
        return ramp(_central_noise(volume), ends)
    if description.noise is None or not sampler.denoise_first:
        return 0.0
    return float(_central_noise(volume) > NOISIER * description.noise)


def _central_noise(volume: Volume) -> float:
    """Return the noise of the finest grain at the centre of a few slices."""
    centre = central_box([side.stop for side in volume.valid], VOLUME_SIDE)
    slices = np.unique(np.linspace(0, volume.array.shape[0] - 1, VOLUME_SLICES, dtype=int)).tolist()
    return row_difference_noise_ratio(Window(z, *centre).read(volume) for z in slices)
