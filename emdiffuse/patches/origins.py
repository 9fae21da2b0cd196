"""The origin of patches, and the interface of patch sources.

Conventions
-----------
* An *origin* records where a patch was cut; its first voxel is (z, y, x), in voxels of its dataset.
* A cut consists of condition (C, H, W) and target (D, H, W), float32 in [-1, 1], and the positions (D,) of
  the target's slices in their gap (`core.batch`); absent slices come last, as NaN.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import Model
from emdiffuse.core.boxes import Box, expand, relative_to
from emdiffuse.imaging.fill import RUN, fill
from emdiffuse.readers.tissue import masked
from emdiffuse.stores.facts import PairsFacts, VolumeFacts
from emdiffuse.stores.intensity import Scaling, network_input, to_published_range, to_unit
from emdiffuse.stores.provenance import Link
from emdiffuse.stores.tissue import masked_link
from emdiffuse.stores.volume import Volume, open_volume

TRAINING, VALIDATION = 0, 1
"""The values of a patch's `split`."""
BLANK = 0.02
"""Minimum standard deviation of a patch (range [-1, 1]); blank patches are discarded."""
PADDED = 0.01
"""Largest fraction of any slice of a patch that may be padding; specks of clipped tissue look the same."""
FEW_COUNTS = 0.05
"""Fraction of scattered zeros from which runs of zeros occur by chance."""
MAX_POSITIONS = 200_000
"""Number of candidate positions that are drawn from a larger grid: a terabyte has a billion, most of which
would never be seen."""


class Cut(NamedTuple):
    """Condition, target and positions of a patch; see the module."""

    condition: NDArray[np.float32]
    target: NDArray[np.float32]
    positions: NDArray[np.float32] = np.array([0.5], np.float32)  # that of an image


class Origin(NamedTuple):
    """Number of the dataset, axis taken as depth (or number of the field), first voxel, factor, split.

    For gaps also the slice thickness, in thousandths of the slice spacing, and whether the gap represents the
    first of a volume, with no slice before it.
    """

    dataset: int
    axis: int
    z: int
    y: int
    x: int
    factor: int
    split: int
    permille: int = 0
    end: int = 0


ORIGIN_COLUMNS = Origin._fields


class PatchSource(ABC):
    """A dataset from which patches are cut, with a part held out for validation if `validated`.

    `made` is its provenance, with that of its tissue mask, and `pixel` the size of a pixel of the target, in
    nanometers. If `validation_only` is set, all of it is held out.
    """

    facts: VolumeFacts | PairsFacts
    made: Link
    pixel: float
    validation_only = False

    def __init__(self, path: Path, model: Model, validated: bool = True) -> None:
        self.path = path
        self.model = model
        self.validated = validated
        self.size = model.patches.size

    @abstractmethod
    def origins(self, number: int) -> Iterator[Origin]:
        """Yield the positions of all patches of both splits; `number` is that of the dataset."""

    @abstractmethod
    def usable(self, origin: Origin) -> bool:
        """Return whether a patch is neither blank nor invalid, and lies within any tissue mask."""

    @abstractmethod
    def cut(self, origin: Origin) -> Cut:
        """Return condition, target and positions."""

    def _in_range_of_model(
        self, unit: NDArray[np.float32], scaling: Scaling, dtype: np.dtype[Any]
    ) -> NDArray[np.float32]:
        """Convert images (z, y, x) that were scaled by their measured range, if the model sees another."""
        if not self.model.patches.published_range:
            return unit
        gain, offset = to_published_range(scaling, dtype)
        return np.asarray(unit * gain + offset)


class VolumeSource(PatchSource):
    """A source whose dataset is a volume or a stack of images."""

    facts: VolumeFacts

    def __init__(self, path: Path, model: Model, validated: bool = True, tissue_mask: Any = None) -> None:
        super().__init__(path, model, validated)
        self.volume = volume = masked(open_volume(path), tissue_mask)
        self.facts = volume.facts
        self.shape = volume.array.shape
        self.pixel = volume.voxel_size[2]
        self.made = masked_link(volume.made, volume.tissue_link)

    def _read(self, box: Box) -> NDArray[np.float32]:
        scaling = self.volume.intensity.at(range(box[0].start, box[0].stop))
        values = self.volume.array[box]
        return self._in_range_of_model(network_input(values, scaling), scaling, values.dtype)


def padding(volume: Volume, box: Box) -> NDArray[np.bool_]:
    """Return what was not imaged in a box (z, y, x): NaN, and fill that is 0 or outside the range."""
    shape = volume.array.shape
    around = (*expand(box[:1], 0, shape[:1]), *expand(box[1:], RUN, shape[1:]))
    values = volume.array[around]
    with np.errstate(over="ignore", invalid="ignore"):
        unit = to_unit(values, volume.intensity.at(range(around[0].start, around[0].stop)))
    filled = np.stack([fill(plane) for plane in values])
    zeros = values == 0
    black = zeros & (np.mean(zeros & ~filled) < FEW_COUNTS)
    return np.asarray(np.isnan(unit) | (filled & (black | (np.abs(unit) > 1))))[relative_to(box, around)]


def is_imaged(volume: Volume, box: Box) -> bool:
    """Return whether a box (z, y, x) lies within any tissue mask, and outside the padding."""
    return volume.is_tissue(box) and bool(padding(volume, box).mean((1, 2)).max() <= PADDED)


def tissue_range(volume: Volume, axis: int) -> tuple[int, int]:
    """Return begin and end of the image along an axis, without a data bar and within any tissue mask."""
    end = (volume.array.shape[0], *(side.stop for side in volume.valid))[axis]
    if volume.tissue_mask is None:
        return 0, end
    positions = np.flatnonzero(volume.tissue_mask.profile(axis))
    return min(int(positions[0]), end), min(int(positions[-1]) + 1, end)


def validation_length(volume: Volume, axis: int, fraction: float) -> float:
    """Return the fraction of the `tissue_range` whose far end holds a fraction of the tissue."""
    if volume.tissue_mask is None:
        return fraction
    amounts = volume.tissue_mask.profile(axis)[slice(*tissue_range(volume, axis))].cumsum()
    return float(np.mean(amounts > (1 - fraction) * amounts[-1])) if len(amounts) else fraction


def training_length(length: int, fraction: float, minimum: int, gap: int) -> tuple[int, int]:
    """Return the end of the training part and, `gap` later, the start of the validation part.

    Validation takes `fraction` of the length, and at least `minimum`.
    """
    held_out = max(round(length * fraction), minimum)
    return length - held_out - gap, length - held_out
