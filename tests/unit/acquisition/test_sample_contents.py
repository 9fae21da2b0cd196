"""What the sample files show, and how they are calibrated."""

import numpy as np
import pytest
import tifffile

from emdiffuse.acquisition import samples
from emdiffuse.acquisition.samples import SampleImage
from emdiffuse.config.datasets import Disturbances
from emdiffuse.readers.simulation import simulated_parts

RAMP = np.add.outer(10.0 * np.arange(24), np.arange(30))


@pytest.fixture
def scans(monkeypatch):
    """Replace the specimen by a ramp that is raised by its seed, and record the scans, which add no noise."""
    calls = []

    def scan(image, settings, seed):
        calls.append((settings, seed))
        return image

    def volume(seed, depth):
        return RAMP + 1000 * seed + np.arange(depth)[:, None, None]

    monkeypatch.setattr(samples, "_specimen_section", lambda shape, seed: RAMP + 1000 * seed)
    monkeypatch.setattr(samples, "_specimen_volume", volume)
    monkeypatch.setattr(samples, "_simulate_scan", scan)
    monkeypatch.setattr(samples, "disturb_slice", lambda image, *_: image)
    return calls


def test_partners_show_the_same_field_and_all_other_images_their_own(scans):
    images = dict(samples._image_samples())
    fields = {}
    for name, image in images.items():
        fields.setdefault(round(image.values.min()) // 1000, []).append(name.removesuffix(".tif"))
    kinds = ("pairs/noisy", "pairs/clean", "zoom_pairs/coarse", "zoom_pairs/fine")
    assert list(fields.values()) == [
        ["scan", "slow_scan", "coarse", "frames"],
        ["scans/a"],
        ["scans/b"],
        ["incoming/c"],
        *([f"{kind}/{number}" for kind in kinds] for number in range(4)),
    ]
    assert all(image.pixel == (20 if "coarse" in name else 10) for name, image in images.items())


def test_frames_drift_steadily(scans):
    frames = dict(samples._image_samples())["frames.tif"].values
    assert np.diff(frames[:, 12, 15]) == pytest.approx([-10 + 0.6] * 3, abs=0.01)


def test_drift_is_a_shift_with_a_slight_distortion():
    y, x = np.indices((130, 160), float)
    down, right = ((samples._simulate_drift(axis, 1) - axis)[10:-10, 10:-10] for axis in (y, x))
    assert down[7, [19, 100]] == pytest.approx([4.5, 2.912], abs=0.01)
    assert right[[13, 100], 7] == pytest.approx([-0.5, -2.857], abs=0.01)


def test_volumes_are_cut_into_thick_slices_of_which_some_are_displaced(scans):
    volumes = dict(samples._volume_samples())
    assert [(name, len(each.values), each.spacing) for name, each in list(volumes.items())[:4]] == [
        ("fib.tif", 61, 10),
        ("fib_other.tif", 97, 10),
        ("sbf.tif", 10, 60),
        ("stack.tif", 10, 60),
    ]
    assert [seed for _, seed in scans] == [*range(100, 161), *range(300, 397)]
    assert volumes["sbf.tif"].values[:, 0, 0] == pytest.approx(2.5 + 6 * np.arange(10))
    block = [volumes[f"block/{z:02}.tif"].values - (RAMP + 2001.5 + 4 * z) for z in range(24)]
    assert [z for z, change in enumerate(block) if change.any()] == [4, 9, 14, 19]
    assert (block[4][12, 15], block[4][0, 0]) == (-20 + 9, 20 + 9)
    assert block[9][12, 15] == pytest.approx(0, abs=0.1)


def test_each_thick_slice_is_disturbed_on_its_own(monkeypatch):
    monkeypatch.setattr(
        samples, "disturb_slice", lambda image, settings, unit, z: image + unit * settings.noise * z
    )
    volume = np.arange(0, 70, 10, np.uint8).reshape(7, 1, 1)
    thick = samples._simulate_sectioning(volume, 3, Disturbances(noise=0.8))
    assert (thick.values.ravel().tolist(), thick.values.dtype, thick.spacing) == ([10, 244], np.uint8, 30)


def test_specimen_is_cut_from_the_middle_of_a_thicker_one(monkeypatch):
    class Specimen:
        def __init__(self, shape, seed):
            self.image = np.broadcast_to(np.arange(shape[0])[:, None, None] + seed, shape)

    monkeypatch.setattr(samples, "simulate_specimen", Specimen)
    volume = samples._specimen_volume.__wrapped__(10, 3)
    assert volume.shape == (3, 184, 184) and volume[:, 0, 0].tolist() == [14, 15, 16]
    assert samples._specimen_section((1, 2), 10).tolist() == [[12, 12]]


def test_real_samples_come_from_separate_parts_of_the_image(monkeypatch):
    positions = np.add.outer(1000 * np.arange(1024), np.arange(800))
    monkeypatch.setattr(samples, "load_islet", lambda: positions)
    monkeypatch.setattr(samples, "_simulate_drift", lambda field, seed: field)
    monkeypatch.setattr(samples, "degrade_slice", lambda image, *_: image)
    noisy, clean, test, calibration = (sample for _, sample in samples._islet_samples())
    np.testing.assert_array_equal(clean.values, positions[352:672, :384])
    assert test.values.shape == calibration.values.shape == (6, 128, 128)
    assert test.values[:, 0, 0].tolist() == [704_128, 704_384, 704_640, 832_000, 832_256, 832_512]
    assert calibration.values[:, 0, 0].tolist() == [704_000, 704_256, 704_512, 832_128, 832_384, 832_640]
    assert (noisy.simulated, clean.simulated, clean.pixel) == (("degradation",), (), 5)
    assert "Arrojo e Drigo" in test.credit
    monkeypatch.setattr(samples, "load_islet", lambda: None)
    assert not list(samples._islet_samples())


@pytest.mark.parametrize(("shape", "spacing", "credit"), [((2, 5, 6), 60, "a lab"), ((5, 6), None, "")])
def test_file_states_its_calibration_and_origin(tmp_path, shape, spacing, credit):
    sample = SampleImage(np.ones(shape, np.uint8), 4, spacing, ("degradation",), credit)
    samples._write_sample(tmp_path / "a.tif", sample)
    with tifffile.TiffFile(tmp_path / "a.tif") as tif:
        page = tif.pages.first
        assert (page.resolution, page.tags.valueof("Copyright")) == ((250, 250), credit or None)
        assert (tif.imagej_metadata["unit"], tif.series[0].axes) == ("micron", "ZYX" if spacing else "YX")
        assert tif.imagej_metadata.get("spacing") == (spacing and 0.06) and "emdiffuse" in page.software
    assert simulated_parts(tmp_path / "a.tif") == {"degradation"}


def test_sizes_and_seeds_of_the_images_stay_those_of_the_tutorials(scans, monkeypatch):
    sections, drifts = set(), []
    monkeypatch.setattr(samples, "_specimen_section", lambda shape, seed: sections.add((seed, shape)) or RAMP)
    monkeypatch.setattr(samples, "_simulate_drift", lambda field, seed: drifts.append(seed) or field)
    list(samples._image_samples())
    squares = {(seed, (256, 256)) for seed in (10, 11, 12)} | {(seed, (192, 192)) for seed in range(20, 24)}
    assert sections == {(1, (256, 384)), *squares}
    assert sorted(drifts) == [*range(20, 24), *range(50, 54)]
    assert sorted(seed for _, seed in scans) == sorted([*range(1, 8), 10, 11, 12, *range(30, 34), *drifts])


def test_displaced_stack_is_shifted_at_random_and_mirrored_at_its_edges(scans):
    volumes = dict(samples._volume_samples())
    change = volumes["stack.tif"].values - volumes["sbf.tif"].values
    down, right = np.random.default_rng(0).normal(0, 4, (10, 2)).T
    assert change[:3, 12, 15] == pytest.approx(-(10 * down + right)[:3], abs=0.01)
    assert change[0, 0, 0] > 0
