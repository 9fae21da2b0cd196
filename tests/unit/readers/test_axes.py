"""Which axes of a stored array are the stack, from their names, their lengths and the user's choice."""

import json
from itertools import product

import h5py
import mrcfile
import numpy as np
import pytest
import tifffile
import zarr
from microscope_files import czi, imaris, n5, webknossos

from emdiffuse.config.reading import Crop, Reading
from emdiffuse.readers import open_source
from emdiffuse.readers.axes import (
    AxisLayout,
    axis_letters,
    default_letters,
    find_layout,
    require_spatial,
    resolve_choice,
)
from emdiffuse.readers.colours import to_grey
from emdiffuse.readers.contents import Axis
from emdiffuse.readers.reasons import ReadFailure
from emdiffuse.runtime.errors import DataError

VOLUME = np.random.default_rng(0).integers(1, 255, (5, 24, 32)).astype(np.uint8)
XYZ = VOLUME.transpose(2, 1, 0)
IMAGEJ = np.stack([VOLUME, VOLUME[::-1]], 1).astype(np.uint16)
NAMED = {"axes": "ZCYX", "Channel": {"Name": ["SE", "BSE"]}}
FRAMES = IMAGEJ.swapaxes(0, 1)
TILED = {"ome": True, "metadata": {"axes": "ZYX"}, "tile": (16, 16), "compression": "zlib"}


def named(names):
    return [Axis(name) for name in names]


@pytest.mark.parametrize(
    ("lengths", "letters"),
    [
        ((9, 9), "yx"),
        ((1, 9, 9), "zyx"),
        ((9, 9, 1), "yx?"),
        ((1, 9, 1), "zyx"),
        ((1, 5, 9, 9), "?zyx"),
        ((5, 9, 9, 1), "zyx?"),
        ((1, 5, 9, 9, 1), "?zyx?"),
        ((2, 5, 9, 9), "?zyx"),
        ((1, 1, 5, 9, 9), "??zyx"),
        ((9, 1), "yx"),
        ((1, 1, 1, 9), "?zyx"),
    ],
)
def test_unnamed_axes_of_length_one_are_passed_over(lengths, letters):
    assert default_letters(lengths) == letters


@pytest.mark.parametrize(
    ("axes", "letters"),
    [
        (named([" Slice", "ROW", "col", None]), "zyx?"),
        ([Axis("z", kind="time"), Axis("rgb", kind="channel"), Axis("x", kind="angle")], "tso"),
        ([Axis("c", kind="channel"), Axis("x", kind="space"), Axis("v", kind="space")], "cyx"),
        ([Axis("x", kind="space"), Axis("y", kind="space")], "xy"),
        ([Axis("u", kind="space")] * 4, "????"),
    ],
)
def test_kind_of_an_axis_overrides_its_name(axes, letters):
    assert axis_letters(axes) == letters


@pytest.mark.parametrize(
    ("lengths", "names", "choice", "letters", "fixed", "frames"),
    [
        ((4, 9, 9), "tyx", {}, "zyx", {}, True),
        ((4, 1, 9, 9), "tzyx", {}, "z?yx", {1: 0}, True),
        ((4, 9, 9), "tyx", {"timepoint": 2}, "tyx", {0: 2}, False),
        ((4, 9, 9), "?yx", {}, "zyx", {}, False),
        ((4, 9, 9), "z?x", {}, "zyx", {}, False),
        ((2, 4, 9, 9), "c???", {"channel": 1}, "czyx", {0: 1}, False),
        ((1, 4, 9, 9), "????", {"axes": "xyz"}, "?xyz", {0: 0}, False),
        ((4, 9, 9), "zzx", {"channel": 0}, "zyx", {}, False),
        ((30, 30, 8), "???", {}, "zyx", {}, False),
        ((99, 99, 20), "???", {}, "zyx", {}, False),
        ((9, 99, 5), "???", {}, "zyx", {}, False),
        ((1, 5, 9, 8, 1), "?????", {}, "?zyx?", {0: 0, 4: 0}, False),
        ((1, 9, 8), "tyx", {}, "tyx", {0: 0}, False),
        ((2, 9, 8), "cyx", {"channel": "1"}, "cyx", {0: 1}, False),
        ((1, 9, 8), "cyx", {}, "cyx", {0: 0}, False),
        ((9, 8), "yx", {"timepoint": 0}, "yx", {}, False),
        ((9, 2), "y?", {"axes": "xy"}, "xy", {}, False),
    ],
)
def test_stack_is_located(lengths, names, choice, letters, fixed, frames):
    layout = find_layout(lengths, named(names), Reading(**choice))
    assert (layout.letters, layout.fixed, layout.frames) == (letters, fixed, frames)


@pytest.mark.parametrize("samples", [2, 3, 4])
def test_grey_image_may_be_stored_in_colours_with_alpha(samples):
    grey = np.arange(12).reshape(4, 3)
    stored = np.repeat(grey[..., None], samples, axis=2)
    stored[..., -1] = stored[..., -1] if samples == 3 else 255
    layout = find_layout(stored.shape, named("xys"), Reading())
    assert to_grey(layout.to_zyx(stored[layout.region(0, 1, slice(1, 3), slice(0, 4))])).tolist() == [
        grey.T[1:].tolist()
    ]


def test_spectra_and_fourier_transforms_are_refused_unless_their_axis_is_single():
    energy = [Axis("loss", unit="eV"), *named("yx")]
    require_spatial(energy, (1, 9, 9))
    with pytest.raises(ReadFailure, match="an axis is loss in eV"):
        require_spatial(energy, (2, 9, 9))
    with pytest.raises(ReadFailure, match="Fourier transform"):
        require_spatial([Axis("y", unit=" 1/nm"), Axis("x")], (9, 9))


def test_three_unnamed_spatial_axes_are_the_stack():
    assert axis_letters([Axis("t"), *[Axis("u", kind="space")] * 3]) == "tzyx"


@pytest.mark.parametrize(
    ("letters", "shape", "setting", "channels"),
    [("?cxy", (1, 5, 4), "cxy", 3), ("z?yx", (2, 4, 5), "", 1), ("oxzy", (4, 5, 3), "xzy", 1)],
)
def test_layout_states_its_stack(letters, shape, setting, channels):
    layout = AxisLayout(letters, (2, 3, 4, 5), {})
    assert (layout.shape, layout.setting, layout.channel_count) == (shape, setting, channels)


def test_region_has_the_chosen_channel_and_all_colours():
    layout = AxisLayout("cxzys", (2, 9, 4, 8, 3), {0: 1})
    assert layout.region(1, 3, slice(2, 5), slice(4, 7)) == np.s_[1, 4:7, 1:3, 2:5, 0:3]


def test_channels_are_listed_and_chosen_by_name():
    with pytest.raises(ReadFailure, match=r"are 2 channels \(.*SE.*BSE.*\); choose .* such as 0$"):
        find_layout((2, 9, 8), named("cyx"), Reading(), ["SE", "BSE"], is_slice=True)
    assert find_layout((9, 8), named("yx"), Reading(channel="SE"), ["SE", "BSE"]).fixed == {}
    with pytest.raises(ReadFailure, match="only one"):
        find_layout((9, 8), named("yx"), Reading(channel="BSE"), ["SE", "BSE"])


@pytest.mark.parametrize(
    ("choice", "index"), [("SE", 2), (1, 1), ("1", 0), (2, 2), ("2", 2), (3, None), (488, 1), ("BSE", None)]
)
def test_name_takes_precedence_over_a_number_that_is_given_as_text(choice, index):
    assert resolve_choice(choice, ["1", "488", "SE"], 3) == index


def test_single_spectrum_is_refused_as_a_row_of_numbers():
    with pytest.raises(ReadFailure, match="one row of 9 numbers"):
        require_spatial([Axis("y"), Axis("energy")], (1, 9))


@pytest.mark.parametrize(
    ("lengths", "names", "choice", "reason"),
    [
        ((1, 9), "?x", {}, "one row of 9 numbers"),
        ((1,), "?", {}, "a single number"),
        ((99, 99, 5), "???", {}, "`axes: yxc`"),
        ((2, 30, 25, 3), "????", {}, "`axes: tyxc`"),
        ((2, 4, 9, 9), "????", {}, "`axes: czyx`"),
        ((4, 9, 9), "??x", {}, "only some of its axes are named"),
        ((2, 4, 9, 9), "????", {"axes": "zyx"}, "one letter per axis"),
        ((9, 8), "??", {"axes": "xx"}, "each once"),
        ((9, 8), "??", {"axes": "zy"}, "9 along z and 8 along y"),
        ((2, 2, 9, 8), "tzyx", {}, "2 time points.*`timepoint`"),
        ((2, 2, 9, 8), "czyx", {}, "2 channels.*`channel`"),
        ((2, 9, 9), "cyx", {}, "`channel`.*axes: zyx"),
        ((30, 9, 9), "cyx", {}, "axes: zyx.*`channel`"),
        ((2, 9, 8), "cyx", {"channel": 2}, "`channel` is 2, but there are 2"),
        ((2, 9, 8), "cyx", {"channel": -1}, "`channel` is -1"),
        ((4, 9, 9), "zyx", {"channel": 1}, "only one"),
        ((9, 8), "yx", {"timepoint": 1}, "`timepoint` is 1"),
    ],
)
def test_ambiguous_axes_and_impossible_choices_are_refused(lengths, names, choice, reason):
    with pytest.raises(ReadFailure, match=reason):
        find_layout(lengths, named(names), Reading(**choice))


def opened(location, **reading):
    return open_source(str(location), reading=Reading(**reading))


def contents(location, **reading):
    source = opened(location, **reading)
    values = source.read(0, source.shape[0])
    part = source.read(0, source.shape[0], slice(2, 9), slice(3, 20))
    np.testing.assert_array_equal(part, values[:, 2:9, 3:20])
    return values


def zarr3(folder, values, names):
    array = zarr.create_array(folder / "a.zarr", data=values, dimension_names=names, zarr_format=3)
    return folder / "a.zarr" if array is not None else None


def zarr2_xarray(folder, values, names):
    array = zarr.create_array(folder / "a.zarr", data=values, zarr_format=2, attributes={})
    array.attrs["_ARRAY_DIMENSIONS"] = list(names)
    return folder / "a.zarr"


def ome(folder, values, names):
    axes = [{"name": a, **({"type": "space"} if a in "xyz" else {})} for a in names]
    datasets = [{"path": "0", "coordinateTransformations": [{"type": "scale", "scale": [1] * len(names)}]}]
    image = {"axes": axes, "datasets": datasets}
    group = zarr.open_group(
        folder / "a.zarr", mode="w", attributes={"ome": {"version": "0.5", "multiscales": [image]}}
    )
    group.create_array("0", data=values)
    return folder / "a.zarr"


def n5_axes(folder, values, names):
    return n5(folder, values, axes=list(names)[::-1])


def n5_cosem(folder, values, names):
    transform = {"axes": list(names), "scale": [1.0] * len(names), "units": ["nm"] * len(names)}
    return n5(folder, values, transform=transform)


def hdf5_axistags(folder, values, names):
    with h5py.File(folder / "a.h5", "w") as file:
        dataset = file.create_dataset("exported_data", data=values)
        dataset.attrs["axistags"] = json.dumps({"axes": [{"key": a, "typeFlags": 2} for a in names]})
    return folder / "a.h5"


def hdf5_labels(folder, values, names):
    with h5py.File(folder / "a.h5", "w") as file:
        dataset = file.create_dataset("data", data=values)
        for dim, name in zip(dataset.dims, names, strict=True):
            dim.label = name
    return folder / "a.h5"


WRITERS = [zarr3, zarr2_xarray, ome, n5_axes, n5_cosem, hdf5_axistags, hdf5_labels]


@pytest.mark.parametrize(
    ("write", "names"),
    [*product(WRITERS, ["yxz", "xyzc"]), *product([zarr3], ["zyx", "xyz", "czyx", "tczyx", "zyxc"])],
)
def test_named_axes_are_honoured(tmp_path, write, names):
    values = VOLUME[None, None].transpose(["tczyx".index(a) for a in names] + [
        i for i, a in enumerate("tczyx") if a not in names
    ]).reshape([dict(zip("tczyx", (1, 1, *VOLUME.shape), strict=True))[a] for a in names])  # fmt: skip
    location = write(tmp_path, np.ascontiguousarray(values), names)
    np.testing.assert_array_equal(contents(location), VOLUME)


@pytest.mark.parametrize("write", WRITERS)
def test_channel_must_be_chosen_explicitly(tmp_path, write):
    location = write(tmp_path, np.stack([VOLUME, VOLUME[::-1], VOLUME + 1]), "czyx")
    with pytest.raises(DataError, match=r"3 channels.*`channel`"):
        opened(location)
    np.testing.assert_array_equal(contents(location, channel=1), VOLUME[::-1])
    with pytest.raises(DataError, match="`channel` is 3"):
        opened(location, channel=3)


@pytest.mark.parametrize(
    ("names", "stored"),
    [
        (("x", None, "z"), XYZ), (("x", "y", None), XYZ), ((None, "y", "x"), VOLUME),
        (("c", None, None), VOLUME[:1]), (("t", None, None, None), VOLUME[None]),
        (("p", "q", "r"), VOLUME), (("x", None, None), None),
    ],
)  # fmt: skip
def test_partial_axis_names_are_honoured(tmp_path, names, stored):
    zarr.create_array(tmp_path / "a.zarr", data=XYZ if stored is None else stored, dimension_names=names)
    if stored is None:
        with pytest.raises(DataError, match=r"32 along x.*`axes`"):
            opened(tmp_path / "a.zarr")
    else:
        np.testing.assert_array_equal(contents(tmp_path / "a.zarr"), VOLUME[: 1 if names[0] == "c" else None])


def test_axes_can_be_given_when_the_file_has_none(tmp_path):
    zarr.save_array(tmp_path / "a.zarr", XYZ)
    np.testing.assert_array_equal(contents(tmp_path / "a.zarr", axes="xyz"), VOLUME)
    with pytest.raises(DataError, match=r"'zyxc'.*32 x 24 x 5"):
        opened(tmp_path / "a.zarr", axes="zyxc")
    zarr.save_array(tmp_path / "b.zarr", np.zeros((64, 64, 3), np.uint8))
    with pytest.raises(DataError, match=r"64 x 64 x 3.*`axes: yxc`"):
        opened(tmp_path / "b.zarr")
    zarr.save_array(tmp_path / "d.zarr", np.ones((64, 64, 2), np.uint8))
    with pytest.raises(DataError, match=r"64 x 64 x 2.*`axes: yxc`"):
        opened(tmp_path / "d.zarr")
    assert opened(tmp_path / "d.zarr", axes="yxc", channel=1).shape == (1, 64, 64)
    zarr.save_array(tmp_path / "c.zarr", np.ones((2, 3, 5, 6), np.uint8))
    with pytest.raises(DataError, match=r"2 x 3 x 5 x 6.*`axes"):
        opened(tmp_path / "c.zarr")


@pytest.mark.parametrize("odd", [{"photometric": "miniswhite"}, {"compression": "zlib"}])
def test_odd_page_is_not_silently_dropped(tmp_path, odd):
    with tifffile.TiffWriter(tmp_path / "a.tif") as file:
        for z, plane in enumerate(VOLUME):
            file.write(plane, metadata=None, **({"photometric": "minisblack"} | (odd if z == 2 else {})))
    try:
        values = contents(tmp_path / "a.tif")
    except DataError as error:
        assert "photometric" in str(error)
    else:
        np.testing.assert_array_equal(values, VOLUME)


@pytest.mark.parametrize("order", ["xyz", "yxz", "zyx", "zxy", "xzy", "yzx"])
def test_mrc_axis_order_is_honoured(tmp_path, order):
    """`order` is that of columns, rows and sections, as in mapc, mapr and maps."""
    values = VOLUME.astype(np.int16).transpose(["zyx".index(a) for a in order[::-1]])
    with mrcfile.new(tmp_path / "a.mrc", np.ascontiguousarray(values)) as file:
        for key, axis in zip(("mapc", "mapr", "maps"), order, strict=True):
            file.header[key] = "xyz".index(axis) + 1
    np.testing.assert_array_equal(contents(tmp_path / "a.mrc"), VOLUME)


@pytest.mark.parametrize(
    ("values", "options", "reading", "expected"),
    [
        (IMAGEJ, {"imagej": True, "metadata": {"axes": "ZCYX"}}, {"channel": 1}, VOLUME[::-1]),
        (FRAMES, {"imagej": True, "metadata": {"axes": "TZYX"}}, {"timepoint": 1}, VOLUME[::-1]),
        (IMAGEJ, {"ome": True, "metadata": NAMED}, {"channel": "BSE"}, VOLUME[::-1]),
        (FRAMES, {"ome": True, "metadata": {"axes": "CZYX"}}, {"channel": 0}, VOLUME),
        (VOLUME, {"metadata": {"axes": "TYX"}}, {}, VOLUME),
        (VOLUME[None, :, None], {"imagej": True, "metadata": {"axes": "TZCYX"}}, {}, VOLUME),
        (VOLUME[..., None].repeat(3, -1), {"photometric": "rgb"}, {}, VOLUME),
        (VOLUME, TILED, {}, VOLUME),
    ],
)  # fmt: skip
def test_tiff_hyperstacks_are_read(tmp_path, values, options, reading, expected):
    options.setdefault("photometric", "minisblack")
    tifffile.imwrite(tmp_path / "a.tif", values, **options)
    np.testing.assert_array_equal(contents(tmp_path / "a.tif", **reading), expected)
    if reading:
        with pytest.raises(DataError, match=f"`{next(iter(reading))}`"):
            opened(tmp_path / "a.tif")


def test_ome_plane_order_follows_tiffdata(tmp_path):
    """Pages in order of acquisition, with TiffData that assign slices to them."""
    order = [3, 1, 4, 0, 2]
    data = "".join(
        f'<TiffData IFD="{page}" FirstZ="{z}" FirstC="0" FirstT="0" PlaneCount="1"/>'
        for page, z in enumerate(order)
    )
    xml = (
        '<?xml version="1.0"?><OME xmlns="http://www.openmicroscopy.org/Schemas/OME/2016-06">'
        '<Image ID="Image:0">'
        '<Pixels ID="Pixels:0" DimensionOrder="XYZCT" Type="uint8" SizeX="32" SizeY="24" SizeZ="5" SizeC="1" '
        f'SizeT="1"><Channel ID="Channel:0:0" SamplesPerPixel="1"/>{data}</Pixels></Image></OME>'
    )
    with tifffile.TiffWriter(tmp_path / "a.ome.tif") as tif:
        for page, z in enumerate(order):
            tif.write(VOLUME[z], metadata=None, description=xml if page == 0 else None)
    np.testing.assert_array_equal(contents(tmp_path / "a.ome.tif"), VOLUME)


def test_ome_tiff_positions_are_selected(tmp_path):
    with tifffile.TiffWriter(tmp_path / "a.ome.tif", ome=True) as tif:
        tif.write(VOLUME, photometric="minisblack", metadata={"axes": "ZYX", "Name": "left"})
        tif.write(VOLUME[::-1], photometric="minisblack", metadata={"axes": "ZYX", "Name": "right"})
    with pytest.raises(DataError, match=r"'left'.*'right'.*`series`"):
        opened(tmp_path / "a.ome.tif")
    for choice in (1, "1", "right"):
        np.testing.assert_array_equal(contents(tmp_path / "a.ome.tif", series=choice), VOLUME[::-1])
    with pytest.raises(DataError, match=r"'middle'.*'left'.*'right'"):
        opened(tmp_path / "a.ome.tif", series="middle")


@pytest.mark.parametrize("below", ["subifd", "reduced", "unmarked", "thumbnail"])
def test_overview_pages_are_not_slices(tmp_path, below):
    """A pyramid in SubIFDs, or in pages marked as reduced or not marked, or a thumbnail of another type."""
    half, image = VOLUME[0, ::2, ::2], VOLUME[0]
    with tifffile.TiffWriter(tmp_path / "a.tif") as tif:
        if below == "subifd":
            tif.write(image, subifds=1, metadata=None)
            tif.write(half, subfiletype=1, metadata=None)
        else:
            tif.write(image, metadata=None)
            small = half[..., None].repeat(3, -1) if below == "thumbnail" else half
            options = {"subfiletype": 1} if below == "reduced" else {}
            tif.write(
                small, photometric="rgb" if below == "thumbnail" else "minisblack", metadata=None, **options
            )
    np.testing.assert_array_equal(contents(tmp_path / "a.tif")[0], image)
    if below == "subifd":
        np.testing.assert_array_equal(contents(tmp_path / "a.tif", level=1)[0], half)
        with pytest.raises(DataError, match="`level` is 2"):
            opened(tmp_path / "a.tif", level=2)


@pytest.mark.parametrize("code", range(1, 9))
def test_rotated_image_is_read_upright(tmp_path, code):
    image = VOLUME[0]
    stored = {
        1: image, 2: image[:, ::-1], 3: image[::-1, ::-1], 4: image[::-1],
        5: image.T, 6: image.T[::-1], 7: image.T[::-1, ::-1], 8: image.T[:, ::-1],
    }[code]  # fmt: skip
    tifffile.imwrite(tmp_path / "a.tif", stored, metadata=None, extratags=[(274, 3, 1, code, True)])
    from PIL import Image, ImageOps

    picture = Image.fromarray(stored)  # another program's opinion; its TIFF reader gets 5 to 8 wrong
    picture.getexif()[274] = code
    np.testing.assert_array_equal(np.asarray(ImageOps.exif_transpose(picture)), image)
    np.testing.assert_array_equal(contents(tmp_path / "a.tif")[0], image)


@pytest.mark.parametrize("dtype", ["uint8", "uint16", "int16", "float32", "bool"])
def test_min_is_white_values_are_inverted(tmp_path, dtype):
    image = (VOLUME[0] > 100) if dtype == "bool" else VOLUME[0].astype(dtype) * 3
    stored = {"float32": lambda: -image, "bool": lambda: ~image}.get(dtype, lambda: ~image)()
    tifffile.imwrite(tmp_path / "a.tif", stored, photometric="miniswhite", metadata=None)
    np.testing.assert_array_equal(contents(tmp_path / "a.tif")[0], image)
    for z in range(3):  # one slice of a series was saved so
        white = z == 1
        name = tmp_path / "series" / f"{z}.tif"
        name.parent.mkdir(exist_ok=True)
        options = {"photometric": "miniswhite" if white else "minisblack", "metadata": None}
        tifffile.imwrite(name, stored if white else image, **options)
    assert (contents(tmp_path / "series") == image).all()


def test_scenes_and_channels_of_czi_are_chosen(tmp_path):
    scenes = czi(tmp_path, VOLUME, channels=2, scenes=2)
    with pytest.raises(DataError, match=r"2 images.*`series`"):
        opened(scenes)
    with pytest.raises(DataError, match="2 channels"):
        opened(scenes, series=1)
    np.testing.assert_array_equal(contents(scenes, series=1, channel=1), VOLUME + 2)


def test_layer_bounds_and_channels_are_honoured(tmp_path):
    location = webknossos(tmp_path, VOLUME)
    np.testing.assert_array_equal(contents(location), VOLUME)
    with pytest.raises(DataError, match=r"'nuclei'.*'color'.*segmentation"):
        opened(location, series="nuclei")
    file = imaris(tmp_path, VOLUME, channels=2)
    np.testing.assert_array_equal(contents(file, channel=1), VOLUME + 1)
    with pytest.raises(DataError, match="2 channels"):
        opened(file)


def test_source_can_be_cropped(tmp_path):
    tifffile.imwrite(tmp_path / "a.tif", VOLUME, photometric="minisblack")
    source = opened(tmp_path / "a.tif", crop=Crop(z=(1, 4), y=(2, 20)))
    assert source.shape == (3, 18, 32) and "slice 1 " in source.where(0)
    np.testing.assert_array_equal(source.read(1, 3, slice(4, 9), slice(5, 9)), VOLUME[2:4, 6:11, 5:9])
    with pytest.raises(DataError, match=r"`crop`.* 9.* 5"):
        opened(tmp_path / "a.tif", crop=Crop(z=(1, 9)))
