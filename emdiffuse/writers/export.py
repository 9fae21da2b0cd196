"""Export a volume, an image or a movie of any readable format for other programs.

Coarser levels of an OME-Zarr are copied, unless a reading option is given, it is opened as labels, labels are
cast to another type, voxels are resampled, or axes are rearranged. Intensities are changed only by `bits`.

*Labels* are a segmentation, whose values are object IDs and must not be interpolated or rescaled. An output
records its *history* (a line on how it was made), its *placement* (where its voxels lie in the raw data), and
a *stamp* that identifies its input, so that an export replaces only its own earlier version.
"""

import contextlib
from collections.abc import Sequence
from dataclasses import replace
from math import prod
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config.reading import Reading
from emdiffuse.config.sources import parse_source
from emdiffuse.config.voxel_sizes import complete_voxel_size
from emdiffuse.imaging.voxels import LazyVoxels, Voxels
from emdiffuse.readers import open_source
from emdiffuse.readers.base import DTYPES
from emdiffuse.readers.continuity import CANNOT_TELL
from emdiffuse.readers.corrected import as_upright
from emdiffuse.readers.formats.zarr import read_node
from emdiffuse.readers.labels import open_labels, open_segmentation, warp_labels
from emdiffuse.readers.ome_images import StoredImage, declares_image, find_images
from emdiffuse.readers.placing import require_overlap
from emdiffuse.readers.separate_images import are_separate_images
from emdiffuse.readers.stacks import open_stack
from emdiffuse.readers.state import fingerprint_files
from emdiffuse.runtime.errors import ConfigError, DataError, EmdiffuseError, StoreError
from emdiffuse.runtime.files.additions import image_metadata
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.wording import format_sides
from emdiffuse.stores.array import CHUNK_SHAPE
from emdiffuse.stores.facts import EMPTY_LAYER, DisplayHints
from emdiffuse.stores.placement import PLACEMENT_ATTRIBUTE, GridStep, Placement, known_pixel_size
from emdiffuse.writers import VolumeFormat, require_writable, write
from emdiffuse.writers.from_source import display_settings, image_of_source
from emdiffuse.writers.label_grids import mapping_to_labels
from emdiffuse.writers.levels import read_shards
from emdiffuse.writers.methods import describe_grid, earlier_methods, reading_steps, with_methods
from emdiffuse.writers.output_image import OutputImage
from emdiffuse.writers.stamps import Stamp, make_stamp, quick_checksums
from emdiffuse.writers.tiff import without_calibration
from emdiffuse.writers.views import resample_labels, resample_voxels, rescale_intensity

MAX_RESAMPLING_FACTOR = 64.0
"""Largest ratio between the sizes of a new and an old voxel, either way."""
PERCENTILE_SAMPLES = 2**20
"""Number of voxels from which percentiles are taken."""
CLIPPED_PERCENT = 0.1
"""Percentage of the voxels beyond each percentile."""
OUTLIER_RANGE_RATIO = 3
"""The extremes are outliers if the full range exceeds the range between the percentiles by this factor."""


def export_volume(
    source: Path | str,
    out: Path,
    format: VolumeFormat | None = None,
    bits: int | None = None,
    span: tuple[float, float] | None = None,
    voxel_size: Sequence[float | None] | None = None,
    reading: Reading | None = None,
    labels: bool | None = None,
    like: Path | str | None = None,
    drawn_on: Path | str | None = None,
    in_pixels: bool = False,
) -> None:
    """Write anything that ``enhance`` reads, or labels, in another format, atomically.

    * format: by default, that of the extension of `out`.
    * bits: 8 or 16, to map the intensities to unsigned integers.
    * span: the intensities that are mapped to the ends of that range; by default, the display range.
    * voxel_size: (z, y, x) in nanometers. Without `like`, the output is resampled to it. With `like`, it
      only states the voxel size of the stack as the microscope acquired it, for files that do not record it.
    * labels: whether the values are labels, which are kept; by default, this is detected.
    * like: a volume onto whose grid the labels are resampled.
    * drawn_on: the volume whose grid the labels have.
    * in_pixels: whether `voxel_size` counts voxels of the source, which then need not state their size.
    """
    inputs = [parse_source(str(path)).path for path in (source, like, drawn_on) if path is not None]
    reading = reading or Reading()
    input_stamp = make_stamp(source, out, reading, "export")
    require_writable(out, inputs, format, input_stamp._replace(source_name=Path(source).name))

    # Open the source as labels on another grid, or as an image.
    methods = ""
    steps = []
    if like is not None:
        if labels is False:
            raise ConfigError("--like: this resamples labels; omit it, or omit `--no-labels`")
        image = _labels_on_grid(source, reading, like, voxel_size, drawn_on)
    elif drawn_on is not None:
        raise ConfigError("--drawn-on: this is for resampling labels; add `--like`, or omit it")
    else:
        if labels is None and span:  # a range is given only for intensities
            labels = False
        image = _open_image(source, reading, labels)
        methods = earlier_methods(source, image.files)
        steps += reading_steps(reading, image)
        if voxel_size is not None:
            image = (bin_image if in_pixels else resample_image)(image, voxel_size, source)
            steps.append(f"resampled to {describe_grid(image)}")

    # Convert the data type.
    if bits is not None:
        keeps_values = image.has_object_ids and not span
        converted = (
            _cast_labels(image, bits, source) if keeps_values else convert_bit_depth(image, bits, span)
        )
        if not keeps_values and converted is not image:
            steps.append(f"scaled to {bits} bits")
        image = converted
    image = with_methods(image, methods, steps)

    request = repr((bits, span, voxel_size, reading, labels, like, drawn_on, in_pixels))
    write_export(image, out, format, input_stamp, request)


def open_result(store: Path) -> OutputImage:
    """Open a restored store as an image, with its methods paragraph."""
    image = _open_image(store, Reading(), labels=False)
    return with_methods(image, earlier_methods(store, image.files), [])


def write_export(
    image: OutputImage, out: Path, format: VolumeFormat | None, input_stamp: Stamp, request: str = ""
) -> None:
    """Write an image with its stamp. An interrupted call resumes for the same files and `request`."""
    checksums = input_stamp.checksums() if input_stamp.content else quick_checksums(image.files)
    history = f"{input_stamp.with_content(checksums)}; {image.history}"
    image = replace(image, history=history, checksums=checksums, parallel=True)
    # A source without local files, such as a URL, may have changed unnoticed, and so never resumes.
    identity = fingerprint_files(image.files) + repr((format, request, history)) if image.files else ""
    outcome = write(out, image, format, keep=True, identity=identity)
    logger.info("%s: %s", out, outcome)


def _open_image(source: Path | str, reading: Reading, labels: bool | None) -> OutputImage:
    """Open a source as an image or as labels."""
    path = Path(source)
    if labels:
        return image_of_source(open_labels(source, reading), path, reading)
    if labels is None and (segmentation := open_segmentation(source, reading)):
        logger.info("%s: these are labels, whose values are kept; `--no-labels` reads an image", source)
        return image_of_source(segmentation, path, reading)

    # An OME-Zarr store that is read whole keeps its coarser levels, if its axes are in our order.
    try:
        images = find_images(path) if path.is_dir() and reading == Reading() else []
    except EmdiffuseError:  # a folder of another format, or a store that only the readers understand
        images = []
    if images:
        image = _main_image(path, images)
        if "".join(image.axes) in ("zyx", "tyx"):
            return _image_of_store(path, image)
        return image_of_source(open_source(path / image.group), path, reading)

    # Anything else goes through the general readers.
    opened = open_source(source, reading=reading)
    is_declared_stack = not path.is_dir() or opened.stated_size[0] or reading.cropped_slices or reading.step
    if opened.separate and not is_declared_stack and are_separate_images(opened.files):
        pattern = (path / f"*{opened.files[0].suffix}").as_posix()
        raise DataError(
            f"{source}: {CANNOT_TELL}; if they are, give '{pattern}' in quotes, and otherwise export "
            "each file"
        )
    return image_of_source(opened, path, reading)


def _labels_on_grid(
    source: Path | str,
    reading: Reading,
    like: Path | str,
    acquired_voxel_size: Sequence[float | None] | None,
    drawn_on: Path | str | None,
) -> OutputImage:
    """Return labels on the grid of a volume, by nearest neighbour."""
    labels = open_labels(source, reading)
    volume = open_stack(like, Reading(), repair=True)
    annotated = None
    if drawn_on is not None:  # labels whose image is gone may stand for it
        annotated = labels if Path(drawn_on) == Path(source) else open_stack(drawn_on, Reading(), repair=True)
    voxel_size = None
    if acquired_voxel_size is not None:
        voxel_size = [side for side in complete_voxel_size(acquired_voxel_size, labels.voxel_size) if side]
        if len(voxel_size) < 3:
            raise DataError(
                f"{source}: the file lacks the other sides of its voxels; give `--voxel-size Z,Y,X`"
            )
    mapping = mapping_to_labels(volume, labels, voxel_size, annotated)
    require_overlap(mapping, labels.placement, volume.placement, labels.name)

    # The result has the geometry of the volume, and the values and the name of the labels.
    image = image_of_source(labels, Path(source), reading)
    return replace(
        image_of_source(volume, Path(like), Reading()),
        voxels=warp_labels(as_upright(labels), mapping, volume.shape).voxels,
        display=DisplayHints(),
        name=image.name,
        has_object_ids=True,
        history=f"{image.history} on the grid of {Path(like).name}",
        tiff_metadata=None,
        mrc_metadata=image.mrc_metadata,
        block=(1, *volume.shape[1:]),
        files=[*labels.files, *volume.files, *(annotated.files if annotated else ())],
    )


def _cast_labels(labels: OutputImage, bits: int, source: Path | str) -> OutputImage:
    """Return labels as unsigned integers of the given depth; one that does not fit is refused when read."""
    dtype = np.dtype(f"uint{bits}")

    def read(box: Any) -> NDArray[Any]:
        values = np.asarray(labels.voxels[box])
        narrow = values.astype(dtype)
        changed = narrow != values
        if changed.any():
            raise DataError(
                f"{source}: the label {values[changed][0]} does not fit {bits} bits; omit `--bits`"
            )
        return narrow

    voxels = LazyVoxels(labels.voxels.shape, dtype, read)
    return replace(labels, voxels=voxels, coarser_levels=(), tiff_metadata=None)


def _image_of_store(path: Path, image: StoredImage) -> OutputImage:
    """Return an image of an OME-Zarr store whose axes are in our order, with all levels."""
    group = path / image.group
    finest, *coarser_levels = (_open_level(group, image, number) for number in range(len(image.levels)))
    display = DisplayHints()
    placement = None
    block = CHUNK_SHAPE
    with contextlib.suppress(EmdiffuseError):
        source = open_source(group)
        display = display_settings(source)
        placement = source.placement.for_copy()
        block = source.block
    history = str(image_metadata(group).get("description", f"exported from {path.name}"))

    # A store that emdiffuse wrote may hold unrelated images, whose spacing along z is only a placeholder.
    facts = image.facts.get("emdiffuse") or {}
    is_separate_images = facts.get("kind") == "images" and not facts.get("survey", {}).get("has_spacing")

    # Keep the voxel size and the position only along axes that have a physical unit.
    size_z, size_y, size_x = (
        side if unit == "nanometer" else None for side, unit in zip(image.scale, image.units, strict=True)
    )
    if is_separate_images and _lacks_pixel_size(image):
        size_z = size_y = size_x = None
    positions_and_sides = zip(image.translation, (size_z, size_y, size_x), strict=True)
    front, top, left = (position if side else 0.0 for position, side in positions_and_sides)
    return OutputImage(
        finest,
        voxel_size=(None if is_separate_images else size_z, size_y, size_x),
        origin=(front, top, left),
        volume=not (is_separate_images or display.frames),
        display=display.but(window=display.window or image.contrast),
        name=image.name,
        has_object_ids=finest.dtype.kind in "iu" and finest.dtype.itemsize > 2,  # integers over 16 bits
        history=history,
        coarser_levels=coarser_levels,
        scales=[(z, y, x) for z, y, x in image.factors[1:]],  # downsampling of each coarser level
        placement=placement,
        block=block,
        files=[group / image.levels[0]],
    )


def _lacks_pixel_size(image: StoredImage) -> bool:
    """Return whether the scale in a store that emdiffuse wrote is only a placeholder for an unknown size."""
    record = image.facts["emdiffuse"].get(PLACEMENT_ATTRIBUTE)
    with contextlib.suppress(ValueError):  # earlier versions did not record it
        return Placement.model_validate(record).raw.voxel_size[2] is None
    return known_pixel_size(image.scale[2]) is None


def _main_image(path: Path, images: Sequence[StoredImage]) -> StoredImage:
    """Return the only image of a store, or the one that its root declares."""
    first, *others = [image for image in images if image.group != EMPTY_LAYER] or images
    if not others:
        return first
    if first.group not in ("", "restored") or not declares_image(path):
        names = ", ".join(image.name for image in (first, *others))
        raise StoreError(
            f"{path}: there are several images ({names}); name one, such as {path / first.group}"
        )
    logger.info(
        "%s: its main image is exported; to export %s, name it, as in %s",
        path, " or ".join(image.name for image in others), path / others[0].group,
    )  # fmt: skip
    return first


def _open_level(group: Path, image: StoredImage, number: int) -> Voxels:
    """Return a level of an image: through our readers, which detect damage, unless it holds labels."""
    path = group / image.levels[number]
    _, metadata = read_node(str(path), required=False)
    if metadata and metadata.get("data_type") not in DTYPES:  # Zarr 2 names its types differently
        import zarr  # imported here, because that is slow

        array = zarr.open_array(path, mode="r")
        if array.dtype.name not in DTYPES:
            return array
    # A store that emdiffuse wrote has NaN only where its input was masked.
    reading = Reading(level=number, nan="mask" if "emdiffuse" in image.facts else "refuse")
    return open_source(group, reading=reading).voxels


def resample_image(image: OutputImage, voxel_size: Sequence[float | None], source: Path | str) -> OutputImage:
    """Return an image resampled to another voxel size, covering the same region."""
    stated_sides = list(image.voxel_size)
    new_size = [float(side or 0) for side in complete_voxel_size(voxel_size, image.voxel_size)]
    single_image = image.voxels.shape[0] == 1 and stated_sides[0] is None
    if image.display.frames or single_image:  # a movie or a single image has no z to resample
        stated_sides[0] = new_size[0] = 1.0
    old_size = [side for side in stated_sides if side]
    if len(old_size) < len(stated_sides):
        raise DataError(
            f"{source}: does not state its voxel size, so it cannot be resampled to another one; give the "
            "size in pixels, such as `--voxel-size 1,2,2px`"
        )
    factors = [after / before for before, after in zip(old_size, new_size, strict=True)]
    if not all(1 / MAX_RESAMPLING_FACTOR <= factor <= MAX_RESAMPLING_FACTOR for factor in factors):
        stated_size = format_sides(old_size)
        raise DataError(
            f"{source}: its voxels have {stated_size} nm; choose a `--voxel-size` that is closer to it"
        )

    resample = resample_labels if image.has_object_ids else resample_voxels
    voxels = resample(image.voxels, factors)
    # The origin is the centre of the first voxel. Its corner stays in place, so the centre moves.
    axes = zip(image.origin, old_size, new_size, strict=True)
    z, y, x = (centre + (after - before) / 2 for centre, before, after in axes)
    spacing = image.voxel_size[0] if factors[0] == 1 else new_size[0]
    placement = image.placement
    if placement:
        placement = placement.then(GridStep.resampling(voxels.shape, factors))
    return replace(
        image,
        voxels=voxels,
        placement=placement,
        voxel_size=(spacing, new_size[1], new_size[2]),
        origin=(z, y, x),
        coarser_levels=(),
        labels=(),
        tiff_metadata=image.tiff_metadata.without_private_tags() if image.tiff_metadata else None,
    )


def bin_image(image: OutputImage, binning: Sequence[float | None], source: Path | str) -> OutputImage:
    """Return an image whose voxels span `binning` (z, y, x) of its own; unknown sizes stay unknown."""
    z, y, x = old_size = [side or 1.0 for side in image.voxel_size]
    new_size = [side * (count or 1) for side, count in zip(old_size, binning, strict=True)]
    binned = resample_image(replace(image, voxel_size=(z, y, x)), new_size, source)
    spacing, height, width = (old and new for old, new in zip(image.voxel_size, new_size, strict=True))
    return replace(
        binned, voxel_size=(spacing, height, width), origin=binned.origin if width else image.origin
    )


def convert_bit_depth(image: OutputImage, bits: int, span: tuple[float, float] | None) -> OutputImage:
    """Return an image with unsigned integers of the given depth; values beyond the span are clipped."""
    dtype = np.dtype(f"uint{bits}")
    if image.voxels.dtype == dtype and span is None:
        return image
    low, high = span or image.display.window or _intensity_range(image.voxels)
    if high <= low and span is None:  # a constant image
        high = low + 1
    largest = int(np.iinfo(dtype).max)
    mapping = f"{bits} bits: 0 stands for {low:g}, {largest} for {high:g}"
    logger.info("%s; values beyond are clipped (`--range` sets others)", mapping)
    return replace(
        image,
        voxels=rescale_intensity(image.voxels, low, high, dtype),
        coarser_levels=[rescale_intensity(level, low, high, dtype) for level in image.coarser_levels],
        display=image.display.but(window=(0.0, float(largest))),
        history=f"{image.history}; {mapping}",
        tiff_metadata=without_calibration(image.tiff_metadata) if image.tiff_metadata else None,
    )


def _intensity_range(voxels: Voxels) -> tuple[float, float]:
    """Return the smallest and the largest value, or percentiles if those are dead or hot pixels."""
    random = np.random.default_rng(0)
    lowest = np.inf
    highest = -np.inf
    samples = []
    for _, values in read_shards(voxels, "range of intensities"):
        values = values[np.isfinite(values)]
        if not values.size:
            continue
        lowest = min(lowest, float(values.min()))
        highest = max(highest, float(values.max()))
        # Sample each part of the volume in proportion to its size.
        count = 1 + PERCENTILE_SAMPLES * values.size // prod(voxels.shape)
        samples.append(random.choice(values, count))
    if not samples:
        return 0.0, 1.0
    low, high = np.percentile(
        np.concatenate(samples).astype(float), (CLIPPED_PERCENT, 100 - CLIPPED_PERCENT)
    ).tolist()
    has_outliers = 0 < OUTLIER_RANGE_RATIO * (high - low) < highest - lowest
    return (low, high) if has_outliers else (lowest, highest)
