"""A patch store records what it was cut from, and refuses datasets that do not go together."""

import logging

import numpy as np
import pytest
from helpers import raw_file, write_pairs, write_volume
from noise_volumes import assert_close, equal_pairs, noise, settings, stored

from emdiffuse.patches import cut
from emdiffuse.patches.cut import PatchStore, cut_patches
from emdiffuse.patches.held_out import read_regions
from emdiffuse.patches.origins import TRAINING, VALIDATION, PatchOrigin
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.provenance import SourceFile
from pretraining.examples.cubes import read_cubes

DENOISER = settings("emdiffuse-n")


@pytest.fixture(autouse=True)
def small_shards(monkeypatch):
    monkeypatch.setattr(cut, "PATCHES_PER_SHARD", 2)


def pairs(folder, name, scale=1, count=1, **facts):
    pair = (125 + 100 * noise(16, 16), 125 + 100 * noise(16 * scale, 16 * scale))
    return write_pairs(folder / name, [pair] * count, scale, sources=[raw_file(name)], **facts)


def test_store_of_gaps_holds_patches_cubes_sections_and_their_sources(tmp_path):
    values = noise(20, 16, 16)
    volume = stored(tmp_path, values, sources=[raw_file("a")])
    thick = stored(tmp_path, noise(5, 32, 36), 40, "thick", thickness=1, sources=[raw_file("thick")])
    model = settings(factor=2, thickness=0.75, patches={"limit": 5}, examples={"simulated": {"a": 1}})
    masks = {"thick": np.indices((5, 32, 36))[2] < 32}  # room for one of five blocks
    cut_patches([volume], model, tmp_path / "p.zarr", masks, sections={"thick": thick})

    store = PatchStore(tmp_path / "p.zarr")
    assert (store.facts.task, store.facts.factors, store.facts.datasets) == ("vemdiffuse-i", (2,), ("a",))
    assert store.facts.sources == (SourceFile(**raw_file("a")),)
    assert store.facts.section_sources == (SourceFile(**raw_file("thick"), seen_as="noisy"),)
    assert (store.training.tolist(), store.validation.tolist()) == ([0, 1], [2])
    assert (store.factor.tolist(), store.thickness.tolist()) == ([2] * 3, [0.75] * 3)
    condition, target = store.read(np.array([2, 0]))
    assert_close(condition[:, 3], (2 * values[[18, 6]] + values[[19, 7]]) / 3, 1e-3)
    assert target.shape == (2, 3, 16, 16) and store.positions.shape == (3, 3)
    assert store.facts.pixels[0] < 10 < store.facts.pixels[1]  # simulated gaps are zoomed in and out
    assert_close(read_cubes(store)[0], values[None, :10], 1e-3)
    assert store.sections.factors.tolist() == [4] and len(read_regions(store.path)) == 1


def test_store_is_reused_under_another_name_but_not_for_other_data(tmp_path):
    out = tmp_path / "p.zarr"
    volume = equal_pairs(tmp_path, noise(2, 16, 16))
    cut_patches([volume], DENOISER, out)
    (out / "unchanged").touch()
    cut_patches([volume], DENOISER.but(datasets=("b",)), out)
    assert PatchStore(out).facts.datasets == ("b",) and (out / "unchanged").exists()
    (out / "unchanged").unlink()

    rescanned = noise(2, 16, 16, seed=1)
    cut_patches([equal_pairs(tmp_path / "again", rescanned)], DENOISER, out)
    assert_close(PatchStore(out).target[:, :, :, :], rescanned[:, None], 1e-3)


def test_each_dataset_has_its_own_mask_pixel_size_and_part_in_the_validation(tmp_path):
    values = 125 + 100 * noise(40, 16, 48)
    volumes = [write_volume(tmp_path / str(pixel), values, (pixel,) * 3) for pixel in (8, 5)]
    mask = np.indices(values.shape)[2] >= 32
    model = settings("vemdiffuse-i", {"validation_datasets": ["b"], "overlap": 0}, datasets=["a", "b"])
    cut_patches(volumes, model, tmp_path / "p.zarr", tissue_masks={"b": mask})

    store = PatchStore(tmp_path / "p.zarr")
    origins = [PatchOrigin(*row) for row in store.origins.tolist()]
    whole = [(0, TRAINING, x) for x in (0, 16, 32)]
    within_mask = [(1, TRAINING, 32), (1, VALIDATION, 32)]
    assert {(origin.dataset, origin.split, origin.x) for origin in origins} == {*whole, *within_mask}
    assert store.facts.pixels == (5, 8)


@pytest.mark.parametrize(
    ("model", "values", "message"),
    [
        (settings(factor=[2, 6]), noise(24, 16, 16), "too small for gaps of factor 6"),
        (DENOISER, noise(2, 16, 12), "too small for patches of 16 x 16"),
        (DENOISER, noise(2, 16, 16) * [[[1]], [[0.001]]], "no patch is left for validation"),
    ],
)
def test_too_little_data_are_refused_and_leave_no_store(tmp_path, model, values, message):
    write = stored if model.volumetric else equal_pairs
    with pytest.raises(DataError, match=rf"a\.ome\.zarr: {message}"):
        cut_patches([write(tmp_path, values)], model, tmp_path / "p.zarr")
    assert not (tmp_path / "p.zarr").exists()


def test_clean_pairs_beside_repeated_scans_only_validate(tmp_path, caplog):
    caplog.set_level(logging.INFO, "emdiffuse")
    stores = [pairs(tmp_path, "scans", count=2, scans=("a", "b")), pairs(tmp_path, "clean")]
    cut_patches(stores, DENOISER.but(datasets=("scans", "clean")), tmp_path / "p.zarr")
    store = PatchStore(tmp_path / "p.zarr")
    assert (store.facts.noisy, store.facts.measured, store.facts.noise) == ("second scan", True, None)
    assert [file.path for file in store.facts.sources] == ["scans.tif"]
    assert store.origins[:, 0].tolist() == [0, 0, 0, 0, 1] and store.validation.tolist() == [4]
    assert f"{stores[1]}: the clean images are only used to evaluate, not to train" in caplog.messages


@pytest.mark.parametrize(("scale", "zoom"), [(2, None), (3, 3)])
def test_store_records_a_zoom_above_two(tmp_path, scale, zoom):
    model = settings("emdiffuse-r", {"size": 16 * scale})
    cut_patches([pairs(tmp_path, "a", scale, count=2)], model, tmp_path / "p.zarr")
    facts = PatchStore(tmp_path / "p.zarr").facts
    assert (facts.zoom, facts.noisy, facts.measured, facts.pixels) == (zoom, None, True, (5, 5))


def test_datasets_that_need_different_models_are_refused(tmp_path):
    zooms = [pairs(tmp_path, f"x{scale}", scale) for scale in (2, 3)]
    with pytest.raises(DataError, match="scale 3"):
        cut_patches(zooms, settings("emdiffuse-r", {"size": 48}, datasets=["a", "b"]), tmp_path / "p.zarr")
