"""Learning to denoise from repeated scans, neither of which is clean."""

import json

import numpy as np
import pytest
import tifffile
from helpers import snapshot, write_pairs, write_volume
from learning import open_patches

from emdiffuse.acquisition.pairs.layouts import find_fields
from emdiffuse.config import Model, Sampler
from emdiffuse.models.description import ModelDescription, read_description
from emdiffuse.models.specs import NativeSpec
from emdiffuse.patches.cut import PatchStore, cut_patches
from emdiffuse.runtime.errors import ConfigError, DataError, EmdiffuseError
from emdiffuse.training.train import train


def settings(datasets=("a",), patches=None, **training):
    return Model.model_validate(
        {
            "task": "emdiffuse-n",
            "datasets": datasets,
            "patches": {"size": 32, "overlap": 0.5, "validation": 0.25, **(patches or {})},
            "network": {"channels": 8, "multipliers": [1, 2], "blocks": 1},
            "training": {"steps": 40, "batch": 8, "warmup": 2, "validate_every": 20, "ema": 0.9, **training},
        }
    )


def noisy(images, deviation=25.0, seed=0):
    """Add noise, and return uint8."""
    noise = np.random.default_rng(seed).normal(0, deviation, images.shape)
    return np.clip(np.rint(images + noise), 0, 255).astype(np.uint8)


def cut(folder, stores, model):
    cut_patches(stores, model, folder / "p.zarr")
    return PatchStore(folder / "p.zarr")


@pytest.mark.slow
def test_denoiser_trains_on_two_noisy_scans(specimen, tmp_path):
    clean = specimen[:40:10, :96, :96]
    for number, scan in enumerate(("one", "Two", "three")):
        (tmp_path / "scans" / scan).mkdir(parents=True)
        for field, image in enumerate(noisy(clean, seed=number)):
            tifffile.imwrite(tmp_path / f"scans/{scan}/{field}.tif", image)
    result = find_fields(tmp_path / "scans", scans=("one", "two", "three"))
    assert len(result.pairs) == 8 and result.pairs[0].name == "0/one-two"
    with pytest.raises(DataError, match=r"scans.*four"):
        find_fields(tmp_path / "scans", scans=("one", "four"))
    first, second = noisy(clean, seed=0), noisy(clean, seed=1)
    store = write_pairs(tmp_path / "a.ome.zarr", list(zip(first, second, strict=True)), scans=("one", "two"))
    patches = cut(tmp_path, [store], settings())
    assert (patches.facts.noisy, patches.facts.measured) == ("second scan", False)
    rows = np.flatnonzero((patches.origins[:, :-1] == patches.origins[0, :-1]).all(1))
    conditions, targets = patches.read(rows)  # of one place, in both directions
    assert np.array_equal(conditions[0], targets[1]) and np.array_equal(conditions[1], targets[0])
    train(tmp_path / "p.zarr", settings(steps=2), "scans", tmp_path / "e", "cpu")
    description = read_description(tmp_path / "e" / "best")
    assert description.learned_from == "second scan" and description.network.blind_spot is None
    assert "Noise2Noise" in json.loads((tmp_path / "e/best/metrics.json").read_text())["learned"]
    assert "draws no samples" in (tmp_path / "e/best/README.md").read_text()
    with pytest.raises(ConfigError, match=r"noisy.*samples"):
        description.resolve(Sampler(samples=2))


@pytest.mark.slow
def test_clean_pairs_beside_repeated_scans_are_used_only_for_validation(specimen, tmp_path):
    clean = specimen[5:40:10, :96, :96]
    scans = write_pairs(
        tmp_path / "a.ome.zarr", [(noisy(clean[0]), noisy(clean[0], seed=1))], scans=("1", "2")
    )
    truth = write_pairs(tmp_path / "b.ome.zarr", list(zip(noisy(clean), clean, strict=True)))
    patches = cut(tmp_path, [scans, truth], settings(("a", "b")))
    assert patches.facts.measured and patches.facts.noisy == "second scan"
    dataset = patches.origins[:, 0]
    assert set(dataset[patches.training]) == {0} and set(dataset[patches.validation]) == {1}


def test_description_records_a_valid_supervision_mode():
    spec = {"conditions": 1, "channels": 8, "multipliers": (1, 2), "blocks": 1}
    with pytest.raises(ValueError, match=r"`network\.blind_spot`"):
        ModelDescription(task="emdiffuse-n", network=NativeSpec(**spec, blind_spot=(0, 1)))
    with pytest.raises(ValueError, match=r"`learned_from`.*emdiffuse-n"):
        ModelDescription(task="emdiffuse-r", network=NativeSpec(**spec), learned_from="second scan")


def test_no_patches_are_cut_from_single_scans(specimen, tmp_path):
    scans = write_volume(tmp_path / "a.ome.zarr", noisy(specimen[:4, :96, :96]), (10, 10, 10))
    with pytest.raises(DataError, match=r"a\.ome\.zarr: .*scan some fields twice"):
        cut(tmp_path, [scans], settings())
    assert not (tmp_path / "p.zarr").exists()


@pytest.mark.parametrize(
    ("patches", "facts"),
    [({"context": 1}, {}), ({"left_out_slices": True}, {}), ({}, {"noisy": "hidden pixels"})],
)
def test_stopped_training_of_a_removed_kind_keeps_its_files(
    patches, facts, tiny_pairs, tmp_path, monkeypatch
):
    monkeypatch.setattr("emdiffuse.training.run.PatchStore", lambda path: open_patches(path, **facts))
    (tmp_path / "run").mkdir()
    (tmp_path / "run/state.pt").write_bytes(b"days of work")
    before = snapshot(tmp_path)
    with pytest.raises(EmdiffuseError, match=r"0\.8\.0 can finish"):
        train(tiny_pairs, settings(patches=patches), "m", tmp_path, "cpu")
    assert snapshot(tmp_path) == before
