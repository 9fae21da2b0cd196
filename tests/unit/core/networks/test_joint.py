"""The joint 3-D U-Net: trained like the native network, it restores all slices of a gap together."""

import json

import numpy as np
import pytest
import torch
from helpers import write_volume
from random_weights import randomised
from restoring import content, run

import emdiffuse
from emdiffuse.config import Model, Sampler
from emdiffuse.config.settings import parse
from emdiffuse.core.batch import Batch
from emdiffuse.core.process import Draws
from emdiffuse.core.published import JointProcess
from emdiffuse.evaluation.evaluate import evaluate
from emdiffuse.models.description import read_description
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.networks.build import build_network
from emdiffuse.models.specs import Unet3dSpec
from emdiffuse.patches.cut import cut_patches
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.stores.volume import open_volume
from emdiffuse.training import state
from emdiffuse.training.train import train

NETWORK = {"architecture": "unet3d", "channels": 16, "multipliers": [1, 2], "blocks": 1}
FACTOR = 3


def settings(**changes):
    values = {
        "task": "vemdiffuse-i",
        "datasets": ["a"],
        "factor": FACTOR,
        "patches": {"size": 16, "overlap": 0, "validation": 0.4},
        "network": NETWORK,
        "training": {"steps": 2, "batch": 2, "warmup": 1, "validate_every": 2},
    }
    return parse(Model, {**values, **changes})


@pytest.fixture(scope="module")
def trained(specimen, tmp_path_factory):
    """Models of both volume tasks, each trained for two steps."""
    folder = tmp_path_factory.mktemp("unet3d")
    volumes = {
        "vemdiffuse-i": write_volume(folder / "a", specimen[:40, 100:116, :16], (10, 10, 10)),
        "vemdiffuse-a": write_volume(folder / "thin" / "a", specimen[::FACTOR, 100:132, :32], (30, 10, 10)),
    }
    for task, volume in volumes.items():
        model = settings(task=task)
        cut_patches([volume], model, folder / f"{task}.zarr")
        train(folder / f"{task}.zarr", model, "joint", folder / task, "cpu")
    return {task: folder / task / "best" for task in volumes}


def gaps(depth=FACTOR - 1, size=16):
    generator = torch.Generator().manual_seed(0)
    condition, target = torch.rand(2, 4, size, size), torch.rand(2, depth, size, size)
    condition, target = (torch.rand(x.shape, generator=generator) * 2 - 1 for x in (condition, target))
    positions = torch.arange(1, depth + 1) / (depth + 1)
    return Batch.of_gaps(condition, positions, float(depth + 1)), target


@pytest.mark.parametrize("task", ["vemdiffuse-i", "vemdiffuse-a"])
@pytest.mark.slow
def test_unet_3d_trains_for_both_volume_tasks(trained, task):
    description = json.loads((trained[task] / "model.json").read_text())
    assert description["network"]["architecture"] == "unet3d" and description["factors"] == [FACTOR]
    history = json.loads((trained[task] / "metrics.json").read_text())["history"]
    assert history[-1]["step"] == 2 and 0 < history[-1]["loss"] < 10


@pytest.mark.slow
def test_slices_of_a_gap_are_restored_together(trained):
    """Changing only the last slice's noise changes the first restored slice."""
    model = RestorationModel.load(trained["vemdiffuse-i"])
    with torch.no_grad():
        for parameter in model.network.unet.out[
            -1
        ].parameters():  # zero at first: it has hardly learned anything
            parameter.add_(0.05)
    batch, _ = gaps(depth=3)
    noise = torch.randn((*batch.shape,), generator=torch.Generator().manual_seed(1))
    other = noise.clone()
    other[:, -1] += 1
    results = [
        model.restore(
            batch, Sampler(name="ddim", steps=2, texture=1), lambda sample, step, white=white: white
        )[0]
        for white in (noise, other)
    ]
    assert results[0].shape == batch.shape
    assert not torch.allclose(results[0][:, 0], results[1][:, 0])


@pytest.mark.slow
def test_default_result_is_a_direct_mean_that_beats_interpolation(trained, specimen, tmp_path):
    training = {
        "steps": 40,
        "batch": 2,
        "warmup": 2,
        "mean_share": 1,
        "optimizer": "muon",
        "learning_rate": 3e-3,
    }
    train(
        trained["vemdiffuse-i"].parent.with_suffix(".zarr"), settings(training=training), "m", tmp_path, "cpu"
    )
    assert read_description(tmp_path / "best").calls(Sampler()) == 1
    truth = specimen[:13, :48, 64:112].astype(float)
    ours, linear = (
        np.mean((np.asarray(emdiffuse.restore(truth[::FACTOR], model, factor=FACTOR)) - truth) ** 2)
        for model in (tmp_path / "best", "linear")
    )
    assert ours < 0.98 * linear


@pytest.mark.slow
def test_network_without_a_residual_is_fine_tuned_and_run(trained, specimen, tmp_path, monkeypatch):
    store = trained["vemdiffuse-i"].parent.with_suffix(".zarr")
    model = settings()
    monkeypatch.setattr("emdiffuse.training.validation.PATCHES_PER_VALIDATION", 8)
    with monkeypatch.context() as earlier:
        earlier.setattr(
            state, "network_spec", lambda *_: Unet3dSpec(base_channels=16, multipliers=[1, 2], blocks=1)
        )
        train(store, model, "m", tmp_path / "old", "cpu")
    training = model.training.but(init_from=str(tmp_path / "old/best"))
    train(store, model.but(training=training), "m", tmp_path / "tuned", "cpu")
    assert isinstance(RestorationModel.load(tmp_path / "tuned/best").process, JointProcess)
    restored = emdiffuse.restore(specimen[:4:FACTOR, :16, :16], tmp_path / "old/best", factor=FACTOR, steps=2)
    assert np.asarray(restored)[1].std() > 0


@pytest.mark.parametrize("difficult", [False, True])
def test_absent_slice_adds_nothing_to_the_loss(difficult):
    batch, target = gaps()
    process = JointProcess(difficult)
    (x, gamma), wanted = process.example(batch, target, Draws(0, 2))
    assert x.shape == (2, 4, 2, 16, 16) and gamma.shape == (2,) and wanted.shape == (2, 1, 2, 16, 16)
    output = torch.rand(2, 2 if difficult else 1, 2, 16, 16)
    absent = wanted.clone()
    absent[:, :, 1] = float("nan")
    expected = process.loss(output[:, :, :1], wanted[:, :, :1])
    torch.testing.assert_close(process.loss(output, absent), expected)


@pytest.mark.slow
def test_unet_3d_restoration_is_independent_of_workers_and_is_evaluated(trained, specimen, tmp_path):
    dataset = write_volume(tmp_path / "a.ome.zarr", specimen[:13:FACTOR, :64, :64], (30, 10, 10))
    truth = write_volume(tmp_path / "truth.ome.zarr", specimen[:13, :64, :64], (10, 10, 10))
    one, three = (
        run(dataset, trained["vemdiffuse-i"], tmp_path / str(workers), workers=workers, block=(1, 1, 1))
        for workers in (1, 3)
    )
    assert content(one.restored) == content(three.restored)
    assert open_volume(one.restored).array.shape == (13, 64, 64)
    result = evaluate(one.restored, dataset, truth, tmp_path / "numbers.json")
    assert {"linear", "restored"} <= set(result["methods"])


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"task": "emdiffuse-n", "factor": None}, "`network.architecture: unet3d`.*emdiffuse-n"),
        ({"factor": [3, 6]}, "`network.architecture: unet3d`.*`factor`"),
        ({"network": {**NETWORK, "channels": 24}}, "`channels`.*16"),
    ],
)
def test_unet_3d_refuses_unsupported_settings(changes, message):
    with pytest.raises(ConfigError, match=message):
        settings(**changes)


@torch.no_grad()
@pytest.mark.usefixtures("seeded")
def test_every_input_informs_the_flow_of_its_own_gap_only_and_no_distant_pixel_does():
    spec = Unet3dSpec(in_channels=7, residual_scale=0.2, base_channels=8, multipliers=(1,), blocks=1)
    network = randomised(build_network(spec))
    batch, x = gaps()
    inputs = {"x": x, "gamma": torch.full((2,), 0.5)} | batch._asdict()
    flow = network(**inputs)
    assert flow.shape == x.shape
    for name in ("x", "gamma", "condition", "positions", "thickness"):
        changed = inputs[name].clone()
        changed[1] += 0.2
        other = network(**inputs | {name: changed})
        assert torch.allclose(other[0], flow[0]) and not torch.allclose(other[1], flow[1]), name
    x[..., -1] = 50
    torch.testing.assert_close(network(**inputs)[..., 0], flow[..., 0])
