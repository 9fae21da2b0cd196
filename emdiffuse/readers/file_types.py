"""File type detection by signature or extension, for messages about unreadable files."""

import codecs
import re
from pathlib import Path
from typing import NamedTuple

UNPACK_ADVICE = "unpack it first"
EXPORT_ADVICE = "export the image as TIFF"
GIVE_IMAGE_ADVICE = "give the image file itself"


class FileType(NamedTuple):
    """A file type and a remedy; for supported formats, the remedy is their extension."""

    name: str
    remedy: str


_SIGNATURES = {
    rb"%PDF": FileType("a PDF", EXPORT_ADVICE),
    rb"PK\x03\x04": FileType("a ZIP archive", UNPACK_ADVICE),
    rb"\x1f\x8b": FileType("a gzip archive", UNPACK_ADVICE),
    rb"BZh": FileType("a bzip2 archive", UNPACK_ADVICE),
    rb"\xfd7zXZ": FileType("an xz archive", UNPACK_ADVICE),
    rb"\x28\xb5\x2f\xfd": FileType("a Zstandard archive", UNPACK_ADVICE),
    rb"Rar!": FileType("a RAR archive", UNPACK_ADVICE),
    rb"7z\xbc\xaf": FileType("a 7z archive", UNPACK_ADVICE),
    rb"\x89PNG": FileType("a PNG image", ".png"),
    rb"\xff\xd8\xff": FileType("a JPEG image", ".jpg"),
    rb"\0\0\0\x0cjP": FileType("a JPEG 2000 image", ".jp2"),
    rb"BM": FileType("a BMP image", ".bmp"),
    rb"GIF8": FileType("a GIF image", ".gif"),
    rb"\x89HDF\r\n\x1a\n": FileType("an HDF5 file", ".h5"),
    rb"II[*+]\0|MM\0[*+]": FileType("a TIFF", ".tif"),
    rb"ZISRAWFILE": FileType("a Zeiss CZI file", ".czi"),
    rb"# AmiraMesh|# Avizo": FileType("an Amira file", ".am"),
    rb"NRRD": FileType("an NRRD file", ".nrrd"),
    rb"\x93NUMPY": FileType("a NumPy array", ".npy"),
    rb"\xd3\xed\xf5\xf2": FileType("a FIB-SEM .dat file", ".dat"),
    rb"II\x97\x01": FileType("a TIA series", ".ser"),
    rb"JK": FileType("a TIA file", ".emi"),
    rb"IMGBLO": FileType("a NanoMegas blockfile", EXPORT_ADVICE),
    rb"MQ1": FileType("a Merlin file (.mib)", EXPORT_ADVICE),
    rb"AAMVHFSS": FileType("a Bruker file (.bcf)", EXPORT_ADVICE),
    rb"p\0\0\0": FileType("a Leica image (.lif)", EXPORT_ADVICE),
    rb"\xda\xce\xbe\x0a": FileType("a Nikon image (.nd2)", EXPORT_ADVICE),
    rb"OLYMPUSRAWFORMAT": FileType("an Olympus image (.oir)", EXPORT_ADVICE),
    rb"\xd0\xcf\x11\xe0": FileType("an OLE file (such as .oib, .zvi, .txm, .doc)", EXPORT_ADVICE),
    rb".{344}n\+1\0|.{4}n\+2\0": FileType("a NIfTI image", ".nii"),
    rb"\x5c\x01\0\0|\0\0\x01\x5c": FileType("an Analyze header", EXPORT_ADVICE),
    rb"MATLAB 5\.0": FileType("a MATLAB file before version 7.3", "save it with '-v7.3', or as TIFF"),
    rb"SIMPLE  =": FileType("a FITS image", EXPORT_ADVICE),
    rb"ObjectType|NDims": FileType("a MetaImage", EXPORT_ADVICE),
    rb"CDF[\x01\x02]": FileType("a netCDF file before version 4", EXPORT_ADVICE),
    rb"#FORMAT": FileType("an EMSA spectrum", GIVE_IMAGE_ADVICE),
    rb"8BPS": FileType("a Photoshop image", EXPORT_ADVICE),
    rb"gimp xcf": FileType("a GIMP image", EXPORT_ADVICE),
    rb"<!DOCTYPE|<html": FileType("a web page", EXPORT_ADVICE),
    rb"version https://git-lfs": FileType("a pointer of Git LFS", "fetch the file itself (`git lfs pull`)"),
    rb".{128}DICM": FileType("a DICOM image", EXPORT_ADVICE),
    rb".{257}ustar": FileType("a tar archive", UNPACK_ADVICE),
    rb".{8}WEBP": FileType("a WebP image", ".webp"),
    rb".{4}ftyphei": FileType("a HEIC photograph", EXPORT_ADVICE),
    rb".{4}ftyp|.{8}AVI ": FileType("a video", "save its images as TIFF"),
}
"""Regular expressions for the first bytes of files."""
_NAMES_BY_EXTENSION = {
    r"hdr\.gz|img\.gz": "an Analyze image",
    r"dcm|dicom": "a DICOM image",
    r"mha|mhd": "a MetaImage",
    r"fits?|fits\.gz": "a FITS image",
}
"""Extensions of formats whose first bytes are hidden by compression, or are not distinctive."""


def detect_type(file: Path) -> FileType | None:
    """Return the type of a file: None if unknown, and one without a name if the file is empty."""
    try:
        with file.open("rb") as stream:
            header = stream.read(512)
    except OSError:
        return None
    if not header:
        return FileType("", "copy or export it again")
    for pattern, name in _NAMES_BY_EXTENSION.items():
        if re.search(rf"\.(?:{pattern})$", file.name, re.IGNORECASE):
            return FileType(name, EXPORT_ADVICE)
    for signature, file_type in _SIGNATURES.items():
        if re.match(signature, header, re.DOTALL):
            return file_type
    return FileType("a text file", GIVE_IMAGE_ADVICE) if _is_text(header) else None


def _is_text(header: bytes) -> bool:
    try:
        text = codecs.getincrementaldecoder("utf-8")().decode(header)  # the last character may be cut
    except UnicodeDecodeError:
        return False
    return all(c.isprintable() or c in "\r\n\t" for c in text)
