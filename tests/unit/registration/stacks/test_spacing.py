"""The spacing of a stack is the lateral distance at which tissue differs as much as between two slices."""

import numpy as np
import pytest
import tifffile
from scipy.ndimage import gaussian_filter

from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.align_stack import aligned
from emdiffuse.registration.stacks.spacing import (
    contradicting_spacing,
    slice_spacing,
    spacing_for_alignment,
    spacing_for_denoising,
)

VOLUME = gaussian_filter(np.random.default_rng(0).standard_normal((13, 100, 120), np.float32), 3, mode="wrap")


def test_stated_spacing_is_counted_in_pixels():
    source = ArraySource(VOLUME)
    source.voxel_size = (30, 5, 4)
    assert slice_spacing(source) == 7.5


@pytest.mark.parametrize("part", [np.s_[:1], np.s_[::4, :16], np.s_[::4, :, :16]])
def test_spacing_is_not_estimated_from_too_few_pixels(part):
    assert slice_spacing(ArraySource(VOLUME[part])) == 1


@pytest.mark.parametrize(("distance", "sign"), [(0, 1), (3, -1), (5, 1)])
def test_distance_in_isotropic_tissue_is_found_despite_a_shift_and_an_inverted_slice(distance, sign):
    pair = np.stack([VOLUME[0], sign * np.roll(VOLUME[distance], (6, -9), (0, 1))])
    assert distance <= slice_spacing(ArraySource(pair)) <= distance + 1


@pytest.mark.parametrize(
    ("step", "stated", "expected"),
    [
        (2, 1, None),
        (3, 1, 3),
        (4, 2, None),
        (2, 4, None),
        (2, 6, 2),
        (4, 20, None),
    ],
)
def test_only_a_clear_contradiction_gives_an_estimate(step, stated, expected):
    source = ArraySource(VOLUME[::step][:3])
    assert contradicting_spacing(source, stated) == expected
    if expected:
        assert spacing_for_alignment(source, stated) == max(stated, expected)


def test_noise_is_not_taken_for_distance():
    noisy = ArraySource(VOLUME[:5] + np.random.default_rng(1).normal(0, 5 * VOLUME.std(), VOLUME[:5].shape))
    assert slice_spacing(noisy) >= 3
    assert contradicting_spacing(noisy, 1) is None


@pytest.mark.slow
def test_sections_that_are_stated_to_be_thin_are_not_bent(real_data):
    sections = ArraySource(tifffile.imread(real_data / "more/vnc_sections_13x512.tif")[:6, :256, :256])
    _, alignment = aligned(sections, spacing=1)
    assert not alignment.transforms.bends.any()


def test_missing_slices_are_left_out_of_the_estimate(caplog):
    caplog.set_level("INFO")
    values = VOLUME[[0, 3, 0, 9, 0]]
    values[2] = values[2, ::-1]
    source = ArraySource(values)
    source.missing = (2, 4)
    assert round(slice_spacing(source)) == 3
    assert f"using {slice_spacing(source):g} pixels" in caplog.text


@pytest.mark.parametrize("count", [2, 4])
def test_unrelated_images_are_far_apart(count):
    images = gaussian_filter(np.random.default_rng(0).normal(size=(count, 128, 128)), (0, 3, 3))
    assert spacing_for_denoising(ArraySource(np.float32(images)), 1) >= 4


def test_two_slices_cannot_show_that_they_are_farther_apart_than_stated():
    assert contradicting_spacing(ArraySource(VOLUME[[0, 5]]), 1) is None
