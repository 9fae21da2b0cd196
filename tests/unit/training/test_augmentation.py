"""Augmentation: geometry moves condition and target alike, and each degradation acts as documented."""

from types import SimpleNamespace

import numpy as np
import pytest
import torch
from scipy.ndimage import gaussian_filter
from scipy.signal import convolve2d

from emdiffuse.config import Augmentation
from emdiffuse.config.augmentation import ScanNoise
from emdiffuse.core.process import Draws
from emdiffuse.models.filters import reproducible_gaussian
from emdiffuse.training import augmentation
from emdiffuse.training.augmentation import (
    MISSING_SLICE_FRACTION,
    RANDOM_COLUMN_COUNT,
    RandomColumn,
    add_scan_noise,
    augment,
    denoise_some_gaps,
)

ROWS = np.arange(8, dtype=np.float32)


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


@pytest.mark.parametrize("shape", [(1, 2, 40, 33), (3, 1, 7, 9)])
def test_blur_agrees_with_scipy(shape):
    images = np.random.default_rng(3).random(shape, np.float32)
    expected = gaussian_filter(images, (0, 0, 1.5, 1.5))
    np.testing.assert_allclose(reproducible_gaussian(torch.from_numpy(images), 1.5), expected, atol=1e-5)


def test_noise_stays_within_its_configured_strength():
    flat = np.zeros((1, 64, 64), np.float32)
    strengths = [changed[0].std() for changed in times((flat, flat, image()[2]), noise=0.2)]
    assert 0.18 < max(strengths) < 0.21 and min(strengths) < 0.02 and 0.08 < np.mean(strengths) < 0.12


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


def test_outer_slice_is_dropped_at_the_configured_rate():
    condition = gap()[0]
    result = times(gap(), 600, missing=True)
    first = [np.array_equal(c[0], c[1]) for c, *_ in result]
    last = [np.array_equal(c[3], c[2]) for c, *_ in result]
    assert all(
        300 * MISSING_SLICE_FRACTION < sum(which) < 900 * MISSING_SLICE_FRACTION for which in (first, last)
    )
    assert not np.array_equal(condition[0], condition[1])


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


class GivenDraws(Draws):
    """Draws whose uniform numbers are given, call by call."""

    def __init__(self, *uniform):
        super().__init__(0, len(uniform[0]))
        self.given = [torch.tensor(numbers) for numbers in uniform]

    def uniform(self, count):
        assert self.given[0].shape[1] == count
        return self.given.pop(0)


def scan_noise(condition, level=0.5, correlation=0.9, dependence=0.9, slope=0.0, streak=0.9):
    """Return the noise that an image gets, in units of the typical level, at half of all strengths."""
    draws = GivenDraws([[level, correlation, 0.5, 0.5, dependence, slope, streak, 0.5]])
    noisy = add_scan_noise(condition, ScanNoise(level=(0.1, 0.4), correlated=0.8), draws)
    return (noisy - condition)[0, 0].numpy() / 0.4


@pytest.mark.parametrize(("draw", "along_y", "along_x"), [(0.9, 0, 0), (0.5, 0, 0.3), (0.3, 0.2, 0.3)])
def test_scan_noise_keeps_its_level_when_it_is_correlated(draw, along_y, along_x):
    kernel = np.outer([along_y, 1, along_y], [along_x, 1, along_x])
    white = Draws(0, 1).normal(1, 8, 11)[0, 0]
    expected = convolve2d(white, kernel / np.linalg.norm(kernel), "valid")
    flat = torch.ones(1, 1, 6, 9)
    np.testing.assert_allclose(scan_noise(flat, correlation=draw), expected, atol=1e-5)
    np.testing.assert_allclose(scan_noise(flat, level=1.0, correlation=draw), 2 * expected, atol=1e-5)


def test_scan_noise_may_follow_the_brightness_and_offset_whole_lines():
    brightness = np.float32([-4, -0.5, 0, 0.5, 4])
    condition = torch.from_numpy(1 + brightness).expand(1, 1, 6, 5)
    plain = scan_noise(condition)
    for slope, variances in ((0.0, [3, 1.25, 1, 0.75, 0.25]), (1.0, [0.25, 0.5, 1, 1.5, 4])):
        np.testing.assert_allclose(
            scan_noise(condition, dependence=0.4, slope=slope), plain * np.sqrt(variances), atol=1e-5
        )
    draws = Draws(0, 1)
    draws.normal(1, 8, 7)
    offsets = draws.normal(1, 6, 1)[0, 0].numpy()
    np.testing.assert_allclose(scan_noise(condition, streak=0.05), plain + 0.2 * offsets, atol=1e-5)


def test_gaps_are_denoised_alone_jointly_partly_or_not_at_all(monkeypatch):
    def list_of_slices(model, stack):
        """Return the slices that the denoiser sees, as the digits of a number."""
        return SimpleNamespace(denoised=int("".join(str(int(value)) for value in stack.flatten()) + "0"))

    monkeypatch.setattr(augmentation, "load_cached_model", lambda *_: None)
    monkeypatch.setattr(augmentation, "fuse_tensors", list_of_slices)
    cases = [  # slices, whether they are clean, the draws for denoising, joint and partial, the result
        ([1, 2, 3, 4], True, [0.5, 0.9, 0.9], [1, 2, 3, 4]),
        ([1, 2, 3, 4], True, [0.3, 0.9, 0.9], [10, 20, 30, 40]),
        ([1, 2, 3, 4], False, [0.9, 0.9, 0.9], [1, 2, 3, 4]),
        ([1, 2, 3, 4], False, [0.5, 0.9, 0.1], [1, 20, 30, 4]),
        ([1, 2, 3, 4], False, [0.5, 0.4, 0.9], [12340, 21340, 32410, 43210]),
        ([1, 1, 3, 3], False, [0.5, 0.4, 0.9], [130, 130, 310, 310]),
        ([1, 2, 3, 1], False, [0.5, 0.9, 0.9], [10, 20, 30, 10]),
    ]
    values, is_clean, numbers, expected = zip(*cases, strict=True)
    slices = torch.tensor(values)[..., None, None]
    clean = slices.clone()
    clean[~torch.tensor(is_clean), 2] += 1
    draws = GivenDraws(numbers, [[0.4, 0.6, 0.6, 0.4]] * len(cases))
    denoised, removed = denoise_some_gaps(slices, clean, "emdiffuse-n@7", draws).split(4, 1)
    assert denoised.flatten(1).tolist() == list(expected) and torch.equal(denoised + removed, slices)


def test_each_image_gets_noise_by_its_own_mean_brightness():
    condition = torch.tensor([-0.5, 0.25, 0.75]).view(3, 1, 1, 1).expand(3, 2, 3, 4)

    def noisy(dependence):
        draws = GivenDraws([[0.5, 0.9, 0.5, 0.5, dependence, 1.0, 0.9, 0.5]] * 3)
        return add_scan_noise(condition, ScanNoise(), draws)

    torch.testing.assert_close(noisy(dependence=0.4), noisy(dependence=0.9))


@pytest.mark.parametrize(("column", "slices"), [("NO_FIRST", [1, 1, 2, 3]), ("NO_LAST", [0, 1, 2, 2])])
def test_missing_outer_slice_is_a_copy_of_its_inner_neighbour(column, slices):
    condition, _ = with_choices(gap(), {}, **{column: 0.07})
    np.testing.assert_array_equal(condition, gap()[0][slices])
