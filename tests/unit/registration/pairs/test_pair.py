"""What the registration of a pair decides, given the maps and the correlations that its steps find."""

from unittest import mock

import numpy as np
import pytest

from emdiffuse.imaging.warping import identity_map, translation
from emdiffuse.registration.pairs import pair
from emdiffuse.registration.pairs.homography import Homography
from emdiffuse.registration.pairs.pair import RegistrationError, RegistrationLimits, check_pair, register_pair

FIXED, MOVING = np.random.default_rng(0).integers(1, 255, (2, 8, 10), np.uint8)
POSITIONS = identity_map((8, 10))
Y, X = POSITIONS
EVERYWHERE = np.ones((8, 10), bool)
IDENTITY = Homography(np.eye(3), 20)


def field(y, x, shape=(8, 10)):
    return np.stack([np.broadcast_to(y, shape), np.broadcast_to(x, shape)]).astype(np.float32)


def replace_steps(monkeypatch, **results):
    """Let each named function of the module return a list of results in turn."""
    for name, values in results.items():
        monkeypatch.setattr(pair, name, mock.Mock(side_effect=values))


@pytest.fixture
def registered(monkeypatch):
    """A function that registers the pair, given the displacement (y, x) that its tiles find.

    The correlations are those before, after the homography, after the flow, and after the mean shift alone.
    """

    def register(
        move=(1, 2),
        correlations=(0.4, 0.5, 0.7, 0.6),
        coarse=IDENTITY,
        covered=EVERYWHERE,
        tissue=(EVERYWHERE, EVERYWHERE),
        disagreement=None,
        dropped=(),
        moving=MOVING,
        **limits,
    ):
        quality = {"forward_backward": disagreement, "tiles": {"dropped": dict(dropped)}}
        replace_steps(
            monkeypatch,
            coarse_homography=[coarse],
            tissue_mask=tissue,
            _register_tiles=[(POSITIONS + field(*move), covered, quality)],
            _warped_correlation=correlations,
        )
        return register_pair(FIXED, moving, None, RegistrationLimits(**limits))

    return register


def test_result_has_the_warped_image_and_counts_the_masked_part_of_the_tissue(registered):
    result = registered(covered=X > 2, tissue=(X > 1, Y < 4))
    np.testing.assert_array_equal(result.moving[:7, :8], MOVING[1:, 2:], strict=True)
    np.testing.assert_array_equal(result.mask, (X > 2) & (X < 8) & (Y < 7))
    np.testing.assert_array_equal(result.displacement, field(1, 2))
    assert result.quality == {
        "forward_backward": None,
        "tiles": {"dropped": {}},
        "ncc": {"before": 0.4, "homography": 0.5, "after": 0.7},
        "displacement": pytest.approx({"median": 5**0.5, "percentile_95": 5**0.5}),
        "rejected": 3 / 8,
        "inliers": 20,
        "magnification": 1,
        "changed": True,
    }


def test_images_without_common_tissue_are_judged_as_a_whole(registered):
    assert registered(tissue=(X < 5, X >= 5)).quality["rejected"] == pytest.approx(1 - 56 / 80)


@pytest.mark.parametrize(("after", "move"), [(0.5, (1, 2)), (0.49, (0, -1))])
def test_homography_alone_is_used_if_the_flow_makes_the_images_less_alike(registered, after, move):
    result = registered(correlations=(0.4, 0.5, after), coarse=Homography(translation(np.array([0, -1])), 0))
    np.testing.assert_array_equal(result.displacement, field(*move))
    assert result.quality["ncc"]["after"] == 0.5


@pytest.mark.parametrize(
    ("facts", "is_only_shifted"),
    [
        ({"move": (0, 0.41)}, False),
        ({"move": (0, 0.39)}, True),
        ({"move": (0, 1), "disagreement": 0.25}, False),
        ({"move": (0, 1), "disagreement": 0.26}, True),
        ({"correlations": (0.5, 0.5, 0.5 + 2e-4, 0.6)}, False),
        ({"correlations": (0.5, 0.5, 0.5001, 0.6)}, True),
        ({"move": (0, 0.39), "moving": MOVING[:, :9]}, False),
    ],
)
def test_displacements_that_noise_explains_are_reduced_to_a_shift(registered, facts, is_only_shifted):
    assert (registered(**facts).quality["ncc"]["after"] == 0.6) == is_only_shifted


def test_shift_is_the_mean_of_the_trusted_pixels_and_gets_its_own_mask(registered):
    move = (0, np.select([X < 2, X < 4], [0.5, 1.5], 3))
    result = registered(move, covered=X < 4, disagreement=1)
    np.testing.assert_allclose(result.displacement, field(0, 1))
    np.testing.assert_array_equal(result.mask, X < 9)
    assert result.quality["rejected"] == pytest.approx(0.1)


@pytest.mark.parametrize(
    ("shift", "shifted", "is_changed"), [(0.06, 0.4, True), (0.04, 0.6, False), (0.3, 0.39, False)]
)
def test_shift_that_is_tiny_or_harmful_leaves_the_image_as_it_is(registered, shift, shifted, is_changed):
    result = registered((shift, 0), (0.4, 0.5, 0.7, shifted), covered=X > 0)
    assert result.quality["changed"] == is_changed == result.displacement.any()
    if not is_changed:
        assert (result.quality["rejected"], result.quality["ncc"]["after"]) == (0, 0.4) and result.mask.all()
        np.testing.assert_array_equal(result.moving, MOVING)


@pytest.mark.parametrize(
    ("accepted", "refused", "reason"),
    [
        ({"correlation": 0.5}, {"correlation": 0.51}, r"same field \(correlation at most 0.50\)"),
        (
            {"move": (0, 5)},
            {"move": (0, 6)},
            r"^60% of the pixels cannot be registered \(too little overlap\)",
        ),
        (
            {"covered": X < 7},
            {"covered": X < 7, "tissue": (X > 6, X > 6), "dropped": {"blank": 2, "torn": 1}},
            r"no part can be registered \(2 tile\(s\): blank, 1 tile\(s\): torn\)",
        ),
        (
            {"coarse": Homography(np.diag([1.19, 1.19, 1]), 20)},
            {"coarse": Homography(np.diag([1.21, 1.21, 1]), 20)},
            "magnification by a factor of 1.21",
        ),
        (
            {"coarse": Homography(np.diag([0.8, 0.8, 1]), 0)},
            {"coarse": Homography(np.diag([0.8, 0.8, 1]), 20)},
            "magnification by a factor of 1.25",
        ),
        ({}, {"moving": np.where(X == 3, np.nan, MOVING)}, "blank, or not finite"),
    ],
)
def test_pair_is_refused_just_beyond_each_limit(registered, accepted, refused, reason):
    assert registered(**accepted).quality["changed"]
    with pytest.raises(RegistrationError, match=reason):
        registered(**refused)


def test_displacement_is_summarised_within_the_mask():
    summary = pair._displacement_summary(field(0, 10 * Y + X), Y < 2, EVERYWHERE)
    assert summary["displacement"] == pytest.approx({"median": 9.5, "percentile_95": 18.05})
    nothing = pair._displacement_summary(field(3, 4), ~EVERYWHERE, EVERYWHERE)
    assert nothing == {"displacement": {"median": 0, "percentile_95": 0}, "rejected": 1}


def test_checked_pair_may_lie_exactly_on_its_limits(monkeypatch):
    monkeypatch.setattr(pair, "_warped_correlation", lambda *_: 0.5)
    monkeypatch.setattr(pair, "patch_spectra", lambda image: image)
    monkeypatch.setattr(pair, "correlate_patches", lambda *_: np.array([(1, -1), (2, -3)]))
    monkeypatch.setattr(pair, "subpixel_peak", tuple)
    result = check_pair(FIXED[:7], MOVING[:, :9], 5, 0.5)
    np.testing.assert_array_equal(result.moving, MOVING[:7, :9])
    assert result.mask.all() and not result.displacement.any()
    assert result.quality == {
        "ncc": {"before": 0.5, "after": 0.5},
        "displacement": {"median": 5, "percentile_95": 5},
        "rejected": 0,
        "changed": False,
    }
    with pytest.raises(RegistrationError, match=r"shifted by 5\.0 pixels"):
        check_pair(FIXED, MOVING, 4.9, 0.5)
    with pytest.raises(RegistrationError, match=r"same field \(correlation 0\.50\)"):
        check_pair(FIXED, MOVING, 5, 0.51)


@pytest.mark.parametrize(("valid", "expected"), [(Y < 2, 1), ((Y < 2) & (X > 0), 0)])
def test_correlation_needs_an_overlap_of_a_quarter(valid, expected):
    image = FIXED.astype(np.float32)
    assert pair._warped_correlation(image, 2 * image, POSITIONS, valid) == pytest.approx(expected, abs=1e-4)
    assert pair._warped_correlation(image, image, POSITIONS + field(0, 8), EVERYWHERE) == 0


@pytest.mark.parametrize(
    ("fits", "scores", "move", "inliers"),
    [
        ([None, None], [0.5, 0.4], (0, 0), 0),
        ([None, None], [0.4, 0.5], (3, -2), 0),
        ([Homography(np.eye(3), 30)], [0.4, 0.5, 0.6], (0, 0), 30),
        ([None, Homography(np.eye(3), 40)], [0.4, 0.5, 0.6], (0, 0), 40),
    ],
)
def test_coarse_map_is_the_candidate_that_correlates_best(monkeypatch, fits, scores, move, inliers):
    shift = np.array([3.0, -2.0])
    replace_steps(monkeypatch, estimate_shift=[shift], estimate_homography=fits, _warped_correlation=scores)
    best = pair.coarse_homography(FIXED, MOVING)
    assert (tuple(best.matrix[1::-1, 2]), best.inliers) == (move, inliers)


@pytest.mark.parametrize(("score", "is_refitted"), [(0.5003, True), (0.5 + 2e-4, False)])
def test_tile_gets_its_own_homography_only_for_a_significant_gain(monkeypatch, score, is_refitted):
    local = Homography(translation(np.array([1.0, 3.0])), 20)
    replace_steps(monkeypatch, estimate_homography=[local], _warped_correlation=[0.5, score])
    matrix, best = pair._refit_homography(FIXED, MOVING, np.diag([2.0, 2, 1]))
    assert (matrix[:2, 2].tolist(), best) == (([6, 2], score) if is_refitted else ([0, 0], 0.5))


@pytest.fixture
def blended(monkeypatch):
    """A function that blends two tiles of a row of eight pixels, which overlap by four."""
    monkeypatch.setattr(pair, "TILE_SIDE", 6)
    monkeypatch.setattr(pair, "TILE_OVERLAP", 4)

    def blend(*tiles):
        replace_steps(monkeypatch, _register_tile=tiles)
        coarse = Homography(translation(np.array([0.0, 10.0])), 0)
        positions, trusted, quality = pair._register_tiles(FIXED[:1, :8], MOVING, X[:1, :8] > 2, coarse, None)
        return (positions - identity_map((1, 8)))[1, 0].tolist(), trusted[0].tolist(), quality

    return blend


def tile(start, move, disagreement):
    return identity_map((1, 6)) + field(0, start + move, (1, 6)), np.full((1, 6), disagreement)


def test_tiles_fade_into_each_other_and_pixels_that_disagree_are_masked(blended):
    moves, trusted, quality = blended(tile(0, 3, 1), tile(2, 6, 2.5))
    assert moves == [3, 3, 4, 4.5, 4.5, 5, 6, 6]
    assert trusted == [True] * 6 + [False] * 2
    assert quality == {"forward_backward": 2, "tiles": {"count": 2, "dropped": {}}}
    assert [call.args[3][0, 2] for call in pair._register_tile.call_args_list] == [10, 12]


def test_dropped_tiles_are_counted_and_their_pixels_follow_the_homography(blended):
    blank = RegistrationError("blank")
    moves, trusted, quality = blended(blank, tile(2, 6, 0.5))
    assert moves == [10] * 2 + [6] * 6 and trusted == [False] * 2 + [True] * 6
    assert quality == {"forward_backward": 0.5, "tiles": {"count": 2, "dropped": {"blank": 1}}}
    assert blended(blank, blank)[2] == {
        "forward_backward": None,
        "tiles": {"count": 2, "dropped": {"blank": 2}},
    }


@pytest.fixture
def tile_with(monkeypatch):
    """A function that registers a tile, given its flows, which make the images more alike."""
    monkeypatch.setattr(pair, "refine_flow", lambda fixed, moving, flow: flow)
    monkeypatch.setattr(pair, "_refit_homography", lambda fixed, moving, matrix: (matrix, 0.5))
    monkeypatch.setattr(pair, "_warped_correlation", lambda *_: 0.9)

    def register(flows=(), shift=(0, 0), tissue=EVERYWHERE, fixed=FIXED, moving=MOVING):
        images = (image.astype(np.float32) for image in (fixed, moving))
        matrix = translation(np.array(shift, float))
        return pair._register_tile(*images, tissue, matrix, mock.Mock(side_effect=flows))

    return register


def test_tile_follows_its_flow_if_the_backward_flow_leads_back(tile_with):
    positions, disagreement = tile_with([field(1, -2), field(-1, 0.5)], shift=(2, 0), tissue=X < 9)
    np.testing.assert_allclose(positions, POSITIONS + field(3, -2), atol=1e-5)
    np.testing.assert_array_equal(disagreement, 1.5 * ((Y < 6) & (X < 9)))
    with pytest.raises(RegistrationError, match="forward and backward flow disagree"):
        tile_with([field(1, -2), field(-1, 0.4)])


def test_flow_that_does_not_help_confirms_the_homography_only_if_it_is_small(tile_with, monkeypatch):
    monkeypatch.setattr(pair, "_warped_correlation", lambda *_: 0.49)
    positions, _ = tile_with([field(0, 1.5), field(0, -1.5)], shift=(2, 0))
    np.testing.assert_array_equal(positions, POSITIONS + field(2, 0))
    with pytest.raises(RegistrationError, match="does not make the images more similar"):
        tile_with([field(1, 1.2), field(-1, -1.2)])


def test_flow_fades_into_the_median_of_the_tissue_outside_it(tile_with, monkeypatch):
    monkeypatch.setattr(pair, "gaussian_blur", lambda *_: np.select([X < 5, X < 7], [0.75, 0.125], 0))
    flow = field(np.select([X < 4, X < 5], [0.5, 1], 4.5), 0)
    positions, _ = tile_with([flow, -flow], tissue=X < 5)
    assert (positions - POSITIONS)[0, 0].tolist() == [0.5] * 4 + [1] + [1.5] * 2 + [0.5] * 3


def test_tile_without_tissue_keeps_its_homography_if_a_quarter_of_it_overlaps(tile_with):
    positions, disagreement = tile_with(shift=(6, 0), tissue=Y > 1)
    assert np.array_equal(positions, POSITIONS + field(6, 0)) and not disagreement.any()
    with pytest.raises(RegistrationError, match="outside the other image"):
        tile_with(shift=(6, 1))


@pytest.mark.parametrize("role", ["fixed", "moving"])
def test_tile_that_is_blank_in_one_image_is_dropped(tile_with, role):
    with pytest.raises(RegistrationError, match="blank"):
        tile_with(**{role: 0 * FIXED})


def test_intensity_is_fitted_within_the_mask_unless_that_is_empty(monkeypatch):
    monkeypatch.setattr(pair, "gaussian_blur", lambda image, sigma: image)
    target = 2.0 * FIXED + 7
    assert pair.fit_intensity(FIXED, np.where(X < 5, target, 0), X < 5) == pytest.approx((2, 7), abs=1e-3)
    assert pair.fit_intensity(FIXED, target, ~EVERYWHERE) == pytest.approx((2, 7), abs=1e-3)


def test_map_of_a_finer_image_has_larger_displacements():
    result = pair.RegisteredPair(MOVING, EVERYWHERE, field(1, -2), {})
    np.testing.assert_allclose(
        result.positions(3) - identity_map((24, 30)), field(3, -6, (24, 30)), atol=1e-4
    )


def test_image_with_two_levels_is_not_blank():
    assert pair._as_valid_image(X > 4).dtype == np.float32
    with pytest.raises(RegistrationError, match="blank"):
        pair._as_valid_image(X < 99)


def test_matched_image_has_the_brightness_and_contrast_of_the_other():
    ramp = (10 * X + Y).astype(np.uint8)
    np.testing.assert_allclose(pair.match_intensity(ramp, 3.0 * ramp - 20), 3.0 * ramp - 20, atol=0.01)
