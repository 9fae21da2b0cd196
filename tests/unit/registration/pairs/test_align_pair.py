"""One pair of files is written with its sidecar files, given the result of its registration."""

import json
from pathlib import Path
from unittest import mock

import numpy as np
import pytest
import tifffile
from PIL import Image, PngImagePlugin

from emdiffuse.imaging.warping import normalise_contrast
from emdiffuse.registration.figures import overlay
from emdiffuse.registration.pairs import align_pair
from emdiffuse.registration.pairs.pair import RegisteredPair, RegistrationError
from emdiffuse.runtime.errors import ConfigError, DataError, OutputError
from emdiffuse.runtime.files.embedded import PROGRAM
from emdiffuse.runtime.files.manifest import Manifest

MOVING, WARPED, FIXED = np.random.default_rng(0).integers(1, 255, (3, 6, 8), np.uint8)
QUALITY = {"changed": True, "displacement": {"median": 1.25}, "ncc": {"before": 0.5, "after": 0.75}}
RESULT = RegisteredPair(WARPED, WARPED > 99, np.indices((6, 8), np.float32), QUALITY)
OUTPUTS = ["out.flow.tif", "out.json", "out.mask.tif", "out.png", "out.tif"]


def draw_empty_figure(*arguments):
    info = PngImagePlugin.PngInfo()
    info.add_text("Software", PROGRAM)
    Image.new("L", (1, 1)).save(arguments[-1], pnginfo=info)


@pytest.fixture(autouse=True)
def _pair(tmp_path, monkeypatch):
    """Enter a folder with a pair whose fixed image has pixels of 5 x 4 nm, and is twice as fine."""
    monkeypatch.chdir(tmp_path)
    tifffile.imwrite("moving.tif", MOVING)
    fine = FIXED.repeat(2, 0).repeat(2, 1)
    tifffile.imwrite("fixed.tif", fine, resolution=(2.5e6, 2e6), resolutionunit="CENTIMETER")
    monkeypatch.setattr(align_pair, "OpticalFlow", "flow of {}".format)
    monkeypatch.setattr(align_pair, "register_pair", mock.Mock(return_value=RESULT))
    monkeypatch.setattr(align_pair, "draw_pair_registration", mock.Mock(side_effect=draw_empty_figure))


def align(moving="moving.tif", out="out.tif", **options):
    align_pair.align(Path(moving), Path("fixed.tif"), Path(out), scale=2, **options)


def written():
    return sorted(path.name for path in Path().iterdir() if path.stem not in ("moving", "fixed"))


def test_result_is_written_with_its_flow_its_mask_and_its_report(caplog, monkeypatch):
    caplog.set_level("INFO")
    monkeypatch.setattr(align_pair, "move", mock.Mock(side_effect=align_pair.move))
    align(weights="own.pth")

    target, source, flow = align_pair.register_pair.call_args.args
    assert np.array_equal(target, FIXED) and np.array_equal(source, MOVING) and flow == "flow of own.pth"
    assert written() == OUTPUTS and align_pair.move.call_args.args[1] == Path("out.tif")  # it comes last
    images = {"out.tif": WARPED, "out.flow.tif": RESULT.displacement, "out.mask.tif": 255 * RESULT.mask}
    for name, image in images.items():
        with tifffile.TiffFile(name) as file:
            np.testing.assert_array_equal(file.asarray(), image)
            assert file.pages[0].resolution == (1.25e6, 1e6) and file.pages[0].resolutionunit == 3
    report = json.loads(Path("out.json").read_bytes())
    assert report.pop("stamp").startswith("alignment-of:")
    files = {"moving": "moving.tif", "fixed": "fixed.tif", "weights": "own.pth"}
    assert report == {"program": PROGRAM, **files, **QUALITY}

    name, ncc, before, after, *_ = align_pair.draw_pair_registration.call_args.args
    assert (name, ncc) == ("moving.tif", QUALITY["ncc"])
    for picture, image in ((before, MOVING), (after, WARPED)):
        np.testing.assert_allclose(picture, overlay(*map(normalise_contrast, (image, FIXED))), atol=1e-5)
    assert caplog.messages[-2:] == [
        "out.tif: warped; displaced by 1.25 pixels (median), correlation 0.500 before and 0.750 after",
        "written beside it: out.flow.tif, out.mask.tif, out.json, out.png",
    ]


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


@pytest.mark.parametrize("size", [None, (5, None, 4), (5, 4, None)])
def test_unknown_pixel_size_is_not_stated(size):
    assert align_pair._resolution_options(size, 2) == {}


@pytest.mark.parametrize(
    ("is_same_tissue", "lost", "kept"),
    [
        (True, [], []),
        (True, ["out.json"], []),
        (False, ["out.tif"], []),
        (False, ["out.mask.tif"], [".json", ".png", ".tif", ".tif"]),
    ],
)
def test_earlier_files_are_kept_if_they_may_show_other_tissue(
    monkeypatch, caplog, is_same_tissue, lost, kept
):
    caplog.set_level("INFO")
    monkeypatch.setattr("emdiffuse.writers.same_input.show_same_tissue", lambda *images: is_same_tissue)
    align()
    for name in lost:
        Path(name).unlink()
    align()
    assert sorted(Path(name).suffix for name in written() if name not in OUTPUTS) == kept
    assert ("may come from other data" in caplog.text) == (len(kept) > 1)


def test_files_of_the_user_and_results_of_other_images_are_not_replaced():
    Path("out.json").write_bytes(b"{}")
    with pytest.raises(OutputError, match=r"out\.json: this file was not written by emdiffuse"):
        align()
    Path("out.json").unlink()
    align()
    tifffile.imwrite("other.tif", WARPED)
    with pytest.raises(OutputError, match="alignment of another file"):
        align("other.tif")


def test_nothing_is_written_for_a_pair_that_is_refused():
    with pytest.raises(ConfigError, match=r"out\.png: the aligned image is written as TIFF"):
        align(out="out.png")
    align_pair.register_pair.side_effect = RegistrationError("blank")
    with pytest.raises(DataError, match=r"^moving\.tif: cannot be aligned to fixed\.tif: blank$"):
        align(out="out.TIFF")
    tifffile.imwrite("moving.tif", np.stack([MOVING, WARPED]))
    with pytest.raises(DataError, match=r"expected one image, but the file contains 2$"):
        align()
    assert written() == []
