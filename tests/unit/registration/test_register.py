"""The register stage chooses its method, does nothing twice, and divides an alignment among workers."""

import json
from pathlib import Path

import numpy as np
import pytest
import simulated
from blank_figures import draw_empty_figure
from helpers import write_volume
from matplotlib.figure import Figure

from emdiffuse.config import Alignment
from emdiffuse.registration import register_images
from emdiffuse.registration.figures import draw_gallery
from emdiffuse.registration.register import move_slices, register
from emdiffuse.registration.stacks import alignment_check, register_volume
from emdiffuse.runtime.errors import ConfigError, OutputError
from emdiffuse.stores.provenance import backup_path, read_provenance
from emdiffuse.stores.volume import open_volume

VALUES = np.random.default_rng(0).integers(20, 230, (7, 6, 8), np.uint8)
STORE, OUT, QUALITY, FIGURE = map(Path, ("raw.ome.zarr", "a.ome.zarr", "a.quality.json", "a.png"))
RIGID = Alignment(method="rigid")


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch, caplog):
    caplog.set_level("INFO")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(register_images, "draw_gallery", draw_empty_figure)


@pytest.fixture
def images():
    return write_volume(STORE, VALUES, (50, 4, 4), kind="images", stage="acquire", dataset="cells")


def run(alignment=RIGID, instrument=None):
    register(STORE, alignment, OUT, QUALITY, FIGURE, instrument)


def test_separate_images_pass_unchanged(images):
    run()
    result = open_volume(OUT)
    np.testing.assert_array_equal(result.array[:, :, :], VALUES)
    assert (result.facts.stage, result.made.inputs) == ("register", (read_provenance(STORE),))
    report = json.loads(QUALITY.read_bytes())
    assert (report["dataset"], report["registered"]) == ("cells", result.made.hash)
    assert "7 separate" in report["conclusion"] == result.facts.alignment["conclusion"]


def test_outputs_that_are_up_to_date_are_restored_from_their_copies(images, caplog):
    run()
    outputs = {path: path.read_bytes() for path in (OUT / "zarr.json", QUALITY, FIGURE)}
    for path in outputs:
        path.unlink()
    run()
    assert {path: path.read_bytes() for path in outputs} == outputs
    assert "nothing to do" in caplog.text


@pytest.mark.parametrize("change", ["settings", "copy of the figure", "voxels", "store"])
def test_stage_runs_again_if_a_part_is_outdated_or_lost(images, caplog, change):
    run()
    if change == "copy of the figure":
        backup_path(FIGURE).unlink()
    elif change == "voxels":
        open_volume(OUT).array.chunk_path((0, 0, 0)).unlink()
    elif change == "store":
        write_volume(OUT, VALUES, (50, 4, 4), kind="images")
    run(RIGID.but(tolerance=2.0) if change == "settings" else RIGID)
    assert "nothing to do" not in caplog.text
    np.testing.assert_array_equal(open_volume(OUT).array[:, :, :], VALUES)


@pytest.mark.parametrize("path", [QUALITY, FIGURE])
def test_file_of_the_user_is_not_replaced(images, path):
    path.write_text("mine")
    with pytest.raises(OutputError, match="not written by emdiffuse"):
        run()


def test_workers_refuse_a_method_that_moves_nothing():
    with pytest.raises(ConfigError, match="'check' moves no slices"):
        move_slices(STORE, Alignment(method="check"), OUT, None)


def test_workers_move_a_displaced_slice_back_and_then_have_nothing_to_do(monkeypatch, caplog):
    monkeypatch.setattr(register_volume, "draw_alignment", draw_empty_figure)
    values = np.stack([simulated.tissue()[30, :64, x : x + 80] for x in (0, 0, 4, 0, 0)])
    write_volume(STORE, values, (4, 4, 4))
    shift = Alignment(method="shift")
    for share, measure in [((1, 2), True), ((2, 2), True), (None, False), ((1, 2), False), ((2, 2), False)]:
        move_slices(STORE, shift, OUT, share, measure)
    shard = next(Path().glob(".*.aligning/0/c/0/0/0")).stat().st_ino
    run(shift)
    assert open_volume(OUT).array.chunk_path((0, 0, 0)).stat().st_ino == shard, "the workers have written it"
    np.testing.assert_array_equal(open_volume(OUT).array[2:3, :, 4:], values[:1, :, 4:])
    assert not list(Path().glob(".*.aligning"))

    assert "1 of 5 slices" in caplog.text and "aligned already" not in caplog.text
    move_slices(STORE, shift, OUT, (1, 1))
    assert "aligned already" in caplog.text


def test_figure_of_separate_images_shows_some_from_the_first_to_the_last(images, monkeypatch):
    monkeypatch.setattr(register_images, "draw_gallery", draw_gallery)
    figures = []
    monkeypatch.setattr(Figure, "savefig", lambda figure, path, **_: figures.append(figure) or path.touch())
    run()
    first, *_, last = figures[0].axes
    assert (first.get_title(), last.get_title()) == ("image 1", "image 7")
    for panel, values in [(first, VALUES[0]), (last, VALUES[-1])]:
        grey = panel.images[0].get_array()[..., 0]
        assert np.corrcoef(grey.ravel(), values.ravel())[0, 1] > 0.99


def test_volume_is_only_checked_by_default(monkeypatch):
    monkeypatch.setattr(alignment_check, "draw_quality", draw_empty_figure)
    write_volume(STORE, VALUES, (4, 4, 4), dataset=None)
    run(Alignment())
    np.testing.assert_array_equal(open_volume(OUT).array[:, :, :], VALUES)
    report = json.loads(QUALITY.read_bytes())
    assert (report["dataset"], report["conclusive"]) == ("raw", False)


def test_unchanged_shards_are_taken_over_from_the_earlier_result(monkeypatch):
    monkeypatch.setattr(register_volume, "draw_alignment", draw_empty_figure)
    write_volume(STORE, VALUES, (4, 4, 4))
    Path("moves.xf").write_text("1 0 0 1 0 0\n" * 6 + "1 0 0 1 2 0", encoding="utf-8")
    files = []
    for tolerance in (1.0, 2.0):
        run(RIGID.but(transforms="moves.xf", tolerance=tolerance))
        files.append(Path(f"{tolerance}.shard"))
        files[-1].hardlink_to(open_volume(OUT).array.chunk_path((0, 0, 0)))
    assert open_volume(OUT).made.settings["tolerance"] == 2 and files[0].samefile(files[1])
