"""An output is not replaced by one from fewer of its files, unless the user says so."""

import shutil
from pathlib import Path

import pytest
import zarr
from direct_project import file_of, save
from helpers import snapshot
from typer.testing import CliRunner

from emdiffuse.cli import app
from emdiffuse.runtime.errors import OutputError

COMMANDS = [
    "export stack out/a.mrc",
    pytest.param("export stack out/a.ome.zarr", marks=pytest.mark.exhaustive),
    pytest.param("enhance stack out/a.tif --model linear --voxel-size 20,10,10", marks=pytest.mark.slow),
    pytest.param("align stack out/a.tif --method shift --voxel-size 20,10,10", marks=pytest.mark.slow),
]


@pytest.mark.parametrize("command", COMMANDS)
def test_output_of_lost_files_is_replaced_only_with_overwrite(command, tmp_path, monkeypatch):
    def run(*options):
        words = [*command.split(), *options]
        assert CliRunner().invoke(app, words, catch_exceptions=False).exit_code == 0

    monkeypatch.chdir(tmp_path)
    Path("out").mkdir()
    save(*range(1, 6))
    run()
    save(0, 6)
    run()
    before = snapshot(Path("out"))
    for remaining in (range(6), range(1, 9)):
        shutil.rmtree("stack")
        save(*remaining)
        with pytest.raises(OutputError, match=r"some of the 7 files .* bring them back"):
            run()
    assert snapshot(Path("out")) == before
    run("--overwrite")
    assert snapshot(Path("out")) != before


def test_lost_chunks_are_not_taken_for_empty_ones(tmp_path, monkeypatch, specimen):
    monkeypatch.chdir(tmp_path)
    zarr.create_array("raw.zarr", data=specimen[:6, :32, :32], chunks=(2, 32, 32))
    words = ["export", "raw.zarr", "a.tif", "--missing-chunks", "fill"]
    assert CliRunner().invoke(app, words).exit_code == 0
    Path("raw.zarr/c/1/0/0").unlink()
    with pytest.raises(OutputError, match="some of the 4 files"):
        CliRunner().invoke(app, words, catch_exceptions=False)


@pytest.mark.slow
def test_labels_stop_enhance_after_slices_were_exchanged(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    save(*range(5))
    words = ["enhance", "stack", "a.ome.zarr", "--model", "linear", "--voxel-size", "20,10,10"]
    assert CliRunner().invoke(app, words).exit_code == 0
    Path("a.ome.zarr/points.csv").touch()
    for old, new in ((1, 9), (2, 1), (9, 2)):
        file_of(old).rename(file_of(new))
    with pytest.raises(OutputError, match="slice 1 of the input would become slice 2"):
        CliRunner().invoke(app, words, catch_exceptions=False)
