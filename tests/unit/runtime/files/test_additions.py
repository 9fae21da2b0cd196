"""A result is replaced only if the files that users added to it can be kept."""

import json
import shutil
from pathlib import Path

import h5py
import numpy as np
import pytest
import zarr
from made_up_stores import GRID, files, image, load, multiscales, node, save
from restoring import run

from emdiffuse.runtime.errors import OutputError
from emdiffuse.runtime.files import additions, hdf5_additions
from emdiffuse.runtime.files.additions import MANIFEST, ImageGrid, list_nodes, read_grid
from emdiffuse.runtime.files.outputs import prepare_output_folder
from emdiffuse.runtime.files.replacing import overwrite_option
from emdiffuse.writers import VolumeFormat, write
from emdiffuse.writers.output_image import OutputImage

SIZE = (60.0, 10.0, 10.0)


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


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


@pytest.mark.parametrize(
    ("other", "is_same"),
    [
        (ImageGrid(GRID.shape), True),
        (GRID._replace(position=(80, 30, 100.000001)), True),
        (GRID._replace(position=(80, 30, 110)), False),
        (GRID._replace(size=(40, 11, 20)), False),
        (GRID._replace(shape=(5, 6, 8)), False),
        (None, False),
    ],
)
def test_grids_agree_up_to_rounding(other, is_same):
    assert GRID.has_same_voxels(other) == is_same


def test_grid_continues_one_with_at_most_as_many_slices():
    shapes = [(3, 6, 8), (4, 6, 8), (5, 6, 8), (3, 5, 8), (6, 8)]
    assert [GRID.continues(GRID._replace(shape=shape)) for shape in shapes] == [
        True,
        True,
        False,
        False,
        False,
    ]


def test_grid_is_read_from_each_kind_of_folder():
    image("three")
    image("result/restored")
    save("two/.zattrs", multiscales())
    save("two/0/.zarray", {"shape": GRID.shape})
    save("pre/info", {"scales": [{"size": [8, 6, 4], "resolution": [20, 10, 40], "voxel_offset": [5, 3, 2]}]})
    found = [additions.read_grid(Path(name)) for name in ("three", "result", "two", "pre", "none")]
    assert found == [GRID] * 4 + [None]


def test_nodes_are_listed_without_entering_arrays():
    for name in (
        "zarr.json",
        "slice_0.tif",
        "a/zarr.json",
        "a/c/info",
        "b/.zarray",
        "b/0/info",
        "d/e/.zgroup",
    ):
        save(f"out/{name}")
    assert sorted(additions.list_nodes(Path("out"))) == ["a", "b", "d/e", "slice_0.tif"]


def test_numbered_files_are_chunks_only_within_our_arrays():
    ours = ["zarr.json", ".DS_Store", "im/0/c/0/1", "im/0/c/0/1.lock", "im/0/3/4", "im/c/0", "list.csv"]
    added = ["7", "im/7", "im/0/c/0/x1", "im/0/1.txt", "im/0/mesh/5"]
    for name in (*ours, *added, "im/labels/zarr.json", "im/labels/notes"):
        save(f"out/{name}")
    Path("out/link").symlink_to("im")
    found = additions.find_additions(Path("out"), {"im", "im/0", "list.csv"})
    assert sorted(found) == sorted(Path("out", name) for name in (*added, "im/labels", "link"))


def test_added_attributes_join_each_kind_of_metadata_without_replacing_ours():
    image("old", note="mine", shared="old")
    save("old/two/.zgroup")
    save("old/two/.zattrs", {"multiscales": "old", "colour": "red"})
    node("old/very/deep/labels", note="theirs")
    save("old/notes.txt")
    node("new", ome="new", shared="new")
    save("new/two/.zattrs", {"multiscales": "new"})
    additions.copy_additions(Path("old"), Path("new"), {"0", "two"})
    assert load("new/zarr.json")["attributes"] == {"ome": "new", "note": "mine", "shared": "old"}
    assert load("new/two/.zattrs") == {"multiscales": "new", "colour": "red"}
    assert files("new") == ["notes.txt", "two/.zattrs", "very/deep/labels/zarr.json", "zarr.json"]


def test_addition_needs_its_image_the_same_grid_and_a_free_name():
    def misfit():
        return additions.first_incompatible_addition(Path("old"), Path("new"), {"0", "map"})

    image("old")
    node("old/map", note="mine")
    save("old/loose/notes.txt")
    image("new", GRID._replace(shape=(5, 6, 8)))
    assert misfit() == Path("old/loose/notes.txt")
    image("new")
    assert misfit() == Path("old/map/note")
    save("new/map/note")
    assert misfit() is None
    save("new/loose/notes.txt")
    assert misfit() == Path("old/loose/notes.txt")


def test_clearing_keeps_additions_their_attributes_and_the_manifest():
    image("out", note="mine")
    node("out/labels", note="theirs")
    for name in (".emdiffuse", "0/c/0/0", "kept.json"):
        save(f"out/{name}")
    additions.remove_own_files(Path("out"), {"0", "kept.json"}, [Path("out/kept.json")])
    assert files("out") == [".added.json", ".emdiffuse", "kept.json", "labels/zarr.json"]
    assert additions.added_attributes(Path("out")) == {"note": "mine"} and not Path("out/0").exists()


def test_additions_to_hdf5_are_listed_and_copied():
    with h5py.File("old.h5", "w") as old, h5py.File("new.h5", "w") as new:
        old["raw"], new["raw"], old["labels"], old["link"] = [[[1]]], [[[2]]], [7], h5py.SoftLink("/raw")
        old.attrs.update(program="old", note="mine")
        old["raw"].attrs.update(resolution=(4, 2, 2), colour="red")
    names = [path.name for path in hdf5_additions.find_additions(Path("old.h5"))]
    assert names == ["labels", "link", "@note", "raw@colour"]
    hdf5_additions.copy_additions(Path("old.h5"), Path("new.h5"))
    assert hdf5_additions.read_grid(Path("new.h5")) == ImageGrid((1, 1, 1), (1, 1, 1), (0, 0, 0))
    with h5py.File("new.h5") as new:
        assert (new["labels"][0], new["link"][0, 0, 0]) == (7, 2)
        assert (dict(new.attrs), dict(new["raw"].attrs)) == ({"note": "mine"}, {"colour": "red"})
