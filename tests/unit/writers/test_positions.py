"""A result lies where its input does, in every format, and labels can be brought onto either grid."""

import json

import h5py
import mrcfile
import numpy as np
import pytest
import tifffile
import zarr

import emdiffuse
from emdiffuse.readers import open_source
from emdiffuse.readers.labels import open_labels
from emdiffuse.runtime.errors import DataError
from emdiffuse.writers import VolumeFormat, write
from emdiffuse.writers.export import export_volume
from emdiffuse.writers.output_image import OutputImage

SIZE, CENTRE = (60.0, 10.0, 10.0), (3030.0, 1005.0, 2005.0)
IMAGE = np.random.default_rng(0).integers(50, 200, (5, 24, 32), np.uint8)
LABELS = np.random.default_rng(1).integers(1, 60000, (5, 4, 4), np.uint16).repeat(6, 1).repeat(8, 2)


def first_centre(path):
    """Return the centre (z, y, x) of the first voxel by the rules of each format, without our readers."""
    if path.suffix == ".precomputed":
        scale = json.loads((path / "info").read_bytes())["scales"][0]
        return ((np.array(scale["voxel_offset"]) + 0.5) * scale["resolution"])[::-1]
    if path.suffix == ".zarr":
        attributes = zarr.open_group(path, mode="r").attrs
        level = attributes.get("ome", attributes)["multiscales"][0]["datasets"][0]
        return level["coordinateTransformations"][1]["translation"]
    if path.suffix == ".h5":
        with h5py.File(path) as file:
            return file["raw"].attrs["offset"]
    if path.suffix == ".mrc":
        with mrcfile.open(path) as file:
            return [file.header.origin[axis] / 10 for axis in "zyx"]
    with tifffile.TiffFile(path) as tif:
        if tif.is_imagej:
            return [-10 * tif.imagej_metadata[f"{axis}origin"] for axis in "zyx"]
        plane = tifffile.xml2dict(tif.ome_metadata)["OME"]["Image"]["Pixels"]["Plane"][0]
        return [plane[f"Position{axis}"] for axis in "ZYX"]


def saved(path, values, size=(None, None, None), origin=(0.0, 0.0, 0.0)):
    write(path, OutputImage(values, size, origin))
    return path


def values_of(path):
    source = open_labels(path)
    return source.read(0, source.shape[0])


@pytest.mark.each_value_once
@pytest.mark.slow
@pytest.mark.parametrize("thickness", [0, 1])
@pytest.mark.parametrize("raw", ["raw.precomputed", "raw.ome.zarr"])
def test_result_lies_where_its_input_does(tmp_path, raw, thickness):
    raw = saved(tmp_path / raw, IMAGE, SIZE, CENTRE)
    np.testing.assert_allclose(first_centre(raw), CENTRE)
    restored = emdiffuse.restore(raw, "linear", thickness=thickness)
    expected = (CENTRE[0] - 25 * thickness, *CENTRE[1:])
    names = ["a.tif", "a.ome.tif", "a.mrc", "a.h5", "a.ome.zarr", "a.precomputed"]
    for name in names:
        restored.save(tmp_path / name)
    export_volume(tmp_path / "a.ome.zarr", tmp_path / "old.zarr", VolumeFormat.ome_zarr_old)
    for name in (*names, "old.zarr"):
        # a thin slice lies between two voxels of the grid of precomputed
        rounding = 5 if name == "a.precomputed" and not thickness else 0
        for position in (first_centre(tmp_path / name), open_source(tmp_path / name).translation):
            np.testing.assert_allclose(position, np.add(expected, (rounding, 0, 0)), atol=0.01, err_msg=name)


def test_precomputed_warns_if_it_moves_thick_slices(tmp_path, caplog):
    saved(tmp_path / "a.precomputed", IMAGE, (10, 10, 10))
    saved(tmp_path / "b.precomputed", IMAGE, SIZE, CENTRE)
    assert "along z" not in caplog.text
    saved(tmp_path / "c.precomputed", IMAGE, SIZE, (70, 5, 5))  # the nearest centre of a slice is at 90 nm
    assert "by 20 nm along z" in caplog.text


def test_precomputed_layers_of_any_voxel_size_begin_at_the_same_corner(tmp_path):
    """The raw data begin at (2980, 637, 1277) nm, and move to the nearest multiples of their voxel size."""
    raw = saved(tmp_path / "raw.tif", IMAGE, SIZE, (3010, 642, 1282))
    export_volume(raw, tmp_path / "raw.precomputed")
    export_volume(raw, tmp_path / "fine.precomputed", voxel_size=(20, 5, 2))
    export_volume(tmp_path / "fine.precomputed", tmp_path / "copy.precomputed")
    for info in tmp_path.glob("*.precomputed/info"):
        scale = json.loads(info.read_bytes())["scales"][0]
        assert np.multiply(scale["voxel_offset"], scale["resolution"]) == pytest.approx((1280, 640, 3000))


RESTORED = {  # the measured slice that is nearest to each restored one, and the centre of the first
    "thin": (np.repeat(range(5), [3, 6, 6, 6, 4]), 0),
    "half thick": (np.repeat(range(5), [4, 6, 6, 6, 5]), -10),
    "thick": (np.repeat(range(5), 6), -25),
}


@pytest.mark.parametrize("stated", ["size and position", "size", "nothing"])
@pytest.mark.parametrize("slices", RESTORED)
@pytest.mark.each_value_once
def test_labels_go_onto_the_restored_grid_and_back(tmp_path, slices, stated):
    nearest, lead = RESTORED[slices]
    fine, centre = (10.0, 10.0, 10.0), (CENTRE[0] + lead, *CENTRE[1:])
    raw = saved(tmp_path / "raw.tif", IMAGE, SIZE, CENTRE)
    restored = saved(tmp_path / "restored.mrc", IMAGE[nearest], fine, centre)
    count = ["nothing", "size", "size and position"].index(stated)
    old = saved(tmp_path / "old.tif", LABELS, *(SIZE, CENTRE)[:count])
    new = saved(tmp_path / "new.h5", LABELS[nearest], *(fine, centre)[:count])
    export_volume(old, tmp_path / "up.ome.zarr", like=restored, drawn_on=raw)
    np.testing.assert_array_equal(values_of(tmp_path / "up.ome.zarr"), LABELS[nearest])
    np.testing.assert_allclose(first_centre(tmp_path / "up.ome.zarr"), centre)
    export_volume(new, tmp_path / "down.tif", like=raw, drawn_on=restored)
    np.testing.assert_array_equal(values_of(tmp_path / "down.tif"), LABELS)
    assert open_labels(tmp_path / "down.tif").translation == pytest.approx(CENTRE)


def test_labels_of_another_region_are_placed_by_position(tmp_path, caplog):
    labels = saved(tmp_path / "labels.tif", LABELS, SIZE, CENTRE)
    moved = saved(tmp_path / "moved.tif", IMAGE, SIZE, np.add(CENTRE, (120, 0, -30)))
    export_volume(labels, tmp_path / "out.tif", like=moved)
    expected = np.pad(LABELS[2:, :, :-3], [(0, 2), (0, 0), (3, 0)])
    np.testing.assert_array_equal(values_of(tmp_path / "out.tif"), expected)
    assert "54.4 %" in caplog.text
    with pytest.raises(DataError, match=r"labels\.tif: .*outside"):
        export_volume(labels, tmp_path / "no.tif", like=saved(tmp_path / "far.tif", IMAGE[1:], SIZE))


def test_labels_whose_grid_is_unclear_are_refused(tmp_path):
    labels, volume = saved(tmp_path / "labels.tif", LABELS), saved(tmp_path / "a.tif", IMAGE.repeat(9, 0))
    with pytest.raises(DataError, match="--voxel-size"):  # thick slices and a factor of 9, or thin and 11
        export_volume(labels, tmp_path / "out.tif", like=volume)
    assert not (tmp_path / "out.tif").exists()


@pytest.mark.parametrize("dtype", ["uint8", "uint64", "float32"])
def test_segmentation_is_never_interpolated(tmp_path, dtype):
    values = LABELS.repeat(2, 1).repeat(3, 2).astype(dtype) + np.array(2**60 * (dtype == "uint64"), dtype)
    source = saved(tmp_path / "labels.h5", values, SIZE)
    export_volume(source, tmp_path / "out.ome.zarr", voxel_size=(20, 10, 10))
    group = zarr.open_group(tmp_path / "out.ome.zarr", mode="r")
    assert group["0"].dtype == dtype
    np.testing.assert_array_equal(group["0"][:], values.repeat(3, 0))
    assert np.isin(group["1"][:], values).all()


def test_user_decides_what_labels_are(tmp_path):
    for values, labels in ((IMAGE, None), (IMAGE, True), (LABELS, False)):
        source = saved(tmp_path / "a.tif", values, SIZE)
        export_volume(source, tmp_path / "out.tif", voxel_size=(20, 10, 10), labels=labels)
        assert np.array_equal(values_of(tmp_path / "out.tif"), values.repeat(3, 0)) == bool(labels)


def test_fewer_bits_keep_labels_or_refuse_them(tmp_path):
    source = saved(tmp_path / "a.h5", LABELS.astype(np.uint32), SIZE)
    for name in ("wide.tif", "wide.precomputed"):
        export_volume(saved(tmp_path / "b.h5", LABELS + np.uint32(2**31), SIZE), tmp_path / name)
        np.testing.assert_array_equal(
            emdiffuse.open(tmp_path / name)[:], LABELS + np.uint32(2**31), strict=True
        )
    export_volume(source, tmp_path / "out.tif", bits=16)
    np.testing.assert_array_equal(values_of(tmp_path / "out.tif"), LABELS, strict=True)
    with pytest.raises(DataError, match=r"a\.h5: .*`--bits`"):
        export_volume(source, tmp_path / "small.tif", bits=8)
