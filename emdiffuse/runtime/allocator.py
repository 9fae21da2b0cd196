"""Configure glibc's allocator to keep freed memory.

Networks on a CPU, and the workers that read and write shards, free and allocate the same large blocks again
and again. By default glibc returns them to the kernel, and each page causes a page fault when it is allocated
again, which makes a network up to 1.65x slower. Keeping freed memory does not raise its peak if all threads
share one heap.
"""

import os

from emdiffuse.runtime.system import c_function

# constants of <malloc.h>
M_TRIM_THRESHOLD = -1
M_TOP_PAD = -2
M_MMAP_MAX = -4
M_ARENA_MAX = -8
TOP_PAD_BYTES = 64 * 2**20
"""Bytes allocated from the kernel beyond each request."""


def keep_freed_memory() -> bool:
    """Make glibc keep freed memory, unless ``MALLOC_*`` is set; return whether this took effect."""
    if any(name.startswith("MALLOC_") for name in os.environ):
        return False
    mallopt = c_function("mallopt")
    settings = {
        M_MMAP_MAX: 0,  # take large blocks from the heap too, instead of mapping and unmapping each
        M_TRIM_THRESHOLD: 2**31 - 1,  # the largest C int, so that the heap hardly ever shrinks
        M_TOP_PAD: TOP_PAD_BYTES,
        M_ARENA_MAX: 1,  # one heap for all threads
    }
    # mallopt returns 1 on success.
    return mallopt is not None and all(mallopt(name, value) == 1 for name, value in settings.items())
