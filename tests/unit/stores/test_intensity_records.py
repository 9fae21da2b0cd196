"""The stored ranges of a volume give the range of any slice, measured or generated."""

import numpy as np
import pytest
from pydantic import ValidationError
from scipy.interpolate import Akima1DInterpolator

from emdiffuse.stores.intensity import Intensity, interpolate_ranges

RANGES = Intensity(low=5, high=45, lows=(0, 10, 40), highs=(100, 110, 140))


def ends(scaling):
    return scaling.low.tolist(), scaling.high.tolist()


@pytest.mark.parametrize(
    "fields",
    [
        {"distance": 0},
        {"lows": (1, 3), "highs": (2, 3)},
        {"matched": ((1, 3), (2, 3))},
        {"matched": ((1,), (2, 3))},
        {"steady": ((), ())},
        {"steady": ((3,), (2,))},
    ],
)
def test_any_empty_range_is_refused(fields):
    with pytest.raises(ValidationError):
        Intensity(low=0, high=1, **fields)
    assert Intensity(low=0, high=1, distance=0.5, matched=((1,), (2,))).distance == 0.5


def test_slices_beyond_the_ends_have_the_outermost_range():
    assert [ends(RANGES.at(z)) for z in (-1, 0, 1, 2, 3)] == [
        (0, 100),
        (0, 100),
        (10, 110),
        (40, 140),
        (40, 140),
    ]
    assert [ends(RANGES.at(z)) for z in (-0.5, 2.5)] == [(0, 100), (40, 140)]
    assert ends(RANGES.at()) == (5, 45) and RANGES.span == RANGES.at().span == 40
    assert ends(RANGES.at([2, 1])[1]) == ([[10]], [[110]])
    inverted = RANGES.model_copy(update={"invert": True})
    assert inverted.single_image(1) == Intensity(low=10, high=110, invert=True)
    assert inverted.single_image(3) == Intensity(low=40, high=140, invert=True)


def test_entries_follow_stretching_shifting_and_uneven_centres():
    stretched = RANGES.as_linear().stretched(2, 1).stretched(3, 0.5)
    assert stretched.as_json() == RANGES.as_json() | {"linear": True, "distance": 6, "start": 3.5}
    assert ends(stretched.at(11)) == (17.5, 117.5)
    assert ends(RANGES.as_linear().centred_at((0, 4, 6)).at(5)) == (25, 125)
    assert [ends(RANGES.stretched(*change).at(2)) for change in ((2, 0), (1, 1))] == [(10, 110)] * 2


def test_steady_ranges_are_kept_only_if_the_slices_flicker():
    matched, steady = ((1, 2), (8, 9)), ((1, 1), (8, 8))
    assert RANGES.ranges.shape == (2, 3)
    flickering = RANGES.with_matched(matched, steady)
    assert (flickering.ranges.tolist(), flickering.matched) == ([[1, 2], [8, 9]], matched)
    assert (flickering.steady, RANGES.with_matched(matched, matched).steady) == (steady, None)
    assert flickering.without_matched().as_json() == {"low": 5, "high": 45, "lows": [1, 2], "highs": [8, 9]}


@pytest.mark.parametrize("positions", [[0.3], [1.5], [3.25], [4.5, 5.75], [7.5], [8.0, 7.9]])
def test_few_positions_get_the_same_ranges_as_the_whole_curve(positions):
    ranges = np.random.default_rng(0).normal(0, 0.1, (2, 9)) + np.array([[0], [5]])
    expected = Akima1DInterpolator(range(9), ranges, axis=1, method="makima")(positions)
    np.testing.assert_allclose(interpolate_ranges(ranges, np.array(positions)), expected, atol=1e-12)


@pytest.mark.filterwarnings("error")
def test_range_stays_flat_beside_a_jump():
    low = np.array([0.1, 0.1, 0.1, 0.1, 9, 9, 9])
    assert interpolate_ranges(np.stack([low, low + 1]), np.array([0.3, 2.7, 4.5]))[0].tolist() == [
        0.1,
        0.1,
        9,
    ]


@pytest.mark.parametrize("direction", [1, -1])
@pytest.mark.parametrize(("excess", "is_cubic"), [(-0.01, True), (0.01, False)])
def test_cubic_gives_way_to_a_line_where_it_halves_the_range(excess, is_cubic, direction):
    highs = np.array([90, 42, 10, 10.4, 42, 90])[::direction]
    cubic = float(Akima1DInterpolator(range(6), highs, method="makima")(2.5))
    lows = np.full(6, 2 * cubic - 10 + excess)  # without the excess, the cubic is halfway from there to 10
    result = interpolate_ranges(np.stack([lows, highs]), np.array([2.5]))
    assert result[1] == pytest.approx(cubic if is_cubic else highs[2:4].mean())
