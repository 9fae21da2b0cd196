"""A stack is opened, aligned and written with the given options; earlier outputs are kept where needed."""

import json
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import simulated
import tifffile
from blank_figures import draw_empty_figure

from emdiffuse.config.reading import Reading
from emdiffuse.readers import open_source
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.readers.corrected import as_upright
from emdiffuse.registration import align_stack as module
from emdiffuse.registration.align_stack import StackOptions, align_stack, aligned
from emdiffuse.registration.stacks.external_transforms import read_transforms
from emdiffuse.runtime.errors import ConfigError, OutputError


def cut(rows, z=30):
    """Return slices of 64 x 80 pixels that show the same tissue, each beginning at one of these rows."""
    return np.stack([simulated.tissue()[z, row : row + 64, :80] for row in rows])


@pytest.fixture(autouse=True)
def _raw(tmp_path, monkeypatch):
    """Enter a folder with `raw.tif`, and with `moves.json`, which moves its second slice up by 3 rows."""
    monkeypatch.chdir(tmp_path)
    tifffile.imwrite("raw.tif", cut([3, 0]))
    Path("moves.json").write_text(json.dumps({"slices": [{}, {"shift": [0, 3]}]}), encoding="utf-8")
    monkeypatch.setattr(module, "draw_alignment", draw_empty_figure)


GIVEN = StackOptions(transforms=Path("moves.json"), reading=Reading(auto_correct=False))


def names(pattern="*"):
    return sorted(path.name for path in Path().glob(pattern))


@pytest.mark.parametrize(("out", "rows"), [("out.ome.tif", "0:61"), ("out.mrc", "3:64")])
def test_stack_is_written_with_its_transforms_and_a_figure(caplog, out, rows):
    caplog.set_level("INFO")
    align_stack("raw.tif", Path(out), replace(GIVEN, method="rigid", voxel_size=(30, 5, 4)))

    assert names("out*") == [out, "out.png", "out.transforms.json"]
    result = as_upright(open_source(out))
    assert result.voxel_size == pytest.approx((30, 5, 4))
    np.testing.assert_array_equal(result.read(0, 2)[:, :61], cut([3, 3])[:, :61])
    record = json.loads(Path("out.transforms.json").read_bytes())
    assert (record["stack"], record["method"]) == ("raw.tif", "rigid")
    assert "1 of 2 slices" in record["conclusion"] and record["conclusion"] in caplog.text
    assert f"--crop y={rows},x=0:80" in caplog.text  # an MRC file counts its rows from the bottom


@pytest.mark.parametrize(
    ("options", "shift", "is_warned"),
    [
        ({}, 0, True),
        ({"voxel_size": (4, 4, 4)}, -5, False),
        ({"drift": "remove"}, -5, False),
    ],
)
def test_options_decide_whether_a_jump_is_removed(caplog, options, shift, is_warned):
    """At the spacing of the voxel size, the field is too small to tell a jump from the motion of tissue."""
    tifffile.imwrite("raw.tif", cut([0, 0, 0, 5, 5]))
    options = StackOptions(reading=GIVEN.reading, **{"voxel_size": (8, 4, 4), **options})
    align_stack("raw.tif", Path("out.json"), options)
    matrices = read_transforms(Path("out.json"), (5, 64, 80)).matrices
    assert matrices[3, 1, 2] - matrices[2, 1, 2] == pytest.approx(shift, abs=0.3)
    assert ("raw.tif: the content jumps" in caplog.text) == is_warned


@pytest.mark.parametrize(("tolerance", "is_moved"), [(1, True), (9, False)])
def test_jump_within_the_tolerance_stays(tolerance, is_moved):
    _, alignment = aligned(ArraySource(cut([0, 0, 0, 5, 5])), spacing=1, tolerance=tolerance, pixel_size=4)
    assert bool(alignment.transforms.moved) == is_moved


def test_sections_may_differ_in_size_and_leave_out_a_number():
    Path("sections").mkdir()
    for number, width in [(0, 80), (1, 77), (3, 80)]:
        tifffile.imwrite(f"sections/{number}.tif", cut([number])[0, :, :width])
    Path("moves.json").write_text(json.dumps({"slices": [{}] * 4}), encoding="utf-8")
    align_stack("sections", Path("out.tif"), GIVEN)
    np.testing.assert_array_equal(tifffile.imread("out.tif")[[0, 1, 3], :, :77], cut([0, 1, 3])[..., :77])


def test_data_bar_is_detected_and_stays_out_of_the_moves_and_the_advised_crop(caplog):
    caplog.set_level("INFO")
    bar = np.zeros((24, 128), np.uint8)
    bar[8:16, 10:100:4] = 255
    slices = [np.vstack([simulated.tissue()[30, row : row + 128, :128], bar]) for row in (3, 0)]
    tifffile.imwrite("raw.tif", np.stack(slices))
    align_stack("raw.tif", Path("out.tif"), StackOptions(transforms=GIVEN.transforms))
    assert (tifffile.imread("out.tif")[:, 128:] == bar).all()
    assert "--crop y=0:125,x=0:128" in caplog.text


@pytest.mark.parametrize(
    ("out", "z", "kept"),
    [
        ("out.tif", 30, []),
        ("out.tif", 0, [".json", ".png", ".tif"]),
        ("out.json", 30, []),
        ("out.json", 0, [".json", ".png"]),
    ],
)
def test_earlier_outputs_are_kept_only_if_they_show_other_tissue(out, z, kept):
    align_stack("raw.tif", Path(out), GIVEN)
    tifffile.imwrite("raw.tif", cut([3, 0], z))
    align_stack("raw.tif", Path(out), GIVEN)
    assert sorted(Path(name).suffix for name in names("*earlier*")) == kept


def test_figure_of_unknown_origin_is_kept():
    draw_empty_figure("out.png")
    align_stack("raw.tif", Path("out.json"), GIVEN)
    assert len(names("*earlier*.png")) == 1


@pytest.mark.parametrize("name", ["out.tif", "out.transforms.json", "out.png"])
def test_file_of_the_user_is_noticed_before_the_work(name):
    Path(name).write_bytes(b"mine")
    with pytest.raises(OutputError, match=f"{name}: this file was not written by emdiffuse"):
        align_stack("raw.tif", Path("out.tif"))
    assert names("out*") == [name]


def test_output_is_replaced_neither_from_another_stack_nor_if_it_is_an_input_or_was_edited():
    align_stack("raw.tif", Path("out.tif"), GIVEN)
    tifffile.imwrite("other.tif", cut([0, 0], z=0))
    with pytest.raises(OutputError, match=r"out\.tif: this is the alignment of another file"):
        align_stack("other.tif", Path("out.tif"))
    transforms = Path("out.transforms.json")
    with pytest.raises(OutputError, match=r"out\.transforms\.json: .*input"):
        align_stack("raw.tif", Path("out.tif"), StackOptions(transforms=transforms))
    transforms.write_bytes(transforms.read_bytes().replace(b"elastic", b"by hand"))
    with pytest.raises(OutputError, match="changed after emdiffuse wrote it"):
        align_stack("raw.tif", Path("out.tif"))


def test_unknown_treatment_of_drift_is_refused():
    with pytest.raises(ConfigError, match="drift: 'fix' is unknown; choose keep or remove"):
        aligned(ArraySource(cut([0, 0])), 1, drift="fix")


def test_saved_alignment_is_reused_only_for_the_same_settings():
    """The second stack is blank, so it is moved only by the saved transforms of the first."""
    settings = {"spacing": 5, "method": "shift", "saved": Path("a.npz")}
    displaced, blank = ArraySource(cut([0, 9, 0])), ArraySource(0 * cut([0, 0, 0]))
    displaced.odd_slices = blank.odd_slices = "keep"
    aligned(displaced, **settings)
    record = Path("a.npz").read_bytes()
    changes = [
        {"spacing": 6},
        {"method": "rigid"},
        {"tolerance": 2},
        {"drift": "remove"},
        {"any_angle": False},
    ]
    for change in [{}, *changes]:
        Path("a.npz").write_bytes(record)
        _, alignment = aligned(blank, **settings | change)
        assert alignment.transforms.moved == ([] if change else [1]), change


@pytest.mark.parametrize(
    ("method", "row", "missing"), [("if-needed", 0, ()), ("if-needed", 4, (3,)), ("shift", 0, (3,))]
)
def test_blank_slice_is_left_out_unless_no_alignment_was_needed(method, row, missing):
    values = simulated.tissue()[30:35, :64, :80].copy()
    values[1] = simulated.tissue()[31, row : row + 64, :80]
    values[3] = 0
    stack, alignment = aligned(ArraySource(values), 1, method)
    assert (stack.missing, alignment.transforms.moved) == (missing, [1] if row else [])
