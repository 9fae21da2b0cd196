"""The options of an export change the voxels, the geometry and the metadata together."""

import logging
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest
import tifffile
from helpers import write_volume

from emdiffuse.config.reading import Reading
from emdiffuse.runtime.errors import ConfigError, DataError, OutputError, StoreError
from emdiffuse.stores.facts import DisplayHints
from emdiffuse.stores.grids import whole_box
from emdiffuse.stores.placement import GridStep, Placement
from emdiffuse.writers import export, levels, write
from emdiffuse.writers.export import bin_image, convert_bit_depth, export_volume, resample_image
from emdiffuse.writers.from_source import display_settings
from emdiffuse.writers.mrc_metadata import MrcMetadata
from emdiffuse.writers.output_image import OutputImage
from emdiffuse.writers.tiff_facts import TiffMetadata

VALUES = np.random.default_rng(0).integers(10, 250, (4, 6, 12), np.uint8)
SIZE, ORIGIN = (30.0, 8.0, 4.0), (15.0, 104.0, 202.0)
TAGS = ((315, 2, None, "artist", True), (32768, 2, None, "vendor", True))
IMAGE = OutputImage(
    VALUES,
    SIZE,
    ORIGIN,
    history="made",
    labels=list("abcd"),
    coarser_levels=[VALUES[:, ::2, ::2]],
    scales=[(1, 2, 2)],
    tiff_metadata=TiffMetadata(tags=TAGS, imagej={"vunit": "e"}),
    placement=Placement(raw={"shape": VALUES.shape}),
)
PLAIN = OutputImage(VALUES, SIZE, ORIGIN)


def voxels_of(image):
    return np.asarray(image.voxels[whole_box(image.voxels.shape)])


def saved(path, image=PLAIN, **fields):
    write(Path(path), replace(image, **fields))
    return Path(path)


@pytest.fixture
def exported(tmp_path, monkeypatch):
    """Return a function that exports, and gives the image and the options that reach the writer."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(export, "write", writer := Mock(return_value="written"))

    def run(source, **options):
        export_volume(source, Path("out.tif"), **options)
        return writer.call_args.args[1], writer.call_args.kwargs

    return run


def test_resampling_keeps_the_corner_and_drops_what_refers_to_the_old_pixels():
    result = resample_image(IMAGE, (60, 24, 16), "a")
    np.testing.assert_allclose(voxels_of(result), VALUES.reshape(2, 2, 2, 3, 3, 4).mean((1, 3, 5)), atol=0.5)
    assert (result.voxel_size, result.origin) == ((60, 24, 16), (30, 112, 208))
    assert result.placement.steps == (GridStep(shape=(2, 2, 3), start=(0.5, 1, 1.5), scale=(2, 3, 4)),)
    assert (result.coarser_levels, result.labels, result.tiff_metadata.tags) == ((), (), TAGS[:1])


@pytest.mark.parametrize(
    ("depth", "frames", "spacing", "new_depth", "new_spacing"),
    [(4, True, None, 4, None), (1, False, None, 1, None), (1, False, 30, 3, 10)],
)
def test_frames_and_single_images_have_no_depth_to_resample(depth, frames, spacing, new_depth, new_spacing):
    image = OutputImage(VALUES[:depth], (spacing, 8, 4), display=DisplayHints(frames=frames))
    result = resample_image(image, (10, 16, 8), "a")
    assert (result.voxels.shape, result.voxel_size) == ((new_depth, 3, 6), (new_spacing, 16, 8))


def test_resampling_needs_a_known_voxel_size_within_a_factor_of_64():
    assert resample_image(PLAIN, (30, 8 / 64, 4 * 64), "a").voxels.shape == (4, 384, 1)
    for size in ((30, 8 / 65, 4), (30, 8, 4 * 65)):
        with pytest.raises(DataError, match="closer to it"):
            resample_image(PLAIN, size, "a")
    with pytest.raises(DataError, match="does not state its voxel size"):
        resample_image(OutputImage(VALUES, (None, 8, 4)), SIZE, "a")


@pytest.mark.parametrize(
    ("size", "new_size", "origin"),
    [(SIZE, (30, 16, 12), (15, 108, 206)), ((None,) * 3, (None,) * 3, ORIGIN)],
)
def test_binning_leaves_an_unknown_size_unknown(size, new_size, origin):
    result = bin_image(OutputImage(VALUES, size, ORIGIN), (None, 2, 3), "a")
    assert (result.voxels.shape, result.voxel_size, result.origin) == ((4, 3, 4), new_size, origin)


def test_bit_depth_applies_to_all_levels_and_is_recorded(caplog):
    caplog.set_level(logging.INFO, "emdiffuse")
    assert convert_bit_depth(IMAGE, 8, None) is IMAGE
    result = convert_bit_depth(replace(IMAGE, display=DisplayHints(window=(1, 2))), 8, (100, 151))
    expected = 5 * (VALUES.clip(100, 151) - 100)
    np.testing.assert_array_equal(voxels_of(result), expected)
    np.testing.assert_array_equal(result.coarser_levels[0][:, :, :], expected[:, ::2, ::2])
    assert (result.display.window, result.tiff_metadata.imagej) == ((0, 255), {})
    assert result.history == "made; 8 bits: 0 stands for 100, 255 for 151" and "255 for 151" in caplog.text


@pytest.mark.parametrize(
    ("first", "last", "span"),
    [
        ([np.nan] * 2, [np.inf] * 2, "0, 65535 for 1"),
        ([7, 7], [7, 7], "7, 65535 for 8"),
        ([np.nan] * 2, [3, 9], "3, 65535 for 9"),
        ([3, 9], [4, 5], "3, 65535 for 9"),
    ],
)
def test_default_range_is_that_of_the_finite_values_of_all_parts(monkeypatch, first, last, span):
    monkeypatch.setattr(levels, "SHARD_SHAPE", (1, 1, 2))
    monkeypatch.setattr(export, "PERCENTILE_SAMPLES", 1000)
    image = OutputImage(np.array([[first], [last]], np.float32))
    assert convert_bit_depth(image, 16, None).history.endswith(f"0 stands for {span}")


@pytest.mark.parametrize(("upper", "hot", "high"), [(20, 40, 40), (20, 41, 20), (10, 41, 41)])
def test_extremes_are_outliers_beyond_three_times_the_usual_range(monkeypatch, upper, hot, high):
    monkeypatch.setattr(export, "PERCENTILE_SAMPLES", 20_000)
    values = np.repeat([10, upper, hot], [2500, 2499, 1]).reshape(1, 50, 100)
    assert export._intensity_range(values) == (10, high)


def test_conflicting_options_are_refused(exported):
    with pytest.raises(ConfigError, match="--no-labels"):
        exported("a.tif", like="b.tif", labels=False)
    with pytest.raises(ConfigError, match="add `--like`"):
        exported("a.tif", drawn_on="b.tif")


@pytest.mark.parametrize(
    ("options", "expected"),
    [({}, 500), ({"span": (0, 65535 / 2)}, 1000), ({"labels": True, "span": (0, 65535 / 2)}, 1000)],
)
def test_labels_keep_their_values_unless_a_range_is_given(exported, options, expected):
    values = np.repeat(np.uint16([0, 500, 7, 0]), 512).reshape(2, 32, 32)
    tifffile.imwrite("a.tif", values)
    image, _ = exported("a.tif", bits=16, **{"labels": None if options else True} | options)
    assert voxels_of(image).max() == expected
    assert image.has_object_ids == (options.get("labels") or not options)


def test_cast_labels_lose_their_levels_and_their_stored_type():
    cast = export._cast_labels(IMAGE, 16, "a")
    assert (cast.voxels.dtype, cast.coarser_levels, cast.tiff_metadata) == (np.uint16, (), None)
    with pytest.raises(DataError, match="the label 256 does not fit 8 bits"):
        voxels_of(export._cast_labels(OutputImage(np.array([[[255, 256, 300]]])), 8, "a"))


def test_export_records_its_input_and_resumes_only_the_same_request(exported, caplog):
    caplog.set_level(logging.INFO, "emdiffuse")
    source = saved("a.tif", labels=list("abcd"))
    image, options = exported(source, voxel_size=(2, 2, 2), labels=False, description="mine")
    binned, other = exported(source, voxel_size=(2, 2, 2), labels=False, description="mine", in_pixels=True)
    assert (image.voxels.shape, binned.voxels.shape) == ((60, 24, 24), (2, 3, 6))
    assert image.history.startswith("export-of:") and image.history.endswith("; mine")
    assert len(image.checksums) == 1 and image.parallel and options["keep"]
    assert "" != options["identity"] != other["identity"] and "out.tif: written" in caplog.text
    crop, _ = exported(source, reading=Reading(crop={"z": (1, 3)}), labels=False)
    assert (crop.name, crop.labels, crop.volume, crop.has_object_ids) == ("a", ("b", "c"), True, False)
    assert (crop.placement.shape, crop.block[1:], crop.bottom) == ((2, 6, 12), (6, 12), None)
    assert not exported(source, reading=Reading(crop={"z": (1, 2)}), labels=False)[0].volume


def test_store_is_exported_with_its_levels_and_metadata(exported):
    display = DisplayHints(channel="BSE", window=(5, 200))
    placement = Placement(raw={"shape": (9, 9, 20)}).then(GridStep(shape=VALUES.shape))
    source = saved("a.ome.zarr", IMAGE, display=display, name="cut", placement=placement)
    image, _ = exported(source, labels=False)
    assert (image.voxel_size, image.origin, image.display, image.volume) == (SIZE, ORIGIN, display, True)
    assert (image.scales, image.placement, image.files) == ([(1, 2, 2)], placement, [source / "0"])
    assert image.history.endswith("; made") and not image.has_object_ids and image.name == "a"
    np.testing.assert_array_equal(image.coarser_levels[0][0:4, 0:3, 0:6], VALUES[:, ::2, ::2])
    assert exported(source, labels=False, reading=Reading(level=1))[0].voxels.shape == (4, 3, 6)


@pytest.mark.parametrize(("dtype", "has_ids"), [("uint16", False), ("int32", True), ("float32", False)])
def test_only_wide_integers_in_a_store_count_as_object_ids(exported, dtype, has_ids):
    source = saved("a.ome.zarr", voxels=VALUES.astype(dtype))
    assert exported(source, labels=False)[0].has_object_ids == has_ids


@pytest.mark.parametrize(
    ("pixel", "recorded", "size"),
    [(1, None, None), (5, None, 5), (1, (None, 1, 1), 1), (1, (None,) * 3, None)],
)
def test_placeholders_for_sizes_of_separate_images_are_not_exported(exported, pixel, recorded, size):
    placement = recorded and Placement(raw={"shape": VALUES.shape, "voxel_size": recorded})
    source = write_volume(Path("a.ome.zarr"), VALUES, (7, pixel, pixel), kind="images", placement=placement)
    image, _ = exported(source, labels=False)
    assert (image.voxel_size, image.volume) == ((None, size, size), False)


def test_main_image_of_several_must_be_declared(monkeypatch, caplog):
    caplog.set_level(logging.INFO, "emdiffuse")
    monkeypatch.setattr(export, "declares_image", lambda path: path.name == "declared")
    empty, restored, other = (SimpleNamespace(group=name, name=name) for name in ("empty", "restored", "b"))
    assert export._main_image(Path("a"), [empty, other]) is other
    assert export._main_image(Path("a"), [empty]) is empty
    assert export._main_image(Path("declared"), [restored, other]) is restored
    assert "to export b, name it, as in declared/b" in caplog.text
    for name, images in (("a", [restored, other]), ("declared", [other, restored])):
        with pytest.raises(StoreError, match="several images"):
            export._main_image(Path(name), images)


def test_labels_on_another_grid_keep_their_name_but_not_the_display_of_the_volume(exported):
    labels = saved("cells.mrc", mrc_metadata=MrcMetadata((b"title",)))
    like = saved("volume.tif", voxels=VALUES[:2, :, :6] // 2, display=DisplayHints(window=(1, 2)))
    image, _ = exported(labels, like=like, drawn_on=saved("drawn.tif"))
    np.testing.assert_array_equal(voxels_of(image), VALUES[:2, :, :6])
    assert (image.name, image.display, image.tiff_metadata) == ("cells", DisplayHints(), None)
    assert (image.has_object_ids, image.block) == (True, (1, 6, 6))
    assert image.mrc_metadata.titles == (b"title",)
    assert [file.name for file in image.files] == ["cells.mrc", "volume.tif", "drawn.tif"]
    assert image.history.endswith("converted from cells.mrc on the grid of volume.tif")


def test_voxel_size_of_labels_needs_all_three_sides(exported):
    labels, like = saved("cells.tif", OutputImage(VALUES)), saved("volume.tif")
    with pytest.raises(DataError, match="Z,Y,X"):
        exported(labels, like=like, voxel_size=(30, None, None))
    np.testing.assert_array_equal(voxels_of(exported(labels, like=like, voxel_size=SIZE)[0]), VALUES)


@pytest.mark.parametrize(
    ("source", "differ", "warns"), [("slices", True, True), ("slices", False, False), ("a.tif", True, False)]
)
def test_stacking_of_unrelated_files_is_reported(exported, monkeypatch, caplog, source, differ, warns):
    monkeypatch.setattr(export, "are_separate_images", lambda files: differ)
    exported(saved(source), labels=False)
    assert ("show different fields" in caplog.text) == warns


@pytest.mark.parametrize(("frames", "interval"), [(True, 2), (False, None)])
def test_only_frames_keep_their_interval(frames, interval):
    source = SimpleNamespace(frames=frames, interval=2, channel="BSE", display_range=(1, 5))
    assert display_settings(source) == DisplayHints(
        frames=frames, interval=interval, channel="BSE", window=(1, 5)
    )


@pytest.mark.parametrize(("size", "bottom"), [(SIZE, 104), ((None,) * 3, None)])
def test_position_of_the_lowest_row_of_an_mrc_file_is_passed_on(exported, size, bottom):
    image, _ = exported(saved("a.mrc", voxel_size=size), labels=False)
    assert image.bottom == pytest.approx(bottom)


def test_copy_carries_the_methods_paragraph_of_its_source(exported):
    image, _ = exported(saved("a.tif", history="made; methods: It ran."), labels=False)
    assert image.history.endswith("; converted from a.tif; methods: It ran.")


def test_export_of_an_earlier_version_is_known_by_the_name_of_its_source(exported):
    saved("out.tif", history="converted from a.tif")
    exported(saved("a.tif"), labels=False)
    with pytest.raises(OutputError, match="another file"):
        exported(saved("b.tif"), labels=False)


def test_detected_labels_are_announced(exported, monkeypatch, caplog):
    caplog.set_level(logging.INFO, "emdiffuse")
    monkeypatch.setattr(export, "open_segmentation", export.open_labels)
    image, _ = exported(saved("a.tif"))
    assert image.has_object_ids and "these are labels" in caplog.text
