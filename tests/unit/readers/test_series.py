"""Folders of files with one slice each, or several, as one stack."""

import hashlib
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import tifffile

from emdiffuse.config.reading import Reading
from emdiffuse.readers import open_source, open_stack, series
from emdiffuse.readers.canvas import UnequalSectionsError, have_similar_shapes, read_on_canvas
from emdiffuse.readers.contents import Location
from emdiffuse.readers.parts import MissingPartError
from emdiffuse.runtime.errors import DataError

PLANE = np.arange(1, 25, dtype=np.uint16).reshape(4, 6)


def save(folder, planes, name="s{}.npy"):
    files = [folder / name.format(number) for number in planes]
    for file, plane in zip(files, planes.values(), strict=True):
        if file.suffix == ".npy":
            np.save(file, plane)
        else:
            tifffile.imwrite(file, plane, photometric="minisblack")
    return files


def header(name="b", shape=(1, 4, 6), dtype="uint8", size=(None, 100, 200), nominal=(False, False, False)):
    return SimpleNamespace(
        name=name, shape=shape, stored=np.dtype(dtype), stated_size=size, nominal_sides=nominal
    )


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


@pytest.mark.parametrize(("limit", "block"), [(47, (1, 1, 1)), (48, (1, 4, 6))])
def test_only_large_slices_are_read_in_parts(tmp_path, monkeypatch, limit, block):
    monkeypatch.setattr(series, "LARGE_SLICE_BYTES", limit)
    save(tmp_path, {0: PLANE, 1: PLANE})
    assert open_source(tmp_path).block == block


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


@pytest.mark.parametrize(
    ("fields", "canvas", "error", "reason"),
    [
        ({"shape": (1, 5, 6)}, False, UnequalSectionsError, "b: 5 x 6 pixels of uint8, unlike a with 4 x 6"),
        ({"shape": (1, 9, 6)}, True, DataError, "the same shape and type$"),
        ({"dtype": "uint16"}, True, DataError, "the same shape and type$"),
        ({"size": (None, 101.1, 200)}, True, DataError, "b: pixels are 101.1 nm, unlike a with 100 nm"),
        (
            {"size": (5, None, 197.9), "nominal": (True, False, False)},
            True,
            DataError,
            "197.9 nm, unlike a with 200",
        ),
    ],
)
def test_slice_unlike_the_first_is_refused(fields, canvas, error, reason):
    with pytest.raises(error, match=reason):
        series._require_same_format(header(**fields), header("a"), canvas)


def test_pixel_sizes_may_differ_by_a_percent_or_if_they_are_nominal():
    nominal = header(size=(None, 7, 7), nominal=(False, True, False))
    for other in (header(size=(None, 101, 198)), header(size=(None, None, None)), nominal):
        assert series._require_same_format(other, header(), canvas=False) is None
    assert series._require_same_format(header(), nominal, canvas=False) is None


@pytest.mark.parametrize(
    ("first", "second", "same"), [(100, 101, True), (101.1, 100, False), (None, 5, True), (None, None, True)]
)
def test_spacings_of_parts_may_differ_by_a_percent(first, second, same):
    assert series._have_same_spacing(header(size=(first, 1, 1)), header(size=(second, 9, 9))) == same


@pytest.mark.parametrize(
    ("other", "skips_cuts", "nominal", "size"),
    [
        ((30, 4, 5), False, True, (30, 4, 5)),
        ((30, 4, 5), True, True, (None, 4, 5)),
        ((30, 4, 5), True, False, (30, 4, 5)),
        ((40, 4, 6), False, True, (None, 4, None)),
    ],
)
def test_nominal_sides_count_only_if_all_files_agree(other, skips_cuts, nominal, size):
    stack = header(size=(30, 4, 5), nominal=(nominal, not nominal, True))
    assert series._without_doubtful_sides(stack, {(30, 4, 5), other}, skips_cuts) == size


@pytest.mark.parametrize(
    ("numbers", "is_own", "size"),
    [((3, 4, 5), True, (30, 8, 8)), ((3, 4, 6), True, None), ((3, 4, 5), False, None)],
)
def test_spacing_of_single_slices_is_trusted_in_a_complete_output(
    tmp_path, monkeypatch, numbers, is_own, size
):
    monkeypatch.setattr(series, "is_own_output", lambda file: is_own)
    files = [Path(f"slice_{number}.tif") for number in numbers]
    metadata = {"unit": "nm", "spacing": 30}
    tifffile.imwrite(tmp_path / "a.tif", PLANE, imagej=True, resolution=(1 / 8, 1 / 8), metadata=metadata)
    assert series._size_with_spacing(tmp_path / "a.tif", files, 3) == size


def test_spacing_from_the_extent_of_a_stack_gets_a_warning(tmp_path, caplog):
    for z in range(3):
        tifffile.imwrite(
            tmp_path / f"{z}.tif", PLANE, description="BoundingBox 0 .05 0 .03 0 .08", metadata=None
        )
    assert open_source(tmp_path).voxel_size == pytest.approx((40, 10, 10))
    assert "if these are all 3 slices, they lie 40 nm apart" in caplog.text


def test_file_of_two_pages_among_single_slices_is_refused(tmp_path):
    save(tmp_path, {0: PLANE, 1: np.stack([PLANE] * 2)})
    with pytest.raises(DataError, match=r"s1\.npy: there are 2 pages"):
        open_source(tmp_path)


@pytest.mark.parametrize("depth", [1, 2])
def test_unreadable_file_beyond_the_crop_ends_the_stack(tmp_path, depth):
    save(tmp_path, dict.fromkeys(range(4), np.stack([PLANE] * depth)))[2].write_text("unfinished")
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


def test_files_are_closed_and_their_bytes_are_read_once(tmp_path, monkeypatch):
    save(tmp_path, {0: PLANE, 1: PLANE}, "s{}.tif")
    source, closed = open_source(tmp_path), []
    monkeypatch.setattr(series.SelectedStack, "close", lambda image: closed.append(image.name))
    content = (tmp_path / "s1.tif").read_bytes()
    monkeypatch.setattr(Path, "read_bytes", lambda file: content)
    save(tmp_path, {1: PLANE + 1}, "s{}.tif")
    np.testing.assert_array_equal(source.plane(1), PLANE)
    assert closed == [str(tmp_path / "s1.tif")]


@pytest.mark.parametrize(
    ("numbers", "options", "spacing"),
    [
        ((1, 2, 3), {}, 30),
        ((2, 4, 6), {}, None),
        ((2, 4, 6), {"images": True}, 30),
        ((2, 4), {"reading": Reading(step=2)}, None),
    ],
)
def test_thickness_of_a_cut_is_no_spacing_if_cuts_are_skipped(
    tmp_path, monkeypatch, numbers, options, spacing
):
    open_file = series._open_file

    def with_thickness(*arguments):
        image = open_file(*arguments)
        image.voxel_size, image.nominal_sides = (30, 4, 5), (True, False, False)
        return image

    monkeypatch.setattr(series, "_open_file", with_thickness)
    save(tmp_path, dict.fromkeys(numbers, PLANE))
    assert open_source(tmp_path, **options).voxel_size == (spacing, 4, 5)


def test_single_slice_without_an_extent_along_z_states_no_spacing(tmp_path, caplog):
    tifffile.imwrite(tmp_path / "a.tif", PLANE, description="BoundingBox 0 .05 0 .03 0 0", metadata=None)
    assert series._size_with_spacing(tmp_path / "a.tif", [tmp_path / "a.tif"], 3) is None
    assert not caplog.messages
