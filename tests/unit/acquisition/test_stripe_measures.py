"""The measures, thresholds and filters behind the detection and removal of stripes."""

from types import SimpleNamespace

import numpy as np
import pytest
import pywt
from scipy.ndimage import gaussian_filter1d

from emdiffuse.acquisition.defects import stripes
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.stores.facts import Artefact

VERTICAL = Artefact(kind="vertical stripes", amount=5, unit="grey levels")
ALTERNATING = np.array([1, -1] * 3)


def noise(*shape):
    return np.random.default_rng(0).normal(size=shape)


def detected(monkeypatch, images, span=200):
    """Judge made-up covariances of each image: vertical, horizontal, of jitter, and of narrow stripes."""

    def made_up(measures):
        vertical, horizontal, jitter, narrow = (np.full(6, value, float) for value in measures)
        return SimpleNamespace(
            wide=vertical, jitter=jitter, T=SimpleNamespace(wide=horizontal, narrow=narrow)
        )

    monkeypatch.setattr(
        stripes, "stripe_covariances", lambda image, sigma=0: image.narrow if sigma else image.wide
    )
    monkeypatch.setattr(stripes, "jitter_covariances", lambda image: image.jitter)
    return [
        (each.kind, each.amount, each.unit) for each in stripes.detect_artefacts(map(made_up, images), span)
    ]


@pytest.mark.parametrize(
    ("measures", "expected"),
    [
        ((1, 0.98, 0.0098, 1), [("vertical stripes", 1, "grey levels")]),
        ((0.98, 10, 0, 3), [("horizontal stripes", 3.16, "grey levels")]),
        ((0, 10, 0.0102, 2.9), [("brightness bands", 3.16, "grey levels"), ("line jitter", 0.101, "pixels")]),
    ],
)
def test_artefact_is_reported_from_half_a_percent_of_the_range_or_a_tenth_of_a_pixel(
    monkeypatch, measures, expected
):
    assert detected(monkeypatch, [measures]) == expected


@pytest.mark.parametrize(("mean", "is_found"), [(5.1, True), (4.9, False)])
@pytest.mark.parametrize(
    "deviations",
    [[5**0.5 * ALTERNATING], [-(3**0.5), 0, 3**0.5], [-(11**0.5), 11**0.5], [5**0.5 * ALTERNATING] * 3],
    ids=["one image", "among images", "two images", "among bands"],
)
def test_artefact_must_exceed_five_standard_errors(monkeypatch, deviations, mean, is_found):
    """Each scatter gives a standard error of 1."""
    assert bool(detected(monkeypatch, [(mean + each, 0, 0, 0) for each in deviations])) == is_found


def test_covariances_of_pairs_are_centred_and_clipped_at_four_deviations():
    profiles = np.array([[4.0, 5, 6, 5, 105, 4, 6], [8, 10, 12, 10, -90, 8, 12], [0, 0, 0, 0, 0, 0, 0]])
    limit = 4 * 1.4826
    assert stripes._covariances(profiles) == pytest.approx([(8 - 2 * limit**2) / 7, 0, 0])


@pytest.mark.parametrize("rows", [12, 16])
def test_profile_of_a_band_is_its_median_without_the_drift(monkeypatch, rows):
    monkeypatch.setattr(stripes, "_covariances", lambda profiles: profiles)
    image = noise(rows, 150) + np.arange(150)
    medians = np.median(image.reshape(4, -1, 150), axis=1)
    expected = medians - gaussian_filter1d(medians, 16)
    np.testing.assert_allclose(stripes.stripe_covariances(image), expected, atol=1e-9)


def test_jitter_is_measured_in_pixels_squared_whatever_the_brightness_of_the_lines():
    shifts = 0.3 * noise(400, 1)
    image = 50 * np.sin((np.arange(128) + shifts) * np.pi / 16) + 30 * shifts[::-1]
    assert stripes.jitter_covariances(image) == pytest.approx([shifts.var()] * 6, rel=0.1)


def test_range_without_spikes_is_three_times_that_of_the_usual_values():
    assert stripes._range_without_spikes(np.arange(1001.0)) == pytest.approx((-985, 1985))


@pytest.fixture
def measured(monkeypatch):
    """The images and the intensity range in which artefacts are looked for."""
    calls = []
    monkeypatch.setattr(
        stripes, "detect_artefacts", lambda images, span: calls.extend([[*images], span]) or (VERTICAL,)
    )
    return calls


def test_eight_present_slices_are_measured_without_their_spikes(measured, caplog):
    values = np.float32(np.arange(16)[:, None, None] + noise(16, 64, 70) / 100)
    values[0, 1, 1] = 1e6
    source = ArraySource(values, "a.tif")
    source.missing = (4,)
    assert stripes.find_artefacts(source) == (VERTICAL,)
    images, span = measured
    assert np.median(images, (1, 2)) == pytest.approx([0, 2, 5, 7, 9, 11, 13, 15], abs=0.01)
    assert (np.shape(images), span, images[0][1, 1]) == (
        (8, 64, 70),
        pytest.approx(15, abs=0.1),
        pytest.approx(30, abs=0.2),
    )
    assert VERTICAL.description in caplog.text and "`repair: stripes`" in caplog.text


@pytest.mark.parametrize(("rows", "edge"), [(65, 0), (70, 3), (280, stripes.CELL_SIZE)])
def test_window_that_was_moved_to_the_tissue_is_trimmed(measured, monkeypatch, rows, edge):
    monkeypatch.setattr(stripes, "central_windows", lambda *arguments: [(0, slice(0, rows), slice(10, 300))])
    values = np.float32(noise(1, 280, 300))
    stripes.find_artefacts(ArraySource(values))
    np.testing.assert_array_equal(measured[0], values[:, edge : rows - edge, 10 + edge : 300 - edge])


def test_small_images_are_not_measured(measured, caplog):
    with caplog.at_level("INFO"):
        assert stripes.find_artefacts(ArraySource(noise(2, 63, 90), "a.tif")) == ()
    assert caplog.messages == ["a.tif: the images are too small to look for stripes"]


def test_spikes_are_clipped_for_the_filter_and_kept_in_the_result(monkeypatch):
    filtered = []
    monkeypatch.setattr(
        stripes, "_remove_vertical_stripes", lambda image: filtered.append(image) or image + 1
    )
    image = np.float32(np.where(np.indices((30, 40)).sum(0) % 2, 10, 20))
    image[0, :5] = 31, -1, 30, 0, np.nan
    expected = image + 1
    expected[0, :2] = image[0, :2]
    np.testing.assert_array_equal(stripes.destripe(image, [VERTICAL]), expected)
    assert filtered[0][0, :4].tolist() == [30, 0, 30, 0] and 10 <= filtered[0][0, 4] <= 20
    assert stripes.destripe(image, [VERTICAL.but(kind="line jitter")]) is image


@pytest.mark.parametrize("shape", [(40, 75), (20, 9)])
def test_filter_removes_narrow_columns_and_keeps_the_rest_in_place(shape):
    y, x = np.indices(shape)
    kept = 100 + 10 * np.sin(y) + 5 * (-1) ** (x + y)
    np.testing.assert_allclose(stripes._remove_vertical_stripes(kept + 8 * (-1) ** x), kept, atol=1.5)


@pytest.mark.parametrize(("periods", "kept"), [(1, 1 - np.exp(-1 / 2)), (2, 1 - np.exp(-2))])
def test_stripes_that_vary_along_their_length_are_damped_by_a_gaussian(monkeypatch, periods, kept):
    wave = np.cos(2 * np.pi * periods * np.arange(16) / 16)[:, None]
    results = []
    monkeypatch.setattr(pywt, "wavedec2", lambda *given, **settings: ["base", ("rows", wave, "diagonal")])
    monkeypatch.setattr(pywt, "waverec2", lambda parts, *given, **settings: results.extend(parts) or wave)
    stripes._remove_vertical_stripes(np.zeros((8, 8)))
    np.testing.assert_allclose(results[1][1], kept * wave, atol=1e-9)


def test_source_is_destriped_in_whole_slices_above_the_data_bar():
    values = np.float32(noise(3, 30, 40) + 5 * noise(40))
    source = ArraySource(values)
    source.bar = 6
    destriped = stripes.DestripedSource(source, [VERTICAL])
    expected = np.vstack([stripes.destripe(values[1, :24], [VERTICAL]), values[1, 24:]])
    np.testing.assert_array_equal(destriped.read(1, 2, slice(20, 28), slice(3, 9))[0], expected[20:28, 3:9])
    assert destriped.block == (1, 30, 40)
