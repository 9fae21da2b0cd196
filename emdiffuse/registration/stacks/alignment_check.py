"""Check the alignment of a stack without moving its slices, and store the volume with the verdict.

The shifts between slices are measured as for an alignment, and `judging` turns them into the *quality*: a
dictionary that is saved as the quality file. A *field* is a box (y, x) that is checked in all slices. The
`facts` of a volume are its metadata.
"""

from math import isqrt, prod
from pathlib import Path
from typing import Any

from numpy.typing import NDArray

from emdiffuse.acquisition.defects.examination import findings_with_changes
from emdiffuse.acquisition.defects.repair import is_screened_in_parts
from emdiffuse.config import Alignment
from emdiffuse.core.boxes import Box, shape_of
from emdiffuse.imaging.sampling import tissue_field, tissue_region
from emdiffuse.readers import open_source
from emdiffuse.readers.base import Source
from emdiffuse.readers.corrected import SourceView
from emdiffuse.readers.reasons import warn_once
from emdiffuse.registration.stacks.estimation import measure_and_solve, pixel_size_of
from emdiffuse.registration.stacks.judging import (
    AlignmentQuality,
    describe_lasting_motion,
    describe_unrelated,
    is_unaligned,
    judge_alignment,
)
from emdiffuse.registration.stacks.solving import SolverSettings, can_be_judged, min_field_side
from emdiffuse.registration.stacks.spacing import (
    contradicting_spacing,
    spacing_for_alignment,
)
from emdiffuse.registration.stacks.stack_figure import draw_quality
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.files.atomic import atomic_folder, write_json
from emdiffuse.runtime.files.embedded import PROGRAM
from emdiffuse.runtime.memory import ResultCache
from emdiffuse.runtime.mentions import announce, with_user_paths
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.result_warnings import collect_warnings, collected_warnings, warn_of_result
from emdiffuse.runtime.wording import format_distance
from emdiffuse.stores.array import Array, link_array
from emdiffuse.stores.digests import slice_digests
from emdiffuse.stores.placement import known_pixel_size
from emdiffuse.stores.provenance import Provenance, stage_provenance
from emdiffuse.stores.volume import Volume, open_volume, write_image_metadata
from emdiffuse.writers.footprints import require_same_tissue

MAX_CHECKED_VOXELS = 2**30
"""Maximum number of voxels that one job checks. Of a larger stack, only some fields are checked."""
MAX_HINT_VOXELS = 2**27
"""Maximum number of voxels for the quicker check of `needs_alignment`."""
MIN_FIELD_SIDE = 256
"""Smallest side of a field, in pixels, if a stack is checked only in part."""
CACHE_BYTES = 2**29
"""Memory for decoded chunks, each of which holds a part of many slices."""


class CachedVolume(SourceView):
    """An acquired volume as a source that is read slice by slice."""

    def __init__(self, volume: Volume) -> None:
        volume.array.require_whole()  # the reader would advise filling a lost shard instead of repairing it
        self.wrap(open_source(volume.path))
        if made := volume.facts.made:
            self.masked = made.reading().get("nan") == "mask"
        self.odd_slices = "keep"  # acquisition has screened them
        self.missing = volume.facts.missing
        self.findings = volume.facts.findings or ()
        self.bar = self.shape[1] - volume.valid[0].stop  # rows of the microscope's data bar
        self.evenly_spaced = not volume.facts.positions
        self.stored_digests = slice_digests(volume)
        self._cached = Array(volume.array.path, CACHE_BYTES)

    def _read(self, z0: int, z1: int, y: slice, x: slice) -> NDArray[Any]:
        return self._cached[slice(z0, z1), y, x]


def check_stack(
    source: Source, spacing: float, tolerance: float = 1.0, voxels: int = MAX_CHECKED_VOXELS
) -> AlignmentQuality:
    """Return the quality of a stack's alignment, without moving it.

    * spacing: the distance between slices, in pixels.
    * tolerance: the displacement that is tolerated, in pixels.
    * voxels: the maximum number of voxels to read.
    """
    settings = SolverSettings(spacing, tolerance=tolerance, pixel_size=pixel_size_of(source))
    tissue = tissue_region(source.voxels, source.valid)
    fields = _checked_fields(source, tissue, voxels // source.shape[0], spacing)
    qualities = [
        judge_alignment(*measure_and_solve(source, field, settings), settings, field, is_applied=False)
        for field in fields
    ]
    quality = min(qualities, key=lambda result: result["aligned"])
    if fields != [tissue]:
        fraction = sum(prod(shape_of(field)) for field in fields) / prod(shape_of(tissue))
        where = "the centre and in corners" if len(fields) > 1 else "the centre"
        quality["conclusion"] += (
            f" Only {100 * fraction:.2f} % of the field was checked, in {where}; an alignment measures all."
        )
    return quality


def _checked_fields(source: Source, tissue: Box, pixels: int, spacing: float) -> list[Box]:
    """Return the fields to check, within a budget of `pixels` per slice.

    This is the whole box of the `tissue` if it fits. Otherwise, it is a field at the centre and as many of
    the four corners as fit, because rotation, compression and displaced tiles show most in the corners.
    """
    side = max(isqrt(pixels // 5), MIN_FIELD_SIDE, int(min_field_side(spacing)) + 1)
    if prod(shape_of(tissue)) <= max(pixels, side**2):
        return [tissue]
    top, left = (slice(axis.start, min(axis.start + side, axis.stop)) for axis in tissue)
    bottom, right = (slice(max(axis.stop - side, axis.start), axis.stop) for axis in tissue)
    fields = [tissue_field(source.voxels, side, source.valid), (top, left), (bottom, right)]
    if top != bottom and left != right:
        fields += [(top, right), (bottom, left)]
    return fields[: max(pixels // side**2, 1)]


def needs_alignment(source: Source, spacing: float) -> bool:
    """Return whether a stack needs alignment; if not, warn of slices that show unrelated tissue."""
    if not can_be_judged(source.shape[1:], spacing):
        return False
    quality = check_stack(source, spacing, voxels=MAX_HINT_VOXELS)
    if (quality["unrelated"] or not quality["aligned"]) and not is_screened_in_parts(source):
        from emdiffuse.acquisition.defects.screening import screen_stack

        # Defective slices also look displaced, so check again after they have been corrected.
        corrected = screen_stack(source)
        if corrected.correction_history != source.correction_history:
            quality = check_stack(corrected, spacing, voxels=MAX_HINT_VOXELS)
    if quality["unrelated"] and quality["aligned"]:
        warn_once("%s: %s", source.name, source.with_file_names(describe_unrelated(quality["unrelated"])))
    return not quality["aligned"]


def check_volume(volume: Volume, tolerance: float) -> AlignmentQuality:
    """Return the quality of a stored volume."""
    z, _, x = volume.voxel_size
    source = CachedVolume(volume)
    return check_stack(source, spacing_for_alignment(source, z / x), tolerance)


def check_alignment(volume: Path, alignment: Alignment, out: Path, quality: Path, figure: Path) -> None:
    """Check a volume, write its quality file and a figure, and hard-link it to `out`.

    Raise `DataError` instead of linking if most slices are far out of alignment, unless the user has chosen
    the method `check`, and so wants them left as they are.
    """
    opened = open_volume(volume)
    report = quality_report(opened, check_volume(opened, alignment.tolerance))
    if report["unrelated"]:
        unrelated = opened.facts.with_file_names(describe_unrelated(report["unrelated"]))
        logger.warning("%s: %s", report["dataset"], unrelated)
        report["conclusion"] += f" However, {describe_unrelated(report['unrelated'])}."
    for remark in (describe_lasting_motion(report, known_pixel_size(opened.voxel_size[2])), report["caveat"]):
        if remark:
            report["conclusion"] += f" {remark}"
    write_json(quality, report)
    draw_quality(report, figure)
    if is_unaligned(report) and alignment.method != "check":
        reason = opened.facts.with_file_names(report["reason"])
        raise DataError(
            f"{volume}: the slices are not aligned: {reason}; set `alignment: {{method: elastic}}` "
            "to align them, or raise `alignment.tolerance` of the dataset"
        )
    with collect_warnings():
        link_registered(opened, report, out)


def quality_report(volume: Volume, quality: AlignmentQuality) -> dict[str, Any]:
    """Return the content of the quality file."""
    dataset = volume.facts.dataset or volume.path.name.split(".")[0]
    return {"program": PROGRAM, "dataset": dataset, **quality, "doubt": _doubt_about_spacing(volume)}


def _doubt_about_spacing(volume: Volume) -> str:
    """Return a clause on a slice spacing that the images contradict, or else nothing."""
    z, _, x = volume.voxel_size
    estimate = contradicting_spacing(CachedVolume(volume), z / x) if volume.facts.kind == "volume" else None
    if estimate is None:
        return ""
    stated, suggested = (format_distance(pixels, known_pixel_size(x)) for pixels in (z / x, estimate))
    return f"the slices are stated to be {stated} apart, but the images suggest about {suggested}"


def link_registered(
    volume: Volume,
    report: dict[str, Any],
    out: Path,
    provenance: Provenance | None = None,
    memory: ResultCache | None = None,
) -> None:
    """Hard-link a volume to `out`, and add a summary of its quality file to the metadata.

    * report: the content of the quality file.
    * provenance: that of the result; by default, a registration without settings.
    * memory: the cached results of the alignment, which are stored with the volume.
    """
    name = report["dataset"]
    conclusion = volume.facts.with_file_names(report["conclusion"])
    if not report["aligned"] or report["jumps"]:
        warn_of_result(name, conclusion)
    elif report["conclusive"]:
        logger.info("%s: %s", name, conclusion)
    else:
        announce("%s: %s", name, conclusion)
    summary = {
        key: value
        for key, value in report.items()
        if key not in ("program", "dataset", "pairs", "slices", "regions", "reason", "caveat")
    }
    metadata = volume.facts.but(warnings=collected_warnings(volume.facts.warnings))
    if metadata.findings is not None:  # derived volumes and those of earlier versions were never examined
        with with_user_paths({volume.path: name}):  # an aligned volume still lies in its work folder
            metadata = metadata.but(findings=findings_with_changes(volume, CachedVolume(volume)))
    with atomic_folder(out, [volume.path]) as temporary:
        link_array(volume.array.path, temporary / "0")
        if memory is not None:
            memory.copy_results_to(temporary)
        made = provenance or stage_provenance("register", name, {}, volume.made)
        metadata = metadata.but(stage="register", made=made, alignment=summary)
        write_image_metadata(temporary, name, volume.voxel_size, metadata, volume.translation)
        require_same_tissue(out, temporary)
