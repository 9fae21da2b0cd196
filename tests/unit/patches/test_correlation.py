"""The correlation of the noise is measured beside tissue, and can be imitated."""

import numpy as np
import pytest
import simulated

from emdiffuse.imaging.noise import haar_noise
from emdiffuse.patches.correlation import (
    correlation_length,
    noise_correlation,
    noise_like,
)
from emdiffuse.stores.facts import NoiseCorrelation


def lagging_scan():
    """Return a scan whose noise is the sum of two adjacent samples, so that its correlation is a half."""
    samples = np.random.default_rng(0).normal(0, 10, (256, 257))
    image = samples[:, 1:] + samples[:, :-1]
    image[:184, :184] += 5.0 * simulated.tissue()[30]
    return image.astype(np.float32)


@pytest.mark.parametrize("fast", ["x", "y"])
def test_correlation_is_found_along_the_fast_axis_only(fast):
    image = lagging_scan() if fast == "x" else lagging_scan().T
    found = noise_correlation([image, np.ones((8, 8), np.float32)])
    along, across = (found.x, found.y) if fast == "x" else (found.y, found.x)
    assert along == pytest.approx([0.5, 0, 0, 0, 0, 0, 0, 0], abs=0.05)
    assert across == pytest.approx(np.zeros(8), abs=0.05)

    imitation = noise_like(image, found, seed=1)
    assert haar_noise(imitation) == pytest.approx(haar_noise(image), rel=1e-3)
    assert getattr(noise_correlation([imitation]), fast)[:2] == pytest.approx([0.5, 0], abs=0.05)


def test_blank_image_has_no_correlation():
    assert not any(noise_correlation([np.ones((64, 64), np.float32)]).x)


@pytest.mark.parametrize(("values", "length"), [((0.02, 0.5), 0), ((0.5, 0.3, 0.02, 0.3), 2)])
def test_length_ends_at_the_first_weak_correlation(values, length):
    assert correlation_length(values) == length


def test_correlation_ignores_the_scale_of_an_image_and_its_slopes():
    image = np.random.default_rng(0).normal(size=(32, 32)).cumsum(axis=1)
    plain = noise_correlation([image])
    assert noise_correlation([1e-5 * image]).x == pytest.approx(plain.x, abs=2e-4)
    assert noise_correlation([image + 50 * np.arange(32)[:, None]]).x == pytest.approx(plain.x, abs=2e-4)


def test_imitated_noise_has_no_correlation_beyond_the_first_weak_one():
    image = np.random.default_rng(0).normal(size=(160, 128)).astype(np.float32)
    imitation = noise_like(image, NoiseCorrelation(y=(0.4, 0.2, 0.05), x=(0.05, 0.3)), seed=1)
    lags = [(1, 0), (2, 0), (3, 0), (1, 1), (2, 1)]
    products = [np.mean(imitation * np.roll(imitation, lag, axis)) for lag, axis in lags]
    assert products / imitation.var() == pytest.approx([0.4, 0.2, 0, 0, 0], abs=0.03)
