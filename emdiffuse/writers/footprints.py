"""Tell whether the voxels of a new image show the same tissue as those of the image that it replaces.

Users may store *additions*, such as labels, inside an output, and these refer to voxel positions. If the
output is replaced, they stay valid only if each position still shows the same tissue. An equal or larger
shape does not ensure that: slices may have been inserted, removed, exchanged, or aligned in another way.

A *footprint* is what an image records about its tissue. Its main part is the *placement*: the grid of the raw
data, and the steps (crop, alignment, resampling) that lead from there to the image.

Slices that cannot be identified count as different. A slice without labels may be aligned anew, which happens
to the last slices of a stack that is still being acquired.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from math import isclose
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config.extensions import format_of_file
from emdiffuse.config.reading import Reading
from emdiffuse.readers.base import Source
from emdiffuse.readers.contents import Location
from emdiffuse.readers.labels import open_labels
from emdiffuse.readers.selection import open_location
from emdiffuse.readers.stacks import open_stack
from emdiffuse.runtime.errors import DataError, EmdiffuseError, StoreError
from emdiffuse.runtime.files.additions import image_metadata
from emdiffuse.runtime.files.embedded import detect_suffix
from emdiffuse.runtime.files.hdf5 import open_hdf5
from emdiffuse.runtime.files.hdf5_additions import RAW_DATASET, is_hdf5
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.runtime.files.records import json_or_empty
from emdiffuse.runtime.files.replacing import Replacement, require_replaceable
from emdiffuse.runtime.progress import silence_logging
from emdiffuse.stores.digests import read_digests
from emdiffuse.stores.placement import (
    PLACEMENT_ATTRIBUTE,
    PLACEMENT_FILE,
    VOXEL_SIZE_TOLERANCE,
    CoordinateMap,
    Placement,
    VoxelGrid,
    nearest_voxel,
)
from emdiffuse.stores.provenance import digest, metadata_file, read_raw_metadata
from emdiffuse.writers.stamps import listed_checksums

MAX_SHIFT_PIXELS = 1.0
"""Pixels by which tissue may move relative to its labels; this is the default tolerance of an alignment."""
MAX_SHIFT_SLICES = 0.25
"""The same along z, in raw slices: halfway to the point at which another slice is nearer."""
POINTS_PER_SIDE = 9
"""Positions along each side of a slice at which two placements are compared."""


@dataclass(frozen=True)
class Footprint:
    """What an image records about the tissue that it shows; any part may be unknown.

    * placement: where its voxels lie in the raw data.
    * files: an identifier of each raw slice, from the checksum of its file.
    * pixels: a digest of the content of each input slice.
    * missing: the input slices that were filled in.
    """

    placement: Placement | None = None
    files: Sequence[str] = ()
    pixels: Sequence[str] = ()
    missing: Sequence[int] = ()

    @classmethod
    def from_metadata(cls, metadata: Mapping[str, Any], pixels: Sequence[str] = ()) -> Footprint:
        """Return the footprint of a store from its metadata, given as JSON data."""
        placement = (
            Placement.model_validate(metadata[PLACEMENT_ATTRIBUTE])
            if metadata.get(PLACEMENT_ATTRIBUTE)
            else None
        )
        files = [source["sha256"] for source in metadata.get("sources", ())]
        slice_count = placement.raw.shape[0] if placement else len(files)
        if 0 < len(files) < slice_count:
            # The files hold several slices each, so identify a slice by all files and its number.
            stack = digest(files)
            files = [f"{stack}:{z}" for z in range(slice_count)]
        # Any file beyond the slices is a mask, which is listed last.
        return cls(placement, files[:slice_count], pixels, metadata.get("missing", ()))

    @classmethod
    def of_folder(cls, folder: Path) -> Footprint:
        """Return the footprint of a store, also of one that is being made again, or of an exported folder."""
        with suppress(StoreError):
            metadata = read_raw_metadata(metadata_file(folder))
            if metadata.get("sources"):
                digests = read_digests(folder / "restored" / "0") or read_digests(folder / "0")
                return cls.from_metadata(metadata, digests.input_slice_digests if digests else ())
        record = image_metadata(folder).get(PLACEMENT_ATTRIBUTE) or json_or_empty(folder / PLACEMENT_FILE)
        return cls.from_metadata({PLACEMENT_ATTRIBUTE: record})

    @classmethod
    def of_output(cls, output: Path) -> Footprint:
        """Return the footprint of any file or folder that emdiffuse wrote."""
        placement = _read_placement(output)
        if output.is_dir() and (footprint := cls.of_folder(output)).files:
            return replace(footprint, placement=placement)
        sources = [{"sha256": checksum} for checksum in listed_checksums(Manifest(output).history)]
        return cls.from_metadata({PLACEMENT_ATTRIBUTE: placement and placement.as_json(), "sources": sources})

    def movement_in(self, output: Path, added: Sequence[Path]) -> str | None:
        """Describe how the tissue under an output's additions would move in this image; None if it stays."""
        if output.is_dir():
            return Footprint.of_folder(output).movement(self, added)
        # In an HDF5 file, "@name" and "raw@name" are mere attributes, which refer to no voxel.
        has_datasets = not all(addition.name.startswith(("@", f"{RAW_DATASET}@")) for addition in added)
        return Footprint(_read_placement(output)).movement(self) if has_datasets else None

    def covers(self, output: Path) -> bool:
        """Return whether this image shows the whole region that an output shows; not if that is unknown."""
        earlier = _read_placement(output)
        if earlier is None or self.placement is None:
            return False
        # Early versions recorded no steps, so their output may show any part of the raw data.
        if not earlier.all_steps and np.less_equal(earlier.shape, self.placement.shape).all():
            earlier = Placement(raw=self.placement.for_copy().raw)
        return _contains(self.placement, earlier)

    def movement(self, new: Footprint, added: Sequence[Path] = ()) -> str | None:
        """Describe how the tissue, or only that under the additions, moves in a new image, if it does."""
        return self._describe_slice_changes(new) or self.displacement(new, added)

    def displacement(self, new: Footprint, added: Sequence[Path] = ()) -> str | None:
        """Describe how a new image takes its voxels from other raw positions; None if it does not."""
        is_unrecorded = self.placement is None or self.placement.raw.directions is None
        is_backward = new.placement is not None and new.placement.raw.has_backward_axis
        if is_unrecorded and is_backward:  # see `readers.mirroring`
            return "the tissue may be mirrored, because backward axes are no longer reversed"
        any_placement = self.placement or new.placement
        if any_placement is None or self.placement == new.placement:
            return None
        if self.placement is None and self.files:  # a store of a version that recorded none
            return None
        # An export on the grid of its raw data records no placement.
        unmoved = Placement(raw=any_placement.grids[-1])
        before = self.placement or unmoved
        after = new.placement or unmoved

        # Compare where a grid of points in each slice comes from in the raw data.
        depth, height, width = before.shape
        rows, columns = (np.linspace(0, side - 1, POINTS_PER_SIDE) for side in (height, width))
        points = np.meshgrid(rows, columns, indexing="ij")
        replaced = self._replaced_slices(new)
        labels = _label_arrays(added, before)  # if this is empty, every slice counts as labelled
        for z in range(min(depth, after.shape[0])):
            old_slice, old_points = _map_to_raw_data(before, z, points)
            new_slice, new_points = _map_to_raw_data(after, z, points)
            if abs(new_slice - old_slice) > MAX_SHIFT_SLICES:
                return f"slice {z} would come from another depth"
            shift = np.hypot(*(new_points - old_points)).max()
            has_moved = shift > MAX_SHIFT_PIXELS and int(nearest_voxel(old_slice)) not in replaced
            if has_moved and (not labels or any(_has_labels(array, z) for array in labels)):
                return f"the tissue of slice {z} would move by {shift:.1f} pixels"
        return None

    def _describe_slice_changes(self, new: Footprint) -> str | None:
        """Describe how the input slices were reordered or exchanged in a new image; None if they were not."""
        # Slices are identified by their files and by their content, where both images record these.
        id_lists = [(self.files, new.files), (self.pixels, new.pixels)]
        id_lists = [(before, after) for before, after in id_lists if before and after]
        for before, after in id_lists:
            numbers = _unique_slice_indices(after)
            for name, z in _unique_slice_indices(before).items():
                if numbers.get(name, z) != z:
                    return f"slice {z} of the input would become slice {numbers[name]}"
        if id_lists and not any(_mostly_agree(before, after) for before, after in id_lists):
            return "most slices of the input are different ones"
        return None

    def _replaced_slices(self, new: Footprint) -> set[int]:
        """Return the raw slices that were scanned again or left out, and so need another transform."""
        steps = self.placement.steps if self.placement else ()
        first = max(round(steps[0].start[0]), 0) if steps else 0  # the raw slice at which a crop begins
        replaced = {first + z for z in (*self.missing, *new.missing)}
        if _mostly_agree(self.files, new.files):
            pairs = enumerate(zip(self.files, new.files, strict=False))
            replaced |= {z for z, (before, after) in pairs if before != after}
        return replaced


def require_same_tissue(old: Path, new: Path) -> None:
    """Refuse a finished replacement for a store if users' additions would lie on other tissue in it."""
    require_replaceable(old, Replacement(is_folder=True, tissue=Footprint.of_folder(new), finished=new))


def _read_placement(output: Path) -> Placement | None:
    """Return the recorded position of an output in the raw data, or else its shape; None if unreadable."""
    if output.suffix == ".json":  # the transforms of a stack
        content = json_or_empty(output)
        shape = (len(content.get("slices", ())), content.get("height"), content.get("width"))
        return Placement(raw=VoxelGrid(shape=shape)) if all(shape) else None
    if output.is_dir() and (placement := Footprint.of_folder(output).placement):
        return placement
    if is_hdf5(output):
        with open_hdf5(output) as file:
            record = file[RAW_DATASET].attrs.get(PLACEMENT_ATTRIBUTE)
            if record:
                return Placement.model_validate_json(record)
            return Placement(raw=VoxelGrid(shape=file[RAW_DATASET].shape))
    source = open_output(output)
    return None if source is None else source.placement.for_copy()


def open_output(output: Path) -> Source | None:
    """Open the image or the labels in an output, whatever its name; None if that fails."""
    for labels in (False, True):
        with suppress(EmdiffuseError), silence_logging():
            if not output.is_file():
                return open_stack(output, Reading(), labels=labels)
            format = format_of_file(f"output{detect_suffix(output)}")
            inside = RAW_DATASET if is_hdf5(output) else ""
            location = Location(str(output), output.as_posix(), format, inside, None, labels=labels)
            return open_location(location, Reading())
    return None


def _contains(outer: Placement, inner: Placement) -> bool:
    """Return whether one image shows all the raw data that another one shows."""
    start, stop, voxel = _region_in_raw_data(outer)
    inner_start, inner_stop, inner_voxel = _region_in_raw_data(inner)
    # Allow for rounding by half a voxel of the coarsest grid, in raw voxels.
    rounding = np.maximum(1, np.maximum(voxel, inner_voxel)) / 2
    return bool(((start <= inner_start + rounding) & (stop >= inner_stop - rounding)).all())


def _region_in_raw_data(placement: Placement) -> tuple[NDArray[Any], NDArray[Any], NDArray[Any]]:
    """Return the two corners of an image in its raw data, and the size of its voxels there."""
    without_alignment = CoordinateMap.backwards([step for step in placement.all_steps if not step.alignment])
    # Voxel centres have integer coordinates, so the edges of the image lie half a voxel beyond them.
    corners = without_alignment(*(np.array([-0.5, side - 0.5]) for side in placement.shape))
    start, stop = np.array(corners).T
    return start, stop, (stop - start) / placement.shape


def _label_arrays(added: Sequence[Path], image: Placement) -> list[Source]:
    """Return the full-resolution label arrays among the additions.

    The list is empty if any addition is not such an array, since it may then refer to any slice.
    """
    try:
        arrays = [open_labels(path) for addition in added for path in _finest_arrays(addition)]
    except DataError, OSError:  # such as a table of points
        return []
    return arrays if all(_has_grid_of_image(array, image) for array in arrays) else []


def _finest_arrays(node: Path) -> Iterator[Path]:
    """Yield the leaves below a Zarr group, whether arrays or other files, but no coarser pyramid levels."""
    is_array = any(node.glob(".zarray")) or (node / "c").is_dir()  # in Zarr 2, or in Zarr 3
    members = [] if is_array else [path for path in node.glob("[!.]*") if path.name != "zarr.json"]
    if not members:
        yield node
    for member in members:
        is_coarser = member.name.isdigit() and member.name != "0" and node / "0" in members
        if not is_coarser:
            yield from _finest_arrays(member)


def _has_grid_of_image(labels: Source, image: Placement) -> bool:
    """Return whether labels have the voxels of an image, perhaps without the slices that it gained later."""
    *earlier, grid = image.grids
    spacing = labels.stated_size[0]
    if spacing and grid.voxel_size[0]:
        has_its_slices = isclose(spacing, grid.voxel_size[0], rel_tol=VOXEL_SIZE_TOLERANCE)
    else:
        # Labels with the slice count of an earlier grid may have been drawn on the acquired slices alone.
        earlier_counts = {other.shape[0] for other in earlier} - {grid.shape[0]}
        has_its_slices = labels.shape[0] not in earlier_counts
    return has_its_slices and labels.shape[1:] == grid.shape[1:]


def _has_labels(labels: Source, z: int) -> bool:
    return z < labels.shape[0] and bool(labels.read(z, z + 1).any())


def _unique_slice_indices(names: Sequence[str]) -> dict[str, int]:
    """Return the slice number of each identifier that is unique; those of blank or filled slices repeat."""
    counts = Counter(names)
    return {name: z for z, name in enumerate(names) if counts[name] == 1}


def _mostly_agree(before: Sequence[str], after: Sequence[str]) -> bool:
    return 2 * sum(old == new for old, new in zip(before, after, strict=False)) > len(before)


def _map_to_raw_data(
    placement: Placement, z: float, points: Sequence[NDArray[Any]]
) -> tuple[float, NDArray[Any]]:
    """Return the raw slice and the raw positions (2, ...) of some points (y, x) of slice `z`."""
    z, y, x = CoordinateMap.backwards(placement.all_steps)(z, *points)
    return z, np.stack([y, x])
