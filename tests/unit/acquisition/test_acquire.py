"""Acquisition keeps every voxel, and leaves no incomplete store."""

import errno
import hashlib
import os
import tracemalloc
from pathlib import Path

import h5py
import mrcfile
import numpy as np
import pytest
import tifffile
from helpers import INTENSITY, raw_file, write_volume

from emdiffuse.acquisition import acquire as acquisition
from emdiffuse.acquisition.acquire import acquire, canonical_source, keep_every, warn_of_lost_tilt_angles
from emdiffuse.acquisition.conversion import streaming
from emdiffuse.acquisition.defects.screening import screen_stack
from emdiffuse.config.datasets import Disturbances
from emdiffuse.config.reading import Reading
from emdiffuse.readers import open_array
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.runtime.errors import AccessError, ConfigError, DataError, EmdiffuseError
from emdiffuse.stores.placement import GridStep, Placement, VoxelGrid
from emdiffuse.stores.survey import InputSurvey
from emdiffuse.stores.volume import open_volume

SIZE = (40.0, 10.0, 10.0)
UNSCREENED = Reading(odd_slices="keep")
"""Saves the comparison of slices where it is not the subject."""
SMALL = np.random.default_rng(0).integers(1, 200, (4, 12, 14), np.uint8)
OUT = Path("a.ome.zarr")
RAMP = (10 * np.arange(14)[:, None, None] + np.arange(30).reshape(5, 6)).astype(np.uint8)
"""Slices that grow brighter by 10 each, so that a mean of slices shows where its centre lies."""


def acquired(folder, values, name="sample", **options):
    """Acquire an array through a TIFF, and open it."""
    tifffile.imwrite(folder / "raw.tif", values, photometric="minisblack", metadata={"axes": "ZYX"})
    acquire(str(folder / "raw.tif"), SIZE, folder / f"{name}.ome.zarr", name, **options)
    return open_volume(folder / f"{name}.ome.zarr")


def left_in(folder):
    return sorted(path.name for path in folder.iterdir() if path.name not in (".zarr.json.kept", ".memory"))


def random_volume(dtype, shape=(3, 40, 33)):
    values = np.random.default_rng(0).normal(100, 30, shape)
    return np.clip(values, 0, 255).astype(dtype)


@pytest.mark.parametrize("dtype", ["int16", "float32"])
def test_voxels_type_and_voxel_size_are_kept(tmp_path, dtype):
    values = random_volume(dtype)
    volume = acquired(tmp_path, values)
    assert volume.array.dtype == dtype
    np.testing.assert_array_equal(volume.array[:, :, :], values)
    assert volume.voxel_size == SIZE
    assert (volume.facts.stage, volume.facts.dataset) == ("acquire", "sample")
    assert left_in(tmp_path) == ["raw.tif", "sample.ome.zarr"]
    assert left_in(tmp_path / "sample.ome.zarr") == [".emdiffuse", "0", "zarr.json"]


def test_every_source_file_has_its_checksum(tmp_path):
    folder = tmp_path / "raw"
    folder.mkdir()
    for z, values in enumerate(SMALL):
        tifffile.imwrite(folder / f"{z}.tif", values, photometric="minisblack")
    acquire(str(folder), SIZE, tmp_path / "a.ome.zarr", "a", reading=UNSCREENED)
    sources = open_volume(tmp_path / "a.ome.zarr").facts.sources
    assert [source.path for source in sources] == [str(folder / f"{z}.tif") for z in range(4)]
    content = (folder / "3.tif").read_bytes()
    assert (sources[3].bytes, sources[3].sha256) == (len(content), hashlib.sha256(content).hexdigest())


@pytest.mark.slow
def test_oversized_slab_uses_a_scratch_file(tmp_path, monkeypatch):
    values = random_volume("uint16", (66, 64, 2100))  # a slab of 17 MB, five shards wide
    tifffile.imwrite(tmp_path / "raw.tif", values, photometric="minisblack")
    monkeypatch.setattr(streaming, "MAX_SLAB_BYTES", 2**20)
    screen_stack(ArraySource(values[:3]))  # so that imports do not count
    tracemalloc.start()
    acquire(str(tmp_path / "raw.tif"), SIZE, tmp_path / "a.ome.zarr", "a", workers=1)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    np.testing.assert_array_equal(open_volume(tmp_path / "a.ome.zarr").array[:, :, :], values)
    assert left_in(tmp_path / "a.ome.zarr") == [".emdiffuse", "0", "zarr.json"]
    assert peak < 14e6


def test_bad_source_keeps_the_existing_store(tmp_path):
    before = acquired(tmp_path, SMALL, reading=UNSCREENED)
    values = random_volume("float32", (70, 8, 8))
    values[69, 1, 1] = np.nan  # found only when the last slab is read
    tifffile.imwrite(tmp_path / "bad.tif", values, photometric="minisblack")
    with pytest.raises(DataError, match="slice 69"):
        acquire(str(tmp_path / "bad.tif"), SIZE, before.path, "sample", reading=UNSCREENED)
    assert left_in(tmp_path) == ["bad.tif", "raw.tif", "sample.ome.zarr"]
    assert open_volume(tmp_path / "sample.ome.zarr").facts == before.facts


def test_blank_volume_is_refused(tmp_path):
    with pytest.raises(DataError, match=r"raw\.tif: .* 7\b"):
        acquired(tmp_path, np.full((3, 8, 8), 7, np.uint8))
    assert left_in(tmp_path) == ["raw.tif"]


@pytest.mark.parametrize("scratch", [False, True])
def test_full_disk_leaves_nothing(tmp_path, monkeypatch, scratch):
    def full(*_, **__):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    if scratch:
        monkeypatch.setattr(streaming, "MAX_SLAB_BYTES", 1)
        monkeypatch.setattr(streaming.tempfile, "TemporaryFile", full)
    else:
        monkeypatch.setattr(acquisition, "write_image_metadata", full)
    with pytest.raises(AccessError, match=r"\bfull\b"):
        acquired(tmp_path, random_volume("uint8", (2, 8, 600)), reading=UNSCREENED)
    assert left_in(tmp_path) == ["raw.tif"]


def test_keep_every_selects_every_nth_slice_of_a_deep_volume(tmp_path):
    values = random_volume("uint8", (131, 4, 6))
    thin = thinned(open_volume(write_volume(tmp_path / "deep.zarr", values, SIZE)), 2)
    np.testing.assert_array_equal(thin.array[:, :, :], values[::2])
    assert thin.voxel_size == (80, 10, 10)


@pytest.mark.slow
def test_real_volume_is_acquired(tmp_path, real_data):
    tissue = tifffile.imread(real_data / "medulla_training2_250.tif")[60:121, :184, :184]
    tifffile.imwrite(tmp_path / "test.tif", tissue, compression="zlib", predictor=True)
    acquire(str(tmp_path / "test.tif"), (10, 10, 10), tmp_path / "test.ome.zarr", "test")
    volume = open_volume(tmp_path / "test.ome.zarr")
    np.testing.assert_array_equal(volume.array[:, :, :], tissue)
    low, high = np.percentile(tissue, [0.5, 99.5], method="inverted_cdf")
    assert (volume.intensity.low, volume.intensity.high) == pytest.approx((low, high), abs=1.5)
    assert volume.facts.missing == ()


def source_of(values=SMALL, **attributes):
    source = ArraySource(values)
    vars(source).update(attributes)
    return source


def converted(source, size=SIZE, **options):
    acquire(source, size, OUT, "a", **options)
    return open_volume(OUT)


@pytest.mark.parametrize(("particles", "high"), [("keep", 49), ("restore", 250)])
def test_range_of_an_image_includes_particles_on_request(particles, high):
    values = np.tile(np.arange(10, 50, dtype=np.uint8), (1, 7, 1))
    values[0, 3, 5:8] = 250
    assert converted(source_of(values, particles=particles), images=True).intensity.high == high


@pytest.mark.parametrize("out", ["raw", "mine"])
def test_neither_the_input_nor_another_folder_is_replaced(out):
    for folder in ("raw", "mine"):
        Path(folder).mkdir()
        tifffile.imwrite(f"{folder}/0.tif", SMALL[0])
    with pytest.raises(EmdiffuseError, match=out):
        acquire("raw", SIZE, Path(out), "a", images=True)
    assert Path(out, "0.tif").exists()


@pytest.mark.parametrize("keys", [{"without": (1,)}, {"damage_mask": "a"}])
def test_options_for_volumes_are_refused_for_images(keys):
    canonical_source(source_of(), SIZE, False, Reading(**keys))
    with pytest.raises(ConfigError, match="are for volumes"):
        canonical_source(source_of(), SIZE, True, Reading(**keys))


def test_volume_needs_two_slices():
    canonical_source(source_of(SMALL[:2]), SIZE, False, Reading())
    with pytest.raises(DataError, match="only one slice"):
        canonical_source(source_of(SMALL[:1]), SIZE, False, Reading())


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_plain_conversion_corrects_nothing_and_records_the_data_bar():
    facts = converted(source_of(bar=2), reading=Reading(data_bar=2)).facts
    assert facts.valid == (0, 10, 0, 14)
    assert not (facts.destriped or facts.evened or facts.findings or facts.intensity.invert)
    assert not any(facts.made.settings.get(key) for key in ("repair", "invert", "float32", "turned"))


def test_options_are_applied_and_recorded():
    values = SMALL // 2 + np.uint8([0, 40, 0, 80])[:, None, None]
    source = source_of(values, channel="BSE", corrected={"inverted": 1}, upright=False, voxel_size=(9, 9, 9))
    options = dict.fromkeys(("brightness", "invert", "float32", "override"), True)
    survey = InputSurvey(True, 8)
    reading = Reading(positions=(0, 30, 80, 120), crop={"x": (0, 14)})
    volume = converted(source, reading=reading, thickness=0.5, survey=survey, **options)
    facts = volume.facts
    assert np.ptp(volume.array[:, :, :].mean((1, 2))) < 5
    assert facts.evened and facts.intensity.invert and volume.array.dtype == np.float32
    assert (facts.thickness, facts.positions, facts.survey) == (0.5, (0, 30, 80, 120), survey)
    assert (facts.display.channel, facts.corrected) == ("BSE", {"inverted": 1})
    assert facts.sources[0].crop == reading.crop and volume.voxel_size == SIZE
    assert facts.made.settings["turned"] is True and facts.made.settings["thickness"] == 0.5


def test_blank_image_is_kept_but_a_blank_slice_is_filled_in(caplog):
    values = SMALL.copy()
    values[1] = 7
    images = converted(source_of(values), images=True, thickness=1)
    np.testing.assert_array_equal(images.array[:, :, :], values)
    assert (images.facts.kind, images.facts.thickness, images.facts.missing) == ("images", 0, ())
    assert "almost uniform" in caplog.text

    volume = converted(source_of(values))
    np.testing.assert_array_equal(volume.array[:, :, :], SMALL[[0, 0, 2, 3]])
    assert volume.facts.missing == (1,)
    for each in (images, volume):
        assert [(finding.kind, finding.first) for finding in each.facts.findings] == [("blank", 1)]


def test_current_store_is_renamed_but_not_converted_again():
    tifffile.imwrite("raw.tif", SMALL[0])
    acquire("raw.tif", None, OUT, "a", images=True)
    written = (OUT / "0").stat().st_ino
    acquire("raw.tif", None, OUT, "b", images=True)
    assert open_volume(OUT).facts.dataset == "b" and (OUT / "0").stat().st_ino == written


def test_another_array_of_the_same_file_is_converted_again():
    with h5py.File("raw.h5", "w") as file:
        file.update(first=SMALL[0], second=SMALL[1])
    converted("raw.h5:/first", images=True)
    np.testing.assert_array_equal(converted("raw.h5:/second", images=True).array[:, :, :], SMALL[1:2])


def test_slice_with_a_charged_region_is_named_and_recorded(specimen, caplog):
    caplog.set_level("INFO")
    values = np.float32(specimen[:4, :120, :120])
    values[2, :30, :30] -= 120
    facts = converted(source_of(values, odd_slices="keep")).facts
    assert facts.made.settings["corrections"] == {"rescaled": [2]}
    assert "darker or brighter in slice 2" in caplog.text


@pytest.mark.parametrize(("positions", "z"), [((), 2 * 40), ((0, 10, 30, 70), 30)])
def test_crop_keeps_its_position_in_the_source(positions, z):
    reading = Reading(crop={"z": (2, 4), "y": (3, 9), "x": (1, 9)}, positions=positions)
    volume = converted(open_array(SMALL, reading), reading=reading)
    assert volume.translation == (z, 3 * 10, 1 * 10)


def test_rectangular_pixels_are_resampled_to_their_shorter_side():
    square, size, _ = canonical_source(source_of(), (40, 10, 5), False, Reading(square_pixels=True))
    assert (square.shape, size) == ((4, 2 * 12, 14), (40, 5, 5))
    assert square.placement.raw.voxel_size == (40, 10, 5)
    images = canonical_source(source_of(), SIZE, True, Reading()).source
    assert images.placement.raw.voxel_size == (None, 10, 10), "separate images have no spacing"


@pytest.mark.parametrize("has_extended_header", [False, True])
def test_loss_of_an_extended_header_gets_a_warning(caplog, has_extended_header):
    with mrcfile.new("tilt.mrc", SMALL.astype(np.int16)) as file:
        if has_extended_header:
            file.set_extended_header(np.ones(16, "u1").view("V1"))
    warn_of_lost_tilt_angles([Path("tilt.mrc")])
    assert ("tilt angles" in caplog.text) == has_extended_header


INHERITED = {
    "artefacts": [{"kind": "line jitter", "amount": 1, "unit": "pixels"}],
    "display": {"channel": "BSE"},
    "destriped": True,
    "evened": True,
    "valid": (0, 4, 0, 6),
}


@pytest.fixture
def origin(tmp_path):
    facts = {
        "intensity": INTENSITY | {"invert": True},
        "sources": [raw_file("x")],
        "missing": (2, 5, 12),
        "positions": tuple(range(0, 112, 8)),
        "placement": Placement(raw=VoxelGrid(shape=RAMP.shape)),
    }
    return open_volume(write_volume(tmp_path / "origin.zarr", RAMP, (8, 5, 5), **facts, **INHERITED))


def thinned(origin, factor, name="thin", **options):
    keep_every(origin.path, factor, Path("thin.zarr"), name, **options)
    return open_volume(Path("thin.zarr"))


def test_thick_slices_lie_at_the_centres_of_their_slabs(origin):
    """Half of a spacing of 6 slices is a slab of 3, whose centre is its second slice."""
    thin = thinned(origin, 6, thickness=0.5)
    np.testing.assert_array_equal(thin.array[:, :, :], RAMP[[1, 7]])  # the last slab is incomplete
    assert (thin.voxel_size, thin.translation, thin.facts.thickness) == ((48, 5, 5), (8, 0, 0), 0.5)
    assert thin.facts.placement.steps == (GridStep(shape=(2, 5, 6), start=(1, 0, 0), scale=(6, 1, 1)),)
    assert (thin.facts.missing, thin.facts.positions) == ((0,), (0, 48))


def test_thin_slices_are_copied_with_the_facts_of_their_origin(origin):
    first = thinned(origin, 4, "first name", thickness=0.25).facts
    assert (first.dataset, first.made.inputs[0].hash) == ("first name", origin.made.hash)
    thin = thinned(origin, 4, thickness=0.25)
    facts = thin.facts
    np.testing.assert_array_equal(thin.array[:, :, :], RAMP[::4])
    assert (facts.stage, facts.dataset, facts.derived_from, facts.factor) == ("acquire", "thin", "origin", 4)
    assert (facts.thickness, facts.missing, facts.sources[0].kept_every) == (0, (3,), 4)
    assert all(getattr(facts, key) == getattr(origin.facts, key) for key in INHERITED)
    assert thin.intensity.invert


def test_thinning_must_leave_out_slices_and_keep_two(origin):
    with pytest.raises(ConfigError, match="leaves nothing out"):
        thinned(origin, 1)
    with pytest.raises(DataError, match="only one of 14 slices"):
        thinned(origin, 14)


def test_slab_of_two_and_a_half_slices_is_placed_in_a_cropped_origin():
    reading = Reading(crop={"z": (2, 12), "y": (1, 5)}, odd_slices="keep")
    cropped = converted(open_array(RAMP, reading), reading=reading)
    keep_every(cropped.path, 5, Path("thin.zarr"), "thin", thickness=0.5, share=(1, 1))
    assert not Path("thin.zarr").exists(), "a worker does not finish the store"
    thin = thinned(cropped, 5, thickness=0.5)
    # The slices of a slab are brighter by 0, 10 and 20, and have the weights 0.4, 0.4 and 0.2.
    np.testing.assert_array_equal(thin.array[:, :, :], RAMP[[2, 7], 1:] + 8)
    assert thin.translation == (2.75 * 40, 10, 0)


def test_thinning_replaces_no_other_folder(origin):
    Path("thin.zarr/mine").mkdir(parents=True)
    Path("thin.zarr/mine/notes.txt").touch()
    with pytest.raises(EmdiffuseError, match=r"thin\.zarr"):
        thinned(origin, 2)


def test_disturbances_differ_between_slices_and_spare_the_data_bar(origin):
    added = thinned(origin, 5, disturbances=Disturbances(noise=0.05)).array[:, :, :] - RAMP[::5].astype(int)
    assert added[1].any() and (added[1] != added[2]).any() and not added[:, 4:].any()
