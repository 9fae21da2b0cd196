"""Say which slices of a result were measured."""

from collections.abc import Sequence
from itertools import pairwise

from emdiffuse.core.slice_grid import ImageStack
from emdiffuse.evaluation.procedure import RestorationProcedure
from emdiffuse.runtime.wording import join_with_and

MAX_LISTED = 24
"""Most numbers of slices that are spelt out."""


def describe_measured_slices(procedure: RestorationProcedure) -> str:
    """Return sentences on where the measured slices lie in a result."""
    grid = procedure.grid
    if isinstance(grid, ImageStack):
        return "Every slice was measured. The result shows each one as restored, under the same number."
    centres = [grid.centre(z) for z in range(grid.slices) if z not in grid.missing]
    numbers = _format_numbers([min(round(centre), grid.length - 1) for centre in centres])
    if grid.thick:
        return (
            f"All {grid.length} slices of the result are computed. The {len(centres)} measured slices are "
            f"each as thick as {float(grid.window):.3g} of them, and are centred on slices {numbers} "
            "(counted from 0)."
        )
    relation = "at" if all(centre.denominator == 1 for centre in centres) else "nearest to"
    denoised = ", where the result shows them denoised" if procedure.facts.denoising else ""
    return (
        f"The {len(centres)} measured slices lie {relation} slices {numbers} of the {grid.length} in the "
        f"result (counted from 0){denoised}. All other slices are computed."
    )


def _format_numbers(numbers: Sequence[int]) -> str:
    words = [str(number) for number in numbers]
    if len(words) <= MAX_LISTED:
        return join_with_and(words)
    is_regular = len({later - earlier for earlier, later in pairwise(numbers)}) == 1
    return (
        f"{', '.join(words[:4])}, {'and so on' if is_regular else 'and as the table lists'} up to {words[-1]}"
    )
