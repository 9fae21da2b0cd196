"""A report shows the same after the intermediate stores are deleted, and restorations side by side."""

import re
import shutil

import numpy as np
import pytest
from reporting import CONFIG, measure, report, restored_of, run, write

from emdiffuse.config import Config, layout
from emdiffuse.config.settings import parse
from emdiffuse.evaluation import blocks
from emdiffuse.evaluation.provenance import needs_excerpt
from emdiffuse.evaluation.report import excerpts, pictures, viewer


def delete_stores(folder):
    for store in folder.glob("results/registered/*.ome.zarr"):
        shutil.rmtree(store)


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """A run whose volumes are larger along every axis than what the report shows."""
    monkeypatch.setattr(pictures, "MAX_REGION_SIDE", 16)
    monkeypatch.setattr(viewer, "MAX_VIEWER_SLICES", 5)
    monkeypatch.setattr(excerpts, "MAX_VIEWER_SLICES", 5)
    truth = np.random.default_rng(0).integers(0, 200, (121, 24, 160), np.uint8)
    run(tmp_path, restored_of(truth), truth)
    return tmp_path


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


def test_excerpt_is_narrowed_if_the_report_has_less_room(folder, monkeypatch):
    report(folder)
    delete_stores(folder)
    monkeypatch.setattr(pictures, "MAX_REGION_SIDE", 8)
    assert '"shape": [5, 8, 8]' in report(folder)


@pytest.mark.parametrize("content", [b"", b"PK\x03\x04 torn"])
def test_damaged_excerpt_counts_as_missing(folder, content):
    config, results = parse(Config, CONFIG), folder / "results"
    report(folder)
    delete_stores(folder)
    assert needs_excerpt(config, config.restorations[0], results)
    layout.excerpt(results, "thin", "net").write_bytes(content)
    assert not needs_excerpt(config, config.restorations[0], results)


def test_two_settings_are_shown_side_by_side_without_ground_truth(folder):
    facts = {"dataset": "thin", "model": "net"}
    write(
        folder / "results/restored/thin/sharp/restored.ome.zarr", np.zeros((121, 24, 160), np.uint8), **facts
    )
    measured = {"source": "thin.tif", "voxel_size": {"z": 40, "y": 10, "x": 10}}
    config = {
        **CONFIG,
        "datasets": {**CONFIG["datasets"], "thin": measured},
        "restorations": [facts, {**facts, "name": "sharp"}],
    }
    text = report(folder, config)
    assert re.findall(r'<option value="restored by (\w+)" selected', text) == ["sharp", "net"]
    assert 'alt="Restored by sharp, xz plane' in text
    assert "results/restored/thin/sharp/restored.ome.zarr" in text
