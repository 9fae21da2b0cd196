"""Convert raw files to canonical OME-Zarr, and make anisotropic volumes from isotropic ones.

* A *source* is a lazily read stack of raw images, and a *store* is the OME-Zarr group made from it. The
  store's *provenance* records its inputs and settings, so that a store that is still current is not remade.
* *Findings* are reports of defects in the slices, such as blur or folds.
* Axes are (z, y, x), voxel sizes are in nanometers; values keep their stored type.
* Memory does not grow with the volume: see `streaming`.
* The intensity range of each slice is measured here, once for all stages: see `statistics` and
  `emdiffuse.stores.intensity`. For missing slices see `repair`.
* A volume is built in a work folder beside its final path, and renamed. Workers may share the work ahead of
  the process that finishes it, and interrupted work resumes: see `emdiffuse.runtime.journal`.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from fractions import Fraction
from functools import cache, partial
from pathlib import Path
from typing import Any, NamedTuple, cast

import numpy as np
from numpy.typing import NDArray

from emdiffuse.acquisition.conversion.checksums import require_same_state, source_checksums, source_state
from emdiffuse.acquisition.conversion.provenance import (
    ConversionSettings,
    selection_in_file,
    thinning_provenance,
)
from emdiffuse.acquisition.conversion.sizes import agreed_voxel_size, square_voxel_size
from emdiffuse.acquisition.conversion.streaming import (
    copy_into_array,
    default_thread_count,
    open_shared_array,
)
from emdiffuse.acquisition.defects.evidence import PICTURES_FILE as PICTURES
from emdiffuse.acquisition.defects.evidence import load_arrays, save_arrays
from emdiffuse.acquisition.defects.examination import examine_stack
from emdiffuse.acquisition.defects.repair import (
    correct_odd_slices,
    corrections_to_record,
    doubtful_findings,
    fill_untrusted,
    recorded_corrections,
    untrusted_slices,
)
from emdiffuse.acquisition.defects.stripes import DestripedSource, find_artefacts
from emdiffuse.acquisition.intensities.brightness import EqualisedSource
from emdiffuse.acquisition.intensities.ranges import EMPTY_ENDS, apply_particle_option
from emdiffuse.acquisition.intensities.statistics import StackStatistics, finite_extremes, measure_intensities
from emdiffuse.config.datasets import Disturbances
from emdiffuse.config.reading import Reading
from emdiffuse.config.slice_numbers import describe_slices
from emdiffuse.config.slice_positions import mean_spacing
from emdiffuse.config.sources import parse_source, source_text
from emdiffuse.imaging.slabs import slab_depth, slab_weights
from emdiffuse.imaging.voxels import LazyVoxels
from emdiffuse.readers import open_source
from emdiffuse.readers.base import Source
from emdiffuse.readers.corrected import LoadedSource, as_upright
from emdiffuse.readers.resampled import SquarePixelSource
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.runtime.files.inputs import require_not_an_input
from emdiffuse.runtime.files.outputs import require_replaceable_folder
from emdiffuse.runtime.journal import NO_JOURNAL, Journal, WorkerSlot, partial_store
from emdiffuse.runtime.memory import current_build_digest
from emdiffuse.runtime.mentions import announce, rewrite_messages
from emdiffuse.runtime.paths import local_path
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.result_warnings import collected_warnings, share_warnings, warn_of_result
from emdiffuse.runtime.wording import plural
from emdiffuse.stores.array import Array, Box
from emdiffuse.stores.facts import VolumeMetadata
from emdiffuse.stores.findings import findings_for_slices
from emdiffuse.stores.intensity import cast_to
from emdiffuse.stores.placement import GridStep, Placement
from emdiffuse.stores.provenance import (
    SourceFile,
    digest,
    raw_provenance,
    reusable_store,
    reuse_if_current,
    sources_as_json,
    stage_provenance,
)
from emdiffuse.stores.record import StoredCellStatistics
from emdiffuse.stores.survey import InputSurvey
from emdiffuse.stores.volume import Volume, open_volume, write_image_metadata
from emdiffuse.writers.footprints import require_same_tissue
from emdiffuse.writers.from_source import display_settings
from emdiffuse.writers.methods import earlier_methods
from emdiffuse.writers.mrc_metadata import read_mrc_metadata


class CanonicalSource(NamedTuple):
    """Slices as the pipeline sees them: upright, with square pixels, and with any data bar marked.

    * size: their voxel size.
    * is_turned: whether their file stores the bottom row first.
    """

    source: Source
    size: tuple[float, float, float]
    is_turned: bool


def acquire(
    source: str | Path | Source,
    voxel_size: Sequence[float | None] | None,
    out: Path,
    name: str,
    images: bool = False,
    *,
    repair: bool = False,
    stripes: bool = False,
    brightness: bool = False,
    invert: bool = False,
    float32: bool = False,
    reading: Reading | None = None,
    override: bool = False,
    thickness: float = 0.0,
    workers: int | None = None,
    share: WorkerSlot | None = None,
    aligned_by: str | None = None,
    survey: InputSurvey | None = None,
    canvas: bool = False,
    consecutive: bool = False,
) -> None:
    """Convert raw files to an OME-Zarr image with intensity statistics and a checksum of every file.

    Do nothing if `out` was made from the same content with the same settings.

    Parameters
    ----------
    source : str or Source
        Anything that `readers.open_source` can open, or returns.
    voxel_size : sequence of float or None
        Voxel size (z, y, x) in nanometers; None to take it from the source.
    out : Path
        The OME-Zarr group to write.
    name : str
        Name of the dataset.
    images : bool
        Whether these are separate images, rather than the slices of a volume.
    repair : bool
        Whether local damage is filled in, and gaps in the numbers of a volume's slices are marked as missing.
    stripes : bool
        Whether stripes are removed where they are found.
    brightness : bool
        Whether all slices of a volume get the same brightness and contrast: see `brightness`.
    invert : bool
        Whether networks see the contrast inverted; stored and restored voxels are not inverted.
    float32 : bool
        Whether integers are stored, and thus restored, as float32.
    reading : Reading, optional
        Which part of the source is read: series, channel, level, crop, ...
    override : bool
        Whether `voxel_size` takes precedence over that of the source.
    thickness : float
        Fraction of the slice spacing that each slice of a volume integrates over.
    workers : int, optional
        Number of threads.
    share : (int, int), optional
        The number of this worker, counted from 1, and the number of workers. A call without it finishes
        the store.
    aligned_by : str, optional
        The method by which the caller has aligned the source; it is only recorded.
    survey : Survey, optional
        What was measured of the source for the decision; it is only recorded.
    canvas : bool
        Whether slices of different sizes are placed on a common canvas, instead of being refused.
    consecutive : bool
        Whether `images` are the slices of one stack, which gets findings as a volume does.

    Raises
    ------
    DataError
        If the source cannot be used; `out` is then unchanged.
    StoreError
        If `out` cannot be written.
    """
    conversion = ConversionSettings(
        reading=reading or Reading(),
        voxel_size=voxel_size,
        override=override,
        thickness=thickness,
        images=images,
        repair=repair,
        stripes=stripes,
        brightness=brightness,
        invert=invert,
        float32=float32,
        aligned_by=aligned_by,
    )
    if isinstance(source, str | Path):
        text = source_text(source)
        source = open_source(text, repair and not images, reading, images, canvas)
        require_not_an_input(local_path(out), [parse_source(text).path])
        conversion = replace(conversion, within=selection_in_file(text))
    convert_source(source, conversion, local_path(out), name, share, survey, workers, consecutive)


def convert_source(
    source: Source,
    conversion: ConversionSettings,
    out: Path,
    name: str,
    share: WorkerSlot | None = None,
    survey: InputSurvey | None = None,
    workers: int | None = None,
    consecutive: bool = False,
) -> None:
    """Convert an opened source. For the parameters see `acquire`."""
    source.repair = conversion.repair
    if conversion.float32:
        source.dtype = source.stored = np.dtype(np.float32)
    canonical = canonical_source(
        source, conversion.voxel_size, conversion.images, conversion.reading, conversion.override
    )
    _log_shape(source, conversion.images)
    store_canonical(canonical, conversion, out, name, share, survey, workers, consecutive)


def store_canonical(
    canonical: CanonicalSource,
    conversion: ConversionSettings,
    out: Path,
    name: str,
    share: WorkerSlot | None = None,
    survey: InputSurvey | None = None,
    workers: int | None = None,
    consecutive: bool = False,
) -> None:
    """Convert a source that is already canonical. For the parameters see `acquire`."""
    from emdiffuse.readers.stores import is_unavailable  # loads tensorstore

    source, size, _ = canonical
    reading = conversion.reading
    settings = _recorded_settings(canonical, conversion)
    require_not_an_input(out, source.files)

    # Work in a partial store that is specific to this code, these settings and the state of the files.
    state = source_state(source)
    key = digest(current_build_digest(), settings, state)
    with partial_store(
        out, "acquiring", key, share, reusable_store(out), keep_after_error=is_unavailable
    ) as store:
        # Checksums are slow, so they are computed only when they are first needed.
        source_files = cache(partial(_source_files, source, reading, name, store.journal, out))
        if reuse_if_current(
            out,
            lambda: stage_provenance(
                "acquire", name, settings | recorded_corrections(out), raw_provenance(source_files())
            ),
            lambda: {"dataset": name, "sources": sources_as_json(source_files())},
        ):
            require_same_state(source.files, state, source.name)
            return
        require_replaceable_folder(out)

        # Copy and measure the voxels; several workers can divide this.
        share_warnings(store.path.with_name("warnings"))
        array = open_shared_array(store.path / "0", source.shape, source.dtype, store.journal)
        threads = workers or default_thread_count()
        # Only consecutive slices are examined for findings. The "record" holds their noise and sharpness.
        is_stack = bool(consecutive or conversion.aligned_by or not conversion.images)
        has_record = is_stack and not conversion.is_aligned_later
        journal = store.journal
        metadata, corrections = _copy_and_measure(
            source, array, conversion, name, source_files, journal, threads, has_record
        )

        # The finishing process writes the metadata, and moves the store to its final path.
        if share is None:
            provenance = stage_provenance(
                "acquire", name, settings | corrections, raw_provenance(metadata.sources)
            )
            metadata = metadata.but(made=provenance, survey=survey)
            if is_stack:
                metadata = examine_stack(Volume(store.path, array, size, metadata), source, has_record)
            metadata = metadata.but(warnings=collected_warnings())
            # Archived slices are read from the old store, where they are already corrected. So the pictures
            # of their findings are taken over from that store.
            if source.archived:
                pictures = load_arrays(store.path / PICTURES) | load_arrays(out / PICTURES)
                save_arrays(store.path / PICTURES, pictures)
            write_image_metadata(
                store.path, name, size, metadata, _first_voxel_position(source, size, reading)
            )
            require_same_state(source.files, state, source.name)
            require_same_tissue(out, store.path)
            store.finish()


def convert_in_memory(canonical: CanonicalSource, conversion: ConversionSettings, name: str) -> Volume:
    """Return small, separate images as `store_canonical` would store them, without writing anything."""
    source, size, _ = canonical
    settings = _recorded_settings(canonical, conversion)
    state = source_state(source)
    filtered = filtered_source(LoadedSource(source), conversion.stripes, conversion.brightness, threads=1)
    values = filtered.read(0, source.shape[0])
    slices = measure_intensities(lambda y, x: values[:, y, x], values.shape, source.valid)
    statistics = StackStatistics(values.dtype, slices, finite_extremes(values[:, : source.valid[0].stop]))
    files = _source_files(source, conversion.reading, name)
    metadata, corrections = _describe(source, source, filtered, statistics, conversion, name, files)
    require_same_state(source.files, state, source.name)
    provenance = stage_provenance("acquire", name, settings | corrections, raw_provenance(files))
    voxels = LazyVoxels(values.shape, values.dtype, lambda box: values[box].copy())
    position = _first_voxel_position(source, size, conversion.reading)
    return Volume(Path(source.name), cast(Array, voxels), size, metadata.but(made=provenance), position)


def _recorded_settings(canonical: CanonicalSource, conversion: ConversionSettings) -> dict[str, Any]:
    """Return the settings for the provenance of a conversion."""
    source = canonical.source
    # What the reader has changed is hashed too, so that a store without these changes is not reused.
    reader_changes = {
        "turned": canonical.is_turned,
        "altered": source.correction_history,
        "backward": source.directions is not None and source.directions.has_backward_axis,
    }
    settings = replace(conversion, voxel_size=canonical.size).settings()
    return settings | {key: value for key, value in reader_changes.items() if value}


def _source_files(
    source: Source, reading: Reading, name: str, journal: Journal = NO_JOURNAL, store: Path | None = None
) -> tuple[SourceFile, ...]:
    return tuple(file.but(crop=reading.crop) for file in source_checksums(source, name, journal, store))


def _first_voxel_position(
    source: Source, size: Sequence[float], reading: Reading
) -> tuple[float, float, float]:
    """Return the position of the first voxel; the positions of slices that were cropped off count too."""
    spacing = size[0]
    skipped = reading.first_slice
    if skipped and len(reading.positions) > source.shape[0]:
        spacing = mean_spacing(reading.positions[: skipped + 1])
    return source.translation_at((spacing, *size[1:]))


def _copy_and_measure(
    source: Source,
    array: Array,
    conversion: ConversionSettings,
    name: str,
    source_files: Callable[[], tuple[SourceFile, ...]],
    journal: Journal,
    threads: int,
    has_record: bool,
) -> tuple[VolumeMetadata, dict[str, Any]]:
    """Copy a source into an array, and return its metadata and the corrections to record in the provenance.

    * source_files: returns the source's files with their checksums, which are computed on first use.
    * has_record: whether the noise and sharpness of the slices are measured and stored too.
    """
    images = conversion.images
    if source.separate:  # a last file that is still being written must not end hours of work
        source.require_last_row()
    conversion.reading.slice_positions(source.shape[0], source.name)  # refuses a wrong number of them

    # Chain the corrections, which are applied as the voxels are read.
    corrected = source if images else correct_odd_slices(source, journal)
    filtered = filtered_source(corrected, conversion.stripes, conversion.brightness, threads, journal)

    # Copy the voxels, and measure their intensities on the way.
    read = filtered.voxels.read
    statistics = copy_into_array(
        array, read, source.valid, f"acquire {name}", journal, threads, filtered.block
    )
    metadata, corrections = _describe(
        source, corrected, filtered, statistics, conversion, name, source_files()
    )
    if not images:
        fill_untrusted(array, metadata.missing, journal)
    if has_record:
        record = StoredCellStatistics(array, source.valid, metadata.missing, statistics.digests)
        record.write(f"acquire {name}: noise and sharpness", journal, threads)
    return metadata, corrections


def _describe(
    source: Source,
    corrected: Source,
    filtered: Source,
    statistics: StackStatistics,
    conversion: ConversionSettings,
    name: str,
    files: tuple[SourceFile, ...],
) -> tuple[VolumeMetadata, dict[str, Any]]:
    """Return the metadata of a source, and the corrections to record in its provenance.

    Its odd slices are `corrected` first, and it is then `filtered`; the `statistics` are those of the result.
    """
    images = conversion.images
    statistics.extremes(source.name)  # raises an error if the data are constant

    # Find the unusable slices.
    missing = list(source.missing)
    findings = list(corrected.findings)
    if images:
        statistics.slices = apply_particle_option(
            statistics.slices, source.particles == "restore", source.name
        )
        doubtful = statistics.doubtful()
        blank = doubtful[EMPTY_ENDS] + doubtful["blank"]
        for z in sorted(blank):
            warn_of_result(source.where(z), "this image is almost uniform")
        findings += findings_for_slices("blank", set(blank).difference(missing))
    else:
        doubtful = statistics.doubtful(corrected.missing)
        missing = untrusted_slices(corrected, doubtful)
        findings += doubtful_findings(corrected, doubtful)

    # Choose the intensity range of each slice.
    rescaled = [] if images else statistics.locally_changed(missing)
    if rescaled:
        message = "%s: a part of the field is much darker or brighter in %s, so the neighbours set the scale"
        announce(message, source.name, source.with_file_names(describe_slices(rescaled)))
    with rewrite_messages(source.with_file_names):
        intensity = statistics.intensity(
            source.name, images=images, missing=missing, invert=conversion.invert
        )
    metadata = VolumeMetadata(
        stage="acquire",
        kind="images" if images else "volume",
        dataset=name,
        sources=files,
        thickness=0.0 if images else conversion.thickness,
        missing=tuple(missing),
        positions=conversion.reading.slice_positions(source.shape[0], source.name),
        artefacts=filtered.artefacts or (),
        corrected=corrected.corrected,
        destriped=filtered.destriped,
        evened=filtered.evened,
        intensity=intensity,
        valid=source.valid_bounds,
        display=display_settings(source),
        placement=source.placement,
        findings=tuple(findings) or None,
        earlier_methods=earlier_methods(source.name, source.files),
    )
    return metadata, corrections_to_record(corrected, statistics.doubtful(source.missing), rescaled)


def warn_of_lost_tilt_angles(files: Sequence[Path]) -> None:
    """Warn if a source is an MRC file with an extended header, which its store does not keep."""
    if files and read_mrc_metadata(files[0]).extended:
        warn_of_result(
            files[0],
            "its extended header, which may hold tilt angles, is not kept in the results of a project; "
            "to keep it, restore the file to MRC with `emdiffuse enhance`",
        )


def filtered_source(
    source: Source, stripes: bool, brightness: bool, threads: int, journal: Journal = NO_JOURNAL
) -> Source:
    """Look for stripes, and remove them and equalise the brightness if asked; nothing is done twice."""
    if source.artefacts is None:
        source.artefacts = find_artefacts(source, stripes)
    if stripes and source.artefacts and not source.destriped:
        source = DestripedSource(source, source.artefacts)
    return EqualisedSource(source, threads, journal) if brightness and not source.evened else source


def canonical_source(
    source: Source,
    voxel_size: Sequence[float | None] | None,
    images: bool,
    reading: Reading,
    override: bool = False,
) -> CanonicalSource:
    """Return a source as the pipeline sees it. For the parameters and errors see `acquire`."""
    leaves_out_slices = reading.without and not reading.frames
    if images and (reading.damage_mask or leaves_out_slices):
        raise ConfigError(f"{source.name}: `without` and `damage_mask` are for volumes; remove them")
    is_turned = not source.upright
    source = as_upright(source)
    if reading.data_bar == "auto":
        source.look_for_data_bar()
    if source.dtype != source.stored:
        logger.info("%s: %s is stored as %s, with unchanged values", source.name, source.stored, source.dtype)
    size = agreed_voxel_size(source, voxel_size, override, images, not reading.square_pixels)
    source.placement = sized_placement(source, size, images, reading)
    if square_voxel_size(size) != size:
        source = SquarePixelSource(source, size)
        size = square_voxel_size(size)
        logger.info("%s: resampled to square pixels of %.4g nm", source.name, size[1])
    if source.shape[0] < 2 and not images:
        raise DataError(
            f"{source.name}: there is only one slice, but a volume needs two or more; for separate "
            "images set `images: true`"
        )
    return CanonicalSource(source, size, is_turned)


def _log_shape(source: Source, images: bool) -> None:
    depth, height, width = source.shape
    count = plural(depth, "image" if images else "slice")
    logger.info("%s: found %s of %d x %d pixels, %s", source.name, count, height, width, source.dtype.name)


def sized_placement(source: Source, size: Sequence[float], images: bool, reading: Reading) -> Placement:
    """Return a source's placement with the given voxel size, omitting a z spacing that is only a dummy."""
    spacing = None if images or reading.positions else size[0]
    return source.placement.with_voxel_size((spacing, *size[1:]))


def keep_every(
    volume: Path,
    factor: int,
    out: Path,
    name: str,
    thickness: float = 0.0,
    share: WorkerSlot | None = None,
    disturbances: Disturbances | None = None,
) -> None:
    """Make an anisotropic volume from every `factor`-th slice of an acquired one.

    With a `thickness` t (0 to 1, as a fraction of the new spacing), each kept slice is the mean of ``max(t *
    factor, 1)`` consecutive slices, the last one weighted by the remaining fraction. Any `disturbances`
    are added after that. For `share` see `acquire`.
    """
    if factor < 2:
        raise ConfigError(f"factor: {factor} leaves nothing out; give 2 or more")
    original = open_volume(volume)
    provenance = thinning_provenance(name, factor, thickness, original.made, disturbances)
    sources = tuple(source.but(kept_every=factor) for source in original.facts.sources)
    parent = original.facts.dataset or volume.name
    labels = {"dataset": name, "derived_from": parent, "sources": sources_as_json(sources)}
    if reuse_if_current(out, lambda: provenance, lambda: labels):
        return

    # Each kept slice is the weighted mean of a slab of original slices.
    depth, height, width = original.array.shape
    slab_thickness = slab_depth(factor, thickness)
    weights = slab_weights(slab_thickness)
    kept_count = (depth - len(weights)) // factor + 1
    if kept_count < 2:
        raise DataError(
            f"{volume}: a factor of {factor} keeps only one of {depth} slices; choose a smaller factor"
        )

    require_replaceable_folder(out, [volume])
    key = digest(current_build_digest(), provenance.hash)
    with partial_store(out, "acquiring", key, share, reusable_store(out)) as store:
        array = open_shared_array(
            store.path / "0", (kept_count, height, width), original.array.dtype, store.journal
        )
        read = partial(_read_thinned, original, factor, weights, disturbances)
        threads = default_thread_count()
        block = (1, height, width) if disturbances else (1, 1, 1)
        statistics = copy_into_array(
            array, read, original.valid, f"keep-every {name}", store.journal, threads, block
        )

        # A kept slice is missing if its slab contains a missing slice.
        missing_positions = [divmod(z, factor) for z in original.facts.missing]
        missing = sorted({z for z, offset in missing_positions if offset < len(weights) and z < kept_count})
        record = StoredCellStatistics(array, original.valid, missing, statistics.digests)
        record.write(f"keep-every {name}: noise and sharpness", store.journal, threads)
        if share:
            return

        # Intensities are measured on the kept slices only, as the others are ground truth and must not leak.
        intensity = statistics.intensity(str(volume), missing=missing, invert=original.intensity.invert)
        metadata = VolumeMetadata(
            stage="acquire",
            dataset=name,
            made=provenance,
            derived_from=parent,
            factor=Fraction(factor),
            thickness=thickness if len(weights) > 1 else 0.0,
            sources=sources,
            missing=tuple(missing),
            positions=original.facts.positions[::factor][:kept_count],
            artefacts=original.facts.artefacts,
            warnings=original.facts.warnings,
            earlier_methods=original.facts.earlier_methods,
            display=original.facts.display,
            destriped=original.facts.destriped,
            evened=original.facts.evened,
            intensity=intensity,
            valid=original.facts.valid,
            placement=original.facts.placement_after(
                GridStep(shape=array.shape, start=((slab_thickness - 1) / 2, 0, 0), scale=(factor, 1, 1))
            ),
        )

        # The first kept slice lies at the centre of its slab.
        z, y, x = original.voxel_size
        first, *corner = original.translation
        position = (first + z * (slab_thickness - 1) / 2, *corner)
        write_image_metadata(store.path, name, (z * factor, y, x), metadata, position)
        require_same_tissue(out, store.path)
        store.finish()


def _read_thinned(
    volume: Volume, factor: int, weights: NDArray[Any], disturbances: Disturbances | None, box: Box
) -> NDArray[Any]:
    """Return a box of the kept slices; whole slices are disturbed, so that the box does not matter."""
    if disturbances is None:
        return _read_slabs(volume.array, factor, weights, box)
    from emdiffuse.models.microscope import disturb_slice  # which loads PyTorch

    images = []
    for z in range(box[0].start, box[0].stop):
        (image,) = _read_slabs(volume.array, factor, weights, (slice(z, z + 1),))
        image[volume.valid] = cast_to(
            disturb_slice(image[volume.valid], disturbances, volume.intensity.span, z), image.dtype
        )
        images.append(image[box[1:]])
    return np.stack(images)


def _read_slabs(array: Array, factor: int, weights: NDArray[Any], box: Box) -> NDArray[Any]:
    """Return a box of the kept slices, each the weighted mean of consecutive slices of an array."""
    z, *sides = box
    start = z.start * factor
    stop = (z.stop - 1) * factor + 1
    # Part i holds the i-th original slice of every slab.
    parts = (array[(slice(start + i, stop + i, factor), *sides)] for i in range(len(weights)))
    if len(weights) == 1:
        return next(parts)
    mean = sum(weight * part for weight, part in zip(weights, parts, strict=True))
    return cast_to(np.asarray(mean), array.dtype)
