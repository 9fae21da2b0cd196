"""Configure glibc's allocator to keep freed memory, or to return it.

Conventions
-----------
* A network on a CPU frees and allocates the same large blocks at every call. By default glibc returns them to
  the kernel, and each page causes a page fault when allocated again, which makes calls up to 1.65x slower
  (``python -m benchmarks network_call``). Keeping freed memory does not raise its peak.
  All threads share one heap, because glibc shrinks those of other threads regardless.
* When chunks are allocated and freed, glibc keeps more of them with each of the first shards, and peak memory
  rises (``python -m benchmarks memory``). Workers without a network therefore return large blocks.
"""

from __future__ import annotations

import os

from emdiffuse.runtime.system import c_function

# constants of <malloc.h>
M_TRIM_THRESHOLD, M_TOP_PAD, M_MMAP_THRESHOLD, M_MMAP_MAX, M_ARENA_MAX = -1, -2, -3, -4, -8
TOP_PAD = 64 * 2**20
"""Bytes allocated from the kernel beyond each request."""
LARGE = 2**22
"""Bytes above which a freed block is released at once.

This exceeds most slices of a shard, whose page faults would otherwise more than double the run time.
"""


def keep_freed_memory() -> bool:
    """Make glibc keep freed memory, unless ``MALLOC_*`` is set; return whether this took effect."""
    return _mallopt({M_MMAP_MAX: 0, M_TRIM_THRESHOLD: 2**31 - 1, M_TOP_PAD: TOP_PAD, M_ARENA_MAX: 1})


def return_freed_memory() -> bool:
    """Make glibc release large freed blocks, unless ``MALLOC_*`` is set; return whether this took effect."""
    return _mallopt({M_MMAP_THRESHOLD: LARGE})


def _mallopt(settings: dict[int, int]) -> bool:
    if any(name.startswith("MALLOC_") for name in os.environ):
        return False
    mallopt = c_function("mallopt")
    return mallopt is not None and all(mallopt(name, value) == 1 for name, value in settings.items())
