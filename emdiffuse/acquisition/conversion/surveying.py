"""Inspect a raw dataset before it is converted, in the same way as `enhance` inspects its input.

The *survey* holds the measurements of the data from which the way to restore them is decided.
"""

from collections.abc import Callable
from typing import NamedTuple

from emdiffuse.acquisition.conversion.provenance import ConversionSettings
from emdiffuse.acquisition.conversion.sizes import agreed_voxel_size
from emdiffuse.acquisition.frames.sources import open_dataset
from emdiffuse.acquisition.intensities.counts import use_float32_for_low_counts
from emdiffuse.config import Dataset
from emdiffuse.config.slice_positions import mean_spacing
from emdiffuse.config.voxel_sizes import complete_voxel_size
from emdiffuse.decision.survey import survey_source
from emdiffuse.readers.base import Source
from emdiffuse.runtime.progress import silence_logging
from emdiffuse.stores.placement import known_pixel_size
from emdiffuse.stores.survey import InputSurvey


class DatasetInspection(NamedTuple):
    """The `survey_source`, if one was asked for, and whether the data are stored as `float32`."""

    survey: InputSurvey | None
    float32: bool


def inspect_dataset(
    dataset: Dataset, with_survey: bool, open_source: Callable[[], Source] | None = None
) -> DatasetInspection:
    """Return what the conversion and the decision need to know about a dataset that has a `source`."""
    may_be_counts = dataset.float32 == "auto" and not dataset.frames  # the mean of frames has its own rule
    if not (with_survey or may_be_counts):
        return DatasetInspection(None, dataset.float32 is True)

    with silence_logging():  # the conversion opens the source too, and reports on it
        source = open_source() if open_source else open_dataset(dataset)
    float32 = use_float32_for_low_counts(source) if may_be_counts else dataset.float32 is True
    if not with_survey:
        return DatasetInspection(None, float32)
    spacing, pixel = _spacing_and_pixel_size(source, dataset)
    given = ConversionSettings.of(dataset).voxel_size
    has_spacing = None not in complete_voxel_size(given, source.stated_size)
    survey = survey_source(source, spacing / pixel, known_pixel_size(pixel), has_spacing)
    return DatasetInspection(survey, float32)


def _spacing_and_pixel_size(source: Source, dataset: Dataset) -> tuple[float, float]:
    """Return the mean distance between the slices, and the pixel size, in nanometers."""
    conversion = ConversionSettings.of(dataset)
    spacing, *pixel = agreed_voxel_size(
        source,
        conversion.voxel_size,
        conversion.override,
        bool(dataset.images),
        square=not dataset.square_pixels,
    )
    positions = dataset.slice_positions(source.shape[0], source.name)
    if positions:
        spacing = mean_spacing(positions)
    return spacing, min(pixel)
