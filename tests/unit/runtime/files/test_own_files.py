"""Among the files of a folder, those that emdiffuse wrote are not read as input."""

import logging
from pathlib import Path

import pytest

from emdiffuse.runtime.files.own_files import without_own_files


@pytest.mark.parametrize(
    ("names", "own", "skipped"),
    [
        ("b1.tif out.tif a.tif", "out.tif", "out.tif"),
        ("a9.tif a10.tif b9.tif b10.tif", "b9.tif b10.tif", "b9.tif b10.tif"),
        ("a9.tif a10.tif b.tif", "a10.tif", ""),
        ("a1.tif a2.tif b.tif", "a2.tif b.tif", "b.tif"),
        ("a.tif a_restored.tif", "", ""),
        ("a.tif b.tif", "a.tif b.tif", ""),
        ("a.tif a_restored.tif", "a.tif a_restored.tif", "a_restored.tif"),
        (
            "a.tif a.check.png a.uncertainty.tif",
            "a.tif a.check.png a.uncertainty.tif",
            "a.check.png a.uncertainty.tif",
        ),
        ("a_restored.tif b_restored.tif", "a_restored.tif b_restored.tif", ""),
    ],
)
def test_whole_series_of_own_files_are_skipped_but_never_all_files(tmp_path, caplog, names, own, skipped):
    caplog.set_level(logging.INFO, "emdiffuse")
    paths = [tmp_path / name for name in names.split()]
    skipped = skipped.split()
    for _ in range(2):
        inputs = without_own_files(paths, is_own=lambda path: path.name in own.split())
        assert inputs == [path for path in paths if path.name not in skipped]
    if not skipped:
        assert not caplog.messages
    elif len(skipped) == 1:
        assert caplog.messages == [f"{tmp_path / skipped[0]}: skipped, because emdiffuse wrote it"]
    else:
        first = tmp_path / min(skipped)
        assert caplog.messages == [f"{first} and 1 more: skipped, because emdiffuse wrote them"]


def test_single_series_is_listed_without_opening_a_file():
    paths = [Path("a10.tif"), Path("a9.tif")]
    assert without_own_files(paths, is_own=lambda path: pytest.fail(f"{path} was opened")) == paths
