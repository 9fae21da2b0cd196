"""vemdiffuse-a on restored lateral planes."""

import json
from fractions import Fraction

import numpy as np
import pytest
import torch
from helpers import made_once, write_volume
from learning import model_settings
from pydantic import ValidationError
from scipy.ndimage import gaussian_filter

from emdiffuse.config import Model
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.models.blocks import restore_block
from emdiffuse.models.inference import RestorationModel
from emdiffuse.patches import lateral
from emdiffuse.patches.cut import PatchStore, cut_patches
from emdiffuse.patches.held_out import read_regions
from emdiffuse.patches.lateral import RestoredSource
from emdiffuse.patches.origins import TRAINING, VALIDATION
from emdiffuse.training.comparison import BlockScores, region_trials, restoration_scores, trials_along_z
from emdiffuse.training.feed import draw_batch
from emdiffuse.training.lateral import SliceAxis, slice_axis
from emdiffuse.training.train import train


def settings(patches=(), training=(), **keys):
    patches = {"size": 32, "validation": 0.25, "restored_planes": True, **dict(patches)}
    common = model_settings(**dict(training)).model_dump()
    return Model.model_validate({**common, "task": "vemdiffuse-a", "patches": patches, **keys})


def thick(tissue, path, factor=3, **facts):
    slices = tissue[: len(tissue) // factor * factor].reshape(-1, factor, *tissue.shape[1:]).mean(1)
    return write_volume(path / "a.ome.zarr", np.uint8(slices), (10 * factor, 10, 10), thickness=1.0, **facts)


def field(sigma, shape=(48, 112, 64)):
    smooth = gaussian_filter(np.random.default_rng(0).standard_normal(shape), sigma, mode="wrap")
    return np.clip(128 + 30 * smooth / smooth.std(), 0, 255)


@pytest.mark.parametrize("transposed", [False, True])
def test_only_errors_that_the_slices_measured_count(transposed):
    truth, axis = torch.rand(1, 2, 24, 24), SliceAxis(4, transposed)
    along_rows = torch.tensor([1.0, 1, -1, -1]).repeat(6)[:, None].expand(24, 24)
    hidden, measured = (along_rows.T, along_rows) if transposed else (along_rows, along_rows.T)
    assert (axis.as_measured(truth + hidden, truth) - truth)[..., 2:-2, 2:-2].abs().max() < 1e-5
    torch.testing.assert_close(axis.as_measured(truth + measured, truth), truth + measured)


@pytest.mark.slow
@pytest.mark.parametrize("transposition", [False, True])
def test_loss_averages_along_z_at_every_step(tmp_path, transposition):
    """The tissue is constant along z, which shows where that axis is in an example."""
    model = settings(augmentation={"transposition": transposition})
    cut_patches([thick(field(2)[:1].repeat(36, 0), tmp_path)], model, tmp_path / "p.zarr")
    patches, transposed = PatchStore(tmp_path / "p.zarr"), set()
    for step in range(4):
        batch, _ = draw_batch(patches, model, step, np.arange(4))
        rows, columns = (batch.condition.diff(dim=axis).std((1, 2, 3)) for axis in (2, 3))
        assert ((columns < rows) == slice_axis(patches, model, step).transposed).all()
        transposed.add(slice_axis(patches, model, step).transposed)
    assert transposed == {False, transposition}


@pytest.mark.slow
def test_patches_come_from_a_few_restored_blocks_of_tissue(tmp_path, monkeypatch):
    monkeypatch.setattr(lateral, "MAX_BLOCK_SIDE", 1)  # as small as the patches allow
    monkeypatch.setattr(lateral, "PATCHES_PER_BLOCK", settings().patches.limit / 2)
    monkeypatch.setattr(lateral, "VALIDATION_BLOCKS", 1)
    tissue = field(2, (96, 160, 144))
    mask = np.zeros((32, 160, 144), bool)
    mask[:, :, 48:] = True
    source = RestoredSource(thick(tissue, tmp_path, missing=[3]), settings(), tissue_mask=mask)
    source.work = tmp_path
    origins = [origin for origin in source.origins(0) if source.is_usable(origin)]
    assert {origin.split for origin in origins} == {TRAINING, VALIDATION}
    for origin in origins:
        slices, rows, columns = source.box(origin)
        assert columns.start >= 48 and not slices.start <= 3 < slices.stop
        truth = np.moveaxis(tissue[3 * origin.z :, rows, columns][:32], origin.axis, 0)
        assert np.corrcoef(source.planes(origin, source.box(origin)).ravel(), truth.ravel())[0, 1] > 0.97


@pytest.mark.slow
def test_interrupted_cutting_keeps_its_restored_blocks(tmp_path, monkeypatch):
    volume, calls = thick(field(2), tmp_path), []
    cut_patches([volume], settings(), tmp_path / "whole.zarr")

    def interrupted_once(*arguments):
        calls.append(arguments)
        if len(calls) == 2:
            raise KeyboardInterrupt
        return restore_block(*arguments)

    monkeypatch.setattr("emdiffuse.models.blocks.restore_block", interrupted_once)
    with pytest.raises(KeyboardInterrupt):
        cut_patches([volume], settings(), tmp_path / "resumed.zarr")
    cut_patches([volume], settings(), tmp_path / "resumed.zarr")

    assert len(calls) == 3  # a block for training, and twice the one for validation
    whole, resumed = (
        PatchStore(tmp_path / name).target[:, :, :, :] for name in ("whole.zarr", "resumed.zarr")
    )
    np.testing.assert_array_equal(resumed, whole)
    assert not list(tmp_path.glob(".resumed*"))


@pytest.mark.parametrize(("factor", "thickness"), [(Fraction(3), 0), (Fraction(5, 2), 1)])
def test_restored_block_has_every_slice_in_its_place(factor, thickness):
    grid = SliceGrid(4, factor, (), Fraction(thickness))
    levels = np.float32([float(grid.centre(z)) / 10 - 0.5 for z in range(4)])
    slices = levels[:, None, None] + np.zeros((4, 21, 30), np.float32)
    block = restore_block(model_folder(lateral.RESTORER), slices, grid)
    assert block.shape == (grid.length, 21, 30)
    np.testing.assert_allclose(block.mean((1, 2))[1:-2], np.arange(1, grid.length - 2) / 10 - 0.5, atol=0.05)


@pytest.mark.slow
@pytest.mark.parametrize(("spacing", "thickness"), [(3, 1), (3, 0), (2.5, 0.6)])
def test_lateral_planes_are_judged_by_the_measured_slices(tmp_path, spacing, thickness):
    """Each slice holds its own number, which shows where a value of the truth comes from."""
    slices = np.uint8(field(3, (20, 112, 64)).clip(0, 239) // 20 * 20 + np.arange(20)[:, None, None])
    size, model = (10 * spacing, 10, 10), settings(thickness=thickness)
    path = write_volume(tmp_path / "a.ome.zarr", slices, size, thickness=thickness, missing=[17])
    cut_patches([path], model, tmp_path / "p.zarr")
    trials = list(region_trials(read_regions(tmp_path / "p.zarr"), model, tmp_path / "work"))
    intensity = RestoredSource(path, model).volume.intensity

    assert len({trial.truth.shape[2] for trial in trials}) == 2  # planes along y and along x
    for trial in trials:
        rows = np.arange(trial.truth.shape[1])
        distances = abs(trial.row_weights @ rows - rows)
        assert distances.max() <= spacing / 2 + 0.5
        numbers = np.rint((trial.row_weights @ rows - (max(spacing * thickness, 1) - 1) / 2) / spacing)
        grey = np.rint((trial.truth + 1) / 2 * intensity.span + intensity.low)
        expected = np.where(numbers == 17, np.nan, numbers)[:, None]
        np.testing.assert_array_equal(grey % 20, np.broadcast_to(expected, grey.shape))


@pytest.mark.slow
def test_noise_of_the_slices_is_told_from_the_errors_of_a_model(specimen, tmp_path):
    tissue, model = specimen[:48, :112, :64], settings(thickness=1)
    noise = np.random.default_rng(1).normal(0, 15, tissue[::3].shape).repeat(3, 0)
    path = thick(np.clip(tissue + noise, 0, 255), tmp_path)
    cut_patches([path], model, tmp_path / "p.zarr")
    trial = next(region_trials(read_regions(tmp_path / "p.zarr"), model, tmp_path / "work"))
    scores = restoration_scores(RestorationModel.load(model_folder("vemdiffuse")), [trial])
    span = trial.input.intensity.span * RestoredSource(path, model).volume.intensity.span / 2
    assert np.sqrt(scores.noise.mean()) * span == pytest.approx(15, rel=0.2)


def test_noise_of_the_truth_does_not_dilute_a_gain():
    errors, noise = np.random.default_rng(0).lognormal(0, 0.5, (2, 20))
    better, worse = BlockScores(errors + noise, noise), BlockScores(2 * errors + noise, 1.1 * noise)
    assert better.gain_over(worse).decibels == pytest.approx(3.01, abs=0.01)
    assert worse.gain_over(better).decibels == pytest.approx(-3.01, abs=0.01)


def planes_of(factory, layered):
    """Return the patches of a volume whose tissue is isotropic, or changes faster along z."""

    def cut(folder):
        volume = thick(field((1, 3, 3) if layered else 3), folder)
        cut_patches([volume], settings(thickness=1), folder / "p.zarr")

    return made_once(factory, f"lateral planes {layered}", cut) / "p.zarr"


@pytest.mark.slow
def test_left_out_slices_tell_a_network_from_interpolation(tmp_path_factory, tmp_path):
    trials = list(trials_along_z(read_regions(planes_of(tmp_path_factory, False)), tmp_path))
    shipped, linear = (
        restoration_scores(RestorationModel.load(model_folder(name)), trials)
        for name in ("vemdiffuse", "linear")
    )
    assert len(trials[0].truth) == 7 and not np.allclose(shipped.errors, linear.errors, rtol=0.02)
    # In a Gaussian field, interpolation that averages to the slices is nearly the best estimate.
    assert abs(shipped.gain_over(linear).decibels) < 0.3


@pytest.mark.slow
@pytest.mark.parametrize(
    ("layered", "statement"),
    [
        (False, "kept: step 2, 1.00 ± 0.00 dB better than the starting model on slices left out"),
        (True, "but the tissue changes"),
    ],
)
def test_gain_along_z_is_stated_and_counts_only_in_isotropic_tissue(
    layered, statement, small_model, tmp_path_factory, tmp_path, monkeypatch
):
    def scores(model, trials):
        decibels = 1
        if trials[0].row_weights is not None:  # lateral planes
            decibels = 3
        return BlockScores(np.full(8, 1 if model.directory == small_model else 10 ** (-decibels / 10)))

    monkeypatch.setattr("emdiffuse.training.result.restoration_scores", scores)
    model = settings(training={"init_from": str(small_model), "steps": 2, "mean_share": 1}, thickness=1)
    train(planes_of(tmp_path_factory, layered), model, "m", tmp_path, "cpu")
    outlook = json.loads((tmp_path / "best/metrics.json").read_text())["outlook"]
    assert statement in outlook["sentences"][1]
    assert (outlook["kept_step"], round(outlook["gain"], 3)) == ((0, 0) if layered else (2, 1))


@pytest.mark.parametrize(
    "changes",
    [{"task": "vemdiffuse-i"}, {"network": {"architecture": "unet"}}],
)
def test_restored_planes_are_refused_where_they_do_not_apply(changes):
    with pytest.raises(ValidationError, match="restored_planes"):
        settings(**changes)
