"""The gain that a training run states is the one that the user gets, and decides which weights are kept."""

import json
import logging
from fractions import Fraction
from types import SimpleNamespace

import numpy as np
import pytest
import tifffile
from helpers import write_pairs, write_volume
from learning import model_settings, save_tiny_model, tiny_model
from scipy import ndimage, stats
from scipy.ndimage import gaussian_filter

import emdiffuse
from emdiffuse.config import Model, Sampler
from emdiffuse.config.reading import Reading
from emdiffuse.config.shipped import model_folder
from emdiffuse.enhance.one_file import Enhancement, enhance
from emdiffuse.imaging.warping import identity_map, warp
from emdiffuse.models.description import read_description, training_sources
from emdiffuse.models.inference import RestorationModel
from emdiffuse.patches.cut import cut_patches
from emdiffuse.patches.held_out import HeldOutRegion, read_regions
from emdiffuse.project.creation.adaptation import adapt
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.stores.volume import open_volume
from emdiffuse.training import comparison
from emdiffuse.training.comparison import (
    HeldOutTrial,
    Improvement,
    region_trials,
    sample_errors,
    trials_along_z,
)
from emdiffuse.training.recipes import TYPICAL_DISTURBANCES
from emdiffuse.training.train import train
from emdiffuse.training.validation import RestoredPatch


def uint8(values):
    return np.clip(np.rint(values), 0, 255).astype(np.uint8)


def stated_gain(model):
    return json.loads((model / "metrics.json").read_text())["outlook"]["gain"]


def test_equal_models_seldom_differ_clearly():
    random = np.random.default_rng(0)
    difficulty = random.lognormal(0, 0.5, 12)
    gains = [Improvement.of(*(difficulty * random.lognormal(0, 0.1, (2, 12)))) for _ in range(200)]
    assert np.mean([gain.is_clear for gain in gains]) < 0.07
    better = Improvement.of(0.9 * difficulty * random.lognormal(0, 0.02, 12), difficulty)
    assert better.is_clear and better.decibels == pytest.approx(0.46, abs=better.error + 0.02)


def test_true_samples_have_a_lower_crps_than_blurred_ones_of_higher_psnr():
    truth, first, second = np.random.default_rng(0).normal(0, 0.1, (3, 1, 64, 64))
    sharp, blurred = (
        RestoredPatch(truth[0], truth, spread * first, truth, spread * second) for spread in (1, 0.2)
    )
    assert blurred.error(blurred.restored) < sharp.error(sharp.restored)
    assert sharp.crps < blurred.crps


def test_spread_of_samples_does_not_count_against_their_mean():
    truth, first, second = np.random.default_rng(0).normal(0, 0.1, (3, 1, 256, 256))
    samples = RestoredPatch(truth[0], truth, first, truth, second)
    assert samples.error_of_mean == pytest.approx(samples.error(np.zeros_like(truth)), rel=0.03)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("task", "thickness"), [("vemdiffuse-i", 0), ("vemdiffuse-i", 1), ("vemdiffuse-a", 1)]
)
def test_held_out_slices_are_restored_as_by_the_model_alone(specimen, tmp_path, task, thickness):
    """With the shipped model and noisy slices, because its corrections depend on their noise."""
    settings = {"patches": {"size": 32, "validation": 0.4}, "augmentation": {"disturbances": {"noise": 0.06}}}
    model = Model(task=task, datasets=("a",), factor=3, thickness=thickness, **settings)
    values, size = (
        (specimen[:48, :96, :64], 10) if task == "vemdiffuse-i" else (specimen[:27:3, :96, :64], 30)
    )
    volume = write_volume(tmp_path / "a.ome.zarr", values, (size, 10, 10), thickness=float(size > 10))
    cut_patches([volume], model, tmp_path / "p.zarr")
    (trial,) = region_trials(read_regions(tmp_path / "p.zarr"), model, tmp_path / "work")
    ours = trial.restore(RestorationModel.load(model_folder("vemdiffuse")), Sampler())

    slices, factor = trial.input.array[:, :, :], Fraction(trial.input.voxel_size[0])
    settings = Enhancement(
        model_folder("vemdiffuse"),
        factor=factor,
        thickness=trial.input.facts.thickness,
        reading=Reading(auto_correct=False),
        align=False,
        alone=True,
    )
    tifffile.imwrite(tmp_path / "slices.tif", slices, photometric="minisblack")
    enhance(tmp_path / "slices.tif", tmp_path / "theirs.tif", settings)
    theirs = tifffile.imread(tmp_path / "theirs.tif")
    np.testing.assert_allclose(ours, np.tensordot(trial.weights, theirs[: trial.weights.shape[1]], 1), atol=1)
    errors = [np.std(ours - np.roll(trial.truth, shift, 0)) for shift in (-1, 0, 1)]
    assert np.argmin(errors) == 1


@pytest.mark.slow
def test_adapting_to_displaced_pairs_states_the_gain_on_new_scans(specimen, tmp_path, monkeypatch):
    """The scans carry an interference that the shipped model keeps, and have drifted by half a pixel."""
    random, (y, x) = np.random.default_rng(0), np.indices((128, 128))

    def scan(image):
        pickup = 12 * np.sin(2 * np.pi * (x / 5.3 + y / 17 + random.random()))
        return uint8(image + pickup + random.normal(0, 10, image.shape))

    test, *fields = uint8(gaussian_filter(specimen[:48:12, :128, :128].astype(float), (0, 1, 1)))  # no noise
    for number, clean in enumerate(fields):
        for role, image in (("noisy", scan(warp(clean, identity_map(clean.shape) + 2.5))), ("clean", clean)):
            (tmp_path / "pairs" / role).mkdir(parents=True, exist_ok=True)
            tifffile.imwrite(tmp_path / "pairs" / role / f"{number}.tif", image)
    monkeypatch.setattr("emdiffuse.training.recipes.steps_for_minutes", lambda minutes: 30)
    adapt(tmp_path / "pairs", tmp_path / "mine", Enhancement(model_folder("vemdiffuse"), model_named=False))

    noisy, models = scan(test), ("emdiffuse-n", tmp_path / "mine")
    before, after = (np.mean((np.asarray(emdiffuse.restore(noisy, m), float) - test) ** 2) for m in models)
    gain = 10 * np.log10(before / after)
    assert gain > 1 and stated_gain(tmp_path / "mine") == pytest.approx(gain, rel=1 / 3)
    assert not read_description(tmp_path / "mine").network.mean.keep_periodic
    assert read_description(tmp_path / "mine").input_noise  # although it saw other noise too
    own, *others = training_sources(tmp_path / "mine")
    assert own.path == "0.tif"
    inherited = {file.sha256 for file in training_sources(model_folder("emdiffuse-n"))}
    assert {file.sha256 for file in others} > inherited


@pytest.mark.slow
@pytest.mark.parametrize("network", [{"mean": {"blocks": 3}}, {"blocks": 3, "mean": {"channels": 16}}])
def test_another_mean_network_is_compared_with_the_real_starting_model(specimen, tmp_path, caplog, network):
    clean = specimen[:24:8, :64, :64]
    pairs = list(zip(uint8(np.random.default_rng(0).normal(clean, 15)), clean, strict=True))
    training = {"init_from": "emdiffuse-n", "steps": 2, "batch": 2, "mean_share": 1}
    model = Model(
        task="emdiffuse-n", datasets=("a",), patches={"size": 32}, network=network, training=training
    )
    cut_patches([write_pairs(tmp_path / "a.ome.zarr", pairs)], model, tmp_path / "p.zarr")
    with caplog.at_level(logging.WARNING):
        train(tmp_path / "p.zarr", model, "m", tmp_path, "cpu")
    assert "network.mean" in caplog.text and stated_gain(tmp_path / "best") == 0
    assert (
        read_description(tmp_path / "best").network == read_description(model_folder("emdiffuse-n")).network
    )


@pytest.mark.slow
def test_sampler_that_was_never_trained_is_refused(store, tmp_path):
    train(store, model_settings(steps=1, mean_share=1), "m", tmp_path, "cpu")
    with pytest.raises(ConfigError, match="mean_share"):
        read_description(tmp_path / "best").resolve(Sampler(samples=4))


def test_noise_of_the_truth_does_not_favour_samples_with_too_much_spread(monkeypatch):
    def draw(trial, spread, sampler):
        return np.random.default_rng(sampler.seed + 1).normal(0, spread, trial.truth.shape)

    monkeypatch.setattr(HeldOutTrial, "restore", draw)
    tissue, noise = np.random.default_rng(9).normal(size=(2, 8, 128, 128))
    volume = SimpleNamespace(intensity=SimpleNamespace(span=1))
    trials = [HeldOutTrial(volume, tissue + 2 * noise, np.eye(8), noise=4)]
    assert sample_errors(1, trials).mean() < sample_errors(2.2, trials).mean()


def test_gain_and_its_error_are_those_of_a_paired_t_test():
    others = np.array([2.0, 4, 6, 8])
    errors = np.array([1.1, 1.8, 3.3, 3.8])
    interval = stats.ttest_rel(others / 5, errors / 2.5).confidence_interval(0.95)
    assert Improvement.of(errors, others) == pytest.approx((3.0103, 4.3429 * interval.high), rel=1e-4)
    assert Improvement.of(errors[:2], 10 * errors[:2]) == pytest.approx((10, 0))
    assert Improvement.of(np.array([10.0]), np.array([1.0])) == pytest.approx((-10, 10))
    assert Improvement.of(np.zeros(2), np.zeros(2)) == (0, 0)


@pytest.mark.parametrize(
    ("decibels", "error", "is_clear"), [(0.2, 0, True), (0.01, 0, False), (0.3, 0.3, False), (-1, 0, False)]
)
def test_gain_is_clear_beyond_its_error_and_a_minimum(decibels, error, is_clear):
    assert (
        Improvement(decibels, error).is_clear == Improvement(-decibels, error).reversed.is_clear == is_clear
    )


def ramp(path, depth, voxel_size=(10, 10, 10), axis=0, **facts):
    """Return a volume of 4 x 6 pixels across an `axis`, along which its values are 0, 10, 20, ..."""
    values = np.moveaxis(10 * np.indices((depth, 4, 6), np.float32)[0], 0, axis)
    return open_volume(write_volume(path, values, voxel_size, **facts))


def regions(*truths, slices=None):
    return [HeldOutRegion(truth, None, slices) for truth in truths]


def test_isotropic_regions_take_turns_in_factor_and_thickness(tmp_path):
    model = tiny_model("vemdiffuse-i", factor=[2, 3, 4], thickness=[0, 1])
    volume, shallow = ramp(tmp_path / "a", 12), ramp(tmp_path / "b", 6)
    thick, thin = region_trials(regions(volume, volume, shallow), model, tmp_path / "work")
    assert (thick.input.voxel_size, thin.input.voxel_size) == ((3, 1, 1), (2, 1, 1))
    assert thick.input.array[:, :, :][:, 0, 0].tolist() == pytest.approx([10, 40, 70, 100])
    assert thin.input.array[:, :, :][:, 0, 0].tolist() == [0, 20, 40, 60, 80, 100]
    for trial, scored in ((thick, range(1, 10)), (thin, range(1, 10, 2))):
        assert trial.truth[:, 0, 0].tolist() == [10 * z for z in scored]
        assert (trial.weights @ np.arange(trial.weights.shape[1])).tolist() == list(scored)


@pytest.mark.parametrize(
    ("configured", "thickness", "noise"),
    [(True, 0, 0), (True, 1, TYPICAL_DISTURBANCES.noise), ({"noise": 0.2}, 0, 0.2)],
)
def test_slices_of_a_trial_are_disturbed_like_those_of_the_training(tmp_path, configured, thickness, noise):
    values = 100 + np.indices((10, 16, 16), np.float32)[0]  # each slice is flat
    flat = open_volume(write_volume(tmp_path / "a", values, (10, 10, 10)))
    model = tiny_model("vemdiffuse-i", thickness=thickness, augmentation={"disturbances": configured})
    (trial,) = region_trials(regions(flat), model, tmp_path / "work")
    levels = trial.input.array[:, :, :].std(axis=(1, 2))
    assert levels.mean() == pytest.approx(noise * flat.intensity.span, rel=0.2, abs=0.01)


@pytest.mark.parametrize(("thickness", "centres"), [(0, [3, 9]), (1, [4, 10])])
def test_anisotropic_region_predicts_its_odd_slices_from_the_even_ones(tmp_path, thickness, centres):
    volume = ramp(tmp_path / "a", 5, (30, 10, 10), thickness=thickness)
    (trial,) = region_trials(regions(volume), tiny_model("vemdiffuse-a"), tmp_path / "work")
    assert trial.input.array[:, :, :][:, 0, 0].tolist() == [0, 20, 40]
    assert (trial.input.voxel_size, trial.input.facts.thickness) == ((6, 1, 1), thickness / 2)
    assert trial.truth[:, 0, 0].tolist() == [10, 30]
    assert trial.weights @ np.arange(trial.weights.shape[1]) == pytest.approx(centres)


def test_regions_that_cannot_be_tested_are_passed_over(tmp_path):
    two, three = (ramp(tmp_path / str(depth), depth, (30, 10, 10)) for depth in (2, 3))
    assert len(list(region_trials(regions(two, three), tiny_model("vemdiffuse-a"), tmp_path / "work"))) == 1
    lateral = tiny_model("vemdiffuse-a", patches={"restored_planes": True})
    pair = HeldOutRegion(three, three, None)
    (trial,) = region_trials(
        [*regions(ramp(tmp_path / "without slices", 12)), pair], lateral, tmp_path / "work"
    )
    assert trial.input.path == three.path and trial.input.voxel_size == (1, 1, 1)


def test_slices_of_lateral_planes_are_left_out_along_z_if_three_are_intact(tmp_path):
    three, two = (ramp(tmp_path / str(n), n, (10, 40, 10), axis=1, thickness=1) for n in (3, 2))
    values = three.array[:, :, :]
    values[0, 1, 0] = np.nan
    broken = open_volume(write_volume(tmp_path / "broken", values, (10, 40, 10)))
    planes = [HeldOutRegion(None, None, slices) for slices in (None, two, broken, three)]
    (trial,) = trials_along_z(planes, tmp_path / "work")
    np.testing.assert_array_equal(trial.truth, np.full((1, 4, 6), 10))
    assert (trial.input.voxel_size, trial.input.facts.thickness) == ((8, 1, 1), 0.5)


@pytest.mark.parametrize("removed", [0, 30])
def test_lateral_planes_are_scored_against_the_nearest_measured_slice(tmp_path, removed):
    clean = np.broadcast_to(np.float32([10, 40, 70])[:, None], (10, 3, 128))  # the means of 3 rows
    values = np.random.default_rng(0).normal(clean, 5).astype(np.float32)
    restored = values.repeat(3, 1) + np.tile(np.float32([-10, 0, 10]), 3)[:, None] + removed
    region = HeldOutRegion(
        truth=open_volume(write_volume(tmp_path / "truth", restored, (10, 10, 10))),
        input=None,
        slices=open_volume(write_volume(tmp_path / "slices", values, (10, 30, 10), thickness=1)),
    )
    model = tiny_model("vemdiffuse-a", patches={"restored_planes": True})
    (trial,) = region_trials([region], model, tmp_path / "work")

    generated = [1, 2, 4, 5, 7, 8]  # every third plane is given
    np.testing.assert_array_equal(trial.truth, values[generated].repeat(3, 1))
    np.testing.assert_allclose(trial.denoised, trial.truth + removed, atol=1e-3)
    assert trial.noise == pytest.approx(removed**2 or 5**2, rel=0.2)

    # Interpolation along y hardly changes the rows, whose means over a slice are those of `clean`.
    estimate = trial.restore(RestorationModel.load(model_folder("linear")), Sampler())
    np.testing.assert_allclose(estimate.mean((0, 2)), np.repeat([10, 40, 70], 3) + removed, atol=1)


def trial_of(truth, weights=None, values=None, span=1, **fields):
    volume = SimpleNamespace(intensity=SimpleNamespace(span=span), array=values)
    return HeldOutTrial(volume, truth, np.eye(len(truth)) if weights is None else weights, **fields)


def test_enlarged_image_covers_the_same_field():
    def wave(height, width):
        y, x = np.ogrid[0.5:height, 0.5:width]
        return (np.cos(np.pi * y / height) + np.cos(2 * np.pi * x / width))[None]

    truth = wave(24, 36)
    np.testing.assert_allclose(trial_of(truth).enlarged(wave(8, 12)), truth, atol=2e-3)


@pytest.mark.parametrize(
    ("fields", "variance"),
    [
        ({}, 4),
        ({"noise": 1}, 3),
        ({"noise": 100}, 4 * (1 - comparison.MAX_NOISE_FRACTION)),
        ({"weights": np.full((1, 4), 0.25)}, 7),
        ({"row_weights": np.array([[0.5, 0.5, 0], [0, 0.5, 0.5]])}, 6),
    ],
)
def test_errors_are_rescaled_to_single_voxels_without_noise(fields, variance):
    trial = trial_of(np.array([[[1, 5, np.nan]]]), **fields)
    np.testing.assert_allclose(
        trial.voxel_errors(np.full((1, 1, 3), 3)), np.sqrt(variance) * np.array([[[1, -1, np.nan]]])
    )


def test_scores_are_squared_errors_in_blocks_and_tell_the_noise_apart(monkeypatch):
    monkeypatch.setattr("emdiffuse.evaluation.metrics.left_out.ERROR_BLOCK_SIDE", 1)
    monkeypatch.setattr(HeldOutTrial, "restore", lambda trial, model, sampler: np.full((1, 1, 3), 10))
    truth = np.array([[[6, np.nan, 16]]])
    trials = [trial_of(truth, span=2), trial_of(truth, span=2, denoised=np.array([[[8, np.nan, 14]]]))]
    scores = comparison.restoration_scores(None, trials)
    assert (scores.errors.tolist(), scores.noise.tolist()) == ([4, 9, 4, 9], [0, 0, 3, 5])


def test_samples_are_scored_by_their_squared_crps(monkeypatch):
    monkeypatch.setattr(
        HeldOutTrial,
        "restore",
        lambda trial, model, sampler: trial.truth + 6 * sampler.texture + sampler.seed,
    )
    trials = [trial_of(np.zeros((1, 2, 2)), span=span) for span in (2, 1)]
    assert comparison.sample_errors(None, trials).tolist() == [9]


def test_interpolation_is_scored_at_its_best_smoothing(specimen):
    truth = ndimage.gaussian_filter(specimen[:40:20, :32, :32].astype(float), (0, 2, 2))
    scan = np.random.default_rng(0).normal(truth, 10)
    tried = [np.mean((ndimage.gaussian_filter(scan, (0, s, s)) - truth) ** 2) for s in np.arange(0, 3, 0.1)]
    scores = comparison.interpolation_scores([trial_of(truth, values=scan)])
    assert scores.errors == pytest.approx([min(tried)], rel=0.02)


def test_trial_is_restored_as_a_user_would(tiny_pairs, tmp_path):
    folder = save_tiny_model(tmp_path / "m")
    (trial,) = region_trials(read_regions(tiny_pairs), tiny_model(), tmp_path / "work")
    ours = trial.restore(RestorationModel.load(folder), Sampler())
    np.testing.assert_allclose(ours[0], emdiffuse.restore(trial.input.path, folder), atol=1)


def test_samples_get_the_noise_of_the_truth(monkeypatch):
    monkeypatch.setattr(HeldOutTrial, "restore", lambda trial, model, sampler: trial.truth)
    errors = comparison.sample_errors(None, [trial_of(np.zeros((1, 64, 64)), noise=9)])
    crps_of_normal = (np.sqrt(2) - 1) / np.sqrt(np.pi)  # at its mean, per standard deviation
    assert np.sqrt(errors).mean() == pytest.approx(3 * crps_of_normal, rel=0.1)
