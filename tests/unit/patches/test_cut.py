"""A patch store records what it was cut from, and refuses datasets that do not go together."""

import logging

import numpy as np
import pytest
from helpers import raw_file, write_pairs
from noise_volumes import assert_close, noise, settings, stored

from emdiffuse.patches import blocks, cut
from emdiffuse.patches.cut import PatchStore, cut_patches
from emdiffuse.patches.held_out import read_regions
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.facts import NoiseCorrelation
from emdiffuse.stores.provenance import SourceFile

DENOISER = settings("emdiffuse-n")


@pytest.fixture(autouse=True)
def small_shards(monkeypatch):
    monkeypatch.setattr(blocks, "VALUES_PER_SHARD", blocks.VALUES_PER_CHUNK)
    monkeypatch.setattr(cut, "PATCHES_PER_SHARD", 2)


def pairs(folder, name, scale=1, count=1, **facts):
    pair = (125 + 100 * noise(16, 16), 125 + 100 * noise(16 * scale, 16 * scale))
    return write_pairs(folder / name, [pair] * count, scale, sources=[raw_file(name)], **facts)


def test_store_of_gaps_holds_patches_cubes_sections_and_their_sources(tmp_path):
    values = noise(20, 16, 16)
    volume = stored(tmp_path, values, sources=[raw_file("a")])
    thick = stored(tmp_path, noise(5, 32, 32), 40, "thick", thickness=1, sources=[raw_file("thick")])
    model = settings(factor=2, thickness=0.75, patches={"limit": 5}, examples={"simulated": {"a": 1}})
    cut_patches([volume], model, tmp_path / "p.zarr", sections={"thick": thick})

    store = PatchStore(tmp_path / "p.zarr")
    assert (store.facts.task, store.facts.factors, store.facts.datasets) == ("vemdiffuse-i", (2,), ("a",))
    assert store.facts.sources == (SourceFile(**raw_file("a")),)
    assert store.facts.section_sources == (SourceFile(**raw_file("thick"), seen_as="noisy"),)
    assert (store.training.tolist(), store.validation.tolist()) == ([0, 1], [2])
    assert (store.factor.tolist(), store.thickness.tolist()) == ([2] * 3, [0.75] * 3)
    condition, target = store.read(np.array([2, 0]))
    assert_close(condition[:, 3], (2 * values[[18, 6]] + values[[19, 7]]) / 3, 1e-3)
    assert target.shape == (2, 3, 16, 16) and store.positions.shape == (3, 3)
    assert (store.condition.read_chunk, store.condition.chunk) == ((1, 4, 16, 16), (2, 4, 16, 16))
    assert_close(store.cubes[0], values[None, :10], 1e-3)
    assert store.sections.factors.tolist() == [4] and len(read_regions(store.path)) == 1


def test_store_of_noisy_images_records_their_noise_and_is_reused_under_another_name(
    tmp_path, monkeypatch, caplog
):
    caplog.set_level(logging.INFO, "emdiffuse")
    correlation = NoiseCorrelation(y=(0.1, 0.2), x=(0.3, 0.4))
    monkeypatch.setattr(cut, "noise_correlation", lambda images: correlation)
    volume = stored(tmp_path, noise(2, 16, 16), sources=[raw_file("a")])
    cut_patches([volume], DENOISER, tmp_path / "p.zarr")
    facts = PatchStore(tmp_path / "p.zarr").facts
    assert (facts.noisy, facts.measured, facts.noise) == ("hidden pixels", False, correlation)
    assert facts.sources == (SourceFile(**raw_file("a"), seen_as="noisy"),)
    assert "by 0.30 along x, the fast scan axis, and by 0.10 along y" in caplog.text

    (tmp_path / "p.zarr/unchanged").touch()
    cut_patches([volume], DENOISER.but(datasets=("b",)), tmp_path / "p.zarr")
    assert PatchStore(tmp_path / "p.zarr").facts.datasets == ("b",)
    assert (tmp_path / "p.zarr/unchanged").exists()


def test_clean_pairs_beside_repeated_scans_only_validate(tmp_path, caplog):
    caplog.set_level(logging.INFO, "emdiffuse")
    stores = [pairs(tmp_path, "scans", count=2, scans=("a", "b")), pairs(tmp_path, "clean")]
    cut_patches(stores, DENOISER.but(datasets=("scans", "clean")), tmp_path / "p.zarr")
    store = PatchStore(tmp_path / "p.zarr")
    assert (store.facts.noisy, store.facts.measured, store.facts.noise) == ("second scan", True, None)
    assert [file.path for file in store.facts.sources] == ["scans.tif"]
    assert store.origins[:, 0].tolist() == [0, 0, 0, 0, 1] and store.validation.tolist() == [4]
    assert f"{stores[1]}: the clean images are only used to evaluate, not to train" in caplog.messages


def test_store_records_a_zoom_above_two(tmp_path):
    model = settings("emdiffuse-r", {"size": 48})
    cut_patches([pairs(tmp_path, "a", scale=3, count=2)], model, tmp_path / "p.zarr")
    facts = PatchStore(tmp_path / "p.zarr").facts
    assert (facts.zoom, facts.noisy, facts.measured, facts.pixels) == (3, None, True, (5, 5))


def test_datasets_that_need_different_models_are_refused(tmp_path):
    scans, single = pairs(tmp_path, "scans", scans=("a", "b")), stored(tmp_path, noise(2, 16, 16))
    with pytest.raises(DataError, match="repeated scans"):
        cut_patches([scans, single], DENOISER.but(datasets=("a", "b")), tmp_path / "p.zarr")
    zooms = [pairs(tmp_path, f"x{scale}", scale) for scale in (2, 3)]
    with pytest.raises(DataError, match="scale 3"):
        cut_patches(zooms, settings("emdiffuse-r", {"size": 48}, datasets=["a", "b"]), tmp_path / "p.zarr")
