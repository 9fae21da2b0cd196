"""Outputs are stored like their input: type, range, white, orientation, sizes."""

import gzip
import json
from fractions import Fraction

import mrcfile
import numpy as np
import pytest
import tifffile
from exhaustive import marked
from microscope_files import digital_micrograph, sem
from PIL import Image

from emdiffuse.config import Sampler
from emdiffuse.config.reading import Crop, Raw, Reading
from emdiffuse.decision.request import ascii_name
from emdiffuse.enhance.one_file import Enhancement, enhance
from emdiffuse.readers import open_source
from emdiffuse.readers.corrected import as_upright
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.writers import write
from emdiffuse.writers.output_image import OutputImage


def restored(models, source, output, **options):
    enhance(source, output, Enhancement(models / "emdiffuse-n", Sampler(steps=1), device="cpu", **options))
    return tifffile.imread(output)


def like(found, image):
    return np.corrcoef(found.ravel().astype(float), image.ravel().astype(float))[0, 1] > 0.5


@pytest.mark.parametrize(
    "dtype", marked(["int8", "uint8", "float64", "uint16", "uint32", "float32", "int16"], 2)
)
def test_output_keeps_the_input_dtype(specimen, image_models, tmp_path, dtype):
    image = (
        (specimen[0, :40, :56].astype(np.int64) - (100 if dtype == "int8" else 0))
        .clip(-120, 120)
        .astype(dtype)
    )
    if "u" in dtype:
        image = specimen[0, :40, :56].astype(dtype)
    tifffile.imwrite(tmp_path / "raw.tif", image, photometric="minisblack", metadata=None)
    result = restored(image_models, tmp_path / "raw.tif", tmp_path / "out.tif")
    assert result.dtype == dtype and result.shape == image.shape
    assert like(result, image)


@pytest.mark.parametrize("code", marked([4, 1, 6], 2))
def test_output_keeps_polarity_and_orientation(specimen, image_models, tmp_path, code):
    image = specimen[0, :40, :56]
    tags = [(274, 3, 1, code, True)]
    tifffile.imwrite(
        tmp_path / "raw.tif", 255 - image, photometric="miniswhite", metadata=None, extratags=tags
    )
    result = restored(image_models, tmp_path / "raw.tif", tmp_path / "out.tif")
    with tifffile.TiffFile(tmp_path / "out.tif") as tif:
        page = tif.pages.first
        assert page.photometric == tifffile.PHOTOMETRIC.MINISWHITE
        assert ("Orientation" in page.tags and page.tags["Orientation"].value == code) or code == 1
    assert result.shape == image.shape and like(result, 255 - image)
    upright = [open_source(str(tmp_path / name)).read(0, 1)[0] for name in ("raw.tif", "out.tif")]
    assert like(*upright)


def png(folder, image):
    Image.fromarray(image).save(folder / "raw.png")
    return folder / "raw.png"


def mrc_gz(folder, image):
    with mrcfile.new(folder / "raw.mrc", image.astype(np.int16)) as file:
        file.voxel_size = 80
    (folder / "raw.mrc.gz").write_bytes(gzip.compress((folder / "raw.mrc").read_bytes()))
    return folder / "raw.mrc.gz"


def dm4(folder, image):
    return digital_micrograph(folder / "raw.dm4", [image], 4)


def zarr(folder, image):
    import zarr as library

    library.save_array(folder / "raw.zarr", image[None])
    return folder / "raw.zarr"


def bare(folder, image):
    (folder / "raw.raw").write_bytes(image.tobytes())
    return folder / "raw.raw"


@pytest.mark.parametrize("write", [png, mrc_gz, dm4, zarr, bare])
def test_file_of_any_format_is_restored(specimen, image_models, tmp_path, write):
    image = specimen[0, :40, :56]
    raw = Raw(shape=image.shape, dtype="uint8") if write is bare else None
    result = restored(image_models, write(tmp_path, image), tmp_path / "out.tif", reading=Reading(raw=raw))
    picture = image[::-1] if write is mrc_gz else image  # the first row of an MRC file is the lowest one
    assert result.shape == image.shape and like(result, picture)
    size = open_source(str(tmp_path / "out.tif")).voxel_size
    assert size == (None if write in (png, zarr, bare) else (None, pytest.approx(8), pytest.approx(8)))


@pytest.mark.parametrize("vendor", marked(["fei", "tescan", "zeiss"], 3))
def test_crop_is_restored_and_data_bar_is_kept(specimen, image_models, tmp_path, vendor):
    image = specimen[0, :100, :64].copy()
    image[-40:] = 0
    image[-30:-20, 8:20] = 255
    path = sem(tmp_path, vendor, image)
    result = restored(image_models, path, tmp_path / "out.tif")
    np.testing.assert_array_equal(result[-40:], image[-40:])
    assert open_source(str(tmp_path / "out.tif")).bar == (0 if vendor == "zeiss" else 40)
    part = restored(
        image_models, path, tmp_path / "part.tif", reading=Reading(crop=Crop(y=(0, 60), x=(8, 48)))
    )
    assert part.shape == (60, 40) and like(part, image[:60, 8:48])
    of_part = open_source(str(tmp_path / "part.tif"))
    assert of_part.bar == 0 and of_part.voxel_size[2] == pytest.approx(8)


@pytest.mark.parametrize("spacing", [7, 10, 250])
def test_unsupported_factor_error_names_the_input_file(specimen, small_model, tmp_path, spacing):
    path = tmp_path / "raw.tif"
    metadata = {"axes": "ZYX", "spacing": spacing, "unit": "nm"}
    tifffile.imwrite(path, specimen[:3, :40, :40], imagej=True, resolution=(0.1, 0.1), metadata=metadata)
    with pytest.raises(ConfigError) as caught:
        enhance(path, tmp_path / "out.tif", Enhancement(small_model, Sampler(steps=1), device="cpu"))
    assert str(caught.value).startswith(f"{path}: ") and "factor" in str(caught.value)


@pytest.mark.exhaustive
def test_stated_voxel_size_must_match_the_file(specimen, small_model, tmp_path):
    metadata = {"axes": "ZYX", "spacing": 0.06, "unit": "um"}
    path = tmp_path / "raw.tif"
    tifffile.imwrite(path, specimen[:3, :40, :40], imagej=True, resolution=(100, 100), metadata=metadata)
    settings = {"model": small_model, "sampler": Sampler(steps=1), "device": "cpu"}
    for options in ({"factor": Fraction(5)}, {"voxel_size": (50, 10, 10)}):
        with pytest.raises(DataError, match=r"raw\.tif: .*60 x 10 x 10"):
            enhance(path, tmp_path / "out.tif", Enhancement(**settings, **options))
        enhance(path, tmp_path / "out.tif", Enhancement(**settings, **options, override=True))
        assert tifffile.imread(tmp_path / "out.tif").shape[0] == 11


@pytest.mark.parametrize(
    ("text", "plain"),
    [
        ("denoise v1.2", "denoise_v1_2"), ("modèle", "modele"), ("-5deg", "5deg"), ("切片", "image"),
        ("a {b}\n", "a_b"), ("__", "image"), ("x" * 250, "x" * 70),
    ],
)  # fmt: skip
def test_file_names_become_valid_dataset_names(text, plain):
    assert ascii_name(text, "image") == plain


@pytest.mark.parametrize("name", ["out.tif", "out.mrc", "out.ome.zarr"])
@pytest.mark.parametrize("kind", ["ome.zarr", "mrc"])
@pytest.mark.each_value_once
def test_output_keeps_the_origin_of_its_source(specimen, small_model, tmp_path, kind, name):
    source = tmp_path / f"cut.{kind}"
    picture = OutputImage(specimen[:4, :72, :60].astype(np.int16), (60, 10, 10), (3000, 1000, 2000))
    write(source, picture)
    reading = Reading(crop=Crop(z=(1, 4), y=(8, 56), x=(12, 60)))
    enhance(
        source, tmp_path / name, Enhancement(small_model, Sampler(steps=1), device="cpu", reading=reading)
    )
    part, result = open_source(str(source), reading=reading), open_source(str(tmp_path / name))
    both_ways = kind == "mrc" and name == "out.mrc"  # rows from the bottom, in both
    place = part.translation if both_ways else as_upright(part).translation
    assert result.translation == pytest.approx(place, abs=1e-2) and result.voxel_size == pytest.approx(
        (10,) * 3
    )
    np.testing.assert_array_equal(as_upright(result).read(6, 7), as_upright(part).read(1, 2))


def test_stale_pixel_metadata_are_dropped_and_slice_labels_kept(specimen, small_model, tmp_path):
    raw = np.stack([specimen[:3, :40, :40], 255 - specimen[:3, :40, :40]], 1)
    metadata = {
        "axes": "ZCYX",
        "unit": "nm",
        "spacing": 60,
        "Ranges": (0, 9, 20, 200),
        "ROI": b"Iout" + bytes(60),
    }
    tifffile.imwrite(tmp_path / "two.tif", raw, imagej=True, resolution=(0.1, 0.1), metadata=metadata)
    metadata |= {"axes": "ZYX", "Labels": ["a", "b", "c"]}
    tifffile.imwrite(tmp_path / "one.tif", raw[:, 0], imagej=True, resolution=(0.1, 0.1), metadata=metadata)
    result = {}
    for name, reading in (("two", Reading(channel=1)), ("one", Reading(crop=Crop(z=(1, 3))))):
        settings = Enhancement(small_model, Sampler(steps=1), device="cpu", reading=reading)
        enhance(tmp_path / f"{name}.tif", tmp_path / f"{name}_out.tif", settings)
        with tifffile.TiffFile(tmp_path / f"{name}_out.tif") as tif:
            result[name] = tif.imagej_metadata
    assert result["one"]["Labels"] == ["b", "", "", "", "", "", "c"] and "Labels" not in result["two"]
    assert all(item["spacing"] == pytest.approx(0.01) and "ROI" not in item for item in result.values())
    assert result["two"]["Ranges"] == (20, 200), "those of the channel that is read"


def test_movie_keeps_its_time_axis(specimen, image_models, tmp_path):
    metadata = {"axes": "TYX", "finterval": 0.5}
    tifffile.imwrite(tmp_path / "raw.tif", specimen[:3, :72, :72], imagej=True, metadata=metadata)
    restored(image_models, tmp_path / "raw.tif", tmp_path / "out.tif")
    with tifffile.TiffFile(tmp_path / "out.tif") as tif:
        assert tif.series[0].axes == "TYX" and tif.imagej_metadata["finterval"] == 0.5
    settings = Enhancement(image_models / "emdiffuse-n", Sampler(steps=1), device="cpu")
    enhance(tmp_path / "raw.tif", tmp_path / "out.ome.zarr", settings)
    group = json.loads((tmp_path / "out.ome.zarr/restored/zarr.json").read_text())["attributes"]["ome"]
    assert group["multiscales"][0]["axes"][0] == {"name": "t", "type": "time", "unit": "second"}
    again = open_source(str(tmp_path / "out.ome.zarr"), reading=Reading(series=0))
    assert again.frames and again.interval == 0.5 and again.shape == (3, 72, 72)


def test_uncertainty_of_a_png_is_a_tiff(specimen, image_models, tmp_path):
    Image.fromarray(specimen[0, :40, :56]).save(tmp_path / "raw.png")
    settings = Enhancement(image_models / "emdiffuse-n", Sampler(steps=2, samples=2), device="cpu")
    enhance(tmp_path / "raw.png", tmp_path / "out.png", settings)
    assert tifffile.imread(tmp_path / "out.png.uncertainty.tif").shape == (40, 56)
