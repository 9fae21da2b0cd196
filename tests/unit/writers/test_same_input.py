"""A new scan replaces a result, and other tissue under its name does not."""

import json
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
from emdiffuse.stores.placement import GridStep, Placement
from emdiffuse.writers import stamps, write
from emdiffuse.writers.output_image import OutputImage
from emdiffuse.writers.same_input import PlacedVoxels, has_same_input, show_same_tissue
from emdiffuse.writers.stamps import make_stamp

SIZE = "--voxel-size 20,10,10"


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def run(command):
    assert CliRunner().invoke(app, command.split(), catch_exceptions=False).exit_code == 0


def earlier_copies():
    return sorted(path for path in Path().rglob("*-earlier-*") if path.suffix not in (".json", ".png"))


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
        *((f"export raw.tif {name}", "") for name in ("a.h5", "a.ome.zarr")),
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
    for side_file in ("a.transforms-earlier-1.json", "a-earlier-1.png"):
        assert Path(side_file).exists() == command.startswith("align")


@pytest.mark.parametrize(("source", "step"), [("stack", 1), ("stack.tif", -1)])
@pytest.mark.parametrize(
    "command",
    ["export {} a.tif", pytest.param(f"enhance {{}} a.tif --model linear {SIZE}", marks=pytest.mark.slow)],
)
def test_output_is_kept_if_its_series_has_moved_on_through_similar_slices(specimen, command, source, step):
    Path("stack").mkdir()
    for first in (10, 10 + step):
        window = specimen[first : first + 8, :64, :64]
        tifffile.imwrite("stack.tif", window)
        for z, image in enumerate(window):
            tifffile.imwrite(file_of(z), image)
        run(command.format(source))
    assert len(earlier_copies()) == 1


@pytest.mark.parametrize(("first", "is_same"), [(0, True), (30, False)])
def test_crop_is_compared_at_its_position_in_the_raw_data(specimen, first, is_same):
    whole = PlacedVoxels.unmoved(specimen[:5, :96, :96])
    values = specimen[first + 1 : first + 4, 32:96, 24:88]
    crop = PlacedVoxels(values, whole.placement.then(GridStep(shape=values.shape, start=(1, 32, 24))))
    assert show_same_tissue(whole, crop) == show_same_tissue(crop, whole) == is_same


@pytest.mark.parametrize(("first", "is_same"), [(0, True), (30, False)])
def test_output_without_recorded_steps_may_be_the_same_crop(specimen, first, is_same):
    """Early versions recorded no crop, so their outputs look like the export of a smaller file."""
    tifffile.imwrite("raw.tif", specimen[:5, :64, 64:128])
    run("export raw.tif old.tif")
    tifffile.imwrite("raw.tif", scanned_again(specimen[first : first + 5, :64, :128]))
    run("export raw.tif new.tif --crop x=64:128")
    assert has_same_input(Path("old.tif"), image=Path("new.tif")) == is_same


@pytest.mark.parametrize("earlier_start", [0, 32])
def test_equal_voxels_at_another_recorded_position_are_other_data(specimen, earlier_start):
    for name, start in (("old.tif", earlier_start), ("new.tif", 64)):
        tifffile.imwrite("raw.tif", np.roll(specimen[:5, :64, :128], start, axis=2))
        run(f"export raw.tif {name} --crop x={start}:{start + 64}")
    assert not has_same_input(Path("old.tif"), image=Path("new.tif"))


def result_of_files(name, values, letters):
    """Write a result whose history lists one file for each slice; a letter stands for its checksum."""
    files = ", ".join(f"{z}.tif SHA-256 {64 * letter}" for z, letter in enumerate(letters))
    write(Path(name), OutputImage(values, history=f"made; sources: {files}; sampler: none"))
    return Path(name)


@pytest.mark.parametrize(
    ("letters", "slices", "is_same"),
    [
        pytest.param("abcde", [30, 31, 32, 33, 34], True, id="the checksums decide before the voxels"),
        pytest.param("abed", [0, 1, 2, 3], True, id="one file was saved again"),
        pytest.param("abed", [30, 1, 2, 3], True, id="only that file is compared"),
        pytest.param("abed", [0, 1, 30, 3], False, id="that file shows other tissue"),
        pytest.param("abde", [0, 1, 2, 3], False, id="a file gave way to the next"),
    ],
)
def test_slices_of_a_series_are_known_by_their_files(specimen, letters, slices, is_same):
    old = result_of_files("old.tif", specimen[:4, :64, :80], "abcd")
    new = result_of_files("new.tif", specimen[slices, :64, :80], letters)
    assert has_same_input(old, image=new) == is_same


def test_measured_slices_are_found_among_the_restored_ones():
    """The crop begins at raw slice 2, and three slices are filled in between two measured ones."""
    filled = GridStep(shape=(9, 4, 6), start=(2, 0, 0), scale=(0.25, 1, 1))
    restored = PlacedVoxels(np.zeros(filled.shape), Placement(raw={"shape": (5, 4, 6)}).then(filled))
    assert restored.measured_slices() == {2: 0, 3: 4, 4: 8}


def test_output_that_cannot_be_compared_is_kept(specimen):
    tifffile.imwrite("raw.tif", specimen[:5, :64, :64])
    run("export raw.tif a.tif")
    assert has_same_input(Path("a.tif"), image=Path("raw.tif"))
    Path("raw.tif").write_bytes(b"no image")
    assert not has_same_input(Path("a.tif"), image=Path("raw.tif"))


@pytest.mark.parametrize(
    ("recorded", "present", "is_same"),
    [("a", "a", True), ("a", "b", False), ("a", "", True), ("", "a", True), (None, "a", False)],
)
def test_record_without_voxels_needs_a_stamp_that_no_checksum_contradicts(recorded, present, is_same):
    record = Path("a.json")
    stamp = "" if recorded is None else make_stamp("raw.tif", record).with_content([64 * c for c in recorded])
    record.write_text(json.dumps({"program": "emdiffuse", "stamp": str(stamp)}), encoding="utf-8")
    assert has_same_input(record, checksums=[64 * letter for letter in present]) == is_same


def test_large_input_without_checksums_is_known_by_its_voxels(specimen, monkeypatch):
    monkeypatch.setattr(stamps, "MAX_HASHED_BYTES", 0)
    metadata = {"axes": "ZYX", "unit": "um", "spacing": 0.01}
    tifffile.imwrite("raw.tif", specimen[:5, :64, :64], imagej=True, resolution=(100, 100), metadata=metadata)
    for options in ("", "--bits 16 --voxel-size 20,20,20", "--voxel-size 10,5,5"):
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
