"""A patch store records what it was cut from, and refuses datasets that do not go together."""

import logging
from types import SimpleNamespace

import numpy as np
import pytest
from helpers import raw_file, write_pairs
from noise_volumes import assert_close, noise, origin_at, settings, stored

from emdiffuse.patches import blocks, cut
from emdiffuse.patches.cut import PatchStore, cut_patches
from emdiffuse.patches.held_out import read_regions
from emdiffuse.patches.images import NoisySource, PairSource
from emdiffuse.patches.origins import ORIGIN_COLUMNS, VALIDATION
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.facts import LateralPlanes, NoiseCorrelation
from emdiffuse.stores.provenance import SourceFile

DENOISER = settings("emdiffuse-n")


@pytest.fixture(autouse=True)
def small_shards(monkeypatch):
    monkeypatch.setattr(blocks, "VALUES_PER_SHARD", blocks.VALUES_PER_CHUNK)
    monkeypatch.setattr(cut, "PATCHES_PER_SHARD", 2)


def pairs(folder, name, scale=1, count=1, **facts):
    pair = (125 + 100 * noise(16, 16), 125 + 100 * noise(16 * scale, 16 * scale))
    return write_pairs(folder / name, [pair] * count, scale, sources=[raw_file(name)], **facts)


def test_store_of_gaps_holds_patches_cubes_sections_and_their_sources(tmp_path, monkeypatch):
    budgets = []
    monkeypatch.setattr(cut, "write_blocks", lambda store, sources, budget: budgets.append(budget) or {4, 2})
    values = noise(20, 16, 16)
    volume = stored(tmp_path, values, sources=[raw_file("a")])
    thick = stored(tmp_path, noise(5, 32, 32), 40, "thick", thickness=1, sources=[raw_file("thick")])
    model = settings(factor=2, thickness=0.75, patches={"limit": 5}, examples={"simulated": {"a": 1}})
    cut_patches([volume], model, tmp_path / "p.zarr", sections={"thick": thick})

    store = PatchStore(tmp_path / "p.zarr")
    assert store.facts.but(made=None) == cut.PatchMetadata(
        task="vemdiffuse-i",
        factors=(2, 4),
        datasets=("a",),
        columns=ORIGIN_COLUMNS,
        sources=[raw_file("a")],
        section_sources=[raw_file("thick") | {"seen_as": "noisy"}],
        pixels=(5.5, 32),
        blocks=True,
    )
    assert budgets == [5 * (4 + 3) * 16**2]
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

    monkeypatch.delattr(cut, "_write_patches")
    cut_patches([volume], DENOISER.but(datasets=("b",)), tmp_path / "p.zarr")
    assert PatchStore(tmp_path / "p.zarr").facts.datasets == ("b",)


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
    scans = PairSource(pairs(tmp_path, "scans", scans=("a", "b")), DENOISER)
    single = NoisySource(stored(tmp_path, noise(1, 2, 2)), DENOISER)
    with pytest.raises(DataError, match=f"^{single.path}: .* repeated scans of {scans.path};"):
        cut._set_up_self_supervision([scans, single])
    two, three = (PairSource(pairs(tmp_path, f"x{n}", n), settings("emdiffuse-r")) for n in (2, 3))
    assert cut._common_zoom([two]) is None
    with pytest.raises(
        DataError, match=f"^{three.path}: these pairs have scale 3, and those of {two.path} 2;"
    ):
        cut._common_zoom([two, three])


@pytest.mark.parametrize(
    ("model", "message"),
    [
        (DENOISER, "patches of 16 x 16 pixels; use larger data, or a smaller `patches.size`$"),
        (
            settings(factor=[2, 3]),
            "gaps of factor 2; use larger data, or a smaller `patches.size` or `factor`",
        ),
        (settings(factor=[3, 4, 6]), "gaps of factor 6;"),
    ],
)
def test_every_factor_needs_a_training_patch(model, message):
    origins = [origin_at(factor=3), origin_at(factor=model.factors[0], split=VALIDATION)]
    source = SimpleNamespace(path="a", origins=lambda number: origins)
    with pytest.raises(DataError, match=f"^a: too small for {message}"):
        cut._draw_fixed_patches([source], model)


def test_fixed_patches_are_usable_limited_and_in_their_original_order():
    origins = [origin_at(z=z, split=z // 10) for z in range(20)]
    source = SimpleNamespace(path="a", origins=lambda number: origins, is_usable=lambda origin: origin.z < 12)
    drawn = cut._draw_fixed_patches([source], settings(patches={"limit": 3}))
    assert len(drawn) == 5 and drawn == sorted(drawn) and drawn[3:] == origins[10:12]
    del origins[10:12]
    with pytest.raises(DataError, match="no patch is left for validation"):
        cut._draw_fixed_patches([source], settings())


@pytest.mark.parametrize(("roughness", "warnings"), [(1.3, []), (1.4, ["b: the tissue changes 1.4 times"])])
def test_roughest_volume_decides_on_the_lateral_planes(caplog, roughness, warnings):
    volumes = [
        SimpleNamespace(path="a", stretch=4.6, roughness=lambda: 1.0),
        SimpleNamespace(path="b", stretch=3.0, roughness=lambda: roughness),
    ]
    assert cut._describe_lateral_planes(volumes) == LateralPlanes(spacing=5, roughness=roughness)
    assert [message.partition(" as much")[0] for message in caplog.messages] == warnings
