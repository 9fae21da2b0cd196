"""NIfTI files, as nibabel writes them."""

import nibabel
import numpy as np
import pytest
from microscope_files import nifti

from emdiffuse.config.reading import Reading
from emdiffuse.readers import open_source
from emdiffuse.runtime.errors import DataError

VALUES = np.arange(3 * 4 * 5, dtype=np.uint16).reshape(3, 4, 5)
AFFINE = nibabel.affines.from_matvec(np.diag([0.004, 0.005, 0.03]), [0.1, 0.2, 0.3])


def assert_is_planted_volume(source):
    np.testing.assert_array_equal(source.read(1, 3, slice(1, 4), slice(0, 2)), VALUES[1:, 1:, :2])
    assert (source.voxel_size, source.start) == (pytest.approx((30, 5, 4)), pytest.approx((300, 200, 100)))


@pytest.mark.parametrize("name", ["a.nii", "a.nii.gz"])
@pytest.mark.parametrize("version", [nibabel.Nifti1Image, nibabel.Nifti2Image])
@pytest.mark.parametrize("directions", ["RAS", "LAS", "RPI", "SRA", "AIL"])
def test_axes_are_named_by_their_directions_but_never_reversed(tmp_path, name, version, directions):
    image = version(VALUES.T, AFFINE).as_reoriented(
        nibabel.orientations.ornt_transform(*map(nibabel.orientations.axcodes2ornt, ("RAS", directions)))
    )
    image.header.set_xyzt_units("micron")
    nibabel.save(image, tmp_path / name)
    source = open_source(tmp_path / name)
    backward = [axis for axis, letter in enumerate("IPL") if letter in directions]
    np.testing.assert_array_equal(source.read(0, 3), np.flip(VALUES, backward))
    assert source.voxel_size == pytest.approx((30, 5, 4))
    assert [axis for axis, sign in enumerate(source.directions.signs) if sign < 0] == backward


@pytest.mark.parametrize(
    ("zooms", "size", "is_told"),
    [
        ((0.004, 0.005, 0.06), (60, 5, 4), True),
        ((0.004, 0.005, 0.03), (30, 5, 4), False),
        ((1, 1, 1), (30, 5, 4), False),
    ],
)
def test_pixdim_is_the_voxel_size_unless_it_is_a_placeholder(tmp_path, caplog, zooms, size, is_told):
    image = nibabel.Nifti1Image(VALUES.T, AFFINE)
    image.header.set_xyzt_units("micron")
    image.header.set_zooms(zooms)
    nibabel.save(image, tmp_path / "a.nii")
    assert open_source(tmp_path / "a.nii").voxel_size == pytest.approx(size)
    assert ("60" in caplog.text and "affine" in caplog.text) == is_told


def test_real_colours_are_refused(tmp_path):
    colours = np.zeros(VALUES.shape, [(letter, "u1") for letter in "RGB"])
    colours["R"] = VALUES
    with pytest.raises(DataError, match="colour image"):
        open_source(nifti(tmp_path / "a.nii", colours, AFFINE)).read(0, 3)


def test_volume_from_itk_is_not_rotated(tmp_path):
    assert_is_planted_volume(open_source(nifti(tmp_path / "a.nii", VALUES, np.diag([-1, -1, 1, 1]) @ AFFINE)))


@pytest.mark.parametrize(("affine", "unit"), [(None, "micron"), (np.eye(4), "mm"), (AFFINE, "unknown")])
def test_placeholders_are_no_size(tmp_path, affine, unit):
    source = open_source(nifti(tmp_path / "a.nii", VALUES, affine, unit))
    np.testing.assert_array_equal(source.read(0, 3), VALUES)
    assert (source.voxel_size, source.start) == (None, (0, 0, 0))


def test_scaled_values_are_restored(tmp_path):
    values = VALUES / 7 - 3
    source = open_source(nifti(tmp_path / "a.nii", values, AFFINE, dtype=np.int16))
    np.testing.assert_allclose(source.read(0, 3), values, atol=1e-3)


def test_time_point_must_be_chosen(tmp_path):
    file = nifti(tmp_path / "a.nii", np.stack([0 * VALUES, VALUES]), AFFINE)
    with pytest.raises(DataError, match="2 time points"):
        open_source(file)
    assert_is_planted_volume(open_source(file, reading=Reading(timepoint=1)))


def test_single_image_is_one_slice(tmp_path):
    source = open_source(nifti(tmp_path / "a.nii", VALUES[0], AFFINE))
    np.testing.assert_array_equal(source.read(0, 1), VALUES[:1])


@pytest.mark.parametrize("name", ["a.nii", "a.nii.gz"])
@pytest.mark.parametrize("end", [40, 300, -30])
def test_truncated_file_is_refused(tmp_path, name, end):
    file = nifti(tmp_path / name, np.random.default_rng(0).random((9, 40, 40)), AFFINE)
    file.write_bytes(file.read_bytes()[:end])
    with pytest.raises(DataError, match="truncated"):
        open_source(file)
