"""Choose the Wiener filter that a denoiser was shipped or trained with; see `Description.revision`."""

from __future__ import annotations

from emdiffuse.models.description import Description
from emdiffuse.models.neighbours.bands import Floats
from emdiffuse.models.neighbours.wiener import WienerFilter


class SecondWienerFilter(WienerFilter):
    """The filter that takes resampled noise for coarse noise."""

    def as_recorded(self, power: Floats) -> Floats:
        """Return the spectrum as it is."""
        return power


class FirstWienerFilter(SecondWienerFilter):
    """The filter of revision 0, which also takes interpolated neighbours for measured ones."""

    def measured_slices(self, covariance: Floats) -> list[int]:
        """Return all slices."""
        return list(range(covariance.shape[1]))


def wiener_filter_of(description: Description) -> type[WienerFilter]:
    """Return the filter that keeps the voxels of a denoiser as they have always been."""
    if description.revision == 0:
        return FirstWienerFilter
    return WienerFilter if description.handles_resampled_noise else SecondWienerFilter
