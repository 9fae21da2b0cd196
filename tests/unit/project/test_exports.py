"""The key `export` keeps a file of each result up to date, and replaces nothing else."""

import shutil
from pathlib import Path
from typing import get_args

import direct_project
import exhaustive
import numpy as np
import pytest
import tifffile
from direct_project import RESTORED

import emdiffuse
from emdiffuse.config import layout, validate
from emdiffuse.project.completion import complete_config
from emdiffuse.project.exports import export_result
from emdiffuse.runtime.errors import ConfigError, OutputError
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.stores.provenance import digest
from emdiffuse.writers.export_record import read_export
from emdiffuse.writers.export_stamps import existing_exports, export_stamp

pytestmark = pytest.mark.usefixtures("finished_project")


@pytest.mark.parametrize("format", exhaustive.marked(get_args(layout.ExportFormat), 2))
def test_export_has_the_voxels_and_is_replaced_in_a_moved_project(format, tmp_path):
    out = layout.exported_path(layout.RESULTS, "liver 1.2", format)
    job = (RESTORED, out, format, Path("done"))
    export_result(*job)
    Path.cwd().rename(tmp_path / "moved")
    assert read_export(Path("done")).loss() is None
    export_result(*job)
    exported = emdiffuse.open(out)
    np.testing.assert_array_equal(exported[:], emdiffuse.open(RESTORED)[:])
    assert exported.voxel_size == pytest.approx((10, 10, 10))


def test_export_is_recorded_and_its_loss_is_noticed():
    out = layout.exported_path(layout.RESULTS, "a-m", "tiff")
    marker = Path("done")
    export_result(RESTORED, out, "tiff", marker)
    assert read_export(marker).loss() is None
    out.unlink()
    assert read_export(marker).loss() == f"{out} was deleted"


@pytest.mark.parametrize("format", ["mrc", pytest.param("tiff-slices", marks=pytest.mark.exhaustive)])
def test_renamed_raw_files_leave_no_second_export(format):
    out = layout.exported_path(layout.RESULTS, "a-m", format)
    export_result(RESTORED, out, format, Path("done"))
    direct_project.save(9)
    for z in range(3, 10):
        direct_project.file_of(z).rename(f"stack/renamed_{z}.tif")
    direct_project.run()
    export_result(RESTORED, out, format, Path("done"))
    assert emdiffuse.open(out).shape[0] == 13 and not list(layout.RESULTS.rglob("*-earlier-*"))


def test_exports_are_found_by_their_stamps():
    unnamed = shutil.copytree(RESTORED, layout.restored_store(layout.RESULTS, "a", "restorer"))
    other = shutil.copytree(RESTORED, layout.restored_store(layout.RESULTS, "a-b", "m"))
    exports = {}
    for store, name, format in (
        (RESTORED, "a-m", "ome-zarr"),
        (unnamed, "a", "mrc"),
        (other, "a-b-m", "tiff"),
    ):
        out = layout.exported_path(layout.RESULTS, name, format)
        export_result(store, out, format, Path("done"))
        exports[out] = store
    assert existing_exports(layout.RESULTS, "a-b") == dict([exports.popitem()])
    assert existing_exports(layout.RESULTS, "a") == exports


def test_stamp_counts_the_slices_but_no_mask():
    slices = [Path("stack/0.tif"), Path("stack/1.tif")]
    stamp = export_stamp(Path("moved") / RESTORED, [*slices, Path("stack/mask.png"), Path("mask.tif")])
    assert str(stamp) == str(export_stamp(RESTORED, slices)) and stamp.files == 2
    assert export_stamp(RESTORED, [slices[0], Path("mask.tif"), Path("other.tif")]).files == 1
    assert stamp.path_digest == digest(["a", "m", "restored.ome.zarr"])[:12]


def test_file_that_another_program_has_saved_stays():
    out = Path("a.tif")
    tifffile.imwrite(out, direct_project.scan(0))
    with pytest.raises(OutputError, match="move it") as refusal:
        export_result(RESTORED, out, "tiff", Path("done"))
    assert "overwrite" not in str(refusal.value) and tifffile.imread(out).ndim == 2


def test_export_describes_its_result_and_is_not_replaced_by_another():
    out = Path("a.tif")
    export_result(RESTORED, out, "tiff", Path("done"))
    assert "computed, not measured" in Manifest(out).history
    other = shutil.copytree(RESTORED, layout.restored_store(layout.RESULTS, "b", "m"))
    with pytest.raises(OutputError, match="export of another file"):
        export_result(other, out, "tiff", Path("done"))


def test_two_results_cannot_share_a_file():
    values = direct_project.settings() | {"export": "tiff"}
    values["datasets"]["a-m"] = values["datasets"]["a"]
    with pytest.raises(ConfigError, match="two results would be called 'a-m'"):
        complete_config(validate(values))
