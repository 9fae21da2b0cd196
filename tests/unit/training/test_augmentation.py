"""Augmentation: geometry moves condition and target alike, and each degradation acts as documented."""

from collections import Counter
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from scipy.ndimage import gaussian_filter

from emdiffuse.config import Augmentation
from emdiffuse.config.augmentation import ScanNoise
from emdiffuse.core.process import Draws
from emdiffuse.training.augmentation import (
    RANDOM_COLUMN_COUNT,
    RandomColumn,
    add_scan_noise,
    augment,
)
from pretraining.examples.denoised import denoise_some_gaps


def gap(seed=0):
    """Ten slices with a linear gradient along z, factor 3: linear interpolation is exact."""
    plane = np.random.default_rng(seed).random((1, 8, 8), np.float32)
    ramp = np.arange(10, dtype=np.float32)[:, None, None] / 10 + plane
    target = np.concatenate([ramp[4:6], np.full((1, 8, 8), np.nan, np.float32)])
    return ramp[::3], target, np.array([1 / 3, 2 / 3, np.nan], np.float32)


def image():
    plane = np.random.default_rng(1).random((1, 8, 8), np.float32)
    return plane, plane + 1, np.array([0.5], np.float32)


def times(example, count=200, flips=False, missing=False, **keys):
    """Return many augmentations of one example, with only the given ones switched on."""
    condition, target, positions = (
        torch.from_numpy(values).expand(count, *values.shape).clone() for values in example
    )
    generator = torch.Generator().manual_seed(0)
    choices = torch.rand((count, RANDOM_COLUMN_COUNT), generator=generator)
    for wanted, names in (
        (flips, (RandomColumn.FLIP_Z, RandomColumn.FLIP_Y, RandomColumn.FLIP_X)),
        (missing, (RandomColumn.NO_FIRST, RandomColumn.NO_LAST)),
    ):
        choices[:, list(names)] = choices[:, list(names)] if wanted else 0.999
    noise = torch.randn(condition.shape, generator=generator)
    settings = Augmentation(**{"transposition": False, **keys})
    changed = augment(condition, target, positions, settings, choices, lambda: noise)
    return list(zip(*(values.numpy() for values in changed), strict=True))


@pytest.mark.parametrize(
    ("keys", "kinds"),
    [
        ({}, 1),
        ({"flips": True}, 8),  # along z, y and x
        ({"transposition": True}, 2),
        ({"flips": True, "transposition": True}, 16),  # of a square, up and down
    ],
)
def test_geometric_augmentation_moves_condition_and_target_alike(keys, kinds):
    result = set()
    for condition, target, positions in times(gap(), **keys):
        assert condition.shape == (4, 8, 8) and np.isnan(target[2]).all() and np.isnan(positions[2])
        t = positions[:2, None, None]
        np.testing.assert_allclose(target[:2], condition[1] + t * (condition[2] - condition[1]), atol=1e-6)
        result.add(condition[1].tobytes())
    assert len(result) == kinds


def test_blur_applies_the_published_gaussian_to_a_fraction_of_examples():
    condition, target, positions = image()
    blurred = gaussian_filter(condition, (0, 3, 3))
    kept = 0
    for changed, wanted, _ in times((condition, target, positions), blur=0.25):
        same = np.array_equal(changed, condition)
        kept += same
        np.testing.assert_array_equal(wanted, target)
        assert same or np.allclose(changed, blurred, atol=1e-5)
    assert 130 < kept < 170


def test_noise_stays_within_its_configured_strength():
    flat = np.zeros((1, 32, 32), np.float32)
    strengths = [changed[0].std() for changed in times((flat, flat, image()[2]), noise=0.2)]
    assert 0.18 < max(strengths) < 0.22 and min(strengths) < 0.02 and 0.08 < np.mean(strengths) < 0.12


def test_contrast_and_brightness_jumps_are_affine():
    condition = gap()[0]
    for changed, *_ in times(gap(), contrast=0.2):
        slope, offset = np.polyfit(condition.ravel(), changed.ravel(), 1)
        assert abs(slope - 1) <= 0.2 and abs(offset) <= 0.2001
    jumps = np.array([(changed[0] - condition).mean((1, 2)) for changed in times(gap(), brightness_jump=0.3)])
    assert ((np.abs(jumps) > 1e-4).sum(1) <= 1).all() and 0.28 < np.abs(jumps).max() <= 0.3
    assert set(np.abs(jumps).argmax(1)) == {0, 1, 2, 3}


def test_gain_and_inversion_change_condition_and_target_alike():
    condition, target, _ = image()
    slopes = []
    for known, wanted, _ in times(image(), gain=0.3, inversion=0.25):
        slope, offset = np.polyfit(condition.ravel(), known.ravel(), 1)
        np.testing.assert_allclose(wanted, slope * target + offset, atol=1e-5)
        assert 0.7 <= abs(slope) <= 1.3 and abs(offset) <= 0.1501
        slopes.append(slope)
    assert 30 < sum(slope < 0 for slope in slopes) < 70 and np.std(np.abs(slopes)) > 0.1


def test_outer_slice_is_sometimes_a_copy_of_its_inner_neighbour():
    slices = [plane.tobytes() for plane in gap()[0]]
    shown = [tuple(slices.index(plane.tobytes()) for plane in each[0]) for each in times(gap(), missing=True)]
    assert set(shown) - {(1, 1, 2, 2)} == {(0, 1, 2, 3), (1, 1, 2, 3), (0, 1, 2, 2)}
    assert shown.count((0, 1, 2, 3)) > len(shown) / 2


def test_augmentation_settings_are_independent():
    plain, noisy = times(gap(), flips=True), times(gap(), flips=True, noise=1e-6)
    for one, other in zip(plain, noisy, strict=True):
        np.testing.assert_allclose(other[0], one[0], atol=1e-4)


def with_choices(example, settings, **choices):
    """Return the condition and the target for some random numbers; the others change nothing."""
    numbers = torch.full((1, RANDOM_COLUMN_COUNT), 0.5)
    for name, value in choices.items():
        numbers[0, RandomColumn[name]] = value
    tensors = (torch.from_numpy(values)[None] for values in example)
    condition, target, _ = augment(*tensors, Augmentation(**settings), numbers, lambda: 1)
    return condition[0].numpy(), target[0].numpy()


@pytest.mark.parametrize(
    ("settings", "choices", "change", "changes_target"),
    [
        ({}, {"FLIP_Y": 0}, lambda images: images[:, ::-1], True),
        ({}, {"FLIP_X": 0}, lambda images: images[:, :, ::-1], True),
        ({"contrast": 0.2}, {"SLOPE": 1, "OFFSET": 0.25}, lambda images: 1.2 * images - 0.1, False),
        ({"noise": 0.2}, {"NOISE": 0.25}, lambda images: images + 0.05, False),
        ({"gain": 0.2}, {"GAIN": 0, "SHIFT": 0.75}, lambda images: 0.8 * images + 0.05, True),
        ({"inversion": 0.25}, {"INVERT": 0.2}, lambda images: -images, True),
        (
            {"brightness_jump": 0.2},
            {"JUMP": 1, "JUMPING": 0.3},
            lambda images: images + np.array([0, 0.2, 0, 0])[:, None, None],
            False,
        ),
    ],
)
def test_each_random_number_has_its_documented_effect(settings, choices, change, changes_target):
    condition, target, _ = gap()
    changed, wanted = with_choices(gap(), settings, **choices)
    np.testing.assert_allclose(changed, change(condition), atol=1e-6)
    np.testing.assert_allclose(wanted, change(target) if changes_target else target, atol=1e-6)


def scan_noise(image, count=200, **settings):
    """Return the noise (example, y, x) that many copies of an image get."""
    condition = torch.as_tensor(image, dtype=torch.float32).expand(count, 1, -1, -1)
    return (add_scan_noise(condition, ScanNoise(**settings), Draws(0, count)) - condition)[:, 0].numpy()


def test_levels_of_scan_noise_are_log_uniform_fractions_of_the_range():
    levels = scan_noise(np.full((24, 32), 0.9), level=(0.01, 0.16), correlated=1).std((1, 2)) / 2
    assert np.quantile(levels, [0, 0.5, 1]) == pytest.approx([0.01, 0.04, 0.16], rel=0.2)


@pytest.mark.parametrize("share", [0, 0.8])
def test_share_of_the_scan_noise_is_correlated_along_the_lines_and_less_across_them(share):
    noise = scan_noise(np.zeros((24, 32)), level=(0.5, 0.5), correlated=share)
    assert noise.std() == pytest.approx(1, abs=0.02)
    along_y, along_x = ((noise * np.roll(noise, 1, axis)).mean((1, 2)) for axis in (1, 2))
    assert np.mean(along_x > 0.15) == pytest.approx(share, abs=0.2)
    assert share / 8 <= np.mean(along_y > 0.2) <= share / 2


def test_scan_noise_may_follow_the_brightness_and_offset_whole_lines():
    halves = np.tile(np.repeat([0.0, 1], 16), (32, 1))
    noise = scan_noise(halves, level=(0.5, 0.5), correlated=0)
    assert noise.std() == pytest.approx(1, abs=0.02)

    bright_to_dark = noise[..., 16:].std((1, 2)) / noise[..., :16].std((1, 2))
    assert bright_to_dark.min() < 0.85 and bright_to_dark.max() > 1.3
    row_offsets, column_offsets = noise.mean(2).std(1), noise.mean(1).std(1)
    assert 0 < np.mean(row_offsets > column_offsets.max()) < 0.3


@pytest.fixture
def denoised(monkeypatch):
    """Return a function that denoises many copies of a gap whose slices are single digits.

    The denoiser returns the slices that it is shown as the digits of a number, followed by a 0.
    """

    def list_of_slices(model, stack):
        return SimpleNamespace(denoised=int("".join(str(int(value)) for value in stack.flatten()) + "0"))

    def results(values, is_clean=False):
        slices = torch.tensor(values)[:, None, None].expand(200, 4, 1, 1)
        clean = slices if is_clean else slices * torch.tensor([1, 1, 0, 1])[:, None, None]
        factors = torch.tensor([2, 8]).repeat(100)  # close and distant slices
        result, removed = denoise_some_gaps(slices, clean, factors, "emdiffuse-n", Draws(0, 200)).split(4, 1)
        assert torch.equal(result + removed, slices)
        return Counter(map(tuple, result.flatten(1).tolist()))

    monkeypatch.setattr("pretraining.examples.denoised.load_cached_model", lambda *_: None)
    monkeypatch.setattr("pretraining.examples.denoised.fuse_tensors", list_of_slices)
    return results


def test_gaps_are_denoised_alone_jointly_partly_or_not_at_all_and_clean_ones_less_often(denoised):
    untouched, alone, nearest_first = (1, 2, 3, 4), (10, 20, 30, 40), (12340, 21340, 32410, 43210)
    counts = denoised(untouched)
    assert {result for result, _ in counts.most_common(3)} == {untouched, alone, nearest_first}
    assert len(counts) > 3
    assert denoised(untouched, is_clean=True)[untouched] > 1.5 * counts[untouched]


def test_repeated_slice_is_shown_to_the_denoiser_once_and_stays_a_copy(denoised):
    counts = denoised((1, 1, 3, 3))
    assert (130, 130, 310, 310) in counts
    assert all(first == before and after == last for first, before, after, last in counts)
