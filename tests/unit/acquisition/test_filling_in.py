"""Damaged pixels are estimated from the nearest intact ones along z, and joined to their surroundings."""

from types import SimpleNamespace

import numpy as np
import pytest
from scipy.ndimage import gaussian_filter

from emdiffuse.acquisition.defects import local_repair
from emdiffuse.acquisition.defects.damage_search import Damage
from emdiffuse.acquisition.defects.local_repair import RepairedSource, _BlankedSource, _IntactPixels
from emdiffuse.acquisition.defects.thumbnails import BinnedArea
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.readers.corrected import Corrections

Z, Y, X = np.indices((7, 20, 30), np.float32)
NAN = np.nan


def stack(values, *boxes):
    source = ArraySource(values)
    mask = np.zeros(values.shape, bool)
    for box in boxes:
        mask[box] = True
    source.damage = SimpleNamespace(read=lambda z0, z1, y, x: mask[z0:z1, y, x])
    return source


def test_masked_and_detected_damage_is_blanked_above_the_data_bar():
    source = stack(Z + 1, np.s_[2, 12:, :4])
    source.bar = 5
    outline = np.int32([[[6, 3]], [[8, 3]]])
    blanked = _BlankedSource(source, Corrections(), [Damage(BinnedArea(source.valid, 1), 1, outline, True)])
    expected = Z + 1
    expected[2, 12:15, :4] = expected[1, 3, 6:9] = 0
    np.testing.assert_array_equal(blanked.read(1, 4, slice(2, 20)), expected[1:4, 2:])
    assert not blanked.damaged(2, np.s_[16:20, 0:9]).any()
    np.testing.assert_array_equal(blanked.intact(2, np.s_[11:13, 3:5]), [[3, 3], [NAN, 3]])


def test_intact_pixels_are_interpolated_linearly_and_continue_beyond_the_edge():
    blanked = _BlankedSource(stack(Y**2 + 1000 * X, np.s_[3, 10, 10]), Corrections(), [])
    np.testing.assert_array_equal(
        blanked.intact_at(3, np.array([[[2.5, 3], [5.5, 7.5]]])), [[3006.5, 7530.5]]
    )
    positions = np.array([[[-4, -2], [40, 50], [9.5, 10]]])
    np.testing.assert_array_equal(blanked.intact_at(3, positions), [[0, 29361, NAN]])


@pytest.mark.parametrize(
    ("damaged", "box"),
    [(np.s_[3, 8:10], np.s_[8:12, 10:16]), (np.s_[3, 8:11], np.s_[2:18, 4:22]), (3, np.s_[0:20, 0:30])],
)
def test_surroundings_are_widened_until_half_of_them_is_intact(damaged, box):
    area, _ = RepairedSource(stack(Z, damaged), Corrections())._surroundings(3, np.s_[8:12, 10:16])
    assert area.box == box


def test_neighbours_are_warped_by_their_match_about_the_centre_of_the_thumbnail(monkeypatch):
    def match_thumbnails(fixed, moving, any_angle):
        assert any_angle
        is_matched = moving.mean() > 4000
        return SimpleNamespace(affine=lambda points: (1, 2) - points) if is_matched else None

    monkeypatch.setattr(local_repair, "match_thumbnails", match_thumbnails)
    monkeypatch.setattr(BinnedArea, "of", lambda box: BinnedArea(box, 2))
    values = 1000 * Z + 30 * Y + X
    source = RepairedSource(stack(values), Corrections(missing=(4,)))
    (near, plain), (far, rotated) = source._neighbours(2, np.s_[4:10, 6:14], range(3, 6))
    assert (near, far) == (1, 3)
    np.testing.assert_array_equal(plain, values[3, 4:10, 6:14])
    np.testing.assert_array_equal(rotated, values[5, 6:12, 10:18][::-1, ::-1])


def test_nearest_intact_pixel_is_taken_from_at_most_four_slices():
    slices = [(n + 2, np.where(np.arange(6) <= n, 10.0 + n, NAN)) for n in range(6)]
    side = local_repair._nearest_intact(np.zeros(6), np.ones(6, bool), slices)
    np.testing.assert_allclose(side, [[10, 11, 12, 13, 0, 0], [1 / 2, 1 / 3, 1 / 4, 1 / 5, 0, 0]])
    remaining = iter(slices)
    local_repair._nearest_intact(np.zeros(6), np.arange(6) < 2, remaining)
    assert len(list(remaining)) == 4


@pytest.mark.filterwarnings("error")
def test_flow_is_a_second_candidate_only_if_both_sides_are_intact_everywhere(monkeypatch):
    def flow(first, second):
        return SimpleNamespace(at=lambda position: (first[0], second[0], position))

    def side(value, weights):
        return _IntactPixels(np.full(4, value), np.array(weights))

    monkeypatch.setattr(local_repair, "FlowInterpolator", flow)
    (linear,) = local_repair._interpolations(side(10, [3, 1, 0, 0]), side(30, [1, 0, 1, 0]))
    np.testing.assert_array_equal(linear, [15, 10, 30, NAN])
    assert local_repair._interpolations(side(10, [3] * 4), side(30, [1] * 4))[1] == (10, 30, 0.25)
    assert len(local_repair._interpolations(side(10, [3] * 4), side(30, [1, 1, 1, 0]))) == 1
    assert len(local_repair._interpolations(side(10, [3, 3, 3, 0]), side(30, [1] * 4))) == 1


def test_candidate_and_smoothing_that_fit_the_intact_pixels_are_chosen():
    wrong, right = np.random.default_rng(0).normal(100, 20, (2, 40, 60)).astype(np.float32)
    truth = gaussian_filter(right, 1.4) + 50
    image = truth.copy()
    image[10:20, 15:40] = NAN
    np.testing.assert_allclose(local_repair._best_estimate([wrong, right], image), truth, atol=0.7)


def test_estimate_joins_the_intact_pixels_and_is_unknown_where_no_neighbour_is_intact():
    image = np.where(np.arange(300) < 150, np.float32(80), np.float32(120)) * np.ones((8, 1), np.float32)
    truth = image.copy()
    image[:, 30:36] = image[:, 260:266] = NAN
    plain = np.full_like(image, 20)
    plain[4, 33] = truth[4, 33] = NAN
    estimate = local_repair._best_estimate([plain], image)
    np.testing.assert_allclose(estimate[:, 250:], 120, atol=0.5)
    np.testing.assert_allclose(estimate[:, :50], truth[:, :50], atol=0.5)
    assert local_repair._best_estimate([plain], image * NAN) is plain


@pytest.mark.parametrize(
    ("damaged", "levels"),
    [
        (slice(1, 2), [10]),
        (slice(0, 1), [10]),
        (slice(6, 7), [50]),
        (slice(2, 4), [20, 30]),
        (slice(7), [7] * 7),
    ],
)
def test_damage_is_filled_in_tile_by_tile_by_the_distance_of_intact_slices(monkeypatch, damaged, levels):
    monkeypatch.setattr(local_repair, "TILE_SIDE", 16)
    monkeypatch.setattr(local_repair, "HALO_WIDTH", 2)
    monkeypatch.setattr(local_repair, "match_thumbnails", lambda *images, any_angle: None)
    monkeypatch.setattr(local_repair, "_best_estimate", lambda candidates, image: candidates[0])
    box = np.s_[damaged, 3:18, 10:20]
    values = 10 * Z + X
    expected = values.copy()
    values[box] = 7 + X[box]
    expected[box] = np.reshape(levels, (-1, 1, 1)) + X[box]
    source = RepairedSource(stack(values, box), Corrections())
    np.testing.assert_allclose(
        source.read(0, 7, slice(5, 20), slice(12, 25)), expected[:, 5:, 12:25], atol=1e-4
    )
    assert source.correction_history == "filled in "
