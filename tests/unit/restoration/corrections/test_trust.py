"""The verdicts on a cell, from made-up measures of it and its neighbours."""

from types import SimpleNamespace

import numpy as np
import pytest
import torch

from emdiffuse.config import Sampler
from emdiffuse.imaging.polarity import BRIGHT_MEMBRANE_THRESHOLD
from emdiffuse.restoration.corrections import trust
from emdiffuse.restoration.corrections.filled_in import filling_error, interpolation_error
from emdiffuse.restoration.corrections.trust import NeighbourMeasures


def verdicts(
    monkeypatch, noise, thick=True, cubic=False, pixel=10, side=512, darkness=1.0, strength=1, **step
):
    """Return the verdicts on a cell with this noise, relative to its contrast."""
    nearby = NeighbourMeasures(*(np.full((1, 3), value) for value in (1.0, 10.0, 10 * noise, 1.0, darkness)))
    monkeypatch.setattr(trust, "neighbour_measures", lambda volume, z, cells: nearby)
    plan = SimpleNamespace(
        sampler=SimpleNamespace(strength=strength),
        denoising=SimpleNamespace(**{"slices": "noisy", "shown_in_result": True} | step),
        grid=SimpleNamespace(z=SimpleNamespace(thick=thick)),
        cubic=cubic,
        shape=(9, side, side),
    )
    intensity = SimpleNamespace(at=lambda z: SimpleNamespace(span=100))
    volume = SimpleNamespace(
        facts=SimpleNamespace(missing=()), intensity=intensity, voxel_size=(99, 99, pixel)
    )
    return trust.CellVerdicts(*np.ravel(trust.judge_cells(plan, volume, 0, ())))


@pytest.mark.parametrize(
    ("keys", "threshold"),
    [
        ({}, 0.14),
        ({"thick": False}, 0.19),
        ({"pixel": 5}, 0.14),
        ({"pixel": 20}, 0.28),
        ({"pixel": 60}, 0.42),
    ],
)
def test_network_sees_a_slice_denoised_or_not(keys, threshold, monkeypatch):
    seen = [verdicts(monkeypatch, factor * threshold, **keys).denoised for factor in (0.99, 1.01)]
    assert seen == [0, 1]


@pytest.mark.parametrize(("keys", "middle"), [({}, 0.11), ({"thick": False}, 0.175), ({"pixel": 30}, 0.22)])
def test_interpolated_slices_are_denoised_gradually(keys, middle, monkeypatch):
    assert verdicts(monkeypatch, middle, cubic=True, **keys).denoised == 0.5


@pytest.mark.parametrize(
    ("noise", "keys", "denoised", "replaced", "trusted"),
    [
        (0.09, {}, 0, 0, 1),
        (0.135, {}, 0, 0, 0.5),
        (0.26, {}, 1, 0.75, 0),
        (0.33, {"strength": 0.25}, 1, 1, 0.75),
        (0.33, {"shown_in_result": False}, 1, 0, 0),
        (0.33, {"slices": "none"}, 0, 0, 0),
        (0.0, {"slices": "all"}, 1, 1, 1),
    ],
)
def test_noisier_slice_is_replaced_more_and_trusted_less(
    noise, keys, denoised, replaced, trusted, monkeypatch
):
    assert verdicts(monkeypatch, noise, **keys)[:3] == (denoised, replaced, trusted)


@pytest.mark.parametrize(("side", "evidence"), [(192, 1.5), (352, 1.25), (512, 1)])
def test_small_field_needs_more_evidence_of_bright_membranes(side, evidence, monkeypatch):
    limit = evidence * BRIGHT_MEMBRANE_THRESHOLD
    assert [verdicts(monkeypatch, 0, side=side, darkness=limit + d).inverted for d in (-1e-4, 1e-4)] == [1, 0]


@pytest.mark.parametrize(
    ("tissue", "grain", "weight"),
    [(1, 1.3, 1), (1, 1.5, 0.5), (1, 1 / 1.5, 0.5), (1, 1.7, 0), (0.09, 1, 0), (0.1, 1, 1)],
)
def test_noise_is_pooled_with_tissue_of_a_similar_grain(tissue, grain, weight):
    columns = [(tissue, 20, 6, 2 * grain, 0), (1, 10, 2, 2, 0), (np.nan,) * 5]
    pooled = trust.relative_noise(NeighbourMeasures(*np.transpose(columns)), span=100)
    assert pooled == pytest.approx(np.sqrt((4 + 36 * weight) / (100 + 400 * weight)))


def test_resin_is_judged_against_a_fixed_contrast():
    assert trust.relative_noise(NeighbourMeasures(*np.float64([[0], [1], [3], [3], [0]])), 100) == 3 / 15


def test_verdicts_are_summarised_without_blank_cells():
    assert [trust.mean_verdict(np.array(each)) for each in ([0, 1, 1, np.nan, 0], [np.nan])] == [0.5, 0]
    assert [trust.compact_per_slice(np.array(each)) for each in ([1, 1], [0, 1])] == [1, (0, 1)]
    assert [trust.initial_trust(Sampler(consistent=each)) for each in (True, False, None)] == [None, 0, 1]


@pytest.mark.parametrize(("grain", "weight"), [(0.2, 1), (0.65, 0.5), (0.75, 0)])
def test_part_with_less_grain_than_both_neighbours_has_the_error_of_an_interpolation(grain, weight):
    chequered = (-1.0) ** (torch.arange(96) + torch.arange(96)[:, None])
    before, after = chequered, 2 * chequered + 5
    assert interpolation_error(before, after)[48, 48] == pytest.approx(0.6 * 5, rel=0.01)
    error = filling_error(before, grain * chequered, after)[48, 48]
    assert error == pytest.approx(weight * np.hypot(0.6 * 5, 4 / 8**0.5), abs=0.03)
