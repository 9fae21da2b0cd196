"""The key `export` keeps a file of each result up to date, and replaces nothing else."""

import shlex
import shutil
from pathlib import Path
from types import SimpleNamespace
from typing import get_args

import direct_project
import numpy as np
import pytest
import tifffile
from direct_project import RESTORED
from typer.testing import CliRunner

import emdiffuse
from emdiffuse.cli import app
from emdiffuse.config import Restoration, layout, validate
from emdiffuse.project.completion import complete_config
from emdiffuse.project.exports import export_result, reason_to_export, unit_notice
from emdiffuse.runtime.errors import ConfigError, OutputError
from emdiffuse.writers import tiff


@pytest.fixture(scope="module")
def finished(tmp_path_factory):
    folder = tmp_path_factory.mktemp("finished")
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        direct_project.save(*range(6))
        direct_project.run()
    return folder


@pytest.fixture
def project(finished, tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copytree(finished, tmp_path / "project"))


@pytest.mark.parametrize("format", get_args(layout.ExportFormat))
def test_export_has_the_voxels_and_is_replaced_in_a_moved_project(format, project, tmp_path):
    out = layout.exported_path(layout.RESULTS, "liver 1.2", format)
    job = (RESTORED, out, format, Path("done"))
    export_result(*job)
    Path.cwd().rename(tmp_path / "moved")
    assert reason_to_export(*job) is None
    export_result(*job)
    exported = emdiffuse.open(out)
    np.testing.assert_array_equal(exported[:], emdiffuse.open(RESTORED)[:])
    assert exported.voxel_size == pytest.approx((10, 10, 10))


def test_file_that_another_program_has_saved_stays(project):
    out = Path("a.tif")
    tifffile.imwrite(out, direct_project.scan(0))
    with pytest.raises(OutputError, match="move it") as refusal:
        export_result(RESTORED, out, "tiff", Path("done"))
    assert "overwrite" not in str(refusal.value) and tifffile.imread(out).ndim == 2


def test_two_results_cannot_share_a_file(project):
    values = direct_project.settings() | {"export": "tiff", "decide": True}
    values["datasets"]["a-m"] = values["datasets"]["a"]
    with pytest.raises(ConfigError, match="two results would be called 'a-m'"):
        complete_config(validate(values))


@pytest.mark.parametrize("format", ["tiff", "tiff-slices"])
def test_project_says_if_its_tiff_has_the_old_unit(project, monkeypatch, format):
    def in_nanometers(*arguments, imagej=tiff._imagej_options):
        options = imagej(*arguments)
        options["metadata"] |= {"unit": "nm", "spacing": 10.0}
        return options

    dataset, label = RESTORED.parts[-3:-1]
    item = Restoration(dataset=dataset, model=label)
    config = SimpleNamespace(export=format, restorations=[item])
    out = layout.exported_path(layout.RESULTS, item.file_name, format)
    assert unit_notice(config, layout.RESULTS) is None
    with monkeypatch.context() as earlier_version:
        earlier_version.setattr(tiff, "_imagej_options", in_nanometers)
        export_result(RESTORED, out, format, Path("done"))
    assert all(text in unit_notice(config, layout.RESULTS) for text in (str(out), "--forcerun export_result"))

    purged = RESTORED.rename("purged")
    remedy = unit_notice(config, layout.RESULTS).split("`")[1]
    assert remedy.startswith(f"emdiffuse export {out} ") and remedy.endswith(f"--format {format}")
    assert CliRunner().invoke(app, shlex.split(remedy)[1:]).exit_code == 0
    purged.rename(RESTORED)
    export_result(RESTORED, out, format, Path("done"))
    assert unit_notice(config, layout.RESULTS) is None
