"""No entrance destroys a file that emdiffuse did not write, not even if the user allows overwriting."""

import shutil
from pathlib import Path

import h5py
import numpy as np
import pytest
import tifffile
import zarr
from typer.testing import CliRunner

import emdiffuse
from emdiffuse.cli import app
from emdiffuse.models.description import read_description
from emdiffuse.runtime.errors import OutputError

LINEAR = "--model linear --voxel-size 20,10,10"
QUICK_COMMANDS = [
    *(f"export stack.tif out/a{suffix}" for suffix in (".tif", ".mrc", ".h5", ".ome.zarr", "")),
    "export stack.tif out/a.dat --format mrc",
    "import-weights emdiffuse-n --task emdiffuse-n --out out",
]
SLOW_COMMANDS = [
    f"enhance stack.tif out/a.ome.zarr {LINEAR}",
    "enhance scans/s_0.tif out/a.png --uncertainty out/map.tif",
    "enhance scans --out out",
    "enhance scans --out out --neighbours",
    "check scans/s_0.tif --out out/a.png --json out/a.json",
    "align stack.tif out/a.tif --method shift --voxel-size 20,10,10",
    "align stack.tif out/a.json --method shift --voxel-size 20,10,10",
    "align scans/s_0.tif scans/s_1.tif out/a.tif",
    "export emdiffuse-n out/a.graph --format torch --side 32",
    "adapt scans --out out --minutes 0.01",
]


@pytest.fixture(autouse=True)
def _beside_raw_data(tmp_path, monkeypatch, specimen):
    monkeypatch.chdir(tmp_path)
    Path("scans").mkdir()
    Path("out").mkdir()
    tifffile.imwrite("stack.tif", specimen[:5, :64, :64])
    for z in range(3):
        tifffile.imwrite(f"scans/s_{z}.tif", specimen[z, :96, :96])


def run(command):
    result = CliRunner().invoke(app, command.split(), catch_exceptions=False)
    assert result.exit_code == 0
    return result.output


def contents():
    return {file.read_bytes() for file in Path().rglob("*") if file.is_file()}


def earlier_copies():
    return sorted(Path().rglob("*-earlier-*"))


def plant(paths):
    """Put a different file of the user's at each path, and return their contents."""
    planted = {path: f"my own {path}".encode() for path in paths}
    for path, content in planted.items():
        path.write_bytes(content)
    return set(planted.values())


@pytest.mark.parametrize(
    "command",
    [*QUICK_COMMANDS, *(pytest.param(command, marks=pytest.mark.slow) for command in SLOW_COMMANDS)],
)
def test_command_keeps_foreign_files_in_the_place_of_all_its_outputs(command):
    if command.startswith("adapt"):  # which needs more images
        for z in range(3, 12):
            tifffile.imwrite(f"scans/s_{z}.tif", np.roll(tifffile.imread("scans/s_0.tif"), 8 * z, axis=0))
    run(command)
    # The first run shows which files the command writes. A folder gets a file of the user's in addition.
    outputs = [path for path in Path("out").iterdir() if not (path.match(".*") or path.match("model.json"))]
    planted = plant(path / "notes.txt" if path.is_dir() else path for path in outputs)
    messages = run(f"{command} --overwrite").replace(f"{Path.cwd()}/", "")
    assert planted <= contents() and all(path.exists() for path in outputs)
    copies = earlier_copies()
    assert copies and all(f"is kept as {path}" in messages for path in copies)
    run(f"{command} --overwrite")
    assert earlier_copies() == copies, "its own outputs are replaced"


@pytest.mark.parametrize("name", ["a.tif", "a.mrc", "a.h5"])
def test_empty_file_may_go(name):
    Path(name).touch()
    run(f"export stack.tif {name} --overwrite")
    assert not earlier_copies() and emdiffuse.open(name).shape == (5, 64, 64)


def test_import_keeps_the_model_of_another_program():
    planted = plant(Path("out", name) for name in ("model.json", "model.safetensors", "README.md"))
    run("import-weights emdiffuse-n --task emdiffuse-n --out out --overwrite")
    assert planted <= contents() and read_description(Path("out")).task == "emdiffuse-n"


def test_labels_and_attributes_stay_with_the_output_on_which_they_were_made():
    for name in ("a.h5", "b.ome.zarr"):
        run(f"export stack.tif {name}")
    with h5py.File("a.h5", "r+") as file:
        file["cells"] = [7]
    zarr.open_group("b.ome.zarr", mode="r+").attrs["annotator"] = "me"
    for name in ("a.h5", "b.ome.zarr"):
        run(f"export stack.tif {name} --crop x=0:32 --overwrite")
    with h5py.File("a-earlier-1.h5") as file:
        assert (file["cells"][0], file["raw"].shape) == (7, (5, 64, 64))
    assert zarr.open_group("b-earlier-1.ome.zarr", mode="r").attrs["annotator"] == "me"


@pytest.mark.slow
@pytest.mark.parametrize("command", ["enhance", "export"])
def test_result_never_takes_the_place_of_its_source(command):
    shutil.copy("scans/s_0.tif", "scan.tif")
    run("enhance scan.tif")
    before = contents()
    with pytest.raises(OutputError, match=r"scan\.tif: scan_restored\.tif was made from this"):
        run(f"{command} scan_restored.tif scan.tif --overwrite")  # as the shell may expand *.tif
    assert contents() == before


@pytest.mark.slow
def test_python_keeps_foreign_files():
    planted = plant(map(Path, ("a.tif", "picture.jpg")))
    restored = emdiffuse.restore("scans/s_0.tif")
    restored.save("a.tif", overwrite=True)
    emdiffuse.check("scans/s_0.tif").save("picture.jpg")
    assert planted == {path.read_bytes() for path in earlier_copies()}


def test_stage_keeps_a_foreign_file_in_the_place_of_its_marker():
    settings = '{"source":"stack.tif","voxel_size":{"z":20,"y":10,"x":10}}'
    planted = plant([Path("notes.txt")])
    for _ in range(2):
        run(f"acquire a a.ome.zarr --settings {settings} --done notes.txt")
    assert planted == {path.read_bytes() for path in earlier_copies()}
