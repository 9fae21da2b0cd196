"""The verdicts on a cell, from made-up measures of it and its neighbours."""

from dataclasses import replace

import numpy as np
import pytest
import torch
from made_up_plans import GivenStatistics, plan_for, tissue, volume_of

from emdiffuse.decision.steps import Denoise, FillGaps
from emdiffuse.restoration.corrections import trust
from emdiffuse.restoration.corrections.filled_in import filling_error, interpolation_error
from emdiffuse.restoration.corrections.trust import NeighbourMeasures

CLEAN, NOISY = 0.04, 0.5
"""Noise relative to the contrast: that of averaged FIB-SEM slices, and twice that of serial sections."""


def verdicts(noise, thickness=1, cubic=False, pixel=10, darkness=1.0, distrust=1, slices="noisy", shown=True):
    """Return the verdicts on a cell with this noise, relative to its contrast."""
    statistics = GivenStatistics(
        (3, 1, 1), tissue=1, contrast=10, noise=10 * noise, grain=1, darkness=darkness
    )
    volume = replace(volume_of(tissue(3, 4, 6), 4 * pixel, pixel, thickness=thickness), record=statistics)
    step = Denoise(slices, shown_in_result=shown)
    plan = plan_for(volume, filling=FillGaps(cubic, distrust), denoiser="emdiffuse-n", denoising=step)
    return trust.CellVerdicts(*np.ravel(trust.judge_cells(plan, volume, 1, np.s_[0:1, 0:1])))


@pytest.mark.parametrize("keys", [{}, {"thickness": 0}, {"cubic": True}, {"pixel": 20}], ids=str)
def test_only_noisy_slices_are_denoised_and_distrusted(keys):
    assert verdicts(CLEAN, **keys)[:3] == (0, 0, 1)
    denoised, replaced, trusted, _ = verdicts(NOISY, **keys)
    assert (denoised, trusted) == (1, 0) and replaced > 0.5


def test_noisier_slice_is_replaced_more_and_trusted_less():
    denoised, replaced, trusted, _ = np.transpose([verdicts(n) for n in np.linspace(0, NOISY, 50)])
    assert set(denoised) == {0, 1}  # the network would take a partly denoised slice for clean
    assert all(np.diff(replaced) >= 0) and all(np.diff(trusted) <= 0)
    assert len(set(replaced)) > 3 and len(set(trusted)) > 3


@pytest.mark.parametrize(
    ("noise", "pixel", "is_denoised"), [(0.1, 4, False), (0.25, 4, True), (0.25, 40, False), (0.9, 200, True)]
)
def test_fine_tissue_of_large_pixels_does_not_pass_for_noise_but_heavy_noise_does(noise, pixel, is_denoised):
    denoised, replaced, *_ = verdicts(noise, pixel=pixel)
    assert denoised == is_denoised and (replaced > 0) == is_denoised


@pytest.mark.parametrize("pixel", [10, 20])
def test_slices_are_denoised_sooner_if_they_are_thick_or_will_be_interpolated(pixel):
    def count_denoised(**keys):
        return sum(verdicts(noise, pixel=pixel, **keys).denoised > 0 for noise in np.linspace(0, NOISY, 25))

    assert count_denoised(thickness=0) < count_denoised(thickness=1)
    assert count_denoised(thickness=0) < count_denoised(thickness=0, cubic=True) < count_denoised(cubic=True)


@pytest.mark.parametrize(
    ("noise", "keys", "expected"),
    [
        (NOISY, {"distrust": 0.25}, (1, 1, 0.75)),
        (NOISY, {"shown": False}, (1, 0, 0)),
        (NOISY, {"slices": "none"}, (0, 0, 0)),
        (CLEAN, {"slices": "all"}, (1, 1, 1)),
    ],
)
def test_settings_come_before_the_noise(noise, keys, expected):
    assert verdicts(noise, **keys)[:3] == expected


def test_only_bright_membranes_are_inverted():
    assert [verdicts(CLEAN, darkness=darkness).inverted for darkness in (-1, 1)] == [1, 0]


CELL = (1, 10, 2, 2, 0)
"""The measures of tissue with a relative noise of 0.2."""
BLANK = (np.nan,) * 5


def pooled_noise(cells):
    """Return the relative noise of the middle one of the cells at one place in seven slices."""
    return trust.relative_noise(NeighbourMeasures(*np.transpose(cells)), span=100)


@pytest.mark.parametrize(("tissue", "grain", "is_pooled"), [(1, 1, True), (1, 3, False), (0, 1, False)])
def test_noise_is_pooled_only_with_tissue_of_a_similar_grain(tissue, grain, is_pooled):
    """The cell has a relative noise of 0.2, and the one before it of 0.6."""
    pooled = pooled_noise([BLANK, BLANK, (tissue, 10, 6, 2 * grain, 0), CELL, BLANK, BLANK, BLANK])
    assert 0.3 < pooled < 0.6 if is_pooled else pooled == pytest.approx(0.2)


@pytest.mark.parametrize(
    "cells",
    [
        [CELL] * 3 + [(1, 150, 2, 2, 0)] + [CELL] * 3,
        [(1, 150, 2, 2, 0)] * 3 + [CELL] * 4,
        [(0, 2, 2, 2, 0)] * 3 + [CELL] + [(0, 2, 2, 2, 0)] * 3,
        [CELL] * 3 + [(1, 40, 8, 8, 0)] + [CELL] * 3,
    ],
    ids=["particles", "particles nearby", "tissue between resin", "another gain"],
)
def test_noise_is_judged_against_the_contrast_of_the_tissue(cells):
    assert pooled_noise(cells) == pytest.approx(0.2)


def test_part_with_less_grain_than_both_neighbours_has_the_error_of_an_interpolation():
    chequered = (-1.0) ** (torch.arange(96) + torch.arange(96)[:, None])
    before, after = chequered, chequered + 5
    error = interpolation_error(before, after)[48, 48]
    assert 0.5 * 5 < error < 0.87 * 5  # between that of a random walk, and that of unrelated slices
    assert filling_error(before, 0.1 * chequered, after)[48, 48] >= error
    assert not filling_error(before, chequered + 2, after).any()
