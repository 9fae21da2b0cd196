"""A new scan replaces a result, and other tissue under its name does not."""

import os
from pathlib import Path

import numpy as np
import pytest
import tifffile
from direct_project import file_of, save
from typer.testing import CliRunner

import emdiffuse
from emdiffuse.cli import app
from emdiffuse.imaging.resemblance import MIN_RESEMBLANCE, resemblance
from emdiffuse.writers import stamps
from emdiffuse.writers.same_input import PlacedVoxels, show_same_tissue

SIZE = "--voxel-size 20,10,10"


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def run(command):
    assert CliRunner().invoke(app, command.split(), catch_exceptions=False).exit_code == 0


def earlier_copies():
    return sorted(path for path in Path().rglob("*-earlier-*") if path.suffix != ".json")


def scanned_again(images):
    return np.random.default_rng(0).normal(0.8 * images + 20, 6).clip(0, 255).astype(np.uint8)


def test_resemblance_ignores_the_scan_and_a_common_scale_bar(specimen):
    field = specimen[0, :64, :64]
    for again in (scanned_again(specimen[0, 5:69, 3:67]), 255 - field):
        assert resemblance(field, again) > MIN_RESEMBLANCE
    images = np.stack([field, specimen[30, :64, :64]])
    images[:, 56:] = 0
    images[:, 59:61, 10:50] = 255
    assert resemblance(*images) < MIN_RESEMBLANCE
    assert resemblance(field, np.zeros_like(field)) == 0


def test_faulty_slice_may_give_way_to_one_that_fits_its_neighbours(specimen):
    good = specimen[:5, :64, :64]
    for fault in (0, specimen[40, :64, :64]):
        faulty = good.copy()
        faulty[2] = fault
        assert show_same_tissue(PlacedVoxels.unmoved(faulty), PlacedVoxels.unmoved(good))
        assert not show_same_tissue(PlacedVoxels.unmoved(good), PlacedVoxels.unmoved(faulty))
        assert show_same_tissue(PlacedVoxels.unmoved(good), PlacedVoxels.unmoved(faulty), changed=[1, 3])


@pytest.mark.parametrize(
    ("command", "other_region"),
    [
        *((f"export raw.tif {name}", "") for name in ("a.tif", "a.h5", "a.ome.zarr")),
        ("export raw.tif a.dat --format mrc", ""),
        ("export raw.tif slices", "--crop x=24:64,z=1:4"),
        pytest.param(
            "export raw.tif a.zarr --format ome-zarr-0.4", "--crop y=24:64", marks=pytest.mark.exhaustive
        ),
        pytest.param(f"enhance raw.tif a.ome.zarr --model linear {SIZE}", "", marks=pytest.mark.slow),
        pytest.param(
            f"enhance raw.tif a.mrc --model linear {SIZE}", "--crop y=24:64", marks=pytest.mark.slow
        ),
        pytest.param(f"align raw.tif a.tif --method shift {SIZE}", "", marks=pytest.mark.slow),
    ],
)
def test_output_is_replaced_by_a_new_scan_but_kept_for_other_tissue(specimen, command, other_region):
    tifffile.imwrite("raw.tif", specimen[:5, :64, :64])
    run(f"{command} {other_region}")
    tifffile.imwrite("raw.tif", scanned_again(specimen[:5, :64, :64]))
    run(command)
    assert not earlier_copies()
    tifffile.imwrite("raw.tif", specimen[30:35, :64, :64])
    run(command)
    assert len(earlier_copies()) == 1
    assert Path("a.transforms-earlier-1.json").exists() == command.startswith("align")


def test_large_input_without_checksums_is_known_by_its_voxels(specimen, monkeypatch):
    monkeypatch.setattr(stamps, "MAX_HASHED_BYTES", 0)
    metadata = {"axes": "ZYX", "unit": "um", "spacing": 0.01}
    tifffile.imwrite("raw.tif", specimen[:5, :64, :64], imagej=True, resolution=(100, 100), metadata=metadata)
    for options in ("", "--bits 16", "--voxel-size 20,20,20", "--voxel-size 5,5,5"):
        run(f"export raw.tif a.tif {options}")
    assert not earlier_copies()


@pytest.mark.slow
def test_watch_keeps_the_result_of_an_image_whose_name_is_used_again(specimen, image_models):
    Path("scans").mkdir()
    field = specimen[0, :64, :64]
    for number, image in enumerate((field, scanned_again(field), specimen[30, :64, :64])):
        tifffile.imwrite("scans/a.tif", image)
        os.utime("scans/a.tif", (1000 * (number + 1),) * 2)
        run(f"watch scans --out out --once --settle 0 --model {image_models / 'emdiffuse-n'}")
        assert len(earlier_copies()) == (number == 2)


@pytest.mark.parametrize(
    "command",
    [
        "export stack a.tif",
        pytest.param(f"enhance stack a.mrc --model linear {SIZE}", marks=pytest.mark.exhaustive),
    ],
)
def test_renamed_files_are_not_lost(command):
    save(*range(12))
    run(command)
    for z in range(12):
        file_of(z).rename(f"stack/renamed_{z}.tif")
    run(command)
    assert not earlier_copies()


def test_folder_of_slices_is_not_replaced_by_another_crop_of_the_same_size():
    save(*range(3))
    for crop in ("0:16", "0:16", "16:32"):
        run(f"export stack slices --crop x={crop}")
    assert len(earlier_copies()) == 1


@pytest.mark.slow
def test_series_under_its_own_names_is_kept_after_a_trial_on_a_crop():
    save(*range(4))
    for crop, copies in (("", 0), ("--crop x=0:16", 4), ("--crop x=0:16", 4), ("--crop x=16:32", 8), ("", 8)):
        run(f"enhance stack --out out --neighbours {crop}")
        assert len(earlier_copies()) == copies
    assert emdiffuse.open("out").shape == (4, 32, 32)
