"""How a model combines its mean, its samples and the scan, with a process of known results."""

from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest
import torch
from learning import save_tiny_model

from emdiffuse.config import Sampler
from emdiffuse.core.batch import Batch
from emdiffuse.core.flow import NativeProcess
from emdiffuse.core.reverse import SAMPLE_TEMPERATURE, ReverseProcess
from emdiffuse.models.description import ModelDescription
from emdiffuse.models.inference import RestorationModel, blend_with_scan
from emdiffuse.models.specs import NativeSpec, UnetSpec
from emdiffuse.runtime.errors import ModelError

ONES = torch.ones(1, 1, 2, 3)
SCAN = Batch.of_images(10 * ONES)
VARIANCE = {"uncertainty": True}
REVERSE = {"uncertainty": True, "mean": {}, "reverse_process": True}


def white(sample, step):
    """Return the values 1, 4 and 7 for three samples."""
    return (1 + 3 * sample) * ONES


def model_with(published=False, **keys):
    """Return a denoiser with the mean 2, the sharpened mean 3 and the error 3; its samples are the noise."""
    spec = UnetSpec(in_channels=2) if published else NativeSpec(**{"conditions": 1, **keys})
    process = Mock(ReverseProcess if keys.get("reverse_process") else NativeProcess)
    process.mean.return_value = 2 * ONES
    process.sample = lambda network, batch, sampler, noise: noise(0)
    process.sharpen = lambda network, batch, sampler, mean, noise: mean + noise(0)
    process.run_later_steps = lambda *arguments: arguments[-1](0) if arguments[-1] else 3 * ONES
    description = ModelDescription(task="emdiffuse-n", network=spec)
    head = Mock(deviation=lambda batch, mean: 3 * ONES)
    return RestorationModel(Mock(), process, description, torch.device("cpu"), Path("m"), uncertainty=head)


def restored(model, batch=SCAN, mean=None, **settings):
    results = model.restore(batch, model.description.resolve(Sampler(**settings)), white, mean)
    return [result.mean().item() for result in results]


@pytest.mark.parametrize(
    ("kind", "settings", "expected"),
    [
        ({}, {}, [2, 0]),
        ({}, {"mean": 5 * ONES}, [5, 0]),
        ({}, {"sharpen": 0.3}, [3, 0]),
        ({}, {"texture": 0.25}, [1.75, 0]),
        ({}, {"samples": 2}, [2, 4.5**0.5]),
        ({"published": True}, {"samples": 3}, [4, 3]),
        (VARIANCE, {"uncertainty": True}, [2, 3]),
        (REVERSE, {"samples": 3, "sharpen": 0.3}, [3, 3 / SAMPLE_TEMPERATURE]),
    ],
)
def test_result_and_its_uncertainty_follow_the_sampler(kind, settings, expected):
    assert restored(model_with(**kind), **settings) == pytest.approx(expected)


@pytest.mark.parametrize(("predicted", "expected"), [(True, [6, 5]), (False, [6, 1.5])])
def test_noise_that_is_put_back_adds_to_an_error_but_not_to_a_spread(predicted, expected):
    blend = blend_with_scan(10 * ONES, 2 * ONES, 3 * ONES, 0.5, predicted)
    assert [float(part.mean()) for part in blend] == pytest.approx(expected)


def test_non_finite_uncertainty_or_output_of_another_network_is_refused():
    model = model_with(**VARIANCE)
    model.uncertainty.deviation = lambda batch, mean: torch.nan * ONES
    with pytest.raises(ModelError, match="m: the network returns NaN"):
        restored(model, uncertainty=True)
    with pytest.raises(ModelError, match="m: the network returns NaN"):
        model.call(torch.log, -ONES)


def test_other_networks_run_in_the_precision_of_the_model():
    model = replace(model_with(), precision="bfloat16")
    assert model.call(lambda x: (1.001 * x) @ x.mT, ONES).equal(torch.full((1, 1, 2, 2), 3.0))
    assert model.uses_half_precision and not model_with().uses_half_precision


def test_student_does_not_stand_in_for_a_denoiser_with_other_weights(tmp_path):
    assert not RestorationModel.load(save_tiny_model(tmp_path / "mine", student=True)).description.student


def test_compiled_model_returns_to_its_network(monkeypatch):
    monkeypatch.setattr(torch, "compile", compiler := Mock())
    model = model_with()
    compiled = model.compiled("max-autotune")
    compiler.assert_called_once_with(model.network, mode="max-autotune")
    assert compiled.network.compiled is compiler.return_value
    assert compiled.uncompiled() == model.uncompiled() == model
