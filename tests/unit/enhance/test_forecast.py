"""Which paths are inputs and which is the output, and what a dry run says without writing anything."""

import re
from pathlib import Path

import numpy as np
import pytest
import simulated
import tifffile
from helpers import snapshot

import emdiffuse
from emdiffuse.config import Sampler
from emdiffuse.config.reading import Reading
from emdiffuse.config.shipped import model_ref
from emdiffuse.costs.work import Speed
from emdiffuse.enhance import forecast, forecast_time
from emdiffuse.enhance.forecast import Forecast, require_creatable
from emdiffuse.enhance.forecast_time import describe_time
from emdiffuse.enhance.inputs import OpenedInput
from emdiffuse.enhance.many_files import SingleJob, assign_paths, enhance_several, for_each_file
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.runtime.errors import ConfigError, DataError, OutputError

NO_OPTIONS = Enhancement(None)
FRAMES = Enhancement(None, reading=Reading(frames=True))


@pytest.fixture(autouse=True)
def _raw_files(tmp_path, monkeypatch, caplog):
    monkeypatch.chdir(tmp_path)
    caplog.set_level("INFO")
    tissue = simulated.tissue()[:, :32, :40]
    for folder in ("series", "cells/a", "cells/b"):
        Path(folder).mkdir(parents=True)
    for z in range(3):
        tifffile.imwrite(f"series/s{z}.tif", tissue[z])
    for name in ("stack.tif", "cells/a/cell.tif", "cells/b/cell.tif"):
        tifffile.imwrite(name, tissue[:15:3], photometric="minisblack")


@pytest.mark.parametrize(
    ("paths", "out", "settings", "source", "output"),
    [
        ("stack.tif", None, NO_OPTIONS, "stack.tif", "stack_restored.tif"),
        ("stack.tif new.mrc", None, NO_OPTIONS, "stack.tif", "new.mrc"),
        ("stack.tif", "new.mrc", NO_OPTIONS, "stack.tif", "new.mrc"),
        ("series new", None, NO_OPTIONS, "series", "new"),
        ("series/s0.tif series/s1.tif new.tif", None, FRAMES, ("series/s0.tif", "series/s1.tif"), "new.tif"),
        ("series/s0.tif series/s1.tif", "new", FRAMES, ("series/s0.tif", "series/s1.tif"), "new/s0.tif"),
        (
            "series/s0.tif series/s1.tif",
            None,
            FRAMES,
            ("series/s0.tif", "series/s1.tif"),
            "series/s0_restored.tif",
        ),
        ("stack.tif new.tif", None, FRAMES, "stack.tif", "new.tif"),
    ],
)
def test_paths_give_one_result(paths, out, settings, source, output):
    assert assign_paths(paths.split(), out and Path(out), settings, plain=True) == SingleJob(
        source, Path(output)
    )


@pytest.mark.parametrize(
    ("paths", "out", "settings", "count"),
    [("cells new", None, NO_OPTIONS, 2), ("series", "new", NO_OPTIONS, 3), ("stack.tif", "new", FRAMES, 1)],
)
def test_paths_give_a_folder_of_results(paths, out, settings, count):
    job = assign_paths(paths.split(), out and Path(out), settings, plain=True)
    assert (len(job.datasets), job.folder) == (count, Path("new"))


def test_earlier_result_is_the_output_after_a_stack_of_frames_but_ambiguous_after_single_frames():
    emdiffuse.restore("stack.tif", "linear", factor=2).save("old.tif")
    assert assign_paths(["stack.tif", "old.tif"], None, FRAMES, True) == SingleJob(
        "stack.tif", Path("old.tif")
    )
    with pytest.raises(ConfigError, match=r"old\.tif: .*--out"):
        assign_paths(["series/s0.tif", "series/s1.tif", "old.tif"], None, FRAMES, True)


@pytest.mark.parametrize(("output", "plain"), [("new.tif", True), ("new", False)])
def test_several_datasets_cannot_have_one_result(output, plain):
    with pytest.raises(ConfigError, match="2 datasets"):
        assign_paths(["cells", output], None, NO_OPTIONS, plain)


@pytest.mark.parametrize(
    ("path", "settings", "message"),
    [
        ("cells", Enhancement(model_ref("linear"), factor=3), "13 x 32 x 40 voxels"),
        ("series", Enhancement(model_ref("emdiffuse-n"), Sampler(neighbours=True)), "3 x 32 x 40 voxels"),
    ],
)
def test_dry_run_of_several_writes_nothing(path, settings, message, caplog):
    before = snapshot(Path())
    job = assign_paths([path], Path("new"), settings, plain=True)
    assert len(enhance_several(job.datasets, job.folder, settings, dry_run=True)) == len(job.datasets)
    assert f"would be written, {message}" in caplog.text
    assert snapshot(Path()) == before and not Path("new").exists()


def test_failed_file_does_not_stop_the_others_but_a_bug_does():
    tried = []

    def process(file):
        tried.append(file)
        if file != "good":
            raise DataError("damaged") if file == "bad" else ZeroDivisionError

    with pytest.raises(ConfigError, match=r"^2 of 3 files were not restored"):
        for_each_file(["bad", "good", "bad"], process, "restored")
    with pytest.raises(ZeroDivisionError):
        for_each_file(["bug", "good"], process, "restored")
    assert tried == ["bad", "good", "bad", "bug"]


def forecast_of(source, model="linear", **keys):
    return Forecast(OpenedInput(source, Enhancement(model_ref(model), **keys)))


@pytest.mark.parametrize(
    ("source", "model", "keys", "description"),
    [
        (
            "stack.tif",
            "linear",
            {"voxel_size": (30, 10, 10)},
            "13 x 32 x 40 voxels of 10 x 10 x 10 nm, uint8, 16.6kB",
        ),
        ("stack.tif", "linear", {"factor": 3}, "13 x 32 x 40 voxels, uint8"),
        (
            "series/s0.tif",
            "emdiffuse-r",
            {"voxel_size": (None, 9, 9)},
            "64 x 80 pixels of 4.5 x 4.5 nm, uint8",
        ),
    ],
)
def test_forecast_states_only_the_sizes_that_are_known(source, model, keys, description, caplog):
    planned = forecast_of(source, model, **keys)
    planned.log_output("restored", Path("new.tif"))
    assert f"new.tif: would be written, {description}" in caplog.text
    planned.log_output("uncertainty", Path("stack.tif"))
    assert "would be replaced" in caplog.messages[-1] and "float32" in caplog.messages[-1]


def test_only_a_small_stack_is_read_whole_for_its_faults(monkeypatch):
    values = np.float32(tifffile.imread("stack.tif"))
    values[1, 0, 0] = np.nan
    tifffile.imwrite("faulty.tif", values, photometric="minisblack")
    monkeypatch.setattr(forecast, "MAX_FULL_READ_BYTES", 5 * 32 * 40 * 4 - 1)
    forecast_of("faulty.tif", factor=4).check_voxels()
    monkeypatch.setattr(forecast, "MAX_FULL_READ_BYTES", 5 * 32 * 40 * 4)
    with pytest.raises(DataError, match="slice 1"):
        forecast_of("faulty.tif", factor=4).check_voxels()


def test_output_cannot_be_created_below_a_file():
    require_creatable(Path("new/deeper/result.tif"))
    with pytest.raises(OutputError, match=r"stack\.tif: a file is in the way"):
        require_creatable(Path("stack.tif/deeper/result.tif"))


def test_forecast_refuses_cubic_voxels_unless_a_slice_is_missing():
    cubic = {"voxel_size": (10, 10, 10)}
    forecast_of("stack.tif", reading=Reading(without=(2,)), **cubic).check_voxels()
    with pytest.raises(ConfigError):
        forecast_of("stack.tif", **cubic).check_voxels()


def test_expected_time_adds_up_over_the_files_and_sets_an_optional_alignment_apart(monkeypatch):
    monkeypatch.setattr(forecast_time, "measure_speed", lambda *_: Speed(network=5e4))

    def minutes(*forecasts):
        return int(re.search(r"about (\d+) min", describe_time(forecasts))[1])

    plain = forecast_of("stack.tif", "vemdiffuse", factor=3, device="cpu", align=False)
    assert minutes(plain) > 5 and minutes(plain, plain) == pytest.approx(2 * minutes(plain), abs=1)
    assert "aligned" not in describe_time([plain])
    assert "aligned" in describe_time([forecast_of("stack.tif", factor=3, align="if-needed")])
