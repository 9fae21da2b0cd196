"""Arrays of chunked stores, and which of their chunks are missing.

Conventions
-----------
* A *chunk* is a box of an array that is compressed as a unit. A *shard* is a file that holds several chunks,
  with an index. A *key* is the name of the file of a chunk or shard, relative to the array.
* A missing file counts as damage, unless the option `missing_chunks` is ``fill``. A chunk that an existing
  shard leaves out is not damage: it is read as the array's fill value.
* Every array here has `chunks` (the shape that one file holds), `block` (the shape that is decoded at once)
  and `fill` (whether missing files are read as the fill value); see `contents.ChunkedArray`.
"""

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from math import prod
from typing import Any

import tensorstore as ts
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, shape_of
from emdiffuse.readers.contents import Index, as_box, chunk_boxes, format_shape
from emdiffuse.readers.reasons import ReadFailure, read_errors
from emdiffuse.readers.stores import (
    MISSING_IN_SHARD_MESSAGE,
    SMALL_ENTRY_BYTES,
    RedirectError,
    is_http,
    is_stored,
    missing_chunk_error,
    read_file,
    require_entries_within,
    retry_while_busy,
    store_errors,
)
from emdiffuse.runtime.threads import require_tensorstore_threads
from emdiffuse.stores.grids import grid_shape

ChunkKeys = Callable[[Sequence[int]], Sequence[str]]
"""Returns the keys under which a chunk may be stored, given its first voxel."""
MAX_CHUNK_BYTES = 2**30
"""Maximum bytes of a chunk, since several are in memory at a time."""
MAX_VOXEL_BYTES = 10
"""Most bytes that a stored voxel takes: eight for its value, and the overhead of a codec."""
CHUNK_KEY_PATTERN = r"c?[\d./]+"
MAX_QUERIED_CHUNKS = 2**18
"""Maximum number of chunks about which tensorstore is asked at once; it may look for each of them."""


class KeyedArray:
    """An array whose chunks, or shards, are found by their keys.

    * path: folder or URL of the array.
    * chunks: shape of a chunk, or of a shard.
    * key: returns the possible keys of a chunk from its first voxel; None if the keys are not known.
    """

    def __init__(self, path: str, chunks: Sequence[int], key: ChunkKeys | None) -> None:
        require_entries_within(path, CHUNK_KEY_PATTERN, MAX_VOXEL_BYTES * prod(chunks) + SMALL_ENTRY_BYTES)
        self.chunks = chunks
        self.fill = False
        self._path = path
        self._key = key
        self._verified_keys: set[str] = set()

    def _chunks_with_keys(self, region: Index) -> Iterator[tuple[tuple[slice, ...], Sequence[str]]]:
        """Yield the chunks of a region, each with its possible keys."""
        for box in chunk_boxes(region, self.chunks):
            yield box, self._key([side.start for side in box]) if self._key else ()

    def absent(self, region: Index) -> Iterator[tuple[slice, ...]]:
        """Yield the missing chunks on disk. At a URL, checking is slow, so they are found only when read."""
        if self._key is not None and "://" not in self._path:
            for box, keys in self._chunks_with_keys(region):
                if not any(is_stored(self._path, key) for key in keys):
                    yield box

    def require(self, region: Index) -> None:
        """Refuse a region with missing chunks, which the library would read as the fill value."""
        for box, keys in self._chunks_with_keys(region):
            if self.fill or keys[0] in self._verified_keys:
                continue
            if not any(is_stored(self._path, key) for key in keys):
                extent = ", ".join(f"{side.start}-{side.stop}" for side in box)
                raise missing_chunk_error(f"'{keys[0]}' with the voxels {extent}")
            self._verified_keys.add(keys[0])


class TensorstoreArray(KeyedArray):
    """An array of a chunked store, read by tensorstore.

    * spec: tensorstore's specification of the array.
    * view: reorders its axes.
    * sharded: whether a shard may leave out chunks, which are then the fill value, and not missing.
    """

    def __init__(
        self,
        path: str,
        spec: Mapping[str, Any],
        view: Callable[[ts.TensorStore], ts.TensorStore] = lambda store: store,
        key: ChunkKeys | None = None,
        sharded: bool = False,
    ) -> None:
        self._path = path
        self._spec = spec
        self._view = view
        self._sharded = sharded
        self._opened: dict[tuple[bool, ts.Context], ts.TensorStore] = {}
        with store_errors(path):
            store = retry_while_busy(path, lambda context: self._open(context, fill=False))
        self._store = store
        self.shape = store.shape
        self.dtype = store.dtype.numpy_dtype
        layout: Any = store.chunk_layout
        self.block: Sequence[int] = layout.read_chunk.shape or ()
        if prod(self.block) * self.dtype.itemsize >= MAX_CHUNK_BYTES:
            raise ReadFailure(
                f"chunks of {format_shape(self.block)} voxels take a GiB or more each; store it in smaller "
                "ones"
            )
        super().__init__(path, layout.write_chunk.shape or (), key)

    def _open(self, context: ts.Context, fill: bool) -> ts.TensorStore:
        """Return the array in a context; with `fill`, it reads missing chunks as the fill value."""
        if (fill, context) not in self._opened:
            spec = {**self._spec, "fill_missing_data_reads": fill}
            self._opened[fill, context] = self._view(ts.open(spec, read=True, context=context).result())
        return self._opened[fill, context]

    def absent(self, region: Index) -> Iterator[tuple[slice, ...]]:
        """Yield the missing chunks, by their keys or by listing the folder."""
        if self._key is not None:
            yield from super().absent(region)
        elif "://" not in self._path and not self._sharded:
            sides = zip(as_box(region), self.chunks, strict=True)
            chunk_aligned = tuple(slice(side.start // step * step, side.stop) for side, step in sides)
            yield from self._find_missing(chunk_aligned)

    def _find_missing(self, box: Box) -> Iterator[tuple[slice, ...]]:
        """Yield the missing chunks of a box, by halving it until each part is wholly present or missing."""
        counts = grid_shape(shape_of(box), self.chunks)
        if prod(counts) <= MAX_QUERIED_CHUNKS:
            with store_errors(self._path):
                part = self._store[box]
                statistics = part.storage_statistics(query_fully_stored=True, query_not_stored=True).result()
            if statistics.fully_stored:
                return
            if statistics.not_stored or prod(counts) == 1:
                yield from chunk_boxes(box, self.chunks)
                return
        # Split the box between two chunks, along the first axis that has several.
        axis = next(axis for axis, count in enumerate(counts) if count > 1)
        side = box[axis]
        middle = side.start + counts[axis] // 2 * self.chunks[axis]
        for half in (slice(side.start, middle), slice(middle, side.stop)):
            yield from self._find_missing((*box[:axis], half, *box[axis + 1 :]))

    def __getitem__(self, index: Index) -> NDArray[Any]:
        # If the keys of the shards are known, check that they exist; any chunk that they lack is then empty.
        checks_keys = self._sharded and self._key is not None
        if checks_keys:
            self.require(index)
        fills_missing = self.fill or checks_keys
        with store_errors(self._path):
            try:
                return self._read(index, fill=fills_missing)
            except ValueError as error:
                if not self._sharded or fills_missing or MISSING_IN_SHARD_MESSAGE.search(str(error)) is None:
                    raise
            # A chunk was not found. A shard may omit empty chunks, so only a missing shard is an error.
            self._require_shards(index)
            return self._read(index, fill=True)

    def _read(self, index: Index, fill: bool) -> NDArray[Any]:
        """Read a region without a deadline; only a stalled transfer times out."""
        require_tensorstore_threads()
        return retry_while_busy(self._path, lambda context: self._open(context, fill)[index].read().result())

    def _require_shards(self, index: Index) -> None:
        """Refuse a region with a missing shard; tensorstore's error for a chunk names its shard."""
        for box in chunk_boxes(index, self.block):
            try:
                self._read(box, fill=False)
            except ValueError as error:
                match = MISSING_IN_SHARD_MESSAGE.search(str(error))
                if match is None:
                    raise
                shard_path = match[1] or match[2]  # a local file, or a URL
                if not is_stored(*shard_path.rsplit("/", 1)):
                    raise


class RepackedArray(TensorstoreArray):
    """An array whose chunks are fetched and unpacked here, then decoded by tensorstore in memory.

    * spec: tensorstore's specification, without a ``kvstore``.
    * metadata: the metadata file that tensorstore needs, by its key.
    * unpack: returns the content of a chunk as tensorstore reads it, given its key and its content.
    """

    def __init__(
        self,
        path: str,
        spec: Mapping[str, Any],
        view: Callable[[ts.TensorStore], ts.TensorStore],
        key: ChunkKeys,
        metadata: Mapping[str, Any],
        unpack: Callable[[str, bytes], bytes] = lambda key, content: content,
    ) -> None:
        self._files = {key: json.dumps(document).encode() for key, document in metadata.items()}
        self._unpack = unpack
        super().__init__(path, spec, view, key)

    def _open(self, context: ts.Context, fill: bool) -> ts.TensorStore:
        """Return the array without any chunks, which needs no request."""
        return self._open_in_memory({}, fill)

    def _open_in_memory(self, chunks: Mapping[str, bytes], fill: bool) -> ts.TensorStore:
        """Open the array in a new in-memory store that holds only its metadata and the given chunks."""
        require_tensorstore_threads()
        context = ts.Context()  # a separate memory store, freed with this part
        memory = ts.KvStore.open("memory://", context=context).result()
        for key, content in {**self._files, **chunks}.items():
            memory[key] = content
        spec = {**self._spec, "kvstore": "memory://", "fill_missing_data_reads": fill}
        return self._view(ts.open(spec, read=True, context=context).result())

    def __getitem__(self, index: Index) -> NDArray[Any]:
        chunks = {}
        for _, keys in self._chunks_with_keys(index):
            for key in keys:
                content = read_file(self._path, key)
                if content is not None:
                    with read_errors(f"{self._path}/{key}", "chunk"):
                        chunks[keys[0]] = self._unpack(key, content)
                    break
        with store_errors(self._path):
            values: NDArray[Any] = self._open_in_memory(chunks, self.fill)[index].read().result()
        return values


class RedirectableArray:
    """An array on a web server that switches from tensorstore to a slower reader at the first redirect.

    Servers may redirect everything, or only large files such as chunks.
    """

    def __init__(self, direct: Callable[[], Any], fallback: Callable[[], Any]) -> None:
        self._fallback = fallback
        try:
            self._array = array = direct()
        except RedirectError:
            self._array = array = fallback()
        self.shape = array.shape
        self.dtype = array.dtype
        self.block = array.block
        self.chunks = array.chunks
        self.fill = False

    def absent(self, region: Index) -> Iterator[tuple[slice, ...]]:
        """Yield nothing: missing chunks are detected when they are read."""
        yield from ()

    def __getitem__(self, index: Index) -> NDArray[Any]:
        try:
            return self._read(self._array, index)
        except RedirectError:
            self._array = self._fallback()
            return self._read(self._array, index)

    def _read(self, array: Any, index: Index) -> NDArray[Any]:
        array.fill = self.fill
        return array[index]


def open_chunked(path: str, direct: Callable[[], Any], fallback: Callable[[], Any]) -> Any:
    """Open an array with the `direct` function, or with the `fallback` if its web server redirects."""
    return RedirectableArray(direct, fallback) if is_http(path) else direct()


def reverse_axes(store: ts.TensorStore) -> ts.TensorStore:
    """Reverse the axes of an N5 or precomputed array, which lists its fastest axis first."""
    # Also let all indices begin at 0, and remove the names of the axes.
    return store.T.translate_to[0].label[("",) * store.rank]
