"""The output slices over which a correction is spread, and those that it needs."""

from fractions import Fraction

import numpy as np
import pytest
import torch
from made_up_plans import plan_for, tissue, volume_of

from emdiffuse.core.batch import Batch
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.restoration.corrections import reach, surfaces

THIN = SliceGrid(4, Fraction(3))
THICK = SliceGrid(9, Fraction(4), missing=(6,), thickness=Fraction(1))


@pytest.mark.parametrize(
    ("grid", "z", "weights"),
    [
        (THIN, 0, {1: 2, 2: -1}),
        (THIN, 3, {2: 0.5, 4: 0.5}),
        (THIN, 4, {}),
        (THIN, 9, {8: 2, 7: -1}),
        (SliceGrid(3, Fraction(2)), 0, {}),
        (SliceGrid(2, Fraction(3, 2)), 0, {}),
    ],
)
def test_real_slice_is_evened_only_from_generated_ones(grid, z, weights):
    assert reach.even_weights(grid, z) == weights


@pytest.mark.parametrize(
    ("zs", "slices"),
    [
        (slice(0, 4), [0, 1]),
        (slice(8, 12), [1, 2, 3]),
        (slice(7, 13), [0, 1, 2, 3, 4]),
        (slice(28, 36), [7, 8]),
    ],
)
def test_residuals_of_the_trusted_adjacent_slices_reach_a_range(zs, slices):
    assert reach.contributing_thick_slices(THICK, zs) == slices


@pytest.mark.parametrize(
    ("thickness", "sampler", "expected"),
    [
        (0, {}, np.s_[8:13, 30:40, 10:20]),
        (0, {"even": True}, np.s_[7:14, 30:40, 10:20]),
        (1, {"consistent": True}, np.s_[4:20, 30:40, 10:20]),
        (0, {"samples": 2, "smooth_uncertainty": True}, np.s_[8:13, 6:60, 0:44]),
    ],
)
def test_box_is_extended_by_what_the_sampler_needs(thickness, sampler, expected):
    plan = plan_for(volume_of(tissue(7, 60, 50), thickness=thickness), sampler=sampler)
    assert reach.required_box(plan, np.s_[8:13, 30:40, 10:20]) == expected


@pytest.mark.parametrize(("outer", "is_surface"), [(0.3, False), (0.9, True)])
def test_gap_at_a_surface_gets_the_interpolated_brightness_and_keeps_its_detail(outer, is_surface):
    condition = torch.tensor([0.25, 0.2, 0.3, outer])[None, :, None, None].expand(1, 4, 16, 24)
    detail = 0.1 * (-1) ** torch.arange(24).expand(2, 16, 24)
    restored = torch.tensor([0.5, -0.5])[:, None, None] + detail
    with torch.inference_mode():
        gap = Batch.of_gaps(condition, torch.tensor([0.25, 0.5]), 4)
        result = surfaces.with_measured_brightness(restored, gap)
    interpolated = torch.tensor([0.225, 0.25])[:, None, None]  # a quarter and half of the way from 0.2 to 0.3
    np.testing.assert_allclose(result, interpolated + detail if is_surface else restored, atol=1e-5)
