"""What the header of an MRC file says about its pixels, axes and position."""

import struct
import warnings

import mrcfile
import numpy as np
import pytest

from emdiffuse.readers.contents import Location
from emdiffuse.readers.formats import mrc


@pytest.fixture
def image_with(tmp_path):
    """Return the image of a file of 6 x 3 x 4 bytes with some fields of its header changed."""

    def image_with(imod_flags=None, **fields):
        path = tmp_path / "a.mrc"
        with mrcfile.new(path, np.zeros((6, 3, 4), np.int8), overwrite=True) as file:
            for key, value in ({"cella": (40, 60, 180)} | fields).items():
                file.header[key] = value
        if imod_flags is not None:
            content = bytearray(path.read_bytes())
            struct.pack_into("=2i", content, 152, 1146047817, imod_flags)
            path.write_bytes(content)
        return mrc.images(Location(str(path), str(path), "mrc"))[0]

    return image_with


@pytest.mark.parametrize(
    ("fields", "dtype"),
    [
        ({"dmin": 0, "dmax": 128}, "u1"),
        ({"dmin": 5, "dmax": 127}, "i1"),
        ({"dmin": -5, "dmax": 133}, "u1"),
        ({"dmin": -5, "dmax": 132}, "i1"),
        ({"dmax": 200, "imod_flags": 1}, "i1"),
        ({"imod_flags": 4}, "u1"),
    ],
)
def test_bytes_are_signed_unless_flags_or_range_say_otherwise(image_with, fields, dtype):
    assert image_with(**fields).levels[0]().array.dtype == dtype


@pytest.mark.parametrize(
    ("fields", "starts"),
    [
        ({"origin": (1, 0, 3), "nystart": 5, "nversion": 0}, [3, 0, 1]),
        ({"origin": (1, 2, 3), "imod_flags": 1, "nversion": 0}, [-3, -2, -1]),
        ({"origin": (1, 2, 3), "imod_flags": 4, "nversion": 0}, [3, 2, 1]),
        ({"origin": (1, 2, 3), "imod_flags": 1}, [3, 2, 1]),
        ({"nxstart": 1, "nystart": 2, "nzstart": 3}, [90, 40, 10]),
    ],
)
def test_origin_is_negated_only_by_old_versions_of_imod(image_with, fields, starts):
    assert [axis.start for axis in image_with(**fields).levels[0]().axes] == starts


@pytest.mark.parametrize(
    ("fields", "steps"),
    [
        ({}, {"z": 30, "y": 20, "x": 10}),
        ({"mx": 0, "my": 1, "mz": 1}, {"z": 180, "y": 60, "x": None}),
        ({"ispg": 0, "mz": 1, "nz": 2}, {"z": None, "y": 20, "x": 10}),
        ({"ispg": 0, "mz": 1, "nz": 1, "my": 2}, {"z": 180, "y": 30, "x": 10}),
        ({"ispg": 0}, {"z": 30, "y": 20, "x": 10}),
        ({"mapc": 3, "maps": 1}, {"x": 30, "y": 20, "z": 10}),
        ({"mapc": 3, "maps": 1, "mx": 2, "mz": 4}, {"x": 20, "y": 20, "z": 45}),
        ({"mapc": 0, "mapr": 0}, {"z": 30, "y": 20, "x": 10}),
    ],
)
def test_voxel_size_is_the_cell_divided_by_its_samples(image_with, fields, steps):
    assert [axis[:2] for axis in image_with(**fields).levels[0]().axes] == list(steps.items())


@pytest.mark.parametrize(
    ("group", "depth", "leading"),
    [(401, 2, (3, 2)), (401, 1, (6, 1)), (400, 2, (6,)), (401, 4, (6,)), (401, 6, (6,)), (401, 0, (6,))],
)
def test_consecutive_volumes_are_time_points(image_with, group, depth, leading):
    assert image_with(ispg=group, mz=depth).levels[0]().array.shape == (*leading, 3, 4)


@pytest.mark.parametrize(
    ("fields", "upright"),
    [
        ({"nversion": 20140}, False),
        ({"mapr": -2}, True),
        ({"exttyp": b"FEI1", "nversion": 20140}, True),
        ({"exttyp": b"FEI1", "nversion": 20141}, False),
        ({"exttyp": b"FEI1", "nversion": 20140, "imod_flags": 0}, False),
    ],
)
def test_first_row_is_the_bottom_with_two_exceptions(image_with, fields, upright):
    assert image_with(**fields).upright == upright


def test_deprecation_within_the_library_is_no_finding(image_with, caplog, monkeypatch):
    def open_with_deprecation(*arguments, open_file=mrcfile.open, **options):
        warnings.warn("NumPy will remove this", DeprecationWarning, stacklevel=1)
        return open_file(*arguments, **options)

    monkeypatch.setattr(mrcfile, "open", open_with_deprecation)
    image_with()
    assert not caplog.messages


def test_unusual_header_gets_a_warning_and_an_empty_one_is_refused(image_with, caplog):
    assert (image_with().placement, caplog.messages) == (b"", [])
    image_with(map=b"")
    assert "does not conform to MRC 2014" in caplog.text
    with pytest.raises(ValueError, match=r"states \[6, 0, 4\] pixels"):
        image_with(ny=0)
