"""Where the header of an NRRD file puts its pixels, in the file and in space."""

import bz2
import gzip

import nrrd
import numpy as np
import pytest

from emdiffuse.readers import open_source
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
        ("encoding: gzip", gzip.compress(PIXELS[:2]) + gzip.compress(PIXELS[2:])),
        ("encoding: bz2\nbyte skip: -1", bz2.compress(b"abc") + bz2.compress(PIXELS)),
        ("encoding: ascii", b"0 1 2 3 4 5"),
    ],
    ids=[
        "skip",
        "from the end",
        "lines",
        "gzip",
        "gzip after lines",
        "bzip2",
        "gzip streams",
        "bzip2 streams",
        "text",
    ],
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


@pytest.mark.parametrize(
    ("encoding", "encode"), [("raw", bytes), ("gzip", gzip.compress), ("text", lambda _: b"0 1 2 3 4 5")]
)
def test_backward_axis_is_read_as_stored_in_every_encoding(tmp_path, encoding, encode):
    header = f"{HEADER}encoding: {encoding}\nspace dimension: 2\nspace directions: (-4,0) (0,5)\n\n"
    (tmp_path / "a.nrrd").write_bytes(header.encode() + encode(PIXELS))
    assert open_source(tmp_path / "a.nrrd").plane(0).tolist() == [[0, 1, 2], [3, 4, 5]]


def test_axes_follow_their_directions_along_which_their_positions_count(tmp_path):
    """The fastest axis runs backwards along y, so the image is transposed, and its y is negated."""
    fields = (
        'space dimension: 2\nspace directions: (0,-4) (5,0)\nspace origin: (1,100)\nspace units: "nm" "nm"'
    )
    (tmp_path / "a.nrrd").write_bytes(f"{HEADER}encoding: raw\n{fields}\n\n".encode() + PIXELS)
    source = open_source(tmp_path / "a.nrrd")
    assert source.plane(0).tolist() == [[0, 3], [1, 4], [2, 5]]
    assert (source.voxel_size, source.start) == ((None, 4, 5), (0, -100, 1))


def test_spacings_count_if_there_are_no_directions(tmp_path):
    fields = 'encoding: raw\nspacings: 4 5\nunits: "nm" "um"'
    (tmp_path / "a.nrrd").write_bytes(f"{HEADER}{fields}\n\n".encode() + PIXELS)
    assert open_source(tmp_path / "a.nrrd").voxel_size == (None, 5000, 4)


def test_four_spatial_axes_must_be_named_by_the_user(tmp_path):
    header = b"NRRD0004\ntype: uint8\ndimension: 4\nsizes: 3 2 2 2\nencoding: raw\n\n"
    (tmp_path / "a.nrrd").write_bytes(header + bytes(24))
    with pytest.raises(DataError, match=r"2 x 2 x 2 x 3.*`axes"):
        open_source(tmp_path / "a.nrrd")


@pytest.mark.parametrize("files", ["LIST\na1.raw\na2.raw", "a%d.raw 1 2 1", "my a%03d.raw 2 1 -1 1"])
def test_several_data_files_are_named_as_the_cause(tmp_path, files):
    (tmp_path / "a.nhdr").write_text(f"{HEADER}encoding: raw\ndata file: {files}\n")
    with pytest.raises(DataError, match="several files"):
        open_source(tmp_path / "a.nhdr")


def test_name_of_the_data_file_may_have_spaces_and_accents(tmp_path):
    (tmp_path / "Müller 1 2 3.raw").write_bytes(PIXELS)
    (tmp_path / "a.nhdr").write_bytes(f"{HEADER}encoding: raw\ndata file: Müller 1 2 3.raw\n".encode())
    assert open_source(tmp_path / "a.nhdr").plane(0).tobytes() == PIXELS


@pytest.mark.parametrize("name", ["a.nrrd", "a.nhdr"])
@pytest.mark.parametrize(
    ("encoding", "unit"),
    [
        ("raw", "µm".encode()),
        ("gzip", "µm".encode("cp1252")),
        ("bzip2", "\N{GREEK SMALL LETTER MU}m".encode()),
        ("ascii", b"microns"),
    ],
)
def test_file_of_pynrrd_keeps_its_size_and_position(tmp_path, name, encoding, unit):
    values = np.arange(2 * 3 * 4, dtype=">i2").reshape(2, 3, 4)
    header = {
        "encoding": encoding,
        "space dimension": 3,
        "space directions": np.diag([0.004, 0.005, 0.03]),
        "space origin": [0.1, 0.2, 0.3],
        "space units": ["UNIT"] * 3,
    }
    file = tmp_path / name
    nrrd.write(str(file), values, header, index_order="C")
    file.write_bytes(file.read_bytes().replace(b"UNIT", unit))  # pynrrd writes only ASCII
    source = open_source(file)
    np.testing.assert_array_equal(source.read(0, 2), values)
    assert (source.voxel_size, source.start) == (pytest.approx((30, 5, 4)), pytest.approx((300, 200, 100)))
