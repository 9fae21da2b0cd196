"""Which bounding box of an Amira file counts, and its channels."""

import zlib

import numpy as np
import pytest
from microscope_files import amira

from emdiffuse.config.reading import Reading
from emdiffuse.readers import open_source
from emdiffuse.runtime.errors import DataError

VALUES = np.arange(3 * 5 * 6, dtype=np.uint8).reshape(3, 5, 6)
OWN = 'Units {\n Coordinates "µm"\n}\nBoundingBox 0.1 0.12 0.2 0.22 0.3 0.36,\n'
EARLIER = "BoundingBox 0 1 0 1 0 9"


def save(path, parameters, channels=(VALUES,), packed=False):
    sections = [zlib.compress(values.tobytes()) if packed else values.tobytes() for values in channels]
    header = f"# AmiraMesh BINARY-LITTLE-ENDIAN 2.1\n\ndefine Lattice 6 5 3\nParameters {{\n{parameters}}}\n"
    data = b""
    for number, section in enumerate(sections, 1):
        note = f"(HxZip,{len(section)})" if packed else ""
        header += f"Lattice {{ byte Data{number} }} @{number}{note}\n"
        data += b"\n@%d\n%b" % (number, section)
    path.write_bytes(header.encode() + data + b"\n")
    return path


@pytest.mark.parametrize("is_first", [True, False])
@pytest.mark.parametrize(
    "other",
    [
        f'im_browser {{\n ImageDescription "{EARLIER} "\n}}\n',
        f'Note "cropped from\n{EARLIER}\nby }} \\"me\\" today",\n',
        f"History {{\n{EARLIER},\n}}\n",
        f"# {EARLIER}\n",
        'Folder "C:\\data\\",\n',
    ],
    ids=["quoted", "quoted lines", "nested", "comment", "path"],
)
def test_only_the_own_box_counts(tmp_path, other, is_first):
    source = open_source(save(tmp_path / "a.am", other + OWN if is_first else OWN + other))
    assert (source.voxel_size, source.start) == (pytest.approx((30, 5, 4)), pytest.approx((300, 200, 100)))


@pytest.mark.parametrize("packed", [False, True])
def test_several_lattices_are_channels(tmp_path, packed):
    """The first channel contains the bytes that begin the second."""
    first = np.frombuffer(b"\n@2\n".ljust(VALUES.size), np.uint8).reshape(VALUES.shape)
    file = save(tmp_path / "a.am", OWN, [first, VALUES], packed)
    with pytest.raises(DataError, match=r"2 channels \(Data1.*Data2"):
        open_source(file)
    for channel, values in ((0, first), ("Data2", VALUES)):
        source = open_source(file, reading=Reading(channel=channel))
        np.testing.assert_array_equal(source.read(1, 3, slice(1, 4)), values[1:, 1:4])
        assert source.voxel_size == pytest.approx((30, 5, 4))


@pytest.mark.parametrize("packed", [False, True])
@pytest.mark.parametrize("missing_bytes", [5, 110])
def test_truncated_channel_is_refused(tmp_path, packed, missing_bytes):
    file = save(tmp_path / "a.am", OWN, [VALUES, VALUES], packed)
    file.write_bytes(file.read_bytes()[:-missing_bytes])
    with pytest.raises(DataError, match="truncated"):
        open_source(file, reading=Reading(channel=0))


def test_materials_do_not_make_an_image_labels(tmp_path):
    values = np.random.default_rng(0).integers(0, 256, (2, 24, 32), np.uint8)
    file = amira(tmp_path / "a.am", values)
    file.write_bytes(
        file.read_bytes().replace(b"Parameters {", b"Parameters {\n  Materials { Exterior { } }")
    )
    np.testing.assert_array_equal(open_source(file).read(0, 2), values)
