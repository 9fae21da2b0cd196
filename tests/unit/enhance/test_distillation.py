"""A noisy volume gives training pairs from its first slices, and an estimated gain from its last ones."""

import numpy as np
import pytest
import simulated
from helpers import write_volume

from emdiffuse.config.shipped import model_folder
from emdiffuse.enhance import distillation
from emdiffuse.models.inference import RestorationModel
from emdiffuse.stores.pairs import open_pairs
from emdiffuse.stores.volume import open_volume


@pytest.fixture
def noisy(specimen):
    return simulated.with_noise(specimen[:8, :48, :48], 25)


@pytest.fixture
def start():
    return RestorationModel.load(model_folder("emdiffuse-n"))


def stored(path, values):
    return open_volume(write_volume(path, values, (10, 10, 10)))


def test_inputs_are_slices_that_are_not_held_out_and_their_targets_are_denoised(noisy, start, tmp_path):
    out = distillation.write_pairs(stored(tmp_path / "a", noisy), start, tmp_path / "pairs.zarr")
    for field in open_pairs(out).fields:
        scan, target = (open_volume(out / field.group / role).array[:, :, :] for role in ("moving", "fixed"))
        likeness = [np.corrcoef(scan.ravel(), image.ravel())[0, 1] for image in noisy]
        assert np.argmax(likeness) < len(noisy) - 1
        assert np.diff(target).std() < np.diff(scan).std()


def test_untrained_network_has_an_estimated_loss(noisy, start, image_models, tmp_path):
    volumes = [stored(tmp_path / "a", noisy)]
    unchanged = distillation.estimate_gain(volumes, start, start.directory)
    untrained = distillation.estimate_gain(volumes, start, image_models / "emdiffuse-n")
    assert unchanged.gain.decibels == pytest.approx(0, abs=0.01) and untrained.gain.decibels < -0.3
