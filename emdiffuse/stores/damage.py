"""Distinguish damaged chunks from failures of the machine in the errors of tensorstore.

* A chunk is damaged if all its bytes were read and cannot be decoded. Too many open files, no memory, no
  permission, or an unresponsive disk or share prove nothing about it.
"""

from __future__ import annotations

import errno
import re
from pathlib import Path

import tensorstore as ts

from emdiffuse.core.boxes import Box
from emdiffuse.runtime.errors import AccessError
from emdiffuse.runtime.files.disks import describe_failure
from emdiffuse.runtime.system import errno_of

MISSING = "missing"


def damage_of(path: Path, metadata: Path, box: Box, size: int) -> str | None:
    """Return what is wrong with a chunk (or shard) that holds a `box` of `size` bytes; None if nothing is.

    All its bytes are read first and then decoded in memory, so that file errors are not mistaken for damage.
    Memory for the result is allocated first, because a decoder without memory fails as on damaged data.
    """
    try:
        content = path.read_bytes()
        text = metadata.read_bytes()
        bytearray(2 * size)
    except OSError as error:
        raise AccessError(describe_failure(path, "read", error.errno or 0, str(error))) from None
    except MemoryError:
        raise AccessError(describe_failure(path, "read", errno.ENOMEM)) from None
    index = path.parts[-len(box) :]
    context = ts.Context()
    copy = ts.KvStore.open({"driver": "memory"}, context=context).result()
    copy["zarr.json"] = text
    copy["/".join(("c", *index))] = content
    try:
        spec = {"driver": "zarr3", "kvstore": {"driver": "memory"}, "fill_missing_data_reads": False}
        ts.open(spec, context=context).result()[box].read().result()
    except ValueError as error:
        return f"damaged ({first_line(error)})"
    return None


def first_line(error: Exception) -> str:
    """Return the first line of an error's message."""
    return str(error).splitlines()[0][:300]


def os_error(error: ValueError) -> int:
    """Return the operating system's error number in a tensorstore error, or 0."""
    match = re.search(r"os_error_code='(\d+)'", str(error))
    return errno_of(int(match[1])) if match else 0


def is_usage_error(error: ValueError) -> bool:
    """Return whether tensorstore refused the call itself, which indicates a bug in emdiffuse."""
    return str(error).startswith(("OUT_OF_RANGE", "INVALID_ARGUMENT"))
