"""The model of the microscope: each disturbance has its stated size, in datasets and in training."""

import numpy as np
import pytest
import torch
from helpers import write_volume

from emdiffuse.acquisition.acquire import keep_every
from emdiffuse.config.datasets import Disturbances
from emdiffuse.core.process import Draws
from emdiffuse.models.microscope import disturb_gaps, disturb_slice
from emdiffuse.stores.volume import open_volume

RAMP = np.tile(np.arange(128, dtype=np.float32), (128, 1))


def changes(image, slices=60, **keys):
    settings = Disturbances(**keys)
    return np.stack([disturb_slice(image, settings, 10, z) - image for z in range(slices)])


def correlation(values, axis, lag=1):
    values = np.moveaxis(values, axis, 0)
    return np.mean(values[lag:] * values[:-lag]) / np.mean(values**2)


def test_slice_without_disturbances_is_unchanged():
    assert np.array_equal(disturb_slice(RAMP, Disturbances(), 10, 3), RAMP)


@pytest.mark.parametrize("along_scan", [0, 0.6])
def test_noise_has_its_level_and_correlation(along_scan):
    noise = changes(RAMP, slices=8, noise=0.3, correlation=along_scan)
    assert noise.std() == pytest.approx(3, rel=0.02)
    assert [correlation(noise, axis) for axis in range(3)] == pytest.approx([0, 0, along_scan], abs=0.02)


@pytest.mark.parametrize(("key", "size", "width"), [("flicker", 5, 20), ("warp", 0.5, 32)])
def test_smooth_fields_have_their_size_and_width_and_differ_between_slices(key, size, width):
    field = changes(RAMP, **{key: 0.5})[..., 4:-4]  # the change of a ramp is its displacement
    assert field.std() == pytest.approx(size, rel=0.15)
    assert correlation(field, 1, lag=width) == pytest.approx(np.exp(-1 / 4), abs=0.08)
    assert abs(correlation(field, 0)) < 0.2


def test_change_of_contrast_keeps_the_mean():
    ramp = RAMP[:8, :8]
    change = changes(ramp, contrast=0.1)
    assert np.abs(change.mean((1, 2))).max() < 1e-3
    assert change.std() / ramp.std() == pytest.approx(0.1, rel=0.25)


@pytest.mark.parametrize("ramp", [RAMP[:24, :40], RAMP.T[:24, :40]], ids=["along x", "along y"])
def test_tiny_warp_leaves_every_pixel_in_place(ramp):
    assert np.abs(changes(ramp, slices=1, warp=1e-4)).max() < 0.01


@pytest.mark.parametrize("key", ["noise", "flicker", "contrast", "warp"])
def test_training_imitates_the_disturbances_of_a_stack(key):
    """Stated strengths are fractions of the intensity range, which is 2 in network units."""
    ramp = RAMP[:16, :16]
    stated = Disturbances(**{key: 0.1})
    condition = torch.from_numpy(ramp) + torch.arange(4.0).view(4, 1, 1).expand(50, -1, -1, -1)
    in_training = disturb_gaps(condition, torch.ones(50), Draws(0, 50), stated) - condition
    # A warp changes the ramp by its displacement, which cubic interpolation exaggerates a little.
    expected = {"noise": 0.2, "flicker": 0.2, "contrast": 0.1 * ramp.std(), "warp": 0.1}[key]
    assert in_training.std() == pytest.approx(expected, rel=0.5 if key == "warp" else 0.2)


def test_thick_slices_are_disturbed_after_averaging(tmp_path):
    values = np.random.default_rng(0).integers(80, 176, (24, 40, 48), dtype=np.uint8)
    origin = write_volume(tmp_path / "a.ome.zarr", values, (10, 10, 10))
    stacks = []
    for disturbances in (None, Disturbances(noise=0.05)):
        keep_every(origin, 6, tmp_path / "b.ome.zarr", "b", thickness=1, disturbances=disturbances)
        stacks.append(open_volume(tmp_path / "b.ome.zarr").array[:, :, :].astype(float))
    assert (stacks[1] - stacks[0]).std() == pytest.approx(0.05 * open_volume(origin).intensity.span, rel=0.05)


def test_training_imitates_the_direction_of_the_noise_of_a_stack():
    gaps = torch.arange(4.0).view(4, 1, 1).expand(50, 4, 16, 16)
    noise = disturb_gaps(gaps, torch.ones(50), Draws(0, 50), Disturbances(noise=0.1, correlation=0.4)) - gaps
    assert [correlation(noise.numpy(), axis) for axis in (1, 2, 3)] == pytest.approx([0, 0, 0.4], abs=0.05)


def test_some_gaps_stay_clean_and_repeated_slices_stay_repeated():
    condition = torch.rand((40, 4, 8, 8), generator=torch.Generator().manual_seed(0))
    condition[:20, 0] = condition[:20, 1]
    condition[20:, 3] = condition[20:, 2]
    disturbed = disturb_gaps(condition, torch.ones(40), Draws(0, 40))
    assert 0 < (disturbed == condition).all((1, 2, 3)).sum() < 20
    is_repeated = (disturbed[:, [0, 3]] == disturbed[:, [1, 2]]).all((2, 3))
    assert is_repeated.tolist() == [[True, False]] * 20 + [[False, True]] * 20


def test_random_disturbances_vary_as_widely_as_those_of_real_stacks():
    gaps = torch.arange(4.0).view(4, 1, 1).expand(400, 4, 12, 12)  # flat slices
    thickness = torch.arange(400) % 2
    changes = disturb_gaps(gaps, thickness, Draws(0, 400)) - gaps
    is_disturbed = changes.flatten(1).any(1)
    assert is_disturbed[thickness == 1].sum() > 1.3 * is_disturbed[thickness == 0].sum() > 0

    # Tissue has a contrast of 0.5. The noise is mostly far weaker, and sometimes about as strong.
    changes = changes[is_disturbed].numpy()
    noise = changes - changes.mean((2, 3), keepdims=True)
    levels = noise.std((1, 2, 3))
    assert 0.02 < levels.min() < 0.08 < np.median(levels) < 0.2 and 0.4 < levels.max() < 1

    # It is often white, and otherwise correlated along x rather than along y.
    along_y, along_x = (np.array([correlation(each, axis) for each in noise]) for axis in (1, 2))
    assert 0.1 < np.mean(along_x > 0.2) < 0.6 and along_x.mean() > along_y.mean() + 0.03
    assert np.mean(along_y > 0.5) > 0.01, "some slices have a coarse grain"

    # The brightness of some slices changes by more than their noise explains.
    jumps = changes.mean((2, 3)).std(1)
    assert 0.05 < np.mean(jumps > 0.4 * levels) < 0.5
