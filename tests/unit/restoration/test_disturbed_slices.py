"""The shipped volume model on thick slices: clean ones are reproduced, and disturbed ones are corrected."""

import numpy as np
import pytest
import simulated
import tifffile
from exhaustive import marked
from own_models import own

import emdiffuse
from benchmarks.support.data import best_interpolation, thick_slices
from emdiffuse.config.datasets import Disturbances
from emdiffuse.config.shipped import model_folder
from emdiffuse.enhance.one_file import enhance
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.evaluation.metrics import psnr

FACTOR = 4
DISTURBED = Disturbances(noise=0.3, flicker=0.15, warp=0.6)


@pytest.fixture(scope="module")
def truth():
    return simulated.tissue((12 * FACTOR, 96, 96))


def restore(slices, model="vemdiffuse", **options):
    return emdiffuse.restore(slices, model, factor=FACTOR, thickness=1, **options)


def measured(restored):
    return restored.volume.around(0, len(restored))[0]


def averaged(volume):
    volume = np.asarray(volume, float)
    return volume.reshape(-1, FACTOR, *volume.shape[1:]).mean(1)


@pytest.mark.slow
def test_trust_falls_gradually_with_the_noise(truth):
    stacks = (thick_slices(truth, FACTOR, Disturbances(noise=noise)) for noise in (0, 0.11, 0.3))
    clean, lightly, noisy = (np.mean(measured(restore(slices)).trust) for slices in stacks)
    assert 1 == clean > lightly > noisy == 0


@pytest.mark.slow
def test_noisy_slices_are_denoised_in_full_unless_it_is_switched_off(truth):
    stacks = [thick_slices(truth, FACTOR, Disturbances(noise=noise)) for noise in (0, 0.2)]
    clean, noisy = (measured(restore(slices)) for slices in stacks)
    assert (clean.denoised, noisy.denoised) == (0, 1) and noisy.denoiser
    assert measured(restore(stacks[1], denoise_first=False)).denoiser is None


@pytest.mark.slow
def test_own_model_finds_the_noise_of_tissue_that_is_off_centre(truth):
    slices = thick_slices(truth, FACTOR, Disturbances(noise=0.2))
    plan = measured(restore(np.pad(slices, ((0, 0), (0, 0), (0, 500))), own("plain-filler")))
    assert plan.denoiser and plan.denoised == 1
    assert plan.trust == 0.5, "only the blank one of the two cells is trusted"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("disturbances", "model", "options"),
    [
        (Disturbances(), "vemdiffuse", {}),
        (DISTURBED, "vemdiffuse", {"consistent": True}),
        (DISTURBED, own("clean-filler"), {"denoise_first": False}),
    ],
    ids=["clean", "on request", "trained on clean slices"],
)
def test_slices_are_reproduced(truth, disturbances, model, options):
    slices = thick_slices(truth[: 4 * FACTOR], FACTOR, disturbances)
    assert np.abs(averaged(restore(slices, model, **options)) - slices).mean() < 0.2


@pytest.mark.slow
def test_disturbed_slices_come_out_better_than_by_smoothed_interpolation(truth):
    slices = thick_slices(truth, FACTOR, DISTURBED)
    restored = restore(slices)
    baseline = best_interpolation(slices, restored.volume.plan.grid.z, truth)
    assert psnr(np.asarray(restored), truth, 255) > psnr(baseline, truth, 255) + 0.4


@pytest.mark.slow
def test_band_is_removed_but_step_and_particle_stay(truth):
    slices = thick_slices(truth, FACTOR, Disturbances(noise=0.2)).astype(np.float32)
    changed = slices.copy()
    changed[2] += 15
    changed[8:] += 15
    changed[5, 46:51, 46:51] += 80
    change = averaged(restore(changed)) - averaged(restore(slices))
    assert abs(change[2].mean()) < 5
    assert change[9].mean() == pytest.approx(15, abs=2)
    assert change[5, 47:50, 47:50].mean() > 50


@pytest.mark.slow
@pytest.mark.parametrize("noise", marked([0.11, 0.3], 2))
def test_slice_computed_alone_equals_the_written_one(truth, tmp_path, noise):
    slices = thick_slices(
        np.tile(truth, (4, 1, 1))[:, :32, :48], FACTOR, Disturbances(noise=noise, contrast=0.1)
    )
    tifffile.imwrite(tmp_path / "a.tif", slices, photometric="minisblack")
    settings = Enhancement(model_folder("vemdiffuse"), factor=FACTOR, thickness=1)
    enhance(tmp_path / "a.tif", tmp_path / "b.tif", settings)
    written = tifffile.imread(tmp_path / "b.tif")
    for z in (0, 97, len(written) - 1):
        np.testing.assert_array_equal(restore(tmp_path / "a.tif")[z], written[z])


@pytest.mark.slow
def test_large_structure_in_one_slice_is_not_taken_for_flicker():
    slices = thick_slices(simulated.tissue((7 * FACTOR, 160, 160)), FACTOR, Disturbances(noise=0.2))
    patch = np.zeros(slices.shape, np.float32)
    patch[3, 55:105, 55:105] = -30
    changed, plain = (restore(slices + added)[3 * FACTOR : 4 * FACTOR] for added in (patch, 0 * patch))
    (change,) = averaged(changed) - averaged(plain)
    assert change[60:100, 60:100].mean() < -22 and abs(change[:40].mean()) < 1.5


@pytest.mark.slow
def test_contrast_of_clean_sections_is_evened_unless_they_are_to_be_reproduced(truth):
    steady = thick_slices(truth, FACTOR, Disturbances()).astype(np.float32)
    gains = np.array([1, 1, 0.8, 1.1, 1, 0.85, 1.15, 1, 0.8, 1.1, 1, 1], np.float32)
    slices = steady.mean() + (steady - steady.mean()) * gains[:, None, None]
    evened = averaged(restore(slices)).std((1, 2)) / steady.std((1, 2))
    assert evened.std() < 0.4 * gains.std()
    np.testing.assert_allclose(averaged(restore(slices, consistent=True)), slices, atol=0.01)
