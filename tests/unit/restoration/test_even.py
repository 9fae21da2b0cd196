"""`sampler.even`: real slices have the texture of the generated ones; nothing else changes."""

import numpy as np
import pytest
from scipy.ndimage import gaussian_filter

import emdiffuse


def roughness(images):
    """Return the standard deviation of what a narrow Gaussian removes, in grey levels."""
    return np.mean([np.std(image - gaussian_filter(image, 1)) for image in images.astype(float)])


@pytest.mark.slow
def test_real_slices_get_the_texture_of_generated_ones(real_medulla):
    truth = real_medulla[:13, :96, :96]
    settings = {"model": "vemdiffuse", "factor": 4, "tile": 128}
    kept, even = (np.asarray(emdiffuse.restore(truth[::4], **settings, even=even)) for even in (False, True))
    real = np.arange(0, 13, 4)
    generated = np.setdiff1d(np.arange(13), real)
    assert np.array_equal(kept[real], truth[real])
    assert np.array_equal(kept[generated], even[generated])
    assert roughness(kept[real]) > 1.5 * roughness(even[generated])
    assert roughness(even[real[1:-1]]) < 1.1 * roughness(even[generated])
    error = np.abs(even[real].astype(float) - truth[real]).mean((1, 2))
    assert error.max() < np.abs(even[generated].astype(float) - truth[generated]).mean()
