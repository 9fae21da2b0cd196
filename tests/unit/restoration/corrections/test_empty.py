"""Nothing is generated in empty regions; elsewhere nothing changes."""

import json

import numpy as np
import pytest
from helpers import INTENSITY, write_volume
from restoring import image_model, run

from emdiffuse.config import Sampler
from emdiffuse.config.shipped import model_folder
from emdiffuse.evaluation.baselines import interpolate
from emdiffuse.evaluation.report.restorations import describe_empty_regions
from emdiffuse.models.description import read_description
from emdiffuse.restoration.corrections import empty
from emdiffuse.restoration.corrections.empty import BIN_SIZE, HALO_PIXELS, detect_structure
from emdiffuse.stores.array import Array
from emdiffuse.stores.facts import EMPTY_LAYER
from emdiffuse.stores.volume import open_volume


@pytest.fixture(scope="module")
def mussel(real_data):
    """Real SEM of mussel tissue in resin, two scans with independent noise, (2, 128, 320) uint8."""
    with np.load(real_data / "mussel_overlaps_1_3.npz") as strips:
        return np.stack([strips[f"3_11_21_{scan}"][:128, 240:560] for scan in "ab"])


def seen_at(values, low, high):
    """Return the map of non-empty regions of an image, per pixel."""
    unit = (values.astype(np.float32) - low) / (high - low) * 2 - 1
    return (
        detect_structure(unit)[0]
        .repeat(BIN_SIZE, 0)
        .repeat(BIN_SIZE, 1)[: values.shape[0], : values.shape[1]]
    )


def ranges(values):
    low, high = np.percentile(values, [0.5, 99.5])
    return {"intensity": {"low": float(low), "high": float(high)}}


@pytest.fixture(scope="module")
def gap(mussel, small_model, tmp_path_factory):
    """The gap between the two images, filled by a network with random weights, with and without the rule."""
    folder = tmp_path_factory.mktemp("gap")
    volume = write_volume(folder / "a.ome.zarr", mussel, (40, 10, 10), **ranges(mussel))
    plans = {key: run(volume, small_model, folder / key, tile=128, empty=key) for key in ("plain", "restore")}
    return open_volume(volume), plans


def test_no_structure_is_generated_in_resin(gap, mussel):
    volume, plans = gap
    filled = {key: Array(plan.restored / "restored" / "0")[:, :, :] for key, plan in plans.items()}
    scale = volume.intensity.low, volume.intensity.high
    resin = np.maximum(*(seen_at(image, *scale) for image in mussel)) == 0
    assert 0.2 < resin.mean() < 0.8
    grid = plans["plain"].grid.z
    linear = interpolate(volume.array[:, :, :], grid, range(grid.length), "linear").astype(float)
    for axis in (0, 1):  # between the middles of blocks there is interpolation
        resin &= np.roll(resin, BIN_SIZE, axis) & np.roll(resin, -BIN_SIZE, axis)
    variance = min(image[resin].astype(float).var() for image in mussel)
    for z in (1, 2, 3):
        assert filled["plain"][z][resin].astype(float).var() <= variance
        assert np.abs(filled["plain"][z] - linear[z])[resin].max() <= 1  # of rounding
        assert np.abs(filled["restore"][z] - linear[z])[resin].mean() > 1  # what would be made up


def test_empty_detection_leaves_tissue_unchanged(gap, mussel):
    _, plans = gap
    filled = [Array(plan.restored / "restored" / "0")[:, :, :] for plan in plans.values()]
    layer = Array(plans["plain"].restored / EMPTY_LAYER / "0")[:, :, :]
    tissue = (layer == 0).repeat(BIN_SIZE, 1).repeat(BIN_SIZE, 2)
    for axis in (1, 2):  # between the middles of blocks there is interpolation
        tissue &= np.roll(tissue, BIN_SIZE, axis) & np.roll(tissue, -BIN_SIZE, axis)
    assert tissue[1:4].mean() > 0.2
    np.testing.assert_array_equal(filled[0][tissue], filled[1][tissue])
    assert (filled[0] != filled[1])[1:4].mean() > 0.1


def test_empty_regions_are_marked(gap, mussel):
    _, plans = gap
    plan = plans["plain"]
    layer = open_volume(plan.restored / EMPTY_LAYER)
    assert layer.voxel_size == (10, 10 * BIN_SIZE, 10 * BIN_SIZE)
    values = layer.array[:, :, :]
    assert values.shape == (5, 32, 80) and not values[[0, 4]].any()  # real slices are not generated
    facts = open_volume(plan.restored).restoration.empty
    assert facts.share == pytest.approx(values[1:4].mean() / 255, abs=1e-3) and 0.2 < facts.share < 0.8
    root = json.loads((plan.restored / "zarr.json").read_text())
    assert root["attributes"]["emdiffuse"]["empty"]["block"] == BIN_SIZE
    spread = Array(plan.restored / "uncertainty" / "0")[:, :, :]
    assert not spread[1][np.kron(values[1] == 255, np.ones((BIN_SIZE, BIN_SIZE))) > 0].mean() > 0.5
    assert not (plans["restore"].restored / EMPTY_LAYER).exists()


@pytest.mark.slow
@pytest.mark.parametrize("others", [{"workers": 3, "order": (3, 1, 2)}, {"tile": 96}, {"block": (1, 1, 1)}])
def test_empty_detection_is_independent_of_tiles_and_workers(gap, mussel, small_model, tmp_path, others):
    """Tiles change a network's result, but never which regions are empty."""
    volume, plans = gap
    plan = run(volume.path, small_model, tmp_path, empty="plain", **{"tile": 128} | others)
    same = [EMPTY_LAYER] if "tile" in others else [EMPTY_LAYER, "restored"]
    for name in same:
        one, two = (Array(p.restored / name / "0")[:, :, :] for p in (plans["plain"], plan))
        np.testing.assert_array_equal(one, two)


def test_empty_detection_of_a_region_equals_the_whole(mussel):
    unit = mussel[0].astype(np.float32) / 128 - 1
    whole, _ = detect_structure(unit)
    for top, left in ((32, 48), (64, 160)):
        part, _ = detect_structure(
            unit[top - HALO_PIXELS : top + 20 + HALO_PIXELS, left - HALO_PIXELS : left + 40 + HALO_PIXELS]
        )
        inside = (
            slice(HALO_PIXELS // BIN_SIZE, HALO_PIXELS // BIN_SIZE + 6),
            slice(HALO_PIXELS // BIN_SIZE, HALO_PIXELS // BIN_SIZE + 11),
        )
        there = (slice(top // BIN_SIZE, top // BIN_SIZE + 6), slice(left // BIN_SIZE, left // BIN_SIZE + 11))
        np.testing.assert_array_equal(part[inside], whole[there])


def test_constant_regions_and_pure_noise_are_empty(specimen):
    rng = np.random.default_rng(0)
    unit = (specimen[0, :128, :128].astype(np.float32) - INTENSITY["low"]) / 105 - 1
    assert detect_structure(unit)[0].mean() > 0.95
    unit[:, 64:] = 1.0  # charged
    assert not detect_structure(unit)[0][:, 16 + 6 :].any() and detect_structure(unit)[0][:, :14].mean() > 0.9
    for strength in (0.0, 0.02, 0.1, 0.2):
        noise = rng.normal(0, strength, (256, 256)).astype(np.float32)
        correlated = (noise + np.roll(noise, 1, 1)) / np.sqrt(2)
        for image in (noise, correlated):
            assert detect_structure(image)[0].mean() < 0.02


@pytest.mark.slow
@pytest.mark.parametrize("model", ["emdiffuse-n", "emdiffuse-r"])
def test_posterior_mean_of_an_image_is_smooth_in_resin_and_only_marked(mussel, tmp_path, model):
    """This is the default of the shipped models; with `texture`, empty regions stay smooth too."""
    images = write_volume(
        tmp_path / "a.ome.zarr", mussel[:1], (10, 10, 10), kind="images", **ranges(mussel[:1])
    )
    defaults = {"samples": 1, "name": None, "texture": None}
    plans = {
        key: run(images, model_folder(model), tmp_path / str(key), tile=256, empty=key, steps=1, **defaults)
        for key in (None, "mark", "restore")
    }
    values = {key: Array(plan.restored / "restored" / "0")[:, :, :] for key, plan in plans.items()}
    for key in ("mark", "restore"):
        np.testing.assert_array_equal(values[key], values[None])
    facts = open_volume(plans[None].restored).restoration
    assert (
        facts.sampler.empty == "mark" and "restored like the rest" in describe_empty_regions(facts, True)[0]
    )
    assert not (plans["restore"].restored / EMPTY_LAYER).exists()
    (layer,) = Array(plans[None].restored / EMPTY_LAYER / "0")[:, :, :]
    scale = plans[None].scale
    resin = np.kron(layer == 255, np.ones((BIN_SIZE * scale, BIN_SIZE * scale))) > 0
    blocks = np.kron(layer == 255, np.ones((BIN_SIZE, BIN_SIZE))) > 0
    assert 0.2 < resin.mean() < 0.8
    assert values[None][0][resin].astype(float).var() < mussel[0][blocks].astype(float).var() / 2
    textured = read_description(model_folder(model)).resolve(Sampler(texture=0.5))
    assert textured.empty == "plain"


@pytest.mark.parametrize("task", ["emdiffuse-n", "emdiffuse-r"])
def test_empty_regions_of_an_image_keep_their_local_mean(mussel, tmp_path, task):
    images = write_volume(
        tmp_path / "a.ome.zarr", mussel[:1], (10, 10, 10), kind="images", **ranges(mussel[:1])
    )
    model = image_model(tmp_path / "model", task)
    plan = run(images, model, tmp_path, tile=256, empty="plain", steps=1, samples=1, name=None, texture=None)
    scale = plan.scale
    (restored,) = Array(plan.restored / "restored" / "0")[:, :, :]
    (layer,) = Array(plan.restored / EMPTY_LAYER / "0")[:, :, :]
    assert layer.shape == (32, 80) and layer.mean() > 0.2 * 255
    resin = np.kron(layer == 255, np.ones((BIN_SIZE * scale, BIN_SIZE * scale))) > 0
    blocks = np.kron(layer == 255, np.ones((BIN_SIZE, BIN_SIZE))) > 0
    assert restored[resin].astype(float).var() <= mussel[0][blocks].astype(float).var()
    assert empty.BIN_SIZE * scale == open_volume(plan.restored).restoration.empty.block


def test_report_mentions_empty_regions(gap):
    _, plans = gap
    for key, plan in plans.items():
        sentences = describe_empty_regions(open_volume(plan.restored).restoration, images=False)
        assert ("was interpolated" in "".join(sentences)) == (key == "plain")
