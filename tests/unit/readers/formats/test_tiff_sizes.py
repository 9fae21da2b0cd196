"""What the metadata of a TIFF say about the size, the position and the detectors of its pages."""

import numpy as np
import pytest
import tifffile

from emdiffuse.readers.formats import tiff_sizes

STACK = np.zeros((5, 11, 21), np.uint8)


@pytest.fixture
def saved(tmp_path):
    """Write a TIFF, and return it opened."""
    path = tmp_path / "a.tif"
    opened = []

    def save(pages, **keys):
        with tifffile.TiffWriter(path, **keys) as file:
            for page in pages:
                file.write(**{"data": STACK, "photometric": "minisblack"} | page)
        opened.append(tifffile.TiffFile(path))
        return opened[-1], path

    yield save
    for file in opened:
        file.close()


def axes_of(file, path, names="zyx", orientation=1):
    return tiff_sizes.tiff_axes(file, names, 0, 0, path, orientation)


def test_imagej_has_a_unit_for_each_axis_and_counts_its_origin_in_voxels(saved):
    metadata = {"axes": "ZYX", "unit": "nm", "zunit": "um", "spacing": -0.03, "xorigin": -4, "zorigin": 2}
    stated = saved(
        [{"resolution": (1 / 5, 1 / 8), "metadata": metadata | {"min": 3, "max": 90}}], imagej=True
    )
    assert [axis[:4] for axis in axes_of(*stated)] == [("z", 30, 1, -60), ("y", 8, 1, 0), ("x", 5, 1, 20)]
    assert [axis[1] for axis in axes_of(*stated, orientation=5)] == [30, 5, 8]
    assert [axis[1] for axis in axes_of(*stated, orientation=4)] == [30, 8, 5]
    time, channel = axes_of(*stated, names="tc")
    assert (time[:2], time.is_nominal, channel[:2], channel.is_nominal) == (("t", 30), False, ("c", 30), True)
    assert tiff_sizes.tiff_channels(stated[0], 0) == [(None, (3, 90))]


def test_ome_states_sizes_positions_and_intervals_with_their_units(saved):
    metadata = {"axes": "TYX", "PhysicalSizeX": 0.004, "TimeIncrement": 50, "TimeIncrementUnit": "ms"}
    plane = {"PositionX": [2] * 5, "PositionXUnit": ["µm"] * 5, "PositionY": [7] * 5}
    time, y, x = axes_of(*saved([{"metadata": metadata | {"Plane": plane}}], ome=True), names="tyx")
    assert (time[1:3], y[1:4], x[1:4]) == ((0.05, "s"), (4, 1, 0), (4, 1, 2000))


@pytest.mark.parametrize(("files", "spacing"), [(1, 90), (2, 40)])
def test_bounding_box_of_mib_spans_the_centres_of_the_whole_stack(saved, files, spacing):
    file, path = saved([{"description": "BoundingBox 1 1.1 2 2.07 3 3.36|log", "metadata": None}])
    assert tiff_sizes.voxel_size(file, 0, path, files) == pytest.approx((spacing, 7, 5))
    assert axes_of(file, path, names="iyx")[0][:2] == ("i", 90)


@pytest.mark.parametrize(
    ("unit", "pixel"), [("centimeter", (10, 5)), ("inch", (25.4, 12.7)), ("none", (None, None))]
)
def test_resolution_counts_only_with_a_unit(saved, unit, pixel):
    file, path = saved([{"resolution": (2e6, 1e6), "resolutionunit": unit}])  # pixels per unit along x and y
    assert tiff_sizes.voxel_size(file, 0, path) == pytest.approx((None, *pixel))


@pytest.mark.parametrize(
    ("titles", "detectors"),
    [
        ("SE BSE SE BSE", ["SE", "BSE"]),
        ("SE BSE", []),
        ("SE BSE SE BSE SE", []),
        ("SE BSE BSE SE", []),
        ("SE SE SE SE", []),
        ("a b c d e f g h " * 2, list("abcdefgh")),
        ("a b c d e f g h i " * 2, []),
        (f"SE {'long' * 26} " * 2, []),
    ],
)
def test_titles_that_alternate_are_detectors(saved, titles, detectors):
    file, _ = saved([{"data": STACK[0], "description": title, "metadata": None} for title in titles.split()])
    assert tiff_sizes.interleaved_detectors(file, file.series[0]) == detectors


@pytest.mark.parametrize(("shape", "factors"), [((6, 8), [1, 2, 3]), ((11, 10), [1, 1, 2.5])])
def test_level_of_a_pyramid_has_a_factor_for_rows_and_columns(saved, shape, factors):
    """The factors are whole numbers if the lengths of the level may have been rounded."""
    full = {"data": np.zeros((11, 25), np.uint8), "subifds": 1}
    file, path = saved([full, {"data": np.zeros(shape, np.uint8), "subfiletype": 1}], ome=True)
    assert [axis.factor for axis in tiff_sizes.tiff_axes(file, "zyx", 0, 1, path, 1)] == factors


def test_amt_pixel_size_is_nominal_and_only_a_last_resort(saved):
    page = {"description": "XpixCal=250 YpixCal=200 Unit=um", "metadata": None}
    axes = axes_of(*saved([page]))
    assert [(axis.step, axis.is_nominal) for axis in axes] == [(None, False), (5, True), (4, True)]
    axes = axes_of(*saved([page | {"resolution": (1e6, 1e6), "resolutionunit": "centimeter"}]))
    assert [(axis.step, axis.is_nominal) for axis in axes] == [(None, False), (10, False), (10, False)]


def test_imagej_states_an_interval_and_a_range_for_each_channel(saved):
    metadata = {"axes": "TCYX", "finterval": 0.5, "Ranges": (1.0, 2.0, 3.0, 4.0), "Labels": ["a", "b"] * 2}
    file, path = saved([{"data": STACK[:4].reshape(2, 2, 11, 21), "metadata": metadata}], imagej=True)
    assert axes_of(file, path, names="tcyx")[0][:3] == ("t", 0.5, "s")
    assert tiff_sizes.tiff_channels(file, 0) == [(None, (1, 2)), (None, (3, 4))]
    assert tiff_sizes.interleaved_detectors(file, file.series[0]) == []


@pytest.mark.parametrize(("depth", "spacing"), [(1, None), (2, 360)])
def test_mib_needs_two_slices_for_a_spacing(saved, depth, spacing):
    page = {"data": STACK[:depth], "description": "BoundingBox 1 1.1 2 2.07 3 3.36 note", "metadata": None}
    file, path = saved([page])
    assert tiff_sizes.voxel_size(file, 0, path) == pytest.approx((spacing, 7, 5))


@pytest.mark.parametrize(
    ("code", "text"),
    [(34682, "[Detectors]\r\nName={}\r\n"), (34118, "0\r\nDP_DETECTOR_CHANNEL\r\nSignal A = {}\r\n")],
    ids=["FEI", "Zeiss"],
)
def test_two_pages_are_detectors_if_their_maker_names_them(saved, code, text):
    tags = [[(code, "s", 0, text.format(name))] for name in ("ETD", "TLD")]
    file, _ = saved([{"data": STACK[0], "extratags": each, "metadata": None} for each in tags])
    assert tiff_sizes.interleaved_detectors(file, file.series[0]) == ["ETD", "TLD"]


def test_resolution_of_a_jeol_camera_is_no_pixel_size(saved):
    page = {"resolution": (2e6, 2e6), "resolutionunit": "centimeter", "metadata": None}
    file, path = saved([page | {"description": "<TemReporter></TemReporter>"}])
    assert not any(tiff_sizes.voxel_size(file, 0, path) or ())
