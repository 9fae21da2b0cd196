"""A watched folder: partially written files are awaited, failures set aside, nothing is done twice."""

import errno
import json
import os
import signal
import subprocess
import sys
import time
from dataclasses import fields, replace

import numpy as np
import pytest
import tifffile
import torch
from restoring import image_model

import emdiffuse
from emdiffuse.config import Sampler, Tiling
from emdiffuse.config.instruments import Instrument
from emdiffuse.config.reading import Reading
from emdiffuse.config.shipped import model_ref
from emdiffuse.enhance.one_file import Enhancement, enhance
from emdiffuse.enhance.resuming import UNRECORDED_FIELDS
from emdiffuse.enhance.watch import MARKER_FILE, output_name, watch
from emdiffuse.runtime.errors import ConfigError, InUseError, StoreError
from emdiffuse.runtime.files.leftovers import temporary_name


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    torch.set_num_threads(1)
    return image_model(tmp_path_factory.mktemp("model") / "best")


@pytest.fixture
def folder(tmp_path, specimen):
    (tmp_path / "in").mkdir()
    for number in range(2):
        tifffile.imwrite(tmp_path / f"in/{number}.tif", specimen[number, :48, :48])
    return tmp_path / "in"


@pytest.fixture
def settings(model):
    return Enhancement(model, Sampler(steps=1), device="cpu")


def run_once(folder, settings, patience=0.0):
    watch(folder, folder.with_name("out"), settings, once=True, settle=0.0, patience=patience, poll=0.05)


def times(folder):
    return {path.name: path.stat().st_ctime_ns for path in folder.glob("*.tif")}


def test_images_are_restored_once_with_their_uncertainty(folder, model):
    settings = Enhancement(model, Sampler(steps=2, samples=2), device="cpu")
    (folder / ".hidden.tif").write_bytes((folder / "0.tif").read_bytes())
    (folder / "notes.txt").write_text("no image")
    run_once(folder, settings)
    out = folder.with_name("out")
    assert {path.name for path in out.iterdir()} == {MARKER_FILE, "0.tif", "1.tif", "uncertainty"}

    alone = emdiffuse.restore(folder / "1.tif", model, steps=2, samples=2)
    np.testing.assert_array_equal(tifffile.imread(out / "1.tif"), alone)
    np.testing.assert_array_equal(tifffile.imread(out / "uncertainty/1.tif"), alone.uncertainty)

    before = times(out)
    run_once(folder, settings)
    assert times(out) == before


def test_image_is_set_aside_if_a_file_of_the_user_has_the_name_of_its_result(microscope):
    microscope.scan(10)
    microscope.result.parent.mkdir()
    tifffile.imwrite(microscope.result, np.full((8, 8), 99, np.uint8))
    os.utime(microscope.result, (microscope.stack.stat().st_mtime,) * 2)  # as a result would have
    microscope.watch({6: int})
    assert microscope.results[6] == 99 and (microscope.result.parent / "failed/a.tif.txt").exists()


def watch_nothing(out, settings):
    (out / "empty").mkdir(exist_ok=True)
    watch(out / "empty", out, settings, once=True)


def test_folder_of_an_earlier_version_is_continued(settings, tmp_path):
    watch_nothing(tmp_path, settings)
    record = (tmp_path / MARKER_FILE).read_text()
    defaults = {"default_switches": ["neighbours"], "tiling": {}, "odd_slices": "keep"}
    (tmp_path / MARKER_FILE).write_text(json.dumps(json.loads(record.splitlines()[0]) | defaults))
    with pytest.raises(StoreError, match="settings"):
        watch_nothing(tmp_path, replace(settings, thickness=1))
    watch_nothing(tmp_path, settings)
    assert (tmp_path / MARKER_FILE).read_text() == record


def test_folder_that_records_only_a_hash_is_refused(settings, tmp_path):
    (tmp_path / MARKER_FILE).write_text("8d60beafaf712530d6a028cbeae750c6\n1\n")
    with pytest.raises(StoreError, match="choose another folder"):
        watch_nothing(tmp_path, settings)


def test_folder_belongs_to_the_value_of_every_setting(settings, tmp_path):
    sections = {"sampler": Sampler(seed=1), "reading": Reading(frames=True), "tiling": Tiling(tile=128)}
    sections["denoiser"] = "emdiffuse-n"
    watch_nothing(tmp_path, settings)
    for key in {field.name for field in fields(settings)} - set(UNRECORDED_FIELDS):
        other = replace(settings, **{key: sections.get(key, not getattr(settings, key))})
        with pytest.raises(StoreError, match="settings"):
            watch_nothing(tmp_path, other)
    with pytest.raises(StoreError, match="another model"):
        watch_nothing(tmp_path, replace(settings, model=model_ref("linear")))


@pytest.mark.slow
def test_failure_is_set_aside_with_its_reason_until_the_file_changes(folder, settings, specimen):
    whole = (folder / "0.tif").read_bytes()
    (folder / "0.tif").write_bytes(whole[:900])
    colours = np.arange(48 * 48 * 3).reshape(48, 48, 3).astype(np.uint8)
    tifffile.imwrite(folder / "colour.tif", colours, photometric="rgb")
    run_once(folder, settings)
    out = folder.with_name("out")
    assert {path.name for path in out.glob("*.tif")} == {"1.tif"}
    assert "0.tif" in (out / "failed/0.tif.txt").read_text()
    assert "colour image" in (out / "failed/colour.tif.txt").read_text()
    assert (folder / "0.tif").read_bytes() == whole[:900]
    (folder / "0.tif").write_bytes(whole)
    os.utime(folder / "0.tif", (time.time() + 60,) * 2)
    run_once(folder, settings)
    assert (out / "0.tif").exists() and not (out / "failed/0.tif.txt").exists()


@pytest.mark.slow
def test_half_written_file_is_waited_for(folder, settings, model, tmp_path):
    whole = (folder / "0.tif").read_bytes()
    (folder / "0.tif").write_bytes(whole[:900])
    process = start(folder, model, "--settle", "0.2", "--patience", "600")
    wait_for(lambda: (tmp_path / "out/1.tif").exists(), process)
    time.sleep(0.5)
    assert not (tmp_path / "out/0.tif").exists() and not (tmp_path / "out/failed").exists()
    (folder / "0.tif").write_bytes(whole)
    wait_for(lambda: (tmp_path / "out/0.tif").exists(), process)
    process.send_signal(signal.SIGINT)
    _, stderr = process.communicate(timeout=300)
    assert process.returncode == 0 and "stopped" in stderr and "Traceback" not in stderr
    assert not list((tmp_path / "out").glob(".*partial*"))


@pytest.mark.slow
def test_killed_watch_resumes(folder, settings, model, tmp_path):
    process = start(folder, model, "--settle", "0")
    wait_for(lambda: (tmp_path / "out/0.tif").exists() or (tmp_path / "out/1.tif").exists(), process)
    process.kill()
    process.communicate()
    with temporary_name("2.tif") as name:
        (tmp_path / "out" / name).mkdir()  # as a kill leaves it
    first = times(tmp_path / "out")
    tifffile.imwrite(folder / "2.tif", tifffile.imread(folder / "0.tif"))
    run_once(folder, settings)
    after = times(tmp_path / "out")
    assert set(after) == {"0.tif", "1.tif", "2.tif"} and after.items() >= first.items()
    assert not list((tmp_path / "out").glob(".*partial*"))


def start(folder, model, *options):
    command = [
        sys.executable, "-m", "emdiffuse.cli", "--threads", "1", "watch", folder, "--model", model, "--out",
        folder.with_name("out"), "--steps", "1", *options,
    ]  # fmt: skip
    return subprocess.Popen(list(map(str, command)), stderr=subprocess.PIPE, text=True)


def wait_for(condition, process):
    end = time.monotonic() + 600
    while not condition():
        assert process.poll() is None, process.communicate()
        assert time.monotonic() < end
        time.sleep(0.05)


def test_invalid_watch_folders_are_refused(folder, settings, tmp_path):
    with pytest.raises(ConfigError, match="nowhere: "):
        watch(tmp_path / "nowhere", tmp_path / "out", settings)
    with pytest.raises(ConfigError, match="/in: "):
        watch(folder, folder, settings)
    with pytest.raises(ConfigError, match="--patience: -1"):
        run_once(folder, settings, patience=-1)


def test_no_two_images_of_a_watched_folder_share_an_output():
    names = ["a.tif", "a.png", "a.png.tif", "a.png.tif.tif", "A.PNG.TIF", "b.mrc", "b.mrc.tif", "c.d.tif"]
    assert len({output_name(name) for name in names}) == len(names)
    assert output_name("c.d.tif") == "c.d.tif" and output_name("a.tif") == "a.tif"


class Microscope:
    """Writes tiny stacks into a watched folder, by a clock that advances only while the watch sleeps."""

    def __init__(self, folder):
        self.stack, self.result = folder / "in/a.tif", folder / "out/a.tif"
        self.stack.parent.mkdir()
        self.now = 0
        self.events = {}
        self.results = {}

    def scan(self, level):
        tifffile.imwrite(self.stack, np.arange(128, dtype=np.uint8).reshape(2, 8, 8) + level)
        os.utime(self.stack, (1000 + self.now,) * 2)

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        """Note the level of the result, if there is one; then let the next event happen."""
        self.results[self.now] = int(tifffile.imread(self.result).min()) if self.result.exists() else None
        self.now += seconds
        if self.now > max(self.events):
            raise KeyboardInterrupt
        self.events.get(self.now, int)()

    def watch(self, events):
        self.events = events
        settings = Enhancement(model_ref("linear"), factor=2)
        watch(self.stack.parent, self.result.parent, settings, settle=5, patience=20, poll=1)


@pytest.fixture
def microscope(tmp_path, monkeypatch):
    microscope = Microscope(tmp_path)
    monkeypatch.setattr("emdiffuse.enhance.watch.time", microscope)
    monkeypatch.setattr("gc.collect", int)  # each failed attempt would scan the objects of all tests
    return microscope


def test_image_is_restored_once_it_has_settled_and_again_when_it_changes(microscope):
    microscope.scan(10)
    microscope.watch({8: lambda: microscope.scan(20), 15: int})
    assert [microscope.results[second] for second in (4, 5, 12, 13)] == [None, 10, 10, 20]
    assert microscope.result.stat().st_mtime == microscope.stack.stat().st_mtime


def test_unreadable_image_is_set_aside_after_its_patience_until_it_changes(microscope, caplog):
    caplog.set_level("INFO", "emdiffuse")
    microscope.stack.write_bytes(b"II*")
    failure = microscope.result.parent / "failed/a.tif.txt"
    seen = []
    events = {second: lambda: seen.append(failure.exists()) for second in (20, 21, 30)}
    microscope.watch(events | {22: lambda: microscope.scan(10)})
    assert seen == [False, True, False] and microscope.results[30] == 10
    assert caplog.text.count("a.tif: set aside") == 1 and "1 restored, 1 set aside" in caplog.text


def test_full_disk_is_retried_and_blames_no_image(microscope, monkeypatch, caplog):
    def write_to_a_full_disk(*_, **__):
        monkeypatch.setattr("emdiffuse.enhance.watch.enhance", enhance)
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr("emdiffuse.enhance.watch.enhance", write_to_a_full_disk)
    microscope.scan(10)
    microscope.watch({200: int})
    assert "retrying" in caplog.text and "set aside:" not in caplog.text
    assert microscope.results[200] == 10


def test_new_result_waits_while_its_predecessor_is_open(microscope, monkeypatch, caplog):
    def move_unless_open(source, target):
        if target == microscope.result and 8 <= microscope.now < 18:
            raise InUseError(target)
        source.replace(target)

    monkeypatch.setattr("emdiffuse.enhance.watch.move", move_unless_open)
    microscope.scan(10)
    microscope.watch({8: lambda: microscope.scan(20), 19: int})
    assert (microscope.results[17], microscope.results[18]) == (10, 20)
    assert caplog.text.count("open in another program") == 1


def test_instrument_leads_to_the_advice_to_make_a_project(folder):
    with pytest.raises(ConfigError, match="emdiffuse init"):
        run_once(folder, Enhancement(None, instrument=Instrument.fib_sem))
