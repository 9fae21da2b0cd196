"""Where the header of an NRRD file puts its pixels, in the file and in space."""

import bz2
import gzip

import numpy as np
import pytest

from emdiffuse.readers import open_source
from emdiffuse.readers.contents import Axis
from emdiffuse.readers.formats import nrrd
from emdiffuse.runtime.errors import DataError

PIXELS = bytes(range(6))
HEADER = "NRRD0004\ntype: uint8\ndimension: 2\nsizes: 3 2\n"


@pytest.mark.parametrize(
    ("fields", "content"),
    [
        ("encoding: raw\nbyte skip: 2", b"ab" + PIXELS),
        ("encoding: raw\nbyteskip: -1", b"abc" + PIXELS),
        ("encoding: raw\nline skip: 1", b"abc\n" + PIXELS),
        ("encoding: gz", gzip.compress(PIXELS)),
        ("encoding: gzip\nlineskip: 1", b"abc\n" + gzip.compress(PIXELS)),
        ("encoding: bzip2", bz2.compress(PIXELS)),
        ("encoding: ascii", b"0 1 2 3 4 5"),
    ],
    ids=["skip", "from the end", "lines", "gzip", "gzip after lines", "bzip2", "text"],
)
@pytest.mark.parametrize("is_detached", [False, True])
def test_pixels_are_found(tmp_path, fields, content, is_detached):
    file, data = tmp_path / "a.nrrd", tmp_path / "a.bin"
    if is_detached:
        data.write_bytes(content)
        file.write_text(f"{HEADER}{fields}\ndata file: a.bin\n\n")
    else:
        file.write_bytes(f"{HEADER}{fields}\n\n".encode() + content)
    source = open_source(file)
    assert (source.plane(0).tolist(), source.files) == (
        [[0, 1, 2], [3, 4, 5]],
        [file, data] if is_detached else [file],
    )


def test_missing_data_file_is_named(tmp_path):
    (tmp_path / "a.nhdr").write_text(f"{HEADER}encoding: raw\ndata file: a.bin\n\n")
    with pytest.raises(DataError, match=r"its pixels are in 'a\.bin'"):
        open_source(tmp_path / "a.nhdr")


def test_axes_follow_their_directions_and_begin_at_their_lowest_position():
    header = {
        "kinds": ["list", "space", "space", "domain"],
        "space directions": [None, [0, -4, 3], [0.5, 0, 0], [0, 0, 30]],
        "space origin": [1, 100, 3],
        "space units": ["nm", "um", "mm"],
    }
    axes, view = nrrd._axes(header, [2, 5, 6, 7])
    assert axes == [
        Axis("z", 30, "mm", 3),
        Axis("x", 0.5, "nm", 1),
        Axis("y", 5, "um", 84),
        Axis(kind="channel"),
    ]
    assert view == np.s_[:, :, ::-1, :]


@pytest.mark.parametrize(
    ("header", "axes"),
    [
        ({"space directions": [[-3, 0], [-4, 3]]}, [Axis("y", 5), Axis("x", 3)]),
        (
            {"space directions": [[0, 0], [np.nan, 1]], "spacings": [4, 5], "units": "ab"},
            [Axis("y", 5, "b"), Axis("x", 4, "a")],
        ),
        ({"kinds": ["RGB-color", "time"]}, [Axis(kind="time"), Axis("s")]),
        ({"kinds": ["space"]}, [Axis()] * 2),
    ],
)
def test_axes_without_usable_directions_keep_their_order(header, axes):
    assert nrrd._axes(header, [5, 6]) == (axes, ())


def test_four_spatial_axes_have_no_names():
    assert nrrd._axes({}, [2, 3, 4, 5]) == ([Axis()] * 4, ())


@pytest.mark.parametrize(
    ("encoding", "encode"), [("raw", bytes), ("gzip", gzip.compress), ("text", lambda _: b"0 1 2 3 4 5")]
)
def test_reversed_axis_is_read_forwards_in_every_encoding(tmp_path, encoding, encode):
    header = f"{HEADER}encoding: {encoding}\nspace dimension: 2\nspace directions: (-4,0) (0,5)\n\n"
    (tmp_path / "a.nrrd").write_bytes(header.encode() + encode(PIXELS))
    assert open_source(tmp_path / "a.nrrd").plane(0).tolist() == [[2, 1, 0], [5, 4, 3]]
