"""The output slices over which a correction is spread, and those that it needs."""

from fractions import Fraction

import numpy as np
import pytest
import torch
from made_up_plans import plan_for, tissue, volume_of

from emdiffuse.core.batch import Batch
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.restoration.corrections import consistency, reach, surfaces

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


def test_residual_is_spread_as_a_triangle_with_a_parabola_in_each_slice():
    start, fractions = consistency.smooth_profile(THICK, 2)
    triangle = np.array([0, 0, 1, 3, 5, 7, 7, 5, 3, 1, 0, 0]) / 8
    parabolas = np.kron([-1 / 8, 1 / 4, -1 / 8], np.array([7, 15, 15, 7]) / 11)
    assert start == 4 and fractions == pytest.approx(triangle + parabolas)


@pytest.mark.parametrize(("outer", "weight"), [(0.35, 0), (0.425, 0.5), (0.9, 1)])
def test_gap_gets_the_interpolated_brightness_as_far_as_its_slices_differ(outer, weight):
    condition = torch.tensor([0.25, 0.2, 0.3, outer, 9])[None, :, None, None].expand(1, 5, 16, 24)
    restored = torch.tensor([0.5, -0.5])[:, None, None] + 0.1 * (-1) ** torch.arange(24).expand(16, 24)
    with torch.inference_mode():
        result = surfaces.with_measured_brightness(
            restored, Batch.of_gaps(condition, torch.tensor([0.25, 0.5]), 4)
        )
    np.testing.assert_allclose(
        result, restored + weight * torch.tensor([-0.275, 0.75])[:, None, None], atol=1e-5
    )


def test_brightness_is_measured_in_bins_and_interpolated_between_their_centres():
    image = torch.arange(16 * 24.0).reshape(1, 16, 24)
    bins = surfaces._bin_means(image)
    assert bins.tolist() == [[[87.5, 95.5, 103.5], [279.5, 287.5, 295.5]]]
    np.testing.assert_allclose(
        surfaces._upsample(bins, 16, 24)[:, 4:12, 4:20], image[:, 4:12, 4:20], rtol=1e-5
    )
