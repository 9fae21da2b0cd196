"""The spacing of a stack is the lateral distance at which tissue differs as much as between two slices."""

from types import SimpleNamespace

import numpy as np
import pytest
import tifffile
from scipy.ndimage import gaussian_filter

from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.align_stack import aligned
from emdiffuse.registration.stacks import spacing
from emdiffuse.registration.stacks.spacing import contradicting_spacing, slice_spacing, spacing_for_alignment

VOLUME = gaussian_filter(np.random.default_rng(0).standard_normal((13, 100, 120), np.float32), 3, mode="wrap")


def test_stated_spacing_is_counted_in_pixels():
    source = ArraySource(VOLUME)
    source.voxel_size = (30, 5, 4)
    assert slice_spacing(source) == 7.5


@pytest.mark.parametrize(("lags", "expected"), [([2, 2, 9], 1), ([1, 3, 9], 3)])
def test_estimate_is_the_median_of_some_pairs_unless_noise_could_explain_it(
    lags, expected, monkeypatch, caplog
):
    caplog.set_level("INFO")
    monkeypatch.setattr(spacing, "_equivalent_lag", lambda source, z, y, x: lags[z])
    assert slice_spacing(ArraySource(VOLUME[:4])) == expected
    assert ("using 3 pixels" in caplog.text) == (expected == 3)


@pytest.mark.parametrize(
    ("shape", "expected"), [((2, 48, 60), 7), ((1, 48, 60), 1), ((2, 47, 60), 1), ((2, 60, 47), 1)]
)
def test_spacing_is_not_estimated_from_too_few_pixels(shape, expected, monkeypatch):
    monkeypatch.setattr(spacing, "_equivalent_lag", lambda *_: 7)
    assert slice_spacing(ArraySource(VOLUME[: shape[0], : shape[1], : shape[2]])) == expected


@pytest.mark.parametrize("sign", [1, -1])
@pytest.mark.parametrize("distance", [0, 3, 5])
def test_distance_in_isotropic_tissue_is_found_despite_a_shift_and_an_inverted_slice(distance, sign):
    pair = np.stack([VOLUME[0], sign * np.roll(VOLUME[distance], (6, -9), (0, 1))])
    assert distance <= slice_spacing(ArraySource(pair)) <= distance + 1


@pytest.mark.parametrize(
    ("step", "stated", "expected"),
    [
        (1, 1, None),
        (2, 1, None),
        (3, 1, 3),
        (4, 2, None),
        (3, 1.5, None),
        (2, 4, None),
        (2, 6, 2),
        (4, 20, None),
    ],
)
def test_only_a_clear_contradiction_gives_an_estimate(step, stated, expected):
    source = ArraySource(VOLUME[::step][:4])
    assert contradicting_spacing(source, stated) == expected
    assert spacing_for_alignment(source, stated) == max(stated, expected or 0)


def test_noise_is_not_taken_for_distance():
    noisy = ArraySource(VOLUME[:5] + np.random.default_rng(1).normal(0, 5 * VOLUME.std(), VOLUME[:5].shape))
    assert slice_spacing(noisy) >= 3
    assert contradicting_spacing(noisy, 1) is None


@pytest.mark.slow
def test_sections_that_are_stated_to_be_thin_are_not_bent(real_data):
    sections = ArraySource(tifffile.imread(real_data / "more/vnc_sections_13x512.tif")[:6, :256, :256])
    _, alignment = aligned(sections, spacing=1)
    assert not alignment.transforms.bends.any()


@pytest.mark.parametrize(
    ("stated", "lag", "noiseless", "expected"),
    [
        (3, 7.5, 5, 8),
        (3, 7.4, 5, None),
        (3, 7.5, 4.9, None),
        (0.5, 2.4, 9, None),
        (0.5, 2.6, 0, None),
        (5, 2, 0, 2),
        (5, 2.1, 0, None),
        (20, 3, 0, 3),
        (20, 3.1, 0, None),
        (20, 0.2, 0, 1),
    ],
)
def test_contradiction_begins_at_a_ratio_of_two_and_a_half(monkeypatch, stated, lag, noiseless, expected):
    monkeypatch.setattr(spacing, "_equivalent_lag", lambda *_: lag)
    monkeypatch.setattr(spacing, "_noiseless_lag", lambda *_: noiseless)
    assert contradicting_spacing(ArraySource(VOLUME[:2]), stated) == expected


@pytest.mark.parametrize(("depth", "z", "expected"), [(2, 0, 0), (3, 0, 3), (3, 1, 3)])
def test_spacing_without_noise_needs_three_slices(depth, z, expected):
    source = ArraySource(VOLUME[::3][:depth])
    lag = spacing._noiseless_lag(source, z, slice(0, 100), slice(0, 120))
    assert lag <= expected <= spacing.NOISELESS_LAG_SCALE * lag


def test_correlation_is_averaged_over_four_directions_around_the_best_shift(monkeypatch):
    """It falls by 0.01, 0.03, 0.02 and 0.06 per pixel in the four directions, and so by 0.03 on average."""

    def correlation(first, second, shift):
        y, x = np.subtract(shift, (5, -2))
        return 0.9 - max(0.01 * y, -0.03 * y) - max(0.02 * x, -0.06 * x)

    monkeypatch.setattr(spacing, "overlap_correlation", correlation)
    features = SimpleNamespace(texture=None)
    assert spacing._distance_at(0.765, features, features, (5, -2)) == pytest.approx(4.5)
