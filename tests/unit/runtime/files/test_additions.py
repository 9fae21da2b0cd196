"""A result is replaced only if the files that users added to it can be kept."""

import json
import shutil

import h5py
import numpy as np
import pytest
import zarr
from restoring import run

from emdiffuse.runtime.errors import OutputError
from emdiffuse.runtime.files.additions import MANIFEST, list_nodes, read_grid
from emdiffuse.runtime.files.outputs import prepare_output_folder
from emdiffuse.runtime.files.replacing import overwrite_option
from emdiffuse.writers import VolumeFormat, write
from emdiffuse.writers.output_image import OutputImage

SIZE = (60.0, 10.0, 10.0)


def picture(value, shape=(4, 40, 30), size=SIZE):
    return OutputImage(np.full(shape, value, np.uint8), size)


def add_to_zarr(path):
    group = zarr.open_group(path, mode="r+")
    group.create_group("labels").create_array("cells", data=np.full((4, 40, 30), 7, np.uint16))
    group.attrs["annotator"] = "me"
    (path / "tables").mkdir()
    (path / "tables/cells.csv").write_text("volume\n3\n")


def added_to_zarr(path):
    group = zarr.open_group(path, mode="r")
    cells = group["labels/cells"][:] if "labels" in group else np.zeros(1)
    table = path / "tables/cells.csv"
    return int(cells.min()), group.attrs.get("annotator"), table.exists() and table.read_text()


def add_to_precomputed(path):
    (path / "mesh").mkdir()
    (path / "mesh/info").write_text('{"@type": "neuroglancer_legacy_mesh"}')


def added_to_precomputed(path):
    return (path / "mesh/info").exists()


def add_to_hdf5(path):
    with h5py.File(path, "r+") as file:
        file["label"] = np.full((4, 40, 30), 7)
        file["raw"].attrs["annotator"] = "me"


def added_to_hdf5(path):
    with h5py.File(path) as file:
        return "label" in file and int(file["label"][()].min()), file["raw"].attrs.get("annotator")


KINDS = {
    "a.ome.zarr": (add_to_zarr, added_to_zarr),
    "old.ome.zarr": (add_to_zarr, added_to_zarr),
    "a.precomputed": (add_to_precomputed, added_to_precomputed),
    "a.h5": (add_to_hdf5, added_to_hdf5),
}


@pytest.mark.parametrize("name", KINDS)
def test_user_additions_are_kept_or_replacement_is_refused(tmp_path, name):
    path, (add, added) = tmp_path / name, KINDS[name]
    format = VolumeFormat.ome_zarr_old if name.startswith("old") else None
    write(path, picture(1), format)
    if name == "a.ome.zarr":  # as earlier versions marked it, without a list
        (path / MANIFEST).write_text("This folder was made by emdiffuse.\n")
    nothing = added(path)
    add(path)
    something = added(path)
    for value in (2, 3):
        write(path, picture(value), format)
        assert added(path) == something != nothing
    with (
        pytest.raises(OutputError, match=r"a.*(labels|mesh|label|tables)\S*: .*--overwrite"),
        overwrite_option(False),
    ):
        write(path, picture(4, (4, 30, 30)), format)
    assert added(path) == something
    with overwrite_option(True):
        write(path, picture(5, (4, 30, 30)), format)
    assert added(path) == nothing


def test_numbered_user_files_are_not_mistaken_for_chunks(tmp_path):
    path = tmp_path / "a.ome.zarr"
    write(path, picture(1))
    files = [path / "meshes/17", path / "cells.n5/0/0/0"]
    for file in files:
        file.parent.mkdir(parents=True)
        file.write_bytes(b"work")
    write(path, picture(2))
    assert all(file.exists() for file in files)


def test_folder_that_a_user_added_to_a_result_is_no_output_of_ours(tmp_path):
    write(tmp_path / "a.ome.zarr", picture(1))
    write(tmp_path / "a.ome.zarr/mask.zarr", picture(2))
    write(tmp_path / "a.ome.zarr/mask.zarr", picture(3))
    (tmp_path / "a.ome.zarr/mask.zarr" / MANIFEST).unlink()  # as if another program had written it
    with pytest.raises(OutputError, match="not made by emdiffuse"):
        write(tmp_path / "a.ome.zarr/mask.zarr", picture(4))


def test_in_place_result_keeps_additions_on_the_same_grid(tmp_path):
    path = tmp_path / "a.ome.zarr"
    write(path, picture(1))
    add_to_zarr(path)
    with pytest.raises(OutputError, match="did not write"):
        prepare_output_folder(path)
    prepare_output_folder(path, grid=read_grid(path))
    assert list_nodes(path) == ["labels", "labels/cells"]
    assert json.loads((path / ".added.json").read_text())["attributes"] == {"annotator": "me"}
    shutil.rmtree(path / "labels")
    (path / "tables/cells.csv").unlink()
    prepare_output_folder(path)


@pytest.mark.slow
def test_labels_stay_when_the_workflow_restores_again(dataset, small_model, tmp_path):
    path = run(dataset, small_model, tmp_path).restored / "restored"
    group = zarr.open_group(path, mode="r+")
    group.create_group("labels").create_array("cells", data=np.ones(group["0"].shape, np.uint8))
    group.attrs["annotator"] = "me"
    before = group["0"][:]
    run(dataset, small_model, tmp_path, seed=4)
    group = zarr.open_group(path, mode="r")
    assert group["labels/cells"][:].all() and group.attrs["annotator"] == "me"
    assert (group["0"][:] != before).any()
