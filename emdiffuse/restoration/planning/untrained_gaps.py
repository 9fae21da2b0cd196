"""Describe gaps that are wider or narrower than those that a model was trained for."""

from collections.abc import Sequence

from emdiffuse.config.slice_numbers import describe_slices
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.runtime.wording import format_distance


def describe_untrained_gaps(
    grid: SliceGrid, gaps: Sequence[int], factors: Sequence[float], pixel_size: float | None
) -> str:
    """Return a warning that says how wide some gaps are, and why.

    * gaps: the numbers of the gaps that the model was not trained for.
    * factors: the anisotropy factors that it was trained for.
    * pixel_size: in nanometers, if it is known.
    """
    widths = _describe_range([float(grid.width(gap)) for gap in gaps], pixel_size)
    left_out = [
        z for gap in gaps for z in range(grid.bounding_slices[gap] + 1, grid.bounding_slices[gap + 1])
    ]
    message = f"one gap is {widths} wide" if len(gaps) == 1 else f"{len(gaps)} gaps are {widths} wide"
    all_lack_slices = all(grid.bounding_slices[gap + 1] - grid.bounding_slices[gap] > 1 for gap in gaps)
    if all_lack_slices:
        message = f"without {describe_slices(left_out)}, {message}"
    elif len(gaps) == grid.gaps:
        message = f"the slices are {widths} apart"

    trained = _describe_range(factors, pixel_size)
    if pixel_size:
        trained += " at this pixel size"
    return f"{message}, but the model was trained for {trained}, so it may gain less"


def _describe_range(pixels: Sequence[float], pixel_size: float | None) -> str:
    """Return the range of some distances, such as "20 to 120 nm"."""
    shortest = format_distance(min(pixels), pixel_size)
    longest = format_distance(max(pixels), pixel_size)
    if shortest == longest:
        return longest
    return f"{shortest.split()[0]} to {longest}"
