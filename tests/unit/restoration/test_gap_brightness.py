"""Brightness around a gap is equalised for the network and restored afterwards, identically in every tile."""

from types import SimpleNamespace

import numpy as np
import torch

from emdiffuse.restoration.corrections.brightness import local_brightness, match_brightness
from emdiffuse.stores.intensity import Intensity

SLICES = [0, 1, 2, 3]
POSITIONS = [0.25, 0.5, 0.75]


def volume(*changes):
    """Four slices of the same texture, each changed by a field; units of [0, 200]."""
    texture = np.random.default_rng(0).normal(100, 20, (300, 340)).astype(np.float32)
    slices = np.stack([texture + change for change in changes])
    whole = (slice(0, 300), slice(0, 340))
    return SimpleNamespace(
        array=slices, tissue=slices.__getitem__, valid=whole, intensity=Intensity(low=0, high=200)
    )


def unit(slices):
    return torch.from_numpy(slices / np.float32(100) - 1)


def matched(volume, origin=(0, 0), shape=(300, 340)):
    y, x = (slice(start, start + n) for start, n in zip(origin, shape, strict=True))
    fields = [local_brightness(volume, z, origin, shape, torch.device("cpu")) for z in SLICES]
    return match_brightness(unit(volume.array[:, y, x]), fields)


def test_slices_of_equal_brightness_stay_bit_identical():
    same = volume(0, 2, -2, 1)
    seen, match = matched(same)
    np.testing.assert_array_equal(seen, unit(same.array))
    assert match is None


def test_shading_is_removed_for_the_network_and_restored_afterwards():
    shade = np.linspace(-60, 60, 340, dtype=np.float32)
    shaded = volume(0, 0, shade, 0)
    seen, match = matched(shaded)
    before, after = ((values[2] - values[1]).abs().mean() for values in (unit(shaded.array), seen))
    assert after < 0.3 * before
    halfway = (seen[1] + seen[2]) / 2
    made = torch.stack([halfway] * 3)
    match.undo(POSITIONS, made)
    wanted = unit(volume(*(shade * t for t in POSITIONS)).array)
    assert (made - wanted).abs().mean() < 0.08


def test_matched_slices_return_to_their_own_brightness_and_contrast():
    changed = volume(0, 0, 0, 0)
    changed.array[2] = 2 * changed.array[2] - 70
    seen, match = matched(changed)
    values, deviation = seen[[1, 1, 1, 2, 2]], torch.ones(5, 300, 340)
    match.undo([-0.25, 0, 0.5, 1, 1.25], values, deviation)
    np.testing.assert_allclose(values[[0, 1, 3, 4]], unit(changed.array[[1, 1, 2, 2]]), atol=1e-5)
    np.testing.assert_allclose(deviation.mean((1, 2)), [0.71, 0.71, 1, 1.41, 1.41], atol=0.02)


def test_brightness_correction_is_the_same_in_every_tile():
    """Also in one whose two middle slices need none."""
    step = np.where(np.arange(340) > 250, 60, 0).astype(np.float32)
    shaded = volume(-40, 0, step, 0)
    whole, _ = matched(shaded)
    for left, is_left_alone in ((0, True), (208, False)):
        tile, match = matched(shaded, (64, left), (128, 96))
        np.testing.assert_array_equal(tile, whole[:, 64:192, left : left + 96])
        assert (match is None) == is_left_alone
