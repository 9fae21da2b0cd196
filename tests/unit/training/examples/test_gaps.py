"""Simulated gaps show the geometry that they state, and each addition has its documented effect."""

import numpy as np
import pytest
import torch
from learning import tiny_model
from scipy import fft

from emdiffuse.training.examples import gaps

SHAPE = (5, 6, 7)


def generators(count):
    return [np.random.default_rng(seed) for seed in range(count)]


def test_upright_block_is_any_box_in_any_orientation():
    volume = np.tensordot([10_000, 100, 1], np.indices((8, 9, 10)), 1)
    orientations, voxels = set(), set()
    for random in generators(400):
        block = gaps._upright_block(volume, SHAPE, random)
        (steps,) = {*zip(*(np.diff(block, axis=axis)[:4, :5, :6].flat for axis in range(3)), strict=True)}
        orientations.add(steps)
        voxels.update(block.flat)
    assert block.shape == SHAPE and len(orientations) == 48 and len(voxels) == volume.size


def test_volume_that_is_too_small_is_mirrored():
    block = gaps._upright_block(np.arange(64).reshape(4, 4, 4), SHAPE, np.random.default_rng(0))
    assert block.shape == SHAPE and len(np.unique(block[:4, :4, :4])) == 64
    np.testing.assert_array_equal(block[:, :, 4:], block[:, :, 2::-1])


def test_rotated_block_is_a_regular_grid_within_the_volume(monkeypatch):
    monkeypatch.setattr(gaps, "LOG_STRETCH_STD", 0)
    sides = (30, 34, 38)
    ramps = torch.from_numpy(np.indices(sides, np.float32))
    scales, centres = [], []
    for seed in range(40):
        places = np.stack(
            [gaps._rotated_block(ramp, SHAPE, 0.5, np.random.default_rng(seed)) for ramp in ramps], -1
        )
        centre = places[2, 3, 3]
        axes = np.array([places[3, 3, 3], places[2, 4, 3], places[2, 3, 4]]) - centre
        scale = np.linalg.norm(axes[1])
        np.testing.assert_allclose(axes @ axes.T / scale**2, np.diag([0.25, 1, 1]), atol=1e-3)
        offsets = np.moveaxis(np.indices(SHAPE), 0, -1) - (2, 3, 3)
        expected = np.rint(centre) + offsets @ axes
        np.testing.assert_allclose(centre, np.rint(centre), atol=1e-3)
        np.testing.assert_allclose(places, expected, atol=1)  # the rounded centre may push a corner out
        scales.append(scale)
        centres.append(centre / sides)
    assert 1.1 <= min(scales) < 1.25 and 2.9 < max(scales) <= 3.2
    assert np.mean(centres) == pytest.approx(0.5, abs=0.05) and np.std(centres) > 0.1


def test_tone_curve_is_monotonic_gentle_and_sometimes_inverted():
    values = np.linspace(-3, 3, 61)
    curves = np.array([gaps._apply_tone_curve(values, random) for random in generators(300)])
    signs = np.sign(curves[:, -1:])
    assert np.mean(signs < 0) == pytest.approx(0.1, abs=0.04)
    assert np.diff(signs * curves).min() > -1e-3
    changes = signs * curves - values
    assert abs(changes.mean(0)).max() < 0.05
    bends, ripples = (changes + changes[:, ::-1]) / 2, (changes - changes[:, ::-1]) / 2
    assert abs(bends[:, [30, 35, 60]]).max(0) == pytest.approx([0.075, 0.0125, 0.3], rel=0.03)
    assert abs(ripples[:, 35]).max() == pytest.approx(0.15, rel=0.03)


def test_grain_has_unit_variance_and_is_correlated_alike_between_all_neighbours():
    correlations = []
    for random in generators(6):
        grain = gaps._grain((20, 24, 28), random)
        assert grain.shape == (20, 24, 28) and grain.std() == pytest.approx(1)
        near, far = ([np.mean(grain * np.roll(grain, lag, axis)) for axis in range(3)] for lag in (1, 2))
        assert np.ptp(near) < 0.05 and max(map(abs, far)) < 0.05
        correlations.append(near[0])
    assert min(correlations) > 0 and 0.4 < max(correlations) < 0.52


def test_scrambled_block_keeps_its_mean_and_its_spectrum():
    block = 2 + np.cos(np.pi / 2 * np.indices((4, 8, 7))[1]).astype(np.float32)
    scrambled = np.array([gaps._noise_with_same_spectrum(block, random) for random in generators(200)])
    np.testing.assert_allclose(scrambled.mean((1, 2, 3)), 2, atol=1e-5)
    np.testing.assert_allclose(scrambled[:, 0, 0, 0] - 2, 2 - scrambled[:, 3, 2, 6], atol=1e-5)
    assert scrambled.var() == pytest.approx(block.var(), rel=0.2)


def test_lattice_is_fringes_or_a_square_grid_that_runs_along_z_through_fainter_tissue():
    periods, strengths, grids, changes_along_z = [], [], [], []
    window = np.outer(np.hanning(48), np.hanning(48))
    for seed in range(60):
        lattice, with_tissue = (
            gaps._with_lattice(np.full((2, 48, 48), tissue), np.random.default_rng(seed)) for tissue in (0, 1)
        )
        assert np.ptp(with_tissue - lattice) < 1e-5 and 0 < np.mean(with_tissue - lattice) < 1
        spectrum = 2 * abs(fft.fft2(window * lattice[0], (128, 128))) / window.sum()
        y, x = np.unravel_index(spectrum.argmax(), spectrum.shape)
        periods.append(1 / np.hypot(*fft.fftfreq(128)[[y, x]]))
        strengths.append(spectrum.max())
        grids.append(spectrum[-x, y] > spectrum.max() / 2)
        assert lattice.var() == pytest.approx((1 + grids[-1]) * strengths[-1] ** 2 / 2, rel=0.15)
        changes_along_z.append(np.std(lattice[1] - lattice[0]) / lattice.std())
    assert 2.45 < min(periods) < 2.8 and 9 < max(periods) < 10.2
    assert 0.045 < min(strengths) < 0.1 and 0.35 < max(strengths) < 0.41
    assert 0.3 < np.mean(grids) < 0.7
    assert 0.3 < np.mean(np.equal(changes_along_z, 0)) < 0.7 and max(changes_along_z) < 0.15


def test_particles_are_small_balls_that_are_mostly_dark():
    densities = []
    for random in generators(100):
        voxel = np.ones((1, 1, 1))  # the centre of each of 2 or 3 particles
        gaps._add_particles(voxel, random)
        densities.append(voxel.item() - 1)
        row = np.zeros((1, 1, 200))
        gaps._add_particles(row, random)
        assert 3 <= np.count_nonzero(row) <= 21 and row.max() * row.min() == 0
    assert np.mean(np.less(densities, 0)) == pytest.approx(0.8, abs=0.1)
    assert 0.6 < min(np.abs(densities)) < 1.5 and 5 < max(np.abs(densities)) <= 6


@pytest.fixture
def plain_gaps(monkeypatch):
    """Let every block be a ramp along z in units of its voxels, without any addition."""

    def ramp(volume, shape, random, z_step=1):
        return z_step * np.indices(shape, np.float32)[0]

    for name in ("PARTICLE_FRACTION", "LATTICE_FRACTION", "SCRAMBLED_FRACTION", "SMOOTHED_FRACTION"):
        monkeypatch.setattr(gaps, name, 0)
    monkeypatch.setattr(gaps, "_upright_block", ramp)
    monkeypatch.setattr(gaps, "_rotated_block", ramp)
    monkeypatch.setattr(gaps, "_apply_tone_curve", lambda block, random: block)
    monkeypatch.setattr(gaps, "_grain", lambda shape, random: 0)

    def draw(count, **keys):
        model = tiny_model("vemdiffuse-i", **keys)
        return [gaps.simulated_gap(np.zeros(1), model, 12, random) for random in generators(count)]

    return draw


@pytest.mark.parametrize("thickness", [0, 1])
def test_targets_lie_at_their_stated_positions_and_wide_gaps_are_rarer(plain_gaps, thickness):
    drawn = plain_gaps(80, factor=[2, 8], thickness=thickness)
    for (condition, target, positions), factor, stated_thickness in drawn:
        slices = condition[:, 0, 0]
        assert stated_thickness == thickness and target.shape == (12, 16, 16)
        assert np.diff(slices[1:]) == pytest.approx([factor] * 2, rel=1e-4)
        np.testing.assert_allclose(
            target[:, 0, 0], slices[1] + factor * positions, atol=0.07 if thickness else 1e-4
        )
        if not thickness:  # narrow gaps are sampled more finely if they are rotated
            assert np.isfinite(positions).sum() == (7 if factor > 2 else 1 if factor == 2 else 3)
    factors = np.array([factor for _, factor, _ in drawn])
    assert np.mean(factors <= 2) == pytest.approx(2 / 3, abs=0.11)
    assert np.mean(factors % 1 > 0) == pytest.approx(0.5, abs=0.15)
    assert 1.2 <= factors.min() < 1.4 and factors.max() == 8


def test_thick_slice_of_a_rotated_block_is_as_blurred_as_one_of_whole_voxels(plain_gaps, monkeypatch):
    monkeypatch.setattr(gaps, "ROTATED_FRACTION", 1)
    monkeypatch.setattr(gaps, "cut_gap", lambda block, factor, window, **_: (factor, window))
    for (steps, width), factor, _ in plain_gaps(5, factor=[3, 6], thickness=1):
        assert (width**2 - 1) * (factor / steps) ** 2 == pytest.approx(factor**2 - 1)


@pytest.mark.parametrize("addition", ["PARTICLE", "LATTICE", "SCRAMBLED", "ROTATED"])
def test_each_addition_changes_its_fraction_of_the_gaps(plain_gaps, monkeypatch, addition):
    monkeypatch.setattr(gaps, "ROTATED_FRACTION", 0)
    monkeypatch.setattr(gaps, f"{addition}_FRACTION", 0.25)
    monkeypatch.setattr(gaps, "_grain", lambda shape, random: random.choice([-1, 1], shape))
    monkeypatch.setattr(gaps, "_noise_with_same_spectrum", lambda block, random: random.random(block.shape))
    contrasts = np.array([cut.condition.std((1, 2)).max() for cut, _, _ in plain_gaps(60)])
    assert np.mean(contrasts > 1e-4) == pytest.approx(0.25, abs=0.13)
    assert addition != "ROTATED" or contrasts.max() < 0.161
