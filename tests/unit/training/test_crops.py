"""Training crops fresh patches from the blocks of a store."""

from itertools import product
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from exhaustive import marked
from helpers import write_pairs, write_volume
from learning import open_patches, tiny_model
from noise_volumes import noise

from emdiffuse.config import Model
from emdiffuse.config.models import Examples
from emdiffuse.core.boxes import overlaps
from emdiffuse.patches.cut import PatchStore, cut_patches
from emdiffuse.patches.gaps import GapSource
from emdiffuse.patches.images import PairSource
from emdiffuse.patches.origins import PatchOrigin
from emdiffuse.runtime.errors import DataError
from emdiffuse.training import crops
from emdiffuse.training.crops import CropSampler
from emdiffuse.training.feed import crops_of_step, draw_batch

SIZE = 16
UNET = {"architecture": "unet", "channels": 32}
KINDS = {
    "thin": {"task": "vemdiffuse-i", "factor": [2, 4], "patches": {"axes": ["z", "y", "x"]}},
    "thick": {"task": "vemdiffuse-i", "factor": [3, 4], "thickness": [0.2, 1]},
    "interpolated": {"task": "vemdiffuse-a", "factor": 3},
    "measured": {"task": "vemdiffuse-a", "factor": 3, "patches": {"measured_planes": True}, "network": UNET},
    "pairs": {"task": "emdiffuse-n"},
    "coarse": {"task": "emdiffuse-r"},
}


@pytest.fixture(autouse=True)
def few_fixed_patches(monkeypatch):
    monkeypatch.setattr("emdiffuse.patches.cut.FIXED_PATCHES", 3)


def settings(kind, datasets=("a",), **patches):
    keys = KINDS[kind]
    patches = {"size": SIZE, "validation": 0.25, "limit": 2000, **keys.get("patches", {}), **patches}
    return Model.model_validate({**keys, "datasets": datasets, "patches": patches})


def dataset(kind, values, path, **facts):
    if kind in ("pairs", "coarse"):
        scale = 2 if kind == "coarse" else 1
        return write_pairs(path, [(values[1, ::scale, ::scale], values[0])], scale)
    if kind in ("interpolated", "measured"):
        return write_volume(path, values[::3], (30, 10, 10), **facts)
    return write_volume(path, values, (10, 10, 10), **facts)


def origin_of(crop, source):
    """Return where a crop lies in its dataset, or None if it begins between two slices."""
    block = crop.block
    offset = list(crop.offset)
    if source.model.volumetric:
        offset.insert(block.axis, offset.pop(0))
        offset[0] /= source.rows_per_slice
    z, y, x = np.add((block.z, block.y, block.x), offset).tolist()
    return None if z % 1 else block._replace(z=int(z), y=int(y), x=int(x))


@pytest.mark.parametrize("kind", marked(["thick", "thin", "measured", "interpolated", "pairs", "coarse"], 3))
def test_crop_is_the_patch_at_its_place_and_avoids_padding_and_validation(kind, specimen, tmp_path):
    depth, height = {"thin": (40, 20), "thick": (48, 20)}.get(kind, (27, 54))
    values = specimen[:depth, :height, :33].copy()
    values[:, :, :8] = 0
    model = settings(kind)
    path = dataset(kind, values, tmp_path / "a")
    cut_patches([path], model, tmp_path / "p")
    patches = PatchStore(tmp_path / "p")
    image_sources = {"pairs": PairSource, "coarse": PairSource}
    source = image_sources.get(kind, GapSource)(path, model)
    held_out = [PatchOrigin(*row) for row in patches.origins[patches.validation].tolist()]
    feed = CropSampler(patches, model, step=0)
    chosen = [crop for crop in feed.choose(np.random.default_rng(0), 60) if origin_of(crop, source)][:12]
    batch, target = feed.cut(chosen)
    inside = np.s_[:, 4:-4, 4:-4] if kind == "coarse" else np.s_[:]  # a block is enlarged as a whole
    assert len(chosen) == 12
    for row, origin in enumerate(origin_of(crop, source) for crop in chosen):
        expected = source.cut(origin)
        np.testing.assert_allclose(batch.condition[row][inside], expected.condition[inside], atol=2e-3)
        np.testing.assert_allclose(target[row], expected.target, atol=2e-3)
        np.testing.assert_allclose(batch.positions[row], expected.positions)
        assert batch.factor[row] == origin.factor and origin.x >= 8
        others = [other for other in held_out if model.volumetric or other.axis == origin.axis]
        assert not any(overlaps(source.box(origin), source.box(other)) for other in others)
    assert (len(batch.thickness.unique()) > 2) == (kind == "thick")


def test_every_offset_is_cropped_except_at_missing_slices_and_beyond_the_mask(specimen, tmp_path):
    model = settings("thin", axes=["z"]).but(factor=2)
    mask = np.ones((32, 24, 18), bool)
    mask[:, 20:] = False
    path = dataset("thin", specimen[:32, :24, :18], tmp_path / "a", missing=[9])
    cut_patches([path], model, tmp_path / "p", {"a": mask})
    chosen = CropSampler(PatchStore(tmp_path / "p"), model, step=0).choose(np.random.default_rng(0), 3000)

    # Training has 22 slices, and a gap spans 7.
    places = {(c.block.z + c.offset[0], c.block.y + c.offset[1], c.block.x + c.offset[2]) for c in chosen}
    assert places == set(product([*range(3), *range(10, 16)], range(5), range(3)))


def test_limit_sets_the_amount_of_data(tmp_path):
    images = write_pairs(
        tmp_path / "a", list(125 + 100 * noise(12, 2, SIZE, SIZE))
    )  # each block is a single patch
    cut_patches([images], settings("pairs", limit=5), tmp_path / "p")
    assert len(PatchStore(tmp_path / "p").blocks.origins) == 5


def test_pools_of_a_large_store_take_turns_and_need_no_history(specimen, tmp_path, monkeypatch):
    model = settings("thick", datasets=("large", "small"), validation_datasets=["large"])
    volumes = {"large": specimen[:48, :16, :80], "small": specimen[:20, :16, :16]}
    cut_patches([dataset("thick", v, tmp_path / name) for name, v in volumes.items()], model, tmp_path / "p")
    patches = PatchStore(tmp_path / "p")
    monkeypatch.setattr(crops, "VALUES_PER_POOL", patches.blocks.size // 3 + 1)
    monkeypatch.setattr(crops, "PASSES_PER_POOL", 1e-9)
    model = model.but(training=model.training.but(batch=200))
    pools = [{crop.number for crop in crops_of_step(patches, model, step)} for step in range(3)]
    assert set.union(*pools) == set(range(len(patches.blocks.origins))) and pools[0] != pools[1]
    assert sum(map(len, pools)) == len(patches.blocks.origins)
    of_small = model.but(examples=Examples(recorded={"small": 1}))
    assert all(draw_batch(patches, of_small, step, np.arange(1))[0].condition.std() > 0 for step in range(3))
    slots = np.arange(4)
    *_, continued = (draw_batch(patches, model, step, slots)[0].condition for step in range(3))
    assert torch.equal(continued, draw_batch(PatchStore(tmp_path / "p"), model, 2, slots)[0].condition)


def test_steps_and_seeds_have_other_crops(tiny_gaps):
    models = [tiny_model("vemdiffuse-i", training={"seed": seed}) for seed in (0, 1)]
    patches = PatchStore(tiny_gaps)
    batches = [tuple(crops_of_step(patches, model, step)) for model in models for step in range(3)]
    assert len(set(batches)) == 6


def test_dataset_of_examples_without_a_training_patch_is_named(tiny_pairs):
    patches = open_patches(tiny_pairs, datasets=("a", "empty"))
    with pytest.raises(DataError, match="`examples` names empty"):
        CropSampler(patches, tiny_model(), step=0).choose(np.random.default_rng(0), count=1, dataset=1)


def test_pools_stay_for_several_steps_and_then_take_turns(monkeypatch):
    monkeypatch.setattr(crops, "VALUES_PER_POOL", 700)
    monkeypatch.setattr(crops, "PASSES_PER_POOL", 2)
    patches = SimpleNamespace(blocks=SimpleNamespace(size=1500), target=np.zeros((1, 1, SIZE, SIZE)))
    pools = [CropSampler(patches, tiny_model(), step).pool for step in range(10)]  # each takes 512 values
    assert pools == [(number, 3) for number in (0, 0, 0, 1, 1, 1, 2, 2, 2, 0)]


def test_each_crop_draws_a_slice_thickness_that_its_batch_states(tiny_gaps):
    sampler = CropSampler(PatchStore(tiny_gaps), tiny_model("vemdiffuse-i", thickness=[0, 1]), step=0)
    chosen = sampler.choose(np.random.default_rng(0), 12)
    assert len({crop.block.permille for crop in chosen}) > 2
    thin = chosen[0]._replace(block=chosen[0].block._replace(permille=250))
    assert sampler.cut([thin])[0].thickness.tolist() == [0.25]
