"""Tell the consecutive slices of a volume from images of unrelated fields."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import central_box
from emdiffuse.imaging.sampling import central_windows
from emdiffuse.readers import open_source
from emdiffuse.readers.base import Source
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.files.manifest import is_marked
from emdiffuse.runtime.wording import natural_key

COMPARED = 5
"""Number of pairs of consecutive slices that are compared."""
WINDOW = 512
"""Side of their window in the tissue, in pixels."""
SMALLEST = 64
"""Side of the smallest images in which common structure is reliably found."""
RELATED = 1.5
"""Similarity above which two images show the same field; that of unrelated ones is 1.0 to 1.3."""


def are_unrelated(stack: Source) -> bool:
    """Return whether most of some pairs of consecutive slices have no structure in common."""
    stack.look_for_data_bar()
    windows = central_windows(stack.voxels, range(stack.shape[0] - 1), WINDOW, COMPARED, stack.valid)
    similarities = [similarity(*stack.read(z, z + 2, y, x)) for z, y, x in windows]
    return bool(windows) and float(np.median(similarities)) < RELATED


def are_separate_images(files: Sequence[Path]) -> bool:
    """Return whether files of any sizes hold one image each, and most differ entirely from the next."""
    ordered = sorted(files, key=lambda file: natural_key(file.name))
    if len(ordered) < 2 or is_marked(ordered[0].parent):  # emdiffuse marks the stacks that it writes
        return False
    return show_one_field(ordered) is False


def show_one_field(ordered: Sequence[Path]) -> bool | None:
    """Return whether most files resemble the next; None unless they are single images that can tell."""
    similarities = []
    for number in np.unique(np.linspace(0, len(ordered) - 2, COMPARED).astype(int)):
        try:
            sources = [open_source(file) for file in ordered[number : number + 2]]
            side = min(WINDOW, *(length for source in sources for length in source.shape[1:]))
            if side < SMALLEST or any(source.shape[0] > 1 for source in sources):
                return None
            images = [source.plane(0, *central_box(source.shape[1:], side)) for source in sources]
        except DataError:  # which is reported when the files are used
            return None
        similarities.append(similarity(*images))
    return float(np.median(similarities)) >= RELATED


def similarity(first: NDArray[Any], second: NDArray[Any]) -> float:
    """Return the highest correlation of two images at any shift, relative to that expected by chance.

    The spectrum is whitened, so that shading and data bars count little, and limited to low frequencies, so
    that noise does not hide the structure. Blank images count as similar.
    """
    taper = np.outer(*map(np.hanning, first.shape))
    spectra = [np.fft.rfft2((image - image.mean()) * taper) for image in (first, second)]
    cross = spectra[0] * spectra[1].conj()
    frequency = np.hypot(np.fft.fftfreq(len(first))[:, None], np.fft.rfftfreq(first.shape[1]))
    surface = np.fft.irfft2(cross / (np.abs(cross) + 1e-12) * (frequency < 0.2), first.shape)
    chance = surface.std() * np.sqrt(2 * np.log(surface.size))
    return float(surface.max() / chance) if chance > 0 else np.inf
