"""Noise estimates, and the warning for slices that are noisier than a model's training data."""

from fractions import Fraction

import numpy as np
import pytest
import tifffile

import emdiffuse
from emdiffuse.config import Sampler
from emdiffuse.config.shipped import model_folder
from emdiffuse.enhance.one_file import Enhancement, enhance
from emdiffuse.imaging.noise import haar_noise, haar_noise_ratio, median_haar_noise_ratio


@pytest.mark.parametrize("strength", [0.1, 20])
def test_noise_is_estimated_relative_to_contrast(specimen, strength):
    images = np.random.default_rng(0).normal(0, strength, (3, 99, 100))
    np.testing.assert_allclose(haar_noise(images), strength, rtol=0.05)
    np.testing.assert_allclose(haar_noise_ratio(images), 1, rtol=0.05)
    assert len(haar_noise_ratio(np.zeros((2, 64, 64)))) == 0  # blank
    lost = np.where(np.arange(100) < 9, np.nan, images)
    assert median_haar_noise_ratio(lost) == median_haar_noise_ratio(images[:, :1]) == 0
    tissue = specimen[:3, :99, :100] + images
    assert abs(haar_noise(tissue) - np.hypot(strength, 4)).max() < 2  # it has grain of its own


@pytest.mark.slow
@pytest.mark.parametrize(("strength", "warnings"), [(0, 0), (25, 1)])
def test_excess_noise_is_reported_once(specimen, tmp_path, caplog, strength, warnings):
    noise = strength * np.random.default_rng(0).standard_normal((3, 64, 64))
    slices = np.clip(specimen[:13:6, :64, :64] + noise, 0, 255).astype(np.uint8)
    restored = emdiffuse.restore(slices, "vemdiffuse@2", factor=6, denoise_first=False)
    np.asarray(restored[0]), np.asarray(restored[5])
    assert caplog.text.count("denoise it first") == warnings
    caplog.clear()
    tifffile.imwrite(tmp_path / "a.tif", slices, photometric="minisblack")
    enhance(
        tmp_path / "a.tif",
        tmp_path / "b.tif",
        Enhancement(model_folder("vemdiffuse@2"), Sampler(denoise_first=False), Fraction(6)),
    )
    assert caplog.text.count("denoise it first") == warnings
