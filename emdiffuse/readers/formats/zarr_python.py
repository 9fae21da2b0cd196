"""Zarr arrays read by zarr-python: the fallback for codecs that tensorstore lacks, and for redirects."""

import asyncio
from collections.abc import Mapping
from importlib.util import find_spec
from typing import Any, NoReturn

import numpy as np
import zarr
from numpy.typing import NDArray
from zarr.abc.store import ByteRequest, Store, SuffixByteRequest
from zarr.storage import LocalStore, StorePath, ZipStore

from emdiffuse.readers.chunked import ChunkKeys, KeyedArray
from emdiffuse.readers.contents import Index
from emdiffuse.readers.reasons import ReadFailure
from emdiffuse.readers.stores import (
    is_stored,
    read_file,
    split_archive_path,
    store_errors,
)

CODEC_PACKAGES = ("zfpy", "pcodec")
"""Codecs of numcodecs that need the package of the same name."""


class ZarrPythonArray(KeyedArray):
    """An array whose chunks are checked before each read, since zarr-python fills missing ones silently."""

    def __init__(self, path: str, metadata: Mapping[str, Any], key: ChunkKeys) -> None:
        _require_codecs(metadata)
        array = _open_array(path, metadata)
        super().__init__(path, array.shards or array.chunks, key)
        self.shape = array.shape
        self.dtype = array.dtype
        self.block = array.chunks
        self._array = array

    def __getitem__(self, index: Index) -> NDArray[Any]:
        self.require(index)
        with store_errors(self._path):
            return np.asarray(self._array[index])


class RemoteStore(Store):
    """A read-only store on a web server or in a bucket; unlike those of fsspec, it waits for a busy one."""

    supports_writes = supports_partial_writes = supports_deletes = supports_listing = False

    def __init__(self, url: str) -> None:
        super().__init__(read_only=True)
        self.url = url

    def __eq__(self, other: object) -> bool:
        return isinstance(other, RemoteStore) and other.url == self.url

    async def get(self, key: str, prototype: Any, byte_range: ByteRequest | None = None) -> Any:
        """Return a file or a byte range of it; None if it is missing."""
        content = await asyncio.to_thread(read_file, self.url, key, _as_slice(byte_range))
        return None if content is None else prototype.buffer.from_bytes(content)

    async def exists(self, key: str) -> bool:
        """Return whether a file exists."""
        return await asyncio.to_thread(is_stored, self.url, key)

    def _unsupported(self, *arguments: Any, **options: Any) -> NoReturn:
        raise OSError("a remote store only provides single files")

    set = set_partial_values = get_partial_values = delete = list = list_dir = list_prefix = _unsupported


def _as_slice(byte_range: Any) -> slice | None:
    if isinstance(byte_range, SuffixByteRequest):
        return slice(-byte_range.suffix, None)
    if hasattr(byte_range, "offset"):
        return slice(byte_range.offset, None)
    return None if byte_range is None else slice(byte_range.start, byte_range.end)


def _open_array(path: str, metadata: Mapping[str, Any]) -> zarr.Array[Any]:
    if "://" in path:
        return zarr.Array.from_dict(StorePath(RemoteStore(path)), dict(metadata))
    archive, inside = split_archive_path(path)
    if archive is None:
        return zarr.Array.from_dict(StorePath(LocalStore(path, read_only=True)), dict(metadata))
    # `from_dict` would leave the archive unopened.
    return zarr.open_array(ZipStore(archive, mode="r"), path=inside, mode="r")


def _require_codecs(metadata: Mapping[str, Any]) -> None:
    """Load the codecs of an array, and refuse those that would execute code from its chunks."""
    codecs = [metadata.get("compressor"), *(metadata.get("filters") or ()), *metadata.get("codecs", ())]
    for codec in filter(None, codecs):
        name = str(codec.get("id") or codec.get("name")).removeprefix("numcodecs.")
        if name == "pickle":
            raise ReadFailure(
                "its chunks are pickled Python objects, which are never loaded; store plain numbers"
            )
        if name in CODEC_PACKAGES and find_spec(name) is None:
            raise ReadFailure(f"its chunks are compressed with {name}; run pip install 'numcodecs[{name}]'")
        if name.startswith("imagecodecs_"):
            from imagecodecs.numcodecs import register_codecs

            register_codecs([name], verbose=False)
        _require_codecs(codec.get("configuration") or {})  # the sharding codec contains further codecs
