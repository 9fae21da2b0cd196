"""Stripes and line jitter: reported with their amount, and removed only where present."""

import numpy as np
import pytest
import simulated
import tifffile
from scipy.ndimage import gaussian_filter1d

from emdiffuse.acquisition.acquire import acquire
from emdiffuse.acquisition.defects import stripes
from emdiffuse.acquisition.defects.stripes import MIN_IMAGE_SIDE, destripe, detect_artefacts
from emdiffuse.config import Dataset
from emdiffuse.config.settings import parse
from emdiffuse.evaluation.metrics import psnr
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.stores.facts import Artefact
from emdiffuse.stores.volume import open_volume

SIZE = (10.0, 10.0, 10.0)
AMOUNT = 12
VERTICAL = Artefact(kind="vertical stripes", amount=5, unit="grey levels")


@pytest.fixture(scope="module")
def clean(specimen):
    """Slices of a volume, (6, 184, 184), and a single image, (1, 256, 384)."""
    return {"slices": specimen[::10][:6], "image": simulated.tissue((1, 256, 384))}


@pytest.fixture(params=["simulated slices", "real image"])
def images(request, clean):
    if request.param == "simulated slices":
        return clean["slices"]
    return tifffile.imread(request.getfixturevalue("real_data") / "brain22_level07_gt.tif")[None, 512:, 384:]


def striped(images, axis, amount=AMOUNT, width=1):
    """Add offsets to columns (axis 0) or lines (axis 1) that vary slowly along them, like curtaining."""
    rng = np.random.default_rng(axis)
    count = images.shape[2 - axis]
    offsets = np.convolve(np.repeat(rng.normal(0, 1, count), width)[:count], [0.25, 0.5, 0.25], "same")
    along = 1 + 0.3 * np.sin(np.arange(images.shape[1 + axis]) / 60)
    pattern = np.outer(along, offsets * (amount / offsets.std()))
    return np.clip(np.rint(images + (pattern if axis == 0 else pattern.T)), 0, 255).astype(np.uint8)


def jittered(images, pixels):
    rng = np.random.default_rng(0)
    places = np.arange(images.shape[2])
    return np.array(
        [[np.interp(places + rng.normal(0, pixels), places, line) for line in image] for image in images]
    )


def detected_amounts(images):
    low, high = np.percentile(images, [0.5, 99.5])
    return {
        detected.kind: detected.amount
        for detected in detect_artefacts([i.astype(float) for i in images], high - low)
    }


@pytest.mark.parametrize(
    ("axis", "kind", "width"),
    [(0, "vertical stripes", 1), (1, "horizontal stripes", 1), (1, "brightness bands", 10)],
)
def test_stripes_are_found_measured_and_removed(images, axis, kind, width):
    spoilt = striped(images, axis, width=width)
    assert detected_amounts(spoilt) == {kind: pytest.approx(AMOUNT, rel=0.3 if width == 1 else 0.5)}
    mended = [destripe(image, [Artefact(kind=kind, amount=AMOUNT, unit="grey levels")]) for image in spoilt]
    before, after = (
        np.mean([psnr(a.astype(float), b.astype(float), 255.0) for a, b in zip(these, images, strict=True)])
        for these in (spoilt, mended)
    )
    assert after > before + (3 if width == 1 else 0.5)  # what is coarse in bands looks like tissue, and stays


def test_data_without_stripes_are_unchanged(images):
    detected = detect_artefacts([image.astype(float) for image in images], 130.0)
    assert detected == ()
    assert all(destripe(image, detected) is image for image in images)


@pytest.mark.exhaustive
def test_tissue_seldom_passes_for_stripes(real_data):
    images = tifffile.imread(real_data / "more/mouse_cortex_atum_nw_63x480.tif")[:60, :200, :200]
    assert sum(bool(detected_amounts(image[None])) for image in images) <= 2


def test_small_images_seldom_show_stripes_unless_they_have_some(real_data):
    """Without the stricter test of broad offsets, membranes pass for them in 6 % of such images."""
    tissue = tifffile.imread(real_data / "more/medulla_validation_far_250.tif")
    images = [simulated.with_noise(image[z % 180 :, :64][:64], 20, z)[None] for z, image in enumerate(tissue)]
    assert np.mean([bool(detected_amounts(image).keys() - {"line jitter"}) for image in images]) < 0.02
    found = ["vertical stripes" in detected_amounts(striped(image, 0, amount=25)) for image in images[::5]]
    assert np.mean(found) > 0.6


def test_broad_bands_are_found_in_images_of_moderate_size(real_data):
    tissue = tifffile.imread(real_data / "more/mouse_cortex_atum_nw_63x480.tif")[:, None, :128, :128]
    bands = gaussian_filter1d(np.random.default_rng(0).normal(size=(len(tissue), 1, 128, 1)), 3, axis=2)
    banded = (tissue + 20 * bands / bands.std()).astype(np.float32)
    assert np.mean(["brightness bands" in detected_amounts(image) for image in banded]) > 0.3


def test_jitter_is_measured_and_reported_without_a_remedy(clean, caplog):
    (found,) = stripes.find_artefacts(ArraySource(jittered(clean["image"], 0.7)), will_remove=True)
    assert (found.kind, found.amount, found.unit) == ("line jitter", pytest.approx(0.7, rel=0.25), "pixels")
    assert "line jitter" in caplog.text and "remove" not in caplog.text


def test_destriping_keeps_padding_and_nan(clean):
    image = striped(clean["image"], 0)[0].astype(np.float32)
    image[:40] = 0
    image[100, 100:120] = np.nan
    detected = [Artefact(kind="vertical stripes", amount=AMOUNT, unit="grey levels")]
    mended = destripe(image, detected)
    assert not mended[:40].any() and np.isnan(mended[100, 100:120]).all()
    assert np.isfinite(mended).sum() == image.size - 20
    before, after = (np.nanstd((each - clean["image"][0])[40:]) for each in (image, mended))
    assert after < 0.8 * before


@pytest.mark.slow
@pytest.mark.filterwarnings("error::RuntimeWarning")
def test_spikes_hide_no_stripes_and_spread_to_no_neighbours(clean, tmp_path):
    spoilt = striped(clean["slices"][:3], 0).astype(np.float32)
    spikes = spoilt.copy()
    spikes[:, 50, 50], spikes[0, 9, 9:11] = np.finfo(np.float32).max, -1e38
    detected, mended = [], []
    for name, values in (("plain", spoilt), ("spikes", spikes)):
        tifffile.imwrite(tmp_path / f"{name}.tif", values, photometric="minisblack")
        acquire(str(tmp_path / f"{name}.tif"), SIZE, tmp_path / f"{name}.ome.zarr", name, stripes=True)
        volume = open_volume(tmp_path / f"{name}.ome.zarr")
        detected.append(volume.facts.artefacts[0])
        mended.append(volume.array[:, :, :])
    assert detected[1].amount == pytest.approx(detected[0].amount, rel=0.05)
    strange = spikes != spoilt
    np.testing.assert_array_equal(mended[1][strange], spikes[strange])
    away = np.ones_like(strange)
    away[0, :30, :30] = away[:, 30:70, 30:70] = False
    assert np.abs(mended[1] - mended[0])[away].max() < AMOUNT / 4


def test_acquisition_reports_stripes_and_repairs_on_request(tmp_path, caplog):
    caplog.set_level("INFO")
    spoilt = striped(100 + 10 * noise(2, 72, 128), 0)
    tifffile.imwrite(tmp_path / "a.tif", spoilt, photometric="minisblack")
    volumes = []
    for removes in (False, True):
        store = tmp_path / f"{removes}.ome.zarr"
        acquire(str(tmp_path / "a.tif"), SIZE, store, "a", images=True, stripes=removes)
        volumes.append(open_volume(store))
    plain, mended = volumes
    reports = [record.levelname for record in caplog.records if "a.tif: vertical stripes" in record.message]
    assert reports == ["WARNING", "INFO"]
    (detected,) = mended.facts.artefacts
    assert detected.kind == "vertical stripes" and detected.amount == pytest.approx(AMOUNT, rel=0.3)
    assert plain.facts.artefacts == mended.facts.artefacts and plain.made.hash != mended.made.hash
    np.testing.assert_array_equal(plain.array[:, :, :], spoilt)
    expected = np.stack([destripe(image, [detected]) for image in spoilt])
    np.testing.assert_array_equal(mended.array[:, :, :], expected)
    assert (plain.facts.destriped, mended.facts.destriped) == (False, True)


@pytest.mark.slow
def test_image_border_is_not_a_stripe(clean, tmp_path):
    images = np.pad(clean["slices"][:, :120, :120], [(0, 0), (40, 40), (60, 20)])
    small = np.pad(clean["slices"][:, :50, :50], [(0, 0), (40, 40), (60, 20)])  # too little to tell
    for name, values in (("a", images), ("b", small)):
        tifffile.imwrite(tmp_path / f"{name}.tif", values, photometric="minisblack")
        acquire(str(tmp_path / f"{name}.tif"), SIZE, tmp_path / f"{name}.ome.zarr", name)
        assert open_volume(tmp_path / f"{name}.ome.zarr").facts.artefacts == ()


@pytest.mark.slow
def test_clean_and_small_data_are_acquired_unchanged(clean, tmp_path):
    small = clean["slices"][:, : MIN_IMAGE_SIDE - 1]
    for name, values in (("clean", clean["slices"]), ("small", small)):
        tifffile.imwrite(tmp_path / f"{name}.tif", values, photometric="minisblack")
        acquire(str(tmp_path / f"{name}.tif"), SIZE, tmp_path / f"{name}.ome.zarr", name, stripes=True)
        volume = open_volume(tmp_path / f"{name}.ome.zarr")
        np.testing.assert_array_equal(volume.array[:, :, :], values)
        assert volume.facts.artefacts == () and not volume.facts.destriped


@pytest.mark.parametrize(
    ("repair", "slices", "stripes"),
    [
        (False, False, False),
        (True, True, False),
        ("slices", True, False),
        ("stripes", False, True),
        (["slices", "stripes"], True, True),
    ],
)
def test_repair_setting_names_what_is_repaired(repair, slices, stripes):
    size = {"z": 60, "y": 10, "x": 10}
    dataset = parse(Dataset, {"source": "a.tif", "voxel_size": size, "repair": repair})
    assert (dataset.repairs_slices, dataset.repairs_stripes) == (slices, stripes)


def test_stripes_of_images_are_repaired_too_but_not_of_derived_data():
    images = {"source": "a.tif", "images": True, "voxel_size": {"z": 5, "y": 5, "x": 5}}
    assert parse(Dataset, {**images, "repair": "stripes"}).repairs_stripes
    with pytest.raises(ConfigError, match=r"`repair`.*volume"):
        parse(Dataset, {**images, "repair": True})
    with pytest.raises(ConfigError, match=r"`repair: stripes`.*`source`"):
        parse(Dataset, {"keep_every": {"dataset": "a", "factor": 2}, "repair": "stripes"})


def noise(*shape):
    return np.random.default_rng(0).normal(size=shape)


def test_jitter_is_measured_in_pixels_squared_whatever_the_brightness_of_the_lines():
    shifts = 0.3 * noise(400, 1)
    image = 50 * np.sin((np.arange(128) + shifts) * np.pi / 16) + 30 * shifts[::-1]
    assert stripes.jitter_covariances(image) == pytest.approx(shifts.var(), rel=0.1)


def test_source_is_destriped_in_whole_slices_above_the_data_bar():
    values = np.float32(noise(3, 30, 40) + 5 * noise(40))
    source = ArraySource(values)
    source.bar = 6
    destriped = stripes.DestripedSource(source, [VERTICAL])
    expected = np.vstack([stripes.destripe(values[1, :24], [VERTICAL]), values[1, 24:]])
    np.testing.assert_array_equal(destriped.read(1, 2, slice(20, 28), slice(3, 9))[0], expected[20:28, 3:9])
    assert destriped.block == (1, 30, 40)


@pytest.mark.parametrize(("amount", "kinds"), [(0.2, []), (2, ["vertical stripes"])])
def test_stripes_are_reported_if_they_matter_beside_the_range(caplog, amount, kinds):
    """The shading spans 100 grey levels; the offset, a spike, padding and a missing slice do not count."""
    shading = np.linspace(0, 100, 4)[:, None, None]
    values = np.float32(30_000 + shading + 0.3 * noise(4, 96, 128) + amount * noise(128))
    values[0, 1, 40] = 1e6
    values[:, :, :20] = 0
    values[2] = 1000 * noise(96, 1)
    source = ArraySource(values)
    source.missing = (2,)
    found = stripes.find_artefacts(source)
    assert [each.kind for each in found] == kinds
    assert all(each.amount == pytest.approx(amount, rel=0.2) for each in found)
    assert ("`repair: stripes`" in caplog.text) == bool(kinds)


def test_broad_changes_between_lines_are_bands_and_not_stripes():
    bands = gaussian_filter1d(noise(256), 5)[:, None]
    images = 100 + 5 * noise(4, 256, 128) + 8 * bands / bands.std()
    assert [each.kind for each in detect_artefacts(images, 100)] == ["brightness bands"]


def test_small_images_are_not_measured(caplog):
    caplog.set_level("INFO")
    assert stripes.find_artefacts(ArraySource(noise(2, 30, 90) + 9 * noise(90))) == ()
    assert "too small" in caplog.text


def test_filter_removes_narrow_columns_and_keeps_the_rest_and_a_spike():
    y, x = np.indices((40, 75))
    kept = np.float32(100 + 10 * np.sin(y) + 5 * (-1) ** (x + y))
    image = kept + 8 * (-1) ** x
    np.testing.assert_allclose(destripe(image, [VERTICAL]), kept, atol=1.5)
    image[20, 30] = 5000
    assert destripe(image, [VERTICAL])[20, 30] == 5000
