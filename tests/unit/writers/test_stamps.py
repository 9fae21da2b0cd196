"""A stamp tells whether an earlier output was made from the same input, with all its files."""

import json
import re
from hashlib import sha256
from pathlib import Path

import numpy as np
import pytest

from emdiffuse.config.reading import Reading
from emdiffuse.writers.stamps import (
    is_made_from,
    is_made_from_content,
    make_stamp,
    methods_entry,
    quick_checksums,
    split_methods,
)

OUT = Path("out.json")
ANOTHER_FILE = "this is the result of another file"


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def stamp_of(source, out=OUT, **keys):
    return make_stamp(source, Path(out), Reading(**keys))._replace(checksums=tuple)  # functions differ


def series(letters, folder="stack"):
    """Return the stamp of a folder that has a file for each letter."""
    return stamp_of(folder).with_files(Path(f"{letter}.tif") for letter in letters)


def write_output(history):
    OUT.write_text(json.dumps({"program": "emdiffuse", "stamp": history}), encoding="utf-8")


def test_stamp_has_the_form_that_earlier_outputs_have():
    assert re.fullmatch(r"result-of:[0-9a-f]{12}", str(series("a")))
    assert re.fullmatch(r"result-of:[0-9a-f]{12}\+2(-[0-9a-f]{6}){2}", str(series("ab")))
    assert re.fullmatch(r"result-of:[0-9a-f]{12}/[0-9a-f]{6}", str(stamp_of("a.tif", channel=0)))
    assert str(series("cab")) == str(series("ac")).replace("+2", "+3")


def test_input_is_known_by_its_path_or_by_its_name_beside_the_output():
    Path("link.tif").symlink_to("raw/a.tif")
    assert stamp_of("raw/a.tif") == stamp_of("link.tif") == stamp_of(Path("raw/a.tif").absolute())
    assert stamp_of("raw/a.tif") == stamp_of(["raw/a.tif", "raw/b.tif"]) != stamp_of("other/a.tif")
    assert stamp_of("raw/a.tif", "raw/out.tif") == stamp_of("moved/a.tif", "moved/out.tif")
    assert stamp_of("raw/a.tif", "raw/out.tif") != stamp_of("raw/b.tif", "raw/out.tif")


def test_url_is_known_without_its_query():
    url = "https://example.invalid/a.zarr"
    assert stamp_of(f"{url}?token=1") == stamp_of(url) != stamp_of(url.replace("a.zarr", "b.zarr"))


def test_each_image_in_a_file_is_another_input():
    selections = [{}, {"series": 0}, {"series": 1}, {"channel": 0}, {"timepoint": 0}]
    stamps = [stamp_of("a.h5", **keys) for keys in selections] + [stamp_of("a.h5:/raw")]
    for new in stamps:
        for old in stamps:
            assert new.mismatch(f"text; {old}; text") == (None if new is old else ANOTHER_FILE)


def test_output_of_another_kind_is_not_an_earlier_version():
    export = make_stamp("a.tif", OUT, kind="export")
    assert export.mismatch(str(export)) is None
    for history in (str(stamp_of("a.tif")), ""):
        assert export.mismatch(history) == "this is not an earlier export of the same input"


@pytest.mark.parametrize("source", ["moved.tif", np.zeros(1)])
@pytest.mark.parametrize(("evidence", "is_known"), [("", False), ("X", True), ("XY", True), ("XZ", False)])
def test_input_without_its_earlier_path_needs_all_the_evidence(source, evidence, is_known):
    earlier = stamp_of("a.tif" if isinstance(source, str) else source)
    new = stamp_of(source)._replace(checksums=lambda: evidence)
    assert new.mismatch(f"{earlier}; X and Y") == (None if is_known else ANOTHER_FILE)


@pytest.mark.parametrize(
    ("old", "new", "named"),
    [
        ("emdiffuse-n", "emdiffuse-n", None),
        ("vemdiffuse-a", "vemdiffuse-i", None),
        ("vemdiffuse-i", "vemdiffuse-a", None),
        ("emdiffuse-n", "emdiffuse-r", "emdiffuse-n"),
        ("emdiffuse-n", None, "emdiffuse-n"),
        (None, "emdiffuse-n", "check"),
    ],
)
def test_result_of_another_task_is_kept(old, new, named):
    model = f"; by the model 'own' ({old}, 4 steps)" if old else ""
    stamp = stamp_of("a.tif")._replace(task=new)
    assert stamp.mismatch(f"{stamp}{model}") == (named and f"this is the result of another task ({named})")
    export = stamp._replace(kind="export")
    assert export.mismatch(f"{export}{model}") is None


@pytest.mark.parametrize(
    ("present", "is_lost", "is_lost_for_version_0_4"),
    [
        ("cdef", False, False),
        ("abcdefgh", False, False),
        ("def", True, True),
        ("abdefgh", True, True),
        ("cde", True, True),
        ("abcde", True, True),
        ("cef", True, True),
        ("abcefgh", True, False),
        ("cdegh", True, False),
        ("", False, False),
    ],
)
def test_series_must_have_as_many_files_between_its_former_ends(present, is_lost, is_lost_for_version_0_4):
    history = str(series("cdef"))
    message = "some of the 4 files that this was made from are gone"
    assert series(present).lost_files(history) == (message if is_lost else None)
    without_last_name = history.rpartition("-")[0]
    assert series(present).lost_files(without_last_name) == (message if is_lost_for_version_0_4 else None)


def test_other_folder_and_shortest_series_have_lost_nothing():
    assert series("ab").lost_files(str(series("ab"))) is None
    assert series("ab", "other").lost_files(str(series("cdef"))) is None
    assert series("ab").lost_files(str(series("c"))) is None


def test_empty_files_do_not_count_and_chunks_only_if_they_may_be_missing():
    for folder, names in {"stack": ("1.tif", "2.tif", "3.tif"), "a.zarr": (".zarray", "0/0", "0/1")}.items():
        for name, content in zip(names, (b"{}", b"1", b""), strict=True):
            Path(folder, name).parent.mkdir(parents=True, exist_ok=True)
            Path(folder, name).write_bytes(content)
    assert stamp_of("stack").files == stamp_of("a.zarr", missing_chunks="fill").files == 2
    assert stamp_of("a.zarr").files == stamp_of("gone").files == 0


def test_paragraph_of_methods_is_taken_out_of_a_history_whole():
    history = f"before{methods_entry('It ran; twice.')}; after"
    assert split_methods(history) == ("before; after", "It ran, twice.")
    assert split_methods("before; after") == ("before; after", "")


@pytest.mark.parametrize(
    ("letters", "is_among"), [("bc", True), ("abcd", True), ("bdbc", True), ("cb", False), ("", False)]
)
def test_content_is_recognised_in_a_longer_series(letters, is_among):
    checksums = [64 * letter for letter in letters]
    history = str(stamp_of("stack").with_content([64 * "b", 64 * "c"]))
    assert is_made_from_content(history, checksums) == is_among
    unknown = str(stamp_of("stack"))
    assert not is_made_from_content(unknown, checksums)


def test_listed_files_are_recognised_in_any_order():
    first, second = 64 * "a", 64 * "b"
    history = f"made; sources: 1 SHA-256 {first}, 2 SHA-256 {second}; sampler: none"
    assert is_made_from_content(history, [second, first]) and not is_made_from_content(history, [first])


def test_renamed_files_are_known_by_their_content():
    checksums = [64 * "a", 64 * "b"]
    assert series("cd").with_content(checksums).lost_files(str(series("ab").with_content(checksums))) is None


@pytest.mark.parametrize(("limit", "contents"), [(3, [b"c", b"ab"]), (2, [])])
def test_only_a_small_input_is_hashed_in_the_order_of_its_slices(monkeypatch, limit, contents):
    monkeypatch.setattr("emdiffuse.writers.stamps.MAX_HASHED_BYTES", limit)
    Path("10.tif").write_bytes(b"ab")
    Path("9.tif").write_bytes(b"c")
    assert quick_checksums([Path("10.tif"), Path("9.tif")]) == [sha256(each).hexdigest() for each in contents]


def test_output_is_made_from_the_path_in_its_stamp():
    write_output(str(stamp_of("a.tif")))
    assert is_made_from(OUT, Path("a.tif")) and not is_made_from(OUT, Path("b.tif"))


def test_stamp_finds_the_checksums_of_its_files_on_request():
    Path("a.tif").write_bytes(b"a")
    assert make_stamp("a.tif", OUT).checksums() == [sha256(b"a").hexdigest()]
