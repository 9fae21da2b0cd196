"""Resin, padding and damage that was filled in neither spoil the result nor mislead the map."""

import numpy as np
import pytest
import simulated
import tifffile
import torch
from awkward import sections
from own_models import own

import emdiffuse
from emdiffuse.core.batch import Batch
from emdiffuse.imaging.annotations import find_annotations
from emdiffuse.models.filters import fast_gaussian
from emdiffuse.restoration.corrections.filled_in import filling_error
from emdiffuse.restoration.corrections.surfaces import with_measured_brightness

SECTIONS = simulated.tissue()[:36].reshape(12, 3, 184, 184).mean(1)


def noisy(slices, noise):
    return (slices + np.random.default_rng(0).normal(0, noise, slices.shape)).astype(np.float32)


@torch.inference_mode()
def corrected(slices):
    """Return what becomes of a slice of zeros in the middle of a gap."""
    gap = Batch(slices[None], torch.tensor([[0.5]]), torch.tensor([4.0]), torch.tensor([0.0]))
    return with_measured_brightness(torch.zeros(1, *slices.shape[1:]), gap)


def test_surface_is_corrected_where_it_lies_in_the_field():
    slices = torch.zeros(4, 128, 192)
    slices[:, :48, 128:] = torch.tensor([0.8, 0.6, 0.2, 0.0])[:, None, None]
    (result,) = corrected(slices)
    np.testing.assert_allclose(result[:8, -16:], 0.4, atol=0.01)  # halfway between 0.6 and 0.2
    assert not result[:, :64].any() and not result[104:].any()


@pytest.mark.exhaustive
def test_surface_of_a_specimen_leaves_no_band_in_a_restoration():
    slices = sections()[:6, :64, :64].astype(np.float32)
    slices[:3] = slices.mean() + 2 * slices.std()
    scan = noisy(slices, slices[3:].std() / 3)
    expected = np.interp(np.arange(24), 4 * np.arange(6) + 1.5, scan.mean((1, 2)))
    restored = emdiffuse.restore(scan, instrument="sbf-sem", factor=4, align=False, consistent=False)
    band = np.abs(np.asarray(restored).mean((1, 2)) - expected).max()
    assert band < 0.03 * np.ptp(expected), "the network alone errs by a seventh of the step"


def test_flicker_and_organelles_are_left_to_the_network():
    slices = torch.zeros(4, 128, 128)
    slices[1] = 0.05
    slices[2:, 50:80, 50:80] = -0.3
    assert not corrected(slices).any()


@pytest.mark.slow
def test_noise_of_resin_is_removed_where_empty_regions_are_only_interpolated():
    slices = sections()[:6, :64, :64].astype(np.float32)
    slices[:3] = slices.mean() + slices.std()
    noise = slices[3:].std() / 3
    restored = emdiffuse.restore(noisy(slices, noise), instrument="fib-sem", factor=2, empty="plain")
    assert np.std(restored[:2]) < 0.4 * noise


@pytest.mark.slow
@pytest.mark.parametrize(
    ("factor", "noise"), [(2, 12), (2, 3), (1, 12)], ids=["noisy", "slices kept", "only denoised"]
)
def test_map_is_higher_where_damage_was_filled_in(tmp_path, factor, noise):
    slices = noisy(sections()[:5, :64, :64], noise)
    damage = np.zeros(slices.shape, np.uint8)
    damage[2, 20:40] = 1
    for name, values in (("stack", slices), ("damage", damage)):
        tifffile.imwrite(tmp_path / f"{name}.tif", values, photometric="minisblack")
    restored = emdiffuse.restore(
        tmp_path / "stack.tif",
        instrument="fib-sem",
        factor=factor,
        damage_mask=str(tmp_path / "damage.tif"),
        uncertainty=True,
    )
    spread = np.asarray(restored.uncertainty)[::factor, 20:40]
    assert spread[2].mean() > 1.3 * spread[[1, 3]].mean()


@pytest.mark.slow
def test_map_of_a_denoised_stack_is_higher_in_a_missing_slice():
    slices = noisy(sections()[:5, :64, :64], 12)
    restored = emdiffuse.restore(slices, instrument="fib-sem", factor=1, without="2", uncertainty=True)
    spread = np.asarray(restored.uncertainty)
    assert spread[2].mean() > 1.3 * spread[[1, 3]].mean()


def test_clean_slice_that_was_filled_in_with_little_smoothing_is_recognised():
    before, image, after = torch.from_numpy(noisy(SECTIONS[:3, :96, :96], 3))
    image[30:60] = fast_gaussian((before + after)[None] / 2, 0.4)[0, 30:60]
    error = filling_error(before, image, after)
    assert (error[40:50] > 0).float().mean() > 0.8 and not error[:20].any()


def test_zeros_beside_a_narrow_range_are_padding_and_do_not_change_the_polarity():
    slices = noisy(SECTIONS[8:, :96, :96], 3)
    slices = (30000 + 200 * (slices - slices.mean()) / slices.std()).astype(np.uint16)
    padded = np.pad(slices, ((0, 0), (0, 0), (0, 21)))
    for plane in padded:
        found = find_annotations(plane)
        assert found[:, 96:].all() and not found[:, :90].any()
    restored = emdiffuse.restore(padded, "vemdiffuse", factor=3)
    plan, volume = restored.volume.around(0, len(restored))
    assert not plan.inverted
    assert volume.annotations.patches(0)


@pytest.mark.slow
@pytest.mark.parametrize(("factor", "remaining"), [(1.5, 0.75), (1.99, 0.4)])
def test_flicker_of_thick_slices_is_also_removed_below_a_factor_of_two(factor, remaining):
    slices = noisy(np.repeat(sections()[:1, :64, :64], 7, 0), 3)
    slices[3] += 15
    restored = emdiffuse.restore(slices, instrument="sbf-sem", factor=factor, align=False)
    assert np.ptp(np.asarray(restored).mean((1, 2))) < remaining * 15


def test_narrow_gaps_among_wider_ones_cause_no_warning(caplog):
    slices = SECTIONS[:4, :48, :48]
    emdiffuse.restore(slices, "vemdiffuse", voxel_size=(22, 10, 10), positions="0,17,42,66")
    assert "trained for" not in caplog.text
    emdiffuse.restore(slices, own("plain-filler"), voxel_size=(22, 10, 10), positions="0,17,42,66")
    assert "trained for" in caplog.text
