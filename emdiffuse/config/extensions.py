"""The formats that are read, and the extensions of their files."""

from pathlib import PurePath
from typing import Literal

SourceFormat = Literal[
    "image", "mrc", "hdf5", "zarr", "n5", "precomputed", "webknossos", "dm", "czi", "amira", "fibsem", "nrrd",
    "npy", "raw", "tia", "nifti",
]  # fmt: skip
SUFFIXES = (".tif", ".tiff", ".btf", ".tf8", ".tf2")
"""The extensions of TIFF and BigTIFF files."""
PICTURE_EXTENSIONS = (".png", ".jpg", ".jpeg", ".jp2", ".bmp", ".webp", ".gif", ".pgm")
FORMAT_BY_EXTENSION: dict[str, SourceFormat] = {
    **dict.fromkeys((*SUFFIXES, *PICTURE_EXTENSIONS), "image"),
    **dict.fromkeys((".mrc", ".mrcs", ".rec", ".st", ".map", ".ali", ".preali", ".ccp4"), "mrc"),
    **dict.fromkeys((".dm3", ".dm4"), "dm"),
    ".czi": "czi",
    ".am": "amira",
    ".dat": "fibsem",
    **dict.fromkeys((".nrrd", ".nhdr"), "nrrd"),
    **dict.fromkeys((".emi", ".ser"), "tia"),
    ".nii": "nifti",
    ".npy": "npy",
    ".raw": "raw",
    **dict.fromkeys((".h5", ".hdf5", ".hdf", ".ims", ".emd"), "hdf5"),
}
"""Formats by file extension; files only."""
COMPRESSION_EXTENSIONS = (".gz", ".bz2")


def is_compressed(name: str) -> bool:
    """Return whether a file name ends with the extension of a compression."""
    return name.lower().endswith(COMPRESSION_EXTENSIONS)


def uncompressed_name(name: str) -> str:
    """Return a file name without the extension of its compression."""
    return name.rpartition(".")[0] if is_compressed(name) else name


def extension_of(name: str) -> str | None:
    """Return the key of `FORMAT_BY_EXTENSION` that ends a file name, ignoring a compression."""
    _, dot, ending = uncompressed_name(name).lower().rpartition(".")
    return dot + ending if dot + ending in FORMAT_BY_EXTENSION else None


def stem_of(name: str) -> str:
    """Return a file name without its extension, and without that of its compression."""
    return PurePath(uncompressed_name(name)).stem


def format_of_file(file: str) -> SourceFormat:
    """Return the format by the extension of a file; "image" if unknown."""
    return FORMAT_BY_EXTENSION.get(extension_of(file) or "", "image")
