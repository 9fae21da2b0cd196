"""An output that the user has edited is kept, and one that has lost a part is recognised."""

import shutil
from pathlib import Path

import exhaustive
import h5py
import mrcfile
import numpy as np
import pytest
import tensorstore as ts
import tifffile
import zarr
from helpers import snapshot
from PIL import Image, PngImagePlugin

from emdiffuse.runtime.errors import OutputError
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.runtime.files.replacing import overwrite_option
from emdiffuse.writers import VolumeFormat, write
from emdiffuse.writers.export import export_volume
from emdiffuse.writers.output_image import OutputImage

VALUES = np.random.default_rng(0).integers(1, 250, (3, 12, 20), np.uint8)


def paint_tiff(path):
    tifffile.memmap(path)[..., 5, 5] = 255


def paint_mrc(path):
    with mrcfile.open(path, "r+") as file:
        file.data[1, 5, 5] = 255


def rescale_mrc(path):
    with mrcfile.open(path, "r+") as file:
        file.voxel_size = 7


def paint_hdf5(path):
    with h5py.File(path, "r+") as file:
        file["raw"][1, 5, 5] = 255


def paint_zarr(path):
    zarr.open_array(path / "0", mode="r+")[1, 5, 5] = 255


def paint_precomputed(path):
    volume = ts.open({"driver": "neuroglancer_precomputed", "kvstore": f"{path.as_uri()}/"}).result()
    volume[5, 5, 1] = 255


def paint_png(path):
    """Save it with all its texts, as some editors do."""
    texts = PngImagePlugin.PngInfo()
    with Image.open(path) as picture:
        picture.putpixel((5, 5), 255)
        for key, text in picture.info.items():
            texts.add_text(key, text)
        picture.save(path, pnginfo=texts)


EDITS = [
    ("a.tif", paint_tiff),
    ("slices", lambda folder: paint_tiff(folder / "slice_0001.tif")),
    ("slices", lambda folder: tifffile.imwrite(folder / "slice_0000.tif", VALUES[0])),
    ("a.mrc", paint_mrc),
    ("a.mrc", rescale_mrc),
    ("a.h5", paint_hdf5),
    ("a.ome.zarr", paint_zarr),
    pytest.param("old.zarr", paint_zarr, marks=pytest.mark.exhaustive),
    ("a.precomputed", paint_precomputed),
    ("a.png", paint_png),
]


def export(out: Path, overwrite=False):
    source = out.parent / "raw.tif"
    if not source.exists():
        write(source, OutputImage(VALUES[:1] if out.suffix == ".png" else VALUES, (8.0, 8.0, 8.0)))
    with overwrite_option(overwrite):
        export_volume(source, out, VolumeFormat.ome_zarr_old if out.name == "old.zarr" else None)


@pytest.mark.parametrize(("name", "edit"), EDITS)
def test_edited_output_gives_way_only_with_overwrite_and_is_kept(tmp_path, name, edit):
    export(tmp_path / "first" / name)
    # a copy has other times and inodes, but is unchanged
    out = shutil.copytree(tmp_path / "first", tmp_path / "copy", copy_function=shutil.copyfile) / name
    export(out)
    edit(out)
    edited = snapshot(tmp_path)
    with pytest.raises(OutputError, match=rf"{name}\S*: this was changed .* `--overwrite`"):
        export(out)
    assert snapshot(tmp_path) == edited
    export(out, overwrite=True)
    assert Manifest(out).first_changed_file() is None
    assert len(list(out.parent.glob("*-earlier-1*"))) == 1


@pytest.mark.parametrize(("name", "edit"), [("a.mrc", paint_mrc), ("a.ome.zarr", paint_zarr)])
def test_edit_during_the_work_on_the_replacement_is_kept(tmp_path, name, edit):
    class EditedMeanwhile(np.ndarray):
        def __getitem__(self, box):
            edit(tmp_path / name)
            return VALUES[box]

    write(tmp_path / name, OutputImage(VALUES))
    with pytest.raises(OutputError, match="was changed"):
        write(tmp_path / name, OutputImage(VALUES.view(EditedMeanwhile)))
    assert Manifest(tmp_path / name).first_changed_file() and [path.name for path in tmp_path.iterdir()] == [
        name
    ]


@pytest.mark.parametrize("name", exhaustive.marked(["slices", "old.zarr", "a.ome.zarr", "a.precomputed"], 2))
def test_every_lost_file_of_a_folder_is_noticed_and_written_again(tmp_path, name):
    out = tmp_path / name
    export(out)
    for file in [path for path in out.rglob("*") if path.is_file() and path.name != ".emdiffuse"]:
        assert Manifest(out).missing() is None
        file.unlink()
        assert Manifest(out).missing() == file
        export(out)
        assert file.exists()
