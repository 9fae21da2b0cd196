"""The same tissue and its labels in every format that is read, saved as its users save it."""

import gzip
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple, get_args

import h5py
import microscope_files as files
import mrcfile
import nibabel
import nrrd
import numpy as np
import pytest
import tifffile
import zarr
from PIL import Image

from emdiffuse.acquisition.discovery import DiscoveryOptions, find_datasets
from emdiffuse.config.extensions import SourceFormat
from emdiffuse.config.reading import Crop, Raw, Reading
from emdiffuse.config.sources import parse_source
from emdiffuse.enhance.results import default_output
from emdiffuse.readers import open_source
from emdiffuse.readers.corrected import as_upright
from emdiffuse.readers.labels import open_labels
from emdiffuse.writers.export import export_volume

SHAPE = (5, 24, 32)
SIZE = (40, 8, 8)
PIXELS = (None, 8, 8)
NO_SIZE = (None, None, None)
MICRONS = np.array([0.008, 0.008, 0.04])
"""The voxel size in the order (x, y, z)."""


def imagej(path, values):
    metadata = {"axes": "ZYX", "spacing": 0.04, "unit": "um"}
    tifffile.imwrite(path, values, imagej=True, resolution=(125, 125), metadata=metadata)


def ome_tiff(path, values):
    sizes = {f"PhysicalSize{axis}": side for axis, side in zip("XYZ", MICRONS.tolist(), strict=True)}
    tifffile.imwrite(path, values, ome=True, metadata={"axes": "ZYX", **sizes})


def picture(path, values):
    Image.fromarray(values[0]).save(path)


def mrc(path, values):
    compression = "gzip" if path.suffix == ".gz" else None
    with mrcfile.new(path, values[:, ::-1], compression=compression) as file:  # the bottom row is first
        file.voxel_size = (80, 80, 400)


def hdf5(path, values):
    with h5py.File(path, "w") as file:
        file.create_dataset("raw", data=values).attrs["element_size_um"] = MICRONS[::-1]


def ome_zarr(path, values):
    group = zarr.open_group(path, mode="w", zarr_format=2)
    group.create_array("0", data=values)
    axes = [{"name": name, "type": "space", "unit": "nanometer"} for name in "zyx"]
    level = {"path": "0", "coordinateTransformations": [{"type": "scale", "scale": SIZE}]}
    group.attrs["multiscales"] = [{"version": "0.4", "axes": axes, "datasets": [level]}]


def n5(path, values):
    files.n5(path.parent, values, path.name, pixelResolution={"dimensions": SIZE[::-1], "unit": "nm"})


def precomputed(path, values):
    import tensorstore

    spec = {
        "driver": "neuroglancer_precomputed",
        "kvstore": {"driver": "file", "path": f"{path}/"},
        "multiscale_metadata": {"type": "image", "data_type": "uint8", "num_channels": 1},
        "scale_metadata": {"size": values.shape[::-1], "resolution": SIZE[::-1], "encoding": "raw"},
    }
    tensorstore.open(spec, create=True).result()[..., 0] = values.T


def renamed(write):
    """Adapt a writer that chooses the name itself."""
    return lambda path, values: write(path.parent, values).rename(path)


def pynrrd(signs):
    header = {"space": "left-posterior-superior", "space units": ["nm"] * 3, "space origin": [80, 160, 400]}
    header["space directions"] = np.diag(np.multiply(SIZE[::-1], signs))
    return lambda path, values: nrrd.write(str(path), values.T, header)


def nifti(signs):
    affine = nibabel.affines.from_matvec(np.diag(MICRONS * signs), [0.08, 0.16, 0.4])
    return lambda path, values: files.nifti(path, values, affine)


def nifti_without_affine(path, values):
    image = nibabel.Nifti1Image(values.T, None)
    image.header.set_zooms(MICRONS)
    image.header.set_xyzt_units("micron")
    nibabel.save(image, path)


def nifti_with_nibabels_affine(path, values):
    files.nifti(path, values, nibabel.volumeutils.shape_zoom_affine(values.shape[::-1], MICRONS))


def nifti_in_rgb(path, values):
    colours = np.stack([values] * 3, axis=-1).view([(letter, "u1") for letter in "RGB"])
    nifti((1, 1, 1))(path, colours[..., 0])


def tia(path, values):
    files.tia(path, values, steps=(8e-9, 8e-9))
    path.with_name(path.name.replace("_1.ser", ".emi")).write_bytes(b"JK")


def packed_npy(path, values):
    with gzip.open(path, "wb") as file:
        np.save(file, values)


class Row(NamedTuple):
    """A way to save a volume.

    * ending, result: what follows the name of the specimen in its file, and in that of its result.
    * depth: the number of slices that the format holds.
    * save_labels: how the labels are saved, if not like the volume.
    """

    ending: str
    save: Callable[[Path, np.ndarray], object]
    size: tuple = SIZE
    result: str = "_restored.tif"
    depth: int = SHAPE[0]
    save_labels: Callable[[Path, np.ndarray], object] | None = None
    reading: Reading = Reading()


ROWS = {
    "ImageJ": Row(".tif", imagej),
    "OME-TIFF": Row(".ome.tif", ome_tiff, result=".ome_restored.tif"),
    "PNG": Row(".png", picture, NO_SIZE, "_restored.png", depth=1),
    "BMP": Row(".bmp", picture, NO_SIZE, depth=1),
    "MRC": Row(".mrc", mrc, result="_restored.mrc"),
    "MRC, packed": Row(".mrc.gz", mrc, result="_restored.mrc"),
    "HDF5": Row(".h5", hdf5, result="_restored.h5"),
    "Imaris": Row(".ims", renamed(files.imaris)),
    "OME-Zarr": Row(".ome.zarr", ome_zarr, result="_restored.ome.zarr"),
    "N5": Row(".n5", n5, result=".n5_restored.tif"),
    "precomputed": Row("", precomputed),
    "WKW": Row("", renamed(lambda folder, values: files.wkw(folder, values, block=8, blocks=4))),
    "DigitalMicrograph": Row(".dm4", lambda path, values: files.digital_micrograph(path, [values], 4)),
    "CZI": Row(".czi", renamed(files.czi)),
    "Amira": Row(".am", files.amira),
    "FIB-SEM": Row(".dat", lambda path, values: files.fibsem(path, values[0, ..., None]), PIXELS, depth=1),
    "NRRD": Row(".nrrd", pynrrd((1, 1, 1))),
    "NRRD, backwards": Row(".nrrd", pynrrd((-1, -1, 1))),
    "NIfTI": Row(".nii", nifti((1, 1, 1))),
    "NIfTI, backwards": Row(".nii.gz", nifti((-1, 1, -1))),
    "NIfTI from ITK": Row(".nii.gz", nifti((-1, -1, 1))),
    "NIfTI without an affine": Row(".nii.gz", nifti_without_affine, save_labels=nifti_with_nibabels_affine),
    "NIfTI in RGB": Row(".nii", nifti_in_rgb, save_labels=nifti((1, 1, 1))),
    "TIA": Row("_1.ser", tia, PIXELS, "_1_restored.tif", depth=1),
    "NumPy": Row(".npy", np.save, NO_SIZE),
    "NumPy, packed": Row(".npy.gz", packed_npy, NO_SIZE),
    "raw": Row(
        ".raw",
        lambda path, values: values.tofile(path),
        NO_SIZE,
        reading=Reading(raw=Raw(shape=SHAPE, dtype="uint8")),
    ),
}
FORMATS_OF_FOLDERS = {"precomputed": "precomputed", "WKW": "webknossos"}


def tissue(row, seed=0):
    return np.random.default_rng(seed).integers(0, 256, (row.depth, *SHAPE[1:]), np.uint8)


def save(folder, name, row, values, write=None):
    folder.mkdir(exist_ok=True)
    path = folder / f"{name}{row.ending}"
    (write or row.save)(path, values)
    return path


@pytest.fixture(params=ROWS)
def row(request):
    return ROWS[request.param]


def test_every_format_has_a_row():
    formats = {
        FORMATS_OF_FOLDERS.get(name) or parse_source(f"a{row.ending}").kind for name, row in ROWS.items()
    }
    assert formats == set(get_args(SourceFormat))


def test_array_voxel_size_and_name_of_the_result(tmp_path, row):
    path = save(tmp_path, "cell", row, tissue(row))
    source = as_upright(open_source(path, reading=row.reading))
    np.testing.assert_array_equal(source.read(0, source.shape[0]), tissue(row))
    assert source.stated_size == pytest.approx(row.size)
    assert default_output(str(path)) == tmp_path / f"cell{row.result}"


@pytest.mark.parametrize("crop", [None, Crop(x=(3, 20))], ids=["whole", "cropped"])
def test_labels_lie_on_their_tissue(tmp_path, row, crop):
    volume = save(tmp_path, "cell", row, tissue(row))
    labels = save(tmp_path, "dark", row, (tissue(row) < 99).astype(np.uint8), row.save_labels)
    export_volume(volume, tmp_path / "copy.tif", reading=row.reading.but(crop=crop))
    export_volume(labels, tmp_path / "placed.tif", reading=row.reading, like=tmp_path / "copy.tif")
    placed = open_labels(tmp_path / "placed.tif").read(0, row.depth)
    np.testing.assert_array_equal(placed, open_source(tmp_path / "copy.tif").read(0, row.depth) < 99)


@pytest.mark.parametrize("stray", [None, "screenshot.png", "overview.tif"])
def test_each_file_of_a_folder_is_found_once(tmp_path, row, stray):
    folder = tmp_path / "session"
    paths = [save(folder, name, row, tissue(row, seed)) for seed, name in enumerate(("heart", "liver"))]
    if stray:
        Image.fromarray(tissue(row)[0, :9]).save(folder / stray)
        paths.append(folder / stray)
    for results in ("each", None):  # as for `enhance --out`, and for `init`
        datasets = find_datasets([str(folder)], DiscoveryOptions(results=results, reading=row.reading))
        assert sorted(data.source for data in datasets) == sorted(map(str, paths))
