"""The shapes, tiles and descriptions that `estimate` counts with."""

from dataclasses import replace
from fractions import Fraction
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import tifffile
from helpers import write_pairs, write_volume

from emdiffuse.config import Config, Model, Restoration, layout
from emdiffuse.project.estimation import estimate as counting
from emdiffuse.project.estimation.costs import WorkSize
from emdiffuse.project.estimation.estimate import DatasetExtent, RestorationCost, estimate
from emdiffuse.readers import open_source
from emdiffuse.runtime.errors import ConfigError

THICK = {"source": "a.tif", "voxel_size": {"z": 30, "y": 10, "x": 10}}
STORE = layout.acquired_store(layout.RESULTS, "a")


@pytest.fixture(autouse=True)
def _stack(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    tifffile.imwrite("a.tif", np.random.default_rng(0).integers(256, size=(7, 41, 49), dtype=np.uint8))


def extent(name, **datasets):
    return counting._dataset_extent(Config.model_validate({"datasets": datasets}), name, ())


def restoration(dataset=THICK, task="vemdiffuse-i", weights="linear", **keys):
    values = {
        "datasets": {"a": dataset},
        "models": {
            "m": {"task": task, "weights": weights},
            "n": {"task": "emdiffuse-n", "weights": "emdiffuse-n"},
        },
        "restorations": [{"dataset": "a", "model": "m", **keys}],
    }
    return estimate(Config.model_validate(values)).restorations[0]


def test_derived_datasets_are_smaller_than_their_origin():
    cubic = {"source": "a.tif", "voxel_size": 10}
    thin = extent("b", a=cubic, b={"keep_every": {"dataset": "a", "factor": 3, "thickness": 1}})
    assert (thin.shape, thin.size, thin.thickness) == ((3, 41, 49), (30, 10, 10), 1)
    assert extent("b", a=cubic, b={"degrade": {"dataset": "a", "every": 3, "bin": 2}}).shape == (3, 20, 24)


def test_archived_data_are_measured_in_their_store(caplog):
    write_volume(STORE, np.ones((4, 5, 6), np.uint8), (8, 8, 8))
    thin = extent("b", a={"source": "gone.tif"}, b={"keep_every": {"dataset": "a", "factor": 2}})
    assert (thin.shape, thin.size) == ((2, 5, 6), (16, 8, 8))
    assert "gone.tif is missing; using the size of" in caplog.text


def test_pairs_are_measured_by_their_inputs_or_else_in_their_store():
    pairs = {"pairs": {"folder": "p", "roles": ["noisy", "clean"]}, "voxel_size": 4}
    write_pairs(STORE, [(np.ones((5, 6), np.uint8), np.ones((10, 12), np.uint8))], 2)
    assert extent("a", a=pairs).shape == (1, 5, 6)
    for role in ("noisy", "clean"):
        Path("p", role).mkdir(parents=True)
        for name in "ab":
            tifffile.imwrite(f"p/{role}/{name}.tif", np.ones((8, 9), np.uint8))
    assert extent("a", a=pairs).shape == (2, 8, 9)


def test_models_without_a_folder_are_described_by_their_settings():
    published = counting._model_description(None, Model(task="vemdiffuse-i", weights="a.pth"))
    assert (published.network.in_channels, published.network.slice_index) == (3, True)
    unzoomed = SimpleNamespace(zoom=lambda model: None)
    assert counting._model_description(
        unzoomed, Model(task="vemdiffuse-i", datasets=["a"], factor=4)
    ).factors == (4,)
    zoomed = SimpleNamespace(zoom=lambda model: 3)
    assert counting._model_description(zoomed, Model(task="emdiffuse-r", datasets=["a"])).scale == 3


def test_grid_follows_the_thickness_the_denoiser_and_the_zoom():
    grid = restoration(THICK | {"slice_thickness": 0.5}, denoiser="n").grid.z
    assert (grid.thickness, grid.restores_real) == (Fraction(1, 2), True)
    assert restoration(task="emdiffuse-r", weights="emdiffuse-r").grid.volume == (7, 82, 98)
    with pytest.raises(ConfigError, match="add `voxel_size`"):
        restoration({"source": "a.tif"})


@pytest.mark.parametrize(("limit", "computed"), [(1, 0.5), (0, 1)])
def test_blank_tiles_are_looked_for_only_among_few_datasets(limit, computed, monkeypatch):
    monkeypatch.setattr(counting, "computed_fraction", lambda *_: 0.5)
    monkeypatch.setattr(counting, "MAX_OPENED_DATASETS", limit)
    assert restoration().computed == computed


def test_cost_counts_only_what_is_computed(monkeypatch):
    monkeypatch.setattr(counting, "memory_mb", lambda grid, outputs, description: outputs)
    grid = SimpleNamespace(
        z=SimpleNamespace(gaps=4, generated=lambda gap: range(gap)),
        y=SimpleNamespace(count=3, tile=10),
        x=SimpleNamespace(count=5, tile=20),
        volume=(65, 1025, 600),
    )
    item = Restoration(dataset="a", model="m", sampler={"neighbours": True, "uncertainty": True})
    description = SimpleNamespace(calls=lambda sampler: 6, fills_gaps=False)
    cost = RestorationCost(item, description, DatasetExtent((2, 10, 10), None, None), grid, 0.5, False)
    assert (cost.slices, cost.tiles, cost.evaluations, cost.pixels) == (3, 30, 210, 6000)
    assert (cost.shards, cost.pyramid, cost.memory) == (2 * 3 * 2, 4 / 3, 2)
    assert cost.work() == WorkSize(0, 100, 65 * 1025 * 300, 0)
    blank = replace(cost, computed=0)
    assert (blank.tiles, blank.work().voxels, replace(blank, masked=True).work().voxels) == (1, 30, 200)
    assert replace(cost, item=item.model_copy(update={"calibration": "c"})).outputs == (3, 1)


@pytest.mark.parametrize(
    ("rows", "fraction"),
    [
        ([[True]] * 6 + [[False]], 1),
        ([[True]] * 5 + [[False], [True], [False]], 6 / 8),
        ([[False] * 4], 1 / 4),
        ([], 1),
    ],
)
def test_sampling_ends_after_six_rows_without_a_blank_tile(rows, fraction, monkeypatch):
    monkeypatch.setattr(counting, "_sampled_rows", lambda *_: iter(rows))
    grid = SimpleNamespace(
        z=SimpleNamespace(slices=3, gaps=2),
        y=SimpleNamespace(length=8, count=1),
        x=SimpleNamespace(length=8, count=2),
    )
    assert counting.computed_fraction(grid, 1, None, None, None) == fraction


def test_sampled_rows_are_spread_over_the_source_within_a_budget(monkeypatch):
    read = []

    def read_rows(start, stop, rows, columns):
        read.append((start, stop, rows.start, rows.stop, columns))
        return np.array([[[0, 0, 0, 1, 2, 3]]], np.uint8)

    source = SimpleNamespace(shape=(100, 10, 6), missing={32}, read=read_rows)
    grid = SimpleNamespace(
        z=SimpleNamespace(gaps=10),
        y=SimpleNamespace(length=20, count=2, supports=np.array([[0, 12], [8, 20]])),
        x=SimpleNamespace(length=12, supports=np.array([[0, 6], [6, 12]])),
    )
    near_tissue = np.ones((10, 2, 2), bool)
    near_tissue[9, 0, 0] = near_tissue[7] = False
    monkeypatch.setattr(counting, "MAX_SAMPLED_PIXELS", 121)  # five rows, at z = 50, 91, 32, 74 and 15
    assert list(counting._sampled_rows(grid, source, near_tissue)) == [[False, True], [True], [False, True]]
    assert read == [(50, 51, 4, 10, slice(0, 6)), (91, 92, 0, 6, slice(0, 6)), (15, 16, 4, 10, slice(0, 6))]


def test_placement_is_that_of_the_store_if_it_has_the_same_shape():
    write_volume(STORE, np.ones((7, 41, 49), np.uint8), (8, 4, 4))
    source = open_source("a.tif")
    stored = counting._placement(source, (7, 41, 49), (30, 10, 10), STORE)
    assert stored == counting.open_volume(STORE).placement
    assert counting._placement(source, (7, 41, 49), (30, 10, 10), None) == source.placement.then(
        counting.GridStep.resampling((7, 41, 49), [1, 1, 1])
    ).with_voxel_size((30, 10, 10))
