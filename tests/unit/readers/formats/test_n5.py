"""The levels, axes and blocks of an N5 store."""

import json
import struct

import numpy as np
import pytest
import xxhash

from emdiffuse.readers.contents import Axis, Location
from emdiffuse.readers.formats import n5
from emdiffuse.readers.reasons import ReadFailure

ARRAY = {"dimensions": [6, 4, 2], "blockSize": [3, 4, 1], "dataType": "uint8"}
SIZED = {"resolution": [4, 5, 30], "units": "nm"}


def write(root, nodes):
    for path, attributes in nodes.items():
        (root / path).mkdir(parents=True, exist_ok=True)
        (root / path / "attributes.json").write_text(json.dumps(attributes))


def images(path):
    return n5.images(Location(str(path), path.as_posix(), "n5"))


def axes_of(path):
    return images(path)[0].levels[0]().axes


@pytest.mark.parametrize(
    ("attributes", "axes"),
    [
        (SIZED | {"axes": ["x", "y", "z"], "offset": [1, 2]}, [("z", 30, 0), ("y", 5, 2), ("x", 4, 1)]),
        ({"pixelResolution": {"dimensions": [4, 5, 30], "unit": "nm"}}, [(None, n, 0) for n in (30, 5, 4)]),
        (
            {"transform": {"scale": [30, 5, 4], "translate": [3, 2, 1], "units": ["nm"] * 3}},
            [(None, 30, 3), (None, 5, 2), (None, 4, 1)],
        ),
        (
            {"transform": {"scale": [4, 5, 30], "ordering": "f", "units": ["nm"] * 3}},
            [(None, n, 0) for n in (30, 5, 4)],
        ),
        ({"resolution": 7, "units": "nm"}, [(None, 7, 0)] * 3),
    ],
)
def test_attributes_describe_the_fastest_axes(tmp_path, attributes, axes):
    write(tmp_path, {"raw": ARRAY | attributes})
    assert [(axis.name, axis.step, axis.start) for axis in axes_of(tmp_path / "raw")] == axes


@pytest.mark.parametrize(
    ("level", "group", "number", "factors"),
    [
        ({}, SIZED, 0, [1, 1, 1]),
        ({}, SIZED | {"scales": [[1, 1, 1], [4, 3, 2]]}, 1, [2, 3, 4]),
        ({}, SIZED | {"downsamplingFactors": [1, 2]}, 1, [2, 2, 2]),
        ({}, SIZED | {"scales": [1]}, 1, [np.nan] * 3),
        ({"downsamplingFactors": [4, 3]}, SIZED, 1, [1, 3, 4]),
        (SIZED | {"downsamplingFactors": 2}, {"scales": [1, 2]}, 1, [1, 1, 1]),
        ({"pixelResolution": [4, 5, 30], "units": "nm", "downsamplingFactors": 2}, {}, 1, [2, 2, 2]),
    ],
)
def test_factors_apply_unless_a_level_states_its_own_resolution(tmp_path, level, group, number, factors):
    write(tmp_path, {"": group, f"s{number}": ARRAY | level})
    axes = axes_of(tmp_path / f"s{number}")
    assert [axis.step for axis in axes] == [30, 5, 4]
    assert [axis.factor for axis in axes] == pytest.approx(factors, nan_ok=True)


def test_bigdataviewer_states_sizes_beside_the_store(tmp_path):
    sizes = "<voxelSize><unit>um</unit><size>1 2 3</size></voxelSize>"
    (tmp_path / "a.xml").write_text(f"<a><ViewSetup><id>2</id>{sizes}</ViewSetup></a>")
    level = "a.n5/setup2/timepoint0/s1"
    write(tmp_path, {"a.n5/setup2": {"downsamplingFactors": [1, 2]}, level: ARRAY})
    assert axes_of(tmp_path / level)[0] == Axis("z", 3, "um", factor=2)


def test_level_that_is_opened_alone_takes_the_attributes_of_its_group(tmp_path):
    write(tmp_path, {"": SIZED | {"scales": [1, 2]}, "s1": ARRAY, "scan": ARRAY, "raw": ARRAY})
    axes = [images(tmp_path / name)[0].levels[0]().axes[0] for name in ("s1", "scan", "raw")]
    assert axes == [Axis(None, 30, "nm", factor=2), Axis(None, 30, "nm"), Axis()]


def test_group_lists_its_images_and_marks_labels(tmp_path):
    nodes = {"a/s0": ARRAY, "a/s1": ARRAY, "b": {"painteraData": {"type": "label"}}, "b/s0": ARRAY}
    plane = ARRAY | {"dimensions": [6, 4], "isLabelMultiset": True}
    write(tmp_path, nodes | {"c": plane, "table": ARRAY | {"dimensions": [6]}})
    listed = images(tmp_path)
    assert [
        (image.name, image.summary, len(image.levels), image.labels, image.metadata) for image in listed
    ] == [
        ("a", "2 x 4 x 6 uint8", 2, False, ARRAY),
        ("b", "2 x 4 x 6 uint8", 1, True, ARRAY),
        ("c", "4 x 6 uint8", 1, True, plane),
    ]
    assert images(tmp_path / "table")[0].summary == "6 uint8"


def test_unknown_parameters_of_a_compression_are_ignored_but_unknown_kinds_refused(tmp_path):
    write(
        tmp_path,
        {
            "a": ARRAY | {"compression": {"type": "gzip", "threads": 2}},
            "b": ARRAY | {"compressionType": "jpeg"},
        },
    )
    assert images(tmp_path / "a")[0].levels[0]().block == (1, 4, 3)
    with pytest.raises(ReadFailure, match="compressed with jpeg"):
        images(tmp_path / "b")[0].levels[0]()


def test_key_of_a_block_begins_with_the_fastest_axis():
    assert n5.block_key([3, 4, 2], [10, 8, 3]) == ["1/2/5"]


@pytest.mark.parametrize("header", [struct.pack(">2H2I", 0, 2, 3, 1), struct.pack(">2H3I", 1, 2, 3, 1, 3)])
def test_lz4_block_keeps_its_header(header):
    checksum = xxhash.xxh32_intdigest(b"abc", 0x9747B28C) % 2**28
    part = struct.pack("<8sB3I", b"LZ4Block", 0x16, 3, 3, checksum) + b"abc"
    assert n5.decompress_lz4_block("", header + part * 2) == header + b"abcabc"
    for damaged, error in (
        (part[:-1], EOFError),
        (b"X" + part[1:], EOFError),
        (part[:-1] + b"d", ValueError),
    ):
        with pytest.raises(error):
            n5.decode_lz4_stream(damaged)
