"""Collect what a decision needs to know about an input, without reading a pixel."""

from emdiffuse.readers.base import Source
from emdiffuse.stores.survey import InputSurvey


def survey_source(
    source: Source, factor: float, pixel_size: float | None = None, has_spacing: bool = False
) -> InputSurvey:
    """Return the survey of an opened input.

    * factor: the anisotropy factor, slice spacing over pixel size.
    * pixel_size: in nanometers, if known.
    * has_spacing: whether the slice spacing is known in nanometers too.
    """
    if source.shape[0] < 2 or source.frames:
        return InputSurvey(factor=factor, pixel_size=pixel_size)
    return InputSurvey(
        stack=True,
        factor=factor,
        uneven=not source.evenly_spaced,
        missing=bool(source.missing),
        pixel_size=pixel_size,
        has_spacing=has_spacing,
    )
