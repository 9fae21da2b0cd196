"""One pair of files is registered, and written with its sidecar files."""

import json
from pathlib import Path

import numpy as np
import pytest
import simulated
import tifffile
from blank_figures import draw_empty_figure

from emdiffuse.registration.pairs import align_pair
from emdiffuse.runtime.errors import ConfigError, DataError, OutputError
from emdiffuse.runtime.files.manifest import Manifest

TISSUE = simulated.tissue()[30]
FIXED = TISSUE[10:74, 10:90]
MOVING = TISSUE[8:72, 13:93]
"""The tissue of `FIXED`, 2 pixels further down and 3 further left."""
OUTPUTS = ["out.flow.tif", "out.json", "out.mask.tif", "out.png", "out.tif"]


@pytest.fixture(autouse=True)
def _pair(tmp_path, monkeypatch):
    """Enter a folder with a pair whose fixed image has pixels of 5 x 4 nm, and is twice as fine."""
    monkeypatch.chdir(tmp_path)
    tifffile.imwrite("moving.tif", MOVING)
    fine = FIXED.repeat(2, 0).repeat(2, 1)
    tifffile.imwrite("fixed.tif", fine, resolution=(2.5e6, 2e6), resolutionunit="CENTIMETER")
    monkeypatch.setattr(align_pair, "OpticalFlow", lambda weights: simulated.optical_flow)
    monkeypatch.setattr(align_pair, "draw_pair_registration", draw_empty_figure)


def align(moving="moving.tif", out="out.tif", **options):
    align_pair.align(Path(moving), Path("fixed.tif"), Path(out), scale=2, **options)


def written():
    return sorted(path.name for path in Path().iterdir() if path.stem not in ("moving", "fixed"))


def test_result_is_written_with_its_flow_its_mask_and_its_report():
    align()
    assert written() == OUTPUTS
    is_valid = tifffile.imread("out.mask.tif") > 0
    assert is_valid.mean() > 0.8 and tifffile.imread("out.mask.tif").max() == 255
    assert np.abs(tifffile.imread("out.tif") - FIXED.astype(int))[is_valid].mean() < 2
    assert np.median(tifffile.imread("out.flow.tif"), axis=(1, 2)) == pytest.approx((2, -3), abs=0.1)
    with tifffile.TiffFile("out.tif") as file:
        assert file.pages[0].resolution == (2.5e6 / 2, 2e6 / 2)
    report = json.loads(Path("out.json").read_bytes())
    assert (report["moving"], report["fixed"]) == ("moving.tif", "fixed.tif")
    assert report["ncc"]["before"] < report["ncc"]["after"]


def test_given_voxel_size_is_that_of_the_result_and_later_edits_are_noticed():
    align(voxel_size=(None, 20, 10))
    with tifffile.TiffFile("out.tif") as file:
        assert file.pages[0].resolution == (1e6, 5e5)
        start = file.pages[0].dataoffsets[0]
    assert not Manifest(Path("out.tif")).first_changed_file()
    content = bytearray(Path("out.tif").read_bytes())
    content[start + 9] ^= 1
    Path("out.tif").write_bytes(content)
    with pytest.raises(OutputError, match="changed after emdiffuse wrote it"):
        align()


def test_earlier_result_is_kept_only_if_it_shows_other_tissue():
    align()
    align()
    assert written() == OUTPUTS
    earlier = {Path(name).read_bytes() for name in OUTPUTS}
    tissue = simulated.tissue()[0]
    tifffile.imwrite("moving.tif", tissue[8:72, 13:93])
    tifffile.imwrite("fixed.tif", tissue[10:74, 10:90].repeat(2, 0).repeat(2, 1))
    align()
    assert {path.read_bytes() for path in Path().glob("*earlier*")} == earlier


def test_files_of_the_user_and_results_of_other_images_are_not_replaced():
    Path("out.json").write_bytes(b"{}")
    with pytest.raises(OutputError, match=r"out\.json: this file was not written by emdiffuse"):
        align()
    Path("out.json").unlink()
    align()
    tifffile.imwrite("other.tif", FIXED)
    with pytest.raises(OutputError, match="alignment of another file"):
        align("other.tif")
    with pytest.raises(OutputError, match="input"):
        align(out="fixed.tif")


def test_nothing_is_written_for_a_pair_that_is_refused():
    with pytest.raises(ConfigError, match=r"out\.png: the aligned image is written as TIFF"):
        align(out="out.png")
    tifffile.imwrite("moving.tif", 0 * MOVING)
    with pytest.raises(DataError, match=r"^moving\.tif: cannot be aligned to fixed\.tif: .*blank"):
        align(out="out.TIFF")
    tifffile.imwrite("moving.tif", np.stack([MOVING, FIXED]))
    with pytest.raises(DataError, match=r"expected one image, but the file contains 2$"):
        align()
    assert written() == []
