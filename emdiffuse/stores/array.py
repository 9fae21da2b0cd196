"""Sharded Zarr arrays: reading and writing of pixels.

* A *chunk* is compressed as a whole, and a *shard* is a file of several chunks. In a sharded array, the
  methods of `Array` that speak of a chunk mean a shard. An *index* is its position in the grid of all shards.
* Pixels are read and encoded by tensorstore. Each chunk or shard is written to a temporary file and renamed,
  without locks. Processes may write the same shard at once only if they write the same values.
* Before a whole chunk is written, the array's attribute ``hash`` is checked. If another run has replaced or
  removed the array since it was opened, `ReplacedError` is raised.
* Every chunk carries a crc32c checksum.
* Every chunk of a finished store is written, even if all zeros: a missing chunk is lost, and reading it is an
  error (`DamagedChunkError`), never zeros.
* A chunk is damaged only if all its bytes were read and cannot be decoded. Any other failure to read it
  (`AccessError`) proves nothing, and nothing is deleted.
"""

import hashlib
import itertools
import os
import shutil
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cache, partial
from math import prod
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import DTypeLike, NDArray

from emdiffuse.core.boxes import Box as Box
from emdiffuse.core.boxes import explicit_box, overlapping_cells, round_up_to_multiple, shape_of
from emdiffuse.imaging.uniform import uniform_value
from emdiffuse.runtime.errors import AccessError, DamagedChunkError, ReplacedError, StoreError
from emdiffuse.runtime.files.additions import METADATA_BACKUP
from emdiffuse.runtime.files.atomic import WriteCheck, atomic_file, write_bytes, write_json
from emdiffuse.runtime.files.disks import describe_failure
from emdiffuse.runtime.files.leftovers import TEMPORARY_PATTERN
from emdiffuse.runtime.files.links import link_folder
from emdiffuse.runtime.files.outputs import prepare_output_folder
from emdiffuse.runtime.files.shards import first_lost_file
from emdiffuse.runtime.paths import files_below, make_absolute
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.threads import ThreadSafeCache, require_tensorstore_threads, thread_count
from emdiffuse.stores.damage import MISSING, diagnose_chunk, first_line, is_usage_error, os_error_number
from emdiffuse.stores.grids import grid_shape, whole_box
from emdiffuse.stores.metadata import read_attributes, read_metadata
from emdiffuse.stores.provenance import file_sha256

CHUNK_SHAPE = (32, 64, 64)
"""Shape (z, y, x) of a chunk, which is compressed and read as a whole."""
SHARD_SHAPE = (64, 512, 512)
"""Shape (z, y, x) of a shard, which is one file, and so the unit of writing and of resuming."""

NO_FILL_OPTIONS = {"store_data_equal_to_fill_value": True, "fill_missing_data_reads": False}
"""tensorstore options: write chunks of zeros, and do not read missing chunks as zeros."""

MAX_CHUNK_BYTES = 2**32
"""Maximum bytes of a chunk (or shard), which is in memory as a whole while written."""
MAX_READ_BYTES = 2**26
"""Maximum bytes that are decoded at once when only a few slices are read."""
BLANK_COMPRESSION_RATIO = 32
"""A chunk (or shard) that holds a single value is compressed by more than this ratio."""


@cache
def _context() -> Any:
    import tensorstore as ts  # takes half a second, which a small image does not need

    limits = {"data_copy_concurrency": {"limit": thread_count(16)}, "file_io_concurrency": {"limit": 4}}
    return ts.Context(limits)


class Array:
    """An array on disk, read and written through tensorstore.

    * cache_bytes: memory for decoded chunks, which are kept for later reads; this suits an unchanging array.
    * chunk: shape of the unit of writing, which is the shard if the array is sharded.
    * read_chunk: shape of the unit of decoding.
    * earlier: path of an array that this one will replace. Chunks that come out the same are hard-linked to
      it, so that they do not take space twice.
    """

    earlier: Path | None = None

    def __init__(self, path: Path, cache_bytes: int = 0) -> None:
        import tensorstore as ts

        require_tensorstore_threads()
        self.path = path
        self._metadata = metadata = read_metadata(path, "array")
        self._uniform_chunks: ThreadSafeCache[bytes] = ThreadSafeCache(16)
        spec = {"driver": "zarr3", "kvstore": kvstore_spec(path), **NO_FILL_OPTIONS}
        if cache_bytes:
            spec |= {"cache_pool": {"total_bytes_limit": cache_bytes}, "recheck_cached_data": False}
        try:
            self._store = ts.open(spec, open=True, context=_context()).result()
        except ValueError as error:
            if os_error_number(error):
                raise AccessError(describe_failure(path, "read", os_error_number(error))) from None
            raise StoreError(
                f"{path}: this array cannot be opened ({first_line(error)}); recreate it"
            ) from None
        self.attributes: dict[str, Any] = metadata.get("attributes", {})
        self.shape: tuple[int, ...] = tuple(self._store.shape)
        self.dtype: np.dtype[Any] = self._store.dtype.numpy_dtype
        layout: Any = self._store.chunk_layout
        self.chunk: tuple[int, ...] = layout.write_chunk.shape or ()
        self.read_chunk: tuple[int, ...] = layout.read_chunk.shape or ()
        self._chunk_bytes = prod(self.chunk) * self.dtype.itemsize
        if 0 in self.shape or not 0 < self._chunk_bytes <= MAX_CHUNK_BYTES:
            raise StoreError(
                f"{path}: emdiffuse does not write arrays of this size or with such chunks; recreate it"
            )

    def __getitem__(self, box: Box) -> NDArray[Any]:
        require_tensorstore_threads()
        try:
            bands = [band.read().result() for band in self._bands(self._store[box])]
            return np.concatenate(bands, 1) if len(bands) > 1 else bands[0]
        except ValueError as error:
            raise self._diagnose(box, error) from None

    def _bands(self, view: Any) -> list[Any]:
        """Split a view of a few wide slices into bands of rows, to bound the memory of a read.

        A read decodes whole chunks, which may be much deeper than the view.
        """
        if view.ndim != 3 or view.shape[0] >= self.read_chunk[0] or not view.size:
            return [view]
        chunk_depth, chunk_height, _ = self.read_chunk
        _, top, _ = view.origin
        _, height, width = view.shape
        chunk_row_bytes = chunk_depth * chunk_height * width * self.dtype.itemsize
        band_height = chunk_height * max(MAX_READ_BYTES // chunk_row_bytes, 1)
        if height <= band_height:
            return [view]
        # Cut at multiples of the band height, so that no chunk is decoded twice.
        first_cut = (top // band_height + 1) * band_height
        edges = [top, *range(first_cut, top + height, band_height), top + height]
        return [view[:, start:stop] for start, stop in itertools.pairwise(edges)]

    def _diagnose(self, box: Box, error: ValueError) -> Exception:
        """Return a `DamagedChunkError` if a read failed on a lost chunk, and otherwise an `AccessError`."""
        if is_usage_error(error):
            return error
        self.require_current()
        trailing_axes = whole_box(self.shape[len(box) :])
        for index, _ in overlapping_cells(
            explicit_box((*box, *trailing_axes), self.shape), self.chunk, self.shape
        ):
            if problem := self.loss(index):
                return DamagedChunkError(
                    self.path, self.chunk_path(index), problem, enclosing_store(self.path)
                )
        return AccessError(describe_failure(self.path, "read", os_error_number(error), first_line(error)))

    def __setitem__(self, box: Box, values: NDArray[Any]) -> None:
        # A box that is exactly one chunk is encoded in memory and written by us; tensorstore writes others.
        index = [(side.start or 0) // size for side, size in zip(box, self.chunk, strict=False)]
        if len(index) == len(self.chunk) and box == self.box(index):
            self._write_chunk(index, np.broadcast_to(values, shape_of(box)))
        else:
            self._write(self._store, box, values)

    def _write(self, store: Any, box: Box, values: NDArray[Any], copy: bool = True) -> None:
        try:
            store[box].write(values, can_reference_source_data_indefinitely=not copy).result()
        except ValueError as error:
            if is_usage_error(error):
                raise
            failure = describe_failure(self.path, "written", os_error_number(error), first_line(error))
            raise AccessError(failure) from None

    def _write_chunk(self, index: Sequence[int], values: NDArray[Any]) -> None:
        content = self._encode_cached(index, values)
        try:
            if content == self.earlier_chunk(index) and self._link_earlier(index, content):
                return
            write_bytes(self.chunk_path(index), content, self.require_current)
        except OSError as error:
            raise AccessError(describe_failure(self.path, "written", error.errno or 0, str(error))) from None

    def earlier_chunk(self, index: Sequence[int]) -> bytes | None:
        """Return the bytes of a chunk (or shard) in the `earlier` array, if it has one."""
        if self.earlier is not None:
            with suppress(OSError):
                return self._earlier_chunk_path(index).read_bytes()
        return None

    def link_if_unchanged(self, index: Sequence[int], checksum: str) -> bool:
        """Hard-link a chunk (or shard) of the `earlier` array if its checksum matches; return success."""
        content = self.earlier_chunk(index)
        if content is None or hashlib.sha256(content).hexdigest() != checksum:
            return False
        return self._link_earlier(index, content)

    def checksum(self, index: Sequence[int]) -> str:
        """Return the SHA-256 of the file of a chunk (or shard)."""
        return file_sha256(self.chunk_path(index))

    def _link_earlier(self, index: Sequence[int], content: bytes) -> bool:
        """Hard-link a chunk of the earlier array; return False if its content differs or linking fails."""
        try:
            with atomic_file(self.chunk_path(index), self.require_current) as path:
                path.unlink()
                os.link(self._earlier_chunk_path(index), path)
                if path.read_bytes() != content:
                    raise FileNotFoundError  # makes `atomic_file` discard the link
        except OSError:
            return False
        return True

    def _earlier_chunk_path(self, index: Sequence[int]) -> Path:
        assert self.earlier is not None
        return self.earlier / self.chunk_path(index).relative_to(self.path)

    def _encode_cached(self, index: Sequence[int], values: NDArray[Any]) -> bytes:
        """Return the bytes of a chunk (or shard); those of a single value are encoded once and cached."""
        value = uniform_value(values)
        if value is None:
            return self._encode(index, values)
        key = (values.shape, values.dtype, value.tobytes())
        return self._uniform_chunks.get(key, partial(self._encode, index, values))

    def _encode(self, index: Sequence[int], values: NDArray[Any]) -> bytes:
        """Return the bytes of a chunk (or shard), by writing it to an empty copy of the array in memory."""
        import tensorstore as ts

        spec = {
            "driver": "zarr3",
            "kvstore": {"driver": "memory"},
            "metadata": self._metadata,
            **NO_FILL_OPTIONS,
        }
        context = ts.Context({"memory_key_value_store": {}}, parent=_context())
        store = ts.open(spec, create=True, context=context).result()
        self._write(store, self.box(index), values, copy=False)
        assert store.kvstore is not None
        return bytes(store.kvstore["/".join(("c", *map(str, index)))])

    def uniform_value(self, index: Sequence[int]) -> Any:
        """Return the value that fills a chunk (or shard), or None if it is not uniform.

        Instead of decoding all of it, a small file is compared with the encoding of its first voxel repeated.
        """
        path = self.chunk_path(index)
        box = self.box(index)
        with suppress(OSError):  # reading its voxels will report this
            if path.stat().st_size * BLANK_COMPRESSION_RATIO < self._chunk_bytes:
                first = self[_first_voxel(box)]
                if path.read_bytes() == self._encode_cached(index, np.broadcast_to(first, shape_of(box))):
                    return first.flat[0]
        return None

    def require_current(self) -> None:
        """Raise `ReplacedError` if the array on disk is no longer the one that was opened."""
        require_hash(self.path, self.attributes.get("hash"))

    def loss(self, index: Sequence[int]) -> str | None:
        """Describe how a chunk (or shard) is missing or damaged; return None if it can be decoded."""
        path = self.chunk_path(index)
        if not path.exists():
            return MISSING
        return diagnose_chunk(path, self.path / "zarr.json", self.box(index), self._chunk_bytes)

    @property
    def grid(self) -> tuple[int, ...]:
        """Number of chunks (or shards) along each axis."""
        return grid_shape(self.shape, self.chunk)

    def box(self, index: Sequence[int]) -> Box:
        """Return the box of the chunk (or shard) at a grid position, cropped to the array."""
        sides = zip(index, self.chunk, self.shape, strict=True)
        return tuple(slice(i * size, min((i + 1) * size, length)) for i, size, length in sides)

    def boxes(self) -> Iterator[Box]:
        """Iterate over the boxes of all chunks (or shards), in the order of the grid."""
        return (self.box(index) for index in np.ndindex(*self.grid))

    def exists(self, index: Sequence[int]) -> bool:
        """Return whether the chunk (or shard) at a grid position was written."""
        return self.chunk_path(index).exists()

    def has_slab(self, number: int) -> bool:
        """Return whether all chunks (or shards) at a position along the first axis were written."""
        return all(self.exists((number, *position)) for position in np.ndindex(*self.grid[1:]))

    def is_intact(self, index: Sequence[int]) -> bool:
        """Return whether the chunk (or shard) at a grid position was written, and is not damaged."""
        return self.exists(index) and self._read_or_discard(self.box(index))

    def is_complete(self, box: Box) -> bool:
        """Return whether the shard of a box exists and is not truncated, without decoding all of it."""
        return self._read_or_discard(_first_voxel(box))

    def _read_or_discard(self, box: Box) -> bool:
        """Return whether a box is readable; a damaged shard is removed, as it cannot be rewritten in part."""
        try:
            self[box]
        except DamagedChunkError as error:
            logger.warning("%s; recomputing it", error)
            error.chunk.unlink(missing_ok=True)
            return False
        return True

    def require_whole(self) -> None:
        """Raise `DamagedChunkError` for the first chunk (or shard) that is missing or cut short."""
        if lost := first_lost_file(self.path):
            self.require_current()
            raise DamagedChunkError(
                self.path, lost, "cut short" if lost.exists() else MISSING, enclosing_store(self.path)
            )

    def written(self) -> dict[tuple[int, ...], float]:
        """Return the grid positions of written chunks (or shards), and their times (epoch seconds)."""
        root = self.path / "c"
        times = {}
        for path in files_below(root):
            if path.name.isdigit():
                index = tuple(int(name) for name in path.relative_to(root).parts)
                times[index] = path.stat().st_mtime
        return times

    def remove_temporary_files(self) -> None:
        """Remove the temporary files of killed writers; no writer may be active."""
        for path in files_below(self.path / "c"):
            if not path.name.isdigit():
                path.unlink(missing_ok=True)

    def slab_path(self, number: int) -> Path:
        """Return the folder of the chunks (or shards) at a position along the first axis."""
        return self.chunk_path([number])

    def chunk_path(self, index: Sequence[int]) -> Path:
        """Return the file of the chunk (or shard) at a grid position."""
        return self.path.joinpath("c", *map(str, index))


def _first_voxel(box: Box) -> Box:
    return tuple(slice(side.start, side.start + 1) for side in box)


def kvstore_spec(path: Path) -> dict[str, Any]:
    """Return tensorstore's specification of a folder or an archive, whose whole path must be valid text.

    Writing takes no locks, which some file systems lack, so a chunk must have one writer at a time.
    """
    name = str(make_absolute(path))
    try:
        name.encode()
    except UnicodeEncodeError:
        raise StoreError(f"{path}: a name in this path is not valid UTF-8; rename it") from None
    path_text = name if path.is_file() else f"{name}/"
    return {"driver": "file", "path": path_text, "file_io_locking": {"mode": "none"}}


def require_hash(path: Path, expected: str | None) -> None:
    """Raise `ReplacedError` unless an array exists and its attribute ``hash`` has the expected value."""
    try:
        attributes = read_attributes(path, "array")
    except StoreError:
        raise ReplacedError(path) from None
    except OSError as error:
        raise AccessError(describe_failure(path, "read", error.errno or 0, str(error))) from None
    if attributes.get("hash") != expected:
        raise ReplacedError(path)


def enclosing_store(path: Path) -> Path:
    """Return the store of an array: the outermost group around it, or the array itself."""
    while any((path.parent / name).exists() for name in ("zarr.json", METADATA_BACKUP)):
        path = path.parent
    return path


def create_array(
    path: Path,
    shape: Sequence[int],
    dtype: DTypeLike,
    *,
    chunk: Sequence[int],
    shard: Sequence[int] | None = None,
    axes: Sequence[str] | None = None,
    attributes: dict[str, Any] | None = None,
    keep_chunks: bool = False,
    check: WriteCheck = None,
) -> Array:
    """Create an array, replacing an earlier one made by emdiffuse, if any.

    * chunk: shape of the unit of reading.
    * shard: shape of the unit of writing, a multiple of `chunk`.
    * axes: names of the dimensions.
    * keep_chunks: write only the metadata, so that several workers may create the same array.
    * check: called before the metadata are renamed into place, and may raise to prevent that; see `atomic`.
    """
    if path.exists() and not keep_chunks:
        prepare_output_folder(path)
    dtype = np.dtype(dtype)
    # We write the metadata ourselves, as importing zarr-python would cost every job 0.3 s. A test checks that
    # they equal those of zarr-python.
    metadata = {
        "shape": [int(n) for n in shape],
        "data_type": dtype.name,
        "chunk_grid": _extension_spec("regular", chunk_shape=[int(n) for n in shard or chunk]),
        "chunk_key_encoding": _extension_spec("default", separator="/"),
        "fill_value": dtype.type(0).item(),
        "codecs": _codecs(dtype.itemsize, None if shard is None else [int(n) for n in chunk]),
        "attributes": attributes or {},
        **({"dimension_names": list(axes)} if axes else {}),
        "zarr_format": 3,
        "node_type": "array",
        "storage_transformers": [],
    }
    write_json(path / "zarr.json", metadata, check)
    array = Array(path)
    if check:
        check()  # what was opened may already be the array of another run
    return array


def _codecs(itemsize: int, inner_chunk: list[int] | None) -> list[dict[str, Any]]:
    """Return the codecs: Zstandard with a checksum, wrapped in shards if there is an `inner_chunk`."""
    little_endian = _extension_spec("bytes", endian="little")
    checksum = _extension_spec("crc32c")
    # on noisy EM voxels, level 1 is four times as fast as level 3, and its output 0.4 % larger
    shuffle = "shuffle" if itemsize > 1 else "noshuffle"
    blosc = _extension_spec("blosc", typesize=itemsize, cname="zstd", clevel=1, shuffle=shuffle, blocksize=0)
    codecs = [little_endian if itemsize > 1 else _extension_spec("bytes"), blosc, checksum]
    if inner_chunk is None:
        return codecs
    index = {"index_codecs": [little_endian, checksum], "index_location": "end"}
    return [_extension_spec("sharding_indexed", chunk_shape=inner_chunk, codecs=codecs, **index)]


def _extension_spec(name: str, **configuration: Any) -> dict[str, Any]:
    """Return the name and configuration of an extension, such as a codec, in Zarr's metadata."""
    return {"name": name, "configuration": configuration} if configuration else {"name": name}


def shard_shape(
    shape: Sequence[int], chunk: Sequence[int] = CHUNK_SHAPE, shard: Sequence[int] = SHARD_SHAPE
) -> tuple[int, ...]:
    """Return the shard shape of an array: whole chunks, no larger than the array needs."""
    sides = zip(shape, chunk, shard, strict=True)
    return tuple(
        min(shard_side, round_up_to_multiple(length, chunk_side)) for length, chunk_side, shard_side in sides
    )


def slab_depth(shape: Sequence[int]) -> int:
    """Return the number of slices in the shards of an image of this shape (z, y, x)."""
    return shard_shape(shape, _image_chunk(shape))[0]


def _image_chunk(shape: Sequence[int]) -> tuple[int, ...]:
    return CHUNK_SHAPE if shape[0] > 1 else (1, *CHUNK_SHAPE[1:])  # a single image is not padded to 32 slices


def create_image_array(
    path: Path,
    shape: Sequence[int],
    dtype: DTypeLike,
    attributes: dict[str, Any] | None = None,
    axes: Sequence[str] = "zyx",
    keep_chunks: bool = False,
    check: WriteCheck = None,
) -> Array:
    """Create one level (z, y, x) of an OME-Zarr image, sharded, with the standard chunks.

    For the parameters see `create_array`.
    """
    chunk = _image_chunk(shape)
    return create_array(
        path,
        shape,
        dtype,
        chunk=chunk,
        shard=shard_shape(shape, chunk),
        axes=axes,
        attributes=attributes,
        keep_chunks=keep_chunks,
        check=check,
    )


def write_plane(path: Path, image: NDArray[Any], check: WriteCheck = None) -> None:
    """Write one image (y, x) as a new level with one slice; several workers may write the same one."""
    array = create_image_array(path, (1, *image.shape), image.dtype, keep_chunks=True, check=check)
    for box in array.boxes():
        array[box] = image[None][box]


def link_array(source: Path, target: Path) -> None:
    """Create an array from the chunks of another: hard links, or copies on another file system."""
    Array(source).require_whole()
    link_folder(source, target, ignored=[TEMPORARY_PATTERN, "zarr.json"])
    shutil.copyfile(source / "zarr.json", target / "zarr.json")
