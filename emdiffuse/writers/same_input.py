"""Tell whether a new output has the same input as the one that it replaces, or other data under its name.

Checksums decide first. If the new input has all the content of the earlier one, nothing is lost. If a slice
has given way to another slice of the series, it is gone. Otherwise slices may have been corrected or scanned
again, so some are compared at the same positions in the raw data. What cannot be compared counts as other
data. Only `prepare_replacement` acts on the answer.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import central_box
from emdiffuse.imaging.sampling import tissue_field
from emdiffuse.imaging.voxels import Voxels
from emdiffuse.readers.corrected import as_upright
from emdiffuse.runtime.errors import EmdiffuseError, StoreError
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.runtime.files.replacing import Replacement
from emdiffuse.stores.array import Array
from emdiffuse.stores.placement import CoordinateMap, Placement, VoxelGrid, nearest_voxel
from emdiffuse.stores.provenance import backup_path, read_provenance
from emdiffuse.writers.footprints import Footprint, open_output
from emdiffuse.writers.stamps import is_made_from_content, listed_checksums, parse_stamp

COMPARED_SLICES = 16
"""Most slices that are compared."""
WINDOW_SIDE = 256
"""Side of the window in which a slice is compared, in pixels."""


class PlacedVoxels(NamedTuple):
    """Voxels (z, y, x), and where they lie in their raw data."""

    voxels: Voxels
    placement: Placement

    @classmethod
    def unmoved(cls, voxels: Voxels) -> PlacedVoxels:
        """Return voxels that are on the grid of their raw data."""
        return cls(voxels, Placement(raw=VoxelGrid(shape=voxels.shape)))

    def measured_slices(self) -> dict[int, int]:
        """Return the nearest slice of the image for each raw slice that it shows."""
        depths, _, _ = CoordinateMap.backwards(self.placement.all_steps).along_axes(self.voxels.shape)
        nearest = nearest_voxel(depths)
        farthest_first = np.argsort(-np.abs(depths - nearest), kind="stable")
        return {int(nearest[z]): int(z) for z in farthest_first}


def replacement_by(
    finished: Path,
    placement: Placement | None = None,
    checksums: Sequence[str] = (),
    side_files: Sequence[Path] = (),
) -> Replacement:
    """Describe a finished file or folder as the replacement of an output.

    * placement: where its voxels lie in the raw data; by default, what it records.
    * checksums: those of the files of its input; by default, those that it lists.
    """
    checksums = checksums or listed_checksums(Manifest(finished).history)
    return Replacement(
        is_folder=finished.is_dir(),
        tissue=Footprint(placement) if placement else Footprint.of_output(finished),
        has_input_of=partial(has_same_input, image=finished, checksums=checksums),
        side_files=side_files,
        finished=finished,
    )


def has_same_input(output: Path, image: Path | None = None, checksums: Sequence[str] = ()) -> bool:
    """Return whether new data are the input of an earlier output, perhaps corrected or scanned again.

    * image: a file or store that shows the new data; None if the outputs are figures or records.
    * checksums: those of the files of the new data, if they are known.
    """
    history = Manifest(output).history
    if is_made_from_content(history, checksums):
        return True
    if image is None or output.suffix == ".json":  # without voxels or checksums, the stamp's path must do
        stamp = parse_stamp(history)
        return bool(stamp.kind) and not (checksums and stamp.content)
    if not Manifest(image).kind and _has_raw_data_of(image, output):  # the input store of a restoration
        return True

    before = Footprint.of_output(output)
    after = Footprint.of_output(image)
    if before.pixels and set(before.pixels) <= set(after.pixels):
        return True
    changed = None
    if before.files and after.files:
        gone = set(before.files) - set(after.files)
        changed = {
            z: new for z, (old, new) in enumerate(zip(before.files, after.files, strict=False)) if old in gone
        }
        if not changed:
            return True
        if not set(changed.values()).isdisjoint(before.files):
            return False

    old = _open_voxels(output, before.placement)
    new = _open_voxels(image, after.placement)
    if old is None or new is None:
        return False
    if show_same_tissue(old, new, changed):
        return True
    # Early versions recorded no steps, so the earlier output may have had the same ones.
    may_lack_steps = not old.placement.all_steps and bool(new.placement.all_steps)
    return may_lack_steps and show_same_tissue(old, PlacedVoxels.unmoved(new.voxels))


def show_same_tissue(old: PlacedVoxels, new: PlacedVoxels, changed: Iterable[int] | None = None) -> bool:
    """Return whether two images show the same tissue in the raw slices that have `changed`, or in all.

    A new slice may instead resemble a neighbour of the old one, since that may have been scanned again for a
    fault; but if half of them do, the series has moved on. An old slice that is blank has nothing to lose.
    """
    from emdiffuse.imaging.resemblance import MIN_RESEMBLANCE, resemblance  # which loads SciPy

    old_slices = old.measured_slices()
    new_slices = new.measured_slices()
    common = sorted(old_slices.keys() & new_slices.keys() & set(old_slices if changed is None else changed))
    chosen = np.linspace(0, len(common) - 1, min(len(common), COMPARED_SLICES)).round().astype(int)
    rows, columns = central_box(old.voxels.shape[1:], WINDOW_SIDE)
    with suppress(EmdiffuseError):
        rows, columns = tissue_field(old.voxels, WINDOW_SIDE)

    def resemblance_at(raw_z: int, step: int) -> float:
        """Compare a new slice with the old one that lies `step` slices deeper."""
        near = old_slices.get(raw_z + step)
        window = None if near is None else _read_window(old.voxels, near, rows, columns)
        if window is None:
            return 0.0 if step else 1.0
        positions = _positions_in(new, old, old_slices[raw_z], rows, columns)
        return resemblance(*_common_part(window, new.voxels, new_slices[raw_z], positions))

    best_steps = []
    for index in chosen:
        by_step = {step: resemblance_at(common[index], step) for step in (0, -1, 1)}
        if max(by_step.values()) < MIN_RESEMBLANCE:
            return False
        best_steps.append(max(by_step, key=by_step.__getitem__))
    moved = max(best_steps.count(-1), best_steps.count(1))
    return 2 * moved < min(len(old_slices), COMPARED_SLICES)


def _has_raw_data_of(store: Path, result: Path) -> bool:
    """Return whether the provenance of a result includes all the raw data in that of a store."""
    with suppress(StoreError):
        earlier = {link.hash for _, link in read_provenance(backup_path(result / "zarr.json")).chain()}
        return all(link.hash in earlier for _, link in read_provenance(store).chain() if not link.inputs)
    return False


def _open_voxels(output: Path, placement: Placement | None) -> PlacedVoxels | None:
    """Return the voxels of an output or of a store, whose groups may be unfinished; None if unreadable."""
    if placement is None:
        return None
    for level in ("restored/0", "0") if output.is_dir() else ():
        with suppress(StoreError):
            return PlacedVoxels(Array(output / level), placement)
    source = open_output(output)
    return None if source is None else PlacedVoxels(as_upright(source).voxels, placement)


def _read_window(voxels: Voxels, z: int, rows: slice, columns: slice) -> NDArray[Any] | None:
    """Return a window of a slice; None if it is blank or lost."""
    with suppress(EmdiffuseError):
        window = np.asarray(voxels[slice(z, z + 1), rows, columns])[0]
        return None if window.min() == window.max() else window
    return None


def _positions_in(new: PlacedVoxels, old: PlacedVoxels, z: int, rows: slice, columns: slice) -> NDArray[Any]:
    """Return the pixels (2, y, x) of a new image that correspond to a window in slice `z` of an old one."""
    mapping = CoordinateMap.backwards(old.placement.all_steps).then(new.placement.all_steps)
    _, y, x = mapping(float(z), *np.mgrid[rows, columns].astype(np.float64))
    return nearest_voxel(np.stack([y, x]))


def _common_part(
    window: NDArray[Any], voxels: Voxels, z: int, positions: NDArray[Any]
) -> tuple[NDArray[Any], NDArray[Any]]:
    """Return a window, and the pixels of slice `z` at its `positions`, as far as that slice has them."""
    last = np.reshape(voxels.shape[1:], (2, 1, 1)) - 1
    y, x = clipped = positions.clip(0, last)
    is_inside = (clipped == positions).all(axis=0)
    if not is_inside.any():
        return window, np.zeros_like(window)
    box = (slice(z, z + 1), slice(int(y.min()), int(y.max()) + 1), slice(int(x.min()), int(x.max()) + 1))
    pixels = np.asarray(voxels[box])[0][y - y.min(), x - x.min()]
    part = np.ix_(is_inside.any(axis=1), is_inside.any(axis=0))
    return window[part], pixels[part]
