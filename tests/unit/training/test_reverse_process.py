"""The reverse process of images: its states, its training, and the restorations that run it."""

import numpy as np
import pytest
import simulated
import torch
from helpers import ROOT, write_pairs

import emdiffuse
from benchmarks.quality.diffusion import scores_of, with_noise
from benchmarks.quality.faithfulness import read
from emdiffuse.config import Config, Model, Sampler
from emdiffuse.config.settings import parse
from emdiffuse.config.shipped import model_folder, model_ref
from emdiffuse.core.batch import Batch
from emdiffuse.core.networks.reverse import ReverseNetwork
from emdiffuse.core.process import Draws, after_each_evaluation
from emdiffuse.core.reverse import ReverseProcess
from emdiffuse.models.description import read_description
from emdiffuse.models.inference import RestorationModel, load_cached_model
from emdiffuse.models.sharing import load_posterior_mean
from emdiffuse.patches.cut import PatchStore, cut_patches
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.training.crops import CropSampler
from emdiffuse.training.recipes import fine_tuning_recipe
from emdiffuse.training.state import network_spec, new_state
from emdiffuse.training.train import train
from pretraining.examples.mixture import draw_examples

SMALL = {"channels": 8, "multipliers": [1, 1], "blocks": 1}
MODEL = "emdiffuse-n"
OPTIONS = [{"sharpen": 0.3}, {"texture": 1}]


def noise(*shape, seed=0):
    return torch.randn(shape, generator=torch.Generator().manual_seed(seed))


def rms(values):
    return float(np.sqrt(np.mean(np.square(np.asarray(values, float)))))


def restored(scan, model=MODEL, **options):
    return np.asarray(emdiffuse.restore(scan, model, **options), float)


def denoiser(**keys):
    return parse(Model, {"task": "emdiffuse-n", "datasets": ["a"], "patches": {"size": 32}, **keys})


def patches_for(model, specimen, folder, scale=1):
    clean = specimen[:32:8, :64, :64]
    scans = simulated.with_noise(clean, 25)[:, ::scale, ::scale]
    store = write_pairs(folder / "a", list(zip(scans, clean, strict=True)), scale)
    cut_patches([store] * len(model.datasets), model, folder / "patches.zarr")
    return PatchStore(folder / "patches.zarr")


@pytest.fixture
def network():
    torch.manual_seed(0)
    network = ReverseNetwork(SMALL, 0.2, 4).requires_grad_(False)
    for layer in (network.mean.exit, *network.timing):
        layer.weight.normal_(std=0.1)
    for adapter in network.adapters:
        adapter.filters.normal_(std=0.02)
    return network


def test_states_have_the_noise_that_the_network_is_told():
    clean = noise(64, 1, 32, 32)
    scan = clean + 0.5 * noise(64, 1, 32, 32, seed=1)
    process = ReverseProcess(0.2, mean_share=0.25)
    (state, _, told, is_scan), wanted = process.example(Batch.of_images(scan), clean, Draws(0, 64))
    assert torch.equal(state[:16], scan[:16]) and is_scan.sum() == 16
    torch.testing.assert_close(state - 0.2 * wanted, clean)
    ratios = (state - clean).std((1, 2, 3)) / told[:, 0, 0, 0]
    assert ratios[16:].mean() == pytest.approx(1, abs=0.1)


def test_first_step_is_the_mean_and_later_ones_follow_the_contrast(network):
    image, one, level = noise(1, 1, 32, 32), torch.ones(1), torch.full((1, 1, 32, 32), 0.3)
    torch.testing.assert_close(network(image, one, level, one.bool()), network(image))
    later = network(image, one / 2, level)
    assert not torch.allclose(later, network(image), atol=0.01)
    torch.testing.assert_close(network(3 * image + 1, one / 2, 3 * level), 3 * later, atol=1e-3, rtol=0)


def test_later_steps_train_no_weight_of_the_mean(network):
    network.requires_grad_()
    images, time, level = noise(2, 1, 32, 32), torch.full((2,), 0.5), torch.full((2, 1, 32, 32), 0.3)
    for row, expected in enumerate([{"mean"}, {"timing", "adapters"}]):
        network.zero_grad()
        network(images, time, level, torch.tensor([True, False]))[row].square().sum().backward()
        gradients = {name: each.grad for name, each in network.named_parameters() if each.grad is not None}
        assert {name.split(".")[0] for name, gradient in gradients.items() if gradient.any()} == expected


@pytest.mark.parametrize("options", [{}, *OPTIONS, {"sharpen": 1, "samples": 2, "steps": 2, "name": "heun"}])
def test_progress_counts_the_evaluations_and_blank_images_stay_blank(options):
    model = load_cached_model(model_folder(MODEL), "cpu")
    sampler = model.description.resolve(Sampler(**options))
    calls = []
    with after_each_evaluation(lambda: calls.append(1)):
        image, _ = model.restore(
            Batch.of_images(torch.zeros(1, 1, 32, 32)), sampler, lambda *_: noise(32, 32)
        )
    assert len(calls) == model.description.calls(sampler)
    assert image.abs().max() < 0.02


@pytest.mark.slow
def test_sharpening_draws_no_noise_and_grows_with_its_value(specimen, caplog):
    scan = simulated.with_noise(specimen[:1, :64, :64], 40)[0]
    mean = restored(scan)
    results = [restored(scan, sharpen=value) for value in (0.01, 0.3, 1)]
    slight, usual, full = (rms(result - mean) for result in results)
    assert 3 * slight < usual < full
    np.testing.assert_array_equal(restored(scan, sharpen=0.3, seed=1), results[1])
    assert "without noise" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("options", OPTIONS, ids=str)
@pytest.mark.parametrize("slices", [1, 3])
def test_tiles_leave_no_seam_and_a_region_equals_the_whole(specimen, options, slices):
    scan = simulated.with_noise(specimen[:slices, :48, :192], 40)
    options = options | {"neighbours": slices > 1}
    whole, tiled = (restored(scan, tile=tile, **options) for tile in (256, 144))
    by_column = np.sqrt(np.square(whole - tiled).reshape(-1, scan.shape[2]).mean(0))
    # even the mean of a stack depends a little on the tile, in which its slices are compared
    assert 0 < by_column.max() < (1 if slices == 1 else 2)
    region = np.s_[..., 10:30, 90:130]
    np.testing.assert_array_equal(emdiffuse.restore(scan, MODEL, tile=144, **options)[region], tiled[region])


@pytest.mark.slow
def test_recipe_trains_one_network_whose_samples_match_its_error(specimen, tmp_path):
    keys = fine_tuning_recipe("emdiffuse-n", "emdiffuse-n", "cpu")
    keys["network"] |= {"multipliers": [1, 1, 1], "blocks": 1, "mean": SMALL}
    keys["augmentation"].pop("scan_noise")
    keys["training"] |= {"init_from": None, "learning_rate": 4e-3, "weight_decay": 0.5}
    keys["training"] |= {"steps": 200, "validate_every": 200, "uncertainty_share": 0.2}
    model = denoiser(**keys | {"patches": {"size": 32}})
    train(patches_for(model, specimen, tmp_path).path, model, "mine", tmp_path, "cpu")
    best = tmp_path / "best"
    network = RestorationModel.load(best).network
    assert network.uncertainty.sampler is None and all(layer.weight.any() for layer in network.timing)
    assert isinstance(load_posterior_mean(best).network, ReverseNetwork)

    truth = specimen[26, :64, :64]
    scan = simulated.with_noise(truth[None], 25)[0]
    error = rms(restored(scan, best) - truth)
    assert 1.15 < rms(restored(scan, best, texture=1) - truth) / error < 1.7
    assert 0.65 < rms(emdiffuse.restore(scan, best, samples=4).uncertainty) / error < 1.4


@pytest.mark.slow
def test_fine_tuning_keeps_the_weights_and_the_process_of_its_start(specimen, tmp_path):
    model = denoiser(training={"init_from": MODEL})
    state = new_state(model, patches_for(model, specimen, tmp_path), torch.device("cpu"))
    assert isinstance(state.process, ReverseProcess)
    before = state.start.network.state_dict()
    for name, weights in state.network.state_dict().items():
        if name in before or not name.endswith("mixture"):
            assert torch.equal(weights, before.get(name, 0 * weights))


@pytest.mark.slow
def test_denoiser_restores_structure_in_heavy_noise(real_data):
    truth = read(real_data / "brain22_level07_gt.tif")[528:, :240]
    scores = scores_of(with_noise(truth, 1.4), truth, MODEL)
    psnr, fsim, power = (
        dict(zip(scores, column, strict=True)) for column in np.transpose([*scores.values()])
    )
    assert psnr["mean"] > psnr["Gaussian"]
    assert psnr["sharpened"] > psnr["mean"] - 0.9 and 0.55 < power["sharpened"] < 1.3
    assert fsim["sharpened"] > fsim["control of sharpened"] + 0.008


@pytest.mark.slow
@pytest.mark.parametrize(("name", "scale"), [("emdiffuse-n", 1), ("emdiffuse-r", 2)])
def test_teacher_of_a_stage_changes_only_targets_of_the_first_step(name, scale, specimen, tmp_path):
    model, *_ = parse(Config, (ROOT / f"config/pretrained/{name}.yaml").read_text()).models.values()
    model = model.but(patches=denoiser().patches, training=model.training.but(batch=16, mean_share=0.6))
    model = model.but(examples=model.examples.but(teacher=f"{name}@{model_ref(name).version}"))
    crops = CropSampler(patches_for(model, specimen, tmp_path, scale), model, 0)
    slots = np.arange(model.training.batch)
    _, taught = draw_examples(crops, model, 0, slots)
    _, true = draw_examples(crops, model.but(examples=model.examples.but(teacher=None)), 0, slots)
    changed = (taught != true).flatten(1).any(1)
    first = Draws(0, len(slots)).first(model.training.mean_share)
    assert 0 < changed[first].sum() < first.sum() and not changed[~first].any()
    torch.testing.assert_close(draw_examples(crops, model, 0, slots[1::2])[1], taught[1::2])


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"task": "vemdiffuse-i", "factor": 4}, "for images"),
        ({}, "uncertainty_share"),
        ({"training": {"init_from": "vemdiffuse", "uncertainty_share": 0.1}}, "no mean network"),
        ({"examples": {"heavy": {"a": 1}, "teacher": "emdiffuse-r@7"}}, "another task"),
    ],
)
def test_impossible_settings_are_refused(keys, message):
    with pytest.raises(ConfigError, match=message):
        model = denoiser(network={"reverse_process": True}, **keys)
        start = model.training.init_from
        network_spec(model, 0.2, start and read_description(model_folder(start)).network)


def test_interference_that_the_mean_removed_does_not_return():
    wave = torch.sin(torch.arange(128) * 1.2).expand(1, 1, 128, 128)
    scan = wave + 0.3 * noise(1, 1, 128, 128)
    untrained = ReverseNetwork(SMALL, 0.2, 4).requires_grad_(False)
    sampler = Sampler(sharpen=0.3, steps=2)
    sharpened = ReverseProcess(0.2).run_later_steps(untrained, scan, 0 * scan, 0 * scan + 0.1, sampler, None)
    assert (sharpened * wave).mean() / wave.square().mean() < 0.15  # 0.85 if it counted as noise
