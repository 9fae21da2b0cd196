"""Inspect a raw dataset before it is converted, in the same way as `enhance` inspects its input."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from emdiffuse.acquisition.conversion.provenance import Conversion
from emdiffuse.acquisition.conversion.sizes import agreed_voxel_size
from emdiffuse.acquisition.frames.sources import open_dataset
from emdiffuse.acquisition.intensities.counts import avoid_rounding
from emdiffuse.config import Dataset
from emdiffuse.config.slice_positions import mean_spacing
from emdiffuse.decision.survey import survey
from emdiffuse.readers.base import Source
from emdiffuse.runtime.progress import silenced
from emdiffuse.stores.placement import known_size
from emdiffuse.stores.survey import Survey


class DatasetInspection(NamedTuple):
    """The `survey` of a volume, if one was asked for, and whether the data are stored as `float32`."""

    survey: Survey | None
    float32: bool


def inspect_dataset(
    dataset: Dataset, with_survey: bool, open_source: Callable[[], Source] | None = None
) -> DatasetInspection:
    """Return what the conversion and the decision need to know about a dataset that has a `source`."""
    with_survey = with_survey and not dataset.images
    if not (with_survey or dataset.float32 == "auto"):
        return DatasetInspection(None, bool(dataset.float32))

    with silenced():  # the conversion opens the source too, and reports on it
        source = open_source() if open_source else open_dataset(dataset)
    float32 = avoid_rounding(source) if dataset.float32 == "auto" else bool(dataset.float32)
    if not with_survey:
        return DatasetInspection(None, float32)
    spacing, pixel = _spacing_and_pixel_size(source, dataset)
    return DatasetInspection(survey(source, spacing / pixel, pixel_size=known_size(pixel)), float32)


def _spacing_and_pixel_size(source: Source, dataset: Dataset) -> tuple[float, float]:
    """Return the mean distance between the slices, and the pixel size, in nanometers."""
    conversion = Conversion.of(dataset)
    spacing, *pixel = agreed_voxel_size(
        source, conversion.voxel_size, conversion.override, square=not dataset.square_pixels
    )
    positions = dataset.slice_positions(source.shape[0], source.name)
    if positions:
        spacing = mean_spacing(positions)
    return spacing, min(pixel)
