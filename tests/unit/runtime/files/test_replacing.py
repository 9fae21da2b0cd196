"""Each clause of the rule for replacing an output: in a project, in a command, and with `--overwrite`."""

import json
import shutil
from contextlib import nullcontext
from dataclasses import dataclass
from pathlib import Path

import pytest

from emdiffuse.runtime.errors import DataError, InUseError, OutputError
from emdiffuse.runtime.files.additions import NO_GRID, ImageGrid
from emdiffuse.runtime.files.manifest import CHECKSUM_PLACEHOLDER, write_checksums, write_manifest
from emdiffuse.runtime.files.outputs import require_replaceable_file
from emdiffuse.runtime.files.replacing import (
    Replacement,
    may_overwrite,
    overwrite_option,
    prepare_replacement,
    require_replaceable,
)

FILE = Path("a.json")
FOLDER = Path("a.precomputed")
SHAPE = (2, 4, 6)


@dataclass
class Origin:
    problem: str | None = None
    loss: str | None = None

    def mismatch(self, history):
        return self.problem

    def lost_files(self, history):
        return self.loss


@dataclass
class Tissue:
    movement: str | None = None
    is_covering: bool = True

    def movement_in(self, output, added):
        return self.movement

    def covers(self, output):
        return self.is_covering


def make_volume(folder, shape=SHAPE):
    folder.mkdir()
    scale = {"size": shape[::-1], "resolution": [8, 8, 8], "voxel_offset": [0, 0, 0]}
    (folder / "info").write_text(json.dumps({"scales": [scale]}), encoding="utf-8")
    write_manifest(folder)
    return folder


@pytest.fixture(autouse=True)
def _with_earlier_outputs(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    content = {"program": "emdiffuse", "stamp": f"{CHECKSUM_PLACEHOLDER}made earlier"}
    FILE.write_text(json.dumps(content), encoding="utf-8")
    write_checksums(FILE)
    make_volume(FOLDER)


def verdicts(output, **known):
    """Return the reason or the error in a project, in a command, and with `--overwrite`."""
    results = []
    for context in (nullcontext(), overwrite_option(is_allowed=False), overwrite_option(is_allowed=True)):
        try:
            with context:
                results.append(require_replaceable(output, Replacement(**known)))
        except (OutputError, DataError, InUseError) as error:
            results.append(f"error: {error}")
    return results


def refusals(path, problem, may_be_raw=True):
    remedies = ("move it", "move it" if may_be_raw else "add `--overwrite` to replace it")
    return [*(f"error: {path}: {problem}; {remedy}, or choose another output" for remedy in remedies), None]


def test_overwrite_holds_in_inner_blocks_and_ends_with_its_own():
    with overwrite_option(is_allowed=False):
        with overwrite_option(is_allowed=True), overwrite_option(is_allowed=False):
            assert may_overwrite()
        assert not may_overwrite()


def test_unchanged_output_of_the_same_input_is_replaced():
    known = {"origin": Origin(), "tissue": Tissue()}
    for output in (FILE, Path("new")):
        assert verdicts(output, **known) == [None] * 3
    for output in (FOLDER, Path("new")):
        assert verdicts(output, is_folder=True, **known) == [None] * 3


def test_foreign_or_edited_file_needs_overwrite():
    Path("link.tif").symlink_to("nowhere")
    Path("mine.json").write_bytes(b"{}")
    for name in ("link.tif", "mine.json"):
        assert verdicts(Path(name)) == refusals(name, "this file was not written by emdiffuse")
    FILE.write_bytes(FILE.read_bytes() + b"\n")
    assert verdicts(FILE) == refusals(FILE, "this was changed after emdiffuse wrote it", may_be_raw=False)


def test_lost_inputs_need_overwrite_even_without_an_earlier_output():
    assert verdicts(Path("new"), loss=DataError("lost")) == ["error: lost", "error: lost", None]


@pytest.mark.parametrize(
    ("output", "known", "problem"),
    [
        (FILE, {"inputs": [FILE]}, "this is the input"),
        (FOLDER, {}, "a folder is in the way"),
        (FILE, {"is_folder": True}, "a file is in the way"),
        (Path("broken"), {"is_folder": True}, "a file is in the way"),
        (Path("notes"), {"is_folder": True}, "not made by emdiffuse"),
        (Path("links"), {"is_folder": True}, "not made by emdiffuse"),
    ],
)
def test_not_even_overwrite_replaces_an_input_or_a_foreign_folder(output, known, problem):
    Path("broken").symlink_to("nowhere")
    for folder in ("notes/inner", "links/inner"):
        Path(folder).mkdir(parents=True)
    Path("notes/inner/a.txt").touch()
    Path("links/link").symlink_to("inner")
    assert all(problem in verdict for verdict in verdicts(output, **known))


def test_empty_folders_that_a_purge_has_left_are_replaced():
    Path("purged/0/c").mkdir(parents=True)
    assert verdicts(Path("purged"), is_folder=True, tissue=Tissue(is_covering=False)) == [None] * 3


def test_file_that_cannot_be_opened_is_in_use_and_not_foreign(monkeypatch):
    def deny(*arguments, **options):
        raise PermissionError

    with monkeypatch.context() as patch, pytest.raises(InUseError):
        patch.setattr(Path, "open", deny)
        require_replaceable(FILE, Replacement())


@pytest.mark.parametrize("output", [FILE, FOLDER])
def test_output_must_have_the_same_input_with_all_its_files(output):
    known = {"is_folder": output == FOLDER}
    assert verdicts(output, origin=Origin(problem="another"), **known) == refusals(output, "another")
    assert verdicts(output, origin=Origin(loss="some are gone"), **known) == [
        "was made from other raw files",
        f"error: {output}: some are gone, so it cannot be made again; "
        "bring them back, or choose another output",
        None,
    ]


def test_only_a_folder_without_a_history_counts_as_unfinished():
    (FOLDER / "info").unlink()
    assert verdicts(FOLDER, is_folder=True, origin=Origin(problem="another")) == [None] * 3
    FILE.write_text(json.dumps({"program": "emdiffuse"}), encoding="utf-8")
    assert verdicts(FILE, origin=Origin(problem="another")) == refusals(FILE, "another")


@pytest.mark.parametrize(
    ("known", "because"),
    [
        ({}, None),
        ({"grid": ImageGrid(SHAPE), "tissue": Tissue()}, None),
        ({"finished": Path("same"), "grid": NO_GRID}, None),
        ({"grid": ImageGrid((2, 6, 4))}, ""),
        ({"grid": NO_GRID, "tissue": Tissue(movement="it moves")}, ""),
        ({"finished": Path("other"), "grid": ImageGrid(SHAPE)}, ""),
        ({"finished": Path("no image")}, ""),
        ({"tissue": Tissue(movement="it moves")}, ", because it moves"),
    ],
)
def test_additions_need_the_same_grid_and_the_same_tissue(known, because):
    make_volume(Path("same"))
    make_volume(Path("other"), (2, 6, 4))
    Path("no image").mkdir()
    assert verdicts(FOLDER, is_folder=True, **known) == [None] * 3
    (FOLDER / "points.csv").touch()
    message = (
        f"error: {FOLDER}/points.csv: emdiffuse did not write this, and it does not match the volume that "
        f"would replace {FOLDER}{because}; move it elsewhere"
    )
    expected = [None] * 3 if because is None else [message, f"{message}, or add `--overwrite`", None]
    assert verdicts(FOLDER, is_folder=True, **known) == expected


def test_addition_needs_the_array_that_it_lies_in():
    (FOLDER / "0").mkdir()
    for name in ("info", "points.csv"):
        (FOLDER / "0" / name).touch()
    write_manifest(FOLDER, ["0", "0/info"])
    finished = make_volume(Path("same"))
    assert "0/points.csv: emdiffuse did not write" in verdicts(FOLDER, is_folder=True, finished=finished)[0]
    (finished / "0").mkdir()
    assert verdicts(FOLDER, is_folder=True, finished=finished) == [None] * 3


@pytest.mark.parametrize(
    ("known", "is_kept"),
    [
        ({}, True),
        ({"tissue": Tissue()}, True),
        ({"has_input_of": lambda output: False}, True),
        ({"has_input_of": lambda output: True}, False),
        ({"is_intermediate": True}, False),
    ],
)
def test_what_the_caller_leaves_out_permits_nothing(known, is_kept):
    prepare_replacement(FILE, Replacement(**known))
    assert Path("a-earlier-1.json").exists() == is_kept != FILE.exists()


@pytest.mark.parametrize("kind", ["result", "export", "alignment"])
def test_overwrite_is_advised_only_for_a_result_and_no_record_replaces_an_output(kind):
    FILE.write_text(json.dumps({"program": "emdiffuse", "stamp": f"{kind}-of:0"}), encoding="utf-8")
    assert verdicts(FILE, origin=Origin(problem="another")) == refusals(FILE, "another", kind != "result")
    with pytest.raises(OutputError, match=f"the {kind} of another command"):
        require_replaceable_file(FILE)


@pytest.mark.parametrize(("is_allowed", "is_kept"), [(None, False), (False, True), (True, False)])
def test_only_a_project_or_overwrite_gives_up_a_region(is_allowed, is_kept):
    with nullcontext() if is_allowed is None else overwrite_option(is_allowed):
        prepare_replacement(FILE, Replacement(tissue=Tissue(is_covering=False), has_input_of=lambda _: True))
    assert Path("a-earlier-1.json").exists() == is_kept


@pytest.mark.parametrize("output", [FILE, Path("deleted.json")])
@pytest.mark.parametrize("is_same", [False, True])
def test_side_files_share_the_fate_of_their_output_unless_they_are_foreign(output, is_same):
    record = shutil.copy(FILE, Path("record.json"))
    foreign = Path("figure.png")
    foreign.write_bytes(b"mine")
    prepare_replacement(output, Replacement(has_input_of=lambda _: is_same, side_files=[record, foreign]))
    assert Path("record-earlier-1.json").exists() != is_same
    assert Path("figure-earlier-1.png").read_bytes() == b"mine"


def test_addition_is_refused_if_the_replacement_has_a_part_of_its_name():
    (FOLDER / "lower").mkdir()
    (FOLDER / "lower/notes.txt").touch()
    assert verdicts(FOLDER, is_folder=True, nodes=["upper"]) == [None] * 3
    assert "a part of the same name" in verdicts(FOLDER, is_folder=True, nodes=["lower"])[0]
