"""Read the manifest that is embedded in a file: the name of the program, and any checksum and history.

The *history* is a text that says how the file was made. Each format keeps these in another part of its
metadata, and has a reader here, which returns the text ("" if the file only names emdiffuse as its writer),
or None for a file of another program.
"""

import json
import re
import struct
import zipfile
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from emdiffuse.runtime.files.hdf5 import open_hdf5

PROGRAM = "emdiffuse"
IMAGE_HISTORY_TAG = 37395
"""The TIFF tag ImageHistory, which lists what has been done to an image."""
TIFF_SUFFIXES = (".tif", ".tiff", ".btf", ".tf8")
MRC_SUFFIXES = (".mrc", ".rec", ".map", ".st")
HDF5_SUFFIXES = (".h5", ".hdf5", ".hdf")
METHODS_PATTERN = re.compile(r'; methods: ([^;"]*)')
"""The entry of a history that holds a paragraph for a methods section."""
MRC_LABELS = slice(224, 1024)
"""The bytes of text in the header of an MRC file."""
SIGNATURES = {
    ".h5": re.compile("\x89HDF\r\n"),
    ".tif": re.compile("II[*+]\0|MM\0[*+]"),
    ".mrc": re.compile(".{208}MAP [\x11D]", re.DOTALL),
    ".png": re.compile("\x89PNG\r\n"),
    ".zip": re.compile("PK\x03\x04"),
}
"""The first bytes of the formats that can be written under any name."""
_MEASURE_COLUMNS = "plane,measure,unit,method,mean,low,high,identical"
_SCORE_COLUMNS = f"dataset,model,truth,{_MEASURE_COLUMNS}"
REPORT_HEADING = f"{_SCORE_COLUMNS},verdict,findings,open_findings,result"
SLICES_HEADING = (
    "slice,file,tissue,brightness,contrast,noise,sharpness,damage,match,shift,move,"
    "finding,action,result_slice,kept_detail,least_expected"
)
_EARLIER_SLICES_HEADING = SLICES_HEADING.removesuffix(",kept_detail,least_expected")
CSV_HEADINGS = (
    _MEASURE_COLUMNS,
    _SCORE_COLUMNS,
    REPORT_HEADING,
    SLICES_HEADING,
    _EARLIER_SLICES_HEADING,
    _EARLIER_SLICES_HEADING.replace("damage,", ""),
)
"""First lines of the tables that emdiffuse writes or once wrote; the first is that of an evaluation."""


def embedded_text(file: Path, suffix: str = "") -> str | None:
    """Return what emdiffuse recorded in a file, which may be nothing; None if another program wrote it."""
    try:
        return _READERS.get(detect_suffix(file, suffix), _marker_text)(file) if file.is_file() else None
    except Exception:  # a file that no reader can parse is not ours
        return None


def is_marked(temporary: Path, suffix: str) -> bool:
    """Return whether a new file will be recognised as ours once it has a name with this suffix."""
    return embedded_text(temporary, suffix) is not None


def detect_suffix(file: Path, suffix: str = "") -> str:
    """Return the usual suffix of the format that a file's first bytes show, or else the given or its own."""
    header = _read_header(file)
    matching = (usual for usual, signature in SIGNATURES.items() if signature.match(header))
    return next(matching, (suffix or file.suffix).lower())


def _tiff_text(file: Path) -> str | None:
    import tifffile

    with tifffile.TiffFile(file) as tif:
        page = tif.pages.first
        return str(page.tags.valueof(IMAGE_HISTORY_TAG, "")) if page.software == PROGRAM else None


def _png_text(file: Path) -> str | None:
    from PIL.PngImagePlugin import PngImageFile

    with PngImageFile(file) as picture:
        texts = picture.info
    return texts.get("Comment", "") + texts.get("Description", "") if texts["Software"] == PROGRAM else None


def _mrc_text(file: Path) -> str | None:
    header = _read_header(file)
    labels = header[MRC_LABELS].strip("\0 ")
    if f"{PROGRAM}: " not in labels:
        return None
    # The methods paragraph, if any, follows the labels, in the extended header.
    methods = METHODS_PATTERN.match(header, MRC_LABELS.stop)
    return labels + methods[0] if methods else labels


def _hdf5_text(file: Path) -> str | None:
    import h5py

    try:
        opened = open_hdf5(file)
    except BlockingIOError:  # another program has it open, which does not make it that program's
        opened = h5py.File(file, locking=False)
    with opened as hdf5:
        history = hdf5.get("raw", hdf5).attrs.get("description", "")
        return f"{hdf5.attrs.get('manifest', '')}{history}" if hdf5.attrs["program"] == PROGRAM else None


def _json_text(file: Path) -> str | None:
    with file.open(encoding="utf-8") as text:
        content = json.loads(text.read(min(file.stat().st_size, 2**26)))  # `read` allocates its limit
    if isinstance(content, list):  # the files on which a model was trained
        return "" if {"path", "bytes", "sha256"} <= content[0].keys() else None
    is_named = content.get("program") == PROGRAM or content.get("format") == f"{PROGRAM}-model"
    # Records of results do not name the program, but hold their provenance under one of these keys.
    has_provenance = any("stage" in (content.get(key) or {}) for key in ("made", "restored_by"))
    return str(content.get("stamp", "")) if is_named or has_provenance else None


def _safetensors_text(file: Path) -> str | None:
    with file.open("rb") as weights:
        # The file begins with the length of its JSON header, as a 64-bit integer.
        (length,) = struct.unpack("<Q", weights.read(8))
        header: dict[str, Any] = json.loads(weights.read(min(length, 2**26)))
    return "" if header["__metadata__"]["program"] == PROGRAM else None


def _zip_text(file: Path) -> str | None:
    with zipfile.ZipFile(file) as archive:
        return "" if archive.comment.partition(b" ")[0] == PROGRAM.encode() else None


def _card_text(file: Path) -> str | None:
    front_matter = re.search(f"library_name: {PROGRAM}\r?\n(# checksum:.*)?", _read_header(file))
    return front_matter.groups(default="")[0] if front_matter else None


def _page_text(file: Path) -> str | None:
    pattern = f'<meta name="generator" content="{PROGRAM}">(?:\n<meta name="history" content="(.*)">)?'
    head = re.search(pattern, _read_header(file))
    return head.groups(default="")[0] if head else None


def _marker_text(file: Path) -> str | None:
    """Recognise the file by which a job says that it is done, which the user may give any name."""
    return _match_header(r"\A(done\n\Z|[0-9a-f]{32}\n(\Z|[a-z0-9.-]+\n.+\n))", file)


def _match_header(pattern: str, file: Path) -> str | None:
    """Return "" if the start of a text file matches a pattern, which marks it as ours; otherwise None."""
    return "" if re.search(pattern, _read_header(file)) else None


def _read_header(file: Path) -> str:
    with file.open("rb") as binary:
        return binary.read(8192).decode("latin-1")


_READERS: dict[str, Callable[[Path], str | None]] = {
    **dict.fromkeys(TIFF_SUFFIXES, _tiff_text),
    **dict.fromkeys(MRC_SUFFIXES, _mrc_text),
    **dict.fromkeys(HDF5_SUFFIXES, _hdf5_text),
    ".zip": _zip_text,
    ".png": _png_text,
    ".json": _json_text,
    ".safetensors": _safetensors_text,
    ".md": _card_text,
    ".html": _page_text,
    ".csv": partial(_match_header, f"^({'|'.join(CSV_HEADINGS)})\r?\n"),
}
