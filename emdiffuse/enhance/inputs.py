"""Open the user's file or array and survey it, and carry out the steps that precede the networks.

To *survey* an input is to collect its geometry without reading pixels. From the survey follows the
*decision*, which lists the steps of the restoration. To *acquire* or *convert* an input is to write it as
OME-Zarr, upright and with square pixels. The anisotropy *factor* is the slice spacing over the pixel size.

Voxel sizes are (z, y, x) in nanometers. For a volume the ratio z/y must be known, from the file or the user.
"""

from collections.abc import Sequence
from fractions import Fraction
from functools import cached_property
from math import prod
from pathlib import Path
from typing import Any, cast

import numpy as np

from emdiffuse.acquisition.acquire import (
    CanonicalSource,
    canonical_source,
    convert_in_memory,
    filtered_source,
    sized_placement,
    store_canonical,
)
from emdiffuse.acquisition.conversion.checksums import source_checksums, source_state
from emdiffuse.acquisition.conversion.on_demand import SourceVolume
from emdiffuse.acquisition.conversion.provenance import ConversionSettings, selection_in_file
from emdiffuse.acquisition.conversion.sideways import require_sections_along_z
from emdiffuse.acquisition.conversion.sizes import (
    agreed_voxel_size,
    require_fillable,
    square_voxel_size,
    unknown_size_error,
)
from emdiffuse.acquisition.conversion.streaming import default_thread_count
from emdiffuse.acquisition.defects.repair import (
    MAX_WHOLE_SCREENING_SLICES,
    MAX_WHOLE_SCREENING_VOXELS,
    is_screened_in_parts,
)
from emdiffuse.acquisition.frames.sources import open_combined
from emdiffuse.acquisition.intensities.counts import use_float32_for_low_counts
from emdiffuse.config import Dataset, anisotropy_factor
from emdiffuse.config.extensions import stem_of
from emdiffuse.config.instruments import IF_NEEDED, searches_large_rotations
from emdiffuse.config.reading import Reading
from emdiffuse.config.slice_positions import mean_spacing
from emdiffuse.config.sources import parse_source, source_text
from emdiffuse.config.voxel_sizes import complete_voxel_size
from emdiffuse.decision.decision import decide, has_useful_neighbours, is_volume
from emdiffuse.decision.request import ascii_name
from emdiffuse.decision.steps import Decision, Denoise, Enlarge
from emdiffuse.decision.survey import survey_source
from emdiffuse.enhance.results import is_result
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.models.description import read_description
from emdiffuse.readers.base import Source
from emdiffuse.readers.labels import require_intensities
from emdiffuse.readers.mirroring import require_recorded_directions
from emdiffuse.readers.reasons import warn_once
from emdiffuse.readers.resampled import SquarePixelSource
from emdiffuse.readers.tissue import locate_tissue, open_tissue_mask
from emdiffuse.registration.stacks.geometry import Doubt, doubt_about_geometry
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.runtime.journal import NO_JOURNAL, Journal, WorkerSlot
from emdiffuse.runtime.mentions import announce
from emdiffuse.runtime.paths import without_folders
from emdiffuse.stores.array import Array
from emdiffuse.stores.context import require_several_slices
from emdiffuse.stores.facts import VolumeMetadata
from emdiffuse.stores.header import LazyVolume
from emdiffuse.stores.placement import known_pixel_size
from emdiffuse.stores.provenance import Provenance, digest, stage_provenance
from emdiffuse.stores.volume import Volume
from emdiffuse.writers import VolumeFormat, require_writable
from emdiffuse.writers.stamps import Stamp, make_stamp

MAX_FETCHED_VOXELS = 2**24
"""Size up to which remote or computed slices are read whole for an alignment that nobody asked for."""


class OpenedInput:
    """An input that is opened and surveyed, with the decision on how to restore it.

    * given: the path, URL or array.
    * lazy: whether it is restored on demand instead of written.
    * raw: the slices as stored. Data with low counts are read as float32, unless the output can hold only
      `integers`.
    * size: the voxel size (z, y, x).
    * known: two flags: whether the slice spacing is known, and whether the pixel size is. Unknown sizes have
      placeholders in `size`.
    * inputs: paths that outputs must not replace.
    * work: the folder that keeps the alignment of files for a resumed run, if there is one.
    * bottom_up: whether the output counts its rows from the bottom, as an MRC file does.
    """

    def __init__(
        self,
        given: Any,
        settings: Enhancement,
        lazy: bool = False,
        integers: bool = False,
        decision: Decision[Enhancement] | None = None,
    ) -> None:
        description = read_description(settings.model) if settings.model else None
        is_volumetric = (
            description.fills_gaps if description else bool(settings.instrument or settings.reading.positions)
        )
        self.given = given
        self.settings = settings
        self.lazy = lazy
        self.work: Path | None = None
        self.bottom_up = False

        # Open the data. They count as separate images if even a stack would not be treated as a volume.
        as_images = bool(description) and not is_volume(settings, settings.given_model, is_stack=True)
        raw = open_input_source(given, settings, images=as_images)
        require_intensities(raw, settings.reading)
        self.raw = raw
        if not integers:
            use_float32_for_low_counts(raw)

        # Find the voxel size, and survey the geometry.
        is_movie = raw.frames and not description
        needs_spacing = is_volumetric and raw.shape[0] > 1 and not is_movie
        self.size, self.known = _voxel_size(raw, settings, needs_spacing)
        if self._is_local:
            require_sections_along_z(raw, self.size)
        has_spacing = all(self.known) or settings.factor
        factor = self.size[0] / min(self.size[1:]) if has_spacing else 1.0
        _, is_pixel_known = self.known
        pixel_size = min(self.size[1:]) if is_pixel_known else None
        self.survey = survey_source(raw, factor, pixel_size, has_spacing=all(self.known))
        if decision is None and has_useful_neighbours(self.survey):
            from emdiffuse.restoration.planning.stack_survey import compare_slices  # loads OpenCV and PyTorch

            self.survey = compare_slices(self.survey, raw, factor)

        # Decide on the steps, and check that the input suits them.
        decision = decision or decide(settings, self.survey)
        self.decision = decision
        self.name = ascii_name(stem_of(Path(raw.name).name), "image" if decision.images else "volume")
        paths = [Path(parse_source(str(given)).path)] if isinstance(given, str | Path) else []
        self.inputs = [*paths, *raw.files, *(Path(model) for model in decision.models)]
        self._require_suitable()
        if isinstance(decision.steps[-1], Denoise) and any(is_result(path) for path in paths):
            warn_once("%s: this is already a result of emdiffuse; denoising it again loses detail", raw.name)

    def _require_suitable(self) -> None:
        """Refuse an input or a mask that a step would fail on, before any work is done."""
        raw = self.raw
        decision = self.decision
        reading = self.settings.reading
        if decision.fills_gaps and raw.shape[0] == 1:
            raise DataError(
                f"{raw.name}: one image has no gaps between slices to fill; choose another model, such as "
                "emdiffuse-n"
            )
        if decision.fills_gaps and not reading.positions:
            # These calls refuse a slice spacing for which no gaps can be filled.
            require_fillable(raw, self.size)
            pixel = min(self.size[1:])
            anisotropy_factor(
                (self.size[0], pixel, pixel), raw.name, isotropic=self.survey.missing or not self.lazy
            )
        if self.lazy and decision.alignment and self.settings.align is None and self._is_large:
            raise ConfigError(
                f"{raw.name}: aligning these slices would read all of them at once; name the `instrument` "
                "to have that done, or set `align: false` if they are aligned already"
            )
        if read_description(decision.model).context:
            require_several_slices(raw.shape[0], raw.name)
        if self.settings.tissue_mask:
            mask = open_tissue_mask(self.settings.tissue_mask)
            self.inputs += mask.files
            require_recorded_directions([mask, raw])
            if not (reading.square_pixels or decision.alignment):
                locate_tissue(mask, sized_placement(raw, self.size, decision.images, reading))

    @property
    def _is_local(self) -> bool:
        """Whether the pixels are cheap to read, unlike remote or lazily computed ones."""
        return bool(self.raw.files) or isinstance(self.given, np.ndarray)

    @property
    def _is_large(self) -> bool:
        """Whether reading all slices would keep the user of a lazy array waiting."""
        max_voxels = MAX_WHOLE_SCREENING_VOXELS if self._is_local else MAX_FETCHED_VOXELS
        return self.raw.shape[0] > MAX_WHOLE_SCREENING_SLICES or prod(self.raw.shape) > max_voxels

    @property
    def geometry(self) -> Volume:
        """The shape, voxel size and slice spacing that the converted input will have; nothing is measured."""
        size = square_voxel_size(self.size)
        source = self.raw if size == self.size else SquarePixelSource(self.raw, self.size)
        images = self.decision.images
        metadata = VolumeMetadata(
            kind="images" if images else "volume",
            thickness=0.0 if images else self.settings.thickness,
            positions=self.settings.reading.slice_positions(source.shape[0], source.name),
        )
        return Volume(Path(source.name), cast(Array, source.voxels), size, metadata)

    @property
    def source(self) -> Source:
        """The slices, aligned if that is a step, and otherwise raw."""
        return self.canonical.source if self.decision.alignment else self.raw

    @cached_property
    def canonical(self) -> CanonicalSource:
        """The slices, upright and with square pixels, and aligned if that is a step."""
        reading = self.settings.reading
        # The voxel size was already checked against that of the file.
        canonical = canonical_source(self.raw, self.size, self.decision.images, reading, override=True)
        if method := self.decision.alignment:
            return canonical._replace(source=self._aligned(canonical, method))
        return canonical

    def take_alignment_of(self, lazy: LazyVolume) -> None:
        """Take the aligned slices of the same restoration on demand, unless the files have changed since."""
        is_unchanged = lazy.header.made.hash == source_fingerprint(self.raw).hash
        if self.decision.alignment and is_unchanged and isinstance(lazy, SourceVolume):
            self.canonical = CanonicalSource(lazy.source, lazy.voxel_size, is_turned=not self.raw.upright)

    def _aligned(self, canonical: CanonicalSource, method: str) -> Source:
        """Return slices that are screened for defects, and aligned."""
        from emdiffuse.acquisition.defects.screening import screen_stack  # both load OpenCV
        from emdiffuse.registration.align_stack import aligned, summarise_alignment

        journal, saved = alignment_records(self.work, self.raw, self.size, self.settings.reading)
        source = canonical.source
        if not (self.lazy and is_screened_in_parts(source)):
            source = screen_stack(source, aligning=method != IF_NEEDED, journal=journal)
        z, _, x = canonical.size
        stack, alignment = aligned(
            self.filtered(source),  # stripes run along the axes only until the slices are moved
            z / x,
            method,
            journal=journal,
            saved=saved,
            drift=self.settings.drift,
            any_angle=searches_large_rotations(self.settings.instrument, method),
            pixel_size=known_pixel_size(x),
        )
        # The full summary gives a crop in input pixels, which would be wrong for an enlarged result.
        if self.decision.step(Enlarge):
            announce("%s: %s", source.name, source.with_file_names(alignment.sentence))
        else:
            announce("%s: %s", source.name, summarise_alignment(alignment, source, self.bottom_up))
        return stack

    def filtered(self, source: Source) -> Source:
        """Return slices without stripes and with even brightness, as far as the settings ask for that."""
        stripes = self.settings.stripes
        if not (stripes or self._evens_brightness):
            return source
        filtered = filtered_source(source, stripes, self._evens_brightness, default_thread_count())
        if filtered is not source:
            filtered.correction_history += f"filtered {self.settings.repairs} "
        return filtered

    @property
    def _evens_brightness(self) -> bool:
        return self.settings.brightness and not self.decision.images

    def doubt(self) -> Doubt | None:
        """Return what speaks against the geometry of a stack that is to become a volume, if anything."""
        instrument = self.settings.instrument
        if not (instrument or self.decision.fills_gaps):
            return None
        reads_images = self._is_local or bool(self.decision.alignment)  # which reads them anyway
        return doubt_about_geometry(self.raw, self.size, instrument, reads_images)

    @cached_property
    def is_displaced(self) -> bool:
        """Whether gaps would be filled between misaligned slices; finding out takes seconds.

        That can happen only if the user has switched the alignment off.
        """
        if not self.decision.fills_gaps or self.decision.alignment:
            return False
        if not self.raw.files:  # remote or lazily computed pixels are too expensive to check
            return False
        from emdiffuse.registration.stacks.alignment_check import needs_alignment  # loads OpenCV

        return needs_alignment(self.raw, self.survey.factor)

    def stamp_for(self, output: Path) -> Stamp:
        """Return the stamp that is written into an output, and identifies this input."""
        return make_stamp(self.given, output, self.settings.reading)

    def require_output(self, output: Path, format: VolumeFormat | None = None) -> None:
        """Refuse an output that cannot be written, or holds the result of another input or task."""

        def checksums() -> list[str]:
            return [file.sha256 for file in source_checksums(self.raw, self.name)]

        task = read_description(self.decision.model).task
        origin = self.stamp_for(output)._replace(task=task, checksums=checksums)
        require_writable(output, self.inputs, format, origin)

    def acquire(self, volume: Path) -> None:
        """Write the data as the pipeline's first stage does."""
        consecutive = bool(self.settings.instrument)
        store_canonical(
            self.canonical, self._conversion, volume, self.name, survey=self.survey, consecutive=consecutive
        )

    def on_demand(self, source: Source, size: tuple[float, float, float]) -> SourceVolume:
        """Return canonical slices with their voxel size as `acquire` would write them, but read on demand."""
        positions = self.settings.reading.slice_positions(source.shape[0], source.name)
        origin = source_fingerprint(source)
        return SourceVolume(source, size, origin, self.decision.images, self.settings.thickness, positions)

    def in_memory(self) -> Volume:
        """Return small, separate images as `acquire` would write them."""
        return convert_in_memory(self.canonical, self._conversion, self.name)

    @property
    def _conversion(self) -> ConversionSettings:
        is_unaltered_file = isinstance(self.given, str | Path) and not self.source.correction_history
        reading = self.settings.reading
        if isinstance(reading.damage_mask, str):  # a result records these settings, but no folder
            reading = reading.but(damage_mask=without_folders(reading.damage_mask))
        return ConversionSettings(
            within=selection_in_file(source_text(self.given)) if is_unaltered_file else "",
            reading=reading,
            voxel_size=self.size,
            override=True,
            thickness=self.settings.thickness,
            images=self.decision.images,
            repair=self.settings.repair,
            stripes=self.settings.stripes,
            brightness=self._evens_brightness,
            invert=False,
            float32=False,
            aligned_by=None,
        )


def source_fingerprint(source: Source) -> Provenance:
    """Return a fingerprint of a source, without reading its pixels."""
    files = [[str(file), file.stat().st_size, file.stat().st_mtime_ns] for file in source.files]
    return stage_provenance("source", source.name, {"files": files, "shape": list(source.shape)})


def alignment_records(
    work: Path | None,
    source: Source,
    size: Sequence[float],
    reading: Reading,
    share: WorkerSlot | None = None,
) -> tuple[Journal, Path | None]:
    """Return the journal of partial results and the result file that let an interrupted alignment resume.

    Both are in a subfolder of `work`. An input without files, or without a `work` folder, gets neither.
    `share` identifies this worker if several divide the alignment among them.
    """
    if not (work and source.files):
        return NO_JOURNAL, None
    folder = work / f"alignment-{digest(source_state(source), source.name, size, reading.canonical())}"
    folder.mkdir(parents=True, exist_ok=True)
    return Journal(folder, share), folder / "found.npz"


def aligned_images(dataset: Dataset, work: Path, share: WorkerSlot | None) -> Source:
    """Open the slices of a dataset that count as separate images, aligned as `OpenedInput` aligns them."""
    from emdiffuse.registration.align_stack import aligned, summarise_alignment  # loads OpenCV

    assert dataset.aligned_by is not None
    source = open_combined(dataset.source, dataset.reading, images=True, canvas=True)
    conversion = ConversionSettings.of(dataset)
    if dataset.float32 is True:
        source.dtype = source.stored = np.dtype(np.float32)
    size = agreed_voxel_size(
        source, conversion.voxel_size, conversion.override, images=False, square=not dataset.square_pixels
    )
    if dataset.reading.data_bar == "auto" and source.upright:
        source.look_for_data_bar()
    z, _, x = size
    journal, saved = alignment_records(work, source, size, dataset.reading, share)
    stack, alignment = aligned(
        source,
        z / x,
        dataset.aligned_by,
        journal=journal,
        saved=saved,
        drift=dataset.alignment.drift,
        any_angle=searches_large_rotations(dataset.instrument, dataset.aligned_by),
        pixel_size=known_pixel_size(x),
    )
    announce("%s: %s", source.name, summarise_alignment(alignment, source))
    return stack


def _voxel_size(
    source: Source, settings: Enhancement, volumetric: bool
) -> tuple[tuple[float, float, float], tuple[bool, bool]]:
    """Return the voxel size of a file, and whether its slice spacing and its pixel size are known.

    Pixels of unknown size count as 1 nm. That has no effect on the result, which depends only on the ratio of
    the spacing to the pixel size. With `volumetric`, this ratio must be known.
    """
    if settings.factor is not None and settings.voxel_size is not None:
        raise ConfigError("give either `--factor` or `--voxel-size`, not both")
    # The size along z, y and x, from the settings or else from the file; None where it is unknown.
    spacing, height, pixel = complete_voxel_size(settings.voxel_size, source.voxel_size)
    positions = settings.reading.slice_positions(source.shape[0], source.name) if volumetric else ()
    if positions and settings.factor is not None:
        raise ConfigError("give either `--factor` or `--positions`, not both")
    if positions and None in (height, pixel):
        raise DataError(f"{source.name}: slice positions need the pixel size; add `--voxel-size`")
    stated = settings.voxel_size
    is_pixel_known = pixel is not None
    if settings.factor is not None:  # the spacing is the factor times the pixel size
        sides = (height or 1.0, pixel or 1.0)
        stated = (float(settings.factor * Fraction(min(sides)).limit_denominator(10**6)), *sides)
    elif positions:  # the stated spacing is not used, so it need only agree with the file
        stated = (source.stated_size[0] or height, height, pixel)
        spacing = mean_spacing(positions)
    elif volumetric and None in (pixel, spacing):
        raise unknown_size_error(source.name, (spacing, height, pixel), "`--factor` (6, or 45/8)")
    elif pixel is None:
        return (spacing or 1.0, 1.0, 1.0), (spacing is not None, False)
    z, y, x = agreed_voxel_size(
        source, stated, settings.override, images=not volumetric, square=not settings.reading.square_pixels
    )
    if spacing and not settings.factor:
        z = spacing
    return (z, y, x), (bool(settings.factor or spacing), is_pixel_known)


def _may_align(settings: Enhancement, images: bool) -> bool:
    """Return whether a stack may get aligned, so that its slices may differ in size."""
    is_wanted = not images if settings.align is None else bool(settings.align)
    may_fill_gaps = not settings.model or read_description(settings.model).fills_gaps
    return is_wanted and (may_fill_gaps or bool(settings.instrument))


def open_input_source(given: Any, settings: Enhancement, images: bool) -> Source:
    """Open a path, a URL or an array as a stack of slices."""
    source = open_combined(
        given,
        settings.reading,
        repair=settings.repair and not images,
        images=images,
        canvas=_may_align(settings, images),
    )
    if not isinstance(given, str | Path):
        source.start = settings.place or source.start
    return source
