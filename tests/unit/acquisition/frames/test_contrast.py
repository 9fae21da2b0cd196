"""The contrast of two noisy images is compared through the rows nearby."""

import numpy as np
import pytest

from emdiffuse.acquisition.frames import contrast


def test_products_are_averaged_within_the_mask():
    first, second = np.float32([1, 2, 3]), np.float32([4, -5, 6])
    masks = (True, first != 2, first > 3)
    assert [contrast.mean_product(first, second, mask) for mask in masks] == [4, 11, 0]


@pytest.mark.parametrize(("amplitude", "gain"), [(3, -2), (0, 1)])
def test_gain_is_unbiased_by_noise_and_shading_and_is_one_without_structure(amplitude, gain):
    y, x = np.indices((200, 200))
    first, second = np.random.default_rng(0).normal(amplitude * np.sin(x), 2, (2, 200, 200))
    assert contrast.relative_gain(-2 * first + y, second + 50, abs(y - 100) < 70) == pytest.approx(
        gain, abs=0.05
    )


def test_faint_structure_in_strong_noise_gives_no_gain():
    reference = np.random.default_rng(0).normal(10 * np.sin(np.arange(200)), 100, (400, 200))
    assert contrast.relative_gain(3 * reference, reference) == 1
