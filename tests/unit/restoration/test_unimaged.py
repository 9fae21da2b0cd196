"""Neither tissue that is mirrored into padding nor the repeated edge of a moved slice reaches a result."""

import json

import numpy as np
import pytest
import tifffile
from typer.testing import CliRunner

import emdiffuse
from emdiffuse.cli import app


@pytest.mark.slow
@pytest.mark.parametrize(
    "options", [{"instrument": "sbf-sem"}, {"instrument": "fib-sem"}, {"model": "vemdiffuse", "thickness": 1}]
)
def test_a_missing_part_is_empty_or_filled_from_the_neighbours(options, specimen):
    whole = specimen[:12:2, :64, :128].clip(1)
    slices, part = whole.copy(), np.s_[:, 8:-8, :24]
    slices[2, :, :32] = 0
    expected, restored = (
        emdiffuse.restore(each, factor=2, align=False, odd_slices="keep", **options)[part]
        for each in (whole, slices)
    )
    drawn = [(a.ravel(), b.ravel()) for a, b in zip(expected, restored, strict=True) if b.any()]
    assert len(drawn) >= len(expected) - 1 and min(np.corrcoef(*pair)[0, 1] for pair in drawn) > 0.8
    assert max(abs(a.mean() - b.mean()) for a, b in drawn) < 8


def moved_back(slices, shifts, folder, turn=0):
    """Return the file of 96 columns that were imaged at some shifts, after `align` has undone these."""
    raw, transforms, out = (folder / name for name in ("raw.tif", "moves.json", "aligned.tif"))
    fields = [image[:, shift : shift + 96] for image, shift in zip(slices, shifts, strict=True)]
    tifffile.imwrite(raw, np.stack(fields), photometric="minisblack")
    entries = [{"shift": [-shift, 0], "turn": turn * bool(shift)} for shift in shifts]
    transforms.write_text(json.dumps({"slices": entries}))
    arguments = ["align", raw, out, "--transforms", transforms, "--voxel-size", "20,10,10"]
    assert CliRunner().invoke(app, list(map(str, arguments))).exit_code == 0
    return out


@pytest.mark.slow
@pytest.mark.parametrize(("shift", "turn"), [(12, 0), (24, 3)])
def test_the_margin_of_one_moved_slice_is_filled_from_its_neighbours(shift, turn, specimen, tmp_path):
    whole = specimen[:12:2, :64, :128].clip(1)
    aligned = moved_back(whole, [0, 0, shift, 0, 0, 0], tmp_path, turn)
    expected, restored = (
        emdiffuse.restore(each, instrument="sbf-sem", factor=2, align=False, odd_slices="keep")[:, 8:-8, :6]
        for each in (whole[..., :96], emdiffuse.open(aligned))
    )
    assert (restored - expected.astype(float)).std((1, 2)).max() < 0.45 * expected.std()


@pytest.mark.slow
@pytest.mark.parametrize("instrument", ["sbf-sem", "fib-sem"])
def test_the_margin_after_a_jump_is_empty(instrument, specimen, tmp_path):
    aligned = moved_back(specimen[:8, :48, :128].clip(1), [0] * 3 + [9] * 5, tmp_path)
    restored = emdiffuse.restore(aligned, instrument=instrument, align=False, odd_slices="keep")
    assert restored[0].all() and not restored[-1, :, :7].any() and restored[-1, :, 7:].all()


@pytest.mark.slow
def test_between_different_margins_only_their_common_part_is_empty(specimen, tmp_path):
    aligned = moved_back(specimen[:6, :48, :128].clip(1), [9] * 3 + [20] * 3, tmp_path)
    restored = emdiffuse.restore(aligned, instrument="fib-sem", align=False, odd_slices="keep")
    between = restored[5]  # of the third and the fourth measured slice
    assert not between[:, :7].any() and between[:, 7:].all()
