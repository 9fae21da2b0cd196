"""A cache of results inside a store, so that rebuilding the store after a local change repeats little.

* A *store* is a folder of Zarr arrays that emdiffuse writes.
* A result is stored under a digest of all its inputs and of the code that computed it. A cached result is
  therefore always valid, and one that is missing or damaged is computed again.
* The results lie in a hidden folder of the store. A new store inherits only those that it uses.
"""

import gzip
import hashlib
import json
import zlib
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any

import numpy as np

from emdiffuse.runtime.files.atomic import WriteCheck, atomic_file
from emdiffuse.runtime.files.leftovers import TEMPORARY_PATTERN
from emdiffuse.runtime.files.links import link_folder
from emdiffuse.version import build_digest

CACHE_FOLDER = ".memory"

current_build_digest = cache(build_digest)


@dataclass(frozen=True)
class ResultCache:
    """The cached results of a store.

    * store: the store that is being built, into which results are written.
    * earlier: the store that it will replace, if any, from which results are read.
    """

    store: Path
    earlier: Path | None = None

    def cached_result[Result](
        self, inputs: object, compute: Callable[[], Result], check: WriteCheck = None
    ) -> Result:
        """Return the result that was cached for the same `inputs`, or compute it.

        Inputs and results consist of numbers, text and arrays, in tuples, lists and dictionaries. A cached
        result has tuples in place of lists and named tuples. `check` is passed to `atomic_file`.
        """
        key = fingerprint([current_build_digest(), inputs])
        # The files are spread over subfolders, as there may be one for each shard of a large array.
        name = Path(CACHE_FOLDER, key[:2], f"{key}.json.gz")
        content = _read_compressed(self.earlier / name) if self.earlier else None
        if content is None:
            result = compute()
            content = json.dumps(encode_result(result)).encode()
        else:
            result = decode_result(json.loads(content))
        # If several processes compute a result, the first one is kept: later steps may since have changed
        # the files that a slower process read.
        if not (self.store / name).exists():
            with atomic_file(self.store / name, check) as temporary:
                temporary.write_bytes(gzip.compress(content, compresslevel=1, mtime=0))
        return result

    def copy_results_to(self, store: Path) -> None:
        """Copy the cached results to another store, which supersedes the one that is being built."""
        if (self.store / CACHE_FOLDER).exists():
            link_folder(self.store / CACHE_FOLDER, store / CACHE_FOLDER, ignored=[TEMPORARY_PATTERN])


def _read_compressed(file: Path) -> bytes | None:
    try:
        return gzip.decompress(file.read_bytes()) or None
    except OSError, EOFError, zlib.error:
        return None


def fingerprint(value: object) -> str:
    """Return 32 hexadecimal digits that identify plain values, which may include arrays and ranges."""
    return hashlib.sha256(json.dumps(value, default=_as_json).encode()).hexdigest()[:32]


def _as_json(value: object) -> object:
    if isinstance(value, range | slice):
        return [value.start, value.stop, value.step]
    if isinstance(value, np.ndarray | np.generic):
        return [value.dtype.name, value.shape, hashlib.sha256(value.tobytes()).hexdigest()]
    raise TypeError(f"a {type(value).__name__} has no fingerprint")


def encode_result(value: Any) -> Any:
    """Return numbers, text and arrays, in tuples and dictionaries, as JSON data."""
    if isinstance(value, np.ndarray | np.generic):
        return {"array": value.tolist(), "dtype": value.dtype.name, "shape": value.shape}
    if isinstance(value, dict):
        return {"items": encode_result(list(value.items()))}
    return [encode_result(item) for item in value] if isinstance(value, list | tuple) else value


def decode_result(value: Any) -> Any:
    """Return what `encode_result` was given, with tuples in place of lists."""
    if isinstance(value, dict):
        if "items" in value:
            return dict(decode_result(value["items"]))
        # Indexing with () turns an array without axes back into a NumPy scalar.
        return np.array(value["array"], value["dtype"]).reshape(value["shape"])[()]
    if isinstance(value, list):
        return tuple(decode_result(item) for item in value)
    return value
