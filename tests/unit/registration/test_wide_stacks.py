"""Wide sections are aligned everywhere, and their biology keeps its shape."""

import re
from dataclasses import replace

import numpy as np
import pytest
import tifffile
from scipy.ndimage import gaussian_filter
from typer.testing import CliRunner

import emdiffuse
from benchmarks.registration.wide_stacks import ROWS, Row, errors, ours, recorded
from emdiffuse.cli import app
from emdiffuse.imaging.warping import identity_map, warp
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.stacks.alignment_check import check_stack
from emdiffuse.registration.stacks.estimation import estimate_alignment

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("name", "limit"),
    [("still-2048", 0), ("compressed-8192", 0.5), ("warped-4096", 0.7), ("tiles-4096", 0.7)],
)
def test_rows_of_the_benchmark(specimen, name, limit):
    row = replace(ROWS[name], shape=(6, *ROWS[name].shape[1:]))
    slices, truth = recorded([specimen], row, seed=0)
    assert errors(ours(slices, row.spacing), truth)[0] <= limit


def test_displaced_outer_tile_is_named_until_it_is_aligned(specimen):
    slices, _ = recorded([specimen], Row((7, 256, 3072), spacing=2), seed=0)
    slices[3, :, :600] = np.roll(slices[3, :, :600], 5, axis=0)
    source = ArraySource(slices)
    sampled = check_stack(source, 2, voxels=slices.size // 3)
    assert sampled["reason"].startswith("slice 3 by ") and "in corners" in sampled["conclusion"]
    for quality in (check_stack(source, 2), estimate_alignment(source, 2, "shift").quality):
        assert not quality["aligned"]
        assert quality["reason"].startswith("slice 3 by ") and "near x = " in quality["reason"]
    quality = estimate_alignment(source, 2).quality
    assert quality["aligned"]
    moves = np.array(quality["regions"]["moves"])[3, 0]
    assert moves[0] > 4 and moves[-1] < 0.5


@pytest.mark.parametrize("jitter", [0, 3])
def test_sphere_stays_round_and_an_oblique_process_keeps_its_slope(jitter):
    rng = np.random.default_rng(0)
    ground, inner = gaussian_filter(rng.standard_normal((2, 384, 768), np.float32), (0, 2, 2))
    y, x = positions = identity_map(ground.shape)
    shifts = rng.integers(-jitter, jitter + 1, (24, 2))
    slices = []
    for z, shift in enumerate(shifts):
        radius = float(np.sqrt(130**2 - (6 * z - 40) ** 2))
        sphere = warp(inner, 192 + (positions - 192) * (130 / radius))
        image = np.where(np.hypot(y - 192, x - 192) < radius, sphere, ground)
        image = np.where(np.hypot(y - 192, x - 520 - 4 * z) < 90, np.roll(inner, 4 * z, 1), image)
        slices.append(np.roll(image, shift, (0, 1)) + 0.05 * rng.standard_normal(image.shape, np.float32))
    left = ours(np.stack(slices), 6) - shifts[..., None, None]
    assert np.abs(left - left.mean(0)).max() <= (1 if jitter else 0)


def test_steady_drift_is_stated_in_nanometers_or_removed(specimen):
    source = ArraySource(np.stack([specimen[0, z : z + 128] for z in range(21)]))
    source.voxel_size = (16, 8, 8)
    kept = estimate_alignment(source, 2)
    assert not kept.transforms.moved
    assert int(re.search(r"drifts by (\d+) nm", kept.sentence)[1]) == pytest.approx(160, rel=0.03)
    assert "--drift remove" in kept.sentence
    removed = estimate_alignment(source, 2, drift="remove")
    np.testing.assert_allclose(np.diff(removed.transforms.matrices[:, 1, 2]), -1, atol=0.05)
    assert re.search(r"drift of up to (0\.9|1\.0)\d pixels per slice was removed", removed.sentence)
    assert "--drift" not in removed.sentence and "none needed elastic warping" in removed.sentence


@pytest.mark.slow
@pytest.mark.parametrize(
    "command", [["align"], ["enhance", "--align", "--model", "linear"]], ids=["align", "enhance"]
)
def test_data_bar_is_detected_before_its_slice_is_moved(specimen, tmp_path, command):
    bar = np.zeros((24, 128), np.uint8)
    bar[8:16, 10:100:4] = 255
    slices = [np.vstack([specimen[2 * z, 9 * (z != 2) :][:128, :128], bar]) for z in range(5)]
    raw, out = tmp_path / "raw.tif", tmp_path / "out.tif"
    tifffile.imwrite(raw, np.stack(slices))
    result = CliRunner().invoke(app, [*command, str(raw), str(out), "--voxel-size", "20,10,10"])
    assert "1 of 5 slices were moved" in result.output
    aligned = tifffile.imread(out)
    assert (aligned[:, 128:] == bar).all() and (aligned[:, :128] == 0).mean(2).max() < 0.5


def test_restoration_removes_a_drift_on_request(specimen, tmp_path):
    raw, out = tmp_path / "raw.tif", tmp_path / "out.tif"
    tifffile.imwrite(raw, np.stack([specimen[0, z : z + 128] for z in range(9)]))
    options = ["--model", "linear", "--factor", "2", "--drift", "remove"]
    assert CliRunner().invoke(app, ["enhance", str(raw), str(out), *options]).exit_code == 0
    restored = tifffile.imread(out)
    assert np.abs(restored[0] - restored[-1].astype(float))[20:-20].mean() < 2
    np.testing.assert_array_equal(emdiffuse.restore(raw, "linear", factor=2, drift="remove"), restored)
