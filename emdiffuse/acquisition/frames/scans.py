"""A source that presents repeated scans of a stack, such as the even and odd halves of its dose, as one."""

from collections.abc import Sequence
from functools import lru_cache
from math import prod
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.acquisition.frames.averaging import FrameAverage, average_frames
from emdiffuse.acquisition.frames.combined import require_min_size
from emdiffuse.config.reading import Reading
from emdiffuse.imaging.warping import Image, gaussian_blur
from emdiffuse.readers.base import Source
from emdiffuse.readers.contents import format_shape
from emdiffuse.readers.corrected import SourceView
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.intensity import cast_to

CACHED_PIXELS = 2**26
"""Pixels of averaged slices that are kept, since a conversion reads some of them several times."""
PROBED_SLICES = 5
"""Number of slices of which one must show that the scans are of the same specimen."""
MAX_IGNORED_DRIFT = 0.3
"""Shift, in pixels, up to which scans that are not distorted are averaged as they are."""
STRUCTURE_SIGMA = 1.5
"""Blur, in pixels, of the difference between the average and the first scan."""
MAX_MISMATCH_RATIO = 0.65
"""That difference with the alignment over that without it, below which the scans count as distorted."""


class _MeanSlice(NamedTuple):
    """A slice with the data bar of the first scan. The scans of one that is only resin cannot be matched."""

    values: Image
    is_matched: bool


class AveragedScans(SourceView):
    """A stack whose slices are the aligned averages of those of several scans, computed as they are read.

    It has the geometry and the metadata of the first scan.
    """

    def __init__(self, scans: Sequence[Source], reading: Reading) -> None:
        first = scans[0]
        if reading.data_bar == "auto" and first.upright:
            first.look_for_data_bar()
        require_min_size(first)
        for scan in scans:
            if (scan.shape, scan.dtype) != (first.shape, first.dtype):
                raise DataError(
                    f"{scan.name}: has {format_shape(scan.shape)} voxels of {scan.dtype}, but {first.name} "
                    f"has {format_shape(first.shape)} of {first.dtype}; give scans of the same size and type"
                )
        self.wrap(first)
        self._scans = scans
        self._average = lru_cache(max(CACHED_PIXELS // prod(self.shape[1:]), 1))(self._average_slice)
        self.files = list(dict.fromkeys(file for scan in scans for file in scan.files))
        self.compute_fingerprint = lambda: b"".join(scan.metadata for scan in scans)
        self.block = (1, *self.shape[1:])
        self.missing = tuple(sorted({z for scan in scans for z in scan.missing}))
        self.separate = False  # no file holds a slice alone
        self.correction_history += f"{len(scans)} scans averaged "
        probes = np.linspace(0, self.shape[0], PROBED_SLICES + 2)[1:-1].astype(int).tolist()
        if not any(self._average(z).is_matched for z in dict.fromkeys(probes)):
            raise DataError(
                f"{first.name}: it and {scans[1].name} are not recognisable as separate scans of the same "
                "specimen; restore them one by one"
            )

    def _average_slice(self, z: int) -> _MeanSlice:
        planes = [np.array(scan.plane(z), np.float32) for scan in self._scans]
        images = [plane[self.valid] for plane in planes]
        plain = np.mean(images, axis=0)
        aligned = average_frames(images.__getitem__, range(len(images)), self.auto_correct, quiet=True)
        planes[0][self.valid] = aligned.image if aligned and _is_needed(aligned, plain, images[0]) else plain
        return _MeanSlice(planes[0], is_matched=aligned is not None)

    def _read(self, z0: int, z1: int, y: slice, x: slice) -> NDArray[Any]:
        return cast_to(np.stack([self._average(z).values[y, x] for z in range(z0, z1)]), self.dtype)


def _is_needed(aligned: FrameAverage, plain: Image, first: Image) -> bool:
    """Return whether scans are displaced. Resampling others would only blur their noise into the tissue."""
    mismatches = [
        np.nanmean(gaussian_blur(mean - first, STRUCTURE_SIGMA) ** 2) for mean in (aligned.image, plain)
    ]
    return bool(aligned.drift > MAX_IGNORED_DRIFT or mismatches[0] < MAX_MISMATCH_RATIO * mismatches[1])
