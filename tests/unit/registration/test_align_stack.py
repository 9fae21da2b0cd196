"""A stack is opened, aligned and written with the given options; earlier outputs are kept where needed."""

import json
from dataclasses import replace
from pathlib import Path
from unittest import mock

import numpy as np
import pytest
import simulated
import tifffile
from blank_figures import draw_empty_figure
from scipy.ndimage import gaussian_filter

from emdiffuse.readers import open_source
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration import align_stack as module
from emdiffuse.registration.align_stack import StackOptions, align_stack, aligned, summarise_alignment
from emdiffuse.registration.stacks.aligned_source import AlignedSource
from emdiffuse.registration.stacks.estimation import StackAlignment
from emdiffuse.runtime.errors import ConfigError, OutputError
from emdiffuse.stores.transforms import SliceTransforms, rigid_matrix

SIZE = (48, 64)
STILL = SliceTransforms.unmoved(2, SIZE)
SHIFTED = replace(STILL, matrices=np.stack([np.eye(3), rigid_matrix(SIZE, (0, 3))]))


def tissue(seed=0):
    smooth = gaussian_filter(np.random.default_rng(seed).standard_normal((2, *SIZE)), 2)
    return (128 + 300 * smooth).clip(1, 255).astype(np.uint8)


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

    assert names() == [out, "out.png", "out.transforms.json", "raw.tif"]
    assert open_source(out).voxel_size == pytest.approx((30, 4, 4))
    record = json.loads(Path("out.transforms.json").read_bytes())
    sentence = StackAlignment(SHIFTED).sentence
    assert (record["stack"], record["method"], record["conclusion"]) == ("raw.tif", "rigid", sentence)
    assert f"--crop y={rows},x=0:64" in caplog.text  # the second slice has moved by 3 rows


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
    assert summarise_alignment(StackAlignment(STILL), source).count("--crop") == 0


def test_unknown_treatment_of_drift_is_refused():
    with pytest.raises(ConfigError, match="drift: 'fix' is unknown; choose keep or remove"):
        aligned(ArraySource(tissue()), 1, drift="fix")


def test_saved_alignment_is_reused_only_for_the_same_settings(tmp_path):
    first = simulated.tissue()[30, :96, :96]
    source = ArraySource(np.stack([first, first, np.roll(first, 4, axis=1), first, first]))

    def moved(**settings):
        return aligned(source, 1, "shift", saved=tmp_path / "a.npz", **settings)[1].transforms.moved

    assert moved() == moved() == [2]
    assert moved(tolerance=9) == []
