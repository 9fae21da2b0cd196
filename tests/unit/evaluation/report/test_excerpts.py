"""A report shows the same after the intermediate stores are deleted, and restorations side by side."""

import re
import shutil
from dataclasses import asdict, replace

import numpy as np
import pytest
from reporting import CONFIG, measure, report, restored_of, run, write

from emdiffuse.config import Config, layout
from emdiffuse.config.settings import parse
from emdiffuse.evaluation import blocks
from emdiffuse.evaluation.provenance import needs_excerpt
from emdiffuse.evaluation.report import excerpts, opening, pictures, specimens, viewer
from emdiffuse.evaluation.report.write import keep_excerpts
from emdiffuse.runtime.errors import StoreError

PROJECT = parse(Config, CONFIG)
ITEM = PROJECT.restorations[0]
TRUTH = np.random.default_rng(0).integers(0, 200, (121, 24, 160), np.uint8)


def delete_stores(folder):
    for store in folder.glob("results/registered/*.ome.zarr"):
        shutil.rmtree(store)


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """A run whose volumes are larger along every axis than what the report shows."""
    monkeypatch.setattr(specimens, "FULL_SIZE", opening.Extent(16, 16, 16))
    monkeypatch.setattr(viewer, "MAX_VIEWER_SLICES", 5)
    monkeypatch.setattr(excerpts, "MAX_VIEWER_SLICES", 5)
    run(tmp_path, restored_of(TRUTH), TRUTH)
    return tmp_path


@pytest.mark.exhaustive
def test_report_is_the_same_without_the_stores(folder, monkeypatch):
    monkeypatch.setattr(blocks, "MAX_BLOCK_DEPTH", 4)  # any scores will do, so two gaps are measured
    monkeypatch.setattr(blocks, "MAX_BLOCKS", 2)
    measure(folder)
    before = report(folder)
    with np.load(layout.excerpt(folder / "results", "thin", "net")) as excerpt:
        assert excerpt["truth"].shape == (16, 16, 16)
        assert excerpt["input"].shape[2] < 160
    delete_stores(folder)
    assert report(folder) == before


@pytest.fixture
def view(folder):
    """The view of the run with a sample, saved as its excerpt."""
    scores = {"smoothing": {"interpolation": "linear", "sigma_xy": 0.5}}
    view = pictures.open_view(PROJECT, ITEM, folder / "results", scores, 16)
    view = replace(view, sample=np.arange(256, dtype=np.float32).reshape(16, 16))
    excerpts.save_excerpt(PROJECT, ITEM, folder / "results", view)
    return view


def test_excerpt_shows_the_same_voxels(folder, view):
    expected = {name: view.read(name, view.box) for name in ("input", "cubic", "flow", "smoothed")}
    delete_stores(folder)
    scores = {"smoothing": asdict(view.smoothing)}
    again = excerpts.open_excerpt(PROJECT, ITEM, folder / "results", scores)
    assert again.box == view.box
    assert (again.middle, again.contrast, again.smoothing) == (view.middle, view.contrast, view.smoothing)
    np.testing.assert_array_equal(again.sample, view.sample)
    np.testing.assert_array_equal(again.read("truth", view.box), TRUTH[view.box])
    for baseline, values in expected.items():
        np.testing.assert_array_equal(again.read(baseline, view.box), values)
    assert (again.input.array.shape, again.input.facts.stage) == ((31, 24, 160), "register")
    with pytest.raises(StoreError, match="lacks voxels"):
        again.input.array[9:22, 0:24, 0:160]


def test_excerpts_are_kept_on_request_and_count_until_they_are_damaged(folder):
    results = folder / "results"
    keep_excerpts(PROJECT, [ITEM], results)
    assert not needs_excerpt(PROJECT, ITEM, results), "the stores still exist"
    delete_stores(folder)
    keep_excerpts(PROJECT, [ITEM], results)
    assert needs_excerpt(PROJECT, ITEM, results)
    for content in (b"", b"PK\x03\x04 torn"):
        layout.excerpt(results, "thin", "net").write_bytes(content)
        assert not needs_excerpt(PROJECT, ITEM, results)


def test_two_settings_are_shown_side_by_side_without_ground_truth(tmp_path):
    facts = {"dataset": "thin", "model": "net"}
    small = TRUTH[:9, :16, :16]
    run(tmp_path, small, small)
    write(tmp_path / "results/restored/thin/sharp/restored.ome.zarr", 0 * small, **facts)
    measured = {"source": "thin.tif", "voxel_size": {"z": 40, "y": 10, "x": 10}}
    config = {
        **CONFIG,
        "datasets": {**CONFIG["datasets"], "thin": measured},
        "restorations": [facts, {**facts, "name": "sharp"}],
    }
    text = report(tmp_path, config)
    assert re.findall(r'<option value="variant (\w+)" selected', text) == ["sharp", "net"]
    assert 'alt="thin from the side: sharp"' in text
    assert "results/restored/thin/sharp" in text


def test_metadata_of_the_stores_that_exist_are_copied(tmp_path):
    store = layout.registered_store(tmp_path, "thin")
    store.mkdir(parents=True)
    (store / "zarr.json").write_text("{}")
    excerpts.copy_store_metadata(PROJECT, tmp_path)
    assert (layout.metadata_copy(tmp_path, store) / "zarr.json").read_text() == "{}"
