"""The mean network: equivariant to brightness and contrast, and separate from the sampling network."""

import json
import subprocess
import sys

import numpy as np
import pytest
import torch
from helpers import write_pairs
from scipy.ndimage import correlate

from emdiffuse.config import Augmentation, Model, Sampler, Training
from emdiffuse.config.augmentation import ScanNoise
from emdiffuse.config.shipped import SHIPPED_TASKS
from emdiffuse.core.batch import Batch
from emdiffuse.core.networks import mean
from emdiffuse.core.networks.mean import MeanNetwork
from emdiffuse.core.process import Draws
from emdiffuse.models.description import ModelDescription
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.networks.build import build_network
from emdiffuse.models.networks.weights import save_model
from emdiffuse.models.specs import NativeSpec
from emdiffuse.patches.cut import PatchStore, cut_patches
from emdiffuse.training.augmentation import add_scan_noise
from emdiffuse.training.feed import read_batch
from emdiffuse.training.optimizers import new_optimizer, orthogonalise
from emdiffuse.training.state import network_spec
from emdiffuse.training.train import train

SMALL = {"channels": 8, "multipliers": (1, 2), "blocks": 1}


def images(count=2, side=32):
    return torch.randn((count, 1, side, side), generator=torch.Generator().manual_seed(0))


@pytest.fixture
def network():
    torch.manual_seed(0)
    network = build_network(NativeSpec(conditions=1, residual_scale=0.2, mean=SMALL, **SMALL))
    torch.nn.init.normal_(network.mean.exit.weight, std=0.1)
    torch.nn.init.normal_(network.head.exit.weight, std=0.1)
    return network.eval()


@torch.no_grad()
def test_mean_network_is_equivariant_to_brightness_and_contrast(network):
    image, mean = images(), network.mean
    assert (mean(image) - image).std() > 0.01
    torch.testing.assert_close(mean(3 * image + 7), 3 * mean(image) + 7, rtol=0, atol=1e-5)
    torch.testing.assert_close(mean(torch.full_like(image, 5)), torch.full_like(image, 5))


@torch.no_grad()
def test_tile_with_halo_equals_the_whole_image(network):
    image = images(1, 128)
    whole, part = network.mean(image), network.mean(image[..., 32:, 32:])
    torch.testing.assert_close(part[..., 32:, 32:], whole[..., 64:, 64:], rtol=0, atol=1e-5)


def test_mean_and_samples_come_from_separate_networks(network, tmp_path):
    spec = NativeSpec(conditions=1, residual_scale=0.2, mean=SMALL, **SMALL)
    save_model(tmp_path, network, ModelDescription(task="emdiffuse-n", network=spec))
    model, batch = RestorationModel.load(tmp_path), Batch.of_images(images())
    white = lambda sample, step: images()  # noqa: E731
    restored, _ = model.restore(batch, Sampler(), white)
    torch.testing.assert_close(restored, network.mean(images()).detach())

    gamma = torch.tensor([0.0, 0.4])  # a training batch: each example reaches its network
    flow = network.train()(images(), gamma, *batch)
    flow.square().mean().backward()
    assert all(part.weight.grad.abs().sum() > 0 for part in (network.mean.exit, network.head.exit))
    network.eval()
    for row in range(2):
        alone = network(images()[[row]], gamma[[row]], *(part[[row]] for part in batch))
        torch.testing.assert_close(flow[[row]], alone, rtol=0, atol=1e-5)


def test_fine_tuned_model_keeps_its_network_for_the_mean():
    begun = NativeSpec(conditions=1, mean={**SMALL, "keep_periodic": True, "drop_faint": True})
    explicit = Model(task="emdiffuse-n", datasets=("a",), network={"mean": SMALL})
    in_training = begun.mean.model_copy(update={"keep_periodic": False})
    assert network_spec(explicit, 1.0, begun).mean == in_training
    model = Model(task="emdiffuse-n", datasets=("a",))
    assert network_spec(model, 1.0, begun).mean == in_training
    assert network_spec(model, 1.0).mean is None


@pytest.mark.parametrize(
    ("size", "said"), [(50, "pixels are 50 nm"), (2, "bin the images"), (8, ""), (15, "")]
)
def test_model_warns_of_unfamiliar_pixel_sizes(size, said):
    description = ModelDescription(task="emdiffuse-n", network=NativeSpec(conditions=1), pixels=(5, 10))
    sentence = description.pixel_size_warning(size)
    assert said in sentence if said else sentence is None


def test_muon_orthogonalises_convolution_updates_and_resumes():
    gradient = torch.randn((8, 16, 3, 3), generator=torch.Generator().manual_seed(0))
    lengths = torch.linalg.svdvals(orthogonalise(gradient[None])[0].flatten(1))
    assert 0.6 < lengths.min() < lengths.max() < 1.3

    def trained(steps, state=None, weights=None):
        torch.manual_seed(0)
        layers = torch.nn.Sequential(torch.nn.Conv2d(1, 8, 3), torch.nn.Conv2d(8, 8, 3))
        optimizer = new_optimizer(layers, Training(optimizer="muon", learning_rate=0.01))
        if state:
            layers.load_state_dict(weights)
            optimizer.load_state_dict(state)
        for _ in range(steps):
            optimizer.zero_grad()
            loss = (layers(images()) - 1).square().mean()
            loss.backward()
            optimizer.step()
        return loss.item(), optimizer.state_dict(), layers.state_dict()

    first, _, _ = trained(1)
    whole, _, _ = trained(20)
    assert whole < first / 2
    assert trained(10, *trained(10)[1:])[0] == pytest.approx(whole, rel=1e-5)


def test_scan_noise_levels_are_log_uniform():
    settings, flat = ScanNoise(level=(0.01, 0.4), correlated=0.5), torch.zeros((400, 1, 32, 32))
    noise = add_scan_noise(flat, settings, Draws(1, 400)).numpy()[:, 0] / 2
    levels = np.sort(noise.std((1, 2)))
    expected = 0.01 * 40 ** np.linspace(0, 1, 400)
    assert np.abs(np.log(levels / expected)).max() < 0.35
    beside = (noise[:, :, 1:] * noise[:, :, :-1]).mean((1, 2)) / noise.var((1, 2))
    assert 0.25 < (beside > 0.15).mean() < 0.6


@pytest.mark.slow
def test_validation_uses_the_added_noise(specimen, tmp_path):
    write_pairs(tmp_path / "pairs.zarr", [(specimen[z, :96, :48],) * 2 for z in (0, 40)])
    settings = {"steps": 1, "batch": 2, "warmup": 0, "validate_every": 1}
    model = Model.model_validate(
        {
            "task": "emdiffuse-n",
            "datasets": ["a"],
            "patches": {"size": 32, "validation": 0.4},
            "augmentation": {"scan_noise": {"level": (0.1, 0.1001)}},
            "network": SMALL,
            "training": settings,
        }
    )
    cut_patches([tmp_path / "pairs.zarr"], model, tmp_path / "p.zarr")
    train(tmp_path / "p.zarr", model, "m", tmp_path, "cpu")
    trained = json.loads((tmp_path / "best/metrics.json").read_text())
    assert trained["history"][-1]["plain_psnr"] == pytest.approx(20, abs=1)  # a tenth of the range


@pytest.mark.slow
def test_noise_is_added_to_clean_images_and_not_to_scans(specimen, tmp_path):
    scan, clean = specimen[0, :96, :96], specimen[1, :96, :96]
    write_pairs(tmp_path / "pairs.zarr", [(scan, clean), (clean, clean)])
    given = {"task": "emdiffuse-n", "datasets": ["a"], "patches": {"size": 32, "validation": 0.4}}
    model = Model.model_validate({**given, "augmentation": {"scan_noise": {}}})
    cut_patches([tmp_path / "pairs.zarr"], model, tmp_path / "p.zarr")
    patches = PatchStore(tmp_path / "p.zarr")
    changed = {True: set(), False: set()}
    for row in range(len(patches.origins)):
        (stored, target), noise = patches.read(np.array([row])), model.augmentation.scan_noise
        shown = read_batch(patches, row, Augmentation(scan_noise=noise))[0].condition.numpy()
        changed[bool((stored == target).all())].add(bool((shown != stored).any()))
    assert changed == {True: {True}, False: {False}}


LOAD = """
import sys
from emdiffuse.config.shipped import model_folder
from emdiffuse.models.inference import RestorationModel
for name in sys.argv[1:]:
    RestorationModel.load(model_folder(name))
sys.exit("torch._dynamo" in sys.modules)
"""


@pytest.mark.slow
def test_models_load_without_the_compiler_of_pytorch():
    assert subprocess.run([sys.executable, "-c", LOAD, *SHIPPED_TASKS]).returncode == 0


@pytest.mark.parametrize(("multipliers", "shape"), [((1, 2), (16, 24)), ((1,), (10, 14))])
def test_inference_gives_the_mean_that_was_trained(multipliers, shape):
    torch.manual_seed(0)
    network = MeanNetwork(8, multipliers, blocks=1)
    torch.nn.init.normal_(network.exit.weight, std=0.1)
    images = torch.randn(2, 1, *shape)
    trained = network(images)
    with torch.inference_mode():
        torch.testing.assert_close(network(images), trained)


def test_octave_bands_are_differences_of_ever_wider_binomial_filters():
    image = torch.randn(1, 1, 9, 11)
    smooth = [image[0, 0].numpy()]
    for taps in ([1, 2, 1], [1, 0, 2, 0, 1], [1, 0, 0, 0, 2, 0, 0, 0, 1]):
        smooth.append(correlate(smooth[-1], np.outer(taps, taps) / 16, mode="nearest"))
    bands = torch.cat(mean.octave_bands(image, 3))[:, 0]
    np.testing.assert_allclose(bands, -np.diff(smooth, axis=0), atol=1e-5)
