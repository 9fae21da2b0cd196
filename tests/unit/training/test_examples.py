"""The recipes of the shipped models, and the examples that they simulate."""

import numpy as np
import pytest
import simulated
import torch
from helpers import ROOT, write_pairs, write_volume
from learning import model_settings, tiny_model

from emdiffuse.config import Config, Model
from emdiffuse.config.registry import Registry
from emdiffuse.config.settings import parse
from emdiffuse.config.shipped import SHIPPED_TASKS
from emdiffuse.config.tasks import TASKS
from emdiffuse.patches.cut import PatchStore, cut_patches
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.training.feed import draw_batch
from emdiffuse.training.provenance import training_provenance
from emdiffuse.training.train import train
from pretraining.examples.images import GREY_LEVELS_PER_UNIT, CoarseScanSimulator, ScanSimulator


def changed(model, **keys):
    return parse(Model, model.model_dump() | keys)


def cut(stores, model, folder):
    cut_patches(stores, model, folder / "patches.zarr")
    return PatchStore(folder / "patches.zarr")


def pairs(path, images, scale=1):
    noisy = simulated.with_noise(images, 20)[:, ::scale, ::scale]
    return write_pairs(path, list(zip(noisy, images, strict=True)), scale)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["emdiffuse-n", "emdiffuse-r", "vemdiffuse"])
def test_recipe_draws_examples_that_depend_only_on_seed_step_and_slot(name, specimen, tmp_path):
    stages = parse(Config, (ROOT / f"config/pretrained/{name}.yaml").read_text()).models
    recipe = stages[name]
    training, task = recipe.training, TASKS[recipe.task]
    assert recipe.task == SHIPPED_TASKS[name]
    assert any(stage.training.trains_sampler for stage in stages.values()), "the sampler is not trained"
    model = changed(recipe, patches={"size": 16, "overlap": 0, "validation": 0.3, "limit": 160})
    if task.volumetric:
        store = write_volume(tmp_path / "a", np.tile(specimen[:55, :16, :16], (2, 1, 1)), (10, 10, 10))
    else:
        store = pairs(tmp_path / "a", specimen[:2, :16, :32], task.scale)
    patches = cut([store] * len(model.datasets), model, tmp_path)

    def examples(step, slots, seed=0):
        settings = changed(model, training=training.model_dump() | {"seed": seed})
        batch, target = draw_batch(patches, settings, step, slots)
        assert batch.condition.isfinite().all()
        assert torch.equal(target.isfinite().all((2, 3)), batch.positions.isfinite())
        return torch.cat([part.reshape(len(slots), -1) for part in (*batch, target)], 1).nan_to_num()

    slots = np.arange(training.batch)
    whole = examples(3, slots)
    assert len(whole.unique(dim=0)) == len(slots)
    assert not torch.equal(examples(4, slots), whole) and not torch.equal(examples(3, slots, seed=1), whole)
    assert torch.equal(examples(3, slots), whole)
    torch.testing.assert_close(examples(3, slots[:0:-2].copy()), whole[slots[:0:-2].copy()])


@pytest.mark.parametrize("kind", [ScanSimulator, CoarseScanSimulator])
@pytest.mark.parametrize("contrast", [0, 1])
def test_every_kind_of_scan_is_finite_even_for_flat_and_noiseless_patches(kind, contrast, specimen):
    clean = contrast * (specimen[0, :32, :32] / GREY_LEVELS_PER_UNIT - 1)
    scans = kind(clean, lambda: (clean, clean), np.random.default_rng(0))
    for draw in [draw for group in scans.example_weights() for draw in group] * 3:
        scan, target = draw()
        assert min(scan.shape) >= 32 and scan.shape == target.shape, draw.__name__
        assert np.isfinite([scan, target]).all(), draw.__name__


@pytest.mark.slow
def test_datasets_are_drawn_by_their_shares(specimen, tmp_path):
    levels = (40, 128, 216)
    stores = [pairs(tmp_path / f"{n}", specimen[:2, :32, :32] // 8 + level) for n, level in enumerate(levels)]
    settings = {
        "task": "emdiffuse-n",
        "datasets": ["a", "b", "c"],
        "patches": {"size": 16, "validation": 0.5},
    }
    model = parse(Model, settings | {"examples": {"recorded": {"a": 3, "c": 1}}, "training": {"batch": 200}})
    _, target = draw_batch(cut(stores, model, tmp_path), model, 0, np.arange(200))
    counts, _ = np.histogram(target.mean((1, 2, 3)), [-2, -0.2, 0.5, 2])
    assert counts[1] == 0 and 130 < counts[0] < 170


def test_shares_enter_the_provenance_but_names_do_not(tiny_gaps):
    def link(names, *shares):
        examples = {"recorded": dict(zip(names, shares, strict=True))} if shares else None
        model = changed(model_settings(), datasets=list(names), examples=examples)
        return training_provenance(model, "m", PatchStore(tiny_gaps).facts.made)

    assert "examples" not in link("ab").settings
    assert link("ab", 1, 2).hash == link("yx", 1, 2).hash != link("ab", 2, 1).hash


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"examples": {}}, "examples.*no dataset"),
        ({"examples": {"recorded": {"b": 1}}}, r"examples.*\bb\b"),
        ({"examples": {"simulated": {"a": 0}}}, r"examples\.simulated"),
        ({"examples": {"simulated": {"a": 1}}, "task": "vemdiffuse-a", "patches": {}}, "examples.*isotropic"),
    ],
)
def test_impossible_examples_are_refused(keys, message):
    with pytest.raises(ConfigError, match=message):
        changed(model_settings(), **keys)


def test_examples_without_their_plug_in_are_refused_before_any_file_is_written(
    tiny_pairs, tmp_path, monkeypatch
):
    monkeypatch.setattr("emdiffuse.config.removed_keys.PRETRAINING", Registry("part", "nothing", {}))
    with pytest.raises(ConfigError, match=r"`examples` .*pretraining/plugin\.py"):
        train(tiny_pairs, tiny_model(examples={"recorded": {"a": 1}}), "m", tmp_path / "m", "cpu")
    assert not (tmp_path / "m").exists()
