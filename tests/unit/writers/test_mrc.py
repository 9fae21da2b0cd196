"""The header of an MRC file states its statistics, its geometry and its origin, and is read back."""

import struct
from dataclasses import replace

import mrcfile
import numpy as np
import pytest

from emdiffuse.stores.facts import DisplayHints
from emdiffuse.stores.placement import GridStep, Placement
from emdiffuse.writers import bands
from emdiffuse.writers.mrc import write_mrc
from emdiffuse.writers.mrc_metadata import MrcMetadata, read_mrc_metadata
from emdiffuse.writers.output_image import OutputImage

VALUES = np.arange(200, 260, dtype=np.uint16).reshape(2, 5, 6)
IMAGE = OutputImage(VALUES, (30, 8, 4), (60, 40, -12), block=(1, 1, 1))


def written(folder, **fields):
    write_mrc(folder / "a.mrc", replace(IMAGE, **fields), folder)
    with mrcfile.open(folder / "a.mrc") as file:
        return file.header, file.voxel_size.item(), file.extended_header.tobytes()


@pytest.mark.parametrize("values", [VALUES, np.full((2, 5, 6), 60000, np.float16)])
def test_statistics_cover_all_bands(tmp_path, monkeypatch, values):
    monkeypatch.setattr(bands, "BAND_VOXELS", 30)
    header, _, extended = written(tmp_path, voxels=values)
    exact = values.astype(float)
    statistics = [header[key] for key in ("dmin", "dmax", "dmean", "rms")]
    np.testing.assert_allclose(statistics, [exact.min(), exact.max(), exact.mean(), exact.std()], rtol=1e-6)
    assert extended == b"" and header.exttyp != b"MRCO"


@pytest.mark.parametrize(
    ("fields", "group", "size", "y"),
    [
        ({}, 1, (40, 80, 300), 400),
        ({"volume": False, "voxel_size": (None, 8, 4), "bottom": 0}, 0, (40, 80, 40), 0),
        ({"display": DisplayHints(frames=True), "voxel_size": (None, None, 4)}, 0, (0, 0, 0), 400),
    ],
)
def test_geometry_is_stated_in_angstrom(tmp_path, fields, group, size, y):
    header, voxel_size, _ = written(tmp_path, **fields)
    assert (header.ispg, voxel_size, header.origin.item()) == (group, size, (-120, y, 600))


def test_long_texts_go_into_the_extended_header(tmp_path):
    placement = Placement(raw={"shape": (9, 9, 9)}).then(GridStep(shape=VALUES.shape))
    history = "made; methods: It ran.; " + "x" * 900
    header, _, extended = written(
        tmp_path, history=history, placement=placement, mrc_metadata=MrcMetadata((b"a",))
    )
    assert extended.rstrip().decode() == f"; methods: It ran.;emdiffuse placement: {placement.text}"
    assert (len(extended) % 80, header.exttyp, header.nlabl, header.label[0]) == (0, b"MRCO", 10, b"a")
    assert b"made; xxx" in header.label[1]
    assert read_mrc_metadata(tmp_path / "a.mrc") == MrcMetadata((b"a",))


@pytest.mark.parametrize(
    ("kind", "counts", "content", "size"),
    [
        (b"SERI", (3, 0), b"abcdef", 3),
        (b"SERI", (4, 0), b"abcdef", 0),
        (b"SERI", (0, 0), b"abcdef", 0),
        (b"AGAR", (6, 2), b"abcdefghijklmnop", 6),
        (b"AGAR", (1, 1), b"abcdefghijklmnop", 8),
        (b"FEI2", (0, 0), b"\5\0\0\0a\5\0\0\0b", 5),
    ],
)
def test_extended_header_is_divided_only_if_each_section_has_a_record(tmp_path, kind, counts, content, size):
    path, counts = tmp_path / "a.mrc", struct.pack("<2h", *counts)
    with mrcfile.new(path, VALUES) as file:
        file.set_extended_header(np.frombuffer(content, "V1"))
        file.header.exttyp, file.header.nlabl = kind, 7
        file.header.label[:7] = [b"1 ", b"", b"2", b"3", b"4", b"5", b"6"]
        file.header.extra2 = bytes(16) + counts + bytes(64)
    records = (content[:size], content[size : 2 * size]) if size else ()
    metadata = read_mrc_metadata(path)
    assert metadata == MrcMetadata((b"1", b"2", b"3", b"4"), True, kind, counts, records)
    assert metadata.of_slices([1, 2]).records == records[1:]
    assert read_mrc_metadata(tmp_path / "gone.mrc") == MrcMetadata()


@pytest.mark.parametrize(("records", "content"), [((b"ab", b"cd"), b"abcd"), ((b"ab",) * 5, b"")])
def test_records_precede_the_voxels_if_each_slice_has_one(tmp_path, records, content):
    metadata = MrcMetadata((), True, b"SERI", struct.pack("<2h", 2, 1), records)
    *_, extended = written(tmp_path, mrc_metadata=metadata)
    assert extended == content
    assert read_mrc_metadata(tmp_path / "a.mrc") == (metadata if content else MrcMetadata())
    np.testing.assert_array_equal(mrcfile.read(tmp_path / "a.mrc"), VALUES[:, ::-1])


def test_records_of_the_other_byte_order_are_not_copied(tmp_path):
    with mrcfile.new(tmp_path / "a.mrc", VALUES.astype(">u2")) as file:
        file.set_extended_header(np.frombuffer(b"\4\0\0\0" * 2, "V1"))
        file.header.exttyp = b"FEI1"
    metadata = read_mrc_metadata(tmp_path / "a.mrc")
    assert metadata.extended and not metadata.records
