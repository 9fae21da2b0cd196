"""Patches are placed, located and weighted as an independent calculation says."""

import numpy as np
import pytest
from scipy import ndimage, stats

from emdiffuse.imaging.slice_matching import patches
from emdiffuse.imaging.slice_matching.patches import (
    PatchGrid,
    PatchMatches,
    PatchSearch,
    correlate,
    normalised_texture,
    refined_peaks,
    robust_fit,
    robust_weights,
    significance_of,
)

WIDE = PatchGrid((1064, 1320), 2)
"""17 x 21 patches that are 64 pixels apart, and do not overlap."""
SMALL = PatchGrid((104, 232), 2)
"""4 x 9 patches that overlap."""
CHANCE = np.pi * patches.AGREEMENT_RADIUS**2 / (2 * patches.SEARCH_RADIUS - 1) ** 2
"""Probability that a random peak inside the search area agrees with a given point."""


def texture(*size):
    return ndimage.gaussian_filter(np.random.default_rng(0).standard_normal(size, np.float32), 1.5) * 5


def matches_with(grid, residuals, correlations):
    residuals = np.broadcast_to(residuals, grid.centres.shape).astype(np.float16)
    correlations = np.broadcast_to(correlations, grid.centres.shape[:2]).astype(np.float16)
    return PatchMatches(grid, np.eye(2), np.zeros(2), residuals, correlations)


def counted(agreeing, scattered=0, weak=0, grid=WIDE):
    """Return matches with these numbers of patches; all others show nothing."""
    shape = grid.centres.shape
    counts = [agreeing, scattered, weak, shape[0] * shape[1] - agreeing - scattered - weak]
    residuals = np.repeat([(2, -2), (0, 7), (0, 0), (0, 0)], counts, axis=0)
    correlations = np.repeat([0.75, 0.5, 0.25, 0], counts)
    return matches_with(grid, residuals.reshape(shape), correlations.reshape(shape[:2]))


def test_texture_has_the_same_contrast_everywhere_and_ends_before_padding():
    image = 100 + texture(60, 120) * np.linspace(1, 9, 120, dtype=np.float32)
    image[:, 100:] = 7
    result = normalised_texture(image)
    assert np.corrcoef(result[:, :80].ravel(), texture(60, 120)[:, :80].ravel())[0, 1] > 0.9
    assert [np.abs(part).mean() for part in np.hsplit(result[:, :80], 2)] == pytest.approx([1, 1], abs=0.1)
    assert result.dtype == np.float32 and not result[:, 97:].any()


@pytest.mark.parametrize(
    ("grid", "rows", "columns", "overlap"),
    [
        (WIDE, range(0, 513, 32), range(0, 641, 32), 1),
        (SMALL, [0, 10, 21, 32], range(0, 97, 12), 36 * 40**2 / (104 * 232)),
        (PatchGrid((16, 50), 1), [0], range(0, 31, 6), 3),
    ],
)
def test_patches_reach_from_edge_to_edge_and_lie_closer_in_a_small_field(grid, rows, columns, overlap):
    assert [lines.tolist() for lines in grid.corners] == [list(rows), list(columns)]
    assert grid.centres[0, 0].tolist() == [10 * grid.binning - side / 2 for side in grid.size]
    assert grid.centres[0, -1, 1] == -grid.centres[0, 0, 1]
    assert grid.overlap == pytest.approx(overlap)


@pytest.mark.parametrize(("side", "count"), [(10, 17 * 21), (300, 5 * 6), (5000, 1)])
def test_regions_hold_each_patch_once(side, count):
    visits = np.zeros((17, 21))
    for region in WIDE.regions(side):
        visits[region] += 1
    assert len(WIDE.regions(side)) == count and (visits == 1).all()


def test_values_are_interpolated_between_patches_and_continued_beyond_them():
    positions = np.array([[(-512, -640), (16, -40), (-900, 900)]], float)
    expected = [[(-512, -640), (16, -40), (-512, 640)]]
    np.testing.assert_allclose(WIDE.sample(WIDE.centres, positions), expected)
    assert np.array(WIDE.nearest(positions)).tolist() == [[[0, 8, 0]], [[0, 9, 20]]]


@pytest.mark.parametrize("grid", [WIDE, SMALL])
@pytest.mark.parametrize(("agreeing", "scattered"), [(13, 10), (4, 0), (2, 20)])
def test_significance_is_the_binomial_score_of_the_patches_beyond_three(grid, agreeing, scattered):
    matches = counted(agreeing, scattered, weak=7, grid=grid)
    successes, trials = max(agreeing - 3, 0), agreeing + scattered - 3
    chance = stats.binom(trials, CHANCE)
    assert matches.agreement == successes / trials
    score = (successes - chance.mean()) / chance.std()
    assert significance_of(matches) == pytest.approx(score / np.sqrt(grid.overlap))


def test_similarity_is_the_mean_of_the_patches_that_show_something():
    assert counted(4, 2, 4).similarity == 0.5
    assert counted(1).similarity == 0.75
    guess = PatchMatches.from_affine(SMALL, np.eye(2), np.zeros(2))
    assert guess.similarity == guess.agreement == guess.significance == significance_of(None) == 0


def test_match_convinces_if_it_is_significant_and_a_third_of_the_field_agrees():
    assert counted(7).is_convincing and not counted(6).is_convincing
    assert counted(20, weak=39).is_convincing and not counted(20, weak=40).is_convincing
    assert not counted(20, scattered=35).is_convincing
    assert not counted(7, grid=SMALL).is_convincing


def test_match_is_broad_if_its_patches_fill_one_and_a_half_rows():
    assert counted(15, weak=85).is_broad
    assert not counted(14, weak=86).is_broad


def test_spread_of_equally_good_patches_is_their_mean_and_deviation():
    correlations = np.zeros((17, 21))
    correlations[:4, :9] = 0.75
    spread = matches_with(WIDE, (1.5, -2), correlations).spread
    positions = WIDE.centres[:4, :9].reshape(-1, 2)
    np.testing.assert_allclose(
        [spread.centre, spread.radii], [positions.mean(0), positions.std(0)], atol=0.01
    )
    assert spread.scatter == pytest.approx(2.5 / np.sqrt(2))  # along one axis
    assert spread.error == pytest.approx(spread.scatter / np.sqrt(4 * 9 - 3), rel=0.01)  # the map takes three


def test_patches_of_a_doubtful_match_count_less_but_never_nothing():
    assert 0 < counted(2).spread.effective_count < counted(5, scattered=15).spread.effective_count < 2


def test_overlapping_patches_count_as_one():
    count = matches_with(SMALL, (1, 0), 0.75).spread.effective_count
    assert count == pytest.approx(104 * 232 / 40**2 - 3, rel=0.03)


@pytest.mark.parametrize(("grid", "period"), [(WIDE, 1), (SMALL, 2)])
def test_roughness_compares_the_nearest_patches_that_do_not_overlap(grid, period):
    rows, columns = np.indices(grid.centres.shape[:2]) // period
    residuals = (-1.0) ** (rows + columns)[..., None] * (3, 4) + (20, -10)
    correlations = np.full(rows.shape, 0.75)
    residuals[2, 3], correlations[2, 3] = 50, 0.25
    assert matches_with(grid, residuals, correlations).roughness == pytest.approx(5)


def test_local_displacements_skip_outliers_fill_holes_and_fade_far_from_tissue():
    residuals = np.tile([3.0, -2.0], (17, 21, 1))
    correlations = np.full((17, 21), 0.75)
    residuals[3, 3] = 12
    residuals[8:13, 2:7], correlations[8:13, 2:7] = -9, 0.25
    correlations[:, 10:] = 0
    found = matches_with(WIDE, residuals, correlations).local_displacements(WIDE.centres, sigma=0.5)
    np.testing.assert_allclose(found[:, :10], np.broadcast_to((3, -2), (17, 10, 2)), atol=0.2)
    assert found[..., 0].max() < 3.05
    assert np.abs(found[:, 18:]).max() < 0.01


def test_weights_fall_with_the_residual_and_rise_with_the_correlation():
    residuals = np.array([(0, 0), (0, -2), (0, 3), (30, 40), (0, 0), (0, 0)])
    correlations = np.array([1, 1, 1, 1, 0.5, 0.1], np.float16)
    exact, near, further, outlier, weaker, chance = robust_weights(residuals, correlations)
    assert 1 == exact > near > further > 0.25 == weaker > 0.01 > outlier > chance == 0
    assert robust_weights(residuals, correlations / 8).tolist() == [0] * 6


def test_fit_is_not_pulled_by_patches_that_stay_where_they_are():
    design = np.column_stack([WIDE.centres.reshape(-1, 2), np.ones(17 * 21)])
    truth = np.array([(0.002, -0.001), (0.003, 0.001), (4, -3)])
    motions = design @ truth
    motions[: 5 * 21] = 0
    fitted = robust_fit(design, motions, np.ones(len(design), np.float16))
    np.testing.assert_allclose(design @ fitted, design @ truth, atol=0.01)


def test_patches_on_one_line_say_nothing_about_the_direction_across_it():
    design = np.column_stack([np.full(21, 30), WIDE.centres[0, :, 1], np.ones(21)])
    truth = np.array([(0, 0), (0.003, 0.001), (4, -3)])
    np.testing.assert_allclose(robust_fit(design, design @ truth, np.ones(21, np.float16)), truth, atol=1e-5)


@pytest.mark.parametrize("peak", [(0.3, -0.2), (-5.2, 4.9), (5.3, -4.8)])
def test_peak_of_an_oblique_ridge_is_found_exactly(peak):
    y, x = np.mgrid[-6:7, -6:7] - np.reshape(peak, (2, 1, 1))
    surface = 1 - (0.03 * y**2 + 0.02 * x**2 + 0.025 * y * x)
    shifts, heights = refined_peaks(np.stack([surface, surface.T]))
    np.testing.assert_allclose(shifts, [peak, peak[::-1]], atol=1e-9)
    assert heights.tolist() == [surface.max()] * 2


def test_peak_beyond_the_search_area_stays_on_its_border():
    y, x = np.mgrid[-6:7, -6:7]
    shifts, _ = refined_peaks(-((y[None] + 8.0) ** 2) - (x - 1.25) ** 2)
    assert shifts.tolist() == [[-6, 1.25]]


@pytest.mark.parametrize("padded", ["patch", "area"])
@pytest.mark.parametrize(("rows", "expected"), [(7, 1), (9, 0)])
def test_padding_does_not_lower_a_correlation_until_it_hides_too_much(padded, rows, expected):
    area = 3 * np.sign(texture(1, 32, 32))
    patch = area[:, 6:26, 6:26] / 2
    if padded == "patch":
        patch[:, :rows] = 0
    else:
        area[:, : 6 + rows] = 0
    assert correlate(patch, area)[0, 6, 6] == pytest.approx(expected, abs=1e-4)


def reader_of(image):
    padded = np.pad(image, 40)
    return lambda box: padded[tuple(slice(side.start + 40, side.stop + 40) for side in box)]


def test_long_residuals_do_not_overflow():
    assert matches_with(WIDE, (300, 400), 0.75).spread.scatter == pytest.approx(500 / np.sqrt(2))


def searched(first, second, guess, regions=(np.s_[:, :],)):
    search = PatchSearch(SMALL, guess)
    for region in regions:
        search.run(reader_of(first), reader_of(second), region)
    return search.result()


@pytest.mark.parametrize(
    "pose",
    [np.eye(2), np.diag([1.0, -1]), np.array([[1, 0.1], [0, 1]])],
    ids=["upright", "mirrored", "sheared"],
)
def test_search_finds_an_affine_map_in_any_regions_and_batches(pose, monkeypatch):
    image = texture(52, 116)
    linear = np.array([[1.01, 0.015], [-0.02, 0.99]]) @ pose
    shift = np.array([2.6, -5])
    centre = np.array([25.5, 57.5])
    inverse = np.linalg.inv(linear)
    moved = ndimage.affine_transform(image, inverse, centre - inverse @ (centre + shift / 2))
    guess = PatchMatches.from_affine(SMALL, pose, np.array([-1.0, -2.0]))
    image[:20, :20] = 0
    whole = searched(image, moved, guess)
    np.testing.assert_allclose(whole.affine(SMALL.centres), SMALL.centres @ linear.T + shift, atol=0.3)
    assert np.abs(whole.residuals[2:]).mean() < 0.15 and whole.similarity > 0.85

    monkeypatch.setattr(patches, "BATCH_PATCHES", 4)
    in_parts = searched(image, moved, guess, SMALL.regions(200))
    np.testing.assert_allclose(in_parts.residuals, whole.residuals, atol=0.01)
    np.testing.assert_allclose(in_parts.correlations, whole.correlations, atol=0.01)


def test_peak_on_the_border_of_the_search_is_no_match():
    image = texture(52, 116)
    matches = searched(image, np.roll(image, 6, 1), PatchMatches.from_affine(SMALL, np.eye(2), np.zeros(2)))
    assert (
        0
        < matches.correlations[:, :-1].min()
        <= matches.correlations[:, :-1].max()
        < patches.CHANCE_CORRELATION
    )


def test_search_without_a_match_keeps_its_guess():
    image = texture(52, 116)
    matches = searched(image, 0 * image, PatchMatches.from_affine(SMALL, np.eye(2), np.array([3.0, 1.0])))
    assert matches.shift.tolist() == [3, 1] and matches.linear.tolist() == [[1, 0], [0, 1]]


@pytest.mark.parametrize(("binning", "expected"), [(4, (8, -4)), (2, (0, 0))])
def test_search_follows_the_local_motion_of_a_coarser_level_in_whole_bins(binning, expected):
    search = PatchSearch(SMALL, matches_with(PatchGrid(SMALL.size, binning), (7.4, -4.6), 0.75))
    np.testing.assert_array_equal(search.positions, SMALL.centres + expected)
