"""The files in which the chunks of a store lie, and which of them are missing."""

import json

import numpy as np
import pytest
import tensorstore as ts
from zarr import create_array

from emdiffuse.readers import chunked, groups, open_source
from emdiffuse.readers.contents import Axis, FileImage, Location
from emdiffuse.readers.formats import precomputed, zarr
from emdiffuse.readers.reasons import ReadFailure
from emdiffuse.runtime.errors import DataError

GRID = {"zarr_format": 3, "chunk_grid": {"configuration": {"chunk_shape": [2, 3]}}}


@pytest.fixture
def spec(tmp_path):
    """A Zarr array of 4 x 15 ones in chunks of 2 x 3, two of which are missing."""
    spec = {"driver": "zarr", "kvstore": {"driver": "file", "path": f"{tmp_path}/"}}
    metadata = {"shape": [4, 15], "chunks": [2, 3], "dtype": "<u2", "fill_value": 0}
    ts.open(spec | {"metadata": metadata, "context": {"file_io_sync": False}}, create=True).result()[...] = 1
    for key in ("0.4", "1.2"):
        (tmp_path / key).unlink()
    return spec


@pytest.mark.parametrize(
    ("metadata", "key"),
    [
        ({"chunks": [2, 3]}, "5.2"),
        ({"chunks": [2, 3], "dimension_separator": "/"}, "5/2"),
        (GRID, "c/5/2"),
        (GRID | {"chunk_key_encoding": {"name": "v2"}}, "5.2"),
        (GRID | {"chunk_key_encoding": {"name": "default", "configuration": {"separator": "."}}}, "c.5.2"),
    ],
)
def test_zarr_key_follows_the_encoding(metadata, key):
    assert zarr.chunk_keys(metadata, [10, 6]) == [key]


def test_precomputed_name_is_the_range_of_a_chunk_up_to_the_edge():
    scale = {"key": "8nm", "chunk_sizes": [[4, 5, 6]], "size": [20, 12, 30]}
    names = precomputed.chunk_names(scale, [100, 200, 300], [0, 6, 10, 8])
    assert names == [f"8nm/108-112_210-212_306-312{suffix}" for suffix in ("", ".gz", ".br", ".zstd")]


def test_precomputed_scales_are_sorted_and_may_be_opened_alone(tmp_path):
    common = {"encoding": "raw", "chunk_sizes": [[4, 4, 4]]}
    coarse = {"key": "coarse", "size": [3, 2, 2], "resolution": [8, 15, 30], "voxel_offset": [1, 2, 3]}
    fine = {"key": "fine", "size": [6, 5, 2], "resolution": [4, 5, 30]}
    info = {"type": "image", "data_type": "uint8", "num_channels": 1, "placement": "{}"}
    info["scales"] = [coarse | common, fine | common]
    (tmp_path / "info").write_text(json.dumps(info))
    whole, alone = (
        precomputed.images(Location("a", path, "precomputed"))[0]
        for path in (str(tmp_path), f"{tmp_path}/coarse")
    )
    assert (whole.summary, whole.metadata, whole.placement, whole.labels) == (
        "2 x 5 x 6 uint8",
        info,
        "{}",
        False,
    )
    assert [axis.start for axis in whole.levels[0]().axes] == [0, 15, 2.5, 2]
    assert alone.levels[0]().axes[1:] == [
        Axis("z", 30, "nm", 105),
        Axis("y", 5, "nm", 32.5, factor=3),
        Axis("x", 4, "nm", 10, factor=2),
    ]


@pytest.mark.parametrize("limit", [1, 3, 99])
def test_missing_chunks_of_a_region_are_found_by_halving(tmp_path, spec, monkeypatch, limit):
    monkeypatch.setattr(chunked, "MAX_QUERIED_CHUNKS", limit)
    array = chunked.TensorstoreArray(str(tmp_path), spec)
    assert list(array.absent(np.s_[1:4, 4:15])) == [np.s_[0:2, 12:15], np.s_[2:4, 6:9]]
    assert list(array.absent(np.s_[3, 9:15])) == []


def test_missing_chunk_is_read_only_as_the_fill_value_on_request(tmp_path, spec):
    array = chunked.TensorstoreArray(str(tmp_path), spec)
    with pytest.raises(ReadFailure, match="a chunk is missing"):
        array[np.s_[3, 5:7]]
    array.fill = True
    assert array[np.s_[3, 5:7]].tolist() == [1, 0]


def test_chunk_must_be_smaller_than_the_limit(tmp_path, spec, monkeypatch):
    monkeypatch.setattr(chunked, "MAX_CHUNK_BYTES", 12)
    with pytest.raises(ReadFailure, match="chunks of 2 x 3 voxels"):
        chunked.TensorstoreArray(str(tmp_path), spec)


def test_chunk_may_have_any_of_its_keys_and_is_looked_up_once(tmp_path):
    array = chunked.KeyedArray(str(tmp_path), (2,), lambda first: [f"{first[0]}", f"{first[0]}.gz"])
    for name in ("0", "2.gz"):
        (tmp_path / name).touch()
    assert list(array.absent(np.s_[0:6,])) == [np.s_[4:6,]]
    array.require(np.s_[0:4,])
    (tmp_path / "0").unlink()
    with pytest.raises(ReadFailure, match="'4' with the voxels 4-6"):
        array.require(np.s_[0:6,])
    array.fill = True
    array.require(np.s_[0:6,])


def test_tables_in_a_zarr_group_are_no_images(tmp_path):
    for name, shape in (("a/plane", [4, 6]), ("table", [4])):
        (tmp_path / name).mkdir(parents=True)
        (tmp_path / name / ".zarray").write_text(json.dumps({"shape": shape}))
    assert [image.name for image in zarr.images(Location("a", str(tmp_path), "zarr"))] == ["a/plane"]


def test_search_of_a_group_skips_hidden_deep_and_nested_images(tmp_path):
    for path in (".hidden/image", "image/image", "a/b/c/d/image", "a/b/c/d/e/image", "labels/image", "z"):
        (tmp_path / path).mkdir(parents=True, exist_ok=True)
    (tmp_path / "z/image").touch()
    location = Location("store/", str(tmp_path), "zarr")

    def find(child):
        return [FileImage([])] if child.path.endswith("image") else []

    assert [(image.address, image.auxiliary) for image in groups.images_below(location, tmp_path, find)] == [
        ("store/a/b/c/d/image", False),
        ("store/image", False),
        ("store/labels/image", True),
    ]


@pytest.mark.parametrize(
    "key", [None, lambda first: [f"c/{first[0] // 4}"]], ids=["unknown keys", "known keys"]
)
def test_shard_may_omit_a_chunk_but_must_exist(tmp_path, key):
    spec = {"driver": "zarr3", "kvstore": {"driver": "file", "path": f"{tmp_path}/"}}
    layout = ts.ChunkLayout(read_chunk_shape=[2], write_chunk_shape=[4])
    store = ts.open(spec, create=True, dtype="uint8", shape=[8], chunk_layout=layout).result()
    store[0:2] = 7
    array = chunked.TensorstoreArray(str(tmp_path), spec, key=key, sharded=True)
    assert array[np.s_[1:4,]].tolist() == [7, 0, 0]
    assert list(array.absent(np.s_[0:8,])) == ([np.s_[4:8,]] if key else [])
    with pytest.raises(ReadFailure, match="a chunk is missing"):
        array[np.s_[2:6,]]


def test_repacked_chunk_is_taken_from_the_first_of_its_files(tmp_path):
    for name, content in (("0", b"\1\2"), ("0.gz", b"\7\7"), ("1.gz", b"\3\4")):
        (tmp_path / name).write_bytes(content)
    metadata = {"zarr_format": 2, "shape": [4], "chunks": [2], "dtype": "|u1", "order": "C"}
    metadata |= dict.fromkeys(("compressor", "filters", "fill_value"))
    array = chunked.RepackedArray(
        str(tmp_path),
        {"driver": "zarr"},
        view=lambda store: store,
        key=lambda first: [f"{first[0] // 2}{suffix}" for suffix in ("", ".gz")],
        metadata={".zarray": metadata},
        unpack=lambda key, content: content[::-1] if key.endswith(".gz") else content,
    )
    assert array[np.s_[0:4,]].tolist() == [1, 2, 4, 3]


@pytest.mark.parametrize("key", ["filters", "compressor"])
def test_pickled_chunks_are_refused(tmp_path, key):
    codec = [{"id": "pickle"}] if key == "filters" else {"id": "pickle"}
    metadata = {"zarr_format": 2, "shape": [4, 6], "chunks": [4, 6], "dtype": "|u1", "order": "C"}
    metadata |= dict.fromkeys(("compressor", "filters", "fill_value")) | {key: codec}
    (tmp_path / ".zarray").write_text(json.dumps(metadata))
    with pytest.raises(DataError, match="pickled Python objects"):
        open_source(tmp_path)


def test_pickled_chunks_are_refused_inside_a_shard_too(tmp_path):
    create_array(tmp_path, shape=(4, 6), dtype="u1", chunks=(2, 6), shards=(4, 6))
    metadata = json.loads((tmp_path / "zarr.json").read_text())
    metadata["codecs"][0]["configuration"]["codecs"].append({"name": "numcodecs.pickle", "configuration": {}})
    (tmp_path / "zarr.json").write_text(json.dumps(metadata))
    with pytest.raises(DataError, match="pickled Python objects"):
        open_source(tmp_path)
