"""No entrance destroys a file that emdiffuse did not write, not even if the user allows overwriting."""

import errno
import os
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


@pytest.fixture(
    params=[*QUICK_COMMANDS, *(pytest.param(command, marks=pytest.mark.slow) for command in SLOW_COMMANDS)]
)
def command(request):
    """Each command that writes something, with enough images for it."""
    if request.param.startswith("adapt"):
        for z in range(3, 12):
            tifffile.imwrite(f"scans/s_{z}.tif", np.roll(tifffile.imread("scans/s_0.tif"), 8 * z, axis=0))
    return request.param


def modes():
    """Return the modes of the outputs, and of all that they contain, except for hidden files."""
    visible = (path for path in Path("out").rglob("*") if "/." not in path.as_posix())
    return {oct(path.stat().st_mode) for path in visible}


@pytest.mark.skipif(os.name == "nt", reason="Windows has no modes")
def test_replaced_outputs_keep_their_permissions(command):
    run(command)
    for path in Path("out").rglob("*"):
        path.chmod(0o750 if path.is_dir() else 0o640)
    before = modes()
    run(f"{command} --overwrite")
    assert modes() == before


@pytest.mark.skipif(os.name == "nt", reason="Windows has no modes")
def test_outputs_are_written_and_stay_private_on_a_share_that_refuses_modes(command, monkeypatch):
    def refuse(*arguments, **options):
        raise OSError(errno.ENOTSUP, "Operation not supported")

    chmod = os.chmod
    for name in ("chmod", "fchmod", "setxattr"):
        monkeypatch.setattr(os, name, refuse, raising=False)
    run(command)
    for path in Path("out").rglob("*"):
        chmod(path, 0o700 if path.is_dir() else 0o600)
    before = modes()
    run(f"{command} --overwrite")
    assert modes() == before


@pytest.mark.parametrize("container", ["cell.zarr/volumes", "cell.n5", "cell.h5:", "cell.h5", "group"])
def test_output_inside_a_container_is_refused_before_any_work(command, container):
    zarr.open_group("cell.zarr", mode="w").create_group("volumes")
    zarr.open_group("group", mode="w", zarr_format=2)
    h5py.File("cell.h5", "w").close()
    before = set(Path().rglob("*"))
    with pytest.raises(OutputError, match="cannot be written into a store or a file"):
        run(command.replace(" out", f" {container}/out"))
    assert set(Path().rglob("*")) == before


@pytest.mark.parametrize("words", ["samples a.zarr/b", "init a.zarr/b --raw stack.tif --yes"])
def test_folder_to_work_in_is_not_made_inside_a_container(words):
    with pytest.raises(OutputError, match="cannot be written into a store or a file"):
        run(words)
    assert not Path("a.zarr").exists()


@pytest.mark.parametrize("output", ["cell.zarr/volumes/iso", "data.h5:/iso", "data.h5:iso", "a.n5/b.tif"])
def test_path_that_is_advised_instead_of_a_container_works(output):
    with pytest.raises(OutputError, match="such as ") as refusal:
        emdiffuse.restore("stack.tif", "linear", factor=2).save(output)
    advised = str(refusal.value).split()[-1]
    run(f"export stack.tif {advised}")
    assert emdiffuse.open(advised).shape == (5, 64, 64)


def test_default_output_lies_beside_the_container_of_its_input():
    zarr.open_group("cell.zarr", mode="w").create_array("volumes/raw", data=tifffile.imread("stack.tif"))
    before = set(Path("cell.zarr").rglob("*"))
    run(f"enhance cell.zarr/volumes/raw {LINEAR}")
    (result,) = Path().glob("cell_*")
    assert emdiffuse.open(result).shape[0] > 5 and set(Path("cell.zarr").rglob("*")) == before


@pytest.mark.parametrize("suffix", [".tif", ".mrc", ".h5", ".ome.zarr", "_slices"])
def test_restoration_replaces_only_a_restoration(suffix):
    restore = f"enhance stack.tif a{suffix} {LINEAR} --overwrite"
    run(f"export scans a{suffix}")
    run(restore)
    (export,) = earlier_copies()
    assert emdiffuse.open(export).shape == (3, 96, 96)
    run(f"{restore} --crop x=0:32")
    assert earlier_copies() == [export]


@pytest.mark.parametrize("command_line", ["enhance", "export", "align --voxel-size 20,10,10"])
def test_second_scan_of_a_series_is_never_the_output(command_line):
    for number in (9, 10):
        run(f"export stack.tif scan_{number}.tif")
    before = contents()
    with pytest.raises(OutputError, match=r"scan_10\.tif: .* another scan"):
        run(f"{command_line} scan_9.tif scan_10.tif --overwrite")  # as the shell expands scan_*.tif
    assert contents() == before


def test_numbered_output_of_the_same_input_is_replaced():
    shutil.copy("stack.tif", "step1.tif")
    for _ in range(2):
        run(f"enhance step1.tif step2.tif {LINEAR}")
    assert not earlier_copies()


def test_numbered_restoration_is_no_scan_unless_the_input_is_one_too():
    shutil.copy("stack.tif", "step1.tif")
    for number in (2, 3):
        run(f"enhance stack.tif step{number}.tif {LINEAR}")
    run(f"enhance step1.tif step2.tif {LINEAR} --crop x=0:32 --overwrite")
    assert emdiffuse.open("step2.tif").shape[2] == 32
    with pytest.raises(OutputError, match="another scan"):
        run("export step2.tif step3.tif --overwrite")


def test_command_keeps_foreign_files_in_the_place_of_all_its_outputs(command):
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
@pytest.mark.parametrize("name", ["enhance", "export"])
def test_result_never_takes_the_place_of_its_source(name):
    shutil.copy("scans/s_0.tif", "scan.tif")
    run("enhance scan.tif")
    before = contents()
    with pytest.raises(OutputError, match=r"scan\.tif: scan_restored\.tif was made from this"):
        run(f"{name} scan_restored.tif scan.tif --overwrite")  # as the shell may expand *.tif
    assert contents() == before


@pytest.mark.slow
def test_python_keeps_foreign_files_and_says_so(caplog):
    planted = plant(map(Path, ("a.tif", "picture.jpg")))
    restored = emdiffuse.restore("scans/s_0.tif")
    restored.save("a.tif", overwrite=True)
    emdiffuse.check("scans/s_0.tif").save("picture.jpg")
    assert planted == {path.read_bytes() for path in earlier_copies()}
    warnings = " ".join(record.getMessage() for record in caplog.records if record.levelname == "WARNING")
    assert all(path.name in warnings for path in earlier_copies())


def test_stage_keeps_a_foreign_file_in_the_place_of_its_marker():
    settings = '{"source":"stack.tif","voxel_size":{"z":20,"y":10,"x":10}}'
    planted = plant([Path("notes.txt")])
    for _ in range(2):
        run(f"acquire a a.ome.zarr --settings {settings} --done notes.txt")
    assert planted == {path.read_bytes() for path in earlier_copies()}
