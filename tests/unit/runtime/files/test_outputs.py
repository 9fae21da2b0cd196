"""The checks that come before an output is written."""

from pathlib import Path

import pytest

from emdiffuse.runtime.errors import OutputError
from emdiffuse.runtime.files import outputs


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


def test_output_folder_is_created_and_cleared_and_only_the_outermost_is_marked():
    out = outputs.prepare_output_folder(Path("deep/out"))
    (out / "slab.scratch").touch()
    outputs.prepare_output_folder(out)
    outputs.prepare_output_folder(out / "inner")
    assert sorted(path.name for path in out.rglob("*")) == [".emdiffuse", "inner"]
