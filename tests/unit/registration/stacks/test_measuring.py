"""Links between slices are right, however the slices are read."""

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
from emdiffuse.runtime.journal import NO_JOURNAL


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
