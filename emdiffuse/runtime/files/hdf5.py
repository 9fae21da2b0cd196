"""Open HDF5 files, also on file systems that refuse locks."""

from pathlib import Path
from typing import Any

from emdiffuse.runtime.files.locks import LOCKS_UNSUPPORTED


def open_hdf5(path: Path, mode: str = "r") -> Any:
    """Return an open `h5py.File`, which is locked against other programs if the file system has locks."""
    import h5py

    try:
        return h5py.File(path, mode)
    except OSError as error:
        # The library overlooks only ENOSYS. It also demands that all handles of a process lock alike.
        is_refused = "unable to lock" in str(error) and error.errno in LOCKS_UNSUPPORTED
        is_open_without_lock = "locking flag values don't match" in str(error)
        if not (is_refused or is_open_without_lock):
            raise
    return h5py.File(path, mode, locking=False)
