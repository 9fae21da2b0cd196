"""Distinguish damaged chunks from failures of the machine in the errors of tensorstore.

* A chunk is damaged if all its bytes were read and cannot be decoded. Too many open files, no memory, no
  permission, or an unresponsive disk or network drive prove nothing about it.
"""

import errno
import re
from pathlib import Path

from emdiffuse.core.boxes import Box
from emdiffuse.runtime.errors import AccessError
from emdiffuse.runtime.files.disks import describe_failure
from emdiffuse.runtime.system import system_errno

MISSING = "missing"


def diagnose_chunk(path: Path, metadata: Path, box: Box, chunk_bytes: int) -> str | None:
    """Describe the damage of a chunk (or shard); return None if it can be decoded.

    All its bytes are read first and then decoded in memory, so that file errors are not mistaken for damage.
    Memory for the result is allocated first, because a decoder without memory fails as on damaged data.

    * path: the file of the chunk.
    * metadata: the ``zarr.json`` of its array.
    * box: the voxels that the chunk holds.
    * chunk_bytes: its size when decoded.
    """
    import tensorstore as ts

    try:
        content = path.read_bytes()
        metadata_content = metadata.read_bytes()
        bytearray(2 * chunk_bytes)  # only to test that the memory is available
    except OSError as error:
        raise AccessError(describe_failure(path, "read", error.errno or 0, str(error))) from None
    except MemoryError:
        raise AccessError(describe_failure(path, "read", errno.ENOMEM)) from None

    # Copy the chunk into an array in memory. Its path ends with its grid position: c/z/y/x.
    index = path.parts[-len(box) :]
    context = ts.Context()
    memory_store = ts.KvStore.open({"driver": "memory"}, context=context).result()
    memory_store["zarr.json"] = metadata_content
    memory_store["/".join(("c", *index))] = content
    try:
        spec = {"driver": "zarr3", "kvstore": {"driver": "memory"}, "fill_missing_data_reads": False}
        ts.open(spec, context=context).result()[box].read().result()
    except ValueError as error:
        return f"damaged ({first_line(error)})"
    return None


def first_line(error: Exception) -> str:
    """Return the first line of an error's message."""
    return str(error).splitlines()[0][:300]


def os_error_number(error: ValueError) -> int:
    """Return the operating system's error number in a tensorstore error, or 0."""
    match = re.search(r"os_error_code='(\d+)'", str(error))
    return system_errno(int(match[1])) if match else 0


def is_usage_error(error: ValueError) -> bool:
    """Return whether tensorstore refused the call itself, which indicates a bug in emdiffuse."""
    return str(error).startswith(("OUT_OF_RANGE", "INVALID_ARGUMENT"))
