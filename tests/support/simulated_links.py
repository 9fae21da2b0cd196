"""Links between slices that are computed from known positions, so that no image needs to be matched."""

from types import SimpleNamespace

import numpy as np

from emdiffuse.imaging.slice_matching.patches import PatchGrid, PatchMatches
from emdiffuse.registration.stacks.measuring import SliceMatch


class SimulatedLinks(list):
    """A list of `SliceMatch` that takes the place of `StackMatches`."""

    def __init__(self, links, size, binning=2, findings=(), evenly_spaced=True):
        super().__init__(links)
        self.depth = len(self)
        self.size = size
        self.binning = binning
        self.source = SimpleNamespace(findings=findings, evenly_spaced=evenly_spaced)


def stated_matches(significance=20.0, similarity=0.8, shift=(0, 0), **others):
    """Return matches that consist only of the statistics by which they are judged."""
    spread = SimpleNamespace(scatter=0.5, error=0.25)
    stated = {"is_convincing": False, "is_broad": True, "spread": spread} | others
    return SimpleNamespace(significance=significance, similarity=similarity, shift=np.array(shift), **stated)


def linked(size, origins, scatter=0.2, blank=(), correlations=0.8):
    """Return the links of slices, whose patches have a random `scatter` in pixels.

    * origins: for each slice, a function from positions (..., 2) in the tissue to those in the slice. Both
      are (y, x) from the centre.
    """
    grid = PatchGrid(size, 2)
    random = np.random.default_rng(0)
    design = np.dstack([grid.centres, np.ones(grid.centres.shape[:2])])
    correlations = np.broadcast_to(correlations, design.shape[:2]).astype(np.float16)
    links = []
    earlier = None
    for z, origin in enumerate(origins):
        if z in blank or earlier is None:
            links.append(SliceMatch(z, z - 1, is_blank=z in blank, has_tissue=z not in blank))
        else:
            targets = origin(_inverse(origins[earlier], grid.centres))
            targets = targets + random.normal(0, scatter, targets.shape)
            fitted = _affine_fit(grid.centres, targets)
            residuals = (targets - design @ fitted).astype(np.float16)
            links.append(
                SliceMatch(z, earlier, PatchMatches(grid, fitted[:2].T, fitted[2], residuals, correlations))
            )
        if z not in blank:
            earlier = z
    return SimulatedLinks(links, size)


def _affine_fit(positions, targets):
    rows = positions.reshape(-1, 2)
    return np.linalg.lstsq(np.column_stack([rows, np.ones(len(rows))]), targets.reshape(-1, 2))[0]


def _inverse(function, targets):
    """Invert a function that is nearly affine, by Newton's method."""
    inverse = np.linalg.inv(_affine_fit(targets, function(targets))[:2])
    positions = targets
    for _ in range(4):
        positions = positions + (targets - function(positions)) @ inverse
    return positions
