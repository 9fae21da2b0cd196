"""Hold what a stack states about its geometry against its instrument and its images.

A doubt only leads to a warning: the stated voxel size is never changed. Only a stack that is read sideways is
refused. Sizes are (z, y, x) in nanometers.
"""

from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

from emdiffuse.acquisition.conversion.provenance import ConversionSettings
from emdiffuse.acquisition.conversion.sideways import require_sections_along_z
from emdiffuse.acquisition.conversion.sizes import agreed_voxel_size, reslicing_remedy
from emdiffuse.config import Dataset
from emdiffuse.config.instruments import Instrument, has_gaps
from emdiffuse.config.voxel_sizes import size_setting
from emdiffuse.readers.base import Source
from emdiffuse.runtime.progress import logger, silence_logging
from emdiffuse.runtime.remedies import Remedy, advise
from emdiffuse.runtime.result_warnings import collect_warning
from emdiffuse.runtime.status import REPEAT_IN_WORKFLOW_LOG
from emdiffuse.runtime.wording import format_distance
from emdiffuse.stores.placement import known_pixel_size


class Doubt(NamedTuple):
    """A `fact` that speaks against the stated geometry, and what to do about it."""

    fact: str
    remedy: Remedy

    def message(self, output: Path | None = None) -> str:
        """Return the warning; for `output` see `Remedy`."""
        return f"{self.fact}; {advise(self.remedy._replace(output=output))}"


def warn_of_geometry(dataset: Dataset, open_source: Callable[[], Source]) -> None:
    """Warn if the geometry of a project's raw volume is doubtful, also in the log of the whole run."""
    if dataset.images and not dataset.aligned_by:
        return
    with silence_logging():  # the conversion opens the source too, and reports on it
        source = open_source()
        conversion = ConversionSettings.of(dataset)
        size = agreed_voxel_size(source, conversion.voxel_size, conversion.override, square=False)
    if doubt := doubt_about_geometry(source, size, dataset.instrument):
        collect_warning(source.name, doubt.fact.removeprefix(f"{source.name}: "))
        logger.warning("%s", doubt.message(), extra=REPEAT_IN_WORKFLOW_LOG)


def doubt_about_geometry(
    source: Source, size: tuple[float, float, float], instrument: str | None, reads_images: bool = True
) -> Doubt | None:
    """Return what is doubtful about a stack that is to be restored as a volume with this voxel size."""
    if reads_images:
        require_sections_along_z(source, size)
    if source.shape[0] < 2 or not source.evenly_spaced:
        return None
    if source.frames:
        remedy = Remedy(
            {"axes": source.stored_axes}, "if they are the slices of a volume", source=source.name
        )
        fact = f"{source.name}: its images are labelled as time points, so no gaps between them are filled"
        return Doubt(fact, remedy) if instrument and source.stored_axes else None
    if resliced := reslicing_remedy(source, size, is_size_given=True):
        fact = f"{source.name}: it seems to be resliced, so that its gaps are only interpolated"
        return Doubt(fact, resliced._replace(settings={**resliced.settings, "square_pixels": None}))
    return _doubt_about_spacing(source, size, instrument, reads_images)


def _doubt_about_spacing(
    source: Source, size: tuple[float, float, float], instrument: str | None, reads_images: bool
) -> Doubt | None:
    from emdiffuse.registration.stacks.spacing import contradicting_spacing  # loads OpenCV

    spacing = size[0]
    pixel = min(size[1:])
    factor = spacing / pixel
    pixel_size = known_pixel_size(pixel)
    fact = f"{source.name}: the slices are stated to be {format_distance(factor, pixel_size)} apart"
    if not has_gaps(factor):
        fact += ", no more than the width of a pixel, so no gaps between them are filled"

    estimate = contradicting_spacing(source, factor) if reads_images else None
    if estimate and estimate != max(round(factor), 1):  # no estimate is less than a pixel
        fact += f", but the images suggest about {format_distance(estimate, pixel_size)}"
        settings = _spacing_settings(source, size, estimate * pixel if pixel_size else estimate)
        return Doubt(
            fact, Remedy(settings, "(a rough estimate, so prefer the true spacing)", source=source.name)
        )
    is_cut_by_knife = instrument in (Instrument.sbf_sem, Instrument.serial_sections)
    if is_cut_by_knife and not has_gaps(factor):
        settings = _spacing_settings(source, size, "SPACING")
        return Doubt(fact, Remedy(settings, "if they are farther apart", source=source.name))
    return None


def _spacing_settings(
    source: Source, size: tuple[float, float, float], spacing: float | str
) -> dict[str, Any]:
    """Return the settings for another spacing: in nanometers, or in pixels if their size is unknown."""
    settings: dict[str, Any]
    if known_pixel_size(min(size[1:])):
        settings = {"voxel_size": size_setting(spacing, *size[1:]), "factor": None}
    else:
        settings = {"factor": spacing, "voxel_size": None}
    return settings | ({"override": True} if source.stated_size[0] else {})
