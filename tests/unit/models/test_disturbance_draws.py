"""The strength of each simulated disturbance for given random numbers, and its effect on a slice."""

from math import exp
from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest
import torch
from torch.testing import assert_close

from emdiffuse.config.datasets import Disturbances
from emdiffuse.core.process import Draws
from emdiffuse.models import microscope
from emdiffuse.models.microscope import DisturbanceStrengths

STATED = Disturbances(noise=0.1, correlation=0.5, flicker=0.2, contrast=0.3, warp=0.4, seed=5)


def constant(uniform=0.0, normal=0.0):
    """Return draws for one example that always give the same numbers."""
    return SimpleNamespace(
        uniform=lambda *shape: torch.full((1, *shape), uniform),
        normal=lambda *shape: torch.full((1, *shape), normal),
    )


def numbers(strengths):
    return [float(strength) for strength in strengths]


def test_slice_of_a_dataset_gets_the_stated_strengths_and_its_own_seed(monkeypatch):
    monkeypatch.setattr(microscope, "_disturb", disturb := Mock(side_effect=lambda slices, *_: slices))
    microscope.disturb_slice(np.zeros((2, 3)), STATED, unit=10, number=3)
    _, strengths, draws = disturb.call_args.args
    assert numbers(strengths) == pytest.approx([1, 0, 0.5, 0, 2, 20, 0.3, 0.4, 32])
    seed = np.random.SeedSequence([5, 3]).generate_state(1).item()
    assert draws.normal(2).equal(Draws(seed, 1).normal(2)) and draws.count == 1


@pytest.mark.parametrize(("uniform", "factor"), [(0.0, 0.7), (0.75, 1.15)])
def test_training_varies_the_stated_strengths(uniform, factor):
    strengths = microscope._similar_strengths(STATED, constant(uniform))
    assert numbers(strengths) == pytest.approx(factor * np.array([0.2, 0, 0.5, 0, 0.4, 20, 0.3, 0.4, 32]))
    assert microscope._similar_strengths(Disturbances(correlation=0.7), constant(1.0)).correlation_x == 0.7


@pytest.mark.parametrize(
    ("u", "thick", "active"),
    [
        (0.19, False, "heavy noise correlation_y correlation_x jump flicker contrast warp"),
        (0.2, False, "noise correlation_y correlation_x jump flicker contrast warp"),
        (0.35, False, ""),
        (0.35, True, "noise flicker warp"),
        (0.5, True, "noise flicker"),
        (0.6, True, "noise"),
        (0.69, True, "noise"),
        (0.7, True, ""),
    ],
)
def test_each_disturbance_has_its_probability_and_its_range(u, thick, active):
    ranges = {
        "noise": 0.15 * 4**u if "heavy" in active else 0.05 * 4**u,
        "correlation_y": 0.65 * u * u,
        "correlation_x": 0.65 * u,
        "jump": 0.15 * u,
        "flicker": 0.125 * u,
        "contrast": 0.08 * u,
        "warp": 1.3 * u,
    }
    expected = {name: value * (name in active.split()) for name, value in ranges.items()}
    expected = DisturbanceStrengths(**expected, flicker_width=8 * 5**u, warp_width=12 * 4**u)
    strengths = microscope._random_strengths(constant(u), torch.tensor([thick]))
    assert numbers(strengths) == pytest.approx(expected, rel=1e-5)


def test_noise_of_otherwise_steady_slices_may_be_correlated():
    draws = Draws(0, 2000)
    strengths = microscope._random_strengths(draws, torch.ones(2000, dtype=torch.bool))
    fractions = [(values > 0).float().mean() for values in (strengths.correlation_x, strengths.correlation_y)]
    assert fractions == pytest.approx([0.7 * 0.35, 0.7 * 0.35 * 0.5], abs=0.025)
    assert (strengths.flicker > 0).float().mean() == pytest.approx(0.7 * 0.6 * 0.6, abs=0.025)


def test_only_unstated_disturbances_add_grain_and_only_to_thick_slices(monkeypatch):
    monkeypatch.setattr(microscope, "_disturb", lambda slices, strengths, draws: slices + 10 * strengths.warp)
    monkeypatch.setattr(microscope, "_coarse_grain", lambda slices, thick, draws: 100 * thick)
    condition = torch.arange(4.0).view(1, 4, 1, 1)
    for thickness, stated, added in [(0.0, None, 0), (0.5, None, 104.55), (0.5, STATED, 3.64)]:
        slices = microscope.disturb_gaps(condition, torch.tensor([thickness]), constant(0.35), stated)
        assert_close(slices, condition + added)


def test_outer_slices_stay_copies_only_if_every_pixel_was_one():
    condition = torch.tensor([[[1, 1], [1, 2], [3, 4], [3, 4]], [[5, 6], [5, 6], [7, 8], [0, 8]]])[:, :, None]
    slices = torch.arange(4).view(1, 4, 1, 1).repeat(2, 1, 1, 2)
    assert microscope._repeat_end_slices(slices, condition)[..., 0, 0].tolist() == [
        [0, 1, 2, 2],
        [1, 1, 2, 3],
    ]


def test_contrast_jump_flicker_and_noise_add_up(monkeypatch):
    monkeypatch.setattr(microscope, "_smooth_field", lambda like, sigma, draws: sigma + 0 * like)
    slices = torch.tensor([[1.0, 2, 6], [0, 0, 3]]).view(1, 2, 1, 3)
    means = torch.tensor([3.0, 1]).view(1, 2, 1, 1)
    strengths = DisturbanceStrengths(
        5, 0, 0, 3, flicker=7, flicker_width=10, contrast=0.1, warp=0, warp_width=9
    )
    disturbed = microscope._disturb(slices, strengths, constant(normal=2.0))
    assert_close(disturbed, means + exp(0.2) * (slices - means) + 2 * 3 + 7 * 10 + 2 * 5)


def test_warp_samples_each_slice_at_the_displaced_positions():
    slices = torch.rand(2, 2, 5, 7, generator=torch.Generator().manual_seed(0))
    warped = microscope._warp_slices(slices, torch.ones_like(slices), torch.full_like(slices, -2))
    assert_close(warped, slices[:, :, [1, 2, 3, 4, 4]][..., [1, 0, 0, 1, 2, 3, 4]])


def test_smooth_field_is_a_sum_of_gaussians_of_unit_variance():
    def one_node(*shape):
        values = torch.zeros(1, *shape)
        values[..., 12, 13] = 1  # at y = 0 and x = 8
        return values

    field = microscope._smooth_field(
        torch.zeros(1, 2, 5, 20), torch.tensor([[[[12.0]]]]), Mock(normal=one_node)
    )
    y, x = np.indices((5, 20))
    expected = np.exp(-(y**2 + (x - 8) ** 2) / (2 * 12**2)) * 8 / (12 * np.sqrt(np.pi))
    np.testing.assert_allclose(field[0], [expected] * 2, rtol=1e-4)


def test_correlated_noise_has_unit_variance_and_the_given_correlation():
    response = microscope._correlate_noise(torch.eye(7)[3], torch.tensor(2 / 3))
    assert_close(response, torch.tensor([0, 1, 2, 1, 0]) / 6**0.5)


def test_weak_warp_moves_a_ramp_by_its_field(monkeypatch):
    monkeypatch.setattr(microscope, "_smooth_field", lambda like, sigma, draws: sigma + 0 * like)
    strengths = DisturbanceStrengths(*[0] * 7, warp=0.5, warp_width=2)
    warped = microscope._disturb(torch.arange(4.0).view(1, 1, 1, 4), strengths, constant())
    assert warped.flatten().tolist() == pytest.approx([1, 2, 3, 3], abs=1e-5)
