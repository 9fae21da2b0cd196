"""An output is never an input, around one or inside one, under whatever name it is given."""

from pathlib import Path

import pytest

from emdiffuse.runtime.errors import OutputError
from emdiffuse.runtime.files.inputs import require_not_an_input

INPUTS = ["https://example.org/a.zarr", "gone.tif", "data/day/stack"]


@pytest.fixture(autouse=True)
def _folders(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("data/day/stack").mkdir(parents=True)
    Path("data/day/stack_restored").mkdir()
    Path("link").symlink_to("data/day")


@pytest.mark.parametrize("folder", ["data/day", "link", "data/../data/day"])
@pytest.mark.parametrize(
    ("name", "message"), [("stack", "is the input"), ("stack/new/a.tif", "inside"), (".", "contains")]
)
def test_output_that_overlaps_an_input_is_refused(folder, name, message):
    with pytest.raises(OutputError, match=message):
        require_not_an_input(Path(folder, name), INPUTS)


def test_folder_far_above_a_linked_input_is_refused():
    with pytest.raises(OutputError, match="contains"):
        require_not_an_input(Path("data"), ["link/stack"])


@pytest.mark.parametrize("output", ["data/day/stack_restored", "link/new.tif", "new/stack"])
def test_output_beside_the_inputs_is_accepted(output):
    require_not_an_input(Path(output), INPUTS)
