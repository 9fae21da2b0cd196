"""Results of `enhance` come with a paragraph for a methods section."""

import logging

import numpy as np
import pytest
import tifffile
from typer.testing import CliRunner

from emdiffuse.cli import app

pytestmark = pytest.mark.slow


@pytest.fixture
def run(tmp_path, samples, monkeypatch):
    monkeypatch.chdir(tmp_path)
    tifffile.imwrite("scan.tif", tifffile.imread(samples / "scan.tif")[:64, :64])

    def run(command):
        done = CliRunner().invoke(app, command.split(), catch_exceptions=False)
        assert done.exit_code == 0, done.output
        return done.output

    yield run
    logging.getLogger("emdiffuse").handlers.clear()


@pytest.mark.parametrize("extension", ["tif", "ome.tif", "png", "h5", "ome.zarr", "precomputed"])
def test_provenance_prints_the_paragraph_of_every_format(run, extension):
    log = run(f"enhance scan.tif out.{extension} --strength 0.7 --voxel-size 10,10,10")
    assert f"emdiffuse provenance out.{extension}" in log
    paragraph = run(f"provenance out.{extension}").splitlines()[1]
    model = "emdiffuse-n@10"
    assert paragraph.startswith(f"The image (10 nm pixels) was denoised by a neural network ({model}), using")
    assert "30 % of the original ones." in paragraph and paragraph.endswith(f"({model}).")
    assert "aligned" not in paragraph


def test_mrc_gets_the_paragraph_in_the_log_and_whole_in_its_header(run):
    assert "neural network (emdiffuse-n@10)," in run("enhance scan.tif out.mrc")
    paragraph = run("provenance out.mrc").splitlines()[1]
    assert "Lu et al" in paragraph and "checksum of the weights" in paragraph


def test_paragraph_states_the_alignment_and_the_version(run, samples):
    stack = tifffile.imread(samples / "fib.tif")[:20:2, :128, :128]
    stack[4] = np.roll(stack[4], 9, axis=1)
    tifffile.imwrite("stack.tif", stack, photometric="minisblack")
    run("enhance stack.tif out.tif --instrument serial-sections --voxel-size 20,10,10")
    paragraph = run("provenance out.tif").splitlines()[1]
    assert paragraph.startswith("The serial-section stack (10 x 10 x 20 nm) was aligned")
    assert "to isotropic 10 nm voxels by a neural network (vemdiffuse@10)," in paragraph


@pytest.mark.parametrize("name", ["a.mrc", "a.ome.zarr", "slices"])
def test_paragraph_describes_a_whole_chain_of_commands(run, specimen, name):
    tifffile.imwrite("stack.tif", specimen[:10:2, :48, :48])
    run("align stack.tif aligned.tif --method shift --voxel-size 20,10,10")
    run(f"enhance aligned.tif {name} --model linear --voxel-size 20,10,10 --no-align")
    run(f"export {name} binned.h5 --voxel-size 20")
    run("enhance binned.h5 last.tif --model emdiffuse-n --no-align")
    paragraph = run("provenance last.tif").splitlines()[1]
    steps = ["aligned", "isotropic 10 nm", "resampled to 20 x 20 x 20 nm", "denoised by a neural network"]
    assert sorted(steps, key=paragraph.index) == steps and paragraph.count("doi") == 1
