"""Measure what a decision needs to know about an input, from a sample whose size is bounded."""

from __future__ import annotations

from collections.abc import Iterator

from emdiffuse.imaging.noise import slice_noise_ratio
from emdiffuse.imaging.sampling import tissue_windows
from emdiffuse.readers.base import Source
from emdiffuse.stores.survey import Survey

WINDOWS, SIDE = 9, 128
"""Number and side of the windows in the tissue whose noise is measured."""


def survey(source: Source, factor: float, with_noise: bool = True, pixel_size: float | None = None) -> Survey:
    """Measure an opened input whose slices are `factor` pixels apart; only its noise needs pixels."""
    if source.shape[0] < 2 or source.frames:
        return Survey(factor=factor, pixel_size=pixel_size)
    uneven = not source.evenly_spaced
    missing = bool(source.missing)
    may_have_gaps = factor > 1 or uneven or missing
    noise = tuple(_noise(source)) if with_noise and may_have_gaps else ()
    return Survey(True, factor, uneven, missing, noise, pixel_size)


def _noise(source: Source) -> Iterator[float]:
    usable = sorted(set(range(source.shape[0])) - set(source.missing))
    for z, y, x in tissue_windows(source.voxels, usable, SIDE, WINDOWS, source.valid):
        zs = [n for n in (z, z - 1, z + 1) if n in usable]
        stack = source.read(min(zs), max(zs) + 1, y, x)[[n - min(zs) for n in zs]]
        ratio = slice_noise_ratio(stack, coarse_grain=True)
        if ratio is not None:
            yield ratio
