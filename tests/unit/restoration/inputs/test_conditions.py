"""The pixels and the slices that a network is shown."""

import numpy as np
import pytest
from made_up_plans import RANGE, tissue, volume_of

from emdiffuse.imaging.resampling import enlarge
from emdiffuse.restoration.inputs import conditions

VALUES = tissue(9, 10, 13)


def test_condition_is_scaled_by_the_range_of_each_slice_and_mirrored():
    lows = 20.0 + np.arange(9)
    volume = volume_of(VALUES, intensity=RANGE | {"lows": lows.tolist(), "highs": (lows + 200).tolist()})
    scaled = np.pad((VALUES - lows[:, None, None]) / 100 - 1, ((0, 0), (0, 2), (0, 5)), "symmetric")
    condition = conditions.read_condition(volume, [2, 2, 3, 5], (4, 6), (8, 12))
    np.testing.assert_allclose(condition, scaled[[2, 2, 3, 5], 4:, 6:], atol=1e-6)


@pytest.mark.parametrize(("origin", "crop"), [((5, 8), np.s_[1:7, 0:7]), ((4, 9), np.s_[0:6, 1:8])])
def test_enlarged_tile_may_begin_and_end_within_an_input_pixel(origin, crop):
    covered = VALUES[3:4, 2 : 5 + origin[0] % 2, 4:8]
    expected = enlarge(np.float32(covered / 100 - 1.2), 2)[:, *crop]
    np.testing.assert_allclose(
        conditions.read_image(volume_of(VALUES), 3, origin, (6, 7), 2), expected, atol=1e-6
    )


@pytest.mark.parametrize(
    ("z", "neighbours", "trusted"),
    [(0, [0, 1, 2], (0, 0)), (4, [4, 5, 2, 6, 1, 7], (2, 5)), (8, [8, 7, 6, 5], (7, 7))],
)
def test_missing_slices_are_passed_over(z, neighbours, trusted):
    volume = volume_of(VALUES, missing=(3, 4, 8))
    assert conditions.denoising_slices(volume, z) == neighbours
    assert conditions.nearest_trusted_slices(volume, z) == trusted


def test_first_slice_stands_in_for_a_missing_second_one():
    assert conditions.nearest_trusted_slices(volume_of(VALUES, missing=(1,)), 1) == (0, 2)
