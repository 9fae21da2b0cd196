"""The median by sorting agrees with NumPy's."""

import numpy as np
import pytest

from emdiffuse.imaging.medians import median


@pytest.mark.parametrize("dtype", [np.uint8, np.float32])
@pytest.mark.parametrize("count", [1, 6, 7])
def test_median_agrees_with_numpy_for_bright_pixels(count, dtype):
    values = np.random.default_rng(0).uniform(200, 255, (count, 3)).astype(dtype)
    np.testing.assert_array_equal(median(values), np.median(values, 0))
