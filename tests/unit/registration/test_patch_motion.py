"""The fast ways of warping and matching large slices agree with the plain ones."""

import cv2
import numpy as np
import pytest
from scipy.ndimage import gaussian_filter

from emdiffuse.imaging.phase_correlation import peaks
from emdiffuse.imaging.warping import identity
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.stacks import patch_motion
from emdiffuse.registration.stacks.aligned_source import Aligned
from emdiffuse.registration.stacks.motion_modes import equivalent_shifts, transforms_of
from emdiffuse.registration.stacks.patch_motion import PatchGrid
from emdiffuse.stores.transforms import Transforms, matrix_of

SIZE = (301, 422)


@pytest.fixture(scope="module")
def stack():
    """Two smooth slices, which are swapped, turned and bent."""
    rng = np.random.default_rng(0)
    image = gaussian_filter(rng.normal(size=SIZE), 4)
    values = np.stack([image, np.roll(image, 3, 1)]) / image.std()
    matrices = np.stack([matrix_of(SIZE, (0.4, -1.7), 1.5), matrix_of(SIZE, (2.3, 0.6), 1.0)])
    bends = rng.normal(0, 1, (2, 2, 4, 5)).astype(np.float32)
    return Aligned(ArraySource(values.astype(np.float32)), Transforms(SIZE, matrices, bends, (1, 0)))


def test_origins_of_a_region_are_those_of_its_pixels(stack):
    expected = stack.transforms.origin(1, identity(SIZE).astype(np.float64))[:, 7:290, 30:]
    np.testing.assert_allclose(
        stack.transforms.origins(1, slice(7, 290), slice(30, 422)), expected, atol=1e-3
    )


@pytest.mark.parametrize("binning", [1, 2, 3])
def test_areas_of_a_large_slice_equal_those_of_the_warped_slice(stack, monkeypatch, binning):
    monkeypatch.setattr(patch_motion, "MAX_OVERLAPPING", 3)  # so that there are gaps between the areas
    monkeypatch.setattr(patch_motion, "MAX_PATCHES", 3)
    grid = PatchGrid(SIZE, binning)
    expected = np.array(grid.extract(stack, [0, 1]))
    monkeypatch.setattr(patch_motion, "SMALL_SLICE", 0)
    monkeypatch.setattr(patch_motion, "REGION", 100)
    difference = np.abs(grid.extract(stack, [0, 1]) - expected)[..., 4:-4, 4:-4]
    assert 0 < difference.mean() < 0.01 * binning


@pytest.mark.parametrize("scale", [1e-5, 1.0, 1e20])
def test_matches_are_those_of_opencv_at_any_scale(stack, scale):
    before, after = PatchGrid(SIZE).extract(stack, [0, 1])
    pairs = zip(after, before[:, 10:-10, 10:-10].copy(), strict=True)
    expected = peaks(np.stack([cv2.matchTemplate(*pair, cv2.TM_CCOEFF_NORMED) for pair in pairs]))
    before[0] = after[1] = 0.3
    earlier, later = (patch_motion._Patches(areas * np.float32(scale)) for areas in (before, after))
    shifts, heights = earlier.find_in(later)
    np.testing.assert_allclose(shifts[2:], expected[0][2:], atol=0.02)
    np.testing.assert_allclose(heights, [0, 0, *expected[1][2:]], atol=1e-3)


@pytest.mark.parametrize("distance", [6, 13])
def test_motion_beyond_the_search_area_is_unknown_rather_than_too_small(distance):
    image = gaussian_filter(np.random.default_rng(0).normal(size=SIZE), 4).astype(np.float32)
    stack = Aligned(ArraySource(np.stack([image, np.roll(image, distance, 0)])), Transforms.still(2, SIZE))
    motion = patch_motion.measure_motions(stack, PatchGrid(SIZE), (2,), 1).motion
    if distance < patch_motion.SEARCH_RADIUS:
        np.testing.assert_allclose(motion.steps[0, 0], [distance, 0], atol=0.1)
    else:
        assert np.isinf(motion.step_errors[0, 0]).all()


def test_weak_match_counts_only_if_its_patch_is_followed_through_the_slices_between():
    correlations = np.zeros((3, 4, 2))
    correlations[0, :3] = [[0.8, 0.8], [0.8, 0.2], [0.8, 0.8]]  # the second patch is lost after slice 1
    correlations[2, 0] = 0.2
    weights = patch_motion._weights(correlations)
    np.testing.assert_allclose(weights[0, 1], [0.64, 0])
    np.testing.assert_allclose(weights[2, 0], [0.04, 0])


def test_equivalent_shifts_keep_the_centres_of_slices_in_place():
    before, after = np.random.default_rng(0).normal(0, [40, 40, 3, 3, 3, 3], (2, 5, 6))
    after[:, :2] = equivalent_shifts(before[:, :2], before, after, SIZE)
    centre = [(SIZE[1] - 1) / 2, (SIZE[0] - 1) / 2, 1]
    old, new = (transforms_of(modes, np.zeros(5, bool), SIZE).matrices @ centre for modes in (before, after))
    np.testing.assert_allclose(new, old)
