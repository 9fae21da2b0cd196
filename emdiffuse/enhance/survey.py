"""Measure what a decision needs to know about an input, from a sample whose size is bounded."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from emdiffuse.enhance.request import CHAIN, Request
from emdiffuse.imaging.noise import slice_noise_ratio
from emdiffuse.imaging.sampling import tissue_windows
from emdiffuse.readers.base import Source

WINDOWS, SIDE = 9, 128
"""Number and side of the windows in the tissue whose noise is measured."""


@dataclass(frozen=True)
class Survey:
    """What was measured of an input.

    * stack: whether there are several slices; the frames of a movie are no stack.
    * factor: mean distance between the slices in pixels; 1 if it is unknown.
    * uneven, missing: whether the slices have stated positions, and whether some are absent or left out.
    * noise: noise relative to the contrast in some windows; none if no step could depend on it.
    """

    stack: bool = False
    factor: float = 1.0
    uneven: bool = False
    missing: bool = False
    noise: tuple[float, ...] = ()


def survey(source: Source, factor: float, request: Request) -> Survey:
    """Measure an opened input whose slices are `factor` pixels apart."""
    if source.shape[0] < 2 or source.frames:
        return Survey(factor=factor)
    uneven, missing = not source.evenly_spaced, bool(source.missing)
    may_denoise = CHAIN in request.default_switches and (request.instrument or request.adjusts_denoising)
    noise = tuple(_noise(source)) if may_denoise and (factor > 1 or uneven or missing) else ()
    return Survey(True, factor, uneven, missing, noise)


def _noise(source: Source) -> Iterator[float]:
    usable = sorted(set(range(source.shape[0])) - set(source.missing))
    for z, y, x in tissue_windows(source.voxels, usable, SIDE, WINDOWS, source.valid):
        zs = [n for n in (z, z - 1, z + 1) if n in usable]
        stack = source.read(min(zs), max(zs) + 1, y, x)[[n - min(zs) for n in zs]]
        if (ratio := slice_noise_ratio(stack, coarse_grain=True)) is not None:
            yield ratio
