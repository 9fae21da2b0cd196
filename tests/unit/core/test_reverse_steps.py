"""The reverse process from a scan, on flat images whose states can be followed by hand."""

from math import exp, sqrt
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import torch
from torch.testing import assert_close

from emdiffuse.config import Sampler
from emdiffuse.core import reverse
from emdiffuse.core.batch import Batch
from emdiffuse.core.process import after_each_evaluation
from emdiffuse.core.reverse import ReverseProcess


def flat(*values):
    return torch.tensor(values, dtype=torch.float32).view(-1, 1, 1, 1).repeat(1, 1, 2, 3)


def test_training_states_are_the_scan_or_keep_a_part_of_its_noise_or_of_fresh_noise():
    uniform = iter([flat(0.25, 0.25, 1)[..., :1, :1], flat(0, 0.39, 0.4)[..., :1, :1]])
    draws = SimpleNamespace(
        first=lambda share: torch.tensor([True, False, False]),
        uniform=lambda *shape: next(uniform).view(3, *shape),
        normal=lambda *shape: torch.full((3, *shape), -2.0),
    )
    process = ReverseProcess(0.5)
    (state, time, level, _), wanted = process.example(Batch.of_images(flat(4, 4, 5)), flat(1, 1, 1), draws)

    left = flat(3, sqrt(0.5) * (sqrt(0.4) * 3 - sqrt(0.6) * 6), 4 / 16)
    assert time.tolist() == pytest.approx([sqrt(0.5), sqrt(0.5), 1 / 16])
    assert_close(state, 1 + left)
    assert_close(wanted, 2 * left)
    assert_close(level, exp(-0.24) * flat(3 * sqrt(0.5), 3 * sqrt(0.5), 4 / 16))


def test_mean_is_the_scan_without_the_scaled_prediction():
    assert_close(ReverseProcess(0.5).mean(lambda scan: flat(3), Batch.of_images(flat(4))), flat(2.5))


@pytest.fixture
def later_steps(monkeypatch):
    """Return a function that takes two steps from a noise of 0.6 and an error of 0.45, together 0.75."""
    monkeypatch.setattr(reverse, "periodic_part", lambda noise: noise / 4)

    def run(white):
        network, report = Mock(return_value=flat(0.2)), Mock()
        sampler = Sampler(steps=2, sharpen=0.25)
        with after_each_evaluation(report):
            result = ReverseProcess(0.5).run_later_steps(
                network, flat(1), flat(0.2), flat(0.45), sampler, white
            )
        assert report.call_count == 2
        return result, [[part.mean().item() for part in call.args] for call in network.call_args_list]

    return run


def test_sharpening_removes_at_most_the_noise_that_is_left(later_steps):
    result, (first, second) = later_steps(None)
    assert first == pytest.approx([0.5, 1 / 2, 0.45])
    assert second == pytest.approx([0.5 - 0.75 * 0.1, 1 / 8, 0.1125])
    last_state = 0.425 - 0.75 * 0.6 / 8
    assert_close(result, flat(0.2 + 3.1 * 0.5 * (last_state - 0.2)))


def test_sample_starts_with_fresh_noise_and_differs_from_the_mean_by_the_predicted_error(later_steps):
    result, (first, _) = later_steps({0: flat(-2)}.get)
    assert first[0] == pytest.approx(0.2 + (sqrt(0.4) * 0.6 - sqrt(0.6) * 1.5) / 2)
    assert_close(result, flat(0.2 - 0.8 * 0.45))


def test_local_power_is_averaged_by_a_triangle_and_is_never_zero():
    impulse = torch.zeros(1, 1, 41, 41)
    impulse[..., 20, 20] = -3
    triangle = (16 - torch.arange(-20, 21).abs()).clamp(min=0) / 256
    expected = 9 * torch.outer(triangle, triangle) + 1e-12
    assert_close(reverse._local_rms(impulse)[0, 0], expected.sqrt(), rtol=1e-4, atol=0)
