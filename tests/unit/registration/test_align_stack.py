"""A stack is opened, aligned and written with the given options; earlier outputs are kept where needed."""

import json
from dataclasses import replace
from pathlib import Path
from unittest import mock

import numpy as np
import pytest
import tifffile
from PIL import Image, PngImagePlugin
from scipy.ndimage import gaussian_filter

from emdiffuse.config.reading import Reading
from emdiffuse.readers import open_source
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.readers.base import Source
from emdiffuse.registration import align_stack as module
from emdiffuse.registration.align_stack import StackOptions, align_stack, aligned, summarise_alignment
from emdiffuse.registration.stacks.aligned_source import AlignedSource
from emdiffuse.registration.stacks.estimation import StackAlignment
from emdiffuse.runtime.errors import ConfigError, OutputError
from emdiffuse.runtime.files.embedded import PROGRAM
from emdiffuse.stores.provenance import file_sha256
from emdiffuse.stores.transforms import SliceTransforms, rigid_matrix

SIZE = (48, 64)
STILL = SliceTransforms.unmoved(2, SIZE)
SHIFTED = replace(STILL, matrices=np.stack([np.eye(3), rigid_matrix(SIZE, (0, 3))]))


def tissue(seed=0):
    smooth = gaussian_filter(np.random.default_rng(seed).standard_normal((2, *SIZE)), 2)
    return (128 + 300 * smooth).clip(1, 255).astype(np.uint8)


def draw_empty_figure(*arguments):
    info = PngImagePlugin.PngInfo()
    info.add_text("Software", PROGRAM)
    Image.new("L", (1, 1)).save(arguments[-1], pnginfo=info)


@pytest.fixture
def aligner(tmp_path, monkeypatch):
    """Enter a folder with `raw.tif`, and return the mock that moves its second slice."""

    def shift(source, *settings, drift):
        return AlignedSource(source, SHIFTED), StackAlignment(SHIFTED)

    monkeypatch.chdir(tmp_path)
    tifffile.imwrite("raw.tif", tissue())
    monkeypatch.setattr(module, "aligned", mock.Mock(side_effect=shift))
    monkeypatch.setattr(module, "slice_spacing", lambda source: 7.0)
    monkeypatch.setattr(module, "draw_alignment", draw_empty_figure)
    return module.aligned


def names(pattern="*"):
    return sorted(path.name for path in Path().glob(pattern))


@pytest.mark.parametrize(("out", "rows"), [("out.ome.tif", "0:45"), ("out.mrc", "3:48")])
def test_stack_is_written_with_its_transforms_and_a_figure(aligner, caplog, out, rows):
    caplog.set_level("INFO")
    options = StackOptions("rigid", 2.5, 3, voxel_size=(30, 4, 4), drift="remove")
    align_stack("raw.tif", Path(out), options)

    aligner.assert_called_once_with(mock.ANY, 2.5, "rigid", 3, None, drift="remove")
    assert names() == [out, "out.png", "out.transforms.json", "raw.tif"]
    assert open_source(out).voxel_size == pytest.approx((30, 4, 4))
    record = json.loads(Path("out.transforms.json").read_bytes())
    sentence = StackAlignment(SHIFTED).sentence
    assert (record["stack"], record["method"], record["conclusion"]) == ("raw.tif", "rigid", sentence)
    summary, outcomes = caplog.messages[-2:]
    assert summary.startswith(f"{out}: {sentence}") and summary.endswith(f"--crop y={rows},x=0:64.")
    assert outcomes.startswith(f"{out}: ") and "out.png: " in outcomes


@pytest.mark.parametrize(("transforms", "spacing"), [(None, 7), (Path("given.xf"), 1)])
def test_spacing_is_estimated_only_if_the_transforms_are(aligner, transforms, spacing):
    align_stack("raw.tif", Path("out.JSON"), StackOptions(transforms=transforms))
    assert aligner.call_args.args[1:] == (spacing, "elastic", 1, transforms)
    assert names() == ["out.JSON", "out.png", "raw.tif"]


@pytest.mark.parametrize(("data_bar", "is_searched"), [("auto", True), (0, False)])
def test_stack_is_opened_leniently_and_searched_for_a_data_bar(aligner, monkeypatch, data_bar, is_searched):
    reading = Reading(data_bar=data_bar, level=2)
    source = ArraySource(tissue())
    for name, result in (("open_source", source), ("open_segmentation", None), ("warn_of_level", None)):
        monkeypatch.setattr(module, name, mock.Mock(return_value=result))
    monkeypatch.setattr(Source, "look_for_data_bar", mock.Mock())
    align_stack("raw.tif", Path("out.json"), StackOptions(reading=reading, transforms=Path("a.xf")))
    module.open_source.assert_called_once_with("raw.tif", repair=True, reading=reading, canvas=True)
    module.warn_of_level.assert_called_once_with(Path("a.xf"), 2)
    assert source.look_for_data_bar.called == is_searched


@pytest.mark.parametrize(
    ("out", "seed", "kept"),
    [
        ("out.tif", 0, []),
        ("out.tif", 1, [".json", ".png", ".tif"]),
        ("out.json", 0, []),
        ("out.json", 1, [".json", ".png"]),
    ],
)
def test_earlier_outputs_are_kept_only_if_they_show_other_tissue(aligner, out, seed, kept):
    align_stack("raw.tif", Path(out))
    tifffile.imwrite("raw.tif", tissue(seed))
    align_stack("raw.tif", Path(out))
    assert sorted(Path(name).suffix for name in names("*earlier*")) == kept


def test_figure_of_unknown_origin_is_kept(aligner):
    draw_empty_figure("out.png")
    align_stack("raw.tif", Path("out.json"))
    assert len(names("*earlier*.png")) == 1


@pytest.mark.parametrize("name", ["out.tif", "out.transforms.json", "out.png"])
def test_file_of_the_user_is_noticed_before_the_work(aligner, name):
    Path(name).write_bytes(b"mine")
    with pytest.raises(OutputError, match=f"{name}: this file was not written by emdiffuse"):
        align_stack("raw.tif", Path("out.tif"))
    assert not aligner.called


def test_output_is_replaced_neither_from_another_stack_nor_if_it_is_an_input_or_was_edited(aligner):
    align_stack("raw.tif", Path("out.tif"))
    tifffile.imwrite("other.tif", tissue(1))
    with pytest.raises(OutputError, match=r"out\.tif: this is the alignment of another file"):
        align_stack("other.tif", Path("out.tif"))
    transforms = Path("out.transforms.json")
    with pytest.raises(OutputError, match=r"out\.transforms\.json: .*input"):
        align_stack("raw.tif", Path("out.tif"), StackOptions(transforms=transforms))
    transforms.write_bytes(transforms.read_bytes().replace(b"elastic", b"by hand"))
    with pytest.raises(OutputError, match="changed after emdiffuse wrote it"):
        align_stack("raw.tif", Path("out.tif"))
    assert aligner.call_count == 1


def test_advised_crop_leaves_out_the_data_bar():
    source = ArraySource(tissue())
    source.bar = 8
    assert summarise_alignment(StackAlignment(SHIFTED), source).endswith("--crop y=0:37,x=0:64.")
    assert summarise_alignment(StackAlignment(STILL), source) == "The slices were left as they are."


@pytest.fixture
def estimate(monkeypatch):
    """The mock that estimates an alignment. Screening replaces the stack, and spacings are doubled."""

    def screen(source, aligning):
        screened = ArraySource(tissue(1), "screened")
        screened.correction_history = "screened" if aligning else ""
        return screened

    monkeypatch.setattr(module, "screen_stack", screen)
    monkeypatch.setattr(module, "spacing_for_alignment", lambda source, stated: 2 * stated)
    monkeypatch.setattr(module, "estimate_alignment", mock.Mock(return_value=StackAlignment(SHIFTED)))
    return module.estimate_alignment


@pytest.mark.parametrize(
    ("method", "odd_slices", "alignment", "histories"),
    [
        ("if-needed", "auto", StackAlignment(STILL), [""]),
        ("if-needed", "auto", StackAlignment(SHIFTED), ["", "screened"]),
        ("if-needed", "auto", StackAlignment(STILL, unrelated=[0]), ["", "screened"]),
        ("if-needed", "keep", StackAlignment(STILL), ["screened"]),
        ("elastic", "auto", StackAlignment(STILL), ["screened"]),
    ],
)
def test_stack_that_needs_no_alignment_is_not_screened(
    estimate, caplog, method, odd_slices, alignment, histories
):
    estimate.return_value = alignment
    source = ArraySource(tissue())
    source.odd_slices = odd_slices
    stack, result = aligned(source, 3, method, 4, None, "journal", None, "remove", False, 5)
    assert [call.args[0].correction_history for call in estimate.call_args_list] == histories
    assert estimate.call_args.args == (stack.unaligned, 6, "elastic", 4, "journal", "remove", False, 5)
    assert result is alignment
    assert ("screened: the tissue does not continue" in caplog.text) == bool(alignment.unrelated)


@pytest.mark.parametrize(
    "change",
    [{"spacing": 2}, {"method": "rigid"}, {"tolerance": 2}, {"drift": "remove"}, {"any_angle": False}],
)
def test_saved_alignment_is_reused_only_for_the_same_settings(estimate, tmp_path, change):
    settings = {"source": ArraySource(tissue()), "spacing": 1, "saved": tmp_path / "a.npz"}
    for _ in range(2):
        assert aligned(**settings)[0].transforms.identity == SHIFTED.identity
    assert estimate.call_count == 1
    aligned(**settings | change)
    assert estimate.call_count == 2


def test_unknown_treatment_of_drift_is_refused():
    with pytest.raises(ConfigError, match="drift: 'fix' is unknown; choose keep or remove"):
        aligned(ArraySource(tissue()), 1, drift="fix")


def test_stack_is_written_with_the_checksums_of_its_input_and_is_kept_if_the_output_is_open(
    aligner, monkeypatch
):
    monkeypatch.setattr(module, "write", mock.Mock())
    align_stack("raw.tif", Path("out.tif"))
    module.write.assert_called_once_with(Path("out.tif"), mock.ANY, keep=True, side_files=mock.ANY)
    assert list(module.write.call_args.args[1].checksums) == [file_sha256(Path("raw.tif"))]
