"""Align the slices of a stack in any readable format, outside a workflow.

``OUT.transforms.json`` and the figure ``OUT.png`` are written beside the output. An output named ``OUT.json``
receives only the transforms. See `stacks.estimation` for the method and `stores.transforms` for the format.

* *Odd slices* are defective ones, such as blank or inverted slices. *Screening* finds and corrects them.
* A *stamp* is a text in an output that identifies its input. It is checked before the file is replaced.
"""

from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

from emdiffuse.acquisition.defects.screening import screen_stack
from emdiffuse.config.instruments import IF_NEEDED
from emdiffuse.config.reading import Reading
from emdiffuse.config.sources import parse_source
from emdiffuse.config.voxel_sizes import PartialVoxelSize, complete_voxel_size
from emdiffuse.readers import open_source
from emdiffuse.readers.base import Source
from emdiffuse.readers.labels import open_segmentation, require_intensities
from emdiffuse.registration.stacks.aligned_source import AlignedSource
from emdiffuse.registration.stacks.coverage import describe_common_crop
from emdiffuse.registration.stacks.estimation import StackAlignment, estimate_alignment
from emdiffuse.registration.stacks.external_transforms import transforms_for, warn_of_level
from emdiffuse.registration.stacks.spacing import slice_spacing, spacing_for_alignment
from emdiffuse.registration.stacks.stack_figure import draw_alignment
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.files.manifest import CHECKSUM_PLACEHOLDER, write_checksums
from emdiffuse.runtime.files.outputs import require_replaceable_file
from emdiffuse.runtime.files.replacing import Replacement, prepare_replacement
from emdiffuse.runtime.journal import NO_JOURNAL, Journal
from emdiffuse.runtime.paths import without_folders
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.result_warnings import warn_of_result
from emdiffuse.stores.placement import Placement, VoxelGrid
from emdiffuse.stores.provenance import digest
from emdiffuse.writers import VolumeFormat, format_of, require_writable, write, write_status
from emdiffuse.writers.footprints import Footprint
from emdiffuse.writers.from_source import image_of_source
from emdiffuse.writers.methods import earlier_methods, reading_steps, with_methods
from emdiffuse.writers.same_input import has_same_input
from emdiffuse.writers.stamps import make_stamp, quick_checksums


@dataclass(frozen=True)
class StackOptions:
    """Options of `align_stack`; most of them are described in `aligned`.

    * voxel_size: a size (z, y, x) in nanometers that replaces the file's
    """

    method: str = "elastic"
    transforms: Path | None = None
    reading: Reading = field(default_factory=Reading)
    voxel_size: PartialVoxelSize | None = None
    drift: str = "keep"


def align_stack(path: str, out: Path, options: StackOptions = StackOptions()) -> None:
    """Align a stack and write it in the format of `out`; an aligned stack is copied unchanged."""
    # Open the stack. A segmentation can only be aligned with given transforms.
    if options.transforms:
        warn_of_level(options.transforms, options.reading.level)
    labels = open_segmentation(path, options.reading) if options.transforms else None
    source = labels or open_source(path, repair=True, reading=options.reading, canvas=True)
    if not options.transforms:
        require_intensities(source, options.reading)
    if options.reading.data_bar == "auto" and source.upright and not labels:
        source.look_for_data_bar()
    if options.voxel_size:
        source.voxel_size = complete_voxel_size(options.voxel_size, source.voxel_size)

    # Before any work is done, check that all outputs may be written.
    transforms_only = out.suffix.lower() == ".json"
    stem = out.with_name(out.name.removesuffix(out.suffix).removesuffix(".ome"))
    transforms_file = out if transforms_only else stem.with_name(f"{stem.name}.transforms.json")
    figure = stem.with_name(f"{stem.name}.png")
    inputs = [Path(parse_source(path).path), *source.files]
    inputs += [options.transforms] if options.transforms else []
    input_stamp = make_stamp(path, out, kind="alignment")
    if not transforms_only:
        require_writable(out, inputs, origin=input_stamp)
    for side_file in (transforms_file, figure):
        require_replaceable_file(side_file, inputs, input_stamp)

    spacing = 1.0 if options.transforms else slice_spacing(source)
    stack, alignment = aligned(
        source, spacing, options.method, transforms=options.transforms, drift=options.drift
    )

    # Write the aligned stack, its transforms and the figure.
    outcomes = {file: write_status(file) for file in (out, transforms_file, figure)}
    checksums = quick_checksums(source.files)
    input_stamp = input_stamp.with_content(checksums)
    if transforms_only:
        tissue = Footprint(Placement(raw=VoxelGrid(shape=stack.shape)))
        has_input_of = partial(has_same_input, checksums=checksums)
        prepare_replacement(out, Replacement(tissue=tissue, has_input_of=has_input_of, side_files=[figure]))
    else:
        image = image_of_source(stack, Path(path), options.reading)
        header = image.mrc_metadata.of_slices(alignment.transforms.order)
        image = replace(image, mrc_metadata=header, history=f"{input_stamp}; {image.history}")
        steps = [*reading_steps(options.reading, image), "aligned slice by slice"]
        image = with_methods(image, earlier_methods(path, source.files), steps)
        write(out, replace(image, checksums=checksums), keep=True, side_files=[transforms_file, figure])
    alignment.transforms.write(
        transforms_file,
        stamp=f"{CHECKSUM_PLACEHOLDER}{input_stamp}",
        stack=without_folders(str(path)),
        method=options.method,
        conclusion=alignment.sentence,
    )
    write_checksums(transforms_file)
    draw_alignment(stack.unaligned, stack, alignment.sentence, figure)
    bottom_up = not transforms_only and format_of(out) is VolumeFormat.mrc
    logger.info("%s: %s", out, summarise_alignment(alignment, source, bottom_up))
    logger.info("%s", ", ".join(f"{file}: {status}" for file, status in outcomes.items()))


def summarise_alignment(alignment: StackAlignment, source: Source, bottom_up: bool = False) -> str:
    """Describe how the slices were moved, and which crop of the result all of them cover.

    With `bottom_up`, the rows of the result are counted from the bottom, as in an MRC file.
    """
    # The rows must be flipped if the source counts them from the top and the result from the bottom, or vice
    # versa.
    crop = describe_common_crop(alignment.transforms, flipped=source.upright == bottom_up, bar=source.bar)
    return f"{source.with_file_names(alignment.sentence)} {crop}".rstrip()


def aligned(
    source: Source,
    spacing: float,
    method: str = "elastic",
    tolerance: float = 1.0,
    transforms: Path | None = None,
    journal: Journal = NO_JOURNAL,
    saved: Path | None = None,
    drift: str = "keep",
    any_angle: bool = True,
    pixel_size: float | None = None,
) -> tuple[AlignedSource, StackAlignment]:
    """Return a lazily aligned view of a stack, and the alignment.

    Parameters
    ----------
    source : Source
        The stack as stored.
    spacing : float
        Slice spacing, in pixels. It is raised if the images clearly show a wider one.
    method : str
        The most flexible model that a slice may use: "shift", "rigid", "affine" or "elastic". "if-needed"
        equals "elastic", but does not correct the odd slices of an aligned stack.
    tolerance : float
        Displacement that needs no correction, in pixels; see `Alignment.tolerance`.
    transforms : Path, optional
        File of transforms to apply instead of estimating them.
    journal : Journal, optional
        Shares the measurements among processes, and lets them resume.
    saved : Path, optional
        File that keeps the estimate for later calls with the same settings. It must belong to this source.
    drift : str
        Whether to "keep" or "remove" a steady drift, which looks like oblique tissue.
    any_angle : bool
        Whether to search for slices that are mirrored or rotated far, which the face of a block cannot be.
    pixel_size : float, optional
        Pixel size in nanometers, by default that of the source. With the spacing, it sets the scale at which
        slices are compared.

    Returns
    -------
    stack : AlignedSource
        Resamples the source when it is read.
    alignment : StackAlignment
        The `transforms`, and a `sentence` that summarises them.

    Raises
    ------
    DataError
        If the transforms cannot be read or belong to another stack.
    """
    if drift not in ("keep", "remove"):
        raise ConfigError(f"drift: '{drift}' is unknown; choose keep or remove")
    if transforms:
        source = screen_stack(source)
        alignment = StackAlignment(transforms_for(transforms, source))
        return AlignedSource(source, alignment.transforms), alignment
    spacing = spacing_for_alignment(source, spacing)
    motion_model = "elastic" if method == IF_NEEDED else method

    def load_or_estimate(stack: Source, file: Path | None) -> StackAlignment:
        # A saved alignment is reused only if it has the same key, which is a hash of the settings.
        settings = str(
            (stack.shape, stack.correction_history, float(spacing), motion_model, float(tolerance))
        )
        settings += "" if drift == "keep" else drift
        key = digest(settings if any_angle else f"{settings} upright")
        if file and (saved_alignment := StackAlignment.load(file, key)):
            return saved_alignment
        new_alignment = estimate_alignment(
            stack, spacing, motion_model, tolerance, journal, drift, any_angle, pixel_size
        )
        if file:
            new_alignment.save(file, key)
        return new_alignment

    # If the stack proves to be aligned already, skip the screening of all its slices. A lazy restoration
    # then screens only the slices that it reads.
    if method == IF_NEEDED and source.odd_slices != "keep":
        alignment = load_or_estimate(source, file=None)
        if not (alignment.transforms.moved or alignment.unrelated):
            return AlignedSource(source, alignment.transforms), alignment
    source = screen_stack(source, aligning=True)
    alignment = load_or_estimate(source, saved)
    for warning in alignment.warnings:
        warn_of_result(source.name, source.with_file_names(warning))
    return AlignedSource(source, alignment.transforms), alignment
