"""Objects that outshine their ground are hidden from a second pass; `test_landmarks` has every path."""

import numpy as np
import pytest
import torch
from scipy.ndimage import gaussian_filter

import emdiffuse
from emdiffuse.restoration.corrections.particles import find_particles

CPU = torch.device("cpu")
NOISE = np.random.default_rng(0).normal(size=(192, 200))
Y, X = np.indices(NOISE.shape)
DISTANCES = {
    "one": np.hypot(Y - 50, X - 50) - 8,
    "many": np.where(X < 96, np.hypot(Y % 32 - 16, X % 32 - 16) - 9, X - 89),
    "wide": np.hypot(Y, X) - 100,
}
"""The distance of each pixel from the particles; all but the first cover over a tenth of the image."""


def particles(layout):
    return gaussian_filter(np.float64(DISTANCES[layout] < 0), 0.7)


@pytest.mark.parametrize(
    ("layout", "contrast"), [("one", 1000), ("one", -1000), ("many", 1000), ("wide", 1000)]
)
def test_particles_are_hidden_and_their_ground_is_not(layout, contrast):
    image = np.float32(NOISE + contrast * particles(layout)) / 500
    hidden = find_particles(image, CPU).hide(torch.from_numpy(image)).numpy()
    distance = DISTANCES[layout]
    np.testing.assert_array_equal(hidden[distance > 3], image[distance > 3])
    assert np.abs(hidden[distance > -20]).max() < 20 / 500


@pytest.mark.parametrize(
    "image",
    [NOISE, NOISE + 20 * particles("one"), NOISE * (X < 60), 0 * NOISE, NOISE[:3, :5]],
    ids=["noise", "ordinary body", "beside padding", "blank", "tiny"],
)
def test_ordinary_images_have_no_particles(image):
    assert find_particles(np.float32(image) / 10, CPU) is None


def test_ordinary_tissue_has_no_particles(specimen):
    assert find_particles(np.float32(specimen[0]) / 128 - 1, CPU) is None


def test_particle_keeps_its_brightness_although_the_second_pass_hides_it():
    scan = np.float32(NOISE + 1000 * particles("one"))[:112, :112]
    restored = np.asarray(emdiffuse.restore(scan, "emdiffuse-n", particles="restore"))
    assert restored[DISTANCES["one"][:112, :112] < -2].mean() == pytest.approx(1000, rel=0.05)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("layout", "options"),
    [("one", {}), ("many", {}), ("wide", {}), ("one", {"particles": "restore"}), ("one", {"tile": 128})],
    ids=["faint ground", "many", "wide", "restore", "tiles"],
)
def test_ground_is_even_and_particles_are_denoised(layout, options):
    # Particles on clear tissue would keep their values, unless they are restored.
    tissue = 3 * np.sin(X / 8) * np.sin(Y / 8) * ("particles" in options)
    truth = tissue + 1000 * particles(layout)
    scan = truth + NOISE * np.sqrt(1 + 100 * particles(layout))
    error = np.asarray(emdiffuse.restore(np.float32(scan), "emdiffuse-n", **options)) - truth
    distance = DISTANCES[layout]
    assert error[(distance > 5) & (distance < 28)].std() < 0.25
    assert error[distance > 50].std() < 0.25
    assert error[distance < -2].std() < 0.9 * (scan - truth)[distance < -2].std()
