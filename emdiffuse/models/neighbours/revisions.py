"""Choose the Wiener filter that a denoiser was shipped or trained with; see `Description.revision`."""

from __future__ import annotations

from emdiffuse.models.description import Description
from emdiffuse.models.neighbours.bands import Floats
from emdiffuse.models.neighbours.wiener import WienerFilter


class FirstWienerFilter(WienerFilter):
    """The filter of revision 0, which takes interpolated neighbours for measured ones."""

    def measured_slices(self, covariance: Floats) -> list[int]:
        """Return all slices."""
        return list(range(covariance.shape[1]))


def wiener_filter_of(description: Description) -> type[WienerFilter]:
    """Return the filter that keeps the voxels of a denoiser as they have always been."""
    return FirstWienerFilter if description.revision == 0 else WienerFilter
