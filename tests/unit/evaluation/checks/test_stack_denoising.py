"""The errors of denoisers are estimated from the neighbouring slices, if these show the same tissue."""

import simulated

from emdiffuse.config.shipped import model_folder
from emdiffuse.evaluation.checks.stack_denoising import compare_denoisers
from emdiffuse.models.inference import RestorationModel


def test_neighbours_help_only_if_they_show_the_same_tissue():
    model = RestorationModel.load(model_folder("emdiffuse-n"))
    tissue = simulated.tissue()[:, :64, :64]

    def stack(slices):
        return (simulated.with_noise(tissue[slices], 30) - 128.0) / 128

    gains = compare_denoisers([stack([30, 29, 31, 28, 32])], model)
    assert gains["volume"] > gains["gaussian_3d"] > gains["gaussian_2d"] and gains["volume"] > 0.5
    assert -3 < gains["gaussian_2d"] < 0
    unrelated = compare_denoisers([stack([30, 0, 60, 15, 45])], model)
    assert -0.5 < unrelated["volume"] < 0.1
