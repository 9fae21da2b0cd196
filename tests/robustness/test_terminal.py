"""No name of a file controls the terminal."""

import os
import shlex
from pathlib import Path

import pytest
import tifffile
from typer.testing import CliRunner

import emdiffuse
from emdiffuse.cli import app

NAME = "a\x1b[2J\x07\r\x9bb"
SIZE = "--voxel-size 20,10,10"

pytestmark = pytest.mark.skipif(os.name == "nt", reason="Windows forbids such names")


@pytest.fixture(autouse=True)
def _beside_a_scan(tmp_path, monkeypatch, specimen):
    monkeypatch.chdir(tmp_path)
    tifffile.imwrite(f"{NAME}.tif", specimen[:5, :48, :48])


def is_harmless(text):
    return text.replace("\n", "").isprintable()


@pytest.mark.parametrize(
    "commands",
    [
        ["export {0}.tif {0}.ome.zarr"],
        [f"enhance {{0}}.tif {{0}}.h5 --model linear {SIZE}", "provenance {0}.h5"],
        [f"align {{0}}.tif {{0}}.json --method shift {SIZE}"],
        [f"init {{0}} --raw {{0}}.tif {SIZE} --yes"],
        pytest.param([f"check {{0}}.tif {SIZE}"], marks=pytest.mark.slow),
    ],
    ids=lambda commands: commands[0].split()[0],
)
def test_commands_escape_control_characters(commands):
    for command in commands:
        words = shlex.split(command.format(shlex.quote(NAME)))
        result = CliRunner().invoke(app, words, catch_exceptions=False, color=True)
        assert result.exit_code == 0 and result.output and is_harmless(result.output)


def test_python_escapes_control_characters(caplog):
    output = Path(f"{NAME}.mrc")
    output.write_bytes(b"mine")
    emdiffuse.restore(f"{NAME}.tif", "linear", factor=2).save(output, overwrite=True)
    assert caplog.messages and all(map(is_harmless, caplog.messages))
