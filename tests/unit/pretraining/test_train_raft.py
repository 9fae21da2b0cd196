"""The samples on which RAFT is trained, and its training loop with a network of two weights."""

from types import SimpleNamespace

import numpy as np
import pytest
import tifffile
import torch
from safetensors import safe_open
from scipy.ndimage import gaussian_filter, map_coordinates

import pretraining.train_raft as raft_training
from emdiffuse.runtime.errors import ConfigError, DataError, EmdiffuseError
from pretraining.train_raft import MicrographSource, RaftSettings, draw_sample, train_raft


def generators(count):
    return [np.random.default_rng(seed) for seed in range(count)]


@pytest.mark.parametrize(("shape", "axis"), [((16, 24), 0), ((63, 16, 8), 1), ((64, 16, 8), 0)])
def test_last_eighth_is_held_out_along_z_only_in_a_volume(shape, axis):
    images = np.random.default_rng(0).random((2, *shape))
    training, held_out = MicrographSource(tuple(images)).split()
    assert held_out.images[0].shape[axis] == shape[axis] // 8
    np.testing.assert_array_equal(np.concatenate([training.images, held_out.images], axis + 1), images)


@pytest.mark.parametrize(("depth", "shapes"), [(3, {(5, 6)}), (4, {(5, 6), (4, 6), (4, 5)})])
def test_planes_are_taken_along_every_axis_only_in_a_volume(monkeypatch, depth, shapes):
    monkeypatch.setattr(raft_training, "MIN_VOLUME_SLICES", 4)
    source = MicrographSource((np.arange(depth * 30).reshape(depth, 5, 6),))
    drawn = [source.draw(rng) for rng in generators(80)]
    assert all(np.array_equal(*pair) for pair in drawn) and {plane.shape for plane, _ in drawn} == shapes
    assert len({plane.tobytes() for plane, _ in drawn}) == (3 if depth == 3 else 15)


def test_pair_is_drawn_in_either_order():
    source = MicrographSource((np.zeros((1, 1)), np.ones((1, 1))))
    assert {tuple(np.ravel(source.draw(rng))) for rng in generators(8)} == {(0, 1), (1, 0)}


def test_flow_reaches_its_amplitude_and_is_smooth_over_its_wavelength():
    flows = np.array(
        [raft_training.smooth_flow(rng, 40, amplitude=3, wavelength=8) for rng in generators(10)]
    )
    assert flows.shape == (10, 2, 40, 40)
    np.testing.assert_allclose(abs(flows).max((1, 2, 3)), 3, rtol=1e-6)
    near, far = (np.corrcoef(flows[..., lag:].ravel(), flows[..., :-lag].ravel())[0, 1] for lag in (3, 16))
    assert 0.7 < near < 0.9 and abs(far) < 0.15


def test_displacements_are_a_few_pixels_without_bias_and_grow_with_the_strength():
    source = MicrographSource((np.random.default_rng(0).random((1, 8, 8), np.float32),))
    full, half = (
        np.array([draw_sample(rng, source, 4, strength)[2] for rng in generators(60)])
        for strength in (1, 0.5)
    )
    np.testing.assert_allclose(half, full / 2, atol=1e-5)
    assert 1 < np.median(abs(full).max((1, 2, 3))) < 8 and abs(full.mean()) < 1


@pytest.fixture
def noise_levels(monkeypatch):
    """Leave the crops of samples as they are, and collect the levels of noise that they would get."""
    levels = []
    monkeypatch.setattr(
        raft_training, "degrade_image", lambda rng, image, level: levels.append(level) or image
    )
    monkeypatch.setattr(raft_training, "normalise_contrast", lambda image: image)
    return levels


def test_fixed_crop_is_the_moving_one_displaced_by_the_flow(noise_levels):
    image = gaussian_filter(np.random.default_rng(0).normal(size=(1, 90, 120)), 4)
    for rng in generators(4):
        moving, fixed, flow = draw_sample(rng, MicrographSource((image / image.std(),)), 32, strength=0.5)
        warped = map_coordinates(moving, np.indices((32, 32)) + flow, cval=np.nan)
        assert np.nanmean(abs(warped - fixed)) < 0.02 < np.mean(abs(moving - fixed))


@pytest.mark.parametrize("window", [1000, 40])
def test_crops_are_rotated_mirrored_and_scaled_anywhere_in_the_image(noise_levels, monkeypatch, window):
    monkeypatch.setattr(raft_training, "MAX_REMAP_SIDE", window)
    y, x = np.indices((30, 90), np.float32)
    source = SimpleNamespace(images=[y], draw=lambda rng: [y, x])
    crops = np.array([draw_sample(rng, source, 17, strength=0)[:2] for rng in generators(100)])
    centres = crops[:, :, 8, 8]
    axes = np.stack([crops[:, :, 12, 8] - crops[:, :, 4, 8], crops[:, :, 8, 12] - crops[:, :, 8, 4]], -1) / 8
    scales = np.linalg.svd(axes, compute_uv=False)
    np.testing.assert_allclose(scales[:, 0], scales[:, 1], atol=0.05)
    assert scales.min() < 0.8 and scales.max() > 1
    assert np.mean(np.linalg.det(axes) < 0) == pytest.approx(0.5, abs=0.15) and abs(axes.mean(0)).max() < 0.2
    assert (np.minimum(centres, (30, 90) - centres) > 8.5 * scales - 0.5).all()
    assert (np.ptp(centres, axis=0) > (15, 65)).all()


def test_single_image_always_gets_noise_and_real_pairs_mostly_keep_their_own(noise_levels):
    def fraction_with_noise(images):
        noise_levels.clear()
        source = SimpleNamespace(images=[None] * images, draw=lambda rng: np.zeros((2, 4, 4), np.float32))
        for rng in generators(40):
            draw_sample(rng, source, 2, strength=0)
        return np.mean(np.greater(noise_levels, 0))

    assert fraction_with_noise(images=1) == 1 and 0 < fraction_with_noise(images=2) < 0.5


def test_second_scan_is_standardised_and_has_noise_of_its_level():
    image = np.float32(100 + 30 * np.sign(np.indices((48, 48))[1] - 23.5))
    clean, noisy = (
        np.array([raft_training.degrade_image(rng, image, level) for rng in generators(100)])
        for level in (0, 2)
    )
    np.testing.assert_allclose(clean.mean((1, 2)), 0, atol=1e-4)
    np.testing.assert_allclose(clean.std((1, 2)), 1, atol=0.1)
    np.testing.assert_allclose((noisy - clean).std((1, 2)), 2, rtol=0.1)


def test_later_iterations_count_more_in_the_loss():
    flows = [torch.full((2, 3), value) for value in (9.0, -1.0, 2.0)]
    assert raft_training.sequence_loss(flows, torch.ones(2, 3), gamma=0.5) == 8 / 4 + 2 / 2 + 1


def test_learning_rate_rises_early_and_then_falls_almost_to_zero(raft, tmp_path, monkeypatch):
    monkeypatch.setattr(raft_training, "REPORT_SECONDS", np.inf)
    train_raft(SOURCES, tmp_path / "w.safetensors", RaftSettings(minutes=20, batch=1, rate=0.1))
    peak = np.argmax(raft.rates)
    assert 0 < peak < len(raft.rates) / 4 and raft.rates[peak] == pytest.approx(0.1, rel=0.05)
    assert all(np.diff(raft.rates[: peak + 1]) > 0) and all(np.diff(raft.rates[peak:]) < 0)
    assert 0 < raft.rates[-1] < 0.005


class ConstantFlow(torch.nn.Module):
    """A network whose flow is its weights, (x, y), in its last iteration, and zero before that."""

    def __init__(self):
        super().__init__()
        self.flow = torch.nn.Parameter(torch.randn(1, 2, 1, 1) / 1000)

    def forward(self, fixed, moving, num_flow_updates):
        assert fixed.mean() > moving.mean()
        return [0 * self.flow] * (num_flow_updates - 1) + [self.flow]


@pytest.fixture
def raft(monkeypatch):
    """Let a step take 20 seconds, and every true flow be 3 along y and 4 along x; return a record."""
    record = SimpleNamespace(now=1000.0, rates=[], gradients=[], samples=[], fail_after=None)
    update = raft_training.optimizer_step

    def sample(rng, source, size, strength):
        record.samples.append((len(source.images[0]), strength, rng.random()))
        return np.zeros((2, 2), np.float32), np.ones((2, 2), np.float32), np.float32([3, 4])[:, None, None]

    def step(network, optimizer, rate):
        if len(record.rates) == record.fail_after:
            raise InterruptedError
        record.now += 20
        record.rates.append(rate)
        record.gradients.append(network.flow.grad.flatten().tolist())
        update(network, optimizer, rate)

    monkeypatch.setattr(raft_training, "time", SimpleNamespace(monotonic=lambda: record.now))
    monkeypatch.setattr(raft_training, "build_raft", ConstantFlow)
    monkeypatch.setattr(raft_training, "draw_sample", sample)
    monkeypatch.setattr(raft_training, "optimizer_step", step)
    monkeypatch.setattr(raft_training, "REPORT_SECONDS", 80)
    return record


SOURCES = [MicrographSource((np.zeros((16, 4)),) * 2)]


def test_validation_reports_the_end_point_error_beside_that_of_no_flow(raft):
    network = ConstantFlow()
    network.flow.data = torch.tensor([4.0, 1.0]).view(1, 2, 1, 1)
    assert raft_training.validate(network, SOURCES, RaftSettings(batch=5)) == (2, 5)
    assert len(raft.samples) == 25


def test_training_follows_the_clock_and_resumes_to_the_same_weights(raft, tmp_path, caplog):
    caplog.set_level("INFO", "emdiffuse")
    recipe = RaftSettings(minutes=2, batch=1, rate=0.1)
    train_raft(SOURCES, whole := tmp_path / "new/whole.safetensors", recipe)
    rates = list(raft.rates)
    assert raft.gradients == [[-0.5, -0.5]] * 6
    training = [sample for sample in raft.samples if sample[0] == 14]
    strengths = [strength for _, strength, _ in training]
    assert 0 < strengths[0] < strengths[1] < strengths[-1] == 1
    assert len({*training}) == 6 and len({*raft.samples}) == 6 + 24  # the same held-out pairs twice
    assert "step 4, 1 min: loss 10." in caplog.text and "step 6, 2 min: loss " in caplog.text
    with safe_open(whole, "pt") as file:
        assert file.metadata()["network"] == "raft_small"
        flow = file.get_tensor("flow")
    assert flow.dtype == torch.float16 and sum(rates[:4]) < flow.min() <= flow.max() < sum(rates) - 0.005

    raft.fail_after = 11
    with pytest.raises(InterruptedError):
        train_raft(SOURCES, resumed := tmp_path / "resumed.safetensors", recipe)
    raft.fail_after, raft.rates = None, []
    train_raft(SOURCES, resumed, recipe)
    assert raft.rates == rates[4:] and "step 6, 2 min" in caplog.messages[-1]
    with safe_open(resumed, "pt") as file:
        assert torch.equal(file.get_tensor("flow"), flow)
    assert not list(tmp_path.rglob(".*"))


@pytest.mark.parametrize(
    ("sources", "name", "minutes", "message"),
    [
        ([], "w.safetensors", 1, "--stack"),
        (SOURCES, "w.pth", 1, r"ends in \.safetensors"),
        (SOURCES, "w.safetensors", 0, "--minutes"),
        (SOURCES, "w.safetensors", np.inf, "--minutes"),
    ],
)
def test_impossible_training_is_refused(raft, tmp_path, sources, name, minutes, message):
    raft.fail_after = 0
    with pytest.raises(ConfigError, match=message):
        train_raft(sources, tmp_path / name, RaftSettings(minutes=minutes))


def test_foreign_file_is_not_replaced_by_the_weights(raft, tmp_path):
    (out := tmp_path / "w.safetensors").write_text("mine")
    with pytest.raises(EmdiffuseError, match=r"w\.safetensors"):
        train_raft(SOURCES, out, RaftSettings(minutes=0.1))
    assert out.read_text() == "mine"


def test_stacks_are_read_whole_and_pairs_must_have_one_size(tmp_path):
    stack = np.arange(240, dtype=np.uint8).reshape(5, 6, 8)
    for name, values in {"stack": stack, "image": stack[3], "narrow": stack[0, :, :7]}.items():
        tifffile.imwrite(tmp_path / f"{name}.tif", values, photometric="minisblack")
    volume, pair = raft_training.read_sources(
        [tmp_path / "stack.tif"], [(tmp_path / "image.tif", tmp_path / "stack.tif")]
    )
    np.testing.assert_array_equal(volume.images, [stack])
    np.testing.assert_array_equal(pair.images, stack[[3, 0]])
    with pytest.raises(DataError, match=r"image\.tif: its size differs"):
        raft_training.read_sources([], [(tmp_path / "image.tif", tmp_path / "narrow.tif")])


def test_image_that_is_smaller_than_a_crop_is_mirrored(noise_levels):
    moving, fixed, _ = draw_sample(np.random.default_rng(0), MicrographSource((np.ones((1, 6, 8)),)), 32, 1)
    np.testing.assert_allclose([moving, fixed], 1, atol=1e-5)


def test_plane_that_is_too_wide_for_opencv_still_gives_crops():
    plane = np.random.default_rng(0).random((40, 33_000), np.float32)
    source = SimpleNamespace(images=[plane], draw=lambda rng: [plane, plane])
    moving, fixed, _ = draw_sample(np.random.default_rng(0), source, 16, 1)
    assert moving.shape == fixed.shape == (16, 16) and moving.std() > 0
