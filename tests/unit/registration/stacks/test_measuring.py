"""Links between slices are right, however the slices are read."""

from unittest import mock

import cv2
import numpy as np
import pytest
import tifffile
from scipy.ndimage import gaussian_filter, shift

from emdiffuse.imaging.slice_matching import matcher
from emdiffuse.imaging.slice_matching.patches import PATCH_SIDE, SEARCH_RADIUS, correlate
from emdiffuse.imaging.slice_matching.poses import find_nearby_pose, search_all_poses
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.stacks import measuring
from emdiffuse.registration.stacks.measuring import SliceMatch, StackMatches, finest_binning, pyramid_grids
from emdiffuse.runtime.journal import NO_JOURNAL, Journal
from emdiffuse.runtime.memory import ResultCache, fingerprint


def texture(*size):
    return gaussian_filter(np.random.default_rng(0).standard_normal(size, np.float32), 3)


def links_of(*images, any_angle=False):
    return list(StackMatches(ArraySource(np.stack(images)), NO_JOURNAL, any_angle=any_angle))


def test_correlations_are_those_of_opencv():
    areas = np.random.default_rng(0).standard_normal(
        (3, PATCH_SIDE + 2 * SEARCH_RADIUS, PATCH_SIDE + 2 * SEARCH_RADIUS), np.float32
    )
    patches = areas[:, 2 : 2 + PATCH_SIDE, 5 : 5 + PATCH_SIDE].copy()
    expected = [cv2.matchTemplate(*pair, cv2.TM_CCORR_NORMED) for pair in zip(areas, patches, strict=True)]
    np.testing.assert_allclose(correlate(patches, areas), expected, atol=1e-4)


@pytest.mark.parametrize(("scale", "move"), [(1e-5, (0.6, -5)), (1e20, (13, 40))])
def test_shift_is_found_at_any_distance_and_brightness(scale, move):
    image = texture(150, 211) * np.float32(scale)
    np.testing.assert_allclose(links_of(image, shift(image, move))[1].matches.shift, move, atol=0.1)


@pytest.mark.slow
def test_finest_detail_drifts_less_with_oblique_tissue(real_medulla):
    links = links_of(*real_medulla[:60].reshape(10, 6, 184, 184).mean(1, np.float32))[1:]
    of_patches = sum(link.matches.shift for link in links)
    refined = of_patches + np.sum([link.refinement for link in links], axis=0)
    assert np.hypot(*refined) < 0.9 * np.hypot(*of_patches)


def test_fixed_pattern_of_a_camera_does_not_capture_the_shift():
    image = texture(160, 160)
    pattern = np.random.default_rng(1).normal(0, image.std() / 4, image.shape).astype(np.float32)
    link = links_of(image + pattern, np.roll(image, 2, 1) + pattern)[1]
    np.testing.assert_allclose(link.matches.shift + link.refinement, (0, 2), atol=0.3)


def test_weak_match_bridges_only_a_ruined_slice(monkeypatch):
    for module in (measuring, matcher):
        monkeypatch.setattr(module, "MIN_SIGNIFICANCE", 7.5)  # so that a reproducible match counts as weak
    a, b, c = np.split(texture(384, 128), 3)
    noise = np.random.default_rng(1).standard_normal(a.shape, np.float32)
    assert links_of(a + b, noise, c + 0.8 * b)[2].earlier == 0
    assert links_of(a + b, a, c + 0.8 * b)[2].matches is None


def test_slice_is_mirrored_only_if_that_matches_clearly_better():
    image = texture(96, 96)
    assert search_all_poses(image, image[:, ::-1].copy()).mirrored
    symmetrical = image + 0.95 * image[:, ::-1]
    assert search_all_poses(symmetrical, symmetrical[:, ::-1].copy()) is None


def test_swirling_tissue_is_not_taken_for_a_rotated_section(real_data):
    volume = tifffile.imread(real_data / "medulla_training1_250.tif", key=range(159, 167))
    sections = volume[:, 63:213, 75:225].reshape(2, 4, 75, 2, 75, 2).mean((1, 3, 5), np.float32)
    assert find_nearby_pose(*sections).angle == 0


TISSUE = gaussian_filter(np.random.default_rng(0).standard_normal((160, 200), np.float32), 3)


def stack_of(depth, size=(72, 88)):
    return np.stack([TISSUE[: size[0], : size[1]] + z for z in range(depth)])


@pytest.mark.parametrize(
    ("size", "spacing", "pixel_size", "binning"),
    [
        ((900, 800), 1, None, 2),
        ((900, 800), 20, None, 5),
        ((900, 800), 10, 4, 5),
        ((900, 800), 3, 1, 6),
        ((900, 800), 20, 10, 5),
        ((900, 199), 20, None, 3),
    ],
)
def test_binning_follows_the_pixel_size_within_the_limits_of_spacing_and_field(
    size, spacing, pixel_size, binning
):
    assert finest_binning(size, spacing, pixel_size) == binning


@pytest.mark.parametrize(
    ("size", "binnings"),
    [((240, 960), [3]), ((240, 961), [12, 3]), ((961, 239), [3]), ((3841, 960), [48, 12, 3])],
)
def test_coarser_levels_are_added_while_a_field_is_long_and_a_patch_fits_across_it(size, binnings):
    assert [grid.binning for grid in pyramid_grids(size, 3)] == binnings


@pytest.mark.parametrize(("size", "is_compared"), [((40, 52), True), ((39, 90), False), ((51, 51), False)])
def test_field_of_a_single_patch_is_not_compared(size, is_compared):
    values = stack_of(3, size)
    values[2] = 0
    source = ArraySource(values)
    source.missing = (1,)
    links = [(link.earlier, link.is_blank) for link in StackMatches(source, NO_JOURNAL)]
    assert links == [(-1, False), (0, True), (1, is_compared)]


def measured(values, folder, missing=(), has_digests=True, **settings):
    """Return the links of a stack, reusing the results that are cached in a folder."""
    source = ArraySource(values)
    source.missing = missing
    digests = [fingerprint(image) for image in values] if has_digests else ()
    return list(StackMatches(source, Journal(memory=ResultCache(folder, folder)), digests, **settings))


@pytest.mark.parametrize("has_digests", [True, False])
def test_replaced_slice_at_the_end_of_a_stretch_changes_the_link_from_the_next(
    tmp_path, monkeypatch, has_digests
):
    monkeypatch.setattr(measuring, "STRETCH_SLICES", 3)
    values = stack_of(5)
    measured(values, tmp_path, has_digests=has_digests)
    values[2] = TISSUE[4:76, 2:90]
    links = measured(values, tmp_path, has_digests=has_digests)
    shifts = [link.matches.shift + link.refinement for link in links[1:]]
    np.testing.assert_allclose(shifts, [(0, 0), (-4, -2), (4, 2), (0, 0)], atol=0.1)
    assert [(link.earlier, link.z) for link in links] == [(z - 1, z) for z in range(5)]


@pytest.mark.parametrize(
    ("missing", "dependencies"),
    [((), range(8, 25)), ((7, 8, 9, 10, 24), [6, *range(11, 24)])],
)
def test_stretch_is_measured_again_only_if_a_slice_in_its_reach_or_a_setting_changes(
    tmp_path, monkeypatch, missing, dependencies
):
    def stamped_links(source, zs, needed, binning, any_angle):
        stamp = (float(source.read(0, 26).sum()), binning + any_angle)
        return [SliceMatch(z, z - 1, refinement=stamp).packed() for z in zs]

    monkeypatch.setattr(measuring, "STRETCH_SLICES", 12)
    monkeypatch.setattr(measuring, "measure_stretch", stamped_links)
    values = np.zeros((26, 2, 2), np.uint8)

    def is_measured_again(values, **settings):
        return measured(values, tmp_path, missing, **settings)[12].refinement != (0, 3)

    assert not is_measured_again(values)
    changed = np.eye(26, dtype=np.uint8)[..., None, None]
    for z in (5, 6, 7, 8, 11, 23, 24, 25):
        assert is_measured_again(values + changed[z]) == (z in dependencies), z
    assert is_measured_again(values, binning=3) and is_measured_again(values, any_angle=False)


def partners(links):
    return [link.earlier if link.matches else None for link in links]


@pytest.mark.parametrize(
    ("slices", "expected"),
    [
        ("a.a", [None, None, 0]),
        ("a.?aa", [None, None, None, 0, 3]),
        ("a???a", [None, None, None, None, 0]),
        ("abab", [None, None, 0, 1]),
        ("abb.a", [None, None, 1, None, None]),
    ],
)
def test_slice_is_linked_to_the_nearest_one_that_shows_its_tissue(slices, expected):
    """Letters are tissues, a dot is blank, and a question mark is noise."""
    random = np.random.default_rng(1)
    kinds = {"a": TISSUE[:80, :96], "b": TISSUE[80:, 104:], ".": np.zeros((80, 96), np.float32)}
    links = links_of(*(kinds.get(kind, random.standard_normal((80, 96), np.float32)) for kind in slices))
    assert partners(links) == expected
    assert [link.is_blank for link in links] == [kind == "." for kind in slices]
    assert [link.has_tissue for link in links] == [kind in "ab" for kind in slices]


@pytest.mark.parametrize(("order", "swapped"), [([0, 2, 1, 3], [2]), ([0, 1, 2, 3], []), ([0, 2, 3, 5], [])])
def test_slices_are_swapped_if_both_match_clearly_better_in_the_other_order(order, swapped):
    sections = gaussian_filter(
        np.random.default_rng(0).standard_normal((24, 80, 96), np.float32), 3, mode="wrap"
    )[::2]
    assert [link.z for link in links_of(*sections[order]) if link.is_swapped] == swapped


def test_only_a_gap_is_also_matched_by_the_coarser_structures():
    random = np.random.default_rng(0)
    coarse = gaussian_filter(random.standard_normal((160, 200), np.float32), 5)
    # Pixels that alternate in blocks of two cancel at a binning of four, but hide everything at one of two.
    checks = (-1) ** (np.indices(coarse.shape) // 2).sum(0)
    first, second = (
        coarse + 9 * checks * random.choice([-1, 1], (40, 50)).repeat(4, 0).repeat(4, 1) for _ in range(2)
    )
    link = links_of(first, 0 * first, np.roll(second, 4, 0))[2]
    assert (link.earlier, link.matches.grid.binning) == (0, 4)
    np.testing.assert_allclose(link.matches.shift, (4, 0), atol=0.3)
    assert links_of(first, second)[1].matches is None


def test_step_back_from_a_displaced_slice_is_preferred_to_a_nearer_but_poorer_match():
    """The last slice also has a fainter copy of the displaced tissue."""
    displaced = np.roll(TISSUE, (30, -24), (0, 1))
    _, away, back = links_of(TISSUE, displaced, TISSUE + 0.8 * displaced)
    np.testing.assert_allclose([away.matches.shift, back.matches.shift], [(30, -24), (-30, 24)], atol=0.5)


def test_noise_keeps_the_match_of_the_overview_and_tissue_is_refined_in_regions(monkeypatch):
    """The second slice has checks that cancel in the overview, and hide its tissue at the finest level."""
    monkeypatch.setattr(measuring, "MAX_OVERVIEW_PIXELS", 5000)
    monkeypatch.setattr(measuring, "REGION_SIDE", 64)
    image = gaussian_filter(np.random.default_rng(0).standard_normal((240, 656), np.float32), 5)
    checks = 9 * np.float32(-1) ** (np.indices(image.shape) // 4).sum(0)
    moved = np.roll(image, (8, -16), (0, 1))
    _, refined, coarse = StackMatches(ArraySource(np.stack([image, moved, moved + checks])), NO_JOURNAL)
    assert (refined.matches.grid.binning, coarse.matches.grid.binning) == (2, 8)
    np.testing.assert_allclose([refined.matches.shift, coarse.matches.shift], [(8, -16), (0, 0)], atol=0.1)


def test_shift_of_a_small_field_is_refined_by_its_finest_detail():
    values = np.stack([TISSUE[:72, :88], np.zeros((72, 88), np.float32), TISSUE[3:75, 1:89]])
    first, blank, link = StackMatches(ArraySource(values), NO_JOURNAL)
    rough, refined = link.matches.shift, link.matches.shift + link.refinement
    assert np.hypot(*(refined + np.array([3, 1]))) < np.hypot(*(rough + np.array([3, 1])))
    assert [each.is_unmatched for each in (first, blank, link)] == [True, False, False]


def test_large_slices_are_read_in_regions_that_are_smaller_if_slices_share_chunks(monkeypatch):
    monkeypatch.setattr(measuring, "REGION_SIDE", 16)
    monkeypatch.setattr(measuring, "MAX_REFINED_PIXELS", 0)
    widest = []
    for chunk_depth in (2, 1):
        source = ArraySource(np.stack([TISSUE[:72, :88], TISSUE[2:74, 4:92]]))
        source.block = (chunk_depth, 8, 8)
        source.read = mock.Mock(side_effect=source.read)
        link = StackMatches(source, NO_JOURNAL)[1]
        assert link.matches.shift == pytest.approx((-2, -4), abs=0.1) and not any(link.refinement)
        widest.append(max(columns.stop - columns.start for (*_, columns), _ in source.read.call_args_list))
    assert 16 == widest[0] < widest[1] < 88


def test_link_across_a_gap_keeps_the_finest_binning_if_that_matches():
    noisy = TISSUE + np.random.default_rng(1).normal(0, 2 * TISSUE.std(), TISSUE.shape).astype(np.float32)
    assert links_of(TISSUE, 0 * TISSUE, noisy)[2].matches.grid.binning == 2


@pytest.mark.parametrize(
    ("history", "is_bridged"), [("", True), ("?" * 8, False), ("?" * 8 + "a" * 12, True)]
)
def test_ruined_slice_is_not_bridged_while_most_recent_slices_have_matched_nothing(history, is_bridged):
    random = np.random.default_rng(1)
    slices = [
        TISSUE[:64, :80] if kind == "a" else random.standard_normal((64, 80), np.float32)
        for kind in history + "a?a"
    ]
    assert (links_of(*slices)[-1].matches is not None) == is_bridged
