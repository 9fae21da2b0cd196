"""Simulated gaps show the geometry that they state, and each addition has its documented effect."""

import numpy as np
import pytest
from learning import tiny_model
from scipy import fft

from pretraining.examples import gaps

NOISE = np.random.default_rng(0).normal(0, 0.3, (20, 20, 20)).astype(np.float32)
FLAT = np.zeros_like(NOISE)


@pytest.fixture
def draw(monkeypatch):
    """Return a function that draws gaps, all of which get the named variation and no other."""

    def draw(volume, count, variation=None, factor=2, **keys):
        for name in ("ROTATED", "PARTICLE", "LATTICE", "SCRAMBLED", "SMOOTHED"):
            monkeypatch.setattr(gaps, f"{name}_FRACTION", float(name == variation))
        model = tiny_model("vemdiffuse-i", factor=factor, **keys)
        return [gaps.simulated_gap(volume, model, 8, np.random.default_rng(seed)) for seed in range(count)]

    return draw


def slices_of(drawn):
    """Return the given slices of some gaps, (gap, z, y, x)."""
    return np.array([gap.condition for gap, _, _ in drawn])


def test_upright_gap_is_any_box_in_any_of_the_48_orientations(draw):
    numbered = np.arange(18**3, dtype=np.float32).reshape(18, 18, 18)
    slices = slices_of(draw(numbered, 400))
    steps = [np.diff(slices, axis=axis).reshape(400, -1) for axis in (1, 2, 3)]
    assert not any(np.ptp(along_axis, axis=1).any() for along_axis in steps)
    assert len({*zip(*(along_axis[:, 0] for along_axis in steps), strict=True)}) == 48
    assert len(np.unique(slices)) > 0.99 * numbered.size


def test_volume_that_is_too_small_is_mirrored(draw):
    ((first, *_),) = slices_of(draw(NOISE[:9, :9, :9], 1))
    assert first.shape == (16, 16) and len(np.unique(first)) == 81
    np.testing.assert_array_equal(first[:, 9:], first[:, 7:0:-1])


@pytest.mark.parametrize("variation", [None, "ROTATED"])
@pytest.mark.parametrize("thickness", [0, 1])
def test_slices_and_targets_lie_where_the_gap_states(draw, monkeypatch, variation, thickness):
    """Three volumes hold the coordinates of their voxels, so steeply that tone and grain do not matter."""
    monkeypatch.setattr(gaps, "LOG_STRETCH_STD", 0)
    ramps = 1000 * np.indices((96, 96, 96), np.float32)
    drawn = [draw(ramp, 5, variation, factor=[2, 4], thickness=thickness) for ramp in ramps]
    for coordinates in zip(*drawn, strict=True):
        (_, _, positions), factor, stated_thickness = coordinates[0]
        slices = np.stack([gap.condition for gap, _, _ in coordinates], -1)
        targets = np.stack([gap.target[:, 8, 8] for gap, _, _ in coordinates], -1)
        before, after = slices[1:3, 8, 8]
        pixel = np.linalg.norm(slices[1, 8, 7] - before)
        assert np.linalg.norm(after - before) / pixel == pytest.approx(factor, rel=0.01)
        assert stated_thickness == thickness and np.isfinite(positions).any()
        np.testing.assert_allclose(targets, before + positions[:, None] * (after - before), atol=0.1 * pixel)


def test_wide_gaps_are_rarer_and_only_rotated_ones_have_fractional_factors(draw):
    upright, rotated = (
        np.array([factor for _, factor, _ in draw(NOISE, 60, variation, factor=[2, 8])])
        for variation in (None, "ROTATED")
    )
    assert set(upright) == {2, 8} and np.mean(upright == 2) > 0.5
    assert (rotated % 1).all() and 1 < rotated.min() < rotated.max() < 8


def test_rotated_gap_gets_faint_grain_and_is_sometimes_inverted(draw):
    slices = slices_of(draw(FLAT + 1, 60, "ROTATED"))
    assert 0 < np.mean(slices.mean((1, 2, 3)) < 0) < 0.4
    contrasts = slices.std((1, 2, 3))
    assert 0 < contrasts.min() < contrasts.max() < 0.3


def test_scrambled_gap_keeps_brightness_and_contrast_but_no_structure(draw):
    plain, scrambled = (slices_of(draw(2 + NOISE, 10, variation)) for variation in (None, "SCRAMBLED"))
    assert (scrambled.mean(), scrambled.std()) == pytest.approx((plain.mean(), plain.std()), rel=0.1)
    assert abs(np.corrcoef(plain.ravel(), scrambled.ravel())[0, 1]) < 0.1


def test_smoothed_gap_keeps_its_structure_but_loses_its_grain(draw):
    plain, smoothed = (slices_of(draw(NOISE, 10, variation)) for variation in (None, "SMOOTHED"))
    assert smoothed.std() < plain.std() / 2 and np.corrcoef(plain.ravel(), smoothed.ravel())[0, 1] > 0.2


def test_lattice_is_periodic_and_runs_through_all_slices(draw):
    for slices in slices_of(draw(FLAT, 10, "LATTICE")):
        power = np.sort(abs(fft.fft2(slices[1])).ravel() ** 2)
        assert power[-16:].sum() > 0.6 * power.sum() > 0  # of 256 frequencies
        assert np.corrcoef(slices[1].ravel(), slices[2].ravel())[0, 1] > 0.9


def test_particles_are_small_and_mostly_dark(draw):
    slices = slices_of(draw(FLAT, 40, "PARTICLE"))
    assert 0 < np.mean(slices != 0) < 0.4
    assert 0.5 < np.mean(slices.sum((1, 2, 3)) < 0) < 1


def test_tone_curves_keep_the_order_of_the_grey_levels(draw):
    """The same seed draws the same curve and grain, so uniform volumes show the curve itself."""
    levels = np.linspace(-0.8, 0.8, 9)
    curves = np.array(
        [slices_of(draw(FLAT + np.float32(level), 12, "ROTATED"))[:, 1, 8, 8] for level in levels]
    )
    steps = np.diff(curves, axis=0)
    assert ((steps > 0).all(0) | (steps < 0).all(0)).all()
    assert np.ptp(steps, axis=0).max() > 0.05, "some of the curves are bent"
    assert np.abs(curves).max() < 1.6


def test_rotated_gaps_come_from_all_over_a_large_volume(draw):
    ramp = 1000 * np.arange(128, dtype=np.float32).repeat(128**2).reshape(128, 128, 128)
    centres = abs(slices_of(draw(ramp, 20, "ROTATED")).mean((1, 2, 3))) / 1000
    assert centres.min() < 45 and centres.max() > 83


@pytest.mark.parametrize("variation", [None, "ROTATED"])
def test_narrow_gap_has_targets_near_its_ends_only_if_it_is_rotated(draw, variation):
    narrow = [gap for gap, factor, _ in draw(NOISE, 6, variation, factor=[2, 8], thickness=0) if factor <= 2]
    nearest = [np.nanmin(np.where(gap.positions > 0, gap.positions, np.nan)) for gap in narrow]
    assert narrow and all((position < 0.4) == bool(variation) for position in nearest)
