"""Which parts of a result are ours, which a user added, and which are lost, in made-up folders."""

import json
from pathlib import Path

import h5py
import pytest

from emdiffuse.runtime.files import additions, hdf5_additions, shards
from emdiffuse.runtime.files.additions import ImageGrid
from emdiffuse.runtime.files.members import recorded_members

GRID = ImageGrid((4, 6, 8), (40, 10, 20), (80, 30, 100))


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def save(name, content=""):
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_text(json.dumps(content), encoding="utf-8")


def load(name):
    return json.loads(Path(name).read_bytes())


def node(path, kind="group", **attributes):
    save(f"{path}/zarr.json", {"node_type": kind, "attributes": attributes})


def multiscales(grid=GRID):
    transforms = [
        {"type": "scale", "scale": grid.size},
        {"type": "translation", "translation": grid.position},
    ]
    return {"multiscales": [{"datasets": [{"path": "0", "coordinateTransformations": transforms}]}]}


def image(path, grid=GRID, **attributes):
    node(path, ome=multiscales(grid), **attributes)
    save(f"{path}/0/zarr.json", {"node_type": "array", "shape": grid.shape})


def files(folder):
    return sorted(path.relative_to(folder).as_posix() for path in Path(folder).rglob("*") if path.is_file())


@pytest.mark.parametrize(
    ("other", "is_same"),
    [
        (ImageGrid(GRID.shape), True),
        (GRID._replace(position=(80, 30, 100.009)), True),
        (GRID._replace(position=(80, 30, 100.011)), False),
        (GRID._replace(size=(40, 10.011, 20)), False),
        (GRID._replace(shape=(5, 6, 8)), False),
        (None, False),
    ],
)
def test_grids_agree_up_to_a_thousandth_of_the_shortest_side(other, is_same):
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
    assert load("new/zarr.json")["attributes"] == {"ome": "new", "note": "mine", "shared": "new"}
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


def test_metadata_name_the_members_of_each_kind_of_store():
    image("image")
    node("array", "array")
    save("two/.zattrs", multiscales())
    save("pre/info", {"scales": [{"key": "a/8_8_8"}]})
    node("group")
    node("masked", emdiffuse={"empty": True})
    node("patches", emdiffuse={"stage": "patches"})
    for name in shards.PATCH_ARRAYS:
        node(f"patches/{name}", "array")
    assert {path.name: recorded_members(path) for path in Path().iterdir()} == {
        "image": {"0"},
        "array": {"c"},
        "two": {"0"},
        "pre": {"info", "a", "a/8_8_8"},
        "group": set(),
        "masked": {"empty", "empty/0"},
        "patches": {"condition", "target", "origin", "positions"},
    }


def test_levels_of_an_unfinished_result_are_recognised_by_their_contents():
    node("out/restored/0", "array", hash="plan")
    save("out/restored/1/c/0")
    node("out/restored/2", "array")
    save("out/restored/2/c/0")
    node("out/lower", emdiffuse={})
    for level in ("lower/0", "lower/1", "upper/0"):
        node(f"out/{level}", "array")
    assert recorded_members(Path("out")) == {"restored", "restored/0", "restored/1", "lower", "lower/0"}


def test_only_moved_pairs_have_a_mask():
    fields = [{"group": "a", "quality": None}, {"group": "b", "quality": {"changed": True}}]
    found = shards.member_paths({"attributes": {"emdiffuse": {"fields": fields}}})
    assert found == {"a/moving", "a/fixed", "b/moving", "b/fixed", "b/mask"}


def test_missing_shards_and_metadata_are_found(monkeypatch):
    def is_truncated(shard, chunks):
        return len(shard.read_bytes()) < chunks

    monkeypatch.setattr(shards, "is_shard_truncated", is_truncated)
    save(
        "out/.zarr.json.kept",
        {"node_type": "group", "attributes": {"ome": {"multiscales": [{"datasets": [{"path": "a/b/0"}]}]}}},
    )
    array = {
        "node_type": "array",
        "shape": [9, 6],
        "chunk_grid": {"configuration": {"chunk_shape": [4, 6]}},
        "codecs": [{"configuration": {"index_location": "end", "chunk_shape": [2, 3]}}],
    }
    save("out/a/b/0/zarr.json", array)
    save("out/a/b/0/c/0/0", 1234)
    save("out/a/b/0/c/1/0", 123)
    lost = [Path("out/a", name) for name in ("b/zarr.json", "zarr.json", "b/0/c/1/0", "b/0/c/2/0")]
    assert list(shards.lost_files(Path("out"))) == lost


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
