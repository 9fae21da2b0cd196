"""TIA's pairs of files, alone and among the images that were exported from them."""

import numpy as np
import pytest
import tifffile
from microscope_files import nifti, tia

from emdiffuse.config.reading import Reading
from emdiffuse.readers import open_source
from emdiffuse.runtime.errors import DataError

VALUES = np.arange(3 * 4 * 5, dtype=np.uint16).reshape(3, 4, 5)


@pytest.mark.parametrize("name", ["a [1].emi", "a [1]_1.ser"])
@pytest.mark.parametrize("count", [1, 3])
def test_images_keep_their_rows_size_and_position(tmp_path, name, count):
    (tmp_path / "a [1].emi").write_bytes(b"JK")
    series = tia(tmp_path / "a [1]_1.ser", VALUES[:count])
    source = open_source(tmp_path / name)
    np.testing.assert_array_equal(source.read(0, count), VALUES[:count])
    assert (source.voxel_size[1:], source.start) == (pytest.approx((5, 4)), pytest.approx((0, 200, 100)))
    assert source.frames == (count > 1) and series in source.files


def test_detector_must_be_chosen(tmp_path):
    (tmp_path / "a.emi").write_bytes(b"JK")
    with pytest.raises(DataError, match=r"a_1\.ser.*not beside it"):
        open_source(tmp_path / "a.emi")
    for number in (1, 2):
        tia(tmp_path / f"a_{number}.ser", VALUES[number][None])
    with pytest.raises(DataError, match="2 images"):
        open_source(tmp_path / "a.emi")
    chosen = open_source(tmp_path / "a.emi", reading=Reading(series="a_2"))
    np.testing.assert_array_equal(chosen.plane(0), VALUES[2])


def test_diffraction_pattern_is_refused(tmp_path):
    with pytest.raises(DataError, match="diffraction"):
        open_source(tia(tmp_path / "a.ser", VALUES[:1], steps=(2e7, 2e7)))


def test_folder_gives_each_slice_once_and_prefers_exported_images(tmp_path):
    for z, plane in enumerate(VALUES):
        (tmp_path / f"s{z}.emi").write_bytes(b"JK")
        tia(tmp_path / f"s{z}_1.ser", plane[None])
    np.testing.assert_array_equal(open_source(tmp_path).read(0, 3), VALUES)
    for z, plane in enumerate(VALUES):
        tifffile.imwrite(tmp_path / f"s{z}.tif", plane + 1)
    nifti(tmp_path / "outlines.nii.gz", VALUES % 2)
    np.testing.assert_array_equal(open_source(tmp_path).read(0, 3), VALUES + 1)


def test_detectors_are_not_slices(tmp_path):
    for z, plane in enumerate(VALUES):
        for detector in (1, 2):
            tia(tmp_path / f"s{z}_{detector}.ser", plane[None] + detector)
    for source in (tmp_path, tmp_path / "s0_*.ser"):
        with pytest.raises(DataError, match=r"two detectors.*'\*_1\.ser'"):
            open_source(source)
    np.testing.assert_array_equal(open_source(tmp_path / "*_2.ser").read(0, 3), VALUES + 2)


@pytest.mark.parametrize("name", ["a.emi", "a_1.ser"])
@pytest.mark.parametrize("count", [1, 3])
def test_interrupted_copy_is_named_wherever_it_ends(tmp_path, name, count):
    (tmp_path / "a.emi").write_bytes(b"JK")
    series = tia(tmp_path / "a_1.ser", VALUES[:count])
    content = series.read_bytes()
    for end in range(4, len(content), 7):
        series.write_bytes(content[:end])
        with pytest.raises(DataError, match=r"a_1\.ser: .*truncated"):
            open_source(tmp_path / name)
    series.write_bytes(content[:-30] + bytes(30))  # the space was reserved before the copy began
    with pytest.raises(DataError, match=r"a_1\.ser: .*incomplete"):
        open_source(tmp_path / name)
