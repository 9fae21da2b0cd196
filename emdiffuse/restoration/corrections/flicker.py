"""Remove the bands that slices of different brightness leave in a side view.

*Flicker* is the jump in brightness and contrast from one slice to the next. A network sees only four slices
and a small field, in which it cannot tell a brighter section from brighter tissue. The flicker of a whole
slice is therefore removed with two intensity ranges (low, high); see `intensities.matched_ranges`:

* The *matched* range gives the same tissue the same value in neighbouring slices. It scales the slice to [-1,
  1] for the network.
* The *steady* range is the matched one without the flicker. It maps the result back to intensities.

A volume without matched ranges is scaled by its ordinary ones. `local_flicker` then corrects the parts of a
wide slice.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import MINIMUM_FACTOR
from emdiffuse.core.boxes import Box
from emdiffuse.restoration.corrections.local_flicker import local_flicker
from emdiffuse.restoration.plans.plan import Plan, with_matched_ranges
from emdiffuse.stores.intensity import Intensity, to_network_units
from emdiffuse.stores.volume import Volume


def result_intensity(plan: Plan, volume: Volume) -> Intensity:
    """Return the intensity ranges, at the input slices, that map the result back to intensities."""
    intensity = with_matched_ranges(volume).intensity
    if _removes_flicker(plan, intensity):
        intensity = intensity.with_ranges(_steady_ranges(plan, intensity))
    return intensity.as_linear()  # a cubic between the ranges would exaggerate their flicker


def read_without_flicker(plan: Plan, volume: Volume, z: int, yx_box: Box) -> NDArray[Any]:
    """Read a box (y, x) of slice z, with the brightness and contrast that the result has there."""
    values: NDArray[Any] = volume.array[(slice(z, z + 1), *yx_box)][0]

    # Remove the flicker of single cells.
    fraction = removed_flicker_fraction(plan)
    if fraction and (cell_flicker := local_flicker(plan, volume, z, yx_box)):
        scaling = volume.intensity.at(z)
        correction = cell_flicker.correction(
            to_network_units(values, scaling), *(np.r_[side] for side in yx_box)
        )
        # The correction is in network units, in which the slice's range has a width of 2.
        values = values + correction * (fraction * scaling.sign * scaling.span / 2)

    # Remove the flicker of the whole slice.
    if not _removes_flicker(plan, volume.intensity):
        return values
    low, high = volume.intensity.ranges[:, z]
    steady_low, steady_high = _steady_ranges(plan, volume.intensity, slice(z, z + 1))[:, 0]
    if (low, high) == (steady_low, steady_high):
        return values
    gain = (steady_high - steady_low) / (high - low)
    return np.asarray((values.astype(np.float64) - low) * gain + steady_low)


def _removes_flicker(plan: Plan, intensity: Intensity) -> bool:
    return intensity.steady is not None and removed_flicker_fraction(plan) > 0


def removed_flicker_fraction(plan: Plan) -> float:
    """Return the fraction of the flicker that is removed; none if slices must be reproduced as measured.

    A volume whose voxels are already cubes (anisotropy factor 1) keeps its flicker. Where interpolation is
    blended with the network, the fraction therefore rises from 0 at that factor to its full value at
    `MINIMUM_FACTOR`.
    """
    if plan.trust is not None:
        return plan.filling.removed_flicker
    if plan.blended and plan.grid.z.thick and not plan.sampler.consistent:
        ramp = float(np.interp(float(plan.factor), (1, MINIMUM_FACTOR), (0, 1)))
        return plan.filling.removed_flicker * ramp
    return 0.0


def _steady_ranges(plan: Plan, intensity: Intensity, slices: slice = slice(None)) -> NDArray[np.float64]:
    """Return the ranges (2, N) after the `removed_flicker_fraction` of the flicker has been removed."""
    assert intensity.steady is not None
    matched = intensity.ranges[:, slices]
    steady = np.array([side[slices] for side in intensity.steady])
    return np.asarray(matched + removed_flicker_fraction(plan) * (steady - matched))
