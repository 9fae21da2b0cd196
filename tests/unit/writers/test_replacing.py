"""An output gives way only to one that covers it, and a file that is cut short never counts as whole."""

import subprocess
import sys
from pathlib import Path

import exhaustive
import h5py
import numpy as np
import pytest
import tifffile
from direct_project import file_of, save
from helpers import snapshot
from typer.testing import CliRunner

import emdiffuse
from emdiffuse.cli import app
from emdiffuse.runtime.errors import InUseError, OutputError
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.runtime.files.replacing import may_overwrite
from emdiffuse.writers import VolumeFormat, write
from emdiffuse.writers.output_image import OutputImage

VALUES = np.random.default_rng(0).integers(1, 250, (6, 32, 40), np.uint8)
NAMES = ["a.tif", "a.mrc", "a.h5", "slices", "a.ome.zarr", "a.precomputed"]


@pytest.fixture(autouse=True)
def _in_a_folder_with_a_stack(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write(Path("raw.tif"), OutputImage(VALUES, (20, 10, 10)))


def run(command):
    assert CliRunner().invoke(app, command.split(), catch_exceptions=False).exit_code == 0


def earlier_copies():
    return sorted(Path().glob("*-earlier-*"))


@pytest.mark.parametrize(
    "command",
    [
        *exhaustive.marked((f"export raw.tif {name}" for name in NAMES), step=2),
        pytest.param("enhance raw.tif a.tif --model linear", marks=pytest.mark.slow),
        pytest.param("enhance raw.tif a.ome.zarr --model linear", marks=pytest.mark.slow),
    ],
)
def test_output_is_kept_unless_the_new_one_covers_it_or_the_user_gives_it_up(command):
    run(f"{command} --crop z=0:5")
    run(command)
    whole = emdiffuse.open(command.split()[2])[:]
    assert not earlier_copies()
    run(f"{command} --crop x=1:40")
    (kept,) = earlier_copies()
    np.testing.assert_array_equal(emdiffuse.open(kept)[:], whole)
    run(f"{command} --crop z=2:5 --overwrite")
    assert len(earlier_copies()) == 1 and not may_overwrite()


def test_other_voxels_of_the_same_region_replace_an_output():
    for options in ("", "--voxel-size 50,30,30", "--voxel-size 10,5,5 --bits 16", ""):
        run(f"export raw.tif a.tif {options}")
    assert not earlier_copies()


def test_output_of_a_file_that_has_lost_its_last_slice_is_kept():
    run("export raw.tif a.mrc")
    write(Path("raw.tif"), OutputImage(VALUES[:-1], (20, 10, 10)))
    run("export raw.tif a.mrc")
    assert [emdiffuse.open(path).shape for path in earlier_copies()] == [VALUES.shape]


@pytest.mark.slow
def test_trial_keeps_the_transforms_of_the_whole_stack():
    for options in ("", "", "--crop z=0:4"):
        run(f"align raw.tif a.json --method shift {options}")
    assert earlier_copies() == [Path("a-earlier-1.json"), Path("a-earlier-1.png")]


def test_new_files_do_not_make_up_for_a_lost_one():
    save(*range(5))
    run("export stack a.tif")
    file_of(2).unlink()
    save(5, 6)
    with pytest.raises(OutputError, match="some of the 5 files"):
        run("export stack a.tif")


@pytest.mark.parametrize("name", [*NAMES, "old.zarr", "a.ome.tif"])
def test_every_file_that_is_cut_short_is_noticed(name):
    out = Path(name)
    write(out, OutputImage(VALUES, (20, 10, 10)), VolumeFormat.ome_zarr_old if name == "old.zarr" else None)
    for file in [path for path in (out, *out.rglob("*")) if path.is_file() and path.name != ".emdiffuse"]:
        content = file.read_bytes()
        for length in (0, len(content) // 10, len(content) // 2, len(content) * 9 // 10):
            file.write_bytes(content[:length])
            assert Manifest(out).missing() == file, length
        file.write_bytes(content)
        assert Manifest(out).missing() is None


def test_smaller_file_that_another_program_has_saved_is_not_cut_short():
    write(Path("slices"), OutputImage(VALUES))
    tifffile.imwrite("slices/slice_0002.tif", VALUES[2] // 64, compression="zlib")
    manifest = Manifest(Path("slices"))
    assert manifest.missing() is None and manifest.first_changed_file() == Path("slices/slice_0002.tif")


def test_hdf5_that_is_being_written_is_neither_foreign_nor_replaced():
    def require_refusal():
        before = snapshot(Path())
        with pytest.raises(InUseError, match="close it"):
            run("export raw.tif a.h5")
        assert snapshot(Path()) == before and Manifest(Path("a.h5")).missing() is None

    run("export raw.tif a.h5")
    with h5py.File("a.h5", "r+") as file:
        file["labels"] = VALUES
        file.flush()
        require_refusal()
    notebook = "import h5py; file = h5py.File('a.h5', 'r+'); print(flush=True); input(); file.close()"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", notebook], **pipes) as process:
        process.stdout.readline()
        require_refusal()
        assert Manifest(Path("a.h5")).is_ours
        process.communicate(b"\n")
    run("export raw.tif a.h5")
    with h5py.File("a.h5") as file:
        assert "labels" in file
