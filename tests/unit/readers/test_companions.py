"""Which files of a folder give way to others, and which are datasets of their own."""

import numpy as np
import pytest
import tifffile
import zarr
from microscope_files import nifti, tia

from emdiffuse.acquisition.discovery import DiscoveryOptions, find_datasets
from emdiffuse.readers.companions import without_companions

TISSUE = np.random.default_rng(0).integers(0, 256, (5, 24, 32), np.uint8)


def datasets_in(folder, **options):
    datasets = find_datasets([str(folder)], DiscoveryOptions(**options))
    return sorted(data.source.removeprefix(str(folder)).lstrip("/\\") for data in datasets)


@pytest.mark.parametrize(
    ("kept", "companions"),
    [
        ("a_1.ser a_2.ser", "a.emi"),
        ("a.tif", "a.emi a_1.ser"),
        ("a_1.tif a_2.ser", "a.emi a_1.ser"),
        ("a.tif a_1.ser a_2.ser", "a.emi"),
        ("a.nii.gz", "a.png a.jpg"),
        ("a.tif", "a.nii.gz"),
        ("a.mrc", "a.mrc.gz"),
        ("a.tif b_1.ser c.nii d.png e.emi", ""),
        ("one/a.tif two/a.nii", ""),
    ],
)
def test_file_gives_way_only_to_one_of_the_same_name(tmp_path, kept, companions):
    files = [tmp_path / name for name in f"{companions} {kept}".split()]
    assert without_companions(files) == [tmp_path / name for name in kept.split()]


def test_labels_give_way_to_a_stack_but_another_volume_does_not(tmp_path):
    for z, plane in enumerate(TISSUE):
        tifffile.imwrite(tmp_path / f"slice_{z}.tif", plane)
    nifti(tmp_path / "mitochondria.nii.gz", TISSUE // 128)
    zarr.create_array(tmp_path / "nuclei.zarr", data=TISSUE // 128)
    nifti(tmp_path / "ragged_labels.nii.gz", np.where(TISSUE > 220, TISSUE, 0))
    assert datasets_in(tmp_path, kind="volume") == [""]
    nifti(tmp_path / "gold_label.nii.gz", TISSUE)
    assert datasets_in(tmp_path, kind="volume") == ["*.tif", "gold_label.nii.gz"]


def test_labels_alone_are_kept(tmp_path):
    files = [nifti(tmp_path / name, TISSUE // 128) for name in ("a.nii", "b.nii")]
    assert without_companions(files) == files


@pytest.mark.parametrize("results", [None, "one", "each"])
def test_detectors_of_a_scan_are_separate_images(tmp_path, results):
    for detector in (1, 2):
        tia(tmp_path / f"cell_{detector}.ser", TISSUE[:1])
    assert datasets_in(tmp_path, results=results) == ["cell_1.ser", "cell_2.ser"]


def test_each_detector_of_a_series_is_a_stack(tmp_path):
    for z, detector in np.ndindex(3, 2):
        tia(tmp_path / f"s{z}_{detector + 1}.ser", TISSUE[z][None])
    assert datasets_in(tmp_path, kind="volume") == ["s*_1.ser", "s*_2.ser"]


def test_more_numbers_than_detectors_are_slices(tmp_path):
    for z, plane in enumerate(TISSUE, 1):
        tia(tmp_path / f"slice_{z}.ser", plane[None])
    assert datasets_in(tmp_path, kind="volume") == [""]
