"""Per-slice transforms of a stack, and their JSON file.

* See `imaging.warping`. The transform of a slice maps a pixel p of the aligned stack to its origin in the
  stack as stored: first a *bend* (an elastic displacement), given on a regular mesh over the slice including
  its corners, then a matrix::

      aligned(z, p) = slice(order[z], matrix[z] (p + bend[z](p)))

* In the file, positions are (x, y) in pixels, and pixel centres have integer coordinates, as in OpenCV and
  TrakEM2. A slice may be given by its `matrix` (two rows of three numbers), or by a `shift` (x, y) and a
  `turn` in degrees about the centre; omitted keys default to the identity.
* In memory, positions and bends are (y, x), but matrices act on (x, y, 1). The index ``1::-1`` picks the rows
  of a matrix in the order y, x.
* A *placement* is the record, in a result's metadata, of how its voxels map to the raw data. It holds the
  transforms in the compact form of `SliceTransforms.packed`.
* Large bends lie in a Zarr array beside the file, which names it under `meshes`, with its checksum.
"""

import base64
import hashlib
import zlib
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray
from scipy.sparse import csr_array

from emdiffuse.config.migrations import migrate, with_format_version
from emdiffuse.imaging.warping import Matrix, PositionMap, homography_about_centre, warp
from emdiffuse.runtime.errors import DataError, StoreError
from emdiffuse.runtime.files.atomic import atomic_folder, write_json
from emdiffuse.runtime.files.embedded import PROGRAM
from emdiffuse.runtime.wording import plural
from emdiffuse.stores.array import Array, create_array

MAX_MESH_NODES = 257
"""Largest number of nodes along a side of a bend that is extended to a larger slice."""
MAX_JSON_MESH_VALUES = 2**15
"""Maximum number of values of the bends in a JSON file; larger bends are stored in a Zarr array."""
MAX_PACKED_MESH_VALUES = 2**22
"""Maximum number of values of the bends in a placement; larger bends are downsampled."""
MIN_DISPLACEMENT = 0.02
"""Slices that would move by less than this many pixels are not resampled."""
MESH_PRECISION = 1 / 16
"""Precision of the bends in a placement, in pixels."""
INVERSION_ITERATIONS = 6
"""Fixed-point iterations that invert the bend of a slice."""
MAX_UNPACKED_BYTES = 2**30
"""Maximum bytes that packed transforms may expand to, so that a damaged file cannot fill the memory."""
Lines = slice | NDArray[Any]
"""Rows or columns: a range, or their positions in pixels."""


@dataclass(frozen=True)
class SliceTransforms:
    """The transforms of a stack with slices of `size` (y, x).

    * matrices: (z, 3, 3), from (x, y, 1) in the aligned stack to the stored slice.
    * bends: (z, 2, rows, columns), elastic displacements (y, x) in pixels.
    * order: the index of the stored slice for each aligned one.
    """

    size: tuple[int, int]
    matrices: NDArray[np.float64]
    bends: NDArray[np.float32]
    order: tuple[int, ...]

    @classmethod
    def unmoved(cls, depth: int, size: tuple[int, int]) -> SliceTransforms:
        """Return identity transforms."""
        bends = np.zeros((depth, 2, 2, 2), np.float32)
        return cls(size, np.tile(np.eye(3), (depth, 1, 1)), bends, tuple(range(depth)))

    def origins(self, z: int, rows: Lines, columns: Lines) -> PositionMap:
        """Return the position (2, rows, columns) in the stored slice of a grid of aligned pixels.

        This equals `origin`, written as a sum of a few products of a function of y and a function of x. A
        sparse product adds these in a fixed order, so that, unlike with BLAS, a position does not depend on
        the size of the region.
        """
        bend = self.bends[z].astype(np.float64) if self.bends[z].any() else np.zeros((2, 0, 0))
        # `np.r_` expands a slice to its indices; tuples can serve as keys in the cache of `_basis`.
        row_positions = tuple(np.r_[rows].tolist())
        column_positions = tuple(np.r_[columns].tolist())
        y_basis = _basis(bend.shape[1], self.size[0], row_positions)
        x_basis = _basis(bend.shape[2], self.size[1], column_positions)
        origins = np.empty((2, y_basis.shape[0], x_basis.shape[0]), np.float32)
        # Each coordinate is y_basis @ coefficients @ x_basis.T. The first two basis functions, 1 and the
        # position, carry the affine part; the others interpolate the bend.
        coefficients = np.zeros((y_basis.shape[1], x_basis.shape[1]))
        for axis, (x_coefficient, y_coefficient, shift) in enumerate(self.matrices[z, 1::-1]):
            coefficients[:2, :2] = [[shift, x_coefficient], [y_coefficient, 0]]
            coefficients[2:, 2:] = y_coefficient * bend[0] + x_coefficient * bend[1]
            origins[axis] = y_basis @ (x_basis @ coefficients.T).T.astype(np.float32, "C")
        return origins

    def origin(self, z: int, positions: NDArray[np.float64]) -> NDArray[np.float64]:
        """Map positions (2, ...) in an aligned slice to the stored slice."""
        return _apply_affine(
            self.matrices[z], positions + interpolate_mesh(self.bends[z], self.size, positions)
        )

    def destination(self, z: int, origins: NDArray[np.float64]) -> NDArray[np.float64]:
        """Map positions (2, ...) in the stored slice to the aligned slice z; the inverse of `origin`."""
        # Undo the matrix exactly, and then the bend by fixed-point iteration.
        positions = bent = _apply_affine(np.linalg.inv(self.matrices[z]), origins)
        for _ in range(INVERSION_ITERATIONS if self.bends[z].any() else 0):
            positions = bent - interpolate_mesh(self.bends[z], self.size, positions)
        return positions

    def pure_shift(self, z: int) -> NDArray[np.float64] | None:
        """Return the shift (y, x) of a slice, unless it is also rotated, stretched or bent."""
        is_shift = np.array_equal(self.matrices[z, :2, :2], np.eye(2)) and not self.bends[z].any()
        return self.matrices[z, 1::-1, 2] if is_shift else None

    def flipped(self) -> SliceTransforms:
        """Return the transforms of the same stack with its rows in reverse order."""
        flip = np.array([[1, 0, 0], [0, -1, self.size[0] - 1], [0, 0, 1]], np.float64)
        # Reverse the rows of each mesh, and negate the displacements along y.
        bends = self.bends[:, :, ::-1] * np.array([-1, 1], np.float32)[:, None, None]
        return SliceTransforms(self.size, flip @ self.matrices @ flip, bends, self.order)

    def packed(self) -> str:
        """Return the transforms as compressed text, for a placement; it is empty if nothing moves."""
        bends = self.bends
        while bends.size > MAX_PACKED_MESH_VALUES and max(bends.shape[2:]) > 2:
            bends = _resample_meshes(bends, *(n // 2 + 1 for n in bends.shape[2:]))
        bends = (np.rint(bends / MESH_PRECISION) * MESH_PRECISION).astype("<f4")
        in_order = [*self.order] == [*range(len(bends))]
        if in_order and not bends.any() and np.allclose(self.matrices, np.eye(3)):
            return ""
        # The layout is: rows and columns of the mesh, the order, the matrices, and the bends.
        header = np.array([*bends.shape[2:], *self.order], "<i4")
        content = header.tobytes() + self.matrices.astype("<f8").tobytes() + bends.tobytes()
        return base64.b64encode(zlib.compress(content)).decode()

    def displacement(self, z: int, count: int = 9) -> NDArray[np.float64]:
        """Return a slice's displacement in pixels on a regular grid, (2, count, count)."""
        rows, columns = (np.linspace(0, n - 1, count) for n in self.size)
        positions = np.stack(np.meshgrid(rows, columns, indexing="ij"))
        return self.origin(z, positions) - positions

    def extended(self, corner: tuple[int, int], size: tuple[int, int]) -> SliceTransforms:
        """Return the transforms for larger slices, of which the present ones are a crop.

        * corner: position (y, x) of the crop in the larger slices.
        * size: height and width of the larger slices.
        """
        offset = rigid_matrix(size, shift=corner[::-1])
        bends = self.bends
        if bends.any():
            # Lay a mesh of about the same density over the larger slice, and sample the bends at its nodes.
            # Nodes outside the crop take the value at its nearest edge.
            axes = []
            for length, crop_length, start, nodes in zip(
                size, self.size, corner, bends.shape[2:], strict=True
            ):
                node_count = min(nodes * length // crop_length, MAX_MESH_NODES)
                nodes_in_crop = np.linspace(0, length - 1, node_count) - start
                axes.append(np.clip(nodes_in_crop, 0, crop_length - 1))
            positions = np.stack(np.meshgrid(*axes, indexing="ij"))
            bends = np.stack([interpolate_mesh(bend, self.size, positions) for bend in bends])
        return SliceTransforms(size, offset @ self.matrices @ np.linalg.inv(offset), bends, self.order)

    def moves(self, z: int) -> bool:
        """Return whether a slice changes at all."""
        largest = max(np.abs(self.displacement(z)).max(), np.abs(self.bends[z]).max())
        return self.order[z] != z or float(largest) > MIN_DISPLACEMENT

    @property
    def moved(self) -> list[int]:
        """The slices that change."""
        return [z for z in range(len(self.order)) if self.moves(z)]

    def max_displacement(self, z: int) -> float:
        """Return by how many pixels a slice moves at most."""
        count = max(9, *self.bends.shape[2:])  # sample at least as finely as the mesh
        return float(np.hypot(*self.displacement(z, count)).max())

    @property
    def identity(self) -> str:
        """SHA-256 of the transforms."""
        return _checksum(self.matrices, self.bends, np.array(self.order))

    def write(self, path: Path, **metadata: Any) -> None:
        """Write the transforms and additional metadata as JSON, without rounding."""
        is_large = self.bends.size > MAX_JSON_MESH_VALUES and self.bends.any()
        if is_large:
            with atomic_folder(meshes_path(path)) as folder:
                chunk = (32, *self.bends.shape[1:])
                array = create_array(folder, self.bends.shape, np.float32, chunk=chunk, keep_chunks=True)
                for box in array.boxes():
                    array[box] = self.bends[box]
            metadata["meshes"] = {"path": meshes_path(path).name, "sha256": _checksum(self.bends)}
        slices = []
        for z, source in enumerate(self.order):
            entry: dict[str, Any] = {"slice": source, "matrix": self.matrices[z, :2].tolist()}
            if self.bends[z].any():
                entry["bend"] = "meshes" if is_large else self.bends[z, ::-1].tolist()  # as (x, y)
            slices.append(entry)
        size = {"height": self.size[0], "width": self.size[1]}
        write_json(
            path,
            with_format_version("transforms", {"program": PROGRAM, **metadata, **size, "slices": slices}),
        )


def meshes_path(path: Path) -> Path:
    """Return the Zarr array (z, 2, rows, columns) for the large bends (y, x) of a file of transforms."""
    return path.with_suffix(".meshes.zarr")


def _checksum(*arrays: NDArray[Any]) -> str:
    checksum = hashlib.sha256()
    for array in arrays:
        checksum.update(np.ascontiguousarray(array).data)
    return checksum.hexdigest()


def _read_meshes(path: Path, reference: Any, depth: int) -> NDArray[np.float32]:
    """Read the bends from the Zarr array that a file of transforms refers to."""
    with suppress(StoreError, TypeError, KeyError, ValueError):
        array = Array(path.with_name(reference["path"]))
        if len(array.shape) == 4 and array.shape[:2] == (depth, 2):
            bends = np.empty(array.shape, np.float32)
            for box in array.boxes():
                bends[box] = array[box]
            if _checksum(bends) == reference["sha256"]:
                return bends
    raise DataError(f"{path}: its meshes are missing or were changed; put their .meshes.zarr beside it")


@lru_cache(4)
def unpack_transforms(text: str, shape: tuple[int, int, int]) -> SliceTransforms:
    """Decode the text that `SliceTransforms.packed` wrote for a stack of the given shape."""
    depth, height, width = shape
    try:
        content = zlib.decompressobj().decompress(base64.b64decode(text), MAX_UNPACKED_BYTES)
        header = np.frombuffer(content, "<i4", count=2 + depth)  # rows and columns of the mesh, and the order
        matrices = np.frombuffer(content, "<f8", count=9 * depth, offset=header.nbytes).reshape(depth, 3, 3)
        bends = np.frombuffer(content, "<f4", offset=header.nbytes + matrices.nbytes)
        bends = bends.reshape(depth, 2, *header[:2])
    except ValueError, zlib.error:
        raise DataError("the alignment that a result records is damaged; restore it again") from None
    return SliceTransforms((height, width), matrices, bends, tuple(header[2:].tolist()))


def _apply_affine(matrix: NDArray[Any], positions: NDArray[np.float64]) -> NDArray[np.float64]:
    """Apply a matrix for (x, y, 1) to positions (2, ...) that are given, and returned, as (y, x)."""
    y, x = positions
    return np.stack([row[0] * x + row[1] * y + row[2] for row in matrix[1::-1]])


def interpolate_mesh(
    mesh: PositionMap, size: tuple[int, int], positions: NDArray[np.floating]
) -> NDArray[np.float32]:
    """Interpolate a grid of displacements at positions (2, ...) of a slice."""
    if not mesh.any():
        return np.zeros(positions.shape, np.float32)
    scale = [(nodes - 1) / max(length - 1, 1) for nodes, length in zip(mesh.shape[1:], size, strict=True)]
    points = np.stack([positions[0] * scale[0], positions[1] * scale[1]]).astype(np.float32)
    return np.stack([warp(component, points) for component in mesh])


@lru_cache(16)  # consecutive slices are sampled at the same positions
def _basis(nodes: int, length: int, positions: tuple[float, ...]) -> csr_array:
    """Return a row for each position on an axis: 1, the position, and the weights of the mesh's nodes."""
    terms = [np.ones(len(positions)), np.array(positions)]
    if nodes:
        # Interpolating the rows of an identity matrix gives the weight of each node at each position.
        mesh_positions = np.array(positions) * ((nodes - 1) / max(length - 1, 1))
        points = np.meshgrid(mesh_positions, np.arange(nodes), indexing="ij")
        terms.append(warp(np.eye(nodes), np.stack(points, dtype=np.float32)))
    return csr_array(np.column_stack(terms), dtype=np.float32)


def rigid_matrix(size: tuple[int, int], shift: Any = (0, 0), degrees: float = 0.0) -> Matrix:
    """Return the matrix of a rotation about the centre in degrees, then a shift (x, y) in pixels."""
    angle = np.deg2rad(degrees)
    rotation = np.array([[np.cos(angle), -np.sin(angle)], [np.sin(angle), np.cos(angle)]])
    return homography_about_centre(size, rotation, np.asarray(shift, np.float64))


def parse_transforms(path: Path, content: Any, shape: tuple[int, int, int]) -> SliceTransforms:
    """Validate a parsed transforms file against the shape of a stack, and return its transforms."""
    depth, height, width = shape
    size = (height, width)
    content = migrate("transforms", content, path, DataError) if isinstance(content, dict) else {}
    entries = content.get("slices")
    if not isinstance(entries, list) or not all(isinstance(entry, dict) for entry in entries):
        raise DataError(f"{path}: this is no file of transforms: it has no list `slices`")
    stated = content.get("height", height), content.get("width", width)
    if len(entries) != depth or stated != size:
        raise DataError(
            f"{path}: the transforms are for {plural(len(entries), 'slice')} of {stated[0]} x {stated[1]} "
            f"pixels, but the stack has {depth} of {height} x {width}"
        )

    # Read the matrix, the bend and the source of each slice.
    meshes = _read_meshes(path, content["meshes"], depth) if "meshes" in content else None
    matrices = []
    bends = []
    order = []
    for z, entry in enumerate(entries):
        try:
            matrix = rigid_matrix(size, entry.get("shift", (0, 0)), float(entry.get("turn", 0)))
            if "matrix" in entry:
                matrix = np.vstack([np.array(entry["matrix"], np.float64).reshape(2, 3), [0, 0, 1]])
            listed_bend = entry.get("bend", np.zeros((2, 2, 2)))
            if meshes is not None and entry.get("bend") == "meshes":
                bend = meshes[z]
            else:
                bend = np.array(listed_bend, np.float32, ndmin=1)[::-1]  # from (x, y) to (y, x)
            source = int(entry.get("slice", z))
            valid = np.isfinite(matrix).all() and np.isfinite(bend).all() and 0 <= source < depth
            if not valid or bend.ndim != 3 or min(bend.shape) < 2 or abs(np.linalg.det(matrix)) < 1e-6:
                raise ValueError
        except TypeError, ValueError:
            raise DataError(f"{path}: the transform of slice {z} cannot be used; correct it") from None
        matrices.append(matrix)
        bends.append(bend)
        order.append(source)

    # Resample all bends to the finest mesh among them.
    _, *finest_grid = np.max([bend.shape for bend in bends], 0)
    return SliceTransforms(size, np.stack(matrices), _resample_meshes(bends, *finest_grid), tuple(order))


def _resample_meshes(bends: list[PositionMap] | PositionMap, rows: int, columns: int) -> NDArray[np.float32]:
    nodes = np.indices((rows, columns), np.float32)
    resampled = np.empty((len(bends), 2, rows, columns), np.float32)
    for z, bend in enumerate(bends):
        resampled[z] = interpolate_mesh(bend, (rows, columns), nodes)
    return resampled
