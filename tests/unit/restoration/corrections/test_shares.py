"""Each region of a wide slice gets its own verdicts, from a record that is the same lazily and in a store."""

import shutil

import numpy as np
import pytest
import simulated
import tifffile
from own_models import own

import emdiffuse
from emdiffuse.acquisition.acquire import acquire
from emdiffuse.config import Restoration
from emdiffuse.config.layout import STATISTICS_FOLDER
from emdiffuse.config.shipped import model_folder
from emdiffuse.restoration.corrections.shares import PixelVerdicts
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.stores.array import Array
from emdiffuse.stores.record import cell_statistics
from emdiffuse.stores.volume import open_volume

SECTIONS = simulated.tissue()[:36].reshape(12, 3, 184, 184).mean(1)

WIDTH, SEAM = 1536, 340


def strip(count=5, flicker=0):
    """Return slices whose first tile is noisy, and ends within a cell, and whose last one is dark."""
    random = np.random.default_rng(0)
    values = np.pad(SECTIONS[:count, :32], ((0, 0), (0, 0), (0, WIDTH - 184)), "reflect")
    values[..., :SEAM] += random.normal(0, 12, (count, 32, SEAM))
    values[..., 1024:] = values[..., 1024:] / 2 + random.normal(0, flicker, (count, 1, 1))
    return values.astype(np.float32)


def restore(slices, instrument):
    return emdiffuse.restore(slices, instrument=instrument, factor=2, align=False, tile=256)


@pytest.fixture
def store(tmp_path):
    tifffile.imwrite(tmp_path / "a.tif", strip(), photometric="minisblack")
    acquire(tmp_path / "a.tif", (30, 10, 10), tmp_path / "a.ome.zarr", "a", thickness=1)
    return tmp_path / "a.ome.zarr"


def test_denoising_covers_a_noisy_tile_and_fades_beside_it():
    plan, volume = restore(strip(), "sbf-sem").volume.around(4, 6)
    share = PixelVerdicts(plan, volume, 2, volume.valid).denoised_weight()
    assert share[:, :SEAM].min() == 1 and not share[:, 768:].any()
    assert np.abs(np.diff(share)).max() < 0.01


@pytest.mark.slow
@pytest.mark.parametrize("instrument", ["fib-sem", "sbf-sem"])
def test_any_region_equals_the_written_result(instrument, tmp_path):
    slices = strip(6, flicker=8)
    restore(slices, instrument).save(tmp_path / "out.tif")
    written = tifffile.imread(tmp_path / "out.tif")
    for x in (430, 1000, 1500):
        box = np.s_[4:6, 5:30, x : x + 30]
        np.testing.assert_array_equal(restore(slices, instrument)[box], written[box])
    if instrument == "fib-sem":
        np.testing.assert_array_equal(written[::2, :, 768:], slices[..., 768:], "clean tiles are kept")
        assert np.std(written[::2, :, :SEAM] - slices[..., :SEAM]) > 6, "over half of the noise is removed"


def test_planning_reads_no_pixels(store, tmp_path, monkeypatch):
    monkeypatch.delattr(Array, "__getitem__")
    settings = Restoration(dataset="a", model="m")
    plan = make_plan(store, model_folder("vemdiffuse"), settings, tmp_path / "out" / "plan.json")
    assert 0 < plan.denoised_weight(2) < 0.5


@pytest.mark.parametrize(
    ("noise", "is_denoised"),
    [
        (20, True),
        pytest.param(0, False, marks=pytest.mark.exhaustive),
        pytest.param(500, True, marks=pytest.mark.exhaustive),
    ],
)
def test_planning_for_a_model_of_clean_slices_reads_no_pixels(noise, is_denoised, tmp_path, monkeypatch):
    values = np.random.default_rng(0).normal(SECTIONS[:3], noise).astype(np.float32)
    tifffile.imwrite(tmp_path / "a.tif", values, photometric="minisblack")
    acquire(tmp_path / "a.tif", (30, 10, 10), tmp_path / "a.ome.zarr", "a")
    monkeypatch.delattr(Array, "__getitem__")
    # The warning of unfamiliar noise reads three windows, whatever the size of the volume.
    monkeypatch.setattr("emdiffuse.restoration.planning.planner.warn_if_noisy", lambda *arguments: None)
    settings = Restoration(dataset="a", model="m", sampler={"denoise_first": True})
    model = model_folder(own("clean-filler"))
    plan = make_plan(tmp_path / "a.ome.zarr", model, settings, tmp_path / "out" / "plan.json")
    assert bool(plan.denoiser) == is_denoised


@pytest.mark.slow
@pytest.mark.parametrize("model", ["vemdiffuse", "clean-filler"])
@pytest.mark.parametrize("canvas", [(0, 0, 0), (110, 120, 130)])
def test_planning_knows_the_canvas_from_the_record(model, canvas, tmp_path, monkeypatch):
    values = np.broadcast_to(np.uint8(canvas)[:, None, None], (3, 128, 2048)).copy()
    values[..., :128] = SECTIONS[:3, :128, :128]
    tifffile.imwrite(tmp_path / "a.tif", values, photometric="minisblack")
    acquire(tmp_path / "a.tif", (30, 10, 10), tmp_path / "a.ome.zarr", "a")
    monkeypatch.delattr(Array, "__getitem__")
    # The warning of unfamiliar noise reads three windows, whatever the size of the volume.
    monkeypatch.setattr("emdiffuse.restoration.planning.planner.warn_if_noisy", lambda *arguments: None)
    settings = Restoration(dataset="a", model="m", tiling={"tile": 256})
    plan = make_plan(
        tmp_path / "a.ome.zarr", model_folder(own(model)), settings, tmp_path / "out" / "plan.json"
    )
    assert (plan.skipped > 0.5) == (len(set(canvas)) == 1)


@pytest.mark.parametrize("loss", [pytest.param("earlier version", marks=pytest.mark.exhaustive), "damage"])
def test_lost_record_is_measured_again_and_kept(store, loss):
    expected = cell_statistics(open_volume(store)).read(range(5))
    (part,) = (store / "0" / STATISTICS_FOLDER).iterdir()
    content = part.read_bytes()
    if loss == "damage":
        part.write_bytes(content[:400] + bytes(40) + content[440:])
    else:
        shutil.rmtree(part.parent)
    np.testing.assert_array_equal(cell_statistics(open_volume(store)).read(range(5)), expected)
    assert part.read_bytes() == content
