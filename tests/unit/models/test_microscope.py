"""The model of the microscope: each disturbance has its stated size, in datasets and in training."""

import numpy as np
import pytest
import torch
from helpers import write_volume
from learning import model_settings

from emdiffuse.acquisition.acquire import keep_every
from emdiffuse.config import Augmentation
from emdiffuse.config.datasets import Disturbances
from emdiffuse.core.process import Draws
from emdiffuse.models.microscope import disturb_gaps, disturb_slice
from emdiffuse.patches.cut import PatchStore
from emdiffuse.stores.volume import open_volume
from emdiffuse.training.feed import draw_batch, read_batch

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
    noise = changes(RAMP, slices=15, noise=0.3, correlation=along_scan)
    assert noise.std() == pytest.approx(3, rel=0.01)
    assert [correlation(noise, axis) for axis in range(3)] == pytest.approx([0, 0, along_scan], abs=0.01)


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
    ramp = RAMP[:24, :24]
    stated = Disturbances(**{key: 0.1})
    condition = torch.from_numpy(ramp) + torch.arange(4.0).view(4, 1, 1).expand(50, -1, -1, -1)
    in_training = disturb_gaps(condition, torch.ones(50), Draws(0, 50), stated) - condition
    in_stack = np.stack([disturb_slice(ramp, stated, 2, z) - ramp for z in range(60)])
    assert in_training.std() == pytest.approx(in_stack.std(), rel=0.25)


def test_thick_slices_are_disturbed_after_averaging(tmp_path):
    values = np.random.default_rng(0).integers(80, 176, (24, 40, 48), dtype=np.uint8)
    origin = write_volume(tmp_path / "a.ome.zarr", values, (10, 10, 10))
    stacks = []
    for disturbances in (None, Disturbances(noise=0.05)):
        keep_every(origin, 6, tmp_path / "b.ome.zarr", "b", thickness=1, disturbances=disturbances)
        stacks.append(open_volume(tmp_path / "b.ome.zarr").array[:, :, :].astype(float))
    assert (stacks[1] - stacks[0]).std() == pytest.approx(0.05 * open_volume(origin).intensity.span, rel=0.05)


def test_some_gaps_stay_clean_and_repeated_slices_stay_repeated():
    condition = torch.rand((200, 4, 16, 16), generator=torch.Generator().manual_seed(0))
    condition[:100, 0] = condition[:100, 1]
    disturbed = disturb_gaps(condition, torch.ones(200), Draws(0, 200))
    assert 30 < (disturbed == condition).all((1, 2, 3)).sum() < 70
    assert (disturbed[:, 0] == disturbed[:, 1]).all((1, 2)).tolist() == [True] * 100 + [False] * 100


def test_training_disturbs_only_the_condition_however_the_batch_is_shared(store):
    patches, plain, settings = PatchStore(store), model_settings(), Augmentation(disturbances=True)
    model, slots = plain.model_copy(update={"augmentation": settings}), np.arange(plain.training.batch)
    changed = []
    for step in range(4):
        (clean, target), (batch, same) = (draw_batch(patches, m, step, slots) for m in (plain, model))
        torch.testing.assert_close(same, target, equal_nan=True)
        torch.testing.assert_close(
            draw_batch(patches, model, step, slots[1:])[0].condition, batch.condition[1:]
        )
        changed.append(not torch.equal(batch.condition, clean.condition))
    assert any(changed)
    validated = [[read_batch(patches, row, s)[0].condition for row in range(8)] for s in (None, settings)]
    assert not all(map(torch.equal, *validated))


def test_more_thick_slices_are_disturbed_than_thin_ones():
    gaps = torch.rand(1, 4, 8, 8).expand(200, -1, -1, -1)

    def disturbed_count(thickness):
        disturbed = disturb_gaps(gaps, torch.full((200,), thickness), Draws(0, 200), None)
        return ((disturbed - gaps).abs() > 1e-3).flatten(1).any(1).sum()

    assert disturbed_count(1.0) > disturbed_count(0.0) > 0
