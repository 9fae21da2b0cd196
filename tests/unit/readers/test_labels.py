"""Masks and labels are read as they are stored, in every format."""

import h5py
import numpy as np
import pytest
import tensorstore as ts
import tifffile
import zarr
from PIL import Image

from emdiffuse.readers import labels as reader
from emdiffuse.readers import open_source
from emdiffuse.readers.labels import NearestNeighbourSource, open_labels, open_mask, resize_labels
from emdiffuse.runtime.errors import DataError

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


def test_stretched_labels_cover_the_same_region():
    fine = OBJECTS.repeat(3, 0).repeat(2, 1).repeat(4, 2)
    np.testing.assert_array_equal(resize_labels(open_labels(OBJECTS), fine.shape).read(0, 15), fine)
    np.testing.assert_array_equal(resize_labels(open_labels(fine), OBJECTS.shape).read(0, 5), OBJECTS)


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
