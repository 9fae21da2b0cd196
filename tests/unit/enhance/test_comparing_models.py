"""Two models are compared by the test that suits their task and the data, and the choice is applied."""

import json
import logging
from dataclasses import replace
from math import inf
from pathlib import Path
from unittest.mock import Mock, call

import numpy as np
import pytest

from emdiffuse.config import Sampler, Tiling
from emdiffuse.config.shipped import model_folder, model_ref
from emdiffuse.decision.steps import Decision, Denoise, Enlarge
from emdiffuse.enhance import adapt_choice, choosing
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.runtime.progress import logger
from emdiffuse.training.choice import Improvement, Measurement, WeightsChoice

DENOISER = model_ref("emdiffuse-n")


@pytest.fixture
def stub(monkeypatch):
    """Return a function that replaces a name in the module by a mock."""

    def install(name, result=None, **options):
        mock = Mock(return_value=result, **options)
        monkeypatch.setattr(choosing, name, mock)
        return mock

    return install


@pytest.fixture
def log(caplog):
    caplog.set_level(logging.INFO, logger.name)
    return caplog


def denoising(neighbours=True, model=DENOISER):
    return Decision((Denoise(model, "all", neighbours),), Enhancement(None), Sampler(neighbours=neighbours))


def volume_of(depth):
    return Mock(array=np.zeros((depth, 4, 4)), path=Path("a.tif"))


@pytest.mark.parametrize("neighbours", [False, True])
def test_equal_weights_are_used_only_with_equal_steps(neighbours, stub):
    stub("have_same_weights", True)
    assert choosing.judge(None, DENOISER, denoising(neighbours), denoising()).use_trained is neighbours


@pytest.mark.parametrize(
    ("gain", "ending"), [(0, "no new fault here"), (0.5, "also did better on held-out data"), (0.6, "stacks")]
)
def test_verdict_cites_the_training_unless_the_gain_exceeds_its_error(gain, ending):
    choice = Mock(WeightsChoice, trained=True, measurement=Mock(gain=(gain, 0.5)), reason="better on stacks")
    use_trained, reason = choosing._verdict(choice)
    assert use_trained is True and reason.endswith(ending)


def test_steps_of_a_test_keep_only_the_settings_of_the_machine():
    machine = {"device": "cpu", "precision": "bfloat16", "tiling": Tiling(tile=128)}
    decision = replace(denoising(), request=Enhancement(DENOISER, repair=True, **machine))
    assert choosing.relevant_steps(DENOISER, decision) == replace(
        decision, request=Enhancement(None, **machine)
    )


@pytest.mark.parametrize(
    ("erases", "other_erases", "fault"),
    [(True, False, "it erases dense texture"), (True, True, ""), (False, False, "")],
)
def test_enlarger_has_a_fault_only_if_the_other_lacks_it(erases, other_erases, fault, stub):
    trained = Mock(erases_detail=erases, gain_over=lambda *_: Mock(mean=2.0, high=2.5, measure="PSNR"))
    stub("measure_binned_copy", side_effect=[trained, Mock(erases_detail=other_erases)])
    steps = Decision((Enlarge(model_ref("emdiffuse-r")),), Enhancement(None), Sampler())
    expected = Measurement(
        Improvement(2, 0.5), "degraded", "a binned copy", fault, baseline="the alternative"
    )
    assert choosing.compare(volume_of(1), steps, steps) == expected


def test_gain_without_an_interval_has_an_unknown_error_and_its_own_unit():
    measurement = choosing._measurement(Mock(mean=None, high=None, measure="noise"), "estimated", "data", "")
    assert (measurement.gain, measurement.unit) == ((0, inf), "points")


@pytest.fixture
def compare_denoisers(stub, monkeypatch):
    """Return a function that compares denoisers whose error is 1 with neighbours, and 10 without them.

    Each of its stacks starts with the gain in dB that the neighbours offer.
    """
    monkeypatch.setattr(Enhancement, "load_model", lambda request: Mock(name=request.model.label))
    stub("_compare_on_removed_noise", "removed noise")
    stub("fuse_array", Mock(denoised=1.0))
    stub("posterior_mean", side_effect=lambda model, first: 10.0 if first else None)
    stub("WienerFilter", side_effect=lambda stack, denoised: Mock(gain=stack[0]))
    stub("error_estimator", side_effect=lambda stack, wiener: lambda method: method(stack))

    def compare(stacks, depth=2, default=None, is_familiar=False):
        stub("probe_stacks", stacks)
        stub("_is_trained_for_noise", is_familiar)
        return choosing.compare(volume_of(depth), denoising(False), default or denoising())

    return compare


@pytest.mark.parametrize(("is_familiar", "guide"), [(False, None), (True, 10)])
def test_denoisers_of_a_stack_are_judged_by_close_slices(is_familiar, guide, compare_denoisers):
    measurement = compare_denoisers([(0.09, 0), (0.5, 0), (0.01, 0), (0.5,)], is_familiar=is_familiar)
    assert measurement.gain == pytest.approx((-10, 0))
    assert (measurement.data, measurement.baseline) == (
        "this stack, judged by close slices",
        "the alternative",
    )
    assert choosing.WienerFilter.call_args == call((0.01, 0), guide)


@pytest.mark.parametrize(
    ("stacks", "options"),
    [
        ([(0.08, 0), (0.5, 0)], {}),
        ([(0.5, 0)], {"depth": 1}),
        ([(0.5, 0)], {"default": denoising(False)}),
        ([(0.5, 0)], {"default": denoising(model=model_ref("linear"))}),
    ],
)
def test_removed_noise_decides_without_enough_close_slices(stacks, options, compare_denoisers):
    assert compare_denoisers(stacks, **options) == "removed noise"


@pytest.mark.parametrize("is_denoiser", [False, True])
def test_adapted_model_is_compared_under_the_option_that_is_recommended(is_denoiser, monkeypatch):
    monkeypatch.setattr(
        adapt_choice, "model_in_folder", lambda folder: DENOISER if folder.name == "best" else None
    )
    monkeypatch.setattr(adapt_choice, "decide", lambda request, survey: request)
    monkeypatch.setattr(adapt_choice, "relevant_steps", lambda model, request: request)
    monkeypatch.setattr(adapt_choice, "compare", lambda volume, *requests: requests)
    start = Enhancement(model_ref("emdiffuse-n@3"), model_named=False)
    target = Mock(opened=Mock(settings=start))
    requests = adapt_choice._compare(target, Mock(experiment=Path()), Mock(denoises_images=is_denoiser))
    if is_denoiser:
        assert requests == (replace(start, denoiser=DENOISER), replace(start, denoiser=start.model))
    else:
        assert requests == (Enhancement(DENOISER, model_named=True), start)


def test_choice_is_written_into_the_model_and_logged(monkeypatch, log, tmp_path):
    monkeypatch.setattr(adapt_choice, "TrainedModel", model := Mock())
    (best := tmp_path / "best").mkdir()
    (best / "metrics.json").write_text(json.dumps({"outlook": {"sentences": ["", "the start is kept", ""]}}))
    job = Mock(experiment=tmp_path, **{"model.training.init_from": "linear"})
    job.name = "mine"
    adapt_choice.apply_choice("choice", job)
    assert (
        model.mock_calls
        == call.read(best).with_choice("choice", model_folder("linear")).write(best).call_list()
    )
    assert log.messages == ["mine: in the end, the start is kept"]


@pytest.mark.parametrize("is_same", [False, True])
def test_weights_are_new_if_they_differ_from_the_start(is_same, monkeypatch):
    monkeypatch.setattr(adapt_choice, "have_same_weights", lambda *_: is_same)
    job = Mock(experiment=Path(), **{"model.training.init_from": "linear"})
    assert adapt_choice.has_new_weights(job) is not is_same
