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
def test_volume_is_the_same_however_it_is_stored(tmp_path, name, version, directions):
    image = version(VALUES.T, AFFINE).as_reoriented(
        nibabel.orientations.ornt_transform(*map(nibabel.orientations.axcodes2ornt, ("RAS", directions)))
    )
    image.header.set_xyzt_units("micron")
    nibabel.save(image, tmp_path / name)
    assert_is_planted_volume(open_source(tmp_path / name))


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
def test_truncated_file_is_refused(tmp_path, name):
    file = nifti(tmp_path / name, np.random.default_rng(0).random((9, 40, 40)), AFFINE)
    file.write_bytes(file.read_bytes()[:-30])
    with pytest.raises(DataError, match="truncated"):
        open_source(file)
