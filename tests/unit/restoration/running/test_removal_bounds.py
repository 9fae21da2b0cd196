"""What an enlarging model may remove as noise is measured by running it near the tile."""

import numpy as np
import simulated
from made_up_plans import volume_of

from emdiffuse.config.shipped import model_folder
from emdiffuse.models.inference import RestorationModel
from emdiffuse.restoration.running.removal_bounds import RemovalBoundEstimator


def test_noisier_slice_has_a_higher_bound_in_every_band():
    image = simulated.tissue()[30, :48, :48]
    volume = volume_of(np.stack([simulated.with_noise(image, sigma) for sigma in (8, 24)]))
    estimator = RemovalBoundEstimator(RestorationModel.load(model_folder("emdiffuse-r")))
    (_, quiet), (_, noisy) = (estimator.around(volume, z, np.s_[0:96, 0:96]) for z in (0, 1))
    assert (noisy > 2 * quiet).all() and (quiet > 0).all()


def test_bound_in_a_wide_slice_comes_from_the_part_around_the_tile(image_models):
    sigma = np.where(np.arange(4096) < 2048, 4, 16)
    volume = volume_of(np.random.default_rng(0).normal(120, sigma, (1, 32, 4096)).astype(np.float32))
    estimator = RemovalBoundEstimator(RestorationModel.load(image_models / "emdiffuse-r"))
    (_, quiet), (_, noisy) = (estimator.around(volume, 0, np.s_[0:64, x : x + 64]) for x in (2500, 5700))
    assert noisy.sum() > 4 * quiet.sum()
