"""Headers that state absurd sizes, and arrays that are no images."""

import json
import shutil
import struct
import zlib

import h5py
import imagecodecs
import numpy as np
import pytest
import tifffile
import zarr
from serving import Files, served_folder

import emdiffuse
from emdiffuse.config.reading import Reading
from emdiffuse.readers import open_source
from emdiffuse.readers.labels import open_segmentation
from emdiffuse.runtime.errors import DataError, EmdiffuseError
from emdiffuse.writers.export import export_volume

CHUNK = np.ones((8, 64, 64), np.uint8)
HUGE = [20_000] * 3


def write_zarr(path, shape=HUGE, **options):
    zarr.create_array(path / "a.zarr", data=CHUNK, chunks=CHUNK.shape, **options)
    header = path / "a.zarr" / (".zarray" if options.get("zarr_format") == 2 else "zarr.json")
    header.write_text(json.dumps(json.loads(header.read_bytes()) | {"shape": shape}), encoding="utf-8")
    return path / "a.zarr"


def write_hdf5(path):
    with h5py.File(path / "a.h5", "w") as file:
        file.create_dataset("raw", HUGE, "u1", chunks=CHUNK.shape)[:8, :64, :64] = CHUNK
    return path / "a.h5"


def write_n5(path):
    (path / "a.n5").mkdir()
    header = {
        "dimensions": HUGE,
        "blockSize": [64, 64, 8],
        "dataType": "uint8",
        "compression": {"type": "raw"},
    }
    (path / "a.n5/attributes.json").write_text(json.dumps(header), encoding="utf-8")
    return path / "a.n5"


def write_precomputed(path, **options):
    scale = {"key": "0", "size": HUGE, "resolution": [8] * 3, "chunk_sizes": [[64, 64, 8]], "encoding": "raw"}
    scale |= options
    header = {"type": "image", "data_type": "uint8", "num_channels": 1, "scales": [scale]}
    (path / "info").write_text(json.dumps(header), encoding="utf-8")
    return path


STORES = {
    "Zarr 3": write_zarr,
    "Zarr 2": lambda path: write_zarr(path, zarr_format=2),
    "sharded": lambda path: write_zarr(path, shards=CHUNK.shape),
    "HDF5": write_hdf5,
    "N5": write_n5,
    "precomputed": write_precomputed,
}


def stores_with_exhaustive(*costly):
    return [pytest.param(name, marks=pytest.mark.exhaustive if name in costly else ()) for name in STORES]


@pytest.mark.parametrize("store", stores_with_exhaustive("N5", "Zarr 2"))
def test_huge_empty_store_is_refused_without_listing_its_chunks(tmp_path, store):
    with pytest.raises(DataError, match=r"1000 of \d{9} .*`missing_chunks"):
        open_source(str(STORES[store](tmp_path)))


@pytest.mark.parametrize("store", stores_with_exhaustive("precomputed", "Zarr 2", "Zarr 3"))
def test_huge_empty_store_is_not_searched_for_labels_to_its_end(tmp_path, store, monkeypatch):
    monkeypatch.setattr("emdiffuse.readers.labels.MAX_SEARCHED_VOXELS", 2**22)
    monkeypatch.setattr("emdiffuse.readers.chunked.MAX_QUERIED_CHUNKS", 2**10)
    with pytest.raises(DataError, match="`missing_chunks"):
        export_volume(STORES[store](tmp_path), tmp_path.with_suffix(".ome.zarr"))


def test_precomputed_store_without_any_shard_is_refused(tmp_path):
    bits = dict.fromkeys(("preshift_bits", "minishard_bits", "shard_bits"), 2)
    sharding = {"@type": "neuroglancer_uint64_sharded_v1", "hash": "identity", **bits}
    with pytest.raises(DataError, match="`missing_chunks"):
        export_volume(write_precomputed(tmp_path, sharding=sharding), tmp_path.with_suffix(".tif"))


def test_empty_store_with_millions_of_small_chunks_is_refused(tmp_path):
    zarr.create_array(tmp_path / "a.zarr", shape=(4_000_000, 256, 256), chunks=(1, 8, 8), dtype="u1")
    with pytest.raises(DataError, match="`missing_chunks"):
        export_volume(tmp_path / "a.zarr", tmp_path / "a.tif")


def test_search_for_labels_at_a_url_is_limited(tmp_path, monkeypatch):
    monkeypatch.setattr("emdiffuse.readers.labels.MAX_SEARCHED_CHUNKS", 4)
    zarr.create_array(tmp_path / "a.zarr", shape=(2000, 64, 64), chunks=(1, 64, 64), dtype="u4")
    requested = set()

    class CountedFiles(Files):
        def do_GET(self):
            requested.add(self.path)
            super().do_GET()

    with served_folder(tmp_path, CountedFiles) as url:
        assert open_segmentation(f"{url}/a.zarr", Reading(missing_chunks="fill")) is None
    assert 0 < sum("/c/" in path for path in requested) < 200


@pytest.mark.parametrize(("zarr_format", "key"), [(3, "c/0/0/0"), (3, "zarr.json"), (2, "0.0.0")])
def test_zipped_entry_that_inflates_beyond_its_possible_size_is_refused(tmp_path, zarr_format, key):
    store = write_zarr(tmp_path, CHUNK.shape, zarr_format=zarr_format)
    assert open_source(shutil.make_archive(tmp_path / "whole", "zip", store)).read(0, 8).all()
    (store / key).write_bytes(bytes(70_000_000))
    with pytest.raises(DataError, match=f"inflated.zip: .*'{key}' unpacks to 70 MB"):
        open_source(shutil.make_archive(tmp_path / "inflated", "zip", store))


def test_crop_of_a_huge_store_needs_only_its_own_chunks(tmp_path):
    source = open_source(
        str(write_zarr(tmp_path)), reading=Reading(crop={"z": (1, 8), "y": (3, 9), "x": (0, 9)})
    )
    assert source.read(0, 7).all()


def test_absurd_depth_is_refused_even_if_chunks_are_filled(tmp_path):
    with pytest.raises(DataError, match=r"a\.zarr: .*4,194,304"):
        open_source(str(write_zarr(tmp_path, [10**12, 64, 64])), reading=Reading(missing_chunks="fill"))


def png(side):
    content = bytearray(imagecodecs.png_encode(CHUNK[0]))
    struct.pack_into(">2I", content, 16, side, side)
    struct.pack_into(">I", content, 29, zlib.crc32(content[12:29]))
    return content


def jpeg(side):
    content = bytearray(imagecodecs.jpeg8_encode(CHUNK[0]))
    struct.pack_into(">2H", content, content.index(b"\xff\xc0") + 5, side, side)
    return content


@pytest.mark.parametrize("encode", [png, jpeg, lambda side: b"P5 %d %d 255 abc" % (side, side)])
def test_tiny_picture_of_absurd_size_is_refused_unread(tmp_path, encode):
    (tmp_path / "a.png").write_bytes(encode(55_000))
    with pytest.raises(DataError, match=r"a\.png: .*55000 x 55000 .* bytes"):
        open_source(str(tmp_path / "a.png"))


@pytest.mark.parametrize("compression", [None, "zlib"])
def test_tiny_tiff_of_absurd_size_is_refused_unread(tmp_path, compression):
    tifffile.imwrite(tmp_path / "a.tif", CHUNK[0], compression=compression, metadata=None)
    with tifffile.TiffFile(tmp_path / "a.tif", mode="r+") as tif:
        for tag in ("ImageWidth", "ImageLength", "RowsPerStrip"):
            tif.pages.first.tags[tag].overwrite(55_000)
    with pytest.raises(DataError, match=r"a\.tif: .*55000 x 55000 .* bytes"):
        open_source(str(tmp_path / "a.tif"))


@pytest.mark.parametrize("axes", [None, "yx"])
def test_row_of_numbers_is_refused_without_advice_on_axes(tmp_path, axes):
    row = np.arange(2048.0)
    np.save(tmp_path / "a.npy", row)
    zarr.create_array(tmp_path / "a.zarr", data=row)
    for source in (row, tmp_path / "a.npy", tmp_path / "a.zarr"):
        with pytest.raises(EmdiffuseError) as refusal:
            emdiffuse.open(source, **({"axes": axes} if axes else {}))
        assert "2048 numbers" in str(refusal.value) and "`axes" not in str(refusal.value)
