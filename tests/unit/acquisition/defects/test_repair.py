"""Damaged slices, changed sources, inverted contrast, and independence of threads."""

import logging
import os
from types import SimpleNamespace

import numpy as np
import pytest
import tifffile
import zarr
from exhaustive import marked
from hypothesis import given, settings
from hypothesis import strategies as st
from restoring import run, volumes

import emdiffuse
from emdiffuse.acquisition.acquire import acquire, keep_every
from emdiffuse.acquisition.conversion import streaming
from emdiffuse.acquisition.conversion.checksums import require_unchanged
from emdiffuse.acquisition.defects import repair
from emdiffuse.acquisition.intensities.ranges import EMPTY_ENDS
from emdiffuse.config import Dataset, Model
from emdiffuse.config.reading import Reading
from emdiffuse.config.settings import parse
from emdiffuse.enhance.one_file import enhance
from emdiffuse.patches.gaps import GapSource
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.readers.corrected import CorrectedSource, Corrections
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.stores.intensity import from_network_units, to_network_units
from emdiffuse.stores.volume import open_volume

SIZE = (10.0, 10.0, 10.0)
UNSCREENED = Reading(odd_slices="keep")
"""Saves the comparison of slices where it is not the subject."""
DOUBTFUL = {EMPTY_ENDS: [0], "blank": [2, 3], "repeated": []}


def tissue(shape=(12, 24, 24)):
    values = np.random.default_rng(0).normal(120, 30, shape)
    return np.clip(values, 1, 254).astype(np.uint8)


def write_slices(folder, values, leave_out=()):
    folder.mkdir()
    for z, plane in enumerate(values):
        if z not in leave_out:
            tifffile.imwrite(folder / f"s{z:03}.tif", plane, photometric="minisblack")
    return str(folder)


def write_as(form, folder, values):
    """Write raw data as a folder of "slices", the "pages" of a TIFF file, or a "zarr" array."""
    if form == "slices":
        return write_slices(folder / "raw", values)
    if form == "pages":
        tifffile.imwrite(folder / "raw.tif", values, photometric="minisblack")
        return str(folder / "raw.tif")
    zarr.create_array(str(folder / "raw.zarr"), data=values, chunks=(8, 10, 100))
    return str(folder / "raw.zarr")


def spoilt():
    """Return a volume with a black, a white, a repeated, and a mostly saturated slice."""
    values = tissue()
    values[2] = 0
    values[3] = 255
    values[6] = values[5]
    values[9, :16] = 255
    return values


@pytest.mark.exhaustive
def test_volume_without_two_usable_slices_is_refused(tmp_path):
    values = tissue()
    values[1:] = 0
    values[6:] = 255
    source = write_slices(tmp_path / "raw", values)
    with pytest.raises(DataError, match=r"raw: .*too few"):
        acquire(source, SIZE, tmp_path / "a.ome.zarr", "a")
    assert not (tmp_path / "a.ome.zarr").exists()


def test_gap_in_the_numbers_is_refused_or_repaired(tmp_path):
    values = tissue((7, 12, 16))
    source = write_slices(tmp_path / "raw", values, leave_out=(1, 4, 5))
    with pytest.raises(DataError, match=r"1, 4, 5.*`repair: true`"):
        acquire(source, SIZE, tmp_path / "a.ome.zarr", "a")
    acquire(source, SIZE, tmp_path / "a.ome.zarr", "a", repair=True, reading=UNSCREENED)
    volume = open_volume(tmp_path / "a.ome.zarr")
    assert volume.facts.missing == (1, 4, 5)
    expected = values.copy()
    expected[[1, 4, 5]] = values[[0, 3, 6]]
    np.testing.assert_array_equal(volume.array[:, :, :], expected)


@pytest.mark.parametrize("form", marked(["pages", "slices", "zarr"], 3))
def test_repaired_slices_copy_a_neighbour_and_are_excluded_from_statistics(tmp_path, caplog, form):
    values, clean = spoilt(), tissue()
    source = write_as(form, tmp_path, values)
    with caplog.at_level(logging.WARNING):
        acquire(source, SIZE, tmp_path / "a.ome.zarr", "a")
    assert "left out" in caplog.text and "`auto_correct: false`" in caplog.text
    volume = open_volume(tmp_path / "a.ome.zarr")
    assert volume.facts.missing == (2, 3, 6, 9)
    expected = clean.copy()
    expected[[2, 3, 6, 9]] = clean[[1, 4, 5, 8]]
    np.testing.assert_array_equal(volume.array[:, :, :], expected)
    assert {(each.first, each.action) for each in volume.facts.findings} == {
        (z, "left out") for z in (2, 6, 9)
    }


@pytest.mark.slow
@settings(max_examples=15)
@given(bad=st.sets(st.integers(0, 11), min_size=1))
def test_blank_slices_are_replaced_only_between_others(tmp_path_factory, bad):
    folder = tmp_path_factory.mktemp("blank")
    values = tissue((12, 8, 8))
    values[list(bad)] = 0
    tifffile.imwrite(folder / "raw.tif", values, photometric="minisblack")
    good = [z for z in range(12) if z not in bad]
    if len(good) <= 6:  # the median slice is blank: nothing is to be trusted, whatever is said of it
        return
    acquire(str(folder / "raw.tif"), SIZE, folder / "a.ome.zarr", "a", repair=True)
    volume = open_volume(folder / "a.ome.zarr")
    inner = [z for z in sorted(bad) if good[0] < z < good[-1]]
    assert volume.facts.missing == tuple(inner)
    nearest = [min(good, key=lambda g: (abs(g - z), g)) if z in inner else z for z in range(12)]
    np.testing.assert_array_equal(volume.array[:, :, :], values[nearest])


@pytest.mark.slow
@pytest.mark.parametrize("auto_correct", [True, False])
def test_slices_that_are_not_corrected_keep_their_voxels(
    tmp_path, small_model, specimen, caplog, auto_correct
):
    values = specimen[:24:3, :64, :64].copy()
    values[:2], values[-1] = 190, 0
    if not auto_correct:
        values[3], values[5] = 255, values[4]
    tifffile.imwrite(tmp_path / "raw.tif", values, photometric="minisblack")
    lazy = emdiffuse.restore(tmp_path / "raw.tif", small_model, factor=2, steps=1, auto_correct=auto_correct)
    with caplog.at_level(logging.INFO):
        enhance(str(tmp_path / "raw.tif"), tmp_path / "out.tif", lazy.settings)
    stored = tifffile.imread(tmp_path / "out.tif")
    np.testing.assert_array_equal(lazy, stored)
    np.testing.assert_array_equal(stored[::2], values)
    assert (stored[1] == 190).all() and "empty regions such as resin" in caplog.text
    assert "are blank. They were kept" in caplog.text and "left out" not in caplog.text


@pytest.mark.slow
def test_training_gaps_avoid_missing_slices(tmp_path):
    values = tissue((60, 40, 40))
    source = write_slices(tmp_path / "raw", values, leave_out=(20,))
    acquire(source, SIZE, tmp_path / "a.ome.zarr", "a", repair=True, reading=UNSCREENED)
    patches = {"size": 16, "axes": ["z", "y", "x"]}
    model = Model.model_validate({"task": "vemdiffuse-i", "datasets": ["a"], "factor": 2, "patches": patches})
    gaps = GapSource(tmp_path / "a.ome.zarr", model)
    origins = list(gaps.origins(0))
    assert {origin.axis for origin in origins} == {0, 1, 2}
    assert not any(o.z <= 20 < o.z + gaps.extent(o)[0] for o in origins)
    assert any(o.z > 20 for o in origins) and any(o.z + gaps.extent(o)[0] <= 20 for o in origins)


@pytest.mark.slow
def test_repaired_slices_are_restored_like_gaps(tmp_path, small_model, specimen):
    """From raw slices with a gap in their numbers to a volume with the missing slice restored."""
    source = write_slices(tmp_path / "raw", specimen[:7, :64, :64], leave_out=(3,))
    acquire(source, SIZE, tmp_path / "a.ome.zarr", "a", repair=True)
    plan = run(tmp_path / "a.ome.zarr", small_model, tmp_path)
    restored = volumes(plan)[0]
    real = [0, 1, 2, 4, 5, 6]
    np.testing.assert_array_equal(restored[real], specimen[:7, :64, :64][real])
    assert not np.array_equal(restored[3], restored[2]) and restored[3].std() > 0


@pytest.mark.slow
def test_restoration_of_inverted_input_keeps_its_contrast(tmp_path, small_model, specimen):
    """A model sees the same if both contrast and `invert` are reversed."""
    kept = specimen[:13:6, :64, :64]
    restored = []
    for name, values, invert in (("plain", kept, False), ("turned", 255 - kept, True)):
        (tmp_path / name).mkdir()
        tifffile.imwrite(tmp_path / name / "raw.tif", values, photometric="minisblack")
        path = tmp_path / name / "a.ome.zarr"
        acquire(str(tmp_path / name / "raw.tif"), (60, 10, 10), path, "a", invert=invert)
        restored.append(volumes(run(path, small_model, tmp_path / name))[0].astype(int))
    plain, turned = restored
    low, high = np.percentile(kept, [0.5, 99.5], method="inverted_cdf")
    inside = (plain > low) & (plain < high)
    assert np.abs(plain + turned - 255)[inside].mean() < 1


def test_repair_and_invert_apply_only_to_suitable_datasets():
    voxel = {"z": 1, "y": 1, "x": 1}
    with pytest.raises(ConfigError, match="`repair`"):
        parse(Dataset, {"source": "a", "images": True, "repair": True, "voxel_size": voxel})
    with pytest.raises(ConfigError, match=r"`invert`.*`keep_every`"):
        parse(Dataset, {"keep_every": {"dataset": "a", "factor": 2}, "invert": True})


@pytest.mark.slow
@pytest.mark.parametrize("dtype", marked(["uint8", "uint16", "float32"], 2))
def test_inverted_contrast_round_trips(tmp_path, dtype):
    values = tissue().astype(dtype)
    tifffile.imwrite(tmp_path / "raw.tif", values, photometric="minisblack")
    facts = []
    for invert in (False, True):
        acquire(
            str(tmp_path / "raw.tif"), SIZE, tmp_path / "a.ome.zarr", "a", invert=invert, reading=UNSCREENED
        )
        volume = open_volume(tmp_path / "a.ome.zarr")
        np.testing.assert_array_equal(volume.array[:, :, :], values)
        facts.append(volume.intensity)
    plain, inverted = (intensity.at(range(len(values))) for intensity in facts)
    np.testing.assert_allclose(
        to_network_units(values, inverted), -to_network_units(values, plain), atol=1e-6
    )
    np.testing.assert_allclose(
        from_network_units(to_network_units(values, inverted), inverted), values, atol=1e-4
    )
    keep_every(tmp_path / "a.ome.zarr", 3, tmp_path / "thin.ome.zarr", "thin")
    assert open_volume(tmp_path / "thin.ome.zarr").intensity.invert


@pytest.mark.slow
@pytest.mark.parametrize("form", marked(["pages", "slices", "zarr"], 2))
def test_statistics_are_independent_of_threads_and_read_order(tmp_path, monkeypatch, form):
    values = tissue((66, 20, 1100)).astype(np.float32) / 7
    source = write_as(form, tmp_path, values)
    result = []
    for workers in (1, 3):
        out = tmp_path / f"{workers}.ome.zarr"
        acquire(source, SIZE, out, "a", workers=workers)
        result.append((out / "zarr.json").read_bytes())
        np.testing.assert_array_equal(open_volume(out).array[:, :, :], values)
        monkeypatch.setattr(streaming, "MAX_SLAB_BYTES", 2**20)  # the second time through a scratch file
    assert result[0] == result[1]


def test_acquisition_is_skipped_unless_the_source_changed(tmp_path, caplog):
    source = write_slices(tmp_path / "raw", tissue((2, 24, 24)))
    out = tmp_path / "a.ome.zarr"
    acquire(source, SIZE, out, "a")
    made = (out / "zarr.json").stat().st_mtime_ns
    os.utime(tmp_path / "raw/s001.tif")  # touched, but the same
    with caplog.at_level(logging.INFO):
        acquire(source, SIZE, out, "a")
    assert "nothing to do" in caplog.text
    assert (out / "zarr.json").stat().st_mtime_ns == made
    require_unchanged(out)

    tifffile.imwrite(tmp_path / "raw/s001.tif", tissue((1, 24, 24))[0] // 2, photometric="minisblack")
    with pytest.raises(DataError, match=r"s001\.tif: changed.*a\.ome\.zarr"):
        require_unchanged(out)
    with caplog.at_level(logging.INFO):
        acquire(source, SIZE, out, "a")
    assert "recomputing" in caplog.text
    require_unchanged(out)

    acquire(source, (20.0, 10.0, 10.0), out, "a")  # another setting
    assert open_volume(out).voxel_size == (20.0, 10.0, 10.0)
    (tmp_path / "raw").rename(tmp_path / "archive")
    require_unchanged(out)


def test_changed_chunk_of_a_source_store_is_detected(tmp_path):
    source = tmp_path / "raw.zarr"
    array = zarr.create_array(source, data=tissue((4, 8, 16)), chunks=(4, 8, 8))
    acquire(str(source), SIZE, tmp_path / "a.ome.zarr", "a")
    facts = open_volume(tmp_path / "a.ome.zarr").facts
    assert [entry.path for entry in facts.sources] == [str(source)]
    require_unchanged(tmp_path / "a.ome.zarr")
    array[3, 4, 5] = 0
    with pytest.raises(DataError, match=f"{source}: changed"):
        require_unchanged(tmp_path / "a.ome.zarr")


def blank_stack(count, **fields):
    source = ArraySource(np.zeros((count, 2, 2), np.uint8), "raw")
    vars(source).update(fields)
    return source


def test_single_slice_is_refused_only_if_others_are_missing():
    assert repair.untrusted_slices(blank_stack(1), {EMPTY_ENDS: []}) == []
    with pytest.raises(DataError, match="raw: 2 of 3 slices are missing; too few"):
        repair.untrusted_slices(blank_stack(3, missing=(0, 1)), {EMPTY_ENDS: []})


def test_only_corrections_that_are_not_doubtful_slices_are_recorded():
    corrected = CorrectedSource(blank_stack(9), Corrections(missing=(2, 5), inverted=(7,), levels=(255.0,)))
    expected = {"rescaled": [1], "missing": [5], "inverted": [7], "level": 255.0}
    assert repair.corrections_to_record(corrected, DOUBTFUL, [1]) == {"corrections": expected}
    assert repair.corrections_to_record(blank_stack(9), DOUBTFUL, []) == {}


@pytest.mark.parametrize(
    ("shape", "odd_slices", "in_parts"),
    [
        ((100, 512, 512), "auto", False),
        ((2000, 8, 8), "auto", True),
        ((100, 4096, 4096), "auto", True),
        ((2000, 4096, 4096), "keep", False),
    ],
)
def test_large_stack_is_screened_in_parts(shape, odd_slices, in_parts):
    assert repair.is_screened_in_parts(SimpleNamespace(shape=shape, odd_slices=odd_slices)) == in_parts


@pytest.mark.parametrize(("auto_correct", "untrusted"), [(True, [2, 3, 4]), (False, [4])])
def test_doubtful_slices_are_left_out_except_at_the_ends(auto_correct, untrusted):
    source = blank_stack(6, missing=(4,), auto_correct=auto_correct)
    assert repair.untrusted_slices(source, DOUBTFUL) == untrusted


def test_stack_without_two_trusted_slices_is_refused_with_the_names_of_its_files():
    source = blank_stack(5, missing=(3, 4), separate=True, where="raw/{}.tif".format)
    with pytest.raises(DataError, match=r"0 \(0\.tif\).* 2 \(2\.tif\), 3; too few"):
        repair.untrusted_slices(source, DOUBTFUL)
