"""Every command reads what another one wrote, a dry run agrees with the run, and names and sizes survive."""

import shutil
from pathlib import Path

import numpy as np
import pytest
import tifffile
from helpers import made_once
from scipy.ndimage import gaussian_filter
from typer.testing import CliRunner

import emdiffuse
from emdiffuse.cli import app
from emdiffuse.enhance.inputs import OpenedInput
from emdiffuse.runtime import machine
from emdiffuse.runtime.errors import EmdiffuseError

ENDINGS = (".tif", ".ome.tif", ".mrc", ".h5", ".ome.zarr", ".precomputed", "_slices")
WRITERS = {
    "with_map.ome.zarr": "enhance a.tif {} --instrument fib-sem --uncertainty map.ome.zarr",
    "map.ome.zarr": None,
    "aligned.ome.zarr": "align a.tif {} --method shift",
    "old.zarr": "export a.tif {} --format ome-zarr-0.4",
    **{f"restored{ending}": "enhance a.tif {} --model linear" for ending in ENDINGS},
    **{f"exported{ending}": "export a.tif {}" for ending in ENDINGS},
}
REDUNDANT = {f"exported{ending}" for ending in ENDINGS[:4]} | {f"restored{ending}" for ending in ENDINGS[4:]}
READERS = (
    "export {} out.tif",
    "export {} part.tif --crop x=0:20",
    "provenance {}",
    "init project --raw {} --yes --model emdiffuse-n",
    "align {} shifts.json --method shift",
    "enhance {} again.tif --model linear --voxel-size 20,10,10 --override",
)


def run(command, *paths):
    words = [word.format(*paths) for word in command.split()]
    result = CliRunner().invoke(app, words, catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.output


def save_volume(path, values):
    metadata = {"axes": "ZYX", "unit": "nm", "spacing": 20}
    tifffile.imwrite(path, values, imagej=True, resolution=(0.1, 0.1), metadata=metadata)


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch, specimen):
    monkeypatch.setattr(machine, "gpu_names", list)
    monkeypatch.chdir(tmp_path)
    save_volume("a.tif", specimen[:8:2, :40, :40])


@pytest.fixture
def written(tmp_path_factory, monkeypatch):
    """A folder with the output of each writer."""

    def fill(folder):
        shutil.copy("a.tif", folder)
        with monkeypatch.context() as patch:
            patch.chdir(folder)
            for name, command in WRITERS.items():
                if command:
                    run(command, name)

    return made_once(tmp_path_factory, "outputs of all writers", fill)


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    [pytest.param(name, marks=[pytest.mark.exhaustive] if name in REDUNDANT else []) for name in WRITERS],
)
def test_every_command_reads_what_another_wrote(name, written):
    for command in READERS:
        run(command, written / name)
    np.testing.assert_array_equal(tifffile.imread("out.tif"), np.asarray(emdiffuse.open(written / name)))


@pytest.mark.slow
def test_result_with_a_map_opens_as_the_restored_volume(written):
    store = written / "with_map.ome.zarr"
    assert emdiffuse.open(store).dtype == np.uint8
    assert emdiffuse.open(store, series="uncertainty").dtype == np.float32
    run("check {}", store)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("b.tif --instrument serial-sections --positions 0,0.02,0.05,0.06", "give them in nanometers"),
        ("b.png --instrument serial-sections", "a PNG holds one image"),
        ("b.tif --model vemdiffuse --consistent", "thick slices"),
    ],
)
def test_dry_run_and_run_refuse_alike_before_any_long_work(options, message, monkeypatch):
    monkeypatch.setattr(OpenedInput, "canonical", property(pytest.fail))  # which all long work begins with
    for more in ("--dry-run", ""):
        with pytest.raises(EmdiffuseError, match=message):
            run(f"enhance a.tif {options} {more}")
    assert list(Path().iterdir()) == [Path("a.tif")]


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("enhance blank.tif --model linear", "there is no image"),
        ("enhance a.tif --model linear --voxel-size 10 --override", "a.tif"),
        ("enhance a.tif blank.tif/b.tif --model linear", "in the way"),
    ],
)
def test_dry_run_refuses_what_the_run_finds_later(command, message):
    save_volume("blank.tif", np.full((4, 40, 40), 7, np.uint8))
    with pytest.raises(EmdiffuseError, match=message):
        run(f"{command} --dry-run")
    with pytest.raises((EmdiffuseError, OSError)):
        run(command)


@pytest.mark.slow
def test_dry_run_describes_the_result(monkeypatch):
    monkeypatch.setattr(machine, "has_native_bfloat16", lambda: True)
    command = "enhance a.tif --model linear --instrument sbf-sem --crop x=0:32"
    foreseen = run(f"{command} --dry-run")
    assert list(Path().iterdir()) == [Path("a.tif")]
    run(command)
    result = tifffile.imread("a_restored.tif")
    shape = " x ".join(map(str, result.shape))
    assert f"a_restored.tif: would be written, {shape} voxels of 10 x 10 x 10 nm, uint8" in foreseen
    assert f"{result.nbytes / 1000:.3g}kB" in foreseen and "would take about" in foreseen
    assert "--precision bfloat16" in foreseen


def save_fields(related, side=64):
    Path("fields").mkdir()
    for number in range(1, 4):
        tissue = gaussian_filter(
            np.random.default_rng(0 if related else number).normal(size=(side, side)), 1.5
        )
        noise = np.random.default_rng(10 + number).normal(0, 5, tissue.shape)
        tifffile.imwrite(f"fields/liver_{number}.tif", (128 + 100 * tissue + noise).astype(np.uint8))


@pytest.mark.slow
def test_separate_images_keep_their_names():
    save_fields(related=False)
    run("enhance fields cleaned")
    assert min(Path("cleaned").glob("*.tif")).name == "liver_1.tif"
    with pytest.raises(EmdiffuseError, match=r"3 datasets.*--out"):
        run("enhance fields stack.tif")
    with pytest.raises(EmdiffuseError, match="export each file"):
        run("export fields copies")
    assert not Path("stack.tif").exists() and not Path("copies").exists()


@pytest.mark.slow
def test_related_images_are_one_stack():
    save_fields(related=True)
    run("enhance fields cleaned")
    assert min(Path("cleaned").glob("*.tif")).name == "slice_0000.tif"
    assert "--out" not in run("enhance fields stack.tif")
    run("export fields copies")
    assert len(list(Path("copies").glob("*.tif"))) == 3


@pytest.mark.parametrize("dtype", [np.uint8, np.int16])
def test_imagej_finds_the_spacing_of_ome_slices_or_the_log_says_why_not(dtype, specimen):
    Path("slices").mkdir()
    for z in range(3):
        image = specimen[2 * z, :40, :40].astype(dtype)
        tifffile.imwrite(
            f"slices/s{z}.ome.tif", image, metadata={"PhysicalSizeX": 0.01, "PhysicalSizeY": 0.01}
        )
    log = run("enhance slices b.tif --model linear --voxel-size 20,10,10")
    with tifffile.TiffFile("b.tif") as file:
        spacing = (file.imagej_metadata or {}).get("spacing")
    assert (spacing, "Bio-Formats" in log) == ((0.01, False) if dtype is np.uint8 else (None, True))
