"""Outputs keep their size, axis order, type and origin when read by the library of their format."""

import json
import sys
from contextlib import ExitStack
from importlib import import_module
from pathlib import Path

import h5py
import mrcfile
import numpy as np
import pytest
import tensorstore as ts
import tifffile
import zarr
from PIL import Image

from emdiffuse.config.reading import Reading
from emdiffuse.readers import open_source
from emdiffuse.runtime.errors import ConfigError, DataError, EmdiffuseError, InUseError, OutputError
from emdiffuse.runtime.files.replacing import overwrite_option
from emdiffuse.stores.facts import DisplayHints
from emdiffuse.stores.placement import GridStep, Placement
from emdiffuse.writers import VolumeFormat, format_of, require_writable, write
from emdiffuse.writers.export import export_volume
from emdiffuse.writers.output_image import OutputImage
from emdiffuse.writers.stamps import make_stamp
from emdiffuse.writers.views import resample_voxels

SIZE, PLACE = (30.0, 8.0, 4.0), (3015.0, 1004.0, 2002.0)
VALUES = np.random.default_rng(0).integers(900, 5000, (5, 90, 140), np.uint16)
PICTURE = OutputImage(
    VALUES,
    SIZE,
    PLACE,
    display=DisplayHints(window=(1000, 4000), channel="BSE"),
    name="cut",
    history="made by a test",
)
MOVIE = OutputImage(VALUES, (None, 8, 8), display=DisplayHints(frames=True, interval=0.5), volume=False)


def of_tiff(path):
    with tifffile.TiffFile(path) as tif:
        metadata = tif.imagej_metadata
        x, y = (tif.pages.first.tags[key].value for key in ("XResolution", "YResolution"))
        sizes = 1000 * np.array([metadata["spacing"], y[1] / y[0], x[1] / x[0]])
        place = [-metadata[f"{axis}origin"] * size for axis, size in zip("zyx", sizes, strict=True)]
        assert metadata["unit"] == "micron" and (metadata["min"], metadata["max"]) == (1000, 4000)
        return tif.asarray(), tif.series[0].axes, sizes, place


def of_ome_tiff(path):
    with tifffile.TiffFile(path) as tif:
        pixels = tifffile.xml2dict(tif.ome_metadata)["OME"]["Image"]["Pixels"]
        assert pixels["Channel"]["Name"] == "BSE" and pixels["PhysicalSizeXUnit"] == "nm"
        sizes = [pixels[f"PhysicalSize{axis}"] for axis in "ZYX"]
        place = [pixels["Plane"][0][f"Position{axis}"] for axis in "ZYX"]
        return tif.asarray(), tif.series[0].axes, sizes, place


def of_zarr(path):
    """Read by the validator of the specification, and by ome-zarr-py."""
    from ome_zarr.io import parse_url
    from ome_zarr.reader import Reader
    from ome_zarr_models import open_ome_zarr

    result = open_ome_zarr(zarr.open_group(path, mode="r"))
    image = getattr(result.attributes, "ome", result.attributes)
    (node,) = Reader(parse_url(path))()
    assert node.metadata["contrast_limits"] == [[1000, 4000]]
    axes = "".join(axis["name"] for axis in node.metadata["axes"])
    scale, shift = image.multiscales[0].datasets[0].coordinateTransformations
    return np.asarray(node.data[0]), axes, scale.scale, shift.translation


def of_mrc(path):
    assert mrcfile.validate(path)
    with mrcfile.open(path) as file:
        assert file.is_volume() and file.header.dmax == VALUES.max()
        sizes = [float(file.voxel_size[axis]) / 10 for axis in "zyx"]
        place = [float(file.header.origin[axis]) / 10 for axis in "zyx"]
        return file.data[:, ::-1], "zyx", sizes, place


def of_hdf5(path):
    with h5py.File(path) as file:
        data = file["raw"]
        axes = "".join(axis["key"] for axis in json.loads(data.attrs["axistags"])["axes"])
        np.testing.assert_allclose(data.attrs["element_size_um"], np.array(SIZE) / 1000)
        return data[:], axes, data.attrs["resolution"], data.attrs["offset"]


def of_precomputed(path):
    from cloudvolume import CloudVolume

    volume = CloudVolume(f"precomputed://file://{path}", progress=False)
    size = np.array(volume.resolution[::-1], float)
    return np.asarray(volume[..., 0])[..., 0].T, "zyx", size, (volume.voxel_offset[::-1] + 0.5) * size


def of_tensorstore(path):
    store = ts.open({"driver": "neuroglancer_precomputed", "kvstore": path.as_uri() + "/"}).result()[..., 0].T
    size = np.array([unit.multiplier for unit in store.dimension_units])
    return store.read().result(), "".join(store.domain.labels), size, (np.array(store.origin) + 0.5) * size


FORMATS = {
    "a.tif": (of_tiff, None), "a.ome.tif": (of_ome_tiff, None), "a.mrc": (of_mrc, None),
    "a.h5": (of_hdf5, None), "a.ome.zarr": (of_zarr, None), "a.precomputed": (of_tensorstore, None),
    "old.ome.zarr": (of_zarr, VolumeFormat.ome_zarr_old), "cloud.precomputed": (of_precomputed, None),
}  # fmt: skip
SLOW_TO_IMPORT = pytest.param("cloud.precomputed", marks=pytest.mark.slow)


@pytest.mark.parametrize("name", [*list(FORMATS)[:-1], SLOW_TO_IMPORT])
def test_output_opens_in_the_library_of_its_format(name, tmp_path):
    read, format = FORMATS[name]
    write(tmp_path / name, PICTURE, format)
    values, axes, size, place = read(tmp_path / name)
    assert values.dtype == VALUES.dtype and axes.lower() == "zyx"
    np.testing.assert_array_equal(values, VALUES)
    np.testing.assert_allclose(size, SIZE, rtol=1e-6)
    np.testing.assert_allclose(place, PLACE, atol=1e-3)
    again = open_source(f"precomputed://{tmp_path / name}" if "precomputed" in name else str(tmp_path / name))
    np.testing.assert_allclose(again.voxel_size, SIZE, rtol=1e-6)
    np.testing.assert_allclose(again.translation, PLACE, atol=1e-3)


@pytest.mark.exhaustive
@pytest.mark.parametrize("name", ["a.ome.tif", "a.ome.zarr", "old.ome.zarr"])
def test_bioio_reads_the_same_as_the_libraries_below_it(name, tmp_path):
    write(tmp_path / name, PICTURE, FORMATS[name][1])
    image = import_module("bioio_ome_zarr" if "zarr" in name else "bioio_ome_tiff").Reader(tmp_path / name)
    np.testing.assert_array_equal(image.get_image_data("ZYX"), VALUES)
    assert image.channel_names == ["BSE"] and image.scale.Z == 30


@pytest.mark.parametrize("name", ["a.tif", "a.mrc", "a.h5", "a.ome.zarr", "a.precomputed", "a.png"])
def test_output_records_where_it_lies_in_its_raw_data(name, tmp_path):
    values = VALUES[2:3, 3:12, 4:18]
    crop = GridStep(shape=values.shape, start=(2, 3, 4))
    placement = Placement(raw={"shape": VALUES.shape}).then(crop)
    write(tmp_path / name, OutputImage(values, SIZE, placement=placement))
    assert open_source(tmp_path / name).placement.earlier == placement


def test_frames_are_written_as_a_time_axis(tmp_path):
    write(tmp_path / "a.tif", MOVIE)
    write(tmp_path / "a.ome.tif", MOVIE)
    write(tmp_path / "a.ome.zarr", MOVIE)
    with tifffile.TiffFile(tmp_path / "a.tif") as tif:
        assert tif.series[0].axes == "TYX" and tif.imagej_metadata["finterval"] == 0.5
    with tifffile.TiffFile(tmp_path / "a.ome.tif") as tif:
        assert tif.series[0].axes == "TYX"
    image = zarr.open_group(tmp_path / "a.ome.zarr", mode="r").attrs["ome"]["multiscales"][0]
    assert image["axes"][0] == {"name": "t", "type": "time", "unit": "second"}
    assert image["datasets"][1]["coordinateTransformations"][0]["scale"] == [0.5, 16, 16]
    assert zarr.open_array(tmp_path / "a.ome.zarr/1").shape[0] == 5, "no mean of two frames"


@pytest.mark.parametrize(("dtype", "hot"), [(np.uint16, 65535), (np.float32, 1e9)])
def test_dead_and_hot_pixels_do_not_compress_the_grey_levels(specimen, tmp_path, dtype, hot):
    camera = 30_000 + 12 * specimen[:5, :64, :64].astype(dtype)
    camera[2, 3, 4:6] = 0, hot
    tifffile.imwrite(tmp_path / "a.tif", camera)
    export_volume(tmp_path / "a.tif", tmp_path / "b.tif", bits=8)
    assert np.ptp(np.percentile(tifffile.imread(tmp_path / "b.tif"), (1, 99))) > 150


def test_export_has_the_requested_voxel_size_bit_depth_and_range(tmp_path):
    write(tmp_path / "a.ome.zarr", PICTURE)
    export_volume(tmp_path / "a.ome.zarr", tmp_path / "b.h5", None, 8, (1000, 4000), (16, 16, 16))
    with h5py.File(tmp_path / "b.h5") as file:
        values, size, place = file["raw"][:], file["raw"].attrs["resolution"], file["raw"].attrs["offset"]
    assert values.shape == (9, 45, 35) and values.dtype == np.uint8
    np.testing.assert_allclose(size, (16, 16, 16))
    np.testing.assert_allclose(place, (3008, 1008, 2008))  # half a new voxel from the same corner
    wanted = (VALUES[0, :2, :4].mean() - 1000) / 3000 * 255
    assert abs(values[0, 0, 0] - wanted) < 12, "the first voxel lies half in the first slice"
    export_volume(tmp_path / "a.ome.zarr", tmp_path / "b.tif", bits=8)
    with tifffile.TiffFile(tmp_path / "b.tif") as tif:
        assert "0 stands for 1000, 255 for 4000" in tif.imagej_metadata["Info"]


@pytest.mark.parametrize("step", [0.5, 0.8, 1.0, 1.6, 3.0])
def test_resampled_voxels_keep_a_ramp_in_place(step):
    ramp = np.broadcast_to(np.arange(60, dtype=np.float32), (4, 20, 60))
    result = resample_voxels(ramp, (1.0, 1.0, step))
    values = result[:, :, :]
    middle = slice(5, -5)
    centres = (np.arange(result.shape[2]) + 0.5) * step - 0.5
    np.testing.assert_allclose(values[0, 0, middle], centres[middle], atol=0.1 if step > 1 else 1e-4)
    np.testing.assert_array_equal(result[1:2, 3:9, 7:19], values[1:2, 3:9, 7:19])


def test_invalid_output_is_refused_and_leaves_nothing(tmp_path):
    odd = OutputImage(VALUES[:1].astype(np.float64))
    for name, error in (("a.mrc", DataError), ("a.precomputed", DataError), ("a.png", EmdiffuseError)):
        with pytest.raises(error):
            write(tmp_path / name, odd)
    assert not list(tmp_path.iterdir())
    (tmp_path / "mine.h5").write_bytes(b"mine")
    tifffile.imwrite(tmp_path / "raw.tif", VALUES)
    with pytest.raises(OutputError, match="not written by emdiffuse; move it"), overwrite_option(False):
        export_volume(tmp_path / "raw.tif", tmp_path / "mine.h5")
    assert (tmp_path / "mine.h5").read_bytes() == b"mine"


def test_result_never_takes_the_place_of_its_own_input(tmp_path):
    raw, result = tmp_path / "raw.tif", tmp_path / "result.tif"
    write(raw, PICTURE)
    write(result, OutputImage(VALUES, history=str(make_stamp(raw, result))))
    require_writable(result, [raw])
    with pytest.raises(OutputError, match=r"result\.tif was made from this"):
        require_writable(raw, [result])


@pytest.mark.parametrize(("name", "library"), [("a.mrc", "mrcfile"), ("a.h5", "h5py")])
def test_missing_library_is_named_before_any_work(tmp_path, monkeypatch, name, library):
    monkeypatch.setitem(sys.modules, library, None)
    with pytest.raises(ConfigError, match=f"needs {library}"):
        require_writable(tmp_path / name, [])


@pytest.mark.parametrize("offset", [3, -5])
def test_all_precomputed_levels_show_an_edge_at_the_same_position(tmp_path, offset):
    edge = np.broadcast_to(np.where(np.arange(600) + offset < 512, 0, 200).astype(np.uint8), (2, 8, 600))
    write(tmp_path / "a.ome.zarr", OutputImage(edge, (8.0, 8.0, 8.0), (4.0, 28.0, 8.0 * offset + 4)))
    export_volume(tmp_path / "a.ome.zarr", tmp_path / "a.precomputed", labels=False)
    for level in range(3):
        source = open_source(str(tmp_path / "a.precomputed"), reading=Reading(level=level))
        row = source.read(0, 1)[0, 0]
        assert set(row) == {0, 200}
        assert source.translation[2] + (row.argmax() - 0.5) * source.voxel_size[2] == 512 * 8


def test_links_and_labels_in_hdf5_stay_unless_the_image_moves(tmp_path):
    path = tmp_path / "a.h5"
    assert write(path, PICTURE) == "written"
    with h5py.File(path, "a") as file:
        file["labels@2"], file["image"] = [1, 2], h5py.SoftLink("/raw")
        file["mask"] = h5py.ExternalLink("elsewhere.h5", "/mask")
    assert write(path, PICTURE) == "replaced"
    with h5py.File(path) as file:
        assert list(file["labels@2"]) == [1, 2] and file["image"] == file["raw"]
        assert file.get("mask", getlink=True).filename == "elsewhere.h5"
    with pytest.raises(OutputError, match="image"):
        write(path, OutputImage(VALUES, SIZE))


def test_unknown_extension_is_refused_with_the_known_ones():
    assert (format_of(Path("a.TIFF")), format_of(Path("a"))) == (VolumeFormat.tiff, VolumeFormat.tiff_slices)
    for name in ("a.jpg", ".."):
        with pytest.raises(ConfigError, match=r"\.tif, \.mrc, \.h5, \.zarr, \.precomputed, \.png, or none"):
            format_of(Path(name))


def test_png_holds_one_image_with_its_history(tmp_path):
    with pytest.raises(DataError, match="a PNG holds one image"):
        write(tmp_path / "a.png", PICTURE)
    write(tmp_path / "a.png", OutputImage(VALUES[:1], SIZE, history="made"))
    with Image.open(tmp_path / "a.png") as saved:
        assert (saved.info["Software"], saved.info["Description"]) == ("emdiffuse", "made")
        np.testing.assert_array_equal(saved, VALUES[0])


@pytest.mark.parametrize("keep", [False, True])
def test_result_gets_another_name_on_request_if_the_output_is_opened_meanwhile(tmp_path, keep):
    class OpenedMeanwhile(np.ndarray):
        def __getitem__(self, box):
            programs.enter_context(h5py.File(path, "r+"))
            return VALUES[box]

    path = tmp_path / "a.h5"
    write(path, PICTURE)
    with ExitStack() as programs, pytest.raises(InUseError):
        write(path, OutputImage(VALUES.view(OpenedMeanwhile)), keep=keep)
    assert (tmp_path / "a-2.h5").exists() == keep
