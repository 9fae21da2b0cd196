"""Image pairs: found in every layout, written to one store, and refused by name if unusable."""

import logging
import re
import shutil
from pathlib import Path

import numpy as np
import pytest
import tifffile
import zarr
from scipy.ndimage import gaussian_filter

from emdiffuse.acquisition import image_pairs
from emdiffuse.acquisition.image_pairs import acquire_pairs
from emdiffuse.acquisition.pairs.layouts import find_fields
from emdiffuse.acquisition.pairs.names import PairFiles
from emdiffuse.imaging.matching import rescale_image
from emdiffuse.runtime.errors import DataError, StoreError
from emdiffuse.stores.facts import PairField
from emdiffuse.stores.pairs import holds_pairs, open_pairs

VOXEL = (50, 4, 4)


def write(folder, files, shape=(20, 24), dtype=np.uint8):
    """Write one image per file, each with different values."""
    for number, file in enumerate(files):
        path = folder / file
        path.parent.mkdir(parents=True, exist_ok=True)
        image = np.random.default_rng(number).integers(10, 200, shape).astype(dtype)
        tifffile.imwrite(path, image)
    return folder


def published(kind, images=2):
    return [
        f"cell_{cell}/{kind}_{level}/{role}_image{image}.tif"
        for cell in (1, 2)
        for level in (1, 2)
        for image in range(1, images + 1)
        for role in ("wf", "gt")
    ]


LAYOUTS = {
    "noise levels": (published("noise_level"), 8, ("cell_1/noise_level_1/image1", "wf_image1", "gt_image1")),
    "zoom levels": (published("zoom_level"), 8, ("cell_1/zoom_level_1/image1", "wf_image1", "gt_image1")),
    "two folders": (["img/1.tif", "img/2.tif", "gt/1.tif", "gt/2.tif"], 2, ("1", "img/1", "gt/1")),
    "dwell times": (
        [f"Brain_1/Brain__4w_{n:02d}.tif" for n in range(4, 10)],
        5,
        ("Brain_1/Brain__4w_04", "4w_04", "4w_09"),
    ),
}


@pytest.mark.parametrize("layout", LAYOUTS)
def test_known_layouts_are_found(tmp_path, layout):
    files, count, (name, moving, fixed) = LAYOUTS[layout]
    result = find_fields(write(tmp_path, files))
    assert len(result.pairs) == count and not result.unpaired
    first = result.pairs[0]
    assert first.name == name and moving in str(first.moving) and fixed in str(first.fixed)


def test_summary_counts_specimens_and_levels(tmp_path):
    listing = find_fields(write(tmp_path, published("noise_level", images=1)))
    assert listing.summary() == "found 4 pairs of 2 fields"


def test_series_of_two_magnifications_are_paired(tmp_path):
    """The published raw form: 4w_09 is the clean image of every field, 2w shows twice the field."""
    series = [f"{region}/Brain__{m}w_{n:02}.tif" for region in (1, 2) for m in (2, 4) for n in (1, 2)]
    folder = write(tmp_path / "raw", [*series, "1/Brain__4w_09.tif", "2/Brain__4w_09.tif"], (40, 48))
    with pytest.raises(DataError, match=r"magnifications.*`scale`"):
        find_fields(folder)
    denoise, enlarge = find_fields(folder, scale=1), find_fields(folder, scale=2)
    for result, magnification in ((denoise, 4), (enlarge, 2)):
        assert [pair.name for pair in result.pairs] == [
            f"{region}/Brain__{magnification}w_{n:02}" for region in (1, 2) for n in (1, 2)
        ]
        assert {pair.fixed.name for pair in result.pairs} == {"Brain__4w_09.tif"}
        assert {pair.level for pair in result.pairs} == {f"dwell_time_{n}" for n in (1, 2)}
    assert enlarge.summary() == "found 4 pairs of 2 fields"
    acquire_pairs(str(folder), VOXEL, tmp_path / "a.ome.zarr", "a", scale=2)
    pairs = open_pairs(tmp_path / "a.ome.zarr")
    assert pairs.scale == 2
    assert [field.repeats for field in pairs.fields] == [None, "0000", None, "0002"]
    wide = tifffile.imread(folder / "1/Brain__2w_01.tif")
    np.testing.assert_array_equal(
        pairs.image(pairs.fields[0], "moving").array[:, :, :][0], wide[10:30, 12:36]
    )
    assert pairs.image(pairs.fields[0], "fixed").array.shape == (1, 40, 48)


def test_acquired_pairs_are_not_converted_again(tmp_path, caplog):
    folder = write(tmp_path / "raw", ["img/1.tif", "gt/1.tif"])
    for invert in (False, True):
        caplog.clear()
        with caplog.at_level(logging.INFO):
            acquire_pairs(str(folder), VOXEL, tmp_path / "a.ome.zarr", "a", invert=invert)
    assert "nothing to do" not in caplog.text
    pairs = open_pairs(tmp_path / "a.ome.zarr")
    assert all(pairs.image(pairs.fields[0], role).intensity.invert for role in ("moving", "fixed"))
    with caplog.at_level(logging.INFO):
        acquire_pairs(str(folder), VOXEL, tmp_path / "a.ome.zarr", "a", invert=True)
    assert "nothing to do" in caplog.text


def test_bad_pairs_are_named_and_the_rest_is_acquired(tmp_path, caplog):
    folder = write(tmp_path / "raw", [f"{role}/{n}.tif" for n in range(8) for role in ("img", "gt")])
    random = np.random.default_rng(0)
    (folder / "gt/0.tif").unlink()
    tifffile.imwrite(folder / "img/1.tif", random.integers(0, 99, (31, 24)).astype(np.uint8))  # another size
    tifffile.imwrite(folder / "img/2.tif", random.integers(0, 99, (10, 12)).astype(np.uint8))  # magnification
    tifffile.imwrite(folder / "gt/3.tif", np.zeros((20, 24), np.uint8))
    tifffile.imwrite(folder / "img/4.tif", random.integers(0, 9999, (20, 24)).astype(np.uint16))
    (folder / "gt/5.tif").write_bytes((folder / "gt/5.tif").read_bytes()[:200])
    with caplog.at_level(logging.WARNING):
        acquire_pairs(str(folder), VOXEL, tmp_path / "a.ome.zarr", "a", keep_going=True)
    pairs = open_pairs(tmp_path / "a.ome.zarr")
    assert [field.name for field in pairs.fields] == ["6", "7"]
    for file in ("img/0.tif", "img/1.tif", "img/2.tif", "gt/3.tif", "img/4.tif", "gt/5.tif"):
        assert file in caplog.text
    assert set(pairs.facts.skipped) == {"img/0.tif", "1", "2", "3", "4", "5"}
    assert sorted(Path(file.path).stem for file in pairs.facts.sources) == ["6", "6", "7", "7"]


def test_folder_without_readable_pairs_reports_the_reason(tmp_path):
    folder = write(tmp_path / "raw", ["img/1.tif", "gt/1.tif"], dtype=np.complex64)
    with pytest.raises(DataError, match=r"img/1\.tif: .*complex64"):
        acquire_pairs(str(folder), VOXEL, tmp_path / "a.ome.zarr", "a")
    write(tmp_path / "raw", ["img/1.tif", "gt/1.tif"])
    with pytest.raises(DataError, match=r"gt/1\.tif .*`scale`"):
        acquire_pairs(str(folder), VOXEL, tmp_path / "a.ome.zarr", "a", scale=2)


def test_pattern_describes_custom_file_names(tmp_path):
    write(tmp_path, ["m1/s3-noisy.tiff", "m1/s3-clean.tiff", "m1/notes.tif"])
    with pytest.raises(DataError, match="`pattern`"):
        find_fields(tmp_path)
    (pair,) = find_fields(tmp_path, "{specimen}/{field}-{role}.tif").pairs
    assert (pair.specimen, pair.name, pair.moving.name) == ("m1", "m1/s3", "s3-noisy.tiff")
    with pytest.raises(DataError, match=r"pattern '\{specimen\}/.*\{role\}"):
        find_fields(tmp_path, "{specimen}/{field}.tif")
    with pytest.raises(DataError, match=r"matches.*'\{role\}/\{field\}\.tif'"):
        find_fields(tmp_path, "{role}/{field}.tif")


@pytest.mark.parametrize(("scale", "dtype"), [(1, np.float32), (2, np.uint16)])
def test_pair_store_holds_the_images(tmp_path, scale, dtype):
    files = ["cell_1/l_1/wf_a.tif", "cell_1/l_1/gt_a.tif"]
    write(tmp_path / "raw", files[:1], (20, 24), dtype)
    write(tmp_path / "raw", files[1:], (20 * scale, 24 * scale), dtype)
    acquire_pairs(str(tmp_path / "raw"), VOXEL, tmp_path / "a.ome.zarr", "a")
    pairs = open_pairs(tmp_path / "a.ome.zarr")
    assert (pairs.scale, pairs.facts.dataset, len(pairs.facts.sources)) == (scale, "a", 2)
    (field,) = pairs.fields
    assert field == PairField(group="0000", name="cell_1/l_1/a", specimen="cell_1", level="l_1")
    assert list(zarr.open_group(tmp_path / "a.ome.zarr", mode="r").groups())  # other programs find them, too
    for role, file in zip(("moving", "fixed"), files, strict=True):
        volume, raw = pairs.image(field, role), tifffile.imread(tmp_path / "raw" / file)
        np.testing.assert_array_equal(volume.array[:, :, :][0], raw)
        assert volume.array.dtype == dtype
        assert (volume.intensity.low, volume.intensity.high) == pytest.approx((10, 200), abs=4)
    assert pairs.image(field, "moving").voxel_size == (50, 4 * scale, 4 * scale)


def test_volume_is_refused_as_a_pair_store(tmp_path):
    from helpers import write_volume

    path = write_volume(tmp_path / "v.ome.zarr", np.ones((2, 8, 8), np.uint8), (1, 1, 1))
    assert not holds_pairs(path)
    with pytest.raises(StoreError, match=r"v\.ome\.zarr.*pairs"):
        open_pairs(path)


def spoil(folder, fault):
    bad = folder / "cell_1/noise_level_1/wf_image1.tif"
    if fault == "missing partner":
        bad.unlink()
    elif fault == "other type":
        tifffile.imwrite(bad, np.random.default_rng(0).integers(0, 9999, (20, 24)).astype(np.uint16))
    elif fault == "black":
        tifffile.imwrite(bad, np.zeros((20, 24), np.uint8))
    elif fault == "other size":
        tifffile.imwrite(bad, np.random.default_rng(0).integers(0, 99, (31, 24)).astype(np.uint8))
    elif fault == "cut off":
        bad.write_bytes(bad.read_bytes()[:100])
    elif fault == "several pages":
        tifffile.imwrite(bad, np.random.default_rng(0).integers(0, 99, (5, 20, 24)).astype(np.uint8))


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("fault", "message"),
    [
        ("missing partner", "partner.*noise_level_1/gt_image1.tif"),
        ("other type", "wf_image1.tif: .*uint16"),
        ("black", r"wf_image1.tif: .* 0\b"),
        ("other size", "wf_image1.tif: .*31 x 24.*gt_image1.tif.*20 x 24"),
        ("cut off", "wf_image1.tif"),
        ("several pages", "wf_image1.tif: "),
    ],
)
def test_bad_pair_is_named_and_optionally_skipped(tmp_path, fault, message, caplog):
    folder = write(tmp_path / "raw", published("noise_level", images=1)[:6])
    spoil(folder, fault)
    with pytest.raises(DataError, match=message):
        acquire_pairs(str(folder), VOXEL, tmp_path / "a.ome.zarr", "a")
    assert not (tmp_path / "a.ome.zarr").exists()
    acquire_pairs(str(folder), VOXEL, tmp_path / "a.ome.zarr", "a", keep_going=True)
    pairs = open_pairs(tmp_path / "a.ome.zarr")
    assert len(pairs.fields) == 2 and len(pairs.facts.skipped) == 1
    assert re.search(message, caplog.text)


def test_folder_without_pairs_is_refused(tmp_path):
    with pytest.raises(DataError, match=r"nowhere: .*folder"):
        find_fields(tmp_path / "nowhere")
    with pytest.raises(DataError, match="no images"):
        find_fields(tmp_path)


def test_pair_that_is_replaced_during_the_conversion_is_refused(tmp_path, monkeypatch):
    folder = write(tmp_path / "raw", ["img/1.tif", "gt/1.tif"])
    checksums = image_pairs.file_checksums

    def replace_first(*arguments):  # after the pixels were read
        write(folder, ["gt/1.tif"], shape=(20, 25))
        return checksums(*arguments)

    monkeypatch.setattr(image_pairs, "file_checksums", replace_first)
    with pytest.raises(DataError, match="raw: modified"):
        acquire_pairs(str(folder), VOXEL, tmp_path / "a.ome.zarr", "a")
    assert not (tmp_path / "a.ome.zarr").exists()


def save_pair(folder, name, zoom=1, **keys):
    """Save a noisy image of a random field, and the clean one with `zoom` times as many pixels a side."""
    random = np.random.default_rng(name)
    field = 128 + 200 * gaussian_filter(random.normal(size=(48, 60)), 2)
    for role, image in (("wf", random.normal(field, 5)), ("gt", rescale_image(field, zoom))):
        (folder / "raw" / role).mkdir(parents=True, exist_ok=True)
        tifffile.imwrite(folder / f"raw/{role}/{name}.tif", image.astype(np.uint8), **keys)


def converted(folder, size=VOXEL, **options):
    acquire_pairs(str(folder / "raw"), size, folder / "a.zarr", "a", **options)
    return open_pairs(folder / "a.zarr")


def test_targets_are_resampled_to_a_whole_ratio_and_get_a_finer_pixel_size(tmp_path):
    """The inputs have pixels of 1.5 x 4 nm, of which the targets get half."""
    save_pair(tmp_path, 1, zoom=1.5)
    store = converted(tmp_path)
    sizes = [store.image(store.fields[0], role).voxel_size for role in ("moving", "fixed")]
    assert sizes == [(50, 6, 6), (50, 3, 3)] and store.facts.scale == 2


def test_selected_pages_of_repeated_scans_are_recorded(tmp_path):
    write(tmp_path / "raw", ["p.tif", "q.tif"], shape=(5, 12, 16))
    facts = converted(tmp_path, scans=["p", "q"], selection={"only": ["*/0", "*/2"]}).facts
    assert [file.pages for file in facts.sources] == [(0, 2), (0, 2)] and facts.scans == ("p", "q")


def test_pixel_size_of_the_targets_must_agree_unless_it_is_overridden(tmp_path):
    save_pair(tmp_path, 1, imagej=True, resolution=(100, 100), metadata={"unit": "micron"})
    with pytest.raises(DataError, match=r"gt/1\.tif: the file states"):
        converted(tmp_path)
    assert len(converted(tmp_path, override=True).fields) == 1


def test_pair_of_another_zoom_is_refused_unless_a_scale_is_stated(tmp_path):
    for name, zoom in enumerate((3, 2, 2)):
        save_pair(tmp_path, name, zoom)
    with pytest.raises(DataError, match=r"0\.tif.*`scale` of 2"):
        converted(tmp_path)
    assert len(converted(tmp_path, scale=2).fields) == 3


def test_pairs_with_the_same_target_show_the_same_field(tmp_path):
    write(tmp_path / "raw", [f"{role}/{n}.tif" for role in ("wf", "gt") for n in (1, 2, 3)], shape=(12, 16))
    shutil.copy(tmp_path / "raw/gt/1.tif", tmp_path / "raw/gt/3.tif")
    first, second, third = converted(tmp_path).fields
    assert (first.repeats, second.repeats, third.repeats) == (None, None, first.group)


def test_typical_pair_has_the_median_zoom_of_the_commonest_scale(tmp_path):
    for name, zoom in enumerate((1, 1.75, 1.4, 1.6)):
        save_pair(tmp_path, name, zoom)
    listing = find_fields(tmp_path / "raw")
    assert image_pairs.typical_pair(listing).ratio == pytest.approx(1.6, abs=0.06)


def test_long_list_of_partners_is_cut_short(caplog):
    caplog.set_level("INFO")
    pairs = [PairFiles("", "", "", Path(f"raw/wf/{n}"), Path(f"raw/gt/{n}"), "") for n in range(99)]
    image_pairs.log_partners("raw", pairs)
    *named, last = caplog.messages
    assert named[0] == "input wf/0, target gt/0" and f"{99 - len(named)} more" in last


def test_image_without_a_partner_is_refused_by_name(tmp_path):
    write(tmp_path / "raw", ["img/1.tif", "gt/1.tif", "gt/2.tif"])
    with pytest.raises(DataError, match=r"no partner for gt/2\.tif"):
        converted(tmp_path)
