"""Labels and masks with backward axes either fit their volume, or are refused."""

import nibabel
import nrrd
import numpy as np
import pytest
import tifffile
from microscope_files import nifti

from emdiffuse.cli import app
from emdiffuse.config.reading import Reading
from emdiffuse.readers import open_source
from emdiffuse.readers.mirroring import require_recorded_in_store
from emdiffuse.readers.tissue import open_tissue_mask
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.files.embedded import IMAGE_HISTORY_TAG
from emdiffuse.stores.facts import VolumeMetadata
from emdiffuse.stores.provenance import SourceFile
from emdiffuse.stores.volume import Volume
from emdiffuse.writers.export import export_volume
from emdiffuse.writers.footprints import Footprint

TISSUE = np.random.default_rng(0).integers(0, 256, (6, 10, 12), np.uint8)
LABELS = (TISSUE < 99).astype(np.uint8)


def affine(*signs):
    return nibabel.affines.from_matvec(np.diag(np.multiply([0.008, 0.008, 0.04], signs)), [0.8, 1.6, 4])


def placed(labels, like, **options):
    out = labels.with_name("placed.tif")
    export_volume(labels, out, like=like, **options)
    return tifffile.imread(out)


@pytest.fixture
def earlier_output(tmp_path):
    """An output without directions, in which x is reversed as version 0.8.0 did it."""
    np.save(tmp_path / "reversed.npy", TISSUE[..., ::-1])
    export_volume(tmp_path / "reversed.npy", tmp_path / "earlier.tif")
    return tmp_path / "earlier.tif"


@pytest.mark.parametrize("signs", [(1, 1, 1), (-1, 1, 1), (-1, -1, 1), (1, -1, -1)])
@pytest.mark.parametrize("copy", ["copy.tif", "copy.h5"])
def test_cropped_labels_land_where_they_were_cut(tmp_path, signs, copy):
    export_volume(nifti(tmp_path / "cell.nii", TISSUE, affine(*signs)), tmp_path / copy)
    whole = nibabel.load(nifti(tmp_path / "whole.nii", LABELS, affine(*signs)))
    nibabel.save(whole.slicer[1:5, 2:6, 1:3], tmp_path / "part.nii")
    expected = np.zeros_like(LABELS)
    expected[1:3, 2:6, 1:5] = LABELS[1:3, 2:6, 1:5]
    np.testing.assert_array_equal(placed(tmp_path / "part.nii", tmp_path / copy), expected)


@pytest.mark.parametrize("signs", [(-1, 1, 1), (-1, -1, 1), (1, 1, -1)])
@pytest.mark.parametrize("like", ["cell.nii", "copy.tif", "copy.mrc", "copy.ome.zarr"])
def test_reoriented_labels_are_refused(tmp_path, signs, like):
    volume = nifti(tmp_path / "cell.nii", TISSUE, affine(*signs))
    if like != volume.name:
        export_volume(volume, tmp_path / like)
    labels = nibabel.load(nifti(tmp_path / "dark.nii", LABELS, affine(*signs)))
    nibabel.save(nibabel.as_closest_canonical(labels), tmp_path / "turned.nii")
    with pytest.raises(DataError, match=r"turned\.nii: .*opposite.*mirrored"):
        placed(tmp_path / "turned.nii", tmp_path / like)


def test_directions_are_compared_across_spaces(tmp_path):
    """3D Slicer saves the labels of a volume in RAS as an NRRD file in LPS."""
    header = {"space": "left-posterior-superior", "space directions": np.diag([-1, -1, 1])}
    nrrd.write(str(tmp_path / "dark.nrrd"), LABELS.T, header)
    volume = nifti(tmp_path / "cell.nii", TISSUE, affine(1, 1, 1))
    np.testing.assert_array_equal(placed(tmp_path / "dark.nrrd", volume), LABELS)


def test_backward_labels_fit_a_file_of_another_program_as_stored(tmp_path):
    tifffile.imwrite(tmp_path / "cell.tif", TISSUE)
    labels = nifti(tmp_path / "dark.nii", LABELS, affine(-1, 1, 1))
    np.testing.assert_array_equal(placed(labels, tmp_path / "cell.tif"), LABELS)


@pytest.mark.parametrize("result", ["out.tif", "out.mrc", "out.h5", "out.ome.zarr"])
def test_backward_labels_fit_the_result_of_a_tiff(tmp_path, result):
    tifffile.imwrite(tmp_path / "cell.tif", TISSUE, photometric="minisblack")
    options = ["--model", "linear", "--voxel-size", "16,8,8"]
    app(["enhance", str(tmp_path / "cell.tif"), str(tmp_path / result), *options], standalone_mode=False)
    stacked = np.repeat(LABELS[:1], 11, axis=0)
    labels = nifti(tmp_path / "dark.nii", stacked, np.diag([-0.008, 0.008, 0.008, 1]))
    np.testing.assert_array_equal(placed(labels, tmp_path / result), stacked)


@pytest.mark.parametrize("source", ["cell.nii.gz", "cell.NRRD", "cell.nhdr"])
def test_backward_labels_are_refused_for_an_earlier_result_of_such_a_file(tmp_path, source):
    history = f"result-of:{'0' * 12}; sources: {source} SHA-256 {'0' * 64}; sampler: {{}}"
    tags = [(IMAGE_HISTORY_TAG, "s", 0, history)]
    tifffile.imwrite(tmp_path / "earlier.tif", TISSUE[..., ::-1], software="emdiffuse", extratags=tags)
    with pytest.raises(DataError, match="mirrored against"):
        placed(nifti(tmp_path / "dark.nii", LABELS, affine(-1, 1, 1)), tmp_path / "earlier.tif")


@pytest.mark.parametrize("like", ["cell.nii", "copy.tif"])
def test_default_orientations_of_nibabel_and_itk_fit_unless_one_was_turned(tmp_path, like):
    from_itk = np.diag([-1, -1, 1, 1])
    export_volume(nifti(tmp_path / "cell.nii", TISSUE, from_itk), tmp_path / "copy.tif")
    labels = nifti(tmp_path / "dark.nii", LABELS, np.eye(4))
    np.testing.assert_array_equal(placed(labels, tmp_path / like), LABELS)
    nibabel.save(nibabel.as_closest_canonical(nibabel.Nifti1Image(LABELS.T, from_itk)), labels)
    with pytest.raises(DataError, match="opposite"):
        placed(labels, tmp_path / like)


def test_backward_files_are_refused_beside_an_earlier_output(tmp_path, earlier_output):
    backward = nifti(tmp_path / "dark.nii", LABELS, affine(-1, 1, 1))
    tifffile.imwrite(tmp_path / "drawn.tif", LABELS[..., ::-1])
    with pytest.raises(DataError, match=r"dark\.nii: .*mirrored against .*earlier\.tif"):
        placed(backward, earlier_output)
    with pytest.raises(DataError, match="mirrored"):
        placed(tmp_path / "drawn.tif", backward, drawn_on=earlier_output)
    with pytest.raises(DataError, match="mirrored"):
        open_source(earlier_output, reading=Reading(damage_mask=str(backward)))


@pytest.mark.parametrize("signs", [(1, 1, 1), (-1, -1, 1)], ids=["nibabel", "ITK"])
def test_labels_that_were_never_reversed_fit_an_earlier_output(tmp_path, earlier_output, signs):
    labels = nifti(tmp_path / "dark.nii", LABELS[..., ::-1], affine(*signs))
    np.testing.assert_array_equal(placed(labels, earlier_output), LABELS[..., ::-1])


def test_backward_mask_is_refused_only_for_an_earlier_store_of_such_a_file(tmp_path):
    def store_of(name):
        facts = VolumeMetadata(sources=[SourceFile(path=name, bytes=1, sha256="0" * 64)])
        return Volume(tmp_path, TISSUE, (40, 8, 8), facts)

    mask = open_tissue_mask(nifti(tmp_path / "mask.nii", LABELS, affine(-1, 1, 1)))
    require_recorded_in_store(mask, store_of("cell.tif"))
    with pytest.raises(DataError, match="--forcerun acquire"):
        require_recorded_in_store(mask, store_of("cell.nii.gz"))


def test_additions_to_an_earlier_output_are_not_kept_on_mirrored_tissue(tmp_path, earlier_output):
    new = Footprint(open_source(nifti(tmp_path / "cell.nii", TISSUE, affine(-1, 1, 1))).placement)
    assert "mirrored" in Footprint.of_output(earlier_output).movement(new)
    assert new.movement(new) is None
