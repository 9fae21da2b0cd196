"""The uncertainty map in one pass, and samples around the mean."""

import shlex

import numpy as np
import pytest
import tifffile
import torch
from helpers import write_volume
from own_models import own
from restoring import image_model, run, volumes

import emdiffuse
from emdiffuse.cli import app
from emdiffuse.core.networks.uncertainty import UncertaintyNetwork
from emdiffuse.models.description import read_description
from emdiffuse.models.networks.build import load_network
from emdiffuse.models.networks.weights import save_model
from emdiffuse.runtime.errors import ConfigError

ONE_PASS = {"name": None, "steps": None, "samples": 1, "texture": None, "uncertainty": True}


def with_head(model, folder):
    """Write a copy of a model with a random variance head, and return its folder."""
    torch.manual_seed(0)
    network, description = load_network(model), read_description(model)
    network.uncertainty = UncertaintyNetwork(not description.fills_gaps)
    torch.nn.init.normal_(network.uncertainty.variance.exit.weight, std=0.02)
    spec = description.network.model_copy(update={"uncertainty": True})
    save_model(folder, network, description.model_copy(update={"network": spec}))
    return folder


@pytest.fixture(scope="module")
def filler(small_model, tmp_path_factory):
    return with_head(small_model, tmp_path_factory.mktemp("filler"))


@pytest.fixture(scope="module")
def denoiser(image_models, tmp_path_factory):
    return with_head(image_models / "emdiffuse-n", tmp_path_factory.mktemp("denoiser"))


@pytest.fixture(scope="module")
def stack(specimen):
    return np.random.default_rng(0).normal(specimen[:4, :48, :56], 10).astype(np.float32)


@pytest.mark.slow
def test_map_leaves_the_voxels_alone_and_ignores_how_the_work_is_split(
    specimen, small_model, filler, tmp_path
):
    dataset = write_volume(tmp_path / "a.ome.zarr", specimen[:13:6, :80, :48], (60, 10, 10))
    plan = run(dataset, filler, tmp_path / "one", **ONE_PASS)
    restored, spread = volumes(plan)
    assert plan.restored_by.settings["sampler"]["uncertainty"], "a result without a map would be reused"
    shared = volumes(run(dataset, filler, tmp_path / "three", (1, 1, 1), workers=3, **ONE_PASS))
    (plain,) = volumes(run(dataset, small_model, tmp_path / "plain", **ONE_PASS | {"uncertainty": False}))
    np.testing.assert_array_equal(restored, plain)
    np.testing.assert_allclose(shared[1], spread, rtol=1e-6)
    assert not spread[::6].any() and np.delete(spread, np.s_[::6], 0).min() > 0


@pytest.mark.exhaustive
def test_map_hardly_depends_on_the_tiles(denoiser, specimen):
    image = np.random.default_rng(0).normal(specimen[0], 10).astype(np.float32)
    tiled, whole = (
        emdiffuse.restore(image, denoiser, uncertainty=True, tile=n).uncertainty for n in (128, 256)
    )
    np.testing.assert_allclose(tiled, whole, rtol=0.02)


@pytest.mark.parametrize("neighbours", [False, pytest.param(True, marks=pytest.mark.exhaustive)])
def test_samples_lie_around_the_mean_as_far_as_the_map_says(denoiser, stack, neighbours):
    settings = {"neighbours": neighbours, "empty": "restore", "uncertainty": True}
    mean, sample = (emdiffuse.restore(stack, denoiser, texture=t, name="unipc", **settings) for t in (0, 1))
    np.testing.assert_array_equal(sample.uncertainty, mean.uncertainty)
    residual = (np.asarray(sample) - np.asarray(mean)) / np.asarray(mean.uncertainty)
    assert abs(residual.mean()) < 0.05 and residual.std() == pytest.approx(1, abs=0.1)


@pytest.mark.parametrize("neighbours", [False, True])
def test_noise_that_is_put_back_counts_as_error(denoiser, stack, neighbours):
    settings = {"neighbours": neighbours, "empty": "restore", "uncertainty": True}
    full, half = (emdiffuse.restore(stack, denoiser, strength=s, **settings) for s in (1, 0.5))
    expected = np.hypot(full.uncertainty, np.asarray(half) - np.asarray(full))
    np.testing.assert_allclose(half.uncertainty, expected, rtol=1e-3)


@pytest.mark.slow
def test_map_of_a_chain_includes_the_denoising(filler, denoiser, image_models, stack):
    settings = {"factor": 6, "denoise_first": True, "neighbours": False, "empty": "restore"}
    chain = emdiffuse.restore(stack, filler, denoiser=denoiser, uncertainty=True, **settings)
    spread, plain = (
        np.asarray(chain.uncertainty),
        emdiffuse.restore(stack, filler, denoiser=denoiser, **settings),
    )
    np.testing.assert_array_equal(chain, plain)
    alone = emdiffuse.restore(stack, denoiser, uncertainty=True, empty="restore").uncertainty
    assert spread[::6].mean() == pytest.approx(np.mean(np.asarray(alone)), rel=0.2)
    assert (spread[3] > 0.99 * (spread[0] + spread[6]) / 2).all()
    with pytest.raises(ConfigError, match="uncertainty"):
        emdiffuse.restore(stack, filler, denoiser=image_models / "emdiffuse-n", uncertainty=True, **settings)


@pytest.mark.slow
def test_head_stands_in_for_samples_of_a_volume_with_too_few_steps(stack, tmp_path):
    def uncertainty(model="vemdiffuse", **settings):
        return np.asarray(emdiffuse.restore(stack[:3, :48, :48], model, factor=3, **settings).uncertainty)

    of_head = uncertainty(uncertainty=True, empty="restore")
    np.testing.assert_array_equal(uncertainty(samples=2, steps=2, empty="restore"), of_head)
    assert not np.array_equal(uncertainty(samples=2, steps=4, empty="restore"), of_head)
    assert uncertainty(own("plain-filler"), samples=2, steps=2).mean() > 0.9 * of_head.mean()
    assert uncertainty(samples=2, steps=2, denoiser=image_model(tmp_path)).any()  # which has no head


def test_file_alone_asks_for_the_map(denoiser, stack, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    tifffile.imwrite("a.tif", stack[0])
    restored = emdiffuse.restore("a.tif", denoiser, uncertainty=True)
    app(shlex.split(restored.command)[1:], standalone_mode=False)
    np.testing.assert_array_equal(tifffile.imread("a.uncertainty.tif"), restored.uncertainty)


def test_model_without_a_head_needs_samples(image_models, stack):
    with pytest.raises(ConfigError, match="samples"):
        emdiffuse.restore(stack[0], image_models / "emdiffuse-n", uncertainty=True)
    maps = (
        emdiffuse.restore(stack[0], image_models / "emdiffuse-n", samples=2, steps=2, uncertainty=asked)
        for asked in (True, False)
    )
    np.testing.assert_array_equal(*(each.uncertainty for each in maps))
