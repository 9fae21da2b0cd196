"""The options of an export change the voxels, the geometry and the metadata together."""

import logging
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path

import mrcfile
import numpy as np
import pytest
import tifffile
import zarr
from helpers import write_volume

from emdiffuse.config.reading import Reading
from emdiffuse.readers import open_source
from emdiffuse.runtime.errors import ConfigError, DataError, OutputError
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.stores.facts import DisplayHints
from emdiffuse.stores.grids import whole_box
from emdiffuse.stores.placement import GridStep, Placement
from emdiffuse.writers import levels, write
from emdiffuse.writers.export import bin_image, convert_bit_depth, export_volume, resample_image
from emdiffuse.writers.output_image import OutputImage
from emdiffuse.writers.stamps import methods_entry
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


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def exported(source, out="out.tif", **options):
    export_volume(source, Path(out), **options)
    return open_source(out)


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
    image = OutputImage(np.array([[first], [last]], np.float32))
    assert convert_bit_depth(image, 16, None).history.endswith(f"0 stands for {span}")


def test_conflicting_options_are_refused():
    with pytest.raises(ConfigError, match="--no-labels"):
        exported("a.tif", like="b.tif", labels=False)
    with pytest.raises(ConfigError, match="add `--like`"):
        exported("a.tif", drawn_on="b.tif")


def test_export_of_an_earlier_version_is_known_by_the_name_of_its_source():
    saved("out.tif", history="converted from a.tif")
    exported(saved("a.tif"), labels=False)
    with pytest.raises(OutputError, match="another file"):
        exported(saved("b.tif"), labels=False)


@pytest.mark.parametrize(("options", "highest"), [({"labels": True}, 500), ({"span": (0, 65535 / 2)}, 1000)])
def test_labels_keep_their_values_unless_a_range_is_given(options, highest):
    tifffile.imwrite("a.tif", np.repeat(np.uint16([0, 500, 7, 0]), 512).reshape(2, 32, 32))
    assert exported("a.tif", bits=16, **options).read(0, 2).max() == highest


def test_voxel_size_may_count_nanometers_or_pixels():
    source = saved("a.tif")
    assert exported(source, voxel_size=(60, 16, 8), labels=False).shape == (2, 3, 6)
    assert exported(source, voxel_size=(1, 2, 3), labels=False, in_pixels=True).shape == (4, 3, 4)


def test_crop_keeps_the_labels_of_its_slices():
    exported(saved("a.tif", labels=list("abcd")), reading=Reading(crop={"z": (1, 3)}), labels=False)
    with tifffile.TiffFile("out.tif") as file:
        assert file.imagej_metadata["Labels"] == ["b", "c"]


def test_store_is_exported_with_its_levels_and_metadata():
    crop = Placement(raw={"shape": (9, 20, 30)}).then(GridStep(shape=VALUES.shape, start=(1, 2, 3)))
    display = DisplayHints(channel="BSE", window=(5, 200))
    source = saved("a.ome.zarr", IMAGE, display=display, placement=crop)
    copy = exported(source, "b.ome.zarr", labels=False)
    assert (copy.voxel_size, copy.translation) == (SIZE, ORIGIN)
    assert (copy.channel, copy.display_range, copy.placement.earlier) == ("BSE", (5, 200), crop)
    assert "; made" in Manifest(Path("b.ome.zarr")).history
    np.testing.assert_array_equal(zarr.open_array("b.ome.zarr/1", mode="r")[:], VALUES[:, ::2, ::2])
    assert exported(source, labels=False, reading=Reading(level=1)).shape == (4, 3, 6)


@pytest.mark.parametrize("source", ["a.ome.zarr", "a.tif"])
@pytest.mark.parametrize("frames", [False, True])
def test_volume_stays_a_volume_and_a_movie_a_movie(source, frames):
    saved(source, display=DisplayHints(frames=frames, interval=2))
    copy = exported(source, "copy.tif", labels=False)
    assert (copy.frames, copy.interval) == (frames, 2 if frames else None)
    exported(source, "copy.mrc", labels=False)
    with mrcfile.open("copy.mrc") as file:
        assert file.is_image_stack() == frames


@pytest.mark.parametrize(("pixel", "stated"), [(1, None), (5, 5)])
def test_placeholders_for_the_size_of_separate_images_are_not_exported(pixel, stated):
    source = write_volume(Path("a.ome.zarr"), VALUES, (7, pixel, pixel), kind="images")
    assert exported(source, labels=False).stated_size == (None, stated, stated)
    with tifffile.TiffFile("out.tif") as file:
        assert not file.is_imagej, "ImageJ would show them as the slices of a volume"


def test_labels_take_the_grid_of_another_volume_but_keep_their_values_name_and_type():
    like = saved("volume.tif", voxels=np.float32(VALUES[:2, :, :6]), display=DisplayHints(window=(1, 2)))
    on_grid = {"like": like, "drawn_on": saved("drawn.tif")}
    copy = exported(saved("cells.mrc"), **on_grid)
    np.testing.assert_array_equal(tifffile.imread("out.tif"), np.uint16(VALUES[:2, :, :6]), strict=True)
    assert copy.display_range is None
    assert "cells.mrc on the grid of volume.tif" in Manifest(Path("out.tif")).history

    exported("cells.mrc", "out.ome.zarr", bits=8, **on_grid)
    group = zarr.open_group("out.ome.zarr", mode="r")
    np.testing.assert_array_equal(group["0"][:], VALUES[:2, :, :6], strict=True)
    assert group.attrs["ome"]["multiscales"][0]["name"] == "cells"


def test_voxel_size_of_labels_needs_all_three_sides():
    labels, like = saved("cells.tif", OutputImage(VALUES)), saved("volume.tif")
    with pytest.raises(DataError, match="Z,Y,X"):
        exported(labels, like=like, voxel_size=(30, None, None))
    exported(labels, like=like, voxel_size=SIZE)
    np.testing.assert_array_equal(tifffile.imread("out.tif"), VALUES)


@pytest.mark.parametrize(("spacing", "is_refused"), [(1, False), (25, True)])
def test_unrelated_files_become_one_stack_only_if_a_pattern_names_them(specimen, spacing, is_refused):
    Path("scans").mkdir()
    for number in range(3):
        corner = (spacing - 1) * number  # the same field, or one that lies deeper and aside
        tifffile.imwrite(f"scans/{number}.tif", specimen[spacing * number, :96, corner : corner + 96])
    with pytest.raises(DataError, match=r"cannot tell.*scans/\*\.tif") if is_refused else nullcontext():
        exported("scans", labels=False)
    exported("scans/*.tif", "pattern.tif", labels=False)


@pytest.mark.parametrize("name", ["b.mrc", "b.h5", "b.precomputed"])
def test_copy_of_a_copy_carries_the_methods_paragraph_of_its_source(name):
    paragraph = 50 * "It ran. " + "It ended."  # too long for the text lines of an MRC header
    exported(saved("a.tif", history="made" + methods_entry(paragraph)), name, labels=False)
    exported(name, labels=False)
    assert Manifest(Path(name)).methods == Manifest(Path("out.tif")).methods == paragraph


def test_copy_of_an_mrc_file_keeps_its_origin_and_its_rows():
    exported(saved("a.mrc"), "b.mrc", labels=False)
    with mrcfile.open("a.mrc") as source, mrcfile.open("b.mrc") as copy:
        assert copy.header.origin == source.header.origin
        np.testing.assert_array_equal(copy.data, source.data)


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ({"voxel_size": (30, 16, 8)}, "resampled to 8 x 16 x 30 nm voxels"),
        ({"voxel_size": (1, 2, 2), "in_pixels": True, "bits": 16}, "8 x 16 x 30 nm voxels and scaled to 16"),
        ({"reading": Reading(crop="x=0:8")}, "cropped"),
        ({"reading": Reading(level=1)}, "pyramid (8 x 16 x 30 nm voxels)"),
    ],
)
@pytest.mark.parametrize("earlier", ["", "It was denoised."])
def test_methods_paragraph_gains_the_steps_of_an_export(earlier, options, words):
    source = saved("a.ome.zarr", IMAGE, history="made" + (earlier and methods_entry(earlier)))
    exported(source, labels=False, **options)
    paragraph = Manifest(Path("out.tif")).methods
    assert paragraph.startswith(earlier or "The data were") and words in paragraph


def test_result_without_a_methods_paragraph_is_not_taken_for_raw_data():
    exported(saved("a.tif", history="result-of:0123456789ab"), labels=False, voxel_size=(30, 16, 8))
    assert "already been processed" in Manifest(Path("out.tif")).methods
