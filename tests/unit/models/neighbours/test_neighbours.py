"""Stacks are denoised with their neighbouring slices, and gaps are filled from denoised slices."""

from dataclasses import replace
from functools import partial

import numpy as np
import pytest
import simulated
import tifffile
import torch
from own_models import own
from scipy.fft import dctn, idctn
from scipy.ndimage import correlate1d, gaussian_filter

import emdiffuse
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.networks.mean import PlainBlock
from emdiffuse.core.process import after_each_evaluation
from emdiffuse.imaging.warping import identity_map, resample
from emdiffuse.models.inference import RestorationModel, load_cached_model
from emdiffuse.models.neighbours.bands import BAND_CENTRES, FrequencyBands, as_tensor
from emdiffuse.models.neighbours.fusion import make_draft
from emdiffuse.models.neighbours.student import linear_draft
from emdiffuse.models.neighbours.wiener import WienerFilter
from emdiffuse.restoration.corrections.denoising import denoise, fuse_array, fuse_tensors, posterior_mean

TISSUE = simulated.tissue((61, 96, 96))
STACK = TISSUE[[3, 2, 4, 1, 5, 0, 6], :56, :64]
"""A slice and its neighbours, nearest first."""


def noisy(clean, level=25):
    noise = correlate1d(np.random.default_rng(0).standard_normal(clean.shape), [0.3, 1, 0.3], -1)
    return np.clip(np.rint(clean + level * noise / noise.std()), 0, 255).astype(np.uint8)


def gain(result, baseline, truth):
    """Return by how many dB a result is closer to the truth than a baseline."""
    errors = [np.mean((np.asarray(image, float) - truth) ** 2) for image in (baseline, result)]
    return 10 * np.log10(errors[0] / errors[1])


@pytest.fixture(scope="module", params=["own-denoiser", "emdiffuse-n"], ids=["refiner", "student"])
def model(request):
    return load_cached_model(model_folder(own(request.param)), "cpu")


@pytest.mark.parametrize("shape", [(31, 48), (32, 47)])
def test_frequency_bands_divide_the_cosine_transform(shape):
    image, bands = TISSUE[0, : shape[0], : shape[1]] / 128, FrequencyBands(shape)
    rows, columns = ([np.interp(np.arange(n) / n, BAND_CENTRES, peak) for peak in np.eye(6)] for n in shape)
    weights = np.einsum("ay,bx->abyx", rows, columns).reshape(-1, *shape)
    expected, spectrum = dctn(image - image.mean(), norm="ortho"), bands.spectra(as_tensor(image[None]))

    parts = bands.mix(spectrum, np.eye(len(weights))[..., None])
    assert np.allclose(parts, idctn(weights * expected, axes=(1, 2), norm="ortho"), atol=1e-5)
    power = (weights * expected**2).sum((1, 2)) / weights.sum((1, 2))
    assert np.allclose(bands.covariances(spectrum)[:, 0, 0], power, rtol=1e-4)


@pytest.mark.slow
def test_volume_denoising_beats_single_slices_and_the_best_gaussian():
    truth = TISSUE[:12]
    scan = noisy(truth)
    restored, alone = np.asarray(emdiffuse.restore(scan)), emdiffuse.restore(scan, neighbours=False)
    assert gain(restored, alone, truth) > 1.3
    assert all(gain(restored, gaussian_filter(1.0 * scan, s), truth) > 0.4 for s in (0.7, 0.85, 1, 1.2))
    assert np.array_equal(alone[5], emdiffuse.restore(scan[5]))


@pytest.mark.slow
def test_check_estimates_the_gain_of_volume_denoising(real_data):
    truth = tifffile.imread(real_data / "more/medulla_validation_far_250.tif")[:12, :96, :96]
    scan = noisy(truth)
    expected = gain(emdiffuse.restore(scan), emdiffuse.restore(scan, "emdiffuse-n"), truth)
    together, alone = emdiffuse.check(scan).stack_gain, emdiffuse.check(scan, "emdiffuse-n").stack_gain
    assert together.decibels - alone.decibels == pytest.approx(expected, abs=0.6)


@pytest.mark.each_value_once
@pytest.mark.parametrize("grain", [0, 14])
def test_noise_is_distinguished_from_fine_grain_of_the_tissue(model, grain):
    granules = gaussian_filter(np.random.default_rng(1).standard_normal((7, 96, 96)), 0.7)
    stack = noisy(TISSUE[:7] + grain * granules / granules.std(), 16)[[3, 2, 4, 1, 5, 0, 6]] / 128 - 1
    wiener = WienerFilter(stack, None if model.description.student else posterior_mean(model, stack[0]))
    assert 128 * np.average(wiener.noise, weights=wiener.bands.sizes) ** 0.5 == pytest.approx(16, rel=0.1)


def test_network_improves_the_draft_at_any_contrast(model):
    truth = STACK
    stack = noisy(truth, 30) / 128 - 1
    alone, refined = denoise(model, as_tensor(stack[0])), fuse_array(model, stack).denoised
    if model.description.student:
        drafted = linear_draft(WienerFilter(stack))
    else:
        drafted = make_draft(WienerFilter(stack, alone), alone, partial(denoise, model))
    assert gain(refined, drafted.estimate.numpy(), truth[0] / 128 - 1) > 0.1
    assert np.allclose(fuse_array(model, stack / 10 + 0.3).denoised, refined / 10 + 0.3, atol=1e-4)


def test_network_runs_in_the_precision_of_the_model(model):
    types, stack = set(), noisy(STACK[:, :32, :32]) / 128 - 1

    def record(module, inputs, output):
        if isinstance(module, PlainBlock):
            types.add(output.dtype)

    with torch.nn.modules.module.register_module_forward_hook(record):
        halved = fuse_array(replace(model, precision="bfloat16"), stack)
    assert halved.share == 1 and types == {torch.bfloat16}
    assert 128 * np.std(halved.denoised - fuse_array(model, stack).denoised) < 0.3


def test_separate_images_are_denoised_alone(tmp_path):
    scan = noisy(np.stack([np.rot90(TISSUE[10 * n, :48, :48], n) for n in range(4)]))
    emdiffuse.restore(scan).save(tmp_path / "out.tif")
    assert np.array_equal(tifffile.imread(tmp_path / "out.tif"), emdiffuse.restore(scan, "emdiffuse-n"))


@pytest.mark.each_value_once
@pytest.mark.parametrize(
    "spoil",
    [
        lambda stack: -stack[1],
        lambda stack: stack[0],
        lambda stack: stack[2],
        lambda stack: 0,
        lambda stack: 0.5 * stack[1] + 0.4,
        lambda stack: np.roll(stack[1], 9, 1),
    ],
    ids=["inverted", "copy", "copy of another", "blank", "brighter", "displaced"],
)
def test_one_odd_neighbour_does_not_cancel_the_gain(model, spoil):
    truth = STACK
    stack = noisy(truth) / 128 - 1
    stack[1] = spoil(stack)
    assert gain(fuse_array(model, stack).denoised, posterior_mean(model, stack[0]), truth[0] / 128 - 1) > 0.7


@pytest.mark.slow
@pytest.mark.parametrize(
    "sources",
    [
        {4: {3: 1 / 2, 5: 1 / 2}},
        {4: {3: 2 / 3, 6: 1 / 3}, 5: {3: 1 / 3, 6: 2 / 3}},
        {4: {2: -1 / 16, 3: 9 / 16, 5: 9 / 16, 6: -1 / 16}},
        {z: {z - 1: 1 / 2, z + 1: 1 / 2} for z in (1, 3, 5, 7)},
    ],
    ids=["one", "two", "cubic", "every other"],
)
def test_interpolated_slices_do_not_pass_their_noise_off_as_tissue(sources):
    truth = TISSUE[:9, :48, :48]
    scan = noisy(truth)
    for z, weights in sources.items():
        scan[z] = np.rint(sum(weight * scan[n] for n, weight in weights.items())).clip(0, 255)
    alone = np.asarray(emdiffuse.restore(scan, "emdiffuse-n"))
    student, refiner = (
        min(map(gain, np.asarray(emdiffuse.restore(scan, model, neighbours=True)), alone, truth, strict=True))
        for model in ("emdiffuse-n", own("own-denoiser"))
    )
    assert student > -1.5 and refiner > -1.5


@pytest.mark.parametrize("z", [0, 1])
def test_particle_stays_in_its_own_slice(model, z):
    truth = STACK.astype(float)
    truth[z, 40:46, 40:46] += 90  # the tissue is too dark there for a dark particle
    denoised = (fuse_array(model, noisy(truth, 16) / 128 - 1).denoised + 1) * 128
    assert abs((denoised - truth[0])[41:45, 41:45].mean()) < 12


@pytest.mark.parametrize("slices", [[0], range(7)], ids=["one slice", "all slices"])
def test_lattice_keeps_its_contrast(model, slices):
    y, x = np.indices(STACK.shape[1:])
    lattice, stack = 20 * np.sin(1.2 * x + 0.9 * y), noisy(STACK, 16).astype(float)
    plain = fuse_array(model, stack).denoised
    stack[slices] += lattice
    assert np.mean((fuse_array(model, stack).denoised - plain) * lattice) > 0.7 * np.mean(lattice**2)


def test_chromatin_that_fills_a_nearly_clean_field_is_not_erased():
    random = np.random.default_rng(0)
    texture = gaussian_filter(random.normal(size=(14, 56, 64)), 1.5)[::2]
    texture *= 9 / texture.std()
    scan = (150 + texture + random.normal(0, 1, texture.shape)).astype(np.float32)
    restored = np.asarray(emdiffuse.restore(scan, "emdiffuse-n", neighbours=True, align=False))
    kept = np.mean((restored - 150) * texture, (1, 2)) / texture.var((1, 2))
    assert kept.min() > 0.9


@pytest.mark.slow
@pytest.mark.parametrize("factor", [6, 12])
def test_distant_sections_are_denoised_after_an_alignment_has_resampled_them(factor):
    def moved(images):
        return np.stack([resample(image, identity_map(image.shape) + 0.5) for image in images])

    truth = TISSUE[:60:15].astype(np.float32)
    scan = moved(truth + np.random.default_rng(0).normal(0, 25, truth.shape))
    options = {"instrument": "fib-sem", "align": False, "voxel_size": (10 * factor, 10, 10)}
    restored = np.asarray(emdiffuse.restore(scan, **options))[::factor]
    assert min(map(gain, restored, scan, moved(truth), strict=True)) > 6


def test_noise_that_an_alignment_has_damped_is_not_overestimated(real_data):
    truth = tifffile.imread(real_data / "more/hemibrain_8nm_92x128x128.tif")[[6, 4, 8, 2, 10, 0, 12]]
    scan = truth + np.random.default_rng(0).normal(0, 0.3 * truth.std(), truth.shape)
    moved = np.stack([resample(image, identity_map(image.shape) + 0.5) for image in scan])
    assert WienerFilter(moved).level < WienerFilter(scan).level


def test_student_needs_no_denoiser_and_reports_its_evaluations(monkeypatch):
    model, evaluations = RestorationModel.load(model_folder("emdiffuse-n")), []
    monkeypatch.setattr(model.network, "forward", pytest.fail)
    monkeypatch.setattr(model.network.mean, "forward", pytest.fail)
    scan = noisy(STACK)
    with after_each_evaluation(lambda: evaluations.append(1)):
        denoised = fuse_tensors(model, as_tensor(scan)).denoised
    assert len(evaluations) == 1 and gain(denoised.numpy(), scan[0], STACK[0]) > 0


def test_grain_of_distant_slices_is_not_taken_for_noise(real_data):
    truth = tifffile.imread(real_data / "more/hemibrain_8nm_92x128x128.tif")[:24:3, 96:]  # held-out rows
    scan = noisy(truth, 16)
    restored = emdiffuse.restore(scan)
    assert all(gain(restored, gaussian_filter(1.0 * scan, (0.3, s, s)), truth) > 0 for s in (0.5, 0.6, 0.7))


@pytest.mark.each_value_once
@pytest.mark.parametrize(
    "share",
    [lambda noise: noise + noise[7], lambda noise: gaussian_filter(noise, (0.6, 0, 0))],
    ids=["fixed pattern", "resampled"],
)
def test_shared_noise_is_not_mistaken_for_tissue(model, share):
    order, noise = [3, 2, 4, 1, 5, 0, 6], share(np.random.default_rng(0).standard_normal((8, 56, 64)))[:7]
    truth = STACK / 128 - 1
    stack = truth + 0.15 * noise[order] / noise.std()
    assert gain(fuse_array(model, stack).denoised, posterior_mean(model, stack[0]), truth[0]) > -0.2


def test_blank_and_tiny_stacks_stay_finite():
    assert np.all(
        np.asarray(emdiffuse.restore(np.pad(TISSUE[:2, :5, :7], ((0, 3), (0, 0), (0, 0)))))[2:] == 0
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings",
    [{}, {"samples": 2, "steps": 2, "texture": 0.5, "strength": 0.8}, {"model": "vemdiffuse", "factor": 2}],
)
def test_any_region_equals_the_saved_volume(tmp_path, settings):
    scan = noisy(np.tile(TISSUE[:6, :48, :72], 2) * np.linspace(0.8, 1, 6)[:, None, None])
    emdiffuse.restore(scan, tile=128, **settings).save(tmp_path / "out.tif")
    region = np.s_[3, 5:40, 60:100]
    assert np.array_equal(
        emdiffuse.restore(scan, tile=128, **settings)[region], tifffile.imread(tmp_path / "out.tif")[region]
    )


@pytest.mark.slow
def test_gaps_of_noisy_volumes_are_filled_from_denoised_slices():
    truth, generated = TISSUE[:13], np.arange(13) % 4 > 0
    scan, fill = noisy(truth[::4]), partial(emdiffuse.restore, model=own("clean-filler"), factor=4)
    restored, plain = np.asarray(fill(scan)), np.asarray(fill(scan, denoise_first=False))
    assert gain(restored[generated], plain[generated], truth[generated]) > 0.5
    assert np.array_equal(plain[::4], scan) and gain(restored[::4], scan, truth[::4]) > 4
    assert np.array_equal(fill(truth[::4]), fill(truth[::4], denoise_first=False)), "clean slices are not"


@pytest.mark.slow
def test_thick_slices_are_denoised_without_an_instrument():
    truth = TISSUE[:16, :48, :48]
    scan = noisy(truth.reshape(4, 4, 48, 48).mean(1))
    fill = partial(emdiffuse.restore, scan, own("clean-filler"), factor=4, thickness=1)
    assert gain(fill(), fill(denoise_first=False), truth) > 4
