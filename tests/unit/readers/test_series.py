"""Folders of files with one slice each, or several, as one stack."""

import gc
import hashlib
import tracemalloc

import exhaustive
import numpy as np
import pytest
import tifffile
from PIL import Image

from emdiffuse.config.reading import Reading
from emdiffuse.readers import open_source, series
from emdiffuse.readers.canvas import UnequalSectionsError, have_similar_shapes, read_on_canvas
from emdiffuse.readers.contents import Location
from emdiffuse.readers.parts import MissingPartError
from emdiffuse.readers.stacks import open_stack
from emdiffuse.runtime.errors import DataError
from emdiffuse.writers import VolumeFormat, write
from emdiffuse.writers.output_image import OutputImage

PLANE = np.arange(1, 25, dtype=np.uint16).reshape(4, 6)


def save(folder, planes, name="s{}.npy"):
    files = [folder / name.format(number) for number in planes]
    for file, plane in zip(files, planes.values(), strict=True):
        if file.suffix == ".npy":
            np.save(file, plane)
        else:
            tifffile.imwrite(file, plane, photometric="minisblack")
    return files


def test_missing_slice_is_read_from_the_nearest_file(tmp_path):
    files = save(tmp_path, {n: PLANE + n for n in (0, 1, 4)})
    source = open_source(tmp_path, repair=True)
    assert (source.shape, source.block, source.missing) == ((5, 4, 6), (1, 4, 6), (2, 3))
    assert (source.separate, source.labels, source.files) == (True, False, files)
    assert [source.file_of(z) for z in range(5)] == ["s0.npy", "s1.npy", "s1.npy", "s4.npy", "s4.npy"]
    np.testing.assert_array_equal(source.read(2, 4, slice(1, 3)), [PLANE[1:3] + 1, PLANE[1:3] + 4])
    assert not source.checksums


def test_checksum_is_taken_from_a_tiff_that_is_read_whole(tmp_path):
    files = save(tmp_path, {0: PLANE, 1: PLANE + 1}, "s{}.tif")
    source = open_source(tmp_path)
    source.plane(0, slice(0, 3))
    source.plane(1)
    content = files[1].read_bytes()
    assert source.checksums == {files[1]: (len(content), hashlib.sha256(content).hexdigest())}


@pytest.mark.parametrize("changed", [PLANE[1:], PLANE.astype(np.uint8)])
def test_slice_that_changes_after_opening_is_refused(tmp_path, changed):
    save(tmp_path, dict.fromkeys(range(3), PLANE))
    source = open_source(tmp_path)
    save(tmp_path, {2: changed})
    with pytest.raises(DataError, match=r"s2\.npy: changed while being read.*`crop: z=0:2`"):
        source.read(1, 3)


@pytest.mark.parametrize("labels", [False, True])
def test_sections_of_different_sizes_lie_on_a_canvas(tmp_path, caplog, labels):
    save(tmp_path, {0: PLANE[:3], 1: PLANE[:, :4]})
    source = open_stack(tmp_path, Reading(), labels=labels, canvas=True)
    np.testing.assert_array_equal(source.read(0, 2), [PLANE[[0, 1, 2, 2]], PLANE[:, [0, 1, 2, 3, 3, 3]]])
    assert (source.labels, "on a canvas of 4 x 6 pixels" in caplog.text) == (labels, not labels)


def test_edge_of_a_section_is_repeated_for_sixteen_pixels():
    canvas = np.pad(np.pad(PLANE, (0, 16), "edge"), (0, 2))
    for window in (np.s_[1:22, 2:24], np.s_[1:4, 2:7], np.s_[2:5, 2:6], np.s_[19:22, 0:3]):
        np.testing.assert_array_equal(
            read_on_canvas(lambda *box: PLANE[box], (4, 6), *window), canvas[window]
        )


def test_sections_may_differ_by_a_factor_of_two():
    shapes = [(5, 40), (4, 20), (10, 41)]
    assert [have_similar_shapes((10, 20), shape) for shape in shapes] == [True, False, False]


def test_spacing_from_the_extent_of_a_stack_gets_a_warning(tmp_path, caplog):
    """See ImportExportTools/mibImage2tiff.m in github.com/Ajaxels/MIB2."""
    for z in range(3):
        tifffile.imwrite(
            tmp_path / f"{z}.tif", PLANE, description="BoundingBox 0 .05 0 .03 0 .08", metadata=None
        )
    assert open_source(tmp_path).voxel_size == pytest.approx((40, 10, 10))
    assert "if these are all 3 slices, they lie 40 nm apart" in caplog.text


def test_spacing_of_exported_slices_holds_until_some_in_between_are_removed(tmp_path):
    write(tmp_path / "a", OutputImage(np.stack([PLANE] * 6), (30, 4, 4)), VolumeFormat("tiff-slices"))
    files = sorted((tmp_path / "a").glob("*.tif"))
    files[0].unlink()
    assert open_source(tmp_path / "a").voxel_size == pytest.approx((30, 4, 4))
    for file in files[2::2]:
        file.unlink()
    assert open_source(tmp_path / "a").voxel_size == pytest.approx((None, 4, 4))


def test_file_of_two_pages_among_single_slices_is_refused(tmp_path):
    save(tmp_path, {0: PLANE, 1: np.stack([PLANE] * 2)})
    with pytest.raises(DataError, match=r"s1\.npy: there are 2 pages"):
        open_source(tmp_path)


@pytest.mark.parametrize("depth", [1, 2])
def test_unreadable_file_beyond_the_crop_ends_the_stack(tmp_path, depth):
    save(tmp_path, dict.fromkeys(range(3), np.stack([PLANE] * depth)))[2].write_text("unfinished")
    save(tmp_path, {3: PLANE.T})  # which would be refused if it were opened
    source = open_stack(tmp_path / "s{z}.npy", Reading(crop={"z": (0, 2 * depth)}))
    assert source.shape == (2 * depth, 4, 6)


@pytest.mark.parametrize(
    ("second", "reason"),
    [
        (np.ones((2, 5, 6), np.uint16), "'s1.npy' and 's2.npy' are volumes whose pages differ"),
        (np.ones((2, 4, 6), np.uint8), "same shape and type"),
    ],
)
def test_parts_must_have_the_same_pages(tmp_path, second, reason):
    save(tmp_path, {1: np.stack([PLANE] * 2), 2: second})
    with pytest.raises(DataError, match=reason):
        open_source(tmp_path / "s{z}.npy")


@pytest.mark.parametrize(("archived_depth", "depth"), [(1, 1), (3, 2), (2, 1)])
def test_archived_file_keeps_its_position(tmp_path, archived_depth, depth):
    files = save(tmp_path, {n: np.stack([PLANE + n] * depth) for n in (2, 3)})
    location = Location(str(tmp_path), str(tmp_path), "image")
    archived = {tmp_path / "s1.npy": archived_depth}
    source = series.open_series(location, files, Reading(), False, False, archived)
    assert (source.shape, source.files) == ((archived_depth + 2 * depth, 4, 6), [*archived, *files])
    np.testing.assert_array_equal(source.plane(archived_depth), PLANE + 2)


def test_step_is_for_folders_of_single_slices(tmp_path):
    (file,) = save(tmp_path, {0: PLANE})
    assert open_source(tmp_path, reading=Reading(step=2)).separate
    assert not open_source(tmp_path).separate
    with pytest.raises(DataError, match="`step` is for numbered files"):
        open_source(file, reading=Reading(step=2))


def test_every_slice_is_compared_with_the_first_and_every_part_must_exist(tmp_path):
    save(tmp_path, {0: PLANE, 1: PLANE, 2: PLANE[1:]})
    with pytest.raises(UnequalSectionsError, match=r"s2\.npy: 3 x 6"):
        open_source(tmp_path)
    save(tmp_path, dict.fromkeys((1, 2, 5), np.stack([PLANE] * 2)), "part{}.npy")
    with pytest.raises(MissingPartError):
        open_source(tmp_path / "part{z}.npy")


def test_options_reach_each_file(tmp_path):
    for name in ("axon.raw", "soma.raw"):
        (tmp_path / name).write_bytes(PLANE.astype(np.int32).tobytes())
    reading = Reading(raw={"shape": (4, 6), "dtype": "int32"})
    source = open_stack(tmp_path / "*.raw", reading, images=True, labels=True)
    np.testing.assert_array_equal(source.read(0, 2), np.array([PLANE] * 2, np.int32), strict=True)


def test_channels_of_a_slice_are_not_taken_for_slices(tmp_path):
    for z in range(2):
        tifffile.imwrite(tmp_path / f"{z}.tif", np.stack([PLANE] * 2), imagej=True)
    with pytest.raises(DataError, match=r"2 channels.* such as 0$"):
        open_source(tmp_path)


def save_calibrated(file, values, pixel, spacing=30):
    metadata = {"unit": "nm", "spacing": spacing, "axes": "ZYX"[-values.ndim :]}
    tifffile.imwrite(file, values, imagej=True, resolution=(1 / pixel, 1 / pixel), metadata=metadata)


def test_slices_must_agree_in_their_pixel_size_up_to_rounding(tmp_path):
    save_calibrated(tmp_path / "s0.tif", PLANE, 8)
    save_calibrated(tmp_path / "s1.tif", PLANE, 8.01)
    assert open_source(tmp_path).voxel_size == (None, 8, 8), "a single slice cannot know the spacing"
    save_calibrated(tmp_path / "s2.tif", PLANE, 9)
    with pytest.raises(DataError, match=r"s2\.tif: pixels are 9 nm, unlike .* 8 nm"):
        open_source(tmp_path)


@pytest.mark.parametrize("other", [np.tile(PLANE, (3, 1)), PLANE.astype(np.uint8)], ids=["size", "type"])
def test_canvas_does_not_excuse_a_very_different_slice(tmp_path, other):
    save(tmp_path, {0: PLANE, 1: other})
    with pytest.raises(DataError, match="same shape and type"):
        open_source(tmp_path, canvas=True)


def test_parts_must_agree_in_their_spacing(tmp_path):
    for number, spacing in enumerate((30, 30.1)):
        save_calibrated(tmp_path / f"s{number}.tif", np.stack([PLANE] * 2), 8, spacing)
    assert open_source(tmp_path / "s{z}.tif").voxel_size == (30, 8, 8)
    save_calibrated(tmp_path / "s2.tif", np.stack([PLANE] * 2), 8, 40)
    with pytest.raises(DataError, match=r"s2\.tif"):
        open_source(tmp_path / "s{z}.tif")


WRITERS = {
    "plain.tif": tifffile.imwrite,
    "compressed.tif": lambda path, plane: tifffile.imwrite(path, plane, compression="zlib"),
    "picture.png": lambda path, plane: Image.fromarray(plane).save(path, compress_level=0),
    "picture.bmp": lambda path, plane: Image.fromarray(plane).save(path),
}


@pytest.mark.parametrize("name", exhaustive.marked(WRITERS, 2))
def test_slices_are_freed_without_garbage_collection(tmp_path, name):
    """The command line collects garbage rarely."""
    planes = np.random.default_rng(0).integers(0, 255, (8, 384, 384), np.uint8)
    for z, plane in enumerate(planes):
        WRITERS[name](tmp_path / name.replace(".", f"_{z}."), plane)
    source, side = open_source(str(tmp_path)), slice(0, 384)
    source.read(0, 1, side, side)
    gc.disable()
    tracemalloc.start()
    try:
        for z in range(8):
            assert np.array_equal(source.read(z, z + 1, side, side)[0], planes[z])
        blocks = [trace.size for trace in tracemalloc.take_snapshot().traces]
    finally:
        tracemalloc.stop()
        gc.enable()
    # a block larger than all slices is Python's table of interned strings, which may grow at any time
    assert sum(size for size in blocks if size <= planes.nbytes) < planes.nbytes / 2


@pytest.mark.parametrize("odd_slice", [1, 37, 63])
def test_one_slice_at_another_magnification_is_found_in_a_long_series(tmp_path, odd_slice):
    for z in range(64):
        pixels_per_micron = 100 if z == odd_slice else 200
        calibration = {"resolution": (pixels_per_micron,) * 2, "metadata": {"unit": "um"}}
        tifffile.imwrite(tmp_path / f"s{z}.tif", PLANE, imagej=True, **calibration)
    with pytest.raises(DataError, match=rf"s{odd_slice}\.tif: pixels are 10 nm"):
        open_source(tmp_path)
