"""How a model combines its mean, its samples and the scan, with a process of known results."""

from dataclasses import replace
from fractions import Fraction
from pathlib import Path
from unittest.mock import Mock

import numpy as np
import pytest
import torch
from torch.testing import assert_close

from emdiffuse.config import Sampler
from emdiffuse.config.shipped import SHIPPED_FOLDER
from emdiffuse.core.batch import Batch
from emdiffuse.core.flow import NativeProcess
from emdiffuse.core.process import after_each_evaluation
from emdiffuse.core.reverse import ReverseProcess
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.models import inference
from emdiffuse.models.blocks import restore_block
from emdiffuse.models.description import ModelDescription
from emdiffuse.models.inference import RestorationModel, ensemble_mean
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
        ({}, {"samples": 3, "strength": 0.25}, [8, 0.75]),
        ({"published": True}, {"samples": 3}, [4, 3]),
        (VARIANCE, {"uncertainty": True}, [2, 3]),
        (VARIANCE, {"uncertainty": True, "strength": 0.5}, [6, 5]),
        (REVERSE, {"samples": 3, "sharpen": 0.3}, [3, 3 / 0.8]),
    ],
)
def test_result_and_its_uncertainty_follow_the_sampler(kind, settings, expected):
    assert restored(model_with(**kind), **settings) == pytest.approx(expected)


def test_weak_restoration_blends_with_the_slice_between_its_neighbours():
    batch = Batch.of_images(torch.cat([ONES, 10 * ONES, ONES], 1))
    assert restored(model_with(conditions=3), batch, strength=0.25) == [8, 0]


@pytest.mark.parametrize(("settings", "time"), [({"sharpen": 0.25}, 0.25), ({"texture": 1}, 1)])
def test_residuals_are_drawn_from_the_time_that_the_sampler_asks_for(settings, time, monkeypatch):
    monkeypatch.setattr(inference, "sample_around_mean", lambda *arguments: arguments[-1] * ONES)
    assert restored(model_with(**VARIANCE), **settings) == [time, 0]


def test_non_finite_uncertainty_or_output_of_another_network_is_refused():
    model = model_with(**VARIANCE)
    model.uncertainty.deviation = lambda batch, mean: torch.nan * ONES
    with pytest.raises(ModelError, match="m: the network returns NaN"):
        restored(model, uncertainty=True)
    with pytest.raises(ModelError, match="m: the network returns NaN"):
        model.call(torch.log, -ONES)


def test_networks_run_reproducibly_in_the_precision_of_the_model(monkeypatch):
    monkeypatch.setattr(
        inference, "arithmetic_settings", settings := Mock(wraps=inference.arithmetic_settings)
    )
    model = replace(model_with(), precision="bfloat16")
    assert model.call(lambda x: (1.001 * x) @ x.mT, ONES).equal(torch.full((1, 1, 2, 2), 3.0))
    settings.assert_called_once_with(model.device, "bfloat16", reproducible=True)
    assert model.uses_half_precision and not model_with().uses_half_precision


@pytest.mark.parametrize(("device", "working"), [("mps", "cpu"), ("cuda", "cuda")])
def test_inputs_of_an_apple_gpu_are_prepared_on_the_cpu(device, working):
    assert replace(model_with(), device=torch.device(device)).working_device.type == working


@pytest.mark.parametrize("count", [1, 2, 8])
def test_ensemble_undoes_each_distinct_flip_and_rotation(count):
    image, network, report = torch.arange(6.0).view(1, 1, 2, 3), Mock(side_effect=torch.square), Mock()
    with after_each_evaluation(report):
        assert_close(ensemble_mean(network, image, count), image**2)
    shown = {tuple(call.args[0].flatten().tolist()) for call in network.call_args_list}
    assert len(shown) == report.call_count == count


@pytest.mark.parametrize(
    ("folder", "same_weights", "student"),
    [(SHIPPED_FOLDER / "any", False, True), (Path("mine"), True, True), (Path("mine"), False, False)],
)
def test_student_stands_in_only_for_the_weights_of_a_shipped_denoiser(
    folder, same_weights, student, monkeypatch
):
    def compare(folder, source, ignored):
        return same_weights and source.name == "emdiffuse-n@5" and ignored == "uncertainty."

    description = model_with().description.but(student=True)
    monkeypatch.setattr(inference, "read_description", lambda folder: description)
    monkeypatch.setattr(inference, "load_network", Mock())
    monkeypatch.setattr(inference, "have_same_weights", compare)
    assert RestorationModel.load(folder).description.student == student


def test_block_keeps_its_real_slices_and_fills_each_gap_from_padded_ones(small_model, monkeypatch):
    batches = []

    def mean(process, network, batch):
        batches.append(batch)
        return 100 + batch.condition[:, 1:2].expand(batch.shape)

    monkeypatch.setattr(NativeProcess, "mean", mean)
    slices = np.arange(45, dtype=np.float32).reshape(3, 3, 5)
    block = restore_block(small_model, slices, SliceGrid(3, Fraction(2), offsets=(0, 1, 4)))
    np.testing.assert_array_equal(block, [*slices[:2], 100 + slices[1], 100 + slices[1], slices[2]])
    assert [(batch.shape, batch.factor, batch.thickness) for batch in batches] == [((1, 2, 4, 8), 3, 0)]
    restore_block(small_model, slices, SliceGrid(3, Fraction(4), thickness=Fraction(1, 2)))
    assert batches[-1].thickness == 0.5


def test_compiled_model_returns_to_its_network(monkeypatch):
    monkeypatch.setattr(torch, "compile", compiler := Mock())
    model = model_with()
    compiled = model.compiled("max-autotune")
    compiler.assert_called_once_with(model.network, mode="max-autotune")
    assert compiled.network.compiled is compiler.return_value
    assert compiled.uncompiled() == model.uncompiled() == model


def test_strength_does_not_apply_to_generated_slices():
    description = ModelDescription(task="vemdiffuse-i", network=NativeSpec(), factors=(2,))
    assert restored(replace(model_with(), description=description), strength=0.5) == [2, 0]
