"""A command that lacks an extra says so before it starts any work."""

import logging
import subprocess
import sys

import mrcfile
import pytest
import tifffile
from typer.testing import CliRunner

from emdiffuse.cli import app
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.extras import EXTRAS
from emdiffuse.writers import write
from emdiffuse.writers.output_image import OutputImage


@pytest.fixture
def folder(specimen, tmp_path, monkeypatch):
    stack = specimen[:24:6, :64, :64]
    write(tmp_path / "sbf.tif", OutputImage(stack, (60, 10, 10)))
    mrcfile.write(tmp_path / "sbf.mrc", stack.astype("uint16"))
    for name in ("scan", "slow_scan", "pairs/noisy/0", "pairs/clean/0", "pairs/noisy/1", "pairs/clean/1"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        tifffile.imwrite(tmp_path / f"{name}.tif", specimen[30 * name.endswith("1"), :128, :128])
    monkeypatch.chdir(tmp_path)
    yield tmp_path
    logging.getLogger("emdiffuse").handlers.clear()


@pytest.mark.parametrize(
    ("extra", "command"),
    [
        ("workflow", "init run --raw sbf.tif --instrument sbf-sem --yes"),
        ("workflow", "adapt sbf.tif --instrument sbf-sem --out mine"),
        ("workflow", "adapt pairs --out mine"),
        ("cluster", "init run --raw sbf.tif --partition cpu --yes"),
        ("pairs", "init run --raw pairs --yes"),
        ("pairs", "adapt pairs --out mine"),
        ("pairs", "align scan.tif slow_scan.tif out.tif"),
        ("formats", "enhance sbf.mrc out.tif"),
        ("formats", "enhance sbf.tif out.mrc --instrument sbf-sem"),
        ("formats", "enhance scan.tif out.h5"),
        ("formats", "enhance sbf.tif --tissue-mask sbf.mrc"),
        ("formats", "align sbf.tif out.mrc"),
        ("formats", "export sbf.tif out.h5"),
        ("formats", "check sbf.mrc"),
        ("formats", "init run --raw sbf.mrc --yes"),
        ("napari", "view sbf.tif --instrument sbf-sem --napari"),
        ("bioimageio", "export emdiffuse-n model.zip"),
    ],
)
def test_command_names_the_missing_extra_before_any_work(extra, command, folder, monkeypatch):
    for module in EXTRAS[extra]:
        monkeypatch.setitem(sys.modules, module, None)
    before = sorted(folder.rglob("*"))
    done = CliRunner().invoke(app, command.split())
    assert isinstance(done.exception, EmdiffuseError), done.output
    assert "pip install" in str(done.exception)
    assert f"[{extra}]" in str(done.exception) or "--no-deps torchvision" in str(done.exception)
    # `init` needs the extra only once it has found and listed pairs
    assert all("target clean/" in line for line in done.output.splitlines())
    assert sorted(folder.rglob("*")) == before


@pytest.mark.slow
def test_workflow_names_the_missing_extra_before_any_job(folder):
    assert CliRunner().invoke(app, ["init", "run", "--raw", "pairs", "--yes"]).exit_code == 0
    hidden = "import sys; sys.modules['torchvision'] = None; from snakemake.cli import main; main()"
    command = [sys.executable, "-c", hidden, "--profile", "profiles/local"]
    done = subprocess.run(command, cwd=folder / "run", capture_output=True, text=True)
    assert done.returncode and "pip install '.[pairs]'" in done.stderr, done.stderr
    assert not (folder / "run/results/acquired").exists()
