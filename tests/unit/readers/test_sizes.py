"""Voxel sizes: read from every format that states them, consistent with the config, and never invented."""

import json

import h5py
import mrcfile
import numpy as np
import pytest
import tifffile
import zarr
from microscope_files import amira, czi, digital_micrograph, fibsem, imaris, n5, nrrd, sem, webknossos

from emdiffuse.acquisition.acquire import acquire
from emdiffuse.acquisition.conversion.sizes import agreed_voxel_size
from emdiffuse.acquisition.image_pairs import acquire_pairs
from emdiffuse.cli import stages
from emdiffuse.config.reading import Reading
from emdiffuse.readers import open_source, sizes
from emdiffuse.readers.contents import Axis
from emdiffuse.readers.resampled import SquarePixelSource
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.volume import open_volume

VOLUME = np.random.default_rng(0).integers(1, 255, (5, 24, 32)).astype(np.uint8)
IMAGE = np.random.default_rng(1).integers(1, 255, (200, 60)).astype(np.uint8)
COSEM = {"axes": ["z", "y", "x"], "scale": [40, 8, 8], "units": ["nm", "nm", "nm"]}


def size_of(location, **reading):
    return open_source(str(location), reading=Reading(**reading)).voxel_size


@pytest.mark.parametrize(
    "vendor",
    [
        "fei", "fei_ir", "phenom", "atlas", "zeiss", "zeiss_old", "tescan", "tescan_beside", "tescan_upper",
        "tescan_tif", "jeol", "jeol_tem", "hitachi", "hitachi_utf_16", "gatan", "cm", "inch", "imagej", "ome",
    ],
)  # fmt: skip
def test_voxel_size_is_read_from_vendor_tiffs(tmp_path, vendor):
    assert size_of(sem(tmp_path, vendor, IMAGE)) == (None, pytest.approx(8), pytest.approx(8))


def test_given_voxel_size_is_compared_with_the_file(tmp_path):
    path = sem(tmp_path, "zeiss", IMAGE)
    with pytest.raises(DataError, match=r"\? x 8 x 8 nm.*50 x 4 x 4 nm.*override: true"):
        acquire(str(path), (50, 4, 4), tmp_path / "out.zarr", "a", images=True)
    assert not (tmp_path / "out.zarr").exists()
    acquire(str(path), (50, 4, 4), tmp_path / "out.zarr", "a", images=True, override=True)
    assert open_volume(tmp_path / "out.zarr").voxel_size == (50, 4, 4)
    acquire(str(path), None, tmp_path / "own.zarr", "a", images=True)
    assert open_volume(tmp_path / "own.zarr").voxel_size == pytest.approx((8, 8, 8))


@pytest.mark.parametrize("text", ["PixelSize=8\n", "[SemImageFile]\nDataSize=120x400\nPixelSize=4\n"])
def test_sidecar_of_another_image_is_ignored(tmp_path, text):
    tifffile.imwrite(tmp_path / "a.tif", IMAGE, metadata=None)
    (tmp_path / "a.txt").write_text(text)
    assert size_of(tmp_path / "a.tif") is None or set(size_of(tmp_path / "a.tif")) == {None}


def amt(path, pixels_per_micrometer):
    lines = ["AMT Camera System", f"XpixCal={pixels_per_micrometer}", f"YpixCal={pixels_per_micrometer}"]
    tifffile.imwrite(path, IMAGE, description="\r".join([*lines, "Unit=micron"]), metadata=None)
    return path


@pytest.mark.parametrize(("numbers", "spacing"), [((0, 1, 2), 50), ((0, 2, 4), None)])
def test_cuts_of_a_3view_are_the_spacing_unless_some_were_not_imaged(tmp_path, numbers, spacing):
    for number in numbers:
        digital_micrograph(tmp_path / f"slice_{number}.dm4", [IMAGE], 4, sizes=(4.6, 4.6), cut=50)
    assert size_of(tmp_path) == (spacing, 4.6, 4.6)
    np.testing.assert_array_equal(open_source(tmp_path).plane(1), IMAGE)


def test_pixel_size_of_an_amt_camera_is_read_but_yields_to_the_user(tmp_path, caplog):
    for number in range(2):
        amt(tmp_path / f"s_{number}.tif", 125)
    assert size_of(tmp_path) == (None, 8, 8)
    assert agreed_voxel_size(open_source(tmp_path), (50, 4, 4)) == (50, 4, 4)
    assert "? x 8 x 8 nm" in caplog.text
    amt(tmp_path / "s_2.tif", 250)
    assert size_of(tmp_path) == (None, None, None)


def test_slice_spacing_is_read_from_imagej_and_ome(tmp_path):
    metadata = {"axes": "ZYX", "spacing": 0.05, "unit": "\\u00B5m"}
    tifffile.imwrite(tmp_path / "a.tif", VOLUME, imagej=True, resolution=(125, 125), metadata=metadata)
    assert size_of(tmp_path / "a.tif") == pytest.approx((50, 8, 8))
    metadata = {"axes": "ZYX", "PhysicalSizeX": 8, "PhysicalSizeY": 8, "PhysicalSizeZ": 500}
    units = {"PhysicalSizeXUnit": "nm", "PhysicalSizeYUnit": "nm", "PhysicalSizeZUnit": "Å"}
    tifffile.imwrite(tmp_path / "b.tif", VOLUME, ome=True, metadata={**metadata, **units})
    assert size_of(tmp_path / "b.tif") == pytest.approx((50, 8, 8))


def hdf5(folder, **attributes):
    with h5py.File(folder / "a.h5", "w") as file:
        file.create_dataset("raw", data=VOLUME).attrs.update(attributes)
    return folder / "a.h5"


@pytest.mark.parametrize(
    ("attributes", "size"),
    [
        ({"element_size_um": [0.04, 0.008, 0.008]}, (40, 8, 8)),
        ({"element_size_um": 0.008}, (8, 8, 8)),
        ({"element_size_um": np.array([0.008])}, (8, 8, 8)),
        ({"resolution": [40.0, 4.0, 4.0]}, (40, 4, 4)),  # CREMI
        ({"resolution": [0.0, np.nan, 4.0]}, (None, None, 4)),
        ({"element_size_um": [1.0, 1.0, 1.0]}, None),
        ({"element_size_um": "unknown"}, None),
        ({}, None),
    ],
    ids=str,
)
def test_voxel_size_is_read_from_hdf5_attributes(tmp_path, attributes, size):
    assert size_of(hdf5(tmp_path, **attributes)) == (
        size if size is None else pytest.approx(size, nan_ok=True)
    )


@pytest.mark.parametrize(
    ("attributes", "size"),
    [
        ({"resolution": [8, 8, 40], "units": ["nm", "nm", "nm"]}, (40, 8, 8)),
        ({"pixelResolution": {"dimensions": [8, 8, 40], "unit": "nm"}}, (40, 8, 8)),
        ({"axes": ["z", "y", "x"], "resolution": [40, 8, 8], "units": ["nm", "nm", "nm"]}, (40, 8, 8)),
        ({"transform": COSEM}, (40, 8, 8)),
        ({"pixelResolution": {"dimensions": [1, 1, 1], "unit": "pixel"}}, None),
        ({"resolution": [8, 8, 40]}, (40, 8, 8)),
        ({"resolution": [0.008, 0.008, 0.04]}, None),
        ({"pixelResolution": [8, 8, 40]}, None),
    ],
    ids=str,
)  # fmt: skip
def test_voxel_size_is_read_from_n5_attributes(tmp_path, attributes, size):
    assert size_of(n5(tmp_path, VOLUME, **attributes)) == size


def test_voxel_size_is_read_from_czi(tmp_path):
    assert size_of(czi(tmp_path, VOLUME)) == pytest.approx((40, 8, 8))


def test_voxel_size_is_read_from_other_formats(tmp_path):
    expected = pytest.approx((40, 8, 8))
    assert size_of(imaris(tmp_path, VOLUME)) == expected
    assert size_of(webknossos(tmp_path, VOLUME)) == expected
    assert size_of(nrrd(tmp_path / "a.nrrd", VOLUME)) == expected
    assert size_of(amira(tmp_path / "a.am", VOLUME)) == expected
    assert size_of(digital_micrograph(tmp_path / "a.dm4", [VOLUME], 4)) == expected
    for version in (1, 8):
        file = fibsem(tmp_path / "a.dat", VOLUME.transpose(1, 2, 0)[..., :1], version)
        assert size_of(file) == (None, 8, 8)
    assert size_of(amira(tmp_path / "b.am", VOLUME, unit=None)) is None


@pytest.mark.parametrize(
    ("cell", "size"),
    [
        ((80, 80, 400), (40, 8, 8)),
        ((0, 0, 0), None),
        ((1, 1, 1), None),
        ((80, 80, 0), (None, 8, 8)),
        ((np.nan, 80, 400), (40, 8, None)),
        ((0.008, 0.008, 0.04), None),
    ],
)
def test_voxel_size_is_read_from_mrc_cells(tmp_path, cell, size):
    """The last one is in micrometers: otherwise its pixels would be smaller than atoms."""
    with mrcfile.new(tmp_path / "a.mrc", VOLUME.astype(np.int16)) as file:
        file.set_volume()
        for axis, angstrom in zip("xyz", cell, strict=True):
            file.header.cella[axis] = angstrom * file.header[f"m{axis}"]
    assert size_of(tmp_path / "a.mrc") == size


def ome_zarr(folder, scale, unit):
    axes = [{"name": a, "type": "space", **({"unit": unit} if unit else {})} for a in "zyx"]
    datasets = [{"path": "0", "coordinateTransformations": [{"type": "scale", "scale": scale}]}]
    metadata = {"ome": {"version": "0.5", "multiscales": [{"axes": axes, "datasets": datasets}]}}
    zarr.open_group(folder / "a.zarr", mode="w", attributes=metadata).create_array("0", data=VOLUME)
    return folder / "a.zarr"


@pytest.mark.parametrize(
    ("scale", "unit", "size"),
    [
        ([0.04, 0.008, 0.008], "micrometer", (40, 8, 8)),
        ([40, 8, 8], None, None),
        ([1, 1, 1], "micrometer", None),
        ([0, 8, 8], "nanometer", (None, 8, 8)),
        ([0.04, 0.004, 0.004], "nanometer", (0.04, None, None)),
    ],
)
def test_voxel_size_is_read_from_ome_zarr_scales(tmp_path, scale, unit, size):
    assert size_of(ome_zarr(tmp_path, scale, unit)) == size


@pytest.mark.parametrize("mapped", ["steps", "sequence", "affine", "rotated"])
def test_voxel_size_is_read_from_ome_zarr_coordinate_systems(tmp_path, mapped):
    """Since version 0.6, levels are mapped to one of several coordinate systems, the image to others."""
    axes = [{"name": a, "type": "space", "unit": "nanometer"} for a in "zyx"]
    systems = [{"name": "atlas", "axes": [{**axis, "unit": "millimeter"} for axis in axes]}]
    systems += [{"name": "specimen", "axes": axes}]
    steps = [{"type": "scale", "scale": [40, 8, 8]}, {"type": "translation", "translation": [400, 16, 0]}]
    matrix = [[40, 0, 0, 400], [0, 8, 0, 16], [0, 0, 8, 0]]
    if mapped == "sequence":
        steps = [{"type": "sequence", "transformations": steps}]
    elif mapped != "steps":
        matrix[1][2] = 3 if mapped == "rotated" else 0
        steps = [{"type": "affine", "affine": matrix}]
    steps[-1] |= {"input": {"path": "0"}, "output": {"name": "specimen"}}
    image = {
        "coordinateSystems": systems,
        "datasets": [{"path": "0", "coordinateTransformations": steps}],
        "coordinateTransformations": [{"type": "scale", "scale": [9, 9, 9], "output": {"name": "atlas"}}],
    }
    attributes = {"ome": {"version": "0.6", "multiscales": [image]}}
    zarr.open_group(tmp_path / "a.zarr", mode="w", attributes=attributes).create_array("0", data=VOLUME)
    source = open_source(str(tmp_path / "a.zarr"))
    assert source.voxel_size == (None if mapped == "rotated" else (40, 8, 8))
    assert mapped == "rotated" or source.translation == (400, 16, 0)


@pytest.mark.parametrize("unit", ["pixel", "", "inch", "cm"])
def test_implausible_voxel_size_is_ignored(tmp_path, unit):
    """Pixels without a unit, and printer resolutions."""
    tifffile.imwrite(
        tmp_path / "a.tif", VOLUME, imagej=True, resolution=(72, 72), metadata={"axes": "ZYX", "unit": unit}
    )
    assert size_of(tmp_path / "a.tif") is None
    with pytest.raises(DataError, match=r"a\.tif: .*`voxel_size`"):
        acquire(str(tmp_path / "a.tif"), None, tmp_path / "out.zarr", "a")


def test_partial_voxel_size_must_be_completed(tmp_path):
    path = sem(tmp_path, "cm", IMAGE)
    (tmp_path / "series").mkdir()
    for z in range(3):
        (tmp_path / f"series/{z}.tif").write_bytes(path.read_bytes())
    with pytest.raises(DataError, match=r"series: .*8 nm.*slices"):
        acquire(str(tmp_path / "series"), None, tmp_path / "out.zarr", "a")
    sem(tmp_path, "cm", IMAGE, nanometers=10).rename(tmp_path / "series/3.tif")
    with pytest.raises(DataError, match=r"3\.tif: .*10 nm.* 8 nm"):
        acquire(str(tmp_path / "series"), (50, 8, 8), tmp_path / "out.zarr", "a")


@pytest.mark.parametrize("images", [True, False])
def test_non_square_pixels_are_refused(tmp_path, images):
    metadata = {"axes": "ZYX", "spacing": 0.05, "unit": "um"}
    tifffile.imwrite(tmp_path / "a.tif", VOLUME, imagej=True, resolution=(125, 100), metadata=metadata)
    assert size_of(tmp_path / "a.tif") == pytest.approx((50, 10, 8))
    with pytest.raises(DataError, match=r"10 nm.* 8 nm.*square"):
        acquire(str(tmp_path / "a.tif"), None, tmp_path / "out.zarr", "a", images)
    assert not (tmp_path / "out.zarr").exists()


def waves(rows, columns):
    """Return a smooth image sampled at positions in pixels of its finer axis."""
    return 128 + 60 * np.sin(rows[:, None] / 7) * np.cos(columns / 9)


@pytest.mark.each_value_once
@pytest.mark.parametrize("longer", ["y", "x"])
@pytest.mark.parametrize("given", [None, (50, 8, 8), (50, "y", "x")])
def test_non_square_pixels_are_resampled_on_request(tmp_path, longer, given):
    """Voxels of 50 x 10 x 8 nm, or 50 x 8 x 10, become 50 x 8 x 8; a crop equals that of the whole."""
    stretched, fine = (np.arange(60) + 0.5) * 1.25 - 0.5, np.arange(90)
    plane = waves(stretched, fine) if longer == "y" else waves(stretched, fine).T
    sides = (10.0, 8.0) if longer == "y" else (8.0, 10.0)
    volume = np.stack([plane, plane + 9]).astype(np.float32)
    tifffile.imwrite(
        tmp_path / "a.tif", volume, imagej=True, resolution=(1000 / sides[1], 1000 / sides[0]),
        metadata={"axes": "ZYX", "spacing": 0.05, "unit": "um"},
    )  # fmt: skip
    size = (50, *sides) if given and given[1] == "y" else given
    acquire(str(tmp_path / "a.tif"), size, tmp_path / "a.zarr", "a", reading=Reading(square_pixels=True))
    out = open_volume(tmp_path / "a.zarr")
    assert out.voxel_size == (50, 8, 8)
    read = out.array[:]
    assert read.shape == ((2, 75, 90) if longer == "y" else (2, 90, 75))
    expected = waves(np.arange(75), fine) if longer == "y" else waves(np.arange(75), fine).T
    inner = (slice(3, -3), slice(3, -3))
    np.testing.assert_allclose(read[0][inner], expected[inner], atol=0.02)
    squared = SquarePixelSource(open_source(str(tmp_path / "a.tif")), (50, *sides))
    np.testing.assert_array_equal(squared.read(1, 2, slice(30, 41), slice(7, 9)), read[1:, 30:41, 7:9])


def test_non_square_pixels_are_never_written_as_square(tmp_path):
    tifffile.imwrite(tmp_path / "a.tif", VOLUME)
    with pytest.raises(DataError, match=r"9 nm.* 8 nm.*square"):
        acquire(str(tmp_path / "a.tif"), (50, 9, 8), tmp_path / "a.zarr", "a", override=True)


def test_pairs_take_their_pixel_size_from_the_clean_images(tmp_path):
    for role in ("img", "gt"):
        (tmp_path / "raw" / role).mkdir(parents=True)
        sem(tmp_path, "cm", IMAGE).rename(tmp_path / "raw" / role / "1.tif")
    with pytest.raises(DataError, match=r"gt/1\.tif: .*\? x 8 x 8 nm.*50 x 4 x 4 nm"):
        acquire_pairs(str(tmp_path / "raw"), (50, 4, 4), tmp_path / "a.zarr", "a")
    acquire_pairs(str(tmp_path / "raw"), (50, 4, 4), tmp_path / "a.zarr", "a", override=True)
    acquire_pairs(str(tmp_path / "raw"), (50, 8, 8), tmp_path / "b.zarr", "b")


@pytest.mark.parametrize(
    ("units", "size"),
    [(rb"\u00C5", (0.25, 0.25)), (b"\xc5", (0.25, 0.25)), (b"nm\nyunit=\\u00C5", (0.25, 2.5))],
)
def test_imagej_unit_spellings_are_understood(tmp_path, units, size):
    tags = {"description": b"ImageJ=1.54f\nunit=%b\n" % units, "resolution": (0.4, 0.4), "resolutionunit": 1}
    tifffile.imwrite(tmp_path / "a.tif", IMAGE, metadata=None, **tags)
    assert size_of(tmp_path / "a.tif")[1:] == pytest.approx(size)


@pytest.mark.parametrize("vendor", ["gatan", "amt"])
def test_size_that_is_now_read_better_does_not_convert_again(tmp_path, vendor):
    """Earlier versions kept the rounding of a float32, and did not know the pixels of an AMT camera."""
    if vendor == "amt":
        source, earlier_size = amt(tmp_path / "a.tif", 125), None
    else:
        source = digital_micrograph(tmp_path / "a.dm4", [IMAGE], 4, sizes=(4.6, 4.6))
        earlier_size = (None, *[float(np.float32(4.6))] * 2)

    def convert(name):
        stages.acquire("a", tmp_path / name, json.dumps({"source": str(source), "images": True}))
        return open_volume(tmp_path / name).made.hash

    opened = open_source(source)
    opened.voxel_size = earlier_size
    acquire(opened, None, tmp_path / "old.ome.zarr", "a", images=True)
    finished = open_volume(tmp_path / "old.ome.zarr").made.hash
    assert convert("old.ome.zarr") == finished != convert("new.ome.zarr")


@pytest.mark.parametrize(("unit", "length"), [(b"nm\0", 1), ("\\u00B5m", 1000), (2.5, 2.5), (b"\xff", None)])
def test_units_have_many_spellings(unit, length):
    assert sizes.unit_in_nanometers(unit) == length


def test_plausible_sizes_include_their_limits():
    assert [sizes.plausible_size(n) for n in (0.0049, 0.005, 10_000, 10_001)] == [None, 0.005, 10_000, None]


@pytest.mark.parametrize(
    ("steps", "units", "size"),
    [
        ([1, None, "1"], ["um"] * 3, None),
        ([1, 1, 1], ["um", "um", 1.0], (2000, 2000, 2)),
        ([3, "inf", None], ["nm"] * 3, (6, None, None)),
        ([0, 3, "no"], ["nm"] * 3, (None, 6, None)),
        ([3, 3, 3], ["pixel", None, "nm"], (None, None, 6)),
        ([3, 3, 3], ["m"] * 3, None),
        ([np.float32(4.1), 4.12345678, 4], ["nm"] * 3, (8.2, 8.24691356, 8)),
    ],
)
def test_voxel_size_is_the_step_times_unit_and_factor(steps, units, size):
    axes = [Axis(None, step, unit, factor=2) for step, unit in zip(steps, units, strict=True)]
    assert sizes.voxel_size_from_axes(axes) == size


def test_coarser_level_begins_at_the_same_edge():
    axes = [
        Axis("z", 3, "um", 5, factor=4),
        Axis("y", 3, "nm", None, factor=np.nan),
        Axis("x", 3, "pixel", 5),
    ]
    assert sizes.origin_from_axes(axes) == (9500, 0, 0)


@pytest.mark.parametrize(
    ("step", "unit", "seconds"),
    [(0.5, "min", 30), (0.5, "s", 0.5), (0, "s", None), (None, "s", None), (2, "nm", None)],
)
def test_interval_is_a_positive_time(step, unit, seconds):
    assert sizes.frame_interval(Axis("t", step, unit)) == seconds
