"""Degraded images: the effects of blur, binning and noise, and the resulting stores."""

import numpy as np
import pytest
from helpers import INTENSITY, raw_file, write_volume

from emdiffuse.acquisition.degradation import degrade, degrade_slice
from emdiffuse.config import Degrade
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.intensity import Intensity
from emdiffuse.stores.pairs import open_pairs
from emdiffuse.stores.placement import GridStep, Placement, VoxelGrid
from emdiffuse.stores.volume import open_volume

SCALING = Intensity.model_validate(INTENSITY).at()
LOW, SPAN = INTENSITY["low"], INTENSITY["high"] - INTENSITY["low"]
RAMP = (20 * np.arange(5)[:, None, None] + 2 * np.arange(9 * 7).reshape(9, 7)).astype(np.uint8)


def settings(**keys):
    return Degrade.model_validate({"dataset": "a", **keys})


def test_binned_pixel_is_the_mean_of_four():
    image = np.arange(20, dtype=np.float32).reshape(4, 5)
    np.testing.assert_array_equal(degrade_slice(image, settings(bin=2), SCALING, 0), [[3, 5], [13, 15]])


@pytest.mark.parametrize("signal", [0.25, 1.0])
def test_noise_has_the_requested_variance(signal):
    """The variance of Poisson noise is signal / electrons, in units of the intensity range."""
    image = np.full((256, 256), LOW + SPAN * signal, np.float32)
    noisy = degrade_slice(image, settings(noise={"electrons": 50, "gaussian": 0.1}), SCALING, 0)
    assert noisy.mean() == pytest.approx(image.mean(), abs=SPAN * 0.003)
    assert noisy.std() / SPAN == pytest.approx(np.sqrt(signal / 50 + 0.01), rel=0.02)


def test_noise_can_be_correlated_along_scan_lines():
    image = np.full((256, 256), LOW + SPAN / 2, np.float32)
    noise = {"electrons": 50, "gaussian": 0.1, "correlation": 0.5}
    noisy = degrade_slice(image, settings(noise=noise), SCALING, 0) - image
    assert noisy.std() / SPAN == pytest.approx(np.sqrt(0.5 / 50 + 0.01), rel=0.03)
    lags = [(noisy[1:] * noisy[:-1]).mean(), (noisy[:, 1:] * noisy[:, :-1]).mean()] / noisy.var()
    np.testing.assert_allclose(lags, [0, 0.5], atol=0.03)
    lines = degrade_slice(image, settings(noise={"lines": 0.1}), SCALING, 0) - image
    assert lines.std(1).max() < 1e-3 and lines.mean(1).std() / SPAN == pytest.approx(0.1, rel=0.2)


def test_parameter_ranges_are_sampled_per_slice():
    image = np.full((64, 64), LOW + SPAN / 2, np.float32)
    ranges = settings(noise={"gaussian": [0.05, 0.2]})
    levels = [(degrade_slice(image, ranges, SCALING, z) - image).std() / SPAN for z in range(100)]
    assert 0.045 < min(levels) < 0.06 and 0.19 < max(levels) < 0.21
    assert np.mean(levels) == pytest.approx(0.125, abs=0.02)


def test_noise_depends_only_on_seed_and_slice(specimen):
    noise = {"electrons": 20, "gaussian": 0.05}
    one = degrade_slice(specimen[0], settings(noise=noise), SCALING, 3)
    assert one.dtype == np.uint8
    np.testing.assert_array_equal(one, degrade_slice(specimen[0], settings(noise=noise), SCALING, 3))
    for other, number in ((settings(noise=noise), 4), (settings(noise=noise, seed=1), 3)):
        assert not np.array_equal(one, degrade_slice(specimen[0], other, SCALING, number))


def test_pairs_are_made_of_every_nth_slice(specimen, tmp_path):
    volume = write_volume(
        tmp_path / "a.ome.zarr", specimen[:7, :65, :64], (10, 10, 10), sources=[raw_file("x")]
    )
    chosen = settings(every=3, bin=2, noise={"gaussian": 0.05})
    degrade(volume, chosen, tmp_path / "p.ome.zarr", "p", images=False)
    pairs = open_pairs(tmp_path / "p.ome.zarr")
    assert (
        pairs.scale == 2
        and [source.path for source in pairs.facts.sources] == ["x.tif"]
        and len(pairs.fields) == 3
    )
    for field, z in zip(pairs.fields, (0, 3, 6), strict=True):
        moving, fixed = (pairs.image(field, role) for role in ("moving", "fixed"))
        assert moving.voxel_size == (10, 20, 20) and fixed.voxel_size == (10, 10, 10)
        np.testing.assert_array_equal(fixed.array[:, :, :][0], specimen[z, :64, :64])
        expected = degrade_slice(specimen[z, :64, :64], chosen, SCALING, z)
        np.testing.assert_array_equal(moving.array[:, :, :][0], expected)


def test_degraded_image_has_the_noise_of_its_slice_in_the_volume(origin, tmp_path):
    chosen = settings(every=3, noise={"electrons": 30})
    degrade(origin, chosen, tmp_path / "i.zarr", "i", images=True)
    expected = [degrade_slice(RAMP[z], chosen, SCALING, z) for z in (0, 3)]
    np.testing.assert_array_equal(open_volume(tmp_path / "i.zarr").array[:, :, :], expected)


def test_blur_has_the_requested_width():
    point = np.pad([[1000.0]], 12)
    profile = degrade_slice(point, settings(blur=2), SCALING, 0).sum(0) / 1000
    assert profile @ np.arange(-12, 13) ** 2 == pytest.approx(4, abs=0.01)


def test_correlated_noise_is_as_strong_in_the_first_columns_as_in_the_last():
    noise = settings(noise={"gaussian": 0.1, "correlation": 0.9})
    noisy = degrade_slice(np.zeros((2000, 5)), noise, SCALING, 0)
    assert noisy.std(0) == pytest.approx([0.1 * SPAN] * 5, rel=0.07)


def test_pixels_below_the_range_get_no_poisson_noise():
    image = np.full((4, 5), LOW - 9)
    np.testing.assert_allclose(degrade_slice(image, settings(noise={"electrons": 5}), SCALING, 0), image)


@pytest.fixture
def origin(tmp_path):
    """A volume with a data bar and a missing slice."""
    return write_volume(
        tmp_path / "clean.zarr",
        RAMP,
        (30, 4, 5),
        intensity=INTENSITY | {"invert": True},
        sources=[raw_file("x")],
        missing=(2,),
        valid=(0, 7, 0, 7),
        placement=Placement(raw=VoxelGrid(shape=RAMP.shape)),
    )


def test_binned_images_lie_at_the_centres_of_their_pixels(origin, tmp_path):
    chosen = settings(every=2, bin=3)
    degrade(origin, chosen, tmp_path / "i.zarr", "first", images=True, worker_slot=(1, 1))
    assert not (tmp_path / "i.zarr").exists(), "a worker does not finish the store"
    degrade(origin, chosen, tmp_path / "i.zarr", "first", images=True)
    made = open_volume(tmp_path / "i.zarr").facts
    degrade(origin, chosen, tmp_path / "i.zarr", "i", images=True)
    images = open_volume(tmp_path / "i.zarr")
    facts = images.facts
    assert (facts.kind, facts.sources, facts.made.hash) == ("images", made.sources, made.made.hash)
    np.testing.assert_array_equal(images.array[:, :, :], RAMP[::2, 1::3, 1:6:3])
    assert (images.voxel_size, images.translation, facts.valid) == ((30, 12, 15), (0, 4, 5), (0, 2, 0, 2))
    assert facts.placement.steps == (GridStep(shape=(3, 3, 2), start=(0, 1, 1), scale=(2, 3, 3)),)
    assert (facts.dataset, facts.derived_from, facts.degraded["bin"]) == ("i", "clean", 3)
    assert facts.sources[0].seen_as == "degraded" and images.intensity.invert


def test_pairs_leave_out_missing_slices_and_the_data_bar(origin, tmp_path):
    for name in ("first", "renamed"):
        degrade(origin, settings(every=2, bin=3), tmp_path / "p.zarr", name, images=False)
    pairs = open_pairs(tmp_path / "p.zarr")
    assert pairs.facts.dataset == "renamed"
    assert [field.name for field in pairs.fields] == ["slice 0", "slice 4"]
    fixed = pairs.image(pairs.fields[1], "fixed")
    np.testing.assert_array_equal(fixed.array[:, :, :], RAMP[4:, :6, :6])
    assert (fixed.intensity.low, fixed.intensity.high) == (RAMP[4, 0, 0], RAMP[4, 5, 5])
    assert fixed.intensity.invert


@pytest.mark.parametrize("shape", [(1, 2, 9), (1, 9, 2)])
def test_slices_must_be_as_large_as_a_binned_pixel(tmp_path, shape):
    narrow = write_volume(tmp_path / "a.zarr", np.ones(shape, np.uint8), (4, 4, 4))
    with pytest.raises(DataError, match="too small"):
        degrade(narrow, settings(bin=3), tmp_path / "b.zarr", "b", images=True)
