"""Masks and labels are read as they are stored, in every format."""

import h5py
import numpy as np
import pytest
import tensorstore as ts
import tifffile
import zarr
from PIL import Image

from emdiffuse.config.reading import Reading
from emdiffuse.readers import labels as reader
from emdiffuse.readers import open_source
from emdiffuse.readers.labels import NearestNeighbourSource, open_labels, open_mask
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.placement import CoordinateMap, GridStep
from emdiffuse.stores.transforms import SliceTransforms

OBJECTS = np.zeros((5, 24, 32), np.uint8)


OBJECTS[1, 2:7, 3:9], OBJECTS[3, 9:14, 1:5] = 1, 2
LARGE = OBJECTS.astype(np.uint64) * (2**60 + 1)
COLOURS = np.random.default_rng(0).integers(1, 256, (3, 256))


def tiff(values, **options):
    def save(folder):
        tifffile.imwrite(folder / "mask.tif", values, **options)
        return folder / "mask.tif", values

    return save


def indexed_pictures(folder):
    for z, plane in enumerate(OBJECTS):
        picture = Image.fromarray(plane)
        picture.putpalette(COLOURS.T.astype(np.uint8).tobytes())
        picture.save(folder / f"mask_{z}.png")
    return folder, OBJECTS


def boolean_slices(folder):
    for z, plane in enumerate(OBJECTS):
        tifffile.imwrite(folder / f"mask_{z}.tif", plane > 0)
    return folder, OBJECTS > 0


def sparse_zarr(folder):
    zarr.create_array(folder / "mask.zarr", data=LARGE, chunks=(1, 8, 8))
    return folder / "mask.zarr", LARGE


def sparse_shards(folder):
    zarr.create_array(folder / "mask.zarr", data=OBJECTS > 0, chunks=(1, 8, 8), shards=(1, 16, 16))
    return folder / "mask.zarr", OBJECTS > 0


def sparse_hdf5(folder):
    with h5py.File(folder / "mask.h5", "w") as file:
        dataset = file.create_dataset("mask", OBJECTS.shape, np.uint8, chunks=(1, 8, 8))
        dataset[1], dataset[3] = OBJECTS[1], OBJECTS[3]
    return folder / "mask.h5", OBJECTS


def ome_labels(folder):
    group = zarr.create_group(folder / "image.ome.zarr").create_group("labels").create_group("folds")
    group.create_array("0", data=LARGE, chunks=(1, 8, 8))
    axes = [{"name": name, "type": "space"} for name in "zyx"]
    level = {"path": "0", "coordinateTransformations": [{"type": "scale", "scale": [1, 1, 1]}]}
    multiscales = [{"axes": axes, "datasets": [level]}]
    group.attrs["ome"] = {"version": "0.5", "multiscales": multiscales, "image-label": {}}
    return folder / "image.ome.zarr/labels/folds", LARGE


def precomputed_segmentation(folder):
    scale = {"size": LARGE.shape[::-1], "encoding": "compressed_segmentation", "resolution": [8, 8, 40]}
    spec = {
        "driver": "neuroglancer_precomputed",
        "kvstore": {"driver": "file", "path": str(folder / "neurons")},
        "multiscale_metadata": {"type": "segmentation", "data_type": "uint64", "num_channels": 1},
        "scale_metadata": scale | {"chunk_size": [8, 8, 1]},
    }
    ts.open(spec, create=True).result().write(LARGE.T[..., None]).result()
    return folder / "neurons", LARGE


SAVED = {
    "boolean TIFF": tiff(OBJECTS > 0),
    "inverting lookup table": tiff(OBJECTS * 100, photometric="miniswhite"),
    "coloured palette": tiff(OBJECTS, photometric="palette", colormap=(COLOURS * 257).astype(np.uint16)),
    "float TIFF": tiff(OBJECTS.astype(np.float64)),
    "indexed pictures": indexed_pictures,
    "boolean slices": boolean_slices,
    "sparse Zarr": sparse_zarr,
    "sparse shards": sparse_shards,
    "sparse HDF5": sparse_hdf5,
    "OME labels": ome_labels,
    "precomputed": precomputed_segmentation,
    "array": lambda folder: (LARGE, LARGE),
    "boolean array": lambda folder: (OBJECTS > 0, OBJECTS > 0),
    "sparse Zarr array": lambda folder: (zarr.open_array(sparse_zarr(folder)[0]), LARGE),
}


@pytest.mark.parametrize("kind", SAVED)
def test_labels_and_masks_have_their_stored_values(kind, tmp_path, caplog):
    given, stored = SAVED[kind](tmp_path)
    values = open_labels(given).read(0, 5)
    assert values.dtype == (np.uint8 if stored.dtype == bool else stored.dtype)
    np.testing.assert_array_equal(values, stored)
    marked = open_mask(given).read(1, 4, slice(3, 20), slice(2, 30))
    assert marked.dtype == bool
    np.testing.assert_array_equal(marked, OBJECTS[1:4, 3:20, 2:30] > 0)
    assert not caplog.records


def test_labels_are_still_refused_as_an_image(tmp_path):
    with pytest.raises(DataError, match=r"folds: .*labels"):
        open_source(str(ome_labels(tmp_path)[0]))


def test_mask_does_not_mark_nan():
    assert open_mask(np.array([[0, np.nan], [-1, 0.5]])).read(0, 1).tolist() == [[[0, 0], [1, 1]]]


def test_nearest_reads_bounded_regions_and_is_zero_outside(monkeypatch):
    values = np.random.default_rng(0).integers(1, 99, (6, 20, 30))
    source, sizes = open_labels(values), []
    read = source.read
    monkeypatch.setattr(reader, "MAX_READ_VOXELS", 200)
    monkeypatch.setattr(source, "read", lambda *box: sizes.append(read(*box).size) or read(*box))
    view = NearestNeighbourSource(
        source, [np.arange(-1.0, 7), np.arange(0.0, 20, 3), np.arange(29.0, -1, -2)]
    )
    np.testing.assert_array_equal(view.read(0, 8), np.pad(values[:, ::3, ::-2], [(1, 1), (0, 0), (0, 0)]))
    assert max(sizes) <= 200


def test_labels_are_cropped_but_never_corrected():
    source = open_labels(OBJECTS, Reading(crop={"z": (1, 4)}), name="cells")
    assert (source.name, source.shape, source.labels) == ("cells", (3, 24, 32), True)
    assert (source.bar, source.auto_correct, source.odd_slices) == (0, False, "keep")


def test_missing_file_of_labels_is_refused_unless_gaps_are_allowed(tmp_path):
    for z in (0, 1, 3):
        np.save(tmp_path / f"{z}.npy", OBJECTS[z, z:])
    with pytest.raises(DataError, match=r"no file for slice 2 .* may be 0 everywhere$"):
        open_mask(tmp_path)
    assert open_mask(tmp_path, gaps=True).missing == (2,)


@pytest.mark.parametrize(
    ("block", "shape", "expected"),
    [
        ((2, 24, 8), (10, 48, 6), (2, 48, 6)),
        ((5, 8, 32), (10, 12, 64), (5, 8, 64)),
        ((5, 8, 8), (3, 9, 9), (3, 8, 8)),
    ],
)
def test_resized_labels_keep_their_blocks_but_not_their_geometry(block, shape, expected):
    source = open_labels(OBJECTS)
    source.block, source.voxel_size, source.start = block, (30, 4, 4), (1, 2, 3)
    positions = [np.linspace(0, old - 1, new) for old, new in zip(source.shape, shape, strict=True)]
    resized = NearestNeighbourSource(source, positions)
    assert (resized.block, resized.voxel_size, resized.translation) == (expected, None, (0, 0, 0))
    assert (resized.placement.shape, resized.cropped_rows) == (shape, (0, 0))


def test_region_beside_the_labels_is_zero():
    mapping = CoordinateMap.backwards([GridStep(shape=(2, 3, 4), start=(0, 24, 0))])
    labels = open_labels(OBJECTS + 1)
    assert not reader.warp_labels(labels, mapping, (2, 3, 4)).read(0, 2).any()
    assert reader.warp_labels(labels, CoordinateMap(), OBJECTS.shape) is labels


@pytest.mark.parametrize("band_pixels", [1, 20, 49])
def test_labels_follow_the_alignment_of_each_slice(monkeypatch, band_pixels):
    monkeypatch.setattr(reader, "BAND_PIXELS", band_pixels)
    values = np.arange(1, 97).reshape(2, 6, 8)
    transforms = SliceTransforms.unmoved(4, (6, 8))
    transforms.matrices[1:3, :2, 2] = [(2, -1), (-3, 2)]  # x and y
    steps = [
        GridStep(shape=(4, 6, 8), start=(-1, 0, 0)),
        GridStep(shape=(4, 6, 8), alignment=transforms.packed()),
    ]
    warped = reader.warp_labels(open_labels(values), CoordinateMap.backwards(steps), (4, 6, 8))
    expected = np.zeros((4, 6, 8), int)
    expected[1, 1:, :6], expected[2, :4, 3:] = values[0, :5, 2:], values[1, 2:, :5]
    np.testing.assert_array_equal(warped.read(0, 4), expected)
    np.testing.assert_array_equal(warped.read(1, 3, slice(2, 5), slice(4, 7)), expected[1:3, 2:5, 4:7])


def test_random_cells_cover_the_shape_once():
    cells = list(reader.random_cells((5, 7), (2, 4), 99))
    expected = [(rows, columns) for rows in np.s_[0:2, 2:4, 4:5] for columns in np.s_[0:4, 4:7]]
    assert sorted(cells) == expected and cells == list(reader.random_cells((5, 7), (2, 4), 99))
    assert len(list(reader.random_cells((5, 7), (2, 4), 2))) == 2


def test_segmentation_is_recognised_by_its_metadata_or_its_values(tmp_path):
    np.save(tmp_path / "labels.npy", np.kron(np.arange(24).reshape(2, 3, 4) * 5, np.ones((8, 8), np.uint8)))
    np.save(tmp_path / "image.npy", np.random.default_rng(0).integers(0, 255, (2, 24, 32), np.uint8))
    assert reader.open_segmentation(tmp_path / "labels.npy", Reading()).labels
    assert reader.open_segmentation(precomputed_segmentation(tmp_path)[0], Reading()).declared_labels
    for name in ("image.npy", "absent.npy"):
        assert reader.open_segmentation(tmp_path / name, Reading()) is None


def test_array_as_a_setting_is_named_by_its_values():
    setting = reader.mask_as_setting(OBJECTS)
    assert len(setting.removeprefix("the array ")) == 16 and setting != reader.mask_as_setting(OBJECTS[::-1])
    np.testing.assert_array_equal(open_labels(setting).read(0, 5), OBJECTS)
    assert reader.mask_as_setting("mask.tif") == "mask.tif"


@pytest.mark.parametrize("upright", [True, False])
def test_damage_mask_has_the_rows_of_its_source_and_enters_its_fingerprint(tmp_path, upright):
    mask = tmp_path / "mask.npy"
    np.save(mask, OBJECTS)
    in_memory, on_disk = open_labels(OBJECTS), open_labels(OBJECTS)
    on_disk.upright, on_disk.files = upright, [tmp_path / "raw.mrc"]
    for source in (in_memory, on_disk):
        reader.attach_damage_mask(source, mask)
    np.testing.assert_array_equal(on_disk.damage.read(0, 5), OBJECTS[:, :: 1 if upright else -1] > 0)
    assert (on_disk.files, on_disk.correction_history) == ([tmp_path / "raw.mrc", mask], "")
    assert str(mask.stat().st_mtime_ns) in in_memory.correction_history


def test_damage_mask_beside_its_source_is_refused():
    source, mask = open_labels(OBJECTS), np.ones((5, 24, 32))
    shift = GridStep(shape=(5, 24, 32), start=(0, 24, 0))
    source.placement = source.placement.then(shift)
    with pytest.raises(DataError, match="outside the volume"):
        reader.attach_damage_mask(source, mask)
