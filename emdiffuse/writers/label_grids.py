"""Map the voxels of a volume to those of a segmentation (*labels*) of the same tissue, for ``export --like``.

The `placement` of a file says where its voxels lie: it has the grid of the `raw` data, and the `steps`, such
as a crop or a restoration, that lead from there. If emdiffuse wrote the file, `placement.earlier` is the
placement that the file records. `locate_layer` finds the map between two placements.

The *measured* slices are the acquired ones; a *restored* volume has more slices, and cubic voxels.
"""

from collections.abc import Sequence
from itertools import product
from math import isclose
from pathlib import Path

from emdiffuse.readers.base import Source
from emdiffuse.readers.contents import format_shape
from emdiffuse.readers.mirroring import require_recorded_directions
from emdiffuse.readers.placing import locate_layer, original_placement
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.progress import logger
from emdiffuse.stores.placement import VOXEL_SIZE_TOLERANCE, CoordinateMap, Placement, VoxelGrid
from emdiffuse.writers.footprints import open_output
from emdiffuse.writers.stamps import is_result_of
from emdiffuse.writers.unrecorded import raw_voxel_size

REMEDY = "name the volume that they were drawn on with `--drawn-on`, or give their `--voxel-size`"


def mapping_to_labels(
    volume: Source,
    labels: Source,
    measured_size: Sequence[float] | None = None,
    drawn_on: Source | None = None,
) -> CoordinateMap:
    """Return the coordinate map from a volume to labels.

    * measured_size: the voxel size of the measured slices, for a file that does not state it.
    * drawn_on: the volume on which the labels were drawn.
    """
    require_recorded_directions([labels, drawn_on or volume])
    if drawn_on is None:
        mapping, is_certain = _locate(volume, labels, measured_size, REMEDY)
        if not is_certain:
            raise DataError(
                f"{labels.name}: these labels lie on other slices than {volume.name}, and nothing records "
                "whether an alignment has moved those; name the volume that they were drawn on with "
                "`--drawn-on`"
            )
        if _fits_both_sides_of_alignment(volume, labels):
            raise DataError(
                f"{labels.name}: these labels fit both the aligned stack from which {volume.name} was made "
                "and its raw slices; name the one that they were drawn on with `--drawn-on`"
            )
        _refuse_labels_of_aligned_twin(volume, labels)
        return mapping

    # Chain two maps: from the volume to the annotated one, and from that to the labels.
    require_recorded_directions([drawn_on, volume])
    to_annotated, is_certain = _locate(volume, drawn_on, measured_size, "give the measured `--voxel-size`")
    if not is_certain:
        logger.warning(
            "%s: neither it nor %s records their restoration, so the slices are taken to be evenly spaced "
            "and not aligned; if they were, name the result as emdiffuse wrote it",
            drawn_on.name,
            volume.name,
        )
    remedy = f"give them the shape of {drawn_on.name}, or save them with their voxel size and position"
    to_labels = locate_layer(
        labels.placement.but(earlier=None), Placement(raw=drawn_on.placement.raw), labels.name, remedy=remedy
    )
    return CoordinateMap((*to_annotated.moves, *to_labels.moves))


def _locate(
    volume: Source, labels: Source, measured_size: Sequence[float] | None, remedy: str
) -> tuple[CoordinateMap, bool]:
    """Return the map from a volume to labels, and whether no unrecorded restoration lies between them."""
    layer = labels.placement.for_copy()
    target = volume.placement.for_copy()
    if not (labels.placement.earlier or volume.placement.earlier):
        return _locate_without_records(volume, labels, measured_size, remedy)
    if measured_size and not labels.placement.earlier:
        layer = layer.with_voxel_size(measured_size)
    if _fits_both_sides_of_alignment(volume, labels):  # the aligned file has a record, so this is the raw one
        target = Placement(raw=original_placement(target).raw, steps=target.all_steps)

    # Labels were drawn on the volume itself if they have its shape or its slices, but not the earlier ones.
    *earlier_grids, own_grid = target.grids
    has_new_shape = layer.shape == own_grid.shape and layer.shape not in [old.shape for old in earlier_grids]
    has_new_slices = _have_same_slices(layer.raw, own_grid) and not _have_same_slices(layer.raw, target.raw)
    if (has_new_shape and not labels.placement.earlier) or has_new_slices:
        target = Placement(raw=volume.placement.raw)
    is_certain = any(_have_same_slices(*grids) for grids in product(layer.grids, target.grids))
    return locate_layer(layer, target, labels.name, remedy=remedy), is_certain


def _locate_without_records(
    volume: Source, labels: Source, measured_size: Sequence[float] | None, remedy: str
) -> tuple[CoordinateMap, bool]:
    """Locate labels by shapes and voxel sizes alone; see `_locate`."""
    unmoved_size = raw_voxel_size(Path(volume.name))
    measured_size = measured_size or (None if labels.voxel_size else unmoved_size)

    # Take the file with fewer slices for the measured one, and fill in the voxel sizes that are missing.
    labels_are_coarser = labels.shape[0] <= volume.shape[0]
    layer, target = labels.placement, volume.placement
    measured, restored = (layer, target) if labels_are_coarser else (target, layer)
    if measured_size:
        measured = measured.with_voxel_size(measured_size)
    pixel = measured.raw.voxel_size[2]
    same_pixels = restored.shape[1:] == measured.shape[1:] and restored.shape != measured.shape
    if is_assumed := bool(pixel and same_pixels and not restored.raw.has_pixel_size):
        restored = restored.with_voxel_size((pixel, pixel, pixel))  # restored voxels are always cubes

    layer, target = (measured, restored) if labels_are_coarser else (restored, measured)
    mapping = locate_layer(layer, target, labels.name, remedy=remedy)
    if is_assumed and not mapping.rounded:
        raise DataError(
            f"{labels.name}: its {format_shape(labels.shape)} voxels do not cover the region of the "
            f"{format_shape(volume.shape)} of {volume.name}; {remedy}"
        )
    is_unmoved_result = bool(unmoved_size and labels_are_coarser)
    return mapping, is_unmoved_result or _have_same_slices(layer.raw, target.raw)


def _have_same_slices(first: VoxelGrid, second: VoxelGrid) -> bool:
    """Return whether two grids may differ only by a crop or by binning, and not by filled gaps."""
    (spacing, _, pixel), (other_spacing, _, other_pixel) = first.voxel_size, second.voxel_size
    if first.shape == second.shape:
        return True
    if not (spacing and pixel and other_spacing and other_pixel):
        return True
    ratio = spacing / other_spacing
    return any(isclose(ratio, same, rel_tol=VOXEL_SIZE_TOLERANCE) for same in (1, pixel / other_pixel))


def _fits_both_sides_of_alignment(volume: Source, labels: Source) -> bool:
    """Return whether a volume was made from an aligned file, and plain labels also fit its raw slices."""
    target = volume.placement.for_copy()
    if labels.placement.earlier or target.earlier is None:
        return False
    is_aligned = any(step.alignment for step in target.earlier.all_steps)
    return is_aligned and labels.shape == target.raw.shape == original_placement(target).raw.shape


def _refuse_labels_of_aligned_twin(volume: Source, labels: Source) -> None:
    """Refuse labels that fit a volume as well as an aligned result of it that lies beside either file."""
    if labels.placement.earlier:
        return
    source = Path(volume.name)
    folders = {path.parent for path in (source, Path(labels.name)) if path.exists()}
    for path in sorted(path for folder in folders for path in folder.glob("*")):
        result = open_output(path) if is_result_of(path, source) else None
        steps = result.placement.all_steps if result and result.shape == labels.shape else ()
        if any(step.alignment for step in steps):
            raise DataError(
                f"{labels.name}: these labels fit both {volume.name} and its aligned result {path}; name "
                "the one that they were drawn on with `--drawn-on`"
            )
