"""Map the voxels of a volume to those of a segmentation (*labels*) of the same tissue, for ``export --like``.

The `placement` of a file says where its voxels lie: it has the grid of the `raw` data, and the `steps`, such
as a crop or a restoration, that lead from there. If emdiffuse wrote the file, `placement.earlier` is the
placement that the file records. `locate_layer` finds the map between two placements.

The *measured* slices are the acquired ones; a *restored* volume has more slices, and cubic voxels.
"""

from collections.abc import Sequence
from pathlib import Path

from emdiffuse.readers.base import Source
from emdiffuse.readers.contents import format_shape
from emdiffuse.readers.mirroring import require_recorded_directions
from emdiffuse.readers.placing import locate_layer
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.progress import logger
from emdiffuse.stores.placement import CoordinateMap, Placement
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
    * drawn_on: the volume on which the labels were drawn, if that is another one.
    """
    require_recorded_directions([labels, drawn_on or volume])

    # Chain two maps: from the volume to the annotated one, and from that to the labels.
    if drawn_on is not None:
        label_placement = labels.placement.but(earlier=None)
        remedy = f"give them the shape of {drawn_on.name}, or save them with their voxel size and position"
        annotated_to_labels = locate_layer(
            label_placement, Placement(raw=drawn_on.placement.raw), labels.name, remedy=remedy
        )
        return CoordinateMap(
            (*mapping_to_labels(volume, drawn_on, measured_size).moves, *annotated_to_labels.moves)
        )

    # Use the placements that the files record, if at least one does.
    label_placement = labels.placement.for_copy()
    target = volume.placement.for_copy()
    if labels.placement.earlier or volume.placement.earlier:
        # If the labels have the volume's shape, and no earlier grid had it, they were drawn on the volume.
        is_new_shape = all(grid.shape != volume.shape for grid in target.grids[:-1])
        if target.steps and is_new_shape and not labels.placement.earlier and labels.shape == volume.shape:
            target = Placement(raw=volume.placement.raw)
        if measured_size and not labels.placement.earlier:
            label_placement = label_placement.with_voxel_size(measured_size)
        return locate_layer(label_placement, target, labels.name, remedy=REMEDY)

    # Otherwise only shapes and voxel sizes are known.
    measured_size = measured_size or (None if labels.voxel_size else raw_voxel_size(Path(volume.name)))
    return _mapping_without_provenance(label_placement, target, measured_size, labels.name, volume.name)


def _mapping_without_provenance(
    labels: Placement, volume: Placement, measured_size: Sequence[float] | None, name: str, volume_name: str
) -> CoordinateMap:
    """Return the mapping between two files of which neither records how it was made from the other."""
    # Take the file with fewer slices for the measured one, and fill in the voxel sizes that are missing.
    labels_are_coarser = labels.shape[0] <= volume.shape[0]
    measured, restored = (labels, volume) if labels_are_coarser else (volume, labels)
    if measured_size:
        measured = measured.with_voxel_size(measured_size)
    pixel = measured.raw.voxel_size[2]
    same_pixels = restored.shape[1:] == measured.shape[1:] and restored.shape != measured.shape
    if is_assumed := bool(pixel and same_pixels and not restored.raw.has_pixel_size):
        restored = restored.with_voxel_size((pixel, pixel, pixel))  # restored voxels are always cubes

    # Find the map, and refuse or warn where it rests on assumptions.
    labels, volume = (measured, restored) if labels_are_coarser else (restored, measured)
    mapping = locate_layer(labels, volume, name, remedy=REMEDY)
    if is_assumed and not mapping.rounded:
        raise DataError(
            f"{name}: its {format_shape(labels.shape)} voxels do not cover the region of the "
            f"{format_shape(volume.shape)} of {volume_name}; {REMEDY}"
        )
    if measured.shape[0] != restored.shape[0] and measured.raw.voxel_size[0] != restored.raw.voxel_size[0]:
        logger.warning(
            "%s: neither it nor %s records a restoration, so the slices are taken to be evenly spaced and "
            "not moved by an alignment; otherwise name the restored volume with `--drawn-on`",
            name,
            volume_name,
        )
    return mapping
