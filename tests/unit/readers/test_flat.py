"""Files of contiguous pixels, with or without a header."""

import struct

import numpy as np
import pytest
from microscope_files import amira, fibsem

from emdiffuse.readers import flat, open_source
from emdiffuse.readers.contents import Axis, Location
from emdiffuse.readers.formats import fibsem as fibsem_format
from emdiffuse.readers.formats import raw
from emdiffuse.readers.reasons import ReadFailure
from emdiffuse.runtime.errors import DataError

VALUES = np.arange(5 * 3 * 4, dtype=np.uint16).reshape(5, 3, 4)


def location(file, **keys):
    return Location(str(file), str(file), "image", **keys)


def mapped(content, **options):
    return flat.MappedArray(flat.scratch_file([b"abc", content]), VALUES.shape, VALUES.dtype, 3, **options)


@pytest.mark.parametrize(
    ("size", "options", "complete"),
    [
        (71, {}, 2),
        (72, {}, 3),
        (0, {}, 0),
        (119, {"order": "F"}, 0),
        (120, {"order": "F"}, 5),
    ],
)
def test_complete_slices_of_a_truncated_file_are_counted(size, options, complete):
    array = mapped(bytes(size), **options)
    assert (array.complete_slices, array.available_bytes, array.needed_bytes) == (complete, size + 3, 123)


@pytest.mark.parametrize(("high_step", "swapped"), [(2, False), (40, True), (-40, True)])
def test_bytes_are_swapped_if_the_high_one_is_much_rougher(high_step, swapped):
    values = (np.array([0, high_step % 256, 0]) * 256 + [255, 1, 255]).astype(">u2")
    assert raw.is_byte_swapped(values) == swapped


@pytest.mark.parametrize(
    ("values", "swapped"),
    [([1, 1, 0], True), ([1, 0], False), ([0], False), ([1, 1, 1, 1e-20], False), ([1, 1, 1, 1e20], False)],
)
def test_floats_are_swapped_if_most_are_absurd_and_none_would_be(values, swapped):
    assert raw.is_byte_swapped(np.array(values, np.float32).byteswap()) == swapped


@pytest.mark.parametrize(
    ("version", "pixel_field", "offsets"), [(2, (">d", 416), (700, 720)), (3, (">f", 464), (410, 430))]
)
def test_fibsem_detector_names_fill_their_fields(tmp_path, version, pixel_field, offsets):
    file = fibsem(tmp_path / "a.dat", VALUES.astype(np.uint8), version)
    content = bytearray(file.read_bytes())
    content[380:780] = b"-" * 400
    names = ["a" * 10, "b" * 18, "c" * 20, "d" * 20]
    for offset, name in zip((380, 390, *offsets), names, strict=True):
        content[offset : offset + len(name)] = name.encode()
    struct.pack_into(pixel_field[0], content, pixel_field[1], 6.5)
    file.write_bytes(content)
    (image,) = fibsem_format.images(location(file))
    assert [channel.name for channel in image.channels] == names
    assert image.levels[0]().axes == [Axis("y", 6.5, 1.0), Axis("x", 6.5, 1.0), Axis("c")]


def test_fibsem_header_must_be_complete_and_state_pixels(tmp_path):
    file = fibsem(tmp_path / "a.dat", np.zeros((0, 4, 2), np.uint8))
    with pytest.raises(ReadFailure, match="0 x 4 pixels in 2 channels"):
        fibsem_format.images(location(file))
    file.write_bytes(file.read_bytes()[:1023])
    with pytest.raises(ValueError, match="bare pixels"):
        fibsem_format.images(location(file))


@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        (b"BINARY", b"ASCII", "stored as text"),
        (b"define", b"other", "no data lattice"),
        (b"Data }", b"}", "no data lattice"),
        (b"\n@1\n", b"\n", "no data lattice"),
        (b"ushort", b"ushort[3]", r"'ushort\[3\]' is not one grayscale image"),
        (b"ushort", b"complex", "'complex' is not one grayscale image"),
        (b"} @1", b"} @2", "other data precede"),
        (b"} @1", b"} @1(HxOther,5)", "packed as HxOther"),
    ],
)
def test_amira_file_without_a_plain_lattice_is_refused(tmp_path, old, new, reason):
    file = amira(tmp_path / "a.am", VALUES, unit="nm")
    file.write_bytes(file.read_bytes().replace(old, new))
    with pytest.raises(DataError, match=reason):
        open_source(file)


def test_later_version_of_the_numpy_format_is_named(tmp_path):
    (tmp_path / "a.npy").write_bytes(b"\x93NUMPY\x03\x00")
    with pytest.raises(DataError, match=r"NumPy format 3\.0 is not supported"):
        open_source(tmp_path / "a.npy")


@pytest.mark.parametrize("limit", [1, 48, 10**6])
def test_region_does_not_depend_on_how_much_is_mapped_at_a_time(monkeypatch, limit):
    monkeypatch.setattr(flat, "MAPPED_BYTES", limit)
    np.testing.assert_array_equal(
        mapped(VALUES.tobytes() + bytes(50))[np.s_[1:5, 2, 1:3]], VALUES[1:5, 2, 1:3]
    )
