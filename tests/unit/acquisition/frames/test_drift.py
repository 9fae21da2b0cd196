"""The displacement between two frames is found, whatever else they have in common."""

import numpy as np
import pytest
import simulated
from scipy import ndimage

from emdiffuse.acquisition.frames import drift

TISSUE = ndimage.gaussian_filter(simulated.tissue()[30].astype(np.float32), 0.8)
FIELD = np.s_[44:140, 44:140]


def noisy(image, sigma, seed):
    return np.float32(np.random.default_rng(seed).normal(image, sigma))


def frame(shift=(0, 0), seed=0, sigma=4):
    return noisy(ndimage.shift(TISSUE, shift)[FIELD], sigma, seed)


@pytest.mark.parametrize("unit", [1e-4, 250])
def test_few_bright_particles_do_not_decide_the_drift_in_any_unit(unit):
    first, second = frame(), frame((5, -8), 1)
    first[30:33, 30:33] = second[20:23, 50:53] = 900
    assert drift.find_shift(unit * first, unit * second).tolist() == [5, -8]


def test_drift_is_found_up_to_a_third_of_the_field():
    assert drift.find_shift(frame(), frame((5, -28), 1)).tolist() == [5, -28]
    assert drift.find_shift(frame(), frame((5, -38), 1)) is None
    assert drift.find_displacement(frame(), noisy(np.zeros((96, 96)), 4, 1)) is None


@pytest.mark.parametrize(("expected", "found"), [((0, 0), [1, -2]), ((9, 7), [9, 6])])
def test_lattice_is_matched_nearest_to_the_expected_drift(expected, found):
    y, x = np.indices((96, 96)) * 2 * np.pi / 8
    lattice = 40 * np.cos(y) * np.cos(x)
    moved = np.roll(lattice, (1, -2), (0, 1))
    assert drift.find_shift(noisy(lattice, 5, 0), noisy(moved, 5, 1), expected).tolist() == found


@pytest.mark.parametrize("period", [6, 8, 12])
@pytest.mark.parametrize("angle", [0, 0.3])
def test_edges_of_a_clean_lattice_do_not_decide_the_drift(period, angle):
    def lattice(shift, seed):
        y, x = np.indices((96, 96)) - np.reshape(shift, (2, 1, 1))
        phases = (x + 1j * y) * np.exp(1j * angle) * 2 * np.pi / period
        return noisy(40 * np.cos(phases.real) + 40 * np.cos(phases.imag), 3, seed)

    assert drift.find_shift(lattice((0, 0), 0), lattice((1, -2), 1)).tolist() == [1, -2]


def test_pattern_of_the_camera_does_not_hide_the_drift():
    random = np.random.default_rng(5)
    pattern = random.normal(0, 40, (96, 96)) + random.normal(0, 60, 96) + random.normal(0, 60, (96, 1))
    first, second = (np.float32(image + pattern) for image in (frame(), frame((3.4, -6), 1)))
    assert drift.find_shift_ignoring_pattern(first, second) == pytest.approx((3.4, -6), abs=0.4)


def test_displacement_moves_a_frame_and_its_mask_onto_the_template():
    moved = frame((2.4, -4.7), 1, sigma=1)
    displacement = drift.find_displacement(frame(sigma=1), moved)
    assert displacement.shift == pytest.approx((2.4, -4.7), abs=0.1)
    measured = np.ones((96, 96), bool)
    measured[50, 50] = False
    aligned, mask = displacement.apply(moved, measured)
    assert np.std((aligned - TISSUE[FIELD])[mask]) < 2
    assert not mask[-2:].any() and not mask[:, :4].any(), "these pixels have left the field"
    assert not mask[47:49, 54:56].any() and mask[:44, 5:].all(), "the unmeasured pixel moves along"


@pytest.mark.parametrize("unit", [1e-3, 1, 250])
def test_frames_that_share_only_the_pattern_of_the_camera_have_no_drift(unit):
    pattern = noisy(np.zeros((96, 96)), 20, 5)
    first, second = (unit * noisy(pattern, 20, seed) for seed in (0, 1))
    assert drift.find_shift_ignoring_pattern(first, second) is None


def test_displacement_along_one_axis_is_applied():
    field = np.zeros((2, 24, 24), np.float32)
    field[1] = 3
    image = frame()
    aligned, mask = drift.Displacement(field).apply(image, np.ones((96, 96), bool))
    np.testing.assert_allclose(aligned[:, :-3], image[:, 3:], atol=0.01)
    assert mask[:, :-3].all() and not mask[:, -3:].any()


def test_distortion_of_the_scan_is_followed_locally():
    y, x = np.indices(TISSUE.shape)
    distorted = ndimage.map_coordinates(TISSUE, [y, x + 1.5 * np.sin(y / 25)])[FIELD]
    displacement = drift.find_displacement(frame(sigma=1), noisy(distorted, 1, 1))
    aligned, mask = displacement.apply(distorted, np.ones((96, 96), bool))
    assert np.std((aligned - TISSUE[FIELD])[mask]) < np.std(distorted - TISSUE[FIELD]) / 4
