"""Stacks of several stretches, and stacks that were hard to align for other reasons than their jitter."""

import numpy as np
import pytest
import tifffile
from scipy.ndimage import rotate

from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.align_stack import aligned
from emdiffuse.registration.stacks.estimation import estimate_alignment

pytestmark = pytest.mark.slow

SIDE, CORNER = 72, 40


def cut(specimen, shifts):
    """Return narrow slices that lead forwards and backwards through a specimen, displaced by (y, x)."""
    zs = np.pad(np.arange(len(specimen)), (0, len(shifts)), "reflect")
    corners = CORNER - shifts
    return np.stack([specimen[z, y : y + SIDE, x : x + SIDE] for z, (y, x) in zip(zs, corners, strict=False)])


def shifts_of(transforms):
    return transforms.matrices[:, 1::-1, 2]


@pytest.mark.parametrize(
    ("method", "spacing"), [("if-needed", 1), pytest.param("shift", 2, marks=pytest.mark.exhaustive)]
)
def test_local_changes_leave_distant_transforms_exactly_as_they_were(specimen, method, spacing):
    shifts = np.random.default_rng(0).integers(-2, 3, (145, 2))
    values = cut(specimen, shifts)
    before = aligned(ArraySource(values[:135]), spacing, method)[1].transforms
    assert (shifts_of(before) - shifts[:135]).std(0).max() < 0.8

    values[5] = np.roll(values[5], 9, axis=0)
    after = aligned(ArraySource(values), spacing, method)[1].transforms
    assert not np.array_equal(after.matrices[5], before.matrices[5])
    np.testing.assert_array_equal(after.matrices[64:96], before.matrices[64:96])


def test_only_the_jump_of_an_aligned_stack_is_removed(specimen):
    shifts = np.zeros((70, 2), int)
    shifts[41:] = (-5, 12)
    transforms = aligned(ArraySource(cut(specimen, shifts)), 1, "if-needed")[1].transforms
    np.testing.assert_array_equal(shifts_of(transforms), shifts)


@pytest.mark.parametrize("spread", [8, 120])
def test_rotated_sections_are_turned_back(specimen, spread):
    angles = np.random.default_rng(0).normal(0, spread, 10)
    sections = [rotate(specimen[2 * z], angle, reshape=False, order=1) for z, angle in enumerate(angles)]
    matrices = estimate_alignment(
        ArraySource(np.stack(sections)[:, 28:156, 28:156]), 2, "rigid"
    ).transforms.matrices
    remaining = angles + np.degrees(np.arctan2(matrices[:, 1, 0], matrices[:, 0, 0]))
    between_neighbours = (np.diff(remaining) + 180) % 360 - 180
    assert np.abs(between_neighbours).max() < 1.5


@pytest.mark.parametrize("tilt", [0.05, 0.12])
def test_surface_of_the_specimen_moves_no_slice(specimen, tilt):
    z, y, x = np.ogrid[:28:2, :184, :184]
    share = np.clip(0.5 + (z - 3 - tilt * (x + y / 2)) / 3, 0, 1)
    values = 230 + share * (specimen[:28:2] - 230.0) + np.random.default_rng(0).normal(0, 4, share.shape)
    transforms = estimate_alignment(ArraySource(values.astype(np.float32)), 2, "rigid").transforms
    assert not any(map(transforms.moves, range(len(values))))


def test_displaced_sections_do_not_follow_the_surface_of_the_specimen(real_data):
    medulla = tifffile.imread(real_data / "medulla_training1_250.tif")[:40, :184, :184].astype(np.float32)
    z, y, x = np.ogrid[:40, :184, :184]
    share = np.clip(0.5 + (z + 4 - 0.1 * x - 0.05 * y) / 3, 0, 1)
    resin = medulla.mean() + 2 * medulla.std()
    sections = (resin + share * (medulla - resin)).reshape(10, 4, 184, 184).mean(1)
    errors = []
    for seed in range(6):
        random = np.random.default_rng(seed)
        shifts = random.integers(-4, 5, (10, 2))
        displaced = np.stack([np.roll(sections[n], shifts[n], (0, 1)) for n in range(10)])
        values = displaced[:, 20:-20, 20:-20] + random.normal(0, 5, (10, 144, 144))
        transforms = estimate_alignment(ArraySource(values.astype(np.float32)), 4).transforms
        moves = np.array([transforms.displacement(n).mean((1, 2)) for n in range(10)])
        errors.append(np.hypot(*(moves - shifts)[3:].std(0)))
    assert np.mean(errors) < 1.35  # of 3.6 pixels; patches on the surface would leave 1.55


def test_field_of_a_single_patch_is_left_as_it_is(specimen):
    alignment = estimate_alignment(ArraySource(specimen[:24:6, 50:98, 50:98]), 6)
    assert not any(map(alignment.transforms.moves, range(4)))
    assert "too small" in alignment.sentence
