"""Learning to denoise from noisy data alone: hidden pixels, training, and invalid settings."""

import json

import numpy as np
import pytest
import tifffile
import torch
from helpers import raw_file, write_pairs, write_volume
from learning import open_patches
from scipy.signal import lfilter

from emdiffuse.acquisition.pairs.layouts import find_pairs
from emdiffuse.config import Model, Sampler
from emdiffuse.core.batch import blind_spot_mask, mean_of_surroundings
from emdiffuse.core.process import Draws
from emdiffuse.models.description import ModelDescription, read_description
from emdiffuse.models.specs import NativeSpec
from emdiffuse.patches.correlation import correlation_length, noise_correlation, noise_like
from emdiffuse.patches.cut import PatchStore, cut_patches
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.stores.facts import NoiseCorrelation
from emdiffuse.training.blind_spot import blind_spot_extent, hide_pixels, self_supervision_summary
from emdiffuse.training.feed import draw_batch
from emdiffuse.training.train import train


def settings(datasets=("a",), patches=None, **training):
    return Model.model_validate(
        {
            "task": "emdiffuse-n",
            "datasets": datasets,
            "patches": {"size": 32, "overlap": 0.5, "validation": 0.25, **(patches or {})},
            "network": {"channels": 8, "multipliers": [1, 2], "blocks": 1},
            "training": {"steps": 40, "batch": 8, "warmup": 2, "validate_every": 20, "ema": 0.9, **training},
        }
    )


def noisy(images, deviation=25.0, correlation=0.0, seed=0):
    """Add noise, correlated along x, and return uint8."""
    noise = np.random.default_rng(seed).normal(0, deviation, images.shape)
    noise = lfilter([1], [1, -correlation], noise * np.sqrt(1 - correlation**2), axis=-1)
    return np.clip(np.rint(images + noise), 0, 255).astype(np.uint8)


@pytest.fixture(scope="module")
def images(specimen):
    """Four noisy images with noise correlated along x."""
    return noisy(specimen[:40:10, :96, :96], correlation=0.5)


def cut(folder, stores, model):
    cut_patches(stores, model, folder / "p.zarr")
    return PatchStore(folder / "p.zarr")


@pytest.mark.parametrize("correlation, reached", [(0.0, 0), (0.4, 2), (0.6, 4)])
def test_correlation_of_noise_is_measured_without_a_truth(specimen, correlation, reached):
    clean = specimen[:20:5].astype(np.float32)
    result = noise_correlation(noisy(clean, 25, correlation).astype(np.float32))
    assert result.x[:3] == pytest.approx([correlation, correlation**2, correlation**3], abs=0.07)
    assert max(map(abs, result.y[:3])) < 0.07
    assert abs(correlation_length(result.x) - reached) <= 1 and correlation_length(result.y) == 0


@pytest.mark.parametrize("spot", [(0, 0), (0, 3), (1, 2)])
def test_hidden_pixel_and_blind_spot_do_not_reach_the_input(spot):
    image = torch.arange(64.0 * 64).view(1, 1, 64, 64)

    def hidden(values):
        return hide_pixels(values, values, spot, Draws(3, 1).uniform)

    shown, target = hidden(image)
    centres = (~target[0, 0].isnan()).nonzero()
    assert len(centres) > 10 and torch.equal(target[~target.isnan()], image[~target.isnan()])
    assert torch.equal(shown, hidden(image)[0])  # by the same numbers
    arms = blind_spot_mask(spot, max(spot)).nonzero() - max(spot)
    replaced = {tuple((c + arm).tolist()) for c in centres for arm in arms}
    inside = {place for place in replaced if all(0 <= p < 64 for p in place)}
    assert {tuple(p.tolist()) for p in (shown != image)[0, 0].nonzero()} == inside
    for y, x in centres[::7].tolist():
        other = image.clone()
        for dy, dx in arms.tolist():
            if 0 <= y + dy < 64 and 0 <= x + dx < 64:
                other[0, 0, y + dy, x + dx] += 1e4
        again, answer = hidden(other)
        assert answer[0, 0, y, x] == image[0, 0, y, x] + 1e4
        assert again[0, 0, y, x] == shown[0, 0, y, x]
        assert mean_of_surroundings(other, spot)[0, 0, y, x] == mean_of_surroundings(image, spot)[0, 0, y, x]


@pytest.mark.parametrize(("configured", "spot"), [(None, (0, 2)), ([1, 1], (1, 1))])
def test_blind_spot_covers_the_measured_correlation_and_is_hidden_in_every_example(
    tiny_pairs, configured, spot
):
    noise = NoiseCorrelation(y=(0.01, 0, 0), x=(0.5, 0.3, 0.01))
    patches = open_patches(tiny_pairs, noisy="hidden pixels", noise=noise)
    model = settings(blind_spot=configured)
    assert blind_spot_extent(patches, model.training) == spot

    batch, target = draw_batch(patches, model, 3, np.arange(8))
    assert 0 < (~target.isnan()).float().mean() < 0.07
    shared, shared_target = draw_batch(patches, model, 3, np.arange(4, 8))  # the part of another process
    torch.testing.assert_close(
        (shared.condition, shared_target), (batch.condition[4:], target[4:]), equal_nan=True
    )


@pytest.mark.slow
def test_denoiser_trains_on_noisy_images_alone(specimen, tmp_path):
    images = noisy(specimen[:40:10, :96, :96], 8)
    store = write_volume(
        tmp_path / "a.ome.zarr", images, (10, 10, 10), kind="images", sources=[raw_file("x")]
    )
    model = settings(learning_rate=5e-3, steps=60, batch=16)
    cut_patches([store], model, tmp_path / "p.zarr")
    train(tmp_path / "p.zarr", model, "noisy", tmp_path / "e", "cpu")
    best = tmp_path / "e" / "best"
    description = read_description(best)
    assert description.learned_from == "hidden pixels" and description.network.blind_spot[0] == 0
    history = json.loads((best / "metrics.json").read_text())["history"]
    assert "validation_psnr" not in history[-1] and history[-1]["validation_loss"] < history[-1]["plain_loss"]
    card = (best / "README.md").read_text()
    assert "There were no clean images" in card and "draws no samples" in card
    with pytest.raises(ConfigError, match=r"noisy.*samples"):
        description.resolve(Sampler(samples=2))
    assert description.resolve(Sampler()).steps == 1
    assert description.samples_drawn(Sampler()) == 0
    assert description.shortfall is not None and description.underperformance_warning in card


@pytest.mark.slow
@pytest.mark.parametrize("clean", [False, True])
def test_denoiser_with_context_is_compared_with_the_shipped_one(specimen, tmp_path, clean):
    tissue, store = specimen[:12, :64, :64], tmp_path / "a.ome.zarr"
    if clean:
        write_pairs(store, list(zip(noisy(tissue), tissue, strict=True)), degraded={"every": 1})
    else:
        write_volume(store, noisy(tissue), (10, 10, 10))
    model = settings(patches={"context": 1}, steps=1)
    train(cut(tmp_path, [store], model).path, model, "mine", tmp_path / "e", "cpu")
    assert read_description(tmp_path / "e" / "best").shortfall > 0.5


@pytest.mark.parametrize("correlation", [0, 0.6])
def test_simulated_noise_is_like_that_of_the_image(correlation):
    image = noisy(np.full((1, 192, 192), 128.0), 20, correlation)[0].astype(np.float32)
    noise = noise_like(image, noise_correlation([image]), seed=0)
    assert noise.std() == pytest.approx(20, rel=0.1)
    assert noise_correlation([noise]).x[0] == pytest.approx(correlation, abs=0.1)


@pytest.mark.slow
def test_denoiser_trains_on_two_noisy_scans(specimen, tmp_path):
    clean = specimen[:40:10, :96, :96]
    for number, scan in enumerate(("one", "Two", "three")):
        (tmp_path / "scans" / scan).mkdir(parents=True)
        for field, image in enumerate(noisy(clean, seed=number)):
            tifffile.imwrite(tmp_path / f"scans/{scan}/{field}.tif", image)
    result = find_pairs(tmp_path / "scans", scans=("one", "two", "three"))
    assert len(result.pairs) == 8 and result.pairs[0].name == "0/one-two"
    with pytest.raises(DataError, match=r"scans.*four"):
        find_pairs(tmp_path / "scans", scans=("one", "four"))
    first, second = noisy(clean, seed=0), noisy(clean, seed=1)
    store = write_pairs(tmp_path / "a.ome.zarr", list(zip(first, second, strict=True)), scans=("one", "two"))
    patches = cut(tmp_path, [store], settings())
    assert (patches.facts.noisy, patches.facts.measured) == ("second scan", False)
    rows = np.flatnonzero((patches.origins[:, :-1] == patches.origins[0, :-1]).all(1))
    conditions, targets = patches.read(rows)  # of one place, in both directions
    assert np.array_equal(conditions[0], targets[1]) and np.array_equal(conditions[1], targets[0])
    train(tmp_path / "p.zarr", settings(steps=2), "scans", tmp_path / "e", "cpu")
    description = read_description(tmp_path / "e" / "best")
    assert description.learned_from == "second scan" and description.network.blind_spot is None


@pytest.mark.slow
def test_clean_pairs_beside_noisy_images_are_used_only_for_validation(images, specimen, tmp_path):
    alone = write_volume(
        tmp_path / "a.ome.zarr", images, (10, 10, 10), kind="images", sources=[raw_file("x")]
    )
    clean = specimen[5:40:10, :96, :96]
    truth = write_pairs(tmp_path / "b.ome.zarr", list(zip(noisy(clean), clean, strict=True)))
    patches = cut(tmp_path, [alone, truth], settings(("a", "b")))
    assert patches.facts.measured and patches.facts.noisy == "hidden pixels"
    dataset = patches.origins[:, 0]
    assert set(dataset[patches.training]) == {0} and set(dataset[patches.validation]) == {1}
    scans = write_pairs(tmp_path / "c.ome.zarr", [(images[0], images[1])], scans=("one", "two"))
    with pytest.raises(DataError, match=r"a\.ome\.zarr: .*c\.ome\.zarr"):
        cut_patches([alone, scans], settings(("a", "c")), tmp_path / "q.zarr")


def test_description_records_a_valid_supervision_mode():
    spec = {"conditions": 1, "channels": 8, "multipliers": (1, 2), "blocks": 1}
    with pytest.raises(ValueError, match=r"`network\.blind_spot`"):
        ModelDescription(task="emdiffuse-n", network=NativeSpec(**spec, blind_spot=(0, 1)))
    with pytest.raises(ValueError, match=r"`learned_from`.*emdiffuse-n"):
        ModelDescription(task="emdiffuse-r", network=NativeSpec(**spec), learned_from="second scan")


@pytest.mark.parametrize(
    ("spot", "shape", "cell", "reach"),
    [((0, 0), (18, 24), (4, 4), 4), ((0, 3), (16, 56), (4, 28), 6), ((0, 0), (7, 12), (4, 4), 3)],
)
def test_one_pixel_in_each_cell_takes_the_value_of_a_nearby_one(spot, shape, cell, reach):
    height, width = shape
    image = torch.arange(float(height * width)).view(shape)
    condition = torch.stack([-image, image, -image]).expand(60, 3, *shape)
    shown, target = hide_pixels(condition, condition[:, 1:2], spot, Draws(0, 60).uniform)
    assert torch.equal(shown[:, ::2], condition[:, ::2])
    is_hidden = ~target[:, 0].isnan()
    assert (torch.nn.functional.avg_pool2d(is_hidden.float(), cell, divisor_override=1) == 1).all()
    _, y, x = is_hidden.nonzero().T
    assert set(y.tolist()) == set(range(height))
    assert set((x % cell[1]).tolist()) == set(range(cell[1] - 2 * spot[1]))  # blind spots never overlap
    donors = shown[:, 1][is_hidden].long()
    for donor, own, side in ((donors // width, y, height), (donors % width, x, width)):
        offsets = (donor - own + reach) % side - reach
        assert set(offsets.tolist()) == set(range(-reach, reach + 1))


@pytest.mark.parametrize(
    ("noise", "configured", "words"),
    [
        (None, None, "single pixels are hidden (Noise2Void), as set by"),
        (
            {"y": [0.01], "x": [0.02]},
            (0, 1),
            "with 1 more on each side along x and 0 along y (structured Noise2Void), as set",
        ),
        (
            {"y": [0.01, 0], "x": [0.02, 0]},
            None,
            "noise is 0.02 along x, the fast scan axis, and 0.01 along y",
        ),
    ],
)
def test_blind_spot_is_described_with_its_reason(tiny_pairs, noise, configured, words):
    training = settings(blind_spot=configured).training
    patches = open_patches(tiny_pairs, noisy="hidden pixels", noise=noise and NoiseCorrelation(**noise))
    assert words in self_supervision_summary(patches, training)["learned"]
    assert self_supervision_summary(open_patches(tiny_pairs), training) == {}
