"""Dense tissue that a model has removed is returned, and noise is not; `test_landmarks` has real tissue."""

import numpy as np
import pytest
import torch
from scipy.ndimage import gaussian_filter, rotate, zoom

import emdiffuse
from emdiffuse.imaging.resampling import block_means, enlarge
from emdiffuse.imaging.warping import resample
from emdiffuse.restoration.corrections.dense_tissue import erased_tissue

SHAPE = (96, 256)
FIELD, INNER = np.s_[..., :96], np.s_[..., 16:80, 16:80]


def grain(random, shape, sigma):
    field = gaussian_filter(random.standard_normal(shape), sigma, axes=(-2, -1))
    return field / field.std()


def specimen(slices=1, contrast=25):
    """Return a noisy stack with a field of granules, which differ between slices, and these granules."""
    random = np.random.default_rng(0)
    granules = np.zeros((slices, *SHAPE))
    granules[FIELD] = contrast * grain(random, granules[FIELD].shape, 0.8)
    tissue = 128 + 25 * np.tanh(3 * grain(random, SHAPE, 12))
    tissue[FIELD] = 110
    noisy = tissue + granules + random.normal(0, 12, granules.shape)
    return noisy.astype(np.float32), granules


def kept(result, granules):
    result = np.asarray(result)[INNER]
    return np.sum((result - result.mean()) * granules[INNER]) / np.sum(granules[INNER] ** 2)


def returned(scan, restored, scale=1):
    images = (torch.from_numpy(np.float32(each)) for each in (scan, restored))
    return erased_tissue(*images, None, scale, is_tight=scale > 1).numpy()


@pytest.mark.parametrize("options", [{}, {"texture": 1.0}, {"uncertainty": True}, {"strength": 0.9}])
def test_granules_survive_in_an_image(options):
    (scan,), (granules,) = specimen()
    assert kept(emdiffuse.restore(scan, **options), granules) > 0.7


def test_granules_survive_in_a_stack():
    scan, granules = specimen(slices=3)
    assert kept(emdiffuse.restore(scan, neighbours=True)[1], granules[1]) > 0.7


@pytest.mark.parametrize("model", ["emdiffuse-n", pytest.param("emdiffuse-r", marks=pytest.mark.slow)])
def test_granules_that_fill_their_tile_are_kept_as_in_the_whole_image(model):
    (scan,), _ = specimen()
    scan = np.pad(scan, ((0, 0), (32, 0)), "symmetric")  # now the first tile shows only granules
    tiled = emdiffuse.restore(scan, model, tile=128)
    part = tiled[20:50, 70:130]
    assert np.array_equal(part, np.asarray(emdiffuse.restore(scan, model, tile=128))[20:50, 70:130])
    difference = np.asarray(tiled) - np.asarray(emdiffuse.restore(scan, model))
    assert difference.std(0).max() < 0.1 * scan.std()


@pytest.mark.parametrize("left", [280, 248], ids=["between the probes", "edge in a probe"])
def test_specimen_on_a_blank_ground_keeps_its_granules_and_loses_its_noise(left):
    random, shape = np.random.default_rng(0), (96, 288)
    granules = np.zeros(shape)
    granules[FIELD] = 3 * grain(random, (96, 96), 0.9)
    tissue = 3 * np.tanh(3 * grain(random, shape, 4)) * (granules == 0)
    images = np.stack([tissue + granules + grain(random, shape, 0.7), tissue])[..., ::-1]
    scan, restored = np.pad(images, ((0, 0), (0, 0), (left, 992 - left)), constant_values=20)
    result = returned(scan, restored)[:, left : left + shape[1]][:, ::-1]
    assert kept(result, granules) > 0.7
    assert result[:, 144:].std() < 0.1


@pytest.mark.parametrize("width", [243, 253])
def test_granules_are_kept_at_the_edge_of_a_slice_that_ends_within_a_cell(width):
    (scan,), (granules,) = (each[..., ::-1][..., :width] for each in specimen())
    restored = np.where(granules, 110, gaussian_filter(scan, 2))
    result = returned(scan + 1000, restored + 1000)  # far from zero, which padding must not bring in
    edge = np.s_[:, 240:]
    assert np.sum((result * granules)[edge]) > 0.7 * np.sum(granules[edge] ** 2)


def test_granules_are_kept_where_an_alignment_has_smoothed_the_noise_less():
    random, shape = np.random.default_rng(0), (96, 512)
    granules = np.zeros(shape)
    granules[FIELD] = 1.6 * grain(random, (96, 96), 1.2)
    tissue = 3 * np.tanh(3 * grain(random, shape, 4))
    positions = np.indices(shape, np.float32)
    positions[..., 96:] += 0.5  # only the granules move by whole pixels
    images = np.float32([tissue + granules + grain(random, shape, 0.5), tissue])
    aligned = [resample(image, positions) for image in images]
    assert kept(returned(*aligned), granules) > 0.7


def test_granules_are_kept_beside_a_far_noisier_tile():
    random, shape = np.random.default_rng(0), (96, 512)
    granules = np.zeros(shape)
    granules[FIELD] = 3 * grain(random, (96, 96), 0.9)
    tissue = 8 * np.tanh(3 * grain(random, shape, 4))
    noise = grain(random, shape, 0.5) * np.where(np.arange(512) < 192, 1, 4)
    assert kept(returned(tissue + granules + noise, tissue), granules) > 0.5


@pytest.mark.parametrize("sigma", [0, 0.2, 0.4, 0.8])
@pytest.mark.parametrize("raggedness", [0, 40])
def test_ground_with_another_noise_does_not_bring_that_of_the_specimen_back(sigma, raggedness):
    random, shape = np.random.default_rng(0), (256, 256)
    is_specimen = np.arange(shape[1]) > 128 + random.uniform(0, raggedness, (shape[0], 1))
    truth = np.where(is_specimen, 3 * np.tanh(3 * grain(random, shape, 4)), -8)
    scan = truth + np.where(is_specimen, grain(random, shape, 0.7), sigma * grain(random, shape, 0))
    assert returned(scan, truth)[:, 176:].std() < 0.1


@pytest.mark.slow
def test_specimen_between_the_probes_of_a_noisy_ground_is_denoised_as_its_crop():
    random, shape = np.random.default_rng(0), (96, 320)
    crop = 128 + 30 * np.tanh(3 * grain(random, shape, 4)) + 10 * grain(random, shape, 0.7)
    scan = random.normal(200, 4, (96, 2560))
    scan[:, 288:608] = crop
    difference = emdiffuse.restore(scan)[:, 288:608] - emdiffuse.restore(crop)[:]
    assert difference[:, 48:-48].std() < 1


def noises():
    random, shape = np.random.default_rng(1), (192, 192)
    white, correlated = grain(random, shape, 0), grain(random, shape, 0.6)
    left = np.arange(shape[1]) < 112
    hot_pixels = 8.0 * (random.random(shape) < 0.002)
    return {
        "white": white,
        "correlated": correlated,
        "along the lines": grain(random, shape, (0, 1)),
        "rising with the brightness": correlated * np.linspace(0.5, 1.5, shape[1]),
        "two dwell times": correlated * np.where(left, 1, 2),
        "beside a hole": np.where(left, 0.15 * white, correlated),
        "beside padding": np.where(left, 0, correlated),
        "rotated": rotate(white, 0.6, reshape=False, order=1, mode="reflect"),
        "with hot pixels": correlated + hot_pixels,
        "none": np.zeros(shape),
    }


TISSUE = 3 * np.tanh(3 * grain(np.random.default_rng(2), (192, 192), 4))


@pytest.mark.parametrize("kind", noises())
def test_noise_is_not_put_back(kind):
    noise = noises()[kind]
    tissue = TISSUE * (noise != 0)
    assert np.mean(returned(tissue + noise, tissue) ** 2) <= 0.005 * np.mean(noise**2)


@pytest.mark.parametrize("start", [64, 80, 128])
def test_noise_is_not_put_back_whatever_part_of_a_slice_is_noisier(start):
    random = np.random.default_rng(0)
    tissue = TISSUE + 0.5 * grain(random, TISSUE.shape, 0)  # its texture hides some of the difference
    noise = grain(random, TISSUE.shape, 0.6) * np.where(np.arange(192) < start, 1, 2)
    assert np.mean(returned(tissue + noise, tissue) ** 2) <= 0.005 * np.mean(noise**2)


@pytest.mark.parametrize("kind", ["white", "correlated", "two dwell times", "beside padding", "none"])
@pytest.mark.parametrize("scale", [2, 3])
def test_little_noise_is_put_back_into_an_enlargement(kind, scale):
    condition = enlarge(noises()[kind], scale)
    assert np.mean(returned(condition, 0 * condition, scale) ** 2) <= 0.03 * np.mean(condition**2)


def test_enlargement_averages_to_a_scan_that_has_almost_no_noise():
    scan = grain(np.random.default_rng(0), (40, 56), 0.7)
    condition = enlarge(scan, 2)
    result = 0.95 * condition + returned(condition, 0.95 * condition, 2)
    assert np.std(block_means(result, 2) - scan) < 0.07


@pytest.mark.parametrize("scale", [1, 2])
def test_model_may_sharpen_and_change_the_brightness(scale):
    scan = enlarge(TISSUE + noises()["white"], scale)
    sharpened = 2 * scan - gaussian_filter(scan, scale) + 5
    assert returned(scan, sharpened, scale).std() < 0.02


@pytest.mark.parametrize(("side", "is_kept"), [(128, True), (512, False)])
def test_coarse_grain_is_kept_in_part_only_where_it_might_be_a_cloud(side, is_kept):
    random = np.random.default_rng(0)
    tissue, removed = 0.7 * grain(random, (side, side), 2), grain(random, (side, side), 0.85)
    share = np.mean(returned(tissue + removed, tissue) * removed)
    assert 0.2 < share < 0.5 if is_kept else share < 0.05


def test_coarse_grain_that_is_kept_in_part_is_not_left_in_patches():
    scan = grain(np.random.default_rng(0), (192, 192), 0.85)
    shares = block_means(returned(scan, 0 * scan) * scan, 32) / block_means(scan**2, 32)
    assert shares.min() > 0.6 * shares.max()


def test_close_slices_show_that_heavy_coarse_noise_is_no_tissue(request):
    random = np.random.default_rng(0)
    truth = 128 + 25 * grain(random, (96, 96), 4)
    stack = np.float32(truth + 35 * grain(random, (5, 96, 96), 0.85))
    error = (emdiffuse.restore(stack, neighbours=True)[2] - truth).std()
    request.getfixturevalue("without_bound")
    assert error < 1.05 * (emdiffuse.restore(stack, neighbours=True)[2] - truth).std()


def test_super_resolution_cleans_the_resin_around_a_cell():
    random, shape = np.random.default_rng(0), (160, 160)
    truth = np.full(shape, 190.0)
    truth[:96, :96] = 140 + 15 * grain(random, (96, 96), 2)
    scan = np.float32(gaussian_filter(truth, 1) + 10 * grain(random, shape, 0.6))
    assert emdiffuse.restore(scan, "emdiffuse-r")[224:, 200:].std() < 7


@pytest.mark.slow
def test_super_resolution_keeps_a_real_cloud_beside_noisy_resin(real_data):
    section = np.asarray(emdiffuse.open(real_data / "more/vnc_vesicle_cloud_4x384.tif"))[1]
    scan = 200 + 9 * grain(np.random.default_rng(0), (192, 448), 0.5)
    scan[:, :192] = block_means(np.float32(section), 2)
    images = scan, block_means(np.float32(emdiffuse.restore(np.float32(scan), "emdiffuse-r")), 2)
    before, after = (gaussian_filter(each, 0.7) - gaussian_filter(each, 1.75) for each in images)
    cloud = np.s_[62:95, 100:180]
    assert np.sum((before * after)[cloud]) > 0.85 * np.sum(before[cloud] ** 2)


@pytest.mark.slow
def test_real_cloud_that_fills_a_crop_is_not_wiped(real_data):
    stack = np.asarray(emdiffuse.open(real_data / "more/vnc_vesicle_cloud_4x384.tif"))[:3, 98:226, 198:326]
    restored = emdiffuse.restore(stack, instrument="serial-sections", factor=5, align=False)
    images = np.float32([stack[1], restored[5:10].mean(0)])
    before, after = (gaussian_filter(each, 1.2) - gaussian_filter(each, 3) for each in images)
    inner = np.s_[24:104, 24:104]
    assert np.sum((before * after)[inner]) > 0.35 * np.sum(before[inner] ** 2)


@pytest.mark.parametrize(
    ("factor", "order"), [(3, 0), pytest.param(3, 1, marks=pytest.mark.exhaustive), (4, 3)]
)
def test_noise_of_an_enlarged_image_is_not_put_back(request, factor, order):
    random = np.random.default_rng(0)
    tissue = 128 + 25 * np.tanh(3 * grain(random, (48, 48), 4))
    noisy = tissue + random.normal(0, 12, tissue.shape)
    truth, scan = (
        zoom(image, factor, order=order, grid_mode=True, mode="reflect") for image in (tissue, noisy)
    )
    bounded = np.std(emdiffuse.restore(np.rint(scan)) - truth)
    request.getfixturevalue("without_bound")
    assert bounded < 1.02 * np.std(emdiffuse.restore(np.rint(scan)) - truth)


@pytest.mark.slow
def test_check_names_and_shows_texture_that_was_erased(request, tmp_path):
    (scan,), _ = specimen()
    saved = emdiffuse.check(scan[:, ::-1])
    request.getfixturevalue("without_bound")
    erased = emdiffuse.check(scan[:, ::-1])
    _, y, x = erased.lost_texture.window
    row, column = np.add((y.start, x.start), erased.lost_texture.centre)
    assert erased.verdict == "smooths" and column >= 160
    assert f"around row {row}, column {column}" in str(erased)
    assert saved.verdict != "smooths" and saved.as_json()["lost_texture"] is None
    erased.save(tmp_path / "check.png")
    assert (tmp_path / "check.png").stat().st_size > 0
