"""What users add to an HDF5 file of emdiffuse, such as labels; `additions` does the same for folders."""

from pathlib import Path
from typing import Any

from emdiffuse.runtime.files.additions import ImageGrid
from emdiffuse.runtime.files.embedded import HDF5_SUFFIXES, detect_suffix
from emdiffuse.runtime.files.hdf5 import open_hdf5
from emdiffuse.runtime.files.permissions import writable

RAW_DATASET = "raw"
DATASET_ATTRIBUTES = {"axistags", "description", "element_size_um", "resolution", "offset", "display_range"}
DATASET_ATTRIBUTES |= {"DIMENSION_LABELS", "DIMENSION_LIST", "placement"}
"""Attributes of the dataset that emdiffuse or HDF5 writes."""
FILE_ATTRIBUTES = {"program", "manifest"}


def is_hdf5(path: Path) -> bool:
    """Return whether a path is an HDF5 file, whatever its name; an empty file is none."""
    return path.is_file() and path.stat().st_size > 0 and detect_suffix(path) in HDF5_SUFFIXES


def is_being_written(path: Path) -> bool:
    """Return whether a path is an HDF5 file that a program, or this one, has opened for writing."""
    if not is_hdf5(path):
        return False
    try:
        with open_hdf5(path) as file:
            return bool(file.mode != "r")  # the handles of one process share their mode
    except (ImportError, OSError) as error:
        return "unable to lock" in str(error) or "already open" in str(error)


def added_names(file: Any) -> list[str]:
    """Return the names of the data sets, groups and attributes (``@``) that users added to an open file."""
    attributes = file[RAW_DATASET].attrs if RAW_DATASET in file else ()
    return [
        *(name for name in file if name != RAW_DATASET),
        *(f"@{key}" for key in file.attrs if key not in FILE_ATTRIBUTES),
        *(f"{RAW_DATASET}@{key}" for key in attributes if key not in DATASET_ATTRIBUTES),
    ]


def find_additions(path: Path) -> list[Path]:
    """Return what users added to a file, as paths below it."""
    with open_hdf5(path) as file:
        return [path / name for name in added_names(file)]


def read_grid(path: Path) -> ImageGrid | None:
    """Return the grid of the image in a file; None if it has none, or has another format."""
    import h5py

    if not is_hdf5(path):
        return None
    with open_hdf5(path) as file:
        data = file.get(RAW_DATASET)
        if not isinstance(data, h5py.Dataset):
            return None
        return ImageGrid(
            data.shape, data.attrs.get("resolution", (1, 1, 1)), data.attrs.get("offset", (0, 0, 0))
        )


def copy_additions(old: Path, new: Path) -> None:
    """Copy users' additions into the file that replaces theirs."""
    import h5py

    if not find_additions(old):
        return
    with writable(new), open_hdf5(old) as old_file, open_hdf5(new, "a") as new_file:
        for name in set(old_file) - {RAW_DATASET}:
            link = old_file.get(name, getlink=True)
            if isinstance(link, h5py.HardLink):
                old_file.copy(name, new_file)
            else:
                new_file[name] = link
        for node, reserved in (("/", FILE_ATTRIBUTES), (RAW_DATASET, DATASET_ATTRIBUTES)):
            for key in set(old_file[node].attrs) - reserved:
                new_file[node].attrs[key] = old_file[node].attrs[key]
