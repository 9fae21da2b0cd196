"""Metadata in the dialects of each format, tested on small files written by reference libraries."""

import gzip
import itertools
import json
import struct

import h5py
import imagecodecs
import mrcfile
import nrrd
import numpy as np
import programs
import pytest
import tensorstore as ts
import tifffile
import xarray
import xxhash
import zarr
from hypothesis import given, settings
from hypothesis import strategies as st
from microscope_files import amira, fibsem
from PIL import Image
from rsciio.emd import file_reader, file_writer
from serving import served_folder
from zarr.codecs.numcodecs import Delta

from emdiffuse.config.reading import Crop, Reading
from emdiffuse.readers import open_source
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.readers.formats.amira import decode_run_lengths
from emdiffuse.readers.formats.n5 import LZ4_CHECKSUM_SEED, decode_lz4_stream
from emdiffuse.readers.formats.webknossos import morton_index
from emdiffuse.readers.resampled import SquarePixelSource
from emdiffuse.runtime.errors import DataError
from emdiffuse.writers import write
from emdiffuse.writers.output_image import OutputImage

VOLUME = np.random.default_rng(0).integers(1, 250, (6, 40, 48)).astype(np.uint8)
SIZE = pytest.approx((40, 8, 8))


def read(place, expected=None, **reading):
    source = open_source(str(place), reading=Reading(**reading))
    np.testing.assert_array_equal(source.read(0, source.shape[0]), VOLUME if expected is None else expected)
    return source


def test_berkeley_emd_agrees_with_rosettasciio(tmp_path):
    sides = (("z", 6, 40.0, 0.0), ("y", 40, 8.0, 16.0), ("x", 48, 8.0, 24.0))
    axes = [
        {
            "name": a,
            "size": n,
            "scale": step,
            "offset": at,
            "units": "nm",
            "navigate": a == "z",
            "index_in_array": i,
        }
        for i, (a, n, step, at) in enumerate(sides)
    ]
    header = {"metadata": {"General": {"title": "a"}, "Signal": {}}, "original_metadata": {}}
    file_writer(str(tmp_path / "a.emd"), {"data": VOLUME, "axes": axes, **header})
    source = read(tmp_path / "a.emd", file_reader(str(tmp_path / "a.emd"))[0]["data"])
    assert (source.voxel_size, source.translation) == (SIZE, pytest.approx((0, 16, 24)))


def velox(path, images, displays=None):
    """Write a file of Velox: `images` by name of their detector, which is None for computed images."""
    with h5py.File(path, "w") as file:
        for i, (name, values) in enumerate(images):
            result = {"PixelSize": {"width": "8e-9", "height": "8e-9"}, "PixelUnitX": "m"}
            result |= {"Detector": "SuperX"} if name is None else {"DetectorIndex": str(i)}
            detectors = {
                f"Detector-{j}": {"DetectorName": known} for j, (known, _) in enumerate(images) if known
            }
            text = json.dumps({"BinaryResult": result, "Detectors": detectors, "Scan": {"FrameTime": "1.5"}})
            group = file.create_group(f"Data/Image/{i}")
            group["Data"] = np.moveaxis(values, 0, -1)
            stored = np.frombuffer(text.encode().ljust(600, b"\0"), np.uint8)
            group["Metadata"] = np.repeat(stored[:, None], len(values), 1)
        for group, entries in (displays or {}).items():
            for i, entry in enumerate(entries):
                file[f"{group}/{i}"] = np.array([json.dumps(entry).encode()], object).astype(
                    h5py.string_dtype()
                )
    return path


def test_velox_detectors_are_separate_images(tmp_path):
    path = velox(tmp_path / "a.emd", [("HAADF", VOLUME), ("BF", VOLUME + 1)])
    with pytest.raises(DataError, match=r"'HAADF'.*'BF'.*`series`"):
        read(path)
    source = read(path, VOLUME + 1, series="BF")
    assert (source.voxel_size, source.frames, source.interval) == (pytest.approx((None, 8, 8)), True, 1.5)


@pytest.mark.parametrize(
    "displays",
    [
        {
            "Displays/ImageDisplay": [{"id": "Ca", "data": "/SharedProperties/ImageSeriesDataReference/0"}],
            "SharedProperties/ImageSeriesDataReference": [{"dataPath": "/Data/Image/1"}],
        },
        {"Presentation/Displays/ImageDisplay": [{"dataPath": "/Data/Image/1", "display": {"label": "Ca"}}]},
        {"Operations/StemInputOperation": [{"dataPath": "/Data/Image/1", "detector": "Ca"}]},
    ],
)
def test_velox_element_maps_keep_their_display_names(tmp_path, displays):
    path = velox(tmp_path / "a.emd", [("BF", VOLUME), (None, VOLUME + 1)], displays)
    read(path, series="BF")
    assert read(path, VOLUME + 1, series="Ca").channel == "Ca"


@pytest.mark.parametrize(("unit", "refused"), [("eV", "spectra"), ("1/nm", "Fourier")])
def test_non_spatial_axes_are_refused(tmp_path, unit, refused):
    with h5py.File(tmp_path / "a.emd", "w") as file:
        group = file.create_group("data/a")
        group.attrs["emd_group_type"] = 1
        group["data"] = VOLUME
        for i, length in enumerate(VOLUME.shape, 1):
            group[f"dim{i}"] = np.arange(length) * 2.0
            group[f"dim{i}"].attrs.update(name="EYX"[i - 1], units=unit if i == 1 or unit == "1/nm" else "nm")
    with pytest.raises(DataError, match=refused):
        read(tmp_path / "a.emd")


def test_czi_z_index_may_start_anywhere(tmp_path):
    programs.require("pylibCZIrw")
    from pylibCZIrw import czi

    with czi.create_czi(str(tmp_path / "a.czi")) as file:
        for z, plane in enumerate(VOLUME, 5):
            file.write(data=plane[..., None], plane={"Z": z, "C": 0, "T": 0}, location=(100, 50))
    read(tmp_path / "a.czi")


def test_bigdataviewer_pixels_are_unsigned_and_levels_have_sizes(tmp_path):
    values = VOLUME.astype(np.uint16) * 250
    with h5py.File(tmp_path / "a.h5", "w") as file:
        file["s00/resolutions"] = np.array([[1, 1, 1], [2, 2, 1]], float)
        file["t00000/s00/0/cells"] = values.view(np.int16)
        file["t00000/s00/1/cells"] = values[:, ::2, ::2].copy().view(np.int16)
    size = "<voxelSize><unit>nm</unit><size>8 8 40</size></voxelSize>"
    (tmp_path / "a.xml").write_text(f"<SpimData><ViewSetup><id>0</id>{size}</ViewSetup></SpimData>")
    assert read(tmp_path / "a.h5", values).voxel_size == SIZE
    coarse = read(tmp_path / "a.h5", values[:, ::2, ::2], level=1)
    assert (coarse.voxel_size, coarse.translation) == (pytest.approx((40, 16, 16)), pytest.approx((0, 4, 4)))


def test_mrc_origin_follows_its_grid_start(tmp_path):
    with mrcfile.new(tmp_path / "a.mrc", VOLUME.astype(np.int16)) as file:
        file.voxel_size = (80, 80, 400)
        file.header.nxstart, file.header.nystart, file.header.nzstart = 10, 20, -3
    source = read(tmp_path / "a.mrc")
    assert not source.upright and source.translation == pytest.approx((-120, 160, 80))
    with mrcfile.open(tmp_path / "a.mrc", "r+") as file:
        file.header.mapc, file.header.mapr, file.header.maps = 2, 1, 3  # the columns are along y
        file.header.cella = (80 * VOLUME.shape[1], 80 * VOLUME.shape[2], 400 * VOLUME.shape[0])
        file.header.mx, file.header.my = VOLUME.shape[1], VOLUME.shape[2]
    assert read(tmp_path / "a.mrc", VOLUME.swapaxes(1, 2)).translation == pytest.approx((-120, 80, 160))
    with mrcfile.open(tmp_path / "a.mrc", "r+") as file:
        file.header.origin = (0, 50, 0)
    assert read(tmp_path / "a.mrc", VOLUME.swapaxes(1, 2)).translation == pytest.approx((0, 5, 0))


@pytest.mark.parametrize(
    ("signs", "encoding"),
    [
        *itertools.product(itertools.product((1, -1), repeat=3), ["raw"]),
        *itertools.product([(1, 1, 1), (-1, 1, -1)], ["gzip", "text"]),
    ],
)
def test_nrrd_voxels_follow_the_header_geometry(tmp_path, signs, encoding):
    """The centre of sample (i, j, k) is at origin + i * first + j * second + k * third direction."""
    directions = np.array([[0, 8, 0], [0, 0, 40], [8, 0, 0]]) * np.array(signs)[:, None]  # y, z, x
    origin = np.array([100.0, 200.0, 300.0])
    header = {"space directions": directions, "space origin": origin, "space units": ["nm"] * 3}
    nrrd.write(str(tmp_path / "a.nrrd"), VOLUME, {**header, "encoding": encoding}, index_order="F")
    source = open_source(str(tmp_path / "a.nrrd"))
    values, first = source.read(0, source.shape[0]), source.translation
    assert source.voxel_size == SIZE
    indices = np.stack(np.indices(VOLUME.shape), -1).reshape(-1, 3)
    positions = (indices @ directions + origin)[:, ::-1] * source.directions.signs
    z, y, x = np.round((positions - first) / source.voxel_size).astype(int).T
    np.testing.assert_array_equal(values[z, y, x], VOLUME.reshape(-1))
    part = source.read(1, 3, slice(2, 5), slice(1, 4))
    np.testing.assert_array_equal(part, values[1:3, 2:5, 1:4])


def test_nrrd_kinds_and_directions_are_honoured(tmp_path):
    directions = np.array([[np.nan] * 3, [0, 0, 40], [0, 8, 0], [8, 0, 0]])  # channels first, then z, y and x
    header = {"kinds": ["list", *["domain"] * 3], "space directions": directions, "space units": ["nm"] * 3}
    nrrd.write(str(tmp_path / "a.nrrd"), np.stack([VOLUME, VOLUME + 1]), header, index_order="F")
    assert read(tmp_path / "a.nrrd", VOLUME + 1, channel=1).voxel_size == SIZE
    with pytest.raises(DataError, match="2 channels"):
        read(tmp_path / "a.nrrd")
    for name, options in (
        ("b.nhdr", {"detached_header": True}),
        ("c.nrrd", {"header": {"encoding": "text"}}),
    ):
        nrrd.write(str(tmp_path / name), VOLUME, index_order="C", **options)
        read(tmp_path / name)


def test_fib_sem_detectors_follow_the_header_flags(tmp_path):
    file = fibsem(tmp_path / "a.dat", VOLUME[0][..., None])
    content = bytearray(file.read_bytes())
    content[151:155] = 0, 1, 0, 0
    file.write_bytes(content)
    assert read(file, VOLUME[:1], channel="ESB").channel == "ESB"
    with pytest.raises(DataError, match=r"`channel`.*'InLens'"):
        read(file, channel="InLens")


def test_slices_and_detectors_in_pages_are_distinguished(tmp_path):
    options = {"photometric": "minisblack", "metadata": None}
    tifffile.imwrite(tmp_path / "a.tif", VOLUME, planarconfig="separate", **options)  # all in one page
    read(tmp_path / "a.tif", axes="zyx")
    volume = VOLUME.repeat(4, 0)[:16]
    tifffile.imwrite(tmp_path / "b.tif", volume, volumetric=True, tile=(16, 16, 16), photometric="minisblack")
    read(tmp_path / "b.tif", volume)
    with tifffile.TiffWriter(tmp_path / "c.tif") as file:
        for plane, name in zip(VOLUME, ["SE2", "InLens"] * 3, strict=True):
            file.write(plane, metadata=None, extratags=[(285, "s", 0, name, True)])
    with pytest.raises(DataError, match=r"SE2, InLens.*`channel`"):
        read(tmp_path / "c.tif")
    read(tmp_path / "c.tif", VOLUME[1::2], channel="InLens")
    with tifffile.TiffWriter(tmp_path / "d.tif") as file:  # with a photograph of the holder
        file.write(VOLUME[0], metadata=None)
        file.write(np.zeros((30, 20, 3), np.uint8), photometric="rgb", metadata=None)
    read(tmp_path / "d.tif", VOLUME[:1])


def test_hdf5_scales_and_xarray_coordinates_give_size_and_origin(tmp_path):
    sides = {
        a: np.arange(n) * step + 400 for a, n, step in zip("zyx", VOLUME.shape, (40.0, 8.0, 8.0), strict=True)
    }
    with h5py.File(tmp_path / "a.h5", "w") as file:
        file["raw"] = VOLUME
        for dimension, (axis, places) in zip(file["raw"].dims, sides.items(), strict=True):
            file[f"axes/{axis}"] = places
            file[f"axes/{axis}"].attrs["units"] = "nm"
            file[f"axes/{axis}"].make_scale(axis)
            dimension.attach_scale(file[f"axes/{axis}"])
    coordinates = {axis: (axis, places, {"units": "nm"}) for axis, places in sides.items()}
    array = ArraySource(xarray.DataArray(VOLUME, coordinates, list("zyx")))
    for source in (read(tmp_path / "a.h5"), array, SquarePixelSource(array, (40, 8, 8))):
        assert (source.voxel_size, source.translation) == (SIZE, pytest.approx((400, 400, 400)))
        assert (source.metadata == array.metadata) == (not source.files)


@pytest.mark.parametrize("ending", [".ome.zarr", ".precomputed", ".ome.tif"])
def test_levels_begin_at_the_same_edge(tmp_path, ending):
    place = tmp_path / f"a{ending}"
    size, corner = (40.0, 8.0, 8.0), (420.0, 84.0, 164.0)
    if ending == ".ome.tif":
        pixel = {f"PhysicalSize{a}": side for a, side in zip("ZYX", size, strict=True)}
        units = {f"PhysicalSize{a}Unit": "nm" for a in "ZYX"}
        planes = {f"Position{a}": [at] * 6 for a, at in zip("ZYX", corner, strict=True)}
        planes |= {f"Position{a}Unit": ["nm"] * 6 for a in "ZYX"}
        with tifffile.TiffWriter(place) as file:
            file.write(VOLUME, subifds=1, metadata={"axes": "ZYX", **pixel, **units, "Plane": planes})
            file.write(VOLUME[:, ::2, ::2], subfiletype=1)
    else:
        write(place, OutputImage(np.tile(VOLUME, (1, 8, 8)), size, corner))
    for level, inset in ((0, 0), (1, 4)):
        source = open_source(str(place), reading=Reading(level=level))
        assert source.voxel_size == pytest.approx((40, 8 + 2 * inset, 8 + 2 * inset))
        assert source.translation == pytest.approx((420, 84 + inset, 164 + inset))


def test_tiff_resolution_comes_from_the_selected_page(tmp_path):
    with tifffile.TiffWriter(tmp_path / "a.tif") as file:
        for step in (4, 1):
            per_inch = (2.54e7 / (8 * step),) * 2
            file.write(VOLUME[0, ::step, ::step], metadata=None, resolution=per_inch, resolutionunit="INCH")
    assert read(tmp_path / "a.tif", VOLUME[:1]).voxel_size == pytest.approx((None, 8, 8))


def test_origin_display_range_and_channel_are_passed_on(tmp_path):
    calibrated = {"axes": "ZYX", "unit": "nm", "spacing": -40, "min": 20, "max": 200, "xorigin": -10}
    tifffile.imwrite(tmp_path / "a.tif", VOLUME, imagej=True, resolution=(1 / 8, 1 / 8), metadata=calibrated)
    source = read(tmp_path / "a.tif", VOLUME[2:, :, 4:], crop=Crop(z=(2, 6), x=(4, 48)))
    assert (source.translation, source.display_range) == (pytest.approx((80, 0, 112)), (20, 200))
    assert source.voxel_size == SIZE
    pixel = {f"PhysicalSize{a}": 8 for a in "XY"} | {f"PhysicalSize{a}Unit": "nm" for a in "XY"}
    planes = {"Plane": {"PositionY": [2.0] * 6, "PositionYUnit": ["µm"] * 6}, "Channel": {"Name": "SE2"}}
    tifffile.imwrite(tmp_path / "b.ome.tif", VOLUME, metadata={"axes": "ZYX", **pixel, **planes})
    source = read(tmp_path / "b.ome.tif")
    assert (source.translation, source.channel) == (pytest.approx((0, 2000, 0)), "SE2")


@pytest.mark.parametrize("names", [["488", "0"], ["0", "1e3"]])
def test_channels_may_be_named_by_numbers(tmp_path, names):
    """A channel name takes precedence over an index."""
    metadata = {"axes": "CZYX", "Channel": {"Name": names}}
    tifffile.imwrite(tmp_path / "a.ome.tif", np.stack([VOLUME, VOLUME + 1]), metadata=metadata)
    for number, name in enumerate(names):
        assert read(tmp_path / "a.ome.tif", VOLUME + number, channel=name).channel == name


@pytest.mark.parametrize("bits", [12, 16])
def test_pictures_keep_their_bit_depth(tmp_path, bits):
    image = np.random.default_rng(0).integers(0, 2**bits, (24, 32)).astype(np.uint16)
    opaque = np.full_like(image, 65535)
    (tmp_path / "a.png").write_bytes(imagecodecs.png_encode(np.stack([image, opaque], -1)))
    Image.fromarray(image).save(tmp_path / "d.png", transparency=3)  # one grey value that is seen through
    (tmp_path / "b.jp2").write_bytes(imagecodecs.jpeg2k_encode(image, bitspersample=bits, reversible=True))
    (tmp_path / "c.pgm").write_bytes(b"P5\n# 1\n32 24\n%d\n" % (2**bits - 1) + image.astype(">u2").tobytes())
    for name in ("a.png", "b.jp2", "c.pgm", "d.png"):
        assert read(tmp_path / name, image[None]).dtype == np.uint16


def test_label_images_are_refused_in_every_format(tmp_path):
    numbers = VOLUME.astype(np.uint16)
    group = zarr.open_group(tmp_path / "a.zarr", mode="w", zarr_format=2)
    group.create_array("0", data=numbers)
    group.attrs.update({"multiscales": [{"datasets": [{"path": "0"}]}], "image-label": {}})
    nrrd.write(str(tmp_path / "b.nrrd"), numbers, {"Segment0_ID": "cell"}, index_order="C")
    amira(tmp_path / "c.am", VOLUME % 2)
    text = (
        (tmp_path / "c.am")
        .read_bytes()
        .replace(b"Parameters {", b"Parameters {\n  Materials { Cell { Id 1 } }")
    )
    (tmp_path / "c.am").write_bytes(text)
    text = amira(tmp_path / "d.am", VOLUME).read_bytes().replace(b"byte Data", b"byte Labels")
    (tmp_path / "d.am").write_bytes(text)
    for name in ("a.zarr", "a.zarr/0", "b.nrrd", "c.am", "d.am"):
        with pytest.raises(DataError, match=f"{name}: .*labels"):
            read(tmp_path / name)


def masked(folder, fmt):
    """Write an array of two shards, whose first one has a part with voxels, and an empty part."""
    values = np.zeros((16, 64, 32), np.uint8)
    values[:, :16], values[:, 32:] = 7, 9
    if fmt == "zarr":
        zarr.create_array(folder / "a.zarr", data=values, chunks=(16, 16, 32), shards=(16, 32, 32))
        return folder / "a.zarr", values, folder / "a.zarr/c/0/1/0"
    sharding = {
        "@type": "neuroglancer_uint64_sharded_v1",
        "preshift_bits": 0,
        "minishard_bits": 0,
        "shard_bits": 1,
    }
    sharding |= {"hash": "identity", "minishard_index_encoding": "raw", "data_encoding": "raw"}
    scale = {
        "size": [32, 64, 16],
        "resolution": [8, 8, 8],
        "chunk_size": [16] * 3,
        "encoding": "raw",
        "key": "s",
    }
    kind = {"type": "image", "data_type": "uint8", "num_channels": 1}
    spec = {
        "driver": "neuroglancer_precomputed",
        "kvstore": f"file://{folder}/p/",
        "multiscale_metadata": kind,
    }
    ts.open(spec | {"scale_metadata": scale | {"sharding": sharding}}, create=True).result()[..., 0] = (
        values.T
    )
    return folder / "p", values, folder / "p/s/1.shard"


@pytest.mark.parametrize("fmt", ["zarr", "precomputed"])
def test_omitted_chunk_is_empty_but_missing_shard_is_an_error(tmp_path, fmt):
    place, values, shard = masked(tmp_path, fmt)
    read(place, values)
    shard.unlink()
    with pytest.raises(DataError, match="`missing_chunks"):
        read(place)


def test_missing_remote_chunk_raises(tmp_path):
    _, values, shard = masked(tmp_path, "zarr")
    zarr.create_array(
        tmp_path / "my data/b.zarr", data=VOLUME, chunks=(6, 20, 48), filters=[Delta(dtype="u1")]
    )
    with served_folder(tmp_path) as address:
        read(f"{address}/a.zarr", values)
        read(f"{address}/my%20data/b.zarr")
        shard.unlink()
        (tmp_path / "my data/b.zarr/c/0/1/0").unlink()
        for name in ("a.zarr", "my%20data/b.zarr"):
            with pytest.raises(DataError, match=f"{name}: .*`missing_chunks"):
                read(f"{address}/{name}")


JAVA_LZ4 = """
4c5a34426c6f636b20250000004000000039647b03130001001301010013020100130301001304010013050100130601008007070707070707074c5a3442
6c6f636b1040000000400000001b564409000c2e64ae0e820aa85a20fcecf00a387ad23ebe54febc90787486ace6369a12a042f8c4a498a2c0f23a96068c
26d498705c5e749ede329a18aa500cdcc0bac84c5a34426c6f636b10000000000000000000000000"""
"""What LZ4BlockOutputStream of lz4-java 1.8 writes of the 128 bytes below, in parts of 64."""


def test_n5_written_by_java_is_read(tmp_path):
    noise = [(i * i * 31 + i * 7) // 3 % 256 for i in range(64)]  # which does not become smaller
    values = np.array([*np.repeat(np.arange(8), 8), *noise], np.uint8).reshape(2, 8, 8)
    known = {"dimensions": [8, 8, 2], "blockSize": [8, 8, 2], "dataType": "uint8"}
    block = struct.pack(">2H3I", 0, 3, 8, 8, 2)
    blosc = {"type": "blosc", "cname": "zstd", "clevel": 6, "shuffle": 0, "blocksize": 0, "nthreads": 1}
    for name, compression, content in (
        ("lz4", {"compression": {"type": "lz4", "blockSize": 64}}, bytes.fromhex(JAVA_LZ4)),
        ("blosc", {"compression": blosc}, imagecodecs.blosc_encode(values.tobytes(), compressor="zstd")),
        ("version0", {"compressionType": "gzip"}, gzip.compress(values.tobytes())),
    ):
        (tmp_path / f"{name}.n5/0/0").mkdir(parents=True)
        (tmp_path / f"{name}.n5/0/0/0").write_bytes(block + content)
        (tmp_path / f"{name}.n5/attributes.json").write_text(json.dumps(known | compression))
        read(tmp_path / f"{name}.n5", values)
    (tmp_path / "lz4.n5/0/0/0").write_bytes(block + bytes.fromhex(JAVA_LZ4)[:-60])
    with pytest.raises(DataError, match="truncated"):
        read(tmp_path / "lz4.n5")
    (tmp_path / "lz4.n5/0/0/0").write_bytes(block + bytes.fromhex(JAVA_LZ4.replace("0c2e64", "0c2e65")))
    with pytest.raises(DataError, match=r": .*checksum"):
        read(tmp_path / "lz4.n5")


@pytest.mark.parametrize("encoding", ["latin-1", "utf-8"])
def test_micro_sign_is_read_in_any_encoding(tmp_path, encoding):
    file = amira(tmp_path / "a.am", VOLUME, box=(0, 0.376, 0, 0.312, 0, 0.2))
    file.write_bytes(file.read_bytes().replace("µ".encode("latin-1"), "µ".encode(encoding), 1))
    assert read(file).voxel_size == SIZE


def test_amira_voxel_size_is_independent_of_where_the_box_begins(tmp_path):
    file = amira(tmp_path / "a.am", VOLUME, box=(1, 1.376, -2, -1.688, 3, 3.2))
    assert read(file).voxel_size == pytest.approx(SIZE)


def test_amira_run_length_encoding_is_decoded():
    """A count precedes a byte to repeat, and 128 plus a count precedes bytes to copy."""
    packed = bytes([127, 200, 128 + 3, 1, 2, 3, 1, 9])
    assert decode_run_lengths(packed) == bytes([200] * 127 + [1, 2, 3, 9])


@settings(max_examples=15)
@given(
    parts=st.lists(st.tuples(st.booleans(), st.binary(min_size=1, max_size=300)), max_size=5),
    cut=st.integers(0, 9),
)
def test_java_lz4_blocks_are_decoded(parts, cut):
    framed = b""
    for plain, content in [*parts, (True, b"")]:
        packed = content if plain else imagecodecs.lz4_encode(content)
        checksum = xxhash.xxh32_intdigest(content, LZ4_CHECKSUM_SEED) & 0x0FFFFFFF if content else 0
        sizes = len(packed), len(content), checksum
        framed += struct.pack("<8sB3I", b"LZ4Block", 0x10 if plain else 0x20, *sizes) + packed
    assert decode_lz4_stream(framed) == b"".join(content for _, content in parts)
    if cut:
        with pytest.raises((EOFError, struct.error)):
            decode_lz4_stream(framed[:-cut])


@settings(max_examples=15)
@given(place=st.tuples(*[st.integers(0, 2**15 - 1)] * 3))
def test_wkw_morton_order_is_decoded(place):
    z, y, x = place
    digits = "".join(f"{c}{b}{a}" for a, b, c in zip(f"{x:016b}", f"{y:016b}", f"{z:016b}", strict=True))
    assert morton_index(place) == int(digits, 2)
