"""The format, the location and the files that the text of a source names."""

from dataclasses import astuple
from pathlib import Path

import pytest

from emdiffuse.config import sources
from emdiffuse.config.paths import names_file
from emdiffuse.config.sources import parse_source, without_wildcards
from emdiffuse.readers.listing import pattern_for, source_files
from emdiffuse.runtime.errors import DataError


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def touch(names):
    files = [Path(name) for name in names.split()]
    for file in files:
        file.parent.mkdir(parents=True, exist_ok=True)
        file.touch()
    return files


@pytest.mark.parametrize(
    ("text", "files", "expected"),
    [
        ("n5://file://localhost/a%20b/", "", ("n5", "/a b", "")),
        ("zarr://", "", ("image", "zarr:", "")),
        ("a.h5:/b/c/", "", ("hdf5", "a.h5", "b/c")),
        ("a.h5/b/c", "a.h5", ("hdf5", "a.h5", "b/c")),
        ("a.h5/b.mrc", "a.h5/b.mrc", ("mrc", "a.h5/b.mrc", "")),
        ("a.zip/b", "", ("zarr", "a.zip", "b")),
        ("a.N5/b/", "", ("n5", "a.N5/b", "")),
        ("gs://a/b", "", ("precomputed", "gs://a/b", "")),
        ("a", "a/.zarray", ("zarr", "a", "")),
        ("a", "a/1/header.wkw", ("webknossos", "a", "")),
        ("a[1].mrc", "", ("image", "a[1].mrc", "")),
        ("a[1].MRC.gz", "a[1].MRC.gz", ("mrc", "a[1].MRC.gz", "")),
        ("/", "", ("image", "/", "")),
    ],
)
def test_format_follows_from_the_text_and_from_what_exists(text, files, expected):
    touch(files)
    assert astuple(parse_source(text)) == expected


def test_home_is_expanded_only_in_the_local_path(monkeypatch, tmp_path):
    monkeypatch.setenv("HOME", str(tmp_path))
    assert sources.source_text("~/a.h5:/~/a.h5") == f"{tmp_path}/a.h5:/~/a.h5"
    for text in ("gs://a/../b", "./a"):
        assert sources.source_text(text) == text


@pytest.mark.parametrize(
    ("wanted", "others", "pattern"),
    [
        ("a/s1.tif a/s2.tif", "a/s3.png", "a/*.tif"),
        ("a1/s1_ab.tif a2/s22_ab.tif", "a1/s1_cd.tif", "a*/s*_ab.tif"),
        ("s1.tif s2.tif", "s3.tif", "s[12].tif"),
        ("s1.tif s22.tif", "s3.tif", None),
        ("s1.tif a/s2.tif", "", None),
    ],
)
def test_simplest_pattern_for_some_files_is_found(wanted, others, pattern):
    touch(others)
    assert pattern_for(touch(wanted)) == pattern


def test_data_are_named_after_the_fixed_part_of_a_pattern(tmp_path):
    touch("a[1].tif")
    names = [without_wildcards(text) for text in ("a/*/s_0{z}.tif", "a/*.tif", "*.tif", "a[1].tif", "b.tif")]
    assert names == [Path(name) for name in ("a/s", "a", tmp_path.name, "a[1].tif", "b.tif")]


def test_files_of_a_source_are_its_images_or_its_metadata():
    images = touch("a/1.tif a/2.TIFF")
    markers = touch("b/zarr.json")
    touch("a/.3.tif a/4.txt a/5.tif/x b/0/c")
    assert (source_files("a"), source_files("a/{z}.*"), source_files("b")) == (images, images, markers)
    assert (source_files("gs://a"), source_files(*touch("c.mrc"))) == ([], [Path("c.mrc")])


@pytest.mark.parametrize(
    ("source", "files", "message"),
    [
        ("a.mrc", "", "no such file"),
        ("a/*.tif", "", "no image matching"),
        ("a", "a/.a a/c.txt a/b.txt a/.b/1.tif", "but 'b.txt'"),
        ("a", "a/b/1.tif a/c/1.tif a/c/2.tif", "give 'a/c' or 'a/b' as"),
        ("a", "a/1.tif a/2.tif a/3.png", r"'1.tif' and '3.png'; .* '\*.tif'"),
        ("a", "a/b/x_g0_t1_s0.tif", r"give the pattern 'a/\*\*/\*_g0_t1_\*'"),
        ("a", "a/b/x_g0_t2_s0.tif a/c/x_g0_t1_s0.tif", "unstitched tiles from SBEMimage.*_g0_t1_"),
    ],
)
def test_source_without_one_stack_is_explained(source, files, message):
    touch(files)
    with pytest.raises(DataError, match=message):
        source_files(source)


def test_file_urls_of_windows_name_a_drive_or_a_server(monkeypatch):
    monkeypatch.setattr(sources, "WINDOWS", True)
    paths = [parse_source(f"file://{rest}").path for rest in ("/C:/a.mrc", "server/a.mrc", "/a.mrc")]
    assert paths == ["C:/a.mrc", "//server/a.mrc", "/a.mrc"]


@pytest.mark.parametrize("source", ["raw/a.h5", "raw/a.h5:/data", "raw/a.h5/data", "raw", "raw/*.h5"])
def test_source_names_its_file_even_if_that_is_gone(source):
    assert names_file(source, Path("raw/a.h5")) and not names_file(source, Path("other/a.h5"))


@pytest.mark.parametrize("source", ["a.tif", "*.tif", "scans"])
@pytest.mark.parametrize(
    ("found_in", "is_named"),
    [
        ("config", True),
        ("/before/the/move/config", True),
        ("meier", False),
        ("meier/config", False),
        ("/data/meier", False),
    ],
)
def test_relative_source_names_only_files_in_the_searched_folders(source, found_in, is_named):
    file = Path(found_in, "scans/a.tif" if source == "scans" else "a.tif")
    assert names_file(source, file, [Path("config").absolute(), Path()]) == is_named
