"""A watch decides when to restore, wait, retry or set aside; the restoration and the clock are simulated."""

import errno
import logging
import os
from dataclasses import replace
from pathlib import Path
from unittest.mock import ANY, Mock, call

import pytest

from emdiffuse.config.instruments import Instrument
from emdiffuse.config.shipped import model_ref
from emdiffuse.enhance import watch
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.enhance.watch import FolderEntry
from emdiffuse.runtime.errors import AccessError, ConfigError, DataError, InUseError, StoreError
from emdiffuse.runtime.progress import logger

SETTINGS = Enhancement(model_ref("linear"))
SECOND = 10**9


@pytest.fixture
def stub(monkeypatch):
    """Return a function that replaces a name in the module by a mock."""

    def install(name, result=None, **options):
        mock = Mock(return_value=result, **options)
        monkeypatch.setattr(watch, name, mock)
        return mock

    return install


@pytest.fixture
def log(caplog):
    caplog.set_level(logging.INFO, logger.name)
    return caplog


def scan(name="a.tif", content="raw", second=1000):
    Path("in", name).write_text(content, encoding="utf-8")
    os.utime(Path("in", name), (second, second))


def text_of(path):
    return Path(path).read_text(encoding="utf-8")


def restore_text(path, output, settings, model):
    output.write_text(f"restored {path.read_text()} by {model}")
    output.with_name("result.uncertainty.tif").write_text("restored map")


@pytest.fixture
def watcher(stub, tmp_path, monkeypatch):
    """Return a watcher of a folder with one image; its clock stands at 100 seconds."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(Enhancement, "load_model", lambda settings: "net")
    for name in ("in", "out"):
        Path(name).mkdir()
    scan()
    for name in ("gc", "require_replaceable_file", "prepare_replacement", "replacement_by"):
        stub(name)
    stub("time").monotonic.return_value = 100
    stub("enhance", side_effect=restore_text)
    stub("_is_output", side_effect=lambda path, *_: path.read_text().startswith("restored"))
    return watch._Watcher(Path("in"), Path("out"), SETTINGS, settle=0, patience=60)


def poll_at(watcher, second, once=False):
    watch.time.monotonic.return_value = second
    return watcher._poll(once)


def test_image_is_restored_once_it_has_settled_and_again_when_it_changes(watcher):
    watcher.settle = 5
    assert poll_at(watcher, 100)
    scan("older.png", second=900)
    assert poll_at(watcher, 104) and watcher.restored == 0
    poll_at(watcher, 105)
    assert (
        list(Path("out").iterdir()) == [Path("out/a.tif")] and text_of("out/a.tif") == "restored raw by net"
    )
    assert Path("out/a.tif").stat().st_mtime == 1000
    poll_at(watcher, 109)
    assert not poll_at(watcher, 110) and Path("out/older.png.tif").exists()
    scan(content="longer")  # with the same time, as a coarse file system may report
    for second in (111, 116):
        poll_at(watcher, second)
    assert text_of("out/a.tif") == "restored longer by net"
    assert (watcher.restored, watcher.set_aside) == (3, 0)


def test_unreadable_image_is_set_aside_after_its_patience_until_it_changes(watcher, caplog):
    watch.enhance.side_effect = DataError("truncated")
    failure = Path("out/failed/a.tif.txt")
    for second in (100, 159):
        assert poll_at(watcher, second) and not failure.exists()
    poll_at(watcher, 160)
    assert (text_of(failure), caplog.messages) == ("a.tif: truncated\n", ["a.tif: set aside: truncated"])
    assert not poll_at(watcher, 161) and watcher.set_aside == 1
    watch.enhance.side_effect = restore_text
    scan(second=2000)
    poll_at(watcher, 162)
    assert watcher.restored == 1 and not failure.exists()


def test_bug_sets_the_image_aside_at_once_with_its_traceback(watcher, caplog):
    watch.enhance.side_effect = KeyError("bug")
    poll_at(watcher, 100)
    assert "Traceback" in text_of("out/failed/a.tif.txt")
    assert "internal error" in caplog.text and watch.gc.collect.called


def test_image_that_vanishes_is_forgotten(watcher):
    watch.enhance.side_effect = lambda path, *_, **__: path.unlink() or path.read_text()
    poll_at(watcher, 100)
    assert (watcher.set_aside, list(Path("out").iterdir())) == (0, [])


@pytest.mark.parametrize("error", [AccessError("full"), OSError(errno.EIO, "broken")])
def test_machine_failure_is_retried_unless_the_watch_runs_once(error, watcher, caplog):
    watch.enhance.side_effect = error
    with pytest.raises(type(error)):
        watcher.run(once=True, poll=2)
    watch.time.sleep.side_effect = [None, KeyboardInterrupt]
    with pytest.raises(KeyboardInterrupt):
        watcher.run(once=False, poll=2)
    assert watch.time.sleep.call_args_list == [call(30)] * 2
    assert caplog.messages == [f"{error}; retrying in 30 seconds"] * 2


@pytest.mark.parametrize(("content", "restorations"), [("raw", 1), ("longer", 2)])
def test_output_waits_while_its_predecessor_is_open(content, restorations, watcher, monkeypatch, caplog):
    def move_if_closed(source, target):
        if is_open and target.name == "a.tif":
            raise InUseError(target)
        source.replace(target)

    monkeypatch.setattr(watch, "move", move_if_closed)
    is_open = True
    with pytest.raises(InUseError):
        poll_at(watcher, 100, once=True)
    for second in (101, 102):
        poll_at(watcher, second)
    assert len(caplog.messages) == 1 and "open in another program" in caplog.text
    is_open = False
    scan(content=content)
    poll_at(watcher, 103)
    assert text_of("out/a.tif") == f"restored {content} by net"
    assert (watch.enhance.call_count, watcher._blocked) == (restorations, {})


@pytest.mark.parametrize(("hashes", "attempts"), [(["other"], 0), ([ANY, "other"], 1)])
def test_changed_model_stops_the_watch_and_blames_no_image(hashes, attempts, watcher, stub):
    stub("model_provenance", side_effect=[Mock(hash=value) for value in hashes])
    watch.enhance.side_effect = KeyError("weights")
    with pytest.raises(StoreError, match="changed while in use"):
        poll_at(watcher, 100)
    assert (watch.enhance.call_count, watcher.set_aside) == (attempts, 0)


def test_only_visible_raw_images_are_listed_and_only_own_outputs_count(watcher):
    for name in (".hidden.tif", "notes.txt"):
        scan(name)
    Path("in/folder.tif").mkdir()
    (image,) = watch._images_in(Path("in"))
    assert image == FolderEntry(1000 * SECOND, "a.tif", 3)
    Path("in/a.tif").replace("out/a.tif")
    assert not watch._is_done(Path("out"), image)


@pytest.mark.parametrize(
    ("stored", "modified", "expected"),
    [(7, 7, True), (7, 8, False), (100, 199, True), (100, 200, False), (4 * SECOND, 3 * SECOND, True)],
)
def test_times_are_equal_up_to_the_rounding_of_a_file_system(stored, modified, expected):
    assert watch._is_same_time(stored, modified) is expected


def test_watch_polls_until_it_is_stopped_and_reports_its_work(watcher, stub, log):
    accepted, cleaned = stub("accept_sigterm"), stub("remove_leftovers")
    watch.time.sleep.side_effect = [None, KeyboardInterrupt]
    watch.watch(Path("in"), Path("new/out"), SETTINGS, settle=0, poll=2)
    assert log.messages == ["watching in; stop with Ctrl-C", "stopped", "1 restored, 0 set aside"]
    assert watch.time.sleep.call_args_list == [call(2)] * 2
    assert (accepted.call_count, cleaned.call_count) == (1, 2)
    watch.watch(Path("in"), Path("new/out"), SETTINGS, once=True)
    assert log.messages[-1] == "0 restored, 0 set aside"
    with pytest.raises(StoreError, match="other settings"):
        watch.watch(Path("in"), Path("new/out"), replace(SETTINGS, repair=True), once=True)


@pytest.mark.parametrize(
    ("folder", "out", "settle", "message"),
    [("in", "out", -1, "not a duration"), ("no", "out", 0, "no such folder"), ("in", "in", 0, "as inputs")],
)
def test_invalid_arguments_are_refused(folder, out, settle, message, watcher):
    with pytest.raises(ConfigError, match=message):
        watch.watch(Path(folder), Path(out), SETTINGS, once=True, settle=settle)


def test_instrument_leads_to_the_advice_to_make_a_project(watcher, caplog):
    with pytest.raises(ConfigError, match="or add --model"):
        watch.watch(Path("in"), Path("out"), Enhancement(None, instrument=Instrument.fib_sem), once=True)
    watch._advise_a_project(Path("in"), replace(SETTINGS, instrument=Instrument.fib_sem))
    assert "`emdiffuse init run --raw in --instrument fib-sem`" in caplog.text
