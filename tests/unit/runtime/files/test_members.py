"""The metadata of a store name the parts that are ours."""

from pathlib import Path

import pytest
from made_up_stores import image, multiscales, node, save

from emdiffuse.runtime.files import shards
from emdiffuse.runtime.files.members import recorded_members


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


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
