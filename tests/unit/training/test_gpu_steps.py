"""What a training step asks of a simulated GPU."""

import signal

import numpy as np
import pytest
import torch
from helpers import raw_file, write_pairs, write_volume

from benchmarks.support.simulated_gpus import simulated
from benchmarks.support.simulated_gpus.cards import A100, GTX, T4
from emdiffuse.config import Model
from emdiffuse.core.batch import Batch
from emdiffuse.core.flow import NativeProcess
from emdiffuse.core.networks.native import NativeNetwork
from emdiffuse.core.process import Draws
from emdiffuse.patches.cut import cut_patches
from emdiffuse.runtime.interruption import Interrupted
from emdiffuse.training.train import train

SMALL = {"channels": 8, "multipliers": [1], "blocks": 1}
TONE = {"gain": 0.3, "inversion": 0.2, "blur": 0.5, "noise": 0.1, "contrast": 0.1}
MODELS = {
    "denoiser": {
        "task": "emdiffuse-n",
        "network": {**SMALL, "mean": SMALL},
        "augmentation": {**TONE, "scan_noise": {}},
    },
    "gaps": {
        "task": "vemdiffuse-i",
        "factor": [2, 4],
        "augmentation": {**TONE, "brightness_jump": 0.03, "disturbances": True},
    },
    "lateral planes": {
        "task": "vemdiffuse-a",
        "factor": 2,
        "patches": {"size": 16, "limit": 16, "restored_planes": True},
    },
    "published": {
        "task": "vemdiffuse-i",
        "factor": 3,
        "network": {**SMALL, "architecture": "unet", "channels": 16},
    },
}


class Counter:
    """A `StopRequest` that notes the waits so far at each check, and ends the run after three steps."""

    def __init__(self, usage):
        self.usage, self.waits = usage, []

    @property
    def number(self):
        self.waits.append(self.usage.waits)
        return signal.SIGTERM if len(self.waits) == 3 else 0


def write_data(path, kind, specimen):
    values = specimen[:24, :32, :32]
    if kind == "denoiser":
        noisy = np.random.default_rng(0).normal(values, 15).clip(0, 255).astype(np.uint8)
        return write_pairs(path, list(zip(noisy[::6], values[::6], strict=True)))
    if kind == "lateral planes":
        return write_volume(path, specimen[:24:2, :48, :32], (20, 10, 10))
    return write_volume(path, values, (10, 10, 10), sources=[raw_file("x")])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "card", "training", "waits"),
    [
        ("denoiser", A100, {"optimizer": "muon"}, 1),
        ("denoiser", A100, {"accumulate": 2}, 1),
        ("denoiser", T4, {"mean_share": 1}, 2),  # the gradient scaler of float16 looks for overflows
        ("gaps", A100, {}, 1),
        ("gaps", T4, {"optimizer": "muon", "accumulate": 2}, 2),
        ("lateral planes", T4, {"optimizer": "muon"}, 2),
        ("published", A100, {}, 1),
    ],
)
def test_step_waits_only_for_its_loss(specimen, tmp_path, kind, card, training, waits):
    common = {"datasets": ["a"], "patches": {"size": 16, "validation": 0.3, "limit": 16}, "network": SMALL}
    model = Model.model_validate({**common, **MODELS[kind], "training": {"batch": 4, **training}})
    cut_patches([write_data(tmp_path / "a.ome.zarr", kind, specimen)], model, tmp_path / "p.zarr")
    with simulated(card) as usage, pytest.raises(Interrupted):
        train(tmp_path / "p.zarr", model, "m", tmp_path / "m", "cuda", counter := Counter(usage))
    assert usage.operations["convolution_backward"]
    assert np.diff(counter.waits).tolist() == [waits, waits]


def test_absent_slices_change_no_gradient_on_a_gpu():
    """Unlike a CPU, a GPU computes them, since it would have to wait to learn which they are."""
    torch.manual_seed(0)
    network, process = NativeNetwork(**SMALL), NativeProcess(0.3)
    torch.nn.init.normal_(network.head.exit.weight, std=0.1)
    positions = torch.tensor([[0.5, torch.nan], [1 / 3, 2 / 3]])
    batch = Batch(torch.rand(2, 4, 8, 8), positions, torch.tensor([2.0, 3.0]), torch.zeros(2))
    target = torch.rand(2, 2, 8, 8) + 0 * positions[:, :, None, None]

    def gradient(device):
        network.to(device).zero_grad()
        arguments, wanted = process.example(batch.to(device), target.to(device), Draws(0, 2))
        process.loss(network(*arguments), wanted).backward()
        return torch.cat([weight.grad.cpu().flatten() for weight in network.parameters()])

    expected = gradient(torch.device("cpu"))
    with simulated(GTX):
        torch.testing.assert_close(gradient(torch.device("cuda")), expected)
