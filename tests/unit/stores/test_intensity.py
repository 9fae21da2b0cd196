"""Intensity ranges: each slice's own, whatever the padding; and back to the user's values."""

import logging
import re

import numpy as np
import pytest
import tifffile
from helpers import write_volume
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.extra import numpy as arrays
from pydantic import ValidationError
from restoring import image_model, run, volumes
from scipy.interpolate import Akima1DInterpolator

import emdiffuse
from emdiffuse.acquisition.acquire import acquire, keep_every
from emdiffuse.acquisition.conversion.on_demand import SourceVolume
from emdiffuse.acquisition.degradation import degrade
from emdiffuse.acquisition.intensities.statistics import StackStatistics
from emdiffuse.config import Degrade, Model
from emdiffuse.config.reading import Reading
from emdiffuse.imaging.fill import MIN_RUN_LENGTH, fill_mask
from emdiffuse.patches.gaps import GapSource
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores import intensity
from emdiffuse.stores.intensity import (
    MAX_NETWORK_INPUT,
    Intensity,
    from_network_units,
    interpolate_ranges,
    network_input,
    particle_mask,
    to_network_units,
    to_published_range,
)
from emdiffuse.stores.pairs import open_pairs
from emdiffuse.stores.volume import open_volume

SIZE = (10.0, 10.0, 10.0)
RANGES = Intensity(low=5, high=45, lows=(0, 10, 40), highs=(100, 110, 140))
UNIT = Intensity(low=-1, high=1).at()


def measured(values, **options):
    """Return the intensity facts of a volume, or of images."""
    statistics = StackStatistics(values.dtype)
    for image in values:
        statistics.add_image(image)
    return statistics.intensity("a", **options)


def ranges(values, **options):
    """Return low and high of each slice, (2, N)."""
    scaling = measured(values, **options).at(range(len(values)))
    return np.stack([scaling.low.ravel(), scaling.high.ravel()])


def seen(values, **options):
    """Return each slice as the network sees it."""
    return network_input(values, measured(values, **options).at(range(len(values))), hides_fill=True)


def generated(values):
    """Return the slices that the shipped model puts between thin ones, at a factor of 2."""
    restored = emdiffuse.restore(values, "vemdiffuse", factor=2, denoise_first=False, auto_correct=False)
    return np.float32(restored[:])[1::2]


def rms(difference):
    return np.sqrt(np.mean(difference**2))


def drifting(values, gains, offsets):
    gains, offsets = (np.asarray(v, np.float64)[:, None, None] for v in (gains, offsets))
    return (values * gains + offsets).astype(np.float32)


@settings(max_examples=20)
@given(
    values=st.sampled_from(["uint8", "uint16", "int16", "float32"]).flatmap(
        lambda dtype: arrays.arrays(
            dtype,
            (3, 9, 7),
            elements=st.floats(-(2.0**99), 2.0**99, width=32) if dtype == "float32" else None,
        )
    )
)
def test_image_has_the_range_of_its_own_pixels(values):
    if values.min() == values.max():
        return
    result = measured(values, images=True)
    scaling = result.at(range(3))
    assert (result.minimum, result.maximum) == (values.min(), values.max())
    for z, image in enumerate(values):
        low, high = np.percentile(image, [0.5, 99.5], method="inverted_cdf")
        dark, middle, bright = np.percentile(image, [5, 50, 95]).astype(float)
        if dark < middle < bright and (
            middle - low > 4 * (middle - dark) or high - middle > 4 * (bright - middle)
        ):
            continue  # particles
        if low < high:
            bounds = [scaling.low[z, 0, 0], scaling.high[z, 0, 0]]  # a rounding of the span is no error
            np.testing.assert_allclose(bounds, [low, high], 1e-8, 1e-40 + 1e-12 * (float(high) - float(low)))
        elif image.min() < image.max():
            assert (scaling.low[z, 0, 0], scaling.high[z, 0, 0]) == pytest.approx((image.min(), image.max()))
    assert (scaling.low < scaling.high).all()


@pytest.mark.parametrize("count", [pytest.param(2, marks=pytest.mark.exhaustive), 16])
def test_particles_do_not_widen_the_range_and_are_preserved(count, tmp_path, caplog):
    """Gold on 0.3 % or 2.5 % of an image: the range is that of the tissue, and the gold keeps its value."""
    random = np.random.default_rng(0)
    y, x = np.mgrid[:128, :128]
    tissue = random.normal(3000 + 500 * np.sin(x / 5), 100, (1, 128, 128)).astype(np.uint16)
    gold = np.zeros((128, 128), bool)
    for cy, cx in random.integers(8, 120, (count, 2)):
        gold |= np.hypot(y - cy, x - cx) <= 3
    image = np.where(gold, 60000, tissue)
    assert ranges(image, images=True) == pytest.approx(ranges(tissue, images=True), rel=0.05)
    assert np.abs(seen(image, images=True)).max() < 2
    tifffile.imwrite(tmp_path / "a.tif", image[0], photometric="minisblack")
    acquire(str(tmp_path / "a.tif"), SIZE, tmp_path / "a.ome.zarr", "a", images=True)
    restored = volumes(
        run(tmp_path / "a.ome.zarr", image_model(tmp_path / "m"), tmp_path, steps=1, samples=1, texture=0)
    )[0][0]
    assert (restored[gold] == 60000).all()
    assert (restored[~gold] < 10000).all()
    assert "`particles: restore`" in caplog.text
    path = tmp_path / "b.ome.zarr"
    acquire(str(tmp_path / "a.tif"), SIZE, path, "a", images=True, reading=Reading(particles="restore"))
    assert open_volume(path).intensity.high == 60000


@pytest.mark.parametrize("radius", [4, 12])
@pytest.mark.parametrize("images", [False, True])
def test_particles_on_an_empty_ground_are_the_specimen(radius, images):
    specimen = np.hypot(*(np.mgrid[:128, :128] - 60)) <= radius
    counts = np.random.default_rng(0).poisson(2 + 80 * specimen, (3, 128, 128)).astype(np.uint16)
    assert 0.5 < np.median(seen(counts, images=images)[:, specimen]) < 1


def test_nearly_constant_floats_are_scaled_by_their_own_range():
    values = (10000 + np.random.default_rng(0).normal(0, 0.01, (5, 80, 90))).astype(np.float32)
    assert seen(values).std() == pytest.approx(2 / 5.15, rel=0.04)


def test_range_maps_to_unit_interval_without_clipping():
    unit = to_network_units(np.array([0, 50, 100, 150, 250], np.uint8), Intensity(low=50, high=150).at())
    assert unit.dtype == np.float32
    np.testing.assert_allclose(unit, [-2, -1, 0, 1, 3], atol=1e-6)


@pytest.mark.parametrize("invert", [False, True])
@pytest.mark.parametrize("dtype", [np.uint8, np.uint16, np.int16])
def test_intensity_scaling_round_trips(dtype, invert):
    limits = np.iinfo(dtype)
    values = np.arange(limits.min, limits.max + 1).astype(dtype).reshape(2, 16, -1)
    intensity = Intensity(low=1, high=2, lows=(3, 100), highs=(90, 30000), invert=invert)
    scaling = intensity.at(range(2))
    np.testing.assert_array_equal(
        np.rint(from_network_units(to_network_units(values, scaling), scaling)), values
    )
    for z in range(2):
        np.testing.assert_array_equal(
            to_network_units(values[z], intensity.at(z)), to_network_units(values, scaling)[z]
        )


def test_generated_slices_get_interpolated_ranges():
    intensity = Intensity(low=10, high=20, lows=(0, 12), highs=(100, 160)).stretched(6)
    scaling = intensity.at(range(8))
    np.testing.assert_allclose(scaling.low.ravel(), [0, 2, 4, 6, 8, 10, 12, 12])
    np.testing.assert_allclose(scaling.high.ravel(), [100, 110, 120, 130, 140, 150, 160, 160])
    assert Intensity.model_validate(intensity.as_json()) == intensity


@pytest.mark.parametrize(
    "facts",
    [{}, {"low": 3, "high": 3}, {"low": 0, "high": float("nan")}, {"low": 0, "high": 1, "lows": (1,)}],
)
def test_invalid_range_is_refused(facts):
    with pytest.raises(ValidationError):
        Intensity.model_validate(facts)


def test_blank_volume_is_refused():
    with pytest.raises(DataError, match=r"^a: .*\b7\b"):
        measured(np.full((3, 8, 8), 7, np.uint8))


PADDINGS = {
    "zeros": lambda a: np.pad(a, ((0, 0), (64, 64), (64, 64))),
    "white on one side": lambda a: np.pad(a, ((0, 0), (0, 0), (0, 200)), constant_values=255),
    "a grey of the tissue": lambda a: np.pad(a, ((0, 0), (40, 0), (0, 0)), constant_values=120),
    "turned": lambda a: np.stack([np.where(np.add.outer(*map(np.arange, p.shape)) < 150, 0, p) for p in a]),
}


@pytest.mark.each_value_once
@pytest.mark.parametrize("padding", PADDINGS)
@pytest.mark.parametrize("images", [False, True])
def test_padding_is_excluded_from_the_range(real_medulla, padding, images):
    values = real_medulla[:7]
    padded = PADDINGS[padding](values).astype(np.uint8)
    lows, highs = ranges(values, images=images)
    assert ranges(padded, images=images) == pytest.approx(
        np.stack([lows, highs]), abs=0.02 * (highs - lows).min()
    )


def test_padding_across_shards_is_excluded_from_the_range(specimen, tmp_path):
    """A strip of 8 columns is in a separate shard."""
    padded = np.pad(np.tile(specimen[:3], (1, 1, 3))[:, :64, :500], ((0, 0), (0, 0), (0, 20)))
    tifffile.imwrite(tmp_path / "a.tif", padded, photometric="minisblack")
    acquire(str(tmp_path / "a.tif"), SIZE, tmp_path / "a.ome.zarr", "a")
    result = open_volume(tmp_path / "a.ome.zarr").intensity
    assert result.at(range(3)).low.min() > 50


@pytest.mark.parametrize("spike", [-np.inf, np.nan, np.finfo(np.float32).max])
def test_spikes_are_excluded_from_range_and_network_input(specimen, spike):
    values = specimen[:5, :80, :80].astype(np.float32)
    spoilt = values.copy()
    spoilt[2, 50, 50:53] = spike
    spoilt[4, 0, 0] = spike
    np.testing.assert_allclose(ranges(spoilt), ranges(values), rtol=0.01)
    clean, dirty = seen(values), seen(spoilt)
    assert np.abs(dirty).max() <= MAX_NETWORK_INPUT
    assert np.abs(dirty - clean).max() < 1
    assert (dirty != clean).sum() < 10 or np.abs(dirty - clean).mean() < 0.01
    assert measured(spoilt).as_json()  # JSON without NaN or infinity


def test_nan_region_is_mid_grey_for_the_network(specimen):
    values = specimen[:2].astype(np.float32)
    values[:, :40, :40] = np.nan
    unit = seen(values)
    assert (unit[:, 5:35, 5:35] == 0).all() and np.isfinite(unit).all()


@settings(max_examples=20)
@given(
    arrays.arrays(np.uint8, (24, 40), elements=st.integers(0, 1)),
    st.integers(0, 23), st.integers(0, 39), st.integers(1, 24), st.integers(1, 40),
)  # fmt: skip
def test_fill_detects_runs_of_equal_pixels(values, y, x, height, width):
    values[y : y + height, x : x + width] = 7
    expected = np.zeros(values.shape, bool)
    for rows, mark in ((values, expected), (values.T, expected.T)):
        for row, marked in zip(rows, mark, strict=True):
            for start in range(len(row) - MIN_RUN_LENGTH + 1):
                if len(set(row[start : start + MIN_RUN_LENGTH].tolist())) == 1:
                    marked[start : start + MIN_RUN_LENGTH] = True
    np.testing.assert_array_equal(fill_mask(values), expected)


@pytest.mark.parametrize("value", [0, 255])
def test_padding_edge_is_hidden_from_the_network(specimen, value):
    """In nearby padding, a network sees a continuation of the tissue."""
    values = np.pad(specimen[:1], ((0, 0), (40, 40), (40, 40)), constant_values=value)
    unit = seen(values)[0]
    steps = np.abs(np.diff(unit[:, 60:160], axis=0)).mean(1)
    assert steps[39] < 1.5 * steps[41:220].mean()
    nothing = np.full((1, 40, 40), value, np.uint8)
    assert np.isfinite(network_input(nothing, Intensity(low=60, high=200).at([0]))).all()


def test_images_of_different_ranges_are_normalised_alike(specimen):
    """An image at three detector settings is the same to a network."""
    image = specimen[0].astype(np.float64)
    stack = np.stack([image * 4 + 2000, image * 60 + 30000, image * 12 + 9000]).astype(np.uint16)
    unit = seen(stack, images=True)
    np.testing.assert_allclose(unit[1:], unit[:-1], atol=0.01)
    np.testing.assert_allclose(unit[:1], seen(stack[:1], images=True), atol=1e-6)


DRIFTS = {
    "steady": lambda n: (np.linspace(1, 3, n), np.linspace(0, 300, n)),
    "falling": lambda n: (0.5 ** (np.arange(n) / n), np.zeros(n)),
    "waves": lambda n: (1 + 0.4 * np.sin(np.arange(n) / 6), 60 * np.cos(np.arange(n) / 9)),
    "a jump": lambda n: (np.where(np.arange(n) < n // 3, 1, 2), np.where(np.arange(n) < n // 3, 0, -90)),
    "every slice": lambda n: tuple(np.random.default_rng(0).uniform(a, b, n) for a, b in ((1, 2), (0, 90))),
}


@pytest.fixture(scope="module")
def steady(specimen):
    """Slices with a contrast of about 15 grey levels, and what is generated between them."""
    values = specimen[:48:2, :112, :112] // 2 + 60
    return values, generated(values.astype(np.float32))


@pytest.mark.slow
@pytest.mark.parametrize("drift", DRIFTS)
def test_brightness_drift_does_not_change_the_restored_tissue(steady, drift):
    values, expected = steady
    changes = DRIFTS[drift](len(values))
    gains, offsets = ((each[1:] + each[:-1])[:, None, None] / 2 for each in changes)
    restored = (generated(drifting(values, *changes)) - offsets) / gains
    assert rms(restored - expected) < 0.02 * values.std()


@pytest.mark.slow
def test_resin_does_not_change_the_restored_tissue_beside_it(steady):
    values, expected = steady[0].astype(np.float32), steady[1]
    values[8:16, :, :56] = np.random.default_rng(0).normal(152, 3, (8, 112, 56))
    assert rms((generated(values) - expected)[:, :, 80:]) < 0.05 * values.std()


@pytest.mark.slow
@pytest.mark.parametrize(("change", "parts"), [(-60, [2]), (100, [6, 20])])
def test_charging_leaves_other_tissue_alone_and_is_recorded(steady, tmp_path, change, parts):
    values, charged = steady[0].copy(), [2, 5, 6, 17, 18, 19]
    values[charged, 20:45, 20:45] = values[charged, 20:45, 20:45].astype(int) + change
    distant = (generated(values.astype(np.float32)) - steady[1])[:, :, 80:]
    assert rms(distant) < 0.01 * values.std()
    acquire(ArraySource(values), SIZE, tmp_path / "v.ome.zarr", "v")
    stored = open_volume(tmp_path / "v.ome.zarr")
    assert stored.made.settings["corrections"] == {"rescaled": charged}
    for z in parts:
        part = SourceVolume(ArraySource(values), SIZE, stored.made).measured_around(z, z)
        assert part.intensity.at(z) == stored.intensity.at(z)


def test_ranges_of_small_slices_jitter_less_than_their_percentiles(real_medulla):
    small = real_medulla[:, :40, :40]
    percentiles = np.percentile(small, [0.5, 99.5], axis=(1, 2))
    assert np.diff(ranges(small), 2).std() < 0.5 * np.diff(percentiles, 2).std()


def test_training_and_restoration_scale_by_the_same_ranges(specimen):
    intensity = measured(drifting(specimen[:12], *DRIFTS["every slice"](12)))
    assert (intensity.lows, intensity.highs) == intensity.matched


def test_blank_and_missing_slices_take_the_range_of_their_neighbours(specimen, caplog):
    values = specimen[:9].copy()
    values[4] = 200 + values[4] // 40  # empty resin
    with caplog.at_level(logging.WARNING):
        lows = ranges(values)[0]
    assert re.search("slices 4 .*range", caplog.text)
    assert lows.max() < 80 and lows.min() > 50
    values[4] = 255 - specimen[4] // 2
    lows = ranges(values, missing=[4])[0]
    assert lows[4] == pytest.approx((lows[3] + lows[5]) / 2, abs=0.5)


def test_few_grey_levels_give_a_warning(specimen, caplog):
    with caplog.at_level(logging.WARNING):
        measured(specimen[:3] // 16)
    assert re.search("slices 0, 1, 2 .*range", caplog.text)


@pytest.mark.slow
def test_dropped_slices_do_not_influence_the_ranges(specimen, tmp_path):
    """A thinned volume has the ranges of its own slices, as if acquired that way."""
    values = drifting(specimen[:31], *DRIFTS["every slice"](31)).astype(np.uint16)
    for name, stack in (("all", values), ("kept", values[::6])):
        tifffile.imwrite(tmp_path / f"{name}.tif", stack, photometric="minisblack")
        acquire(str(tmp_path / f"{name}.tif"), SIZE, tmp_path / f"{name}.ome.zarr", name, invert=True)
    keep_every(tmp_path / "all.ome.zarr", 6, tmp_path / "thin.ome.zarr", "thin")
    result = [open_volume(tmp_path / f"{name}.ome.zarr").intensity for name in ("kept", "thin")]
    assert result[0] == result[1]


def bordered(specimen, depth, value, dtype):
    """Tissue with padding above and, across shards, beside it."""
    values = np.tile(specimen[:depth], (1, 1, 4))[:, :80, :560].astype(dtype)
    values[:, :30] = value
    values[:, :, 500:] = value
    return values


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "value", "dtype"),
    [
        ("gaps", 0, np.uint8),
        ("gaps", -30000, np.int16),
        ("gaps", np.nan, np.float32),
        ("images", 255, np.uint8),
        ("images", np.nan, np.float32),
    ],
)
def test_blank_input_is_returned_unchanged(specimen, small_model, tmp_path, kind, value, dtype):
    """The values of padding do not affect the restored tissue beside it."""
    images = kind == "images"
    model = image_model(tmp_path / "m") if images else small_model
    values = bordered(specimen, 2, value, dtype)
    tifffile.imwrite(tmp_path / "raw.tif", values, photometric="minisblack")
    voxel = (10, 10, 10) if images else (40, 10, 10)
    reading = Reading(nan="mask") if dtype == np.float32 else None
    acquire(str(tmp_path / "raw.tif"), voxel, tmp_path / "a.ome.zarr", "a", images=images, reading=reading)
    plan = run(tmp_path / "a.ome.zarr", model, tmp_path, tile=128)
    restored, uncertainty = volumes(plan)
    nothing = np.zeros(values.shape[1:], bool)
    nothing[:30], nothing[:, 500:] = True, True
    assert len(restored) == (2 if images else 5)
    for plane, spread in zip(restored, uncertainty, strict=True):
        np.testing.assert_array_equal(plane[nothing], np.full(nothing.sum(), value, dtype))
        assert (spread[nothing] == 0).all() and np.isfinite(plane[~nothing]).all()
    generated = restored if images else restored[1:4]
    assert not any(np.array_equal(plane[~nothing], values[0][~nothing]) for plane in generated)


@pytest.mark.slow
def test_data_bar_is_kept_but_excluded_from_ranges_and_training(specimen, small_model, tmp_path):
    values = specimen[:25, :100, :84].copy()
    values[:, 80:] = np.random.default_rng(0).choice([0, 255], (1, 20, 84))  # letters
    path = write_volume(tmp_path / "a.ome.zarr", values, SIZE, kind="volume", valid=[0, 80, 0, 84])
    keep_every(path, 6, tmp_path / "thin.ome.zarr", "thin")
    thin = open_volume(tmp_path / "thin.ome.zarr")
    expected = measured(values[::6, :80])
    assert thin.intensity == expected and thin.valid == (slice(0, 80), slice(0, 84))
    restored = volumes(run(thin.path, small_model, tmp_path))[0]
    np.testing.assert_array_equal(restored[:, 80:], np.broadcast_to(values[0, 80:], (25, 20, 84)))
    settings = Degrade.model_validate({"dataset": "a", "bin": 2, "every": 12})
    degrade(path, settings, tmp_path / "pairs.ome.zarr", "p", images=False)
    pairs = open_pairs(tmp_path / "pairs.ome.zarr")
    assert pairs.image(pairs.fields[0], "fixed").array.shape == (1, 80, 84)
    degrade(path, settings, tmp_path / "images.ome.zarr", "i", images=True)
    images = open_volume(tmp_path / "images.ome.zarr")
    assert images.array.shape == (3, 50, 42) and images.valid == (slice(0, 40), slice(0, 42))
    patches = {"size": 16, "axes": ["z", "y"], "validation": 0.2}
    model = {"task": "vemdiffuse-i", "datasets": ["a"], "factor": 2, "patches": patches}
    source = GapSource(path, Model.model_validate(model))
    assert 60 < max(origin.y + source.extent(origin)[1] for origin in source.origins(0)) <= 80


@pytest.mark.parametrize("padding", [0, 2**16 - 1])
def test_wide_padding_gets_the_brightness_of_tissue(padding):
    """A step as high as that from tissue to black would disturb a denoiser far into the tissue."""
    tissue = np.random.default_rng(0).integers(30_000, 34_000, (1, 80, 80), np.uint16)
    padded = np.pad(tissue, ((0, 0), (64, 64), (64, 64)), constant_values=padding)
    seen = network_input(padded, Intensity(low=30_000, high=34_000).at([0]))
    assert np.abs(seen).max() <= 1
    np.testing.assert_array_equal(
        seen[:, 64:-64, 64:-64], network_input(tissue, Intensity(low=30_000, high=34_000).at([0]))
    )


def ends(scaling):
    return scaling.low.tolist(), scaling.high.tolist()


@pytest.mark.parametrize(
    "fields",
    [
        {"distance": 0},
        {"lows": (1, 3), "highs": (2, 3)},
        {"matched": ((1, 3), (2, 3))},
        {"matched": ((1,), (2, 3))},
        {"steady": ((), ())},
        {"steady": ((3,), (2,))},
    ],
)
def test_any_empty_range_is_refused(fields):
    with pytest.raises(ValidationError):
        Intensity(low=0, high=1, **fields)
    assert Intensity(low=0, high=1, distance=0.5, matched=((1,), (2,))).distance == 0.5


def test_slices_beyond_the_ends_have_the_outermost_range():
    assert [ends(RANGES.at(z)) for z in (-1, 0, 1, 2, 3)] == [
        (0, 100),
        (0, 100),
        (10, 110),
        (40, 140),
        (40, 140),
    ]
    assert [ends(RANGES.at(z)) for z in (-0.5, 2.5)] == [(0, 100), (40, 140)]
    assert ends(RANGES.at()) == (5, 45) and RANGES.span == RANGES.at().span == 40
    assert ends(RANGES.at([2, 1])[1]) == ([[10]], [[110]])
    inverted = RANGES.model_copy(update={"invert": True})
    assert inverted.single_image(1) == Intensity(low=10, high=110, invert=True)
    assert inverted.single_image(3) == Intensity(low=40, high=140, invert=True)


def test_entries_follow_stretching_shifting_and_uneven_centres():
    stretched = RANGES.as_linear().stretched(2, 1).stretched(3, 0.5)
    assert stretched.as_json() == RANGES.as_json() | {"linear": True, "distance": 6, "start": 3.5}
    assert ends(stretched.at(11)) == (17.5, 117.5)
    assert ends(RANGES.as_linear().centred_at((0, 4, 6)).at(5)) == (25, 125)
    assert [ends(RANGES.stretched(*change).at(2)) for change in ((2, 0), (1, 1))] == [(10, 110)] * 2


def test_steady_ranges_are_kept_only_if_the_slices_flicker():
    matched, steady = ((1, 2), (8, 9)), ((1, 1), (8, 8))
    assert RANGES.ranges.shape == (2, 3)
    flickering = RANGES.with_matched(matched, steady)
    assert (flickering.ranges.tolist(), flickering.matched) == ([[1, 2], [8, 9]], matched)
    assert (flickering.steady, RANGES.with_matched(matched, matched).steady) == (steady, None)
    assert flickering.without_matched().as_json() == {"low": 5, "high": 45, "lows": [1, 2], "highs": [8, 9]}


@pytest.mark.parametrize("positions", [[0.3], [1.5], [3.25], [4.5, 5.75], [7.5], [8.0, 7.9]])
def test_few_positions_get_the_same_ranges_as_the_whole_curve(positions):
    ranges = np.random.default_rng(0).normal(0, 0.1, (2, 9)) + np.array([[0], [5]])
    expected = Akima1DInterpolator(range(9), ranges, axis=1, method="makima")(positions)
    np.testing.assert_allclose(interpolate_ranges(ranges, np.array(positions)), expected, atol=1e-12)


@pytest.mark.filterwarnings("error")
def test_range_stays_flat_beside_a_jump():
    low = np.array([0.1, 0.1, 0.1, 0.1, 9, 9, 9])
    assert interpolate_ranges(np.stack([low, low + 1]), np.array([0.3, 2.7, 4.5]))[0].tolist() == [
        0.1,
        0.1,
        9,
    ]


def uniform_noise(*shape):
    return np.random.default_rng(0).uniform(-1, 1, shape)


def test_inverted_range_maps_its_low_end_to_one():
    scaling = Intensity(low=10, high=50, invert=True).at()
    assert intensity.to_network_units([10, 20, 50], scaling) == pytest.approx([1, 0.5, -1])
    assert intensity.from_network_units([1, 0.5, -1], scaling).tolist() == [10, 20, 50]


def test_tiny_differences_of_large_floats_are_kept():
    scaling = Intensity(low=1e9, high=1e9 + 4).at()
    assert intensity.to_network_units(1e9 + np.array([0, 1, 4]), scaling).tolist() == [-1, -0.5, 1]


def test_firm_threshold_ramps_from_the_tolerance_to_twice_that():
    differences = np.array([-20, -6, -2, 4, 5, 8])
    assert intensity.firm_threshold(differences, 4).tolist() == [-20, -3, 0, 0, 1.25, 8]


@pytest.mark.parametrize("invert", [False, True])
@pytest.mark.parametrize(("dtype", "shift"), [(np.uint8, 0), (np.int8, -128)])
def test_published_range_maps_the_ends_of_eight_bits_to_one(dtype, shift, invert):
    scaling = Intensity(low=20 + shift, high=120 + shift, invert=invert).at()
    gain, offset = to_published_range(scaling, np.dtype(dtype))
    seen = gain * intensity.to_network_units([shift, 255 + shift], scaling) + offset
    assert seen == pytest.approx([1, -1] if invert else [-1, 1], abs=1e-5)


def test_published_range_of_a_deeper_type_has_the_contrast_of_the_authors_scans():
    """Their tissue fills between 1 / 2.8 and 1 / 2.3 of the range of eight bits."""
    gain, offset = to_published_range(Intensity(low=9000, high=9500).at(), np.dtype(np.uint16))
    assert 1 / 2.8 < gain < 1 / 2.3 and offset == 0


def test_particles_are_extreme_spots_of_at_least_two_pixels_with_their_fringe():
    plane = uniform_noise(9, 10)
    assert not particle_mask(plane, UNIT).any()
    plane[1:3, 1:3] = -9
    plane[3:5, 2] = 1e300
    plane[6:8, 1:3] = 3
    plane[7, 8] = np.inf
    assert np.argwhere(particle_mask(plane, UNIT)).tolist() == [[1, 1], [1, 2], [2, 1], [2, 2], [3, 2]]


@pytest.mark.parametrize("outlier", [9, -9, np.nan, 1e300])
def test_outlier_takes_the_median_of_its_neighbours_within_two_pixels(outlier):
    values = uniform_noise(2, 8, 9)
    values[0, 0, :2] = 3, -3
    expected = values.copy()
    for y, x, window in ((4, 5, np.s_[2:7, 3:8]), (0, 1, np.s_[:3, :4])):
        expected[1, y, x] = np.nan
        expected[1, y, x] = np.nanmedian(expected[1][window])
        values[1, y, x] = outlier
    np.testing.assert_allclose(network_input(values, UNIT), expected, atol=1e-6)


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("hidden", [9, -9, np.inf, np.nan])
def test_wide_spot_continues_the_tissue_at_its_edge_and_stays_bounded_beyond(hidden):
    values = np.full((1, 2, 14), float(hidden))
    values[..., 0] = 0.5
    seen = network_input(values, UNIT)
    assert (seen[..., :2] == 0.5).all() and np.abs(seen).max() <= intensity.MAX_NETWORK_INPUT


@pytest.mark.parametrize(("fill", "shown"), [(2, 0), (-9, 0), (0.75, 0.75)])
def test_fill_outside_the_range_is_mid_grey_beyond_its_edge(fill, shown):
    seen = network_input([[[0.5] + [fill] * 30]], UNIT, hides_fill=True)
    assert seen[0, 0, 0] == 0.5 and (seen[..., 10:] == shown).all()


def test_interpolated_ranges_follow_waves_and_never_invert():
    at, fine = np.arange(0, 37, 6), np.arange(37)
    wave = [np.stack([100 * np.cos(z / 9), 500 + 200 * np.sin(z / 6)]) for z in (at, fine)]
    straight = np.stack([np.interp(fine, at, ends) for ends in wave[0]])
    error, before = (
        np.abs(result - wave[1]).mean() for result in (interpolate_ranges(wave[0], fine / 6), straight)
    )
    assert error < before / 2
    strange = np.array([[0.0, 90, 0, 0, 95, 0], [1.0, 100, 1, 100, 96, 1]])
    low, high = interpolate_ranges(strange, np.linspace(-1, 6, 200))
    assert (low < high).all()
    brighter = interpolate_ranges(strange + 1000, np.linspace(-1, 6, 200))
    np.testing.assert_allclose(brighter - 1000, [low, high], atol=1e-9)
