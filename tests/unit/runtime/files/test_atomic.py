"""An output appears whole or not at all, whichever step of its writing fails."""

import errno
import json
import os
from pathlib import Path
from unittest.mock import Mock

import pytest
from helpers import snapshot

from emdiffuse.runtime import system
from emdiffuse.runtime.errors import AccessError, InUseError, LaunchError, OutputError, StoreError
from emdiffuse.runtime.files import atomic, locks, moving
from emdiffuse.runtime.files.atomic import (
    as_json,
    as_json_line,
    atomic_file,
    atomic_folder,
    hidden_name,
    safe_name,
    scratch_folder,
    swap_in,
    write_atomically,
    write_json,
)
from emdiffuse.runtime.files.leftovers import temporary_name
from emdiffuse.runtime.files.manifest import Manifest, write_manifest
from emdiffuse.runtime.files.replacing import overwrite_option
from emdiffuse.runtime.status import SNAPSHOT_VARIABLE

OUT = Path("out")


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def names():
    return sorted(path.name for path in Path().iterdir())


def make_store(folder, content):
    """Make a folder of ours with one array of one chunk."""
    (folder / "0").mkdir(parents=True)
    (folder / "0/.zarray").write_text("{}", encoding="utf-8")
    (folder / "0/0").write_text(content, encoding="utf-8")
    write_manifest(folder, ["0"])
    return folder


def content_of(folder):
    return (folder / "0/0").read_text(encoding="utf-8")


def test_file_reaches_the_disk_before_it_gets_its_name(monkeypatch):
    path = Path("new/folder/a.txt")
    synced = []
    monkeypatch.setattr(os, "fsync", lambda file: synced.append((os.fstat(file).st_size, path.exists())))
    write_atomically(path, os.fsdecode(b"caf\xe9"))
    assert path.read_bytes() == rb"caf\udce9" and synced == [(9, False)]


def test_file_has_the_usual_permissions_although_a_library_restricts_them():
    Path("usual").touch()
    with atomic_file(OUT) as temporary:
        temporary.chmod(0o400)
    assert OUT.stat().st_mode == Path("usual").stat().st_mode


def test_file_needs_a_name():
    with pytest.raises(OutputError, match="this is a folder"):
        write_atomically(Path(), "text")


@pytest.mark.parametrize(("earlier", "is_kept"), [('{"by": "hand"}', True), ("", False)])
def test_record_of_ours_sets_a_foreign_file_aside_unless_that_is_empty(earlier, is_kept, caplog):
    caplog.set_level("INFO", "emdiffuse")
    Path("a.json").write_text(earlier, encoding="utf-8")
    for _ in range(2):
        write_json(Path("a.json"), {"program": "emdiffuse"})
    assert names() == ["a-earlier-1.json"] * is_kept + ["a.json"]
    assert ("a-earlier-1.json" in caplog.text) == is_kept


@pytest.mark.parametrize("passes", [0, 1])
def test_file_that_is_no_longer_wanted_is_not_written(passes):
    verdicts = iter(range(passes))

    def check():
        if next(verdicts, None) is None:
            raise StoreError("no longer wanted")

    with pytest.raises(StoreError):
        write_json(OUT / "a.json", {}, check)
    assert not list(OUT.glob("*")) and OUT.exists() == bool(passes)


def test_check_explains_why_the_temporary_file_has_vanished():
    def check():
        if not Path("wanted").exists():
            raise StoreError("no longer wanted")

    Path("wanted").touch()
    with pytest.raises(StoreError), atomic_file(OUT, check) as temporary:
        Path("wanted").unlink()
        temporary.unlink()


def test_errors_name_the_output_instead_of_its_temporary_file():
    with pytest.raises(FileNotFoundError) as caught, atomic_file(OUT) as temporary:
        temporary.unlink()
    assert caught.value.filename == "out"
    with pytest.raises(FileNotFoundError) as caught, atomic_file(OUT):
        Path("input").read_bytes()
    assert caught.value.filename == "input"
    with pytest.raises(AccessError, match=r"^out: "), atomic_file(OUT):
        raise ValueError(f"a library says: os error {errno.ENOSPC}")
    assert not names()


def test_job_of_an_earlier_run_replaces_nothing(monkeypatch):
    Path("a.txt").write_bytes(b"later")
    make_store(OUT, "later")
    before = snapshot(Path())
    monkeypatch.setenv(SNAPSHOT_VARIABLE, "removed.json")
    with pytest.raises(LaunchError):
        write_atomically(Path("a.txt"), "earlier")
    with pytest.raises(LaunchError), atomic_folder(OUT) as partial:
        make_store(partial, "earlier")
    assert snapshot(Path()) == before


def test_writer_removes_what_a_killed_one_left_of_the_same_output():
    for output in ("out", "other"):
        with temporary_name(output) as name:
            Path(name).touch()
    write_atomically(OUT, "text")
    assert names() == [name, "out"]


def test_interrupted_scratch_folder_waits_for_the_writes_of_other_threads(monkeypatch):
    def finish_a_write(seconds):
        late_writes.append(folder.is_dir())

    late_writes = []
    monkeypatch.setattr(atomic.time, "sleep", finish_a_write)
    with pytest.raises(KeyboardInterrupt), scratch_folder(OUT) as folder:
        raise KeyboardInterrupt
    assert late_writes == [True] and not names()


def test_long_or_unprintable_names_are_hashed():
    for name in ("a" * 200, "é" * 100):
        assert safe_name(name) == name
    unsafe = ("a" * 201, "a" * 202, "é" * 101, "a\nb", os.fsdecode(b"caf\xe9"))
    hashed = {safe_name(name) for name in unsafe}
    assert len(hashed) == len(unsafe) and all(name.isalnum() and len(name) == 64 for name in hashed)
    write_atomically(Path("a" * 255), "text")
    assert names() == ["a" * 255]


def test_hidden_names_are_short_where_paths_are_limited(monkeypatch):
    monkeypatch.setattr(system, "_has_path_limit", lambda: True)
    room = system.MAX_PATH_LENGTH - 2 * atomic.NESTED_PATH_LENGTH - len("/")
    assert hidden_name(Path("/", "a" * room)) == "a" * room
    first, second = (hidden_name(Path("/", letter * (room + 1))) for letter in "ab")
    assert first != second and len(first) == len(second) == 8


def test_json_is_indented_unless_it_is_long(monkeypatch):
    compact = '{"a":[1,2.5]}'
    monkeypatch.setattr(atomic, "MAX_INDENTED_LENGTH", len(compact))
    assert as_json(json.loads(compact)) == '{\n  "a": [\n    1,\n    2.5\n  ]\n}'
    assert as_json({"ab": (1, 2.5)}) == '{"ab":[1,2.5]}'
    assert as_json_line(json.loads(compact)) == '{"a": [1, 2.5]}\n'


def test_folder_is_built_aside_and_replaces_the_target_of_a_link():
    OUT.symlink_to(make_store(Path("target"), "old"))
    with atomic_folder(OUT) as partial:
        assert Manifest(partial).is_ours
        make_store(partial, "new")
        assert content_of(OUT) == "old"
    assert OUT.is_symlink() and content_of(Path("target")) == "new" and names() == ["out", "target"]
    assert Manifest(OUT).nodes == {"0"}


def test_folder_that_holds_an_input_is_refused_before_the_work():
    make_store(OUT, "old")
    with pytest.raises(OutputError, match="contains the input"), atomic_folder(OUT, inputs=[OUT / "0"]):
        pytest.fail("the work began")


@pytest.mark.parametrize("options", [{}, {"sealed": True}])
def test_only_a_sealed_folder_has_checksums(options):
    out = Path("new/folder/out")
    swap_in(make_store(Path("partial"), "new"), out, **options)
    assert Manifest(out).nodes == {"0"} and names() == ["new"]
    (out / "0/0").write_bytes(b"edited")
    assert Manifest(out).first_changed_file() == (out / "0/0" if options else None)


@pytest.mark.parametrize("can_exchange", [True, False])
def test_folders_change_places(can_exchange, monkeypatch):
    if not can_exchange:
        monkeypatch.setattr(system, "exchange_paths", lambda first, second: False)
    swap_in(make_store(Path("partial"), "new"), make_store(OUT, "old"))
    assert (content_of(OUT), content_of(Path("partial"))) == ("new", "old")
    assert names() == ["out", "partial"]


def test_exchange_waits_for_that_of_another_process(monkeypatch):
    def lock_that_is_held(descriptor, wait):
        if not wait:
            raise BlockingIOError

    monkeypatch.setattr(locks, "lock_descriptor", lock_that_is_held)
    swap_in(make_store(Path("partial"), "new"), OUT)
    assert content_of(OUT) == "new"


@pytest.mark.parametrize("held", ["out", "partial", ".out.previous"])
def test_exchange_in_steps_leaves_a_whole_folder_if_a_step_is_denied(held, monkeypatch):
    replace = os.replace

    def replace_unless_held(source, target):
        if Path(source).name == held:
            raise PermissionError(errno.EACCES, "Permission denied")
        replace(source, target)

    monkeypatch.setattr(system, "exchange_paths", lambda first, second: False)
    monkeypatch.setattr(moving, "RETRY_DELAY_SECONDS", ())
    monkeypatch.setattr(os, "replace", replace_unless_held)
    with pytest.raises(InUseError, match=r"^out: "):
        swap_in(make_store(Path("partial"), "new"), make_store(OUT, "old"))
    assert content_of(OUT) == ("new" if held == ".out.previous" else "old")


def test_old_folder_that_a_kill_left_after_the_exchange_is_removed():
    previous = Path(".out.previous")
    swap_in(make_store(Path("partial"), "older"), previous, sealed=True)
    (previous / "notes.txt").touch()  # which the user gave up with `--overwrite`
    swap_in(make_store(Path("partial"), "new"), make_store(OUT, "old"))
    assert (content_of(OUT), content_of(Path("partial"))) == ("new", "old") and not previous.exists()


def test_foreign_folder_with_the_name_of_the_old_one_is_kept():
    Path(".out.previous").mkdir()
    Path(".out.previous/notes.txt").touch()
    with pytest.raises(OutputError, match="not made by emdiffuse"):
        swap_in(make_store(Path("partial"), "new"), OUT)
    assert Path(".out.previous/notes.txt").exists()


def test_additions_that_do_not_fit_need_overwrite_and_stay_with_the_earlier_folder():
    (make_store(OUT, "old") / "notes.txt").touch()
    partial = make_store(Path("partial"), "new")
    with pytest.raises(OutputError, match=r"notes\.txt"):
        swap_in(partial, OUT)
    assert content_of(OUT) == "old"
    with overwrite_option(is_allowed=True):
        swap_in(partial, OUT)
    assert content_of(OUT) == "new" and not (OUT / "notes.txt").exists()
    assert Path("out-earlier-1/notes.txt").exists()


@pytest.mark.parametrize("is_ours", [True, False])
def test_folder_that_appears_at_the_last_moment_is_checked_too(is_ours, monkeypatch):
    def move_too_late(source, target):
        make_store(OUT, "faster")
        if not is_ours:
            (OUT / ".emdiffuse").unlink()
        moving.move(source, target)

    partial = make_store(Path("partial"), "new")
    monkeypatch.setattr(atomic, "move", move_too_late)
    if is_ours:
        swap_in(partial, OUT)
    else:
        with pytest.raises(OutputError, match="not made by emdiffuse"):
            swap_in(partial, OUT)
    assert content_of(OUT) == ("new" if is_ours else "faster")


@pytest.mark.skipif(os.name == "nt", reason="Windows has no modes")
def test_private_file_is_kept_where_every_new_one_is_readable(tmp_path, monkeypatch):
    private = tmp_path / "private.txt"
    private.write_text("earlier", encoding="utf-8")
    private.chmod(0o600)
    create = os.open
    monkeypatch.setattr(
        os, "open", lambda path, flags, mode=0, **options: create(path, flags, 0o644, **options)
    )
    monkeypatch.setattr(os, "chmod", Mock(side_effect=PermissionError))
    with pytest.raises(AccessError, match="would let others read"):
        write_atomically(private, "new")
    assert private.read_text(encoding="utf-8") == "earlier" and list(tmp_path.glob(".*")) == []
