"""Open the user's file or array for a model, and settle its voxel size.

Voxel sizes are (z, y, x) in nanometers. For a volume the ratio z/y must be known, from the file or the user.
"""

from __future__ import annotations

from dataclasses import replace
from fractions import Fraction
from math import inf
from pathlib import Path
from typing import Any

from emdiffuse.acquisition.acquire import acquire, sized_placement
from emdiffuse.acquisition.checksums import checksums
from emdiffuse.acquisition.counts import avoid_rounding
from emdiffuse.acquisition.frames.sources import open_combined
from emdiffuse.acquisition.sizes import agreed_voxel_size
from emdiffuse.config import Restoration, anisotropy_factor
from emdiffuse.config.instruments import IF_NEEDED, model_for
from emdiffuse.config.shipped import model_folder
from emdiffuse.config.slice_positions import mean_spacing
from emdiffuse.config.sources import parse_source
from emdiffuse.config.tasks import TASKS
from emdiffuse.core.boxes import central_box
from emdiffuse.enhance.ignored import warn_of_ignored
from emdiffuse.enhance.results import is_result
from emdiffuse.enhance.settings import Enhancement, plain_name
from emdiffuse.imaging.segmentations import is_segmentation
from emdiffuse.models.description import read_description
from emdiffuse.readers.base import Source
from emdiffuse.readers.labels import SIDE
from emdiffuse.readers.reasons import warn_once
from emdiffuse.readers.tissue import locate_tissue, open_tissue_mask
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.runtime.mentions import announce
from emdiffuse.stores.context import require_several
from emdiffuse.writers.stamps import Stamp, require_replaceable, stamp


class OpenedInput:
    """A path, URL or array (`given`), opened for the model of an `Enhancement`.

    * settings: those given, with the model that the voxel size calls for if they have none.
    * source: the slices, aligned if requested. Data with few counts are read as float32, unless the output
      can hold only `integers`.
    * was_aligned: whether that moved any slice.
    * size, known: voxel size, and whether spacing and pixel size are known; if not, only their ratio is.
    * images: whether the slices are independent images.
    * inputs: paths that outputs must not replace.
    """

    def __init__(self, given: Any, settings: Enhancement, lazy: bool = False, integers: bool = False) -> None:
        settings = with_model(given, settings)
        self.given, self.settings, description = given, settings, read_description(settings.model)
        self.fills_gaps = volumetric = TASKS[description.task].volumetric
        self.images = not (volumetric or description.context)  # a volume denoiser needs neighbours
        self.source = source = source_of(given, settings, self.images)
        if not integers:
            avoid_rounding(source)
        if volumetric and source.shape[0] == 1:
            raise DataError(
                f"{source.name}: one image has no gaps between slices to fill; choose another model, such as "
                "emdiffuse-n"
            )
        if description.context:
            require_several(source.shape[0], source.name)
        self.size, self.known = _voxel_size(source, settings, volumetric)
        if volumetric and not settings.reading.positions:  # refuse it before the slices are aligned
            pixel = min(self.size[1:])
            anisotropy_factor((self.size[0], pixel, pixel), source.name, isotropic=True)
        if volumetric and source.files and not lazy:
            _warn_of_labels(source)
        if settings.align and (volumetric or (settings.instrument and self.is_stack)):
            self.source = _aligned(source, self.spacing, settings)
        self.was_aligned = self.source.placement != source.placement
        self.name = plain_name(Path(source.name).stem, "image" if self.images else "volume")
        paths = [Path(parse_source(str(given)).path)] if isinstance(given, str | Path) else []
        self.inputs = [*paths, *source.files, settings.model]
        if settings.tissue_mask:
            mask = open_tissue_mask(settings.tissue_mask)
            self.inputs += mask.files
            if not settings.reading.square_pixels:  # so that an unsuitable mask is refused before any work
                locate_tissue(mask, sized_placement(self.source, self.size, self.images, settings.reading))
        if description.task == "emdiffuse-n" and any(map(is_result, paths)):
            warn_once(
                "%s: this is already a result of emdiffuse; denoising it again loses detail", source.name
            )

    @property
    def is_stack(self) -> bool:
        """Whether there are several slices; the frames of a movie are no stack, and stay distinct."""
        return self.source.shape[0] > 1 and not self.source.frames

    @property
    def spacing(self) -> float:
        """Distance between the slices, in pixels."""
        return self.size[0] / self.size[2]

    def is_displaced(self) -> bool:
        """Check, in seconds, whether gaps are filled between misaligned slices without the user's consent."""
        if not self.fills_gaps or self.settings.align or self.settings.instrument:
            return False
        from emdiffuse.registration.stacks.quick_check import check_stack

        # remote or lazily computed pixels are too expensive to check
        return bool(self.source.files) and check_stack(self.source, self.spacing).needs_alignment

    @property
    def restoration(self) -> Restoration:
        """Settings of the restoration."""
        return self.settings.settings(self.name, self.is_stack)

    def stamp_for(self, output: Path) -> Stamp:
        """Return the stamp by which an output names this input."""
        return stamp(self.given, output, self.settings.reading)

    def require_earlier_result(self, output: Path) -> None:
        """Refuse an output of emdiffuse that is not the result of this input and the model's task."""
        require_replaceable(
            output,
            self.stamp_for(output),
            read_description(self.settings.model).task,
            lambda: (file.sha256 for file in checksums(self.source, self.name)),
        )

    def acquire(self, volume: Path) -> None:
        """Write the data as the pipeline's first stage does."""
        stored = isinstance(self.given, str | Path) and not self.source.altered
        acquire(
            str(self.given) if stored else self.source,
            self.size,
            volume,
            self.name,
            images=self.images,
            repair=self.settings.repair,
            reading=self.settings.reading,
            override=True,  # `size` already includes the file's
            thickness=self.settings.thickness,
        )


def with_model(given: Any, settings: Enhancement) -> Enhancement:
    """Return settings that have a model: their own, or the one that the voxel size of the data calls for."""
    if settings.model != Path():
        return settings
    source, factor = source_of(given, settings, images=False), 1.0
    if source.shape[0] > 1 and not source.frames:
        (z, y, x), _ = _voxel_size(source, settings, volumetric=True)
        factor = z / min(y, x)
    model = model_for(inf if settings.reading.positions or source.missing else factor)
    settings = replace(settings, model=model_folder(model))
    warn_of_ignored(settings)
    return settings


def _warn_of_labels(source: Source) -> None:
    """Warn if the centre of a stack plainly shows a segmentation that its file does not declare."""
    z = source.shape[0] // 2
    if is_segmentation(source.read(z, z + 1, *central_box(source.shape[1:], SIDE))):
        warn_once(
            "%s: this looks like a segmentation, whose values a model would mix; `emdiffuse export --like` "
            "takes labels onto the restored grid",
            source.name,
        )


def _voxel_size(
    source: Source, settings: Enhancement, volumetric: bool
) -> tuple[tuple[float, float, float], tuple[bool, bool]]:
    """Return the voxel size for restoring a file, and which of it is known; see `OpenedInput`.

    Pixels of unknown size count as 1 nm, which affects no voxel, except through the ratio given by `factor`.
    """
    if settings.factor is not None and settings.voxel_size is not None:
        raise ConfigError("give either `--factor` or `--voxel-size`, not both")
    spacing, height, pixel = source.voxel_size or (None, None, None)
    if volumetric and (positions := settings.reading.slice_positions(source.shape[0], source.name)):
        if settings.factor is not None:
            raise ConfigError("give either `--factor` or `--positions`, not both")
        _, y, x = settings.voxel_size or (None, height, pixel)
        if y is None or x is None:
            raise DataError(f"{source.name}: slice positions need the pixel size; add `--voxel-size`")
        _, y, x = agreed_voxel_size(
            source, (spacing or y, y, x), settings.override, False, not settings.reading.square_pixels
        )
        return (mean_spacing(positions), y, x), (True, True)
    stated, measured = settings.voxel_size, pixel is not None or settings.voxel_size is not None
    if settings.factor is not None:
        sides = (height or 1.0, pixel or 1.0)
        stated = (float(settings.factor * Fraction(min(sides)).limit_denominator(10**6)), *sides)
    elif stated is None and volumetric and (pixel is None or spacing is None):
        raise DataError(
            f"{source.name}: the file does not state its slice spacing; add `--factor` (6, or "
            "45/8) or `--voxel-size` (z,y,x in nanometers, such as 60,10,10)"
        )
    if stated is None and pixel is None:
        return (spacing or 1.0, 1.0, 1.0), (spacing is not None, False)
    z, y, x = agreed_voxel_size(
        source, stated, settings.override, not volumetric, not settings.reading.square_pixels
    )
    return (z if stated else spacing or z, y, x), (bool(stated or spacing), measured)


def _aligned(source: Source, spacing: float, settings: Enhancement) -> Source:
    """Return a volume with its slices aligned, and say how they were moved."""
    from emdiffuse.registration.align_stack import aligned

    stack, alignment = aligned(source, spacing, IF_NEEDED if settings.align == IF_NEEDED else "elastic")
    announce("%s: %s", source.name, alignment.sentence)
    return stack


def source_of(given: Any, settings: Enhancement, images: bool) -> Source:
    """Open a path, a URL or an array as a stack of slices."""
    source = open_combined(
        given, settings.reading, settings.repair and not images, images, canvas=bool(settings.align)
    )
    if not isinstance(given, str | Path):
        source.start = settings.place or source.start
    return source
