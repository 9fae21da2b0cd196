"""The grid of slices of a stored volume, and the grid of tiles of a tiling.

*Real* slices are those of the input. The *factor* is their mean spacing in pixels. If they are unevenly
spaced, the *offsets* give the distance of each from the first, also in pixels.
"""

from collections.abc import Sequence
from fractions import Fraction

import numpy as np

from emdiffuse.config import MAX_FILLED_FACTOR, Tiling, anisotropy_factor
from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.core.tiles import TileAxis
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.stores.intensity import Intensity
from emdiffuse.stores.placement import GridStep
from emdiffuse.stores.volume import Volume

MIN_MEAN_SPACING = 0.5
"""Smallest mean distance between stated slice positions, in pixels."""
SPACING_LIMITS = (0.01, 10 * MAX_FILLED_FACTOR)
"""Distances between stated slice positions, in pixels, outside which they are taken for a mistake."""


def slice_grid(volume: Volume) -> SliceGrid:
    """Return the slice grid of a volume."""
    missing = volume.facts.missing
    thickness = Fraction(volume.facts.thickness).limit_denominator(1000)
    if volume.facts.positions:
        factor, offsets = _stated_spacing(volume)
    else:
        factor = anisotropy_factor(volume.voxel_size, str(volume.path), isotropic=True)
        offsets = ()
    return SliceGrid(volume.array.shape[0], factor, missing, thickness, offsets)


def _stated_spacing(volume: Volume) -> tuple[Fraction, tuple[float, ...]]:
    """Return the `factor` and `offsets` of a volume with slice positions; no offsets if they are even."""
    positions = np.array(volume.facts.positions)
    pixel = volume.voxel_size[1]
    offsets = np.abs(positions - positions[0]) / pixel
    gaps = np.diff(offsets)
    if not MIN_MEAN_SPACING <= round(gaps.mean(), 6) <= MAX_FILLED_FACTOR:
        raise ConfigError(
            f"{volume.path}: the positions are {gaps.mean() * pixel:g} nm apart on average, but must be "
            f"{MIN_MEAN_SPACING} to {MAX_FILLED_FACTOR} pixels of {pixel:g} nm apart; give them in nanometers"
        )
    for z, gap in enumerate(gaps):
        if not SPACING_LIMITS[0] <= gap <= SPACING_LIMITS[1]:
            slices = volume.facts.with_file_names(f"slices {z} and {z + 1}")
            raise ConfigError(
                f"{volume.path}: {slices} are {gap * pixel:g} nm apart, with pixels of "
                f"{pixel:g} nm; correct their positions"
            )
    factor = Fraction(gaps.mean()).limit_denominator(1000)
    is_even = np.allclose(gaps, gaps[0])
    return factor, () if is_even else tuple(offsets.tolist())


def restoration_step(grid: SliceGrid | ImageStack, image_shape: Sequence[int], scale: int) -> GridStep:
    """Return the mapping between the voxel grids of output and input.

    The input's slices have `image_shape` (y, x), and are enlarged by `scale`.
    """
    step = GridStep.resampling(
        (grid.length, *(side * scale for side in image_shape)), (1, 1 / scale, 1 / scale)
    )
    if isinstance(grid, ImageStack):
        return step
    return GridStep(
        shape=step.shape,
        start=(-grid.centre(0) / grid.factor, *step.start[1:]),
        scale=(1 / grid.factor, *step.scale[1:]),
        knots=_knots(grid) if grid.offsets else (),
    )


def _knots(grid: SliceGrid) -> list[float]:
    """Return the positions in the output of the real slices, of the borders between them, and of the ends."""
    centres, radii = np.array([(grid.centre(z), grid.slab_depth(z) / 2) for z in range(grid.slices)], float).T
    begins = centres - radii
    ends = centres + radii
    borders = np.r_[begins[0], (ends[:-1] + begins[1:]) / 2]
    # Interleave them: border, centre, border, centre, ..., end.
    return [*np.column_stack([borders, centres]).ravel().tolist(), float(ends[-1])]


def output_intensity(measured: Intensity, grid: SliceGrid | ImageStack) -> Intensity:
    """Return the intensity scaling of the output slices, from that of the real ones."""
    if isinstance(grid, ImageStack):
        return measured
    measured = measured.without_matched()  # which describe the real slices
    if grid.offsets:
        centres = tuple(float(grid.centre(real)) for real in range(grid.slices))
        return measured.centred_at(centres)
    return measured.stretched(float(grid.factor), float(grid.centre(0)))


def tile_axes(tiling: Tiling, shape: Sequence[int]) -> tuple[TileAxis, TileAxis]:
    """Return the tiles of an image (y, x)."""
    sizes = (tiling.tile, tiling.width or tiling.tile)
    y, x = (TileAxis(n, size, tiling.halo, tiling.blend) for n, size in zip(shape, sizes, strict=True))
    return y, x
