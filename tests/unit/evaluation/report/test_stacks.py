"""What is found in a stack reaches the report, the tables, the terminal and the files that are handed on."""

import base64
import csv
import json
import shutil
from contextlib import chdir
from copy import copy
from dataclasses import replace

import cv2
import exhaustive
import imagecodecs
import numpy as np
import pytest
import tifffile
import zarr
from reporting import report
from typer.testing import CliRunner

from emdiffuse.acquisition.acquire import acquire
from emdiffuse.acquisition.defects import evidence
from emdiffuse.cli import app
from emdiffuse.config import Config, layout
from emdiffuse.config.settings import parse
from emdiffuse.core.slice_grid import ImageStack
from emdiffuse.evaluation.report.charts import MAX_DEPTH_BINS, depth_profile
from emdiffuse.evaluation.report.portraits import load_or_make_portrait
from emdiffuse.evaluation.report.restorations import restoration_rows
from emdiffuse.evaluation.report.specimens import show_specimens
from emdiffuse.evaluation.report.stacks import (
    MAX_STACK_BYTES,
    StackSection,
    all_findings,
    telling_restoration,
)
from emdiffuse.project.running.status.ending import print_findings
from emdiffuse.stores.volume import open_volume, write_group
from emdiffuse.viewing.layers import napari_layers

DATASET = {"source": "raw", "voxel_size": {"z": 30, "y": 10, "x": 10}, "without": [1]}
RESTORATION = {"dataset": "a", "model": "m", "sampler": {"denoise_first": False}}
CONFIG = {
    "datasets": {"a": DATASET},
    "models": {"m": {"task": "vemdiffuse-i", "weights": "linear"}},
    "restorations": [RESTORATION],
    "title": "Findings",
}
RESULTS = layout.RESULTS
STORES = (layout.acquired_store(RESULTS, "a"), layout.registered_store(RESULTS, "a"))
RESULT = layout.restored_store(RESULTS, "a", "m")
QUALITY = layout.alignment_quality(RESULTS, "a")


def run(*command) -> str:
    done = CliRunner().invoke(app, list(map(str, command)), catch_exceptions=False)
    assert done.exit_code == 0, done.output
    return done.stdout


def restore_and_report(folder, config):
    plan = layout.plan(RESULTS, "a", "m")
    run("import-weights", "linear", "--task", "vemdiffuse-i", "--out", "experiments/m/best")
    run("plan", STORES[1], "experiments/m/best", plan, "--settings", json.dumps(RESTORATION))
    for stage in ("restore", "stitch", "pyramid"):
        run(stage, plan)
    report(folder, config)


@pytest.fixture(scope="module")
def finished(specimen, tmp_path_factory):
    """A project whose slice 1 is excluded, slice 5 blurred, and slice 9 blank."""
    stack = specimen[:39:3, :96, :96].copy()
    stack[5] = cv2.GaussianBlur(stack[5], (0, 0), 4)
    stack[9] = 0
    folder = tmp_path_factory.mktemp("findings")
    (folder / "raw").mkdir()
    for number, image in enumerate(stack, 101):
        tifffile.imwrite(folder / f"raw/s&{number}.tif", image)
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        run("acquire", "a", STORES[0], "--settings", json.dumps(DATASET))
        run("register", *STORES, QUALITY, QUALITY.with_suffix(".png"), "--settings", '{"tolerance": 9}')
        restore_and_report(folder, CONFIG)
    return folder


@pytest.fixture
def folder(finished, tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copytree(finished, tmp_path / "run"))
    return tmp_path / "run"


def decode_webp(uri):
    return imagecodecs.webp_decode(base64.b64decode(uri.partition(",")[2]))[..., 0]


def rows_of(path):
    return list(csv.DictReader(path.read_text().splitlines()))


def test_findings_are_the_same_everywhere(folder, capsys):
    print_findings(RESULTS, ["a"])
    page = (folder / "report.html").read_text()
    assert "s&1" not in page and page.count('<img class="of-finding"') == 4
    assert '<li class="open">Slice 5' in page
    for text in (capsys.readouterr().err, run("progress"), page.replace("&amp;", "&")):
        assert "5 (s&106.tif) is out of focus" in text and "9 (s&110.tif) is blank" in text
        assert "without: 1,5" in text and "3 defects, 1 not corrected" in text
    rows = rows_of(layout.slice_table(RESULTS, "a"))
    assert [(row["file"], row["finding"], row["result_slice"]) for row in rows if row["action"]] == [
        ("s&102.tif", "excluded", "3"),
        ("s&106.tif", "blurred", "15"),
        ("s&110.tif", "blank", "27"),
    ]
    assert len(rows) == 13 and float(rows[5]["sharpness"]) < 0.6 * float(rows[4]["sharpness"])
    assert [row["open_findings"] for row in rows_of(folder / "report.csv")] == ["1"]
    assert float(rows[4]["kept_detail"]) == pytest.approx(100) and 0 < float(rows[4]["least_expected"]) < 100
    numbers = json.loads((folder / "report.json").read_text())
    assert [(found["first"], found["open"]) for found in numbers["findings"]] == [
        (1, False),
        (5, True),
        (9, False),
    ]
    assert [(row["dataset"], row["wiped"]) for row in numbers["kept_detail"]] == [("a", [])]


def test_store_of_an_earlier_version_is_examined_for_the_report(specimen, tmp_path):
    stack = specimen[:26:2, :96, :96].copy()
    stack[3, 40:70, 50:80] = 1
    stack[9] = cv2.GaussianBlur(stack[9], (0, 0), 4)
    store = layout.acquired_store(tmp_path, "a")
    tifffile.imwrite(tmp_path / "a.tif", stack)
    acquire(tmp_path / "a.tif", (20, 10, 10), store, "a")
    converted = open_volume(store).facts.findings
    attributes = json.loads((store / "zarr.json").read_bytes())["attributes"]
    del attributes["emdiffuse"]["findings"]
    write_group(store, attributes)

    portrait = load_or_make_portrait(tmp_path, "a")
    assert portrait.header.changes == converted
    assert set(portrait.pictures) == {"damaged 3-3", "blurred 9-9"}


def test_picture_shows_a_slice_that_the_store_has_replaced(folder):
    affected, intact = evidence.load_arrays(STORES[0] / evidence.PICTURES_FILE)["blank 9-9"]
    assert np.ptp(affected) == 0 < np.ptp(intact)


@pytest.mark.slow
def test_findings_and_raw_layer_outlast_the_stores(folder):
    measured = tifffile.imread("raw/s&103.tif")
    _, raw, *_ = napari_layers(RESULT, with_raw=True)
    assert (raw["name"], raw["scale"][0]) == ("raw", 30)
    np.testing.assert_array_equal(raw["data"][0][2], measured)

    before = (folder / "report.html").read_text()
    for store in STORES:
        shutil.rmtree(store)
    assert report(folder, CONFIG) == before
    _, raw, *_ = napari_layers(RESULT, with_raw=True)
    np.testing.assert_array_equal(raw["data"][0][6], measured)


@pytest.mark.slow
def test_corrected_store_is_called_neither_raw_nor_acquired(folder):
    assert "As acquired" in (folder / "report.html").read_text()
    shutil.rmtree("raw")
    _, raw, *_ = napari_layers(RESULT, with_raw=True)
    assert not np.any(raw["data"][0][1]), "the store has a copy of its neighbour"
    for store in STORES:
        group = zarr.open_group(store)
        group.attrs["emdiffuse"] = group.attrs["emdiffuse"] | {"corrected": {"repaired": 1}}
    assert "raw" not in [layer["name"] for layer in napari_layers(RESULT, with_raw=True)]
    assert "As acquired" not in report(folder, CONFIG)


def test_file_of_enhance_is_viewed_with_its_cropped_input(folder):
    options = ("--model", "linear", "--factor", 3, "--no-denoise-first", "--crop", "z=2:4,x=10:70")
    run("enhance", "raw", "out.tif", *options)
    _, raw = napari_layers("out.tif", with_raw=True)
    np.testing.assert_array_equal(raw["data"][0][3], tifffile.imread("raw/s&104.tif")[:, 10:70])
    shutil.rmtree("raw")
    assert len(napari_layers("out.tif", with_raw=True)) == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("instrument", "statements"),
    [
        ("serial-sections", ["3 (raw.tif) is mirrored", "7 (raw.tif) is rotated far", "was turned back"]),
        ("fib-sem", ["3 (raw.tif) is unlike the slices", "7 (raw.tif) is unlike the slices"]),
    ],
)
def test_report_shows_mirrored_and_rotated_slices(specimen, tmp_path, monkeypatch, instrument, statements):
    stack = specimen[:22:2, :128, :128].copy()
    stack[3] = stack[3, :, ::-1]
    stack[7] = np.rot90(stack[7])
    monkeypatch.chdir(tmp_path)
    tifffile.imwrite("raw.tif", stack)
    dataset = {"source": "raw.tif", "voxel_size": {"z": 20, "y": 10, "x": 10}, "instrument": instrument}
    run("acquire", "a", STORES[0], "--settings", json.dumps(dataset))
    options = ("--settings", '{"method": "if-needed"}', "--instrument", instrument)
    run("register", *STORES, QUALITY, QUALITY.with_suffix(".png"), *options)
    restore_and_report(tmp_path, CONFIG | {"datasets": {"a": dataset}})
    page = (tmp_path / "report.html").read_text()
    assert [text for text in statements if text not in page] == []
    assert page.count('<img class="of-finding"') == 4


@pytest.mark.parametrize(
    "name", exhaustive.marked(["a.ome.zarr", "a.tif", "a.mrc", "a.h5", "a.precomputed", "slices"], 6)
)
def test_exported_file_carries_the_paragraph_of_the_report(folder, name):
    paragraph = run("provenance", RESULT).splitlines()[1]
    assert (
        "focus was detected in one slice" in paragraph and paragraph in (folder / "report.html").read_text()
    )
    run("export", shutil.copytree(RESULT, "copied.ome.zarr"), name)
    run("export", name, "again.tif")
    assert (
        run("provenance", name).splitlines()[1] == run("provenance", "again.tif").splitlines()[1] == paragraph
    )


def test_curve_of_a_long_stack_is_short_and_keeps_a_single_odd_slice():
    values = np.random.default_rng(0).normal(10, 0.1, 5000)
    values[[1003, 3003]] = 0, 30
    (path,) = depth_profile([values])["paths"]
    assert "L0 201" in path and "L100 601" in path and path.count("L") < 2 * MAX_DEPTH_BINS


@pytest.fixture(scope="module")
def row(finished):
    config = parse(Config, CONFIG)
    with chdir(finished):
        (row,) = restoration_rows(config, RESULTS, {}, all_findings(config, RESULTS))
        show_specimens(config, RESULTS, [row], stacks=["a"])
    return row


def test_stack_is_shown_with_a_result_that_erased_detail_and_else_one_that_fills_gaps(row):
    denoised = copy(row)
    denoised.procedure = replace(row.procedure, grid=ImageStack(13))
    assert telling_restoration([denoised, row]) is row
    denoised.loss = "erased"
    assert telling_restoration([row, denoised]) is denoised


def test_section_shows_the_stack_to_scale_and_never_replaces_a_table_of_the_user(folder, row):
    table = layout.slice_table(RESULTS, "a")
    table.write_text("mine")
    config = parse(Config, CONFIG)
    stack = StackSection(config, RESULTS, row)
    stack.write_table()
    section = stack.section(MAX_STACK_BYTES)
    assert table.read_text() == "mine"

    # The result is 96 pixels wide and 37 deep, and the findings are in 3 of its 13 measured slices.
    assert (section["aspect"], section["stretch"]) == pytest.approx((96 / 37, 1))
    centres = [100 * (z + 0.5) / 13 for z in (1, 5, 9)]
    assert sorted(card["middle"] for card in section["findings"]) == pytest.approx(centres, abs=0.1)
    assert [top + height / 2 for top, height in section["bands"]] == pytest.approx(centres, abs=0.2)
    assert (section["has_missing"], section["is_older"], section["unlisted"]) == (True, False, 0)

    # Both side views show the same row at the same contrast.
    acquired, restored = (decode_webp(view).astype(int) for view in section["views"])
    assert np.abs(acquired[7] - restored[int(7.5 / 13 * len(restored))]).max() <= 1
