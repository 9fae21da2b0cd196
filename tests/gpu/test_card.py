"""What only a real GPU can show: its rounding, its reproducibility, and how it fails when it is full."""

import signal
from contextlib import contextmanager

import numpy as np
import pytest
import torch
from helpers import write_volume
from learning import model_settings, weights
from restoring import settings, volumes

import emdiffuse
from emdiffuse.config.shipped import model_folder
from emdiffuse.models.description import ModelDescription
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.networks.build import build_network
from emdiffuse.models.networks.weights import save_model
from emdiffuse.models.specs import UnetSpec
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.restoration.running.worker import restore
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.interruption import Interrupted, StopRequest
from emdiffuse.training.train import train

pytestmark = pytest.mark.gpu

MEAN = {"name": None, "steps": 1, "samples": 1, "texture": None}
ROUNDING = {"float32": 1e-4, "tf32": 0.01, "float16": 0.01, "bfloat16": 0.1}
"""Largest relative error of one evaluation that is put down to each precision."""


@pytest.fixture(scope="module")
def wide(specimen):
    """Noisy slices of 736 pixels."""
    slices = np.tile(specimen[::5], (1, 4, 4))
    return np.random.default_rng(0).normal(slices, 15).clip(0, 255).astype(np.uint8)


@contextmanager
def only_free(megabytes, gpu):
    """Leave this process so much more of the card; a rehearsal has no limit."""
    if gpu == "cpu":
        yield
        return
    torch.cuda.empty_cache()
    _, total = torch.cuda.mem_get_info()
    torch.cuda.set_per_process_memory_fraction((torch.cuda.memory_reserved() + megabytes * 1e6) / total)
    try:
        yield
    finally:
        torch.cuda.set_per_process_memory_fraction(1.0)


@pytest.mark.parametrize("precision", ROUNDING)
def test_published_network_agrees_with_the_cpu(gpu, tmp_path, seeded, precision):
    spec = UnetSpec(in_channels=2, base_channels=32, multipliers=(1, 2), blocks=1)
    network = build_network(spec)
    for parameter in network.parameters():
        if not parameter.any():  # zeros at the exits would hide the network
            torch.nn.init.normal_(parameter, std=0.05)
    save_model(tmp_path, network, ModelDescription(task="emdiffuse-n", network=spec))
    images = torch.randn(1, 2, 64, 64)

    def evaluate(model):
        level = torch.full((1,), 0.5, device=model.device)
        return model.call(lambda x: model.network(x, level), images).cpu()

    expected = evaluate(RestorationModel.load(tmp_path))
    result = evaluate(RestorationModel.load(tmp_path, gpu, precision))
    assert (result - expected).norm() <= ROUNDING[precision] * expected.norm()


@pytest.mark.parametrize("model", ["vemdiffuse", "emdiffuse-n"])
def test_result_does_not_depend_on_the_workers_or_on_resuming(gpu, wide, tmp_path, model):
    volume = write_volume(tmp_path / "a.ome.zarr", wide, (60, 10, 10))
    results = []
    for workers, order in ((1, [1]), (3, [3, 3, 1, 2])):
        plan = make_plan(
            volume, model_folder(model), settings(tile=256, **MEAN), tmp_path / f"{workers}/plan.json"
        )
        for worker in order:
            restore(plan, worker, workers, gpu)
        results.append(volumes(plan)[0])
    np.testing.assert_array_equal(*results)


@pytest.mark.parametrize(
    ("options", "megabytes"), [({"instrument": "sbf-sem", "factor": 5}, 300), ({"tile": 128}, 40)]
)
def test_nearly_full_card_changes_only_the_rounding(gpu, wide, options, megabytes):
    values = wide[:6] if "factor" in options else wide[0]
    expected = np.asarray(emdiffuse.restore(values, device=gpu, **options), int)
    with only_free(megabytes, gpu):
        assert np.abs(np.asarray(emdiffuse.restore(values, device=gpu, **options)) - expected).max() <= 1


def test_full_card_gives_one_sentence(gpu, wide):
    image = np.tile(wide[0], (2, 2))
    with only_free(0, gpu):
        try:
            np.asarray(emdiffuse.restore(image, device=gpu))
        except EmdiffuseError as error:
            assert "memory" in str(error) and "\n" not in str(error)
        else:
            assert gpu == "cpu"


def test_training_resumes_where_it_stopped(gpu, store, tmp_path):
    model = model_settings(precision="float32")
    train(store, model, "m", tmp_path / "whole", gpu)
    stop = StopRequest()
    stop.number = signal.SIGTERM
    for _ in range(2):
        with pytest.raises(Interrupted):
            train(store, model, "m", tmp_path / "resumed", gpu, stop)
    train(store, model, "m", tmp_path / "resumed", gpu)
    torch.testing.assert_close(weights(tmp_path / "resumed"), weights(tmp_path / "whole"), atol=1e-3, rtol=0)


def test_training_accumulates_gradients_on_a_nearly_full_card(gpu, store, tmp_path, caplog):
    caplog.set_level("INFO")
    with only_free(250, gpu):
        train(store, model_settings(batch=4096 if gpu == "cuda" else 4, steps=2), "m", tmp_path, gpu)
    assert ("accumulating" in caplog.text) == (gpu == "cuda")
