"""The checks and locks that come before an output is written."""

from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock, call

import pytest

from emdiffuse.runtime.errors import OutputError
from emdiffuse.runtime.files import locks, outputs
from emdiffuse.runtime.files.additions import ImageGrid
from emdiffuse.runtime.files.inputs import require_not_an_input
from emdiffuse.runtime.files.replacing import Replacement, require_replaceable

GRID = ImageGrid((2, 3, 4))


@pytest.fixture(autouse=True)
def _input(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("raw").mkdir()
    Path("raw/a.tif").touch()


@pytest.mark.parametrize(
    "check",
    [outputs.require_replaceable_file, outputs.require_replaceable_folder, outputs.prepare_output_folder],
)
def test_each_check_refuses_an_output_within_an_input(check):
    with pytest.raises(OutputError, match="inside the input raw"):
        check(Path("raw/out"), ["raw"])


def test_existing_output_must_not_contain_an_input():
    Path("out").mkdir()
    require_not_an_input(Path("out"), ["missing.tif", "raw/a.tif"])
    with pytest.raises(OutputError, match="contains the input"):
        require_not_an_input(Path("raw"), ["missing.tif", "raw/a.tif"])


def test_output_folder_is_created_and_cleared_and_only_the_outermost_is_marked():
    out = outputs.prepare_output_folder(Path("deep/out"))
    (out / "slab.scratch").touch()
    outputs.prepare_output_folder(out)
    outputs.prepare_output_folder(out / "inner")
    assert sorted(path.name for path in out.rglob("*")) == [".emdiffuse", "inner"]


def test_addition_is_refused_if_the_replacement_has_a_part_of_its_name_or_moves_its_tissue(monkeypatch):
    monkeypatch.setattr("emdiffuse.runtime.files.replacing.read_grid", lambda output: GRID)
    out = outputs.prepare_output_folder(Path("out"))
    (out / "lower").mkdir()
    (out / "lower/notes.txt").touch()
    assert require_replaceable(out, Replacement(is_folder=True, nodes=["upper"])) is None
    with pytest.raises(OutputError, match=r"^out/lower: .* a part of the same name"):
        require_replaceable(out, Replacement(is_folder=True, nodes=["lower"]))
    tissue = SimpleNamespace(movement_in=lambda output, added: "it moves")
    with pytest.raises(OutputError, match=r"^out/lower/notes.txt: .* because it moves"):
        require_replaceable(out, Replacement(is_folder=True, tissue=tissue))
    with pytest.raises(OutputError, match="does not match the volume"):
        outputs.prepare_output_folder(out)
    outputs.prepare_output_folder(out, grid=GRID)
    assert (out / "lower/notes.txt").exists()


def test_lock_file_exists_while_it_is_held_and_excludes_others():
    path = Path("lock")
    with locks.lock_file(path, "testing") as is_locked, path.open("ab") as other:
        assert is_locked is True
        with pytest.raises(BlockingIOError):
            locks.lock(other, "testing")
    assert not path.exists()


def test_lock_file_that_cannot_be_removed_while_open_is_closed_first():
    calls = Mock(**{"unlink.side_effect": [PermissionError, None]})
    locks._unlink_and_close(calls, calls)
    assert calls.method_calls == [call.unlink(missing_ok=True), call.close(), call.unlink()]
