"""Hold out test data from training, and derive test inputs for which the held-out data are the ground truth.

Test inputs are made in two ways. An isotropic volume is *thinned*: only every `factor`-th slice is kept, and
a model must fill each *gap* between two kept slices. Clean images are *degraded* by noise or binning. Shapes
are (z, y, x), and `thickness` is that of a slice as a fraction of the slice spacing.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import takewhile
from math import ceil
from typing import Any

from emdiffuse.acquisition.pairs.words import find_test_names
from emdiffuse.config.reading import Crop
from emdiffuse.config.sources import without_wildcards
from emdiffuse.patches.gaps import gap_length
from emdiffuse.project.creation.survey import RawData
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.paths import make_absolute
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.wording import abbreviated_list

HELD_OUT_FRACTION = 1 / 8
"""Fraction of the specimens, fields or slices that are held out."""
MAX_HELD_OUT = 5
"""Largest number of specimens, fields or images that are held out."""
TEST_GAP_RANGE = (3, 16)
"""Smallest and largest number of gaps in the held-out end of an isotropic volume."""
MIN_TEST_ROWS = 32
"""Smallest height of the held-out end of an anisotropic volume: that of a small patch."""
MAX_DEGRADED_SLICES = 200
"""Number of slices of a stack that are made into pairs; neighbouring ones would add little."""
DEGRADATIONS: dict[str, dict[str, Any]] = {
    "emdiffuse-n": {"noise": {"electrons": [20, 400], "gaussian": [0.02, 0.1], "correlation": [0, 0.5]}},
    "emdiffuse-r": {"bin": 2, "noise": {"electrons": [100, 800], "gaussian": [0, 0.03]}},
}
"""How clean images become the fast or coarse scans of a task."""
TrainTestSplit = tuple[tuple[RawData, ...], tuple[RawData, ...]]
"""The data to train on, and those to test on."""


@dataclass(frozen=True)
class DerivedDataset:
    """A dataset that is made from another one, with its `keys` in the configuration."""

    name: str
    keys: dict[str, Any]
    comment: str


def held_out_names(data: RawData) -> list[str]:
    """Return the names that select the pairs to hold out; none unless others remain for training."""
    if data.reserved_for_testing:
        return list(data.reserved_for_testing)
    if len(data.groups) < 2:
        return []
    return [name for group in data.groups[-_held_out_count(len(data.groups)) :] for name in group]


def split_by_name(datasets: Sequence[RawData]) -> TrainTestSplit:
    """Return the volumes or images to train on, and those whose names keep them for testing.

    The name of a stack counts as that of a folder does; see `find_test_names`.
    """
    paths = [make_absolute(without_wildcards(data.typed_path)) for data in datasets]

    # Drop the leading folders that all paths share. A final slash makes a stack count as a folder.
    levels = zip(*(path.parts for path in paths), strict=False)
    shared = len(list(takewhile(lambda level: len(set(level)) == 1, levels)))
    names = [
        "/".join(path.parts[shared:]) + ("/" if data.shape[0] > 1 else "")
        for data, path in zip(datasets, paths, strict=True)
    ]
    marks = find_test_names(names)
    tests = tuple(data for data, name in zip(datasets, names, strict=True) if name in marks)
    if tests:
        logger.info(
            "%s: not trained on, as the name asks", abbreviated_list([data.typed_path for data in tests], 3)
        )
    return tuple(data for data, name in zip(datasets, names, strict=True) if name not in marks), tests


def _held_out_count(total: int) -> int:
    return min(ceil(total * HELD_OUT_FRACTION), MAX_HELD_OUT)


def min_training_slices(factor: int, thickness: float = 0) -> int:
    """Return the depth of an isotropic volume that holds a gap for training and one for validation."""
    return 2 * gap_length(factor, thickness) + factor


def require_depth(volume: RawData, factor: int, thickness: float) -> int:
    """Return the minimum number of slices (`min_training_slices`), and refuse a volume that has fewer."""
    depth = volume.shape[0]
    needed = min_training_slices(factor, thickness)
    if depth < needed:
        raise ConfigError(
            f"{volume.typed_path}: {depth} slices are too few to learn gaps with a factor of {factor}; give "
            f"a volume of at least {needed}"
        )
    return needed


def split_volumes(volumes: Sequence[RawData], factor: int, thickness: float) -> TrainTestSplit:
    """Return isotropic volumes to train on, and one to test on.

    Of several volumes, the last is held out. Of a single one, the last slices are held out, or the last
    quarter of its rows if too few slices would remain.
    """
    *others, last = volumes
    if others:
        return tuple(others), (last,)
    depth, height, _ = last.shape
    needed = require_depth(last, factor, thickness)
    min_gaps, max_gaps = TEST_GAP_RANGE
    test_gaps = min(max(round(depth * HELD_OUT_FRACTION / factor), min_gaps), max_gaps)
    length = factor * test_gaps + 1  # a kept slice at both ends
    if depth - length >= needed:
        return _split(last, axis=0, length=length)
    return _split(last, axis=1, length=height // 4)


def split_images(stacks: Sequence[RawData]) -> TrainTestSplit:
    """Return clean images to train on, and some to test on; of a single image, these are its last rows."""
    *others, last = stacks
    count, height, _ = last.shape
    if count > 1:
        training, test = _split(last, axis=0, length=_held_out_count(count))
        return (*others, *training), test
    return (tuple(others), (last,)) if others else _split(last, axis=1, length=height // 4)


def validation_strip(volume: RawData) -> RawData:
    """Return some slices of the last rows of an anisotropic volume, which are only used for validation."""
    depth, height, _ = volume.shape
    rows = max(int(height * HELD_OUT_FRACTION), MIN_TEST_ROWS)
    _, (strip,) = _split(volume, axis=1, length=min(rows, height - 1))
    _, max_gaps = TEST_GAP_RANGE
    return _crop(strip, axis=0, start=0, stop=min(depth, max_gaps + 1))


def _split(data: RawData, axis: int, length: int) -> TrainTestSplit:
    """Split data along an axis into a training part and a test part of the given `length`."""
    border = data.shape[axis] - length
    test = replace(_crop(data, axis, border, data.shape[axis]), name=f"{data.name}_held_out")
    return (_crop(data, axis, start=0, stop=border),), (test,)


def _crop(data: RawData, axis: int, start: int, stop: int) -> RawData:
    """Crop data along an axis; `start` and `stop` are relative to any crop that the user has set."""
    crop = data.opening.reading.crop or Crop()
    key = "zyx"[axis]
    offset, _ = getattr(crop, key) or (0, 0)
    crop = crop.but(**{key: (offset + start, offset + stop)})
    shape = list(data.shape)
    shape[axis] = stop - start
    depth, height, width = shape
    opening = replace(data.opening, reading=data.opening.reading.but(crop=crop))
    return replace(data, shape=(depth, height, width), opening=opening)


def thinned_dataset(volume: RawData, factor: int, thickness: float) -> DerivedDataset:
    """Return the anisotropic version of an isotropic volume."""
    keys = {"dataset": volume.name, "factor": factor, **({"thickness": thickness} if thickness else {})}
    return DerivedDataset(
        f"{volume.name}_thin", {"keep_every": keys}, "the omitted slices are the ground truth"
    )


def degraded_pairs(clean: RawData, task: str, entry: str) -> DerivedDataset:
    """Return training pairs made by degrading clean images, whose dataset has the name `entry`."""
    every = ceil(clean.shape[0] / MAX_DEGRADED_SLICES)
    keys = {"dataset": entry, **DEGRADATIONS[task], **({"every": every} if every > 1 else {})}
    return DerivedDataset(
        f"{clean.name}_pairs", {"degrade": keys}, "simulated scans; make them resemble yours"
    )


def degraded_test(clean: RawData, task: str, entry: str) -> DerivedDataset:
    """Return test inputs made by degrading held-out clean images, whose dataset has the name `entry`."""
    keys = {"degrade": {"dataset": entry, **DEGRADATIONS[task], "seed": 1}, "images": True}
    return DerivedDataset(f"{clean.name}_degraded", keys, "held out from training, to evaluate the model")
