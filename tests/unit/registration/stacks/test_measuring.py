"""Links between slices are right, however the slices are read."""

from unittest import mock

import cv2
import numpy as np
import pytest
import tifffile
from scipy.ndimage import gaussian_filter, shift
from simulated_links import stated_matches

from emdiffuse.imaging.slice_matching import matcher
from emdiffuse.imaging.slice_matching.patches import PATCH_SIDE, SEARCH_RADIUS, correlate
from emdiffuse.imaging.slice_matching.poses import find_nearby_pose, search_all_poses
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.stacks import measuring
from emdiffuse.registration.stacks.fine_shift import fine_detail, shift_refinement
from emdiffuse.registration.stacks.measuring import SliceMatch, StackMatches, finest_binning, pyramid_grids
from emdiffuse.runtime.journal import NO_JOURNAL, Journal
from emdiffuse.runtime.memory import ResultCache, fingerprint


def texture(*size):
    return gaussian_filter(np.random.default_rng(0).standard_normal(size, np.float32), 3)


def links_of(*images):
    return list(measuring.StackMatches(ArraySource(np.stack(images)), NO_JOURNAL))


def test_correlations_are_those_of_opencv():
    areas = np.random.default_rng(0).standard_normal(
        (3, PATCH_SIDE + 2 * SEARCH_RADIUS, PATCH_SIDE + 2 * SEARCH_RADIUS), np.float32
    )
    patches = areas[:, 2 : 2 + PATCH_SIDE, 5 : 5 + PATCH_SIDE].copy()
    expected = [cv2.matchTemplate(*pair, cv2.TM_CCORR_NORMED) for pair in zip(areas, patches, strict=True)]
    np.testing.assert_allclose(correlate(patches, areas), expected, atol=1e-4)


@pytest.mark.parametrize("scale", [1e-5, 1e20])
@pytest.mark.parametrize("move", [(0.6, -5), (13, 40)])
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


def test_slice_that_is_read_in_regions_matches_like_a_whole_one(monkeypatch):
    image = texture(301, 722)
    pair = image, np.roll(image, (7, -90), (0, 1))
    whole = links_of(*pair)[1].matches
    monkeypatch.setattr(measuring, "MAX_OVERVIEW_PIXELS", 10_000)
    monkeypatch.setattr(measuring, "REGION_SIDE", 64)
    in_regions = links_of(*pair)[1].matches
    assert in_regions.grid == whole.grid
    np.testing.assert_allclose(in_regions.shift, (7, -90), atol=0.05)
    assert np.median(np.abs(in_regions.correlations - whole.correlations)) < 0.01


def test_blank_and_ruined_slices_are_bridged():
    image = texture(128, 128)
    noise = np.random.default_rng(1).standard_normal(image.shape, np.float32)
    _, blank, ruined, last = links_of(image, 0 * image, noise, image)
    assert blank.is_blank and ruined.matches is None and not ruined.has_tissue
    assert last.earlier == 0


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


WEAK = {"significance": 3}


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
    [((), range(8, 25)), ((10, 11), [6, 7, 8, 9, *range(12, 25)]), ((7, 8, 9, 10, 24), [6, *range(11, 24)])],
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
    assert [z for z in range(5, 26) if is_measured_again(values + changed[z])] == list(dependencies)
    assert is_measured_again(values, binning=3) and is_measured_again(values, any_angle=False)


@pytest.fixture
def links_from(monkeypatch):
    """A function that links slices, given the statistics of each pair that matches.

    A pair whose statistics include `is_rotated` matches only in a search of all angles.
    """

    def link(pairs, depth, blank=(), resin=(), near=None, start=0):
        def match(self, first, second, any_angle=False):
            statistics = pairs.get((first, second))
            if statistics is not None and (any_angle or not statistics.get("is_rotated")):
                return stated_matches(**statistics)
            return None

        def match_near(self, first, second, shift):
            return near and stated_matches(shift=shift, **near)

        monkeypatch.setattr(measuring._StretchMatcher, "match", match)
        monkeypatch.setattr(measuring._StretchMatcher, "match_near", match_near)
        monkeypatch.setattr(measuring._StretchMatcher, "has_tissue", lambda self, z: z not in resin)
        values = stack_of(depth, (8, 8))
        values[list(blank)] = 0
        return measuring._StretchMatcher(ArraySource(values), list(range(depth)), None, 2, True).links(start)

    return link


def partner(link):
    return link.earlier if link.matches else None


@pytest.mark.parametrize(
    ("pairs", "expected"),
    [
        ({(4, 5): WEAK, (3, 5): {}}, 4),
        ({(3, 5): {"significance": 0.5}, (2, 5): {}}, 3),
        ({(1, 5): {}}, 1),
        ({(0, 5): {}}, None),
        ({(3, 4): {}, (3, 5): {"significance": 4}}, None),
        ({(3, 4): {}, (3, 5): {"significance": 4.1}}, 3),
        ({(3, 4): {"significance": 2}, (3, 5): WEAK}, 3),
        ({(2, 3): {}, (2, 5): WEAK}, None),
        ({(3, 5): {"is_rotated": True}}, 3),
        ({(2, 5): {"is_rotated": True}}, None),
        ({(4, 5): {"shift": (1, -13), "similarity": 0.5}, (3, 5): {"similarity": 0.7}}, 3),
        ({(4, 5): {"shift": (1, -13), "similarity": 0.5}, (3, 5): {"similarity": 0.675}}, 4),
        ({(4, 5): {"shift": (1, -12), "similarity": 0.5}, (3, 5): {"similarity": 0.7}}, 4),
        ({(4, 5): {"shift": (1, -13), "similarity": 0.5, "is_convincing": True}, (3, 5): {}}, 4),
    ],
)
def test_slice_is_linked_to_the_nearest_credible_one(links_from, pairs, expected):
    assert partner(links_from({(0, 1): {}} | pairs, 6)[5]) == expected


@pytest.mark.parametrize(("pairs", "expected"), [({(0, 3): {}}, 0), ({(0, 1): {}, (0, 3): {}}, None)])
def test_link_across_a_blank_slice_skips_no_linked_one(links_from, pairs, expected):
    assert partner(links_from(pairs, 4, blank=[2])[3]) == expected


def test_resin_is_not_rotated(links_from):
    link = links_from({(0, 1): {"is_rotated": True}}, 2, resin=[1])[1]
    assert link.is_unmatched and not link.has_tissue


@pytest.mark.parametrize(
    ("history", "is_searched"),
    [
        ("----", True),
        ("-----", False),
        ("-wwww", False),
        ("-----+", True),
        ("-+++++-----", False),
        ("---------++++", False),
        ("---------+++++", True),
    ],
)
def test_wide_search_stops_after_five_failures_and_resumes_slowly(links_from, history, is_searched):
    """The `history` says whether each earlier slice matches well (+), weakly (w) or not at all (-)."""
    statistics = {"+": {}, "w": {"significance": 4}}
    pairs = {(z - 1, z): statistics[kind] for z, kind in enumerate(history) if kind != "-"}
    z = len(history)
    for last in ({(z - 1, z): {"is_rotated": True}}, {(z - 2, z): {}}):
        assert (links_from(pairs | last, z + 1)[z].matches is not None) == is_searched


def test_stretch_also_links_the_slice_before_it(links_from):
    assert list(links_from({}, 6, start=4)) == [3, 4, 5]


@pytest.mark.parametrize("adjacent", [(1, 2), (3, 4)])
@pytest.mark.parametrize(
    ("step", "near", "is_replaced"),
    [
        ({"shift": (30, -4)}, 0.6, True),
        ({"shift": (30, -4)}, 0.4, False),
        ({"shift": (9, -4)}, 0.6, False),
        ({"shift": (30, -4), "similarity": 0.5}, 0.6, False),
    ],
)
def test_step_back_from_a_displaced_slice_replaces_a_poorer_link(
    links_from, adjacent, step, near, is_replaced
):
    links = links_from({adjacent: step, (2, 3): {"similarity": 0.5}}, 5, near={"similarity": near})
    assert links[3].matches.shift.tolist() == ([-30, 4] if is_replaced else [0, 0])


@pytest.mark.parametrize(
    ("changes", "swapped"),
    [
        ({}, [3]),
        ({(2, 3): 0.55}, [3]),
        ({(2, 3): 0.54}, []),
        ({(1, 3): 0.43}, []),
        ({(2, 4): 0.55}, []),
        ({(2, 4): None}, []),
        ({(1, 2): None, (0, 2): 0.4}, []),
    ],
)
def test_slices_are_swapped_if_both_match_clearly_better_in_the_other_order(links_from, changes, swapped):
    similarities = {(0, 1): 0.8, (1, 2): 0.4, (2, 3): 0.8, (3, 4): 0.5, (1, 3): 0.45, (2, 4): 0.56} | changes
    links = links_from({pair: {"similarity": value} for pair, value in similarities.items() if value}, 5)
    assert [z for z, link in links.items() if link.is_swapped] == swapped


@pytest.mark.parametrize(
    ("significances", "side", "by_chance", "binning"),
    [
        ({2: 4, 4: 9, 8: 9}, 208, (), 2),
        ({2: 3, 4: 5, 8: 9}, 208, (), 4),
        ({2: 3, 4: 5, 8: 9}, 208, (4,), 8),
        ({2: 3, 4: 2, 8: 9}, 207, (), 2),
        ({8: 3}, 208, (), 8),
    ],
)
def test_gap_is_matched_at_the_finest_binning_that_is_significant(
    monkeypatch, significances, side, by_chance, binning
):
    def match(self, first, second, any_angle=False):
        assert not self.may_rotate
        level = self.levels[-1].binning
        return stated_matches(significances[level], binning=level) if level in significances else None

    monkeypatch.setattr(measuring.SliceMatcher, "match", match)
    monkeypatch.setattr(
        measuring.SliceMatcher, "beats_control", lambda *pair: pair[-1].binning not in by_chance
    )
    source = ArraySource(np.random.default_rng(0).random((3, side, 300), np.float32))
    assert measuring._StretchMatcher(source, [0, 2], None, 2, False).links(0)[2].matches.binning == binning
    adjacent = measuring._StretchMatcher(source, [0, 1], None, 2, False).links(0)[1]
    assert adjacent.significance == significances.get(2, 0)


@pytest.mark.parametrize(("blank", "expected"), [((), 2), ((2,), 1)])
def test_step_back_replaces_a_link_that_skips_a_slice_with_an_image(links_from, blank, expected):
    pairs = {(1, 3): {"similarity": 0.4}, (3, 4): {"shift": (30, -4)}}
    assert partner(links_from(pairs, 5, blank, near={"similarity": 0.6})[3]) == expected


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


@pytest.mark.parametrize(("max_pixels", "is_refined"), [(72 * 88, True), (72 * 88 - 1, False)])
def test_shift_of_a_small_field_is_refined_by_its_finest_detail(monkeypatch, max_pixels, is_refined):
    monkeypatch.setattr(measuring, "MAX_REFINED_PIXELS", max_pixels)
    values = np.stack([TISSUE[:72, :88], np.zeros((72, 88), np.float32), TISSUE[3:75, 1:89]])
    first, blank, link = StackMatches(ArraySource(values), NO_JOURNAL)
    expected = shift_refinement(fine_detail(values[0]), fine_detail(values[2]), link.matches)
    assert expected.any() and list(link.refinement) == (expected * is_refined).tolist()
    assert blank == SliceMatch(1, 0, is_blank=True, has_tissue=False)
    assert [each.is_unmatched for each in (first, blank, link)] == [True, False, False]


@pytest.mark.parametrize(("chunk_depth", "side"), [(2, 16), (1, 64)])
def test_overviews_are_read_in_regions_that_are_smaller_if_slices_share_chunks(
    monkeypatch, chunk_depth, side
):
    monkeypatch.setattr(measuring, "REGION_SIDE", 16)
    values = stack_of(2)
    source = ArraySource(values)
    source.block = (chunk_depth, 8, 8)
    source.read = mock.Mock(side_effect=source.read)
    overviews = measuring._StretchMatcher(source, [0, 1], None, 2, True).overviews
    np.testing.assert_allclose(overviews[1], values[1].reshape(36, 2, 44, 2).mean((1, 3)), atol=1e-6)
    assert max(call.args[-1].stop - call.args[-1].start for call in source.read.call_args_list) == side


@pytest.mark.parametrize(("max_pixels", "in_memory"), [(120 * 328, [8, 2]), (120 * 328 - 1, [8])])
def test_level_stays_in_memory_if_its_overview_fits(monkeypatch, max_pixels, in_memory):
    monkeypatch.setattr(measuring, "MAX_OVERVIEW_PIXELS", max_pixels)
    matcher = measuring._StretchMatcher(ArraySource(np.zeros((2, 240, 656), np.uint8)), [], None, 2, True)
    assert [grid.binning for grid in matcher.levels] == in_memory
