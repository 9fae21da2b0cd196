"""A fine-tuned model of gaps also learns to return the thick sections that it will restore."""

import numpy as np
import pytest
import torch
from helpers import write_volume

from emdiffuse.config import Config, Model
from emdiffuse.config.shipped import model_folder
from emdiffuse.models.description import training_sources
from emdiffuse.models.inference import RestorationModel
from emdiffuse.patches.cut import PatchStore, cut_patches
from emdiffuse.patches.sections import SectionBlocks, read_sections, write_sections
from emdiffuse.stores.provenance import SourceFile
from emdiffuse.stores.volume import open_volume
from emdiffuse.training.sections import SectionLoss
from emdiffuse.training.train import train

RAW = SourceFile(path="stack.tif", sha256="0" * 64)
MODEL = {
    "task": "vemdiffuse-i",
    "datasets": ["iso"],
    "factor": 2,
    "patches": {"size": 16, "limit": 8, "validation": 0.4},
    "training": {"init_from": "vemdiffuse", "steps": 2, "batch": 2, "warmup": 0},
}


def thick(specimen, count=6, side=40):
    return specimen[: 4 * count, :side, :side].reshape(count, 4, side, side).mean(1).astype(np.uint8)


def write_stack(folder, slices, thickness=1, depth=40):
    return write_volume(
        folder / "stack.ome.zarr", slices, (depth, 10, 10), thickness=thickness, sources=[RAW]
    )


def store_with(specimen, folder, slices, mask=None):
    iso = write_volume(folder / "iso.ome.zarr", specimen[:32, :32, :32], (10, 10, 10))
    stack = write_stack(folder, slices)
    cut_patches([iso], Model(**MODEL), folder / "patches.zarr", {"stack": mask}, {"stack": stack})
    return PatchStore(folder / "patches.zarr")


@pytest.mark.parametrize(
    ("options", "count", "side", "is_used"),
    [
        ({}, 5, 32, True),
        ({}, 4, 32, False),
        ({}, 5, 31, False),
        ({"thickness": 0.7}, 5, 32, False),
        ({"depth": 19}, 5, 32, False),
    ],
)
def test_only_stacks_of_thick_sections_are_stored(specimen, tmp_path, options, count, side, is_used):
    stack = write_stack(tmp_path, thick(specimen, count, side), **options)
    write_sections(tmp_path / "p.zarr", [open_volume(stack)])
    assert (read_sections(tmp_path / "p.zarr") is not None) == is_used


def test_sections_outside_the_mask_stay_out(specimen, tmp_path, monkeypatch):
    monkeypatch.setattr("emdiffuse.patches.sections.MAX_BLOCKS", 24)
    slices = np.tile(thick(specimen, side=32), 8)
    slices[..., 160:] = 255 - slices[..., 160:] // 8
    mask = np.zeros(slices.shape, np.uint8)
    mask[..., :128] = 1
    blocks, factors = store_with(specimen, tmp_path, slices, mask=mask).sections
    assert len(blocks) > 10 and set(factors) == {4}
    assert blocks.mean((1, 2, 3)).max() < 0.2


@pytest.mark.exhaustive
def test_loss_rises_if_the_network_loses_the_detail_of_sections(specimen):
    start = RestorationModel.load(model_folder("vemdiffuse"))
    blocks = SectionBlocks(np.float32(thick(specimen, 5)[None] / 128 - 1), np.float32([4]))
    loss = SectionLoss(blocks, start, start.process)

    def interpolating(x, gamma, *batch):
        return torch.zeros_like(x)

    assert loss(start.network, seed=0) < 0.7 * loss(interpolating, seed=0)
    assert loss(start.network, seed=1) == loss(start.network, seed=1) != loss(start.network, seed=2)


@pytest.mark.slow
def test_training_learns_from_the_sections_and_names_them(specimen, small_model, tmp_path, monkeypatch):
    patches = store_with(specimen, tmp_path, thick(specimen))
    losses = []
    original = SectionLoss.__call__

    def recorded(*arguments):
        losses.append(original(*arguments))
        return losses[-1]

    monkeypatch.setattr(SectionLoss, "__call__", recorded)
    model = Model(**MODEL | {"training": MODEL["training"] | {"init_from": str(small_model)}})
    train(patches.path, model, "mine", tmp_path / "mine", "cpu")
    assert [loss.requires_grad for loss in losses] == [True]
    assert RAW.but(seen_as="noisy") in training_sources(tmp_path / "mine/best")


def project(model=None, **restoration):
    size = {"z": 10, "y": 10, "x": 10}
    datasets = {
        "iso": {"source": "iso.tif", "voxel_size": size},
        "other": {"source": "other.tif", "voxel_size": size},
        "stack": {"source": "stack.tif", "voxel_size": size | {"z": 20}, "slice_thickness": 1},
        "thinned": {"keep_every": {"dataset": "other", "factor": 2}},
    }
    restorations = [{"dataset": "stack", "model": "mine"} | restoration]
    content = {"datasets": datasets, "models": {"mine": MODEL | (model or {})}, "restorations": restorations}
    return Config.model_validate(content)


@pytest.mark.parametrize(
    ("model", "restoration", "expected"),
    [
        ({}, {}, ["stack"]),
        ({}, {"dataset": "thinned"}, []),
        ({}, {"truth": "other"}, []),
        ({"training": {}}, {}, []),
        ({"patches": {"sections": []}}, {}, []),
        ({"patches": {"sections": ["other"]}}, {}, ["other"]),
    ],
    ids=["restored", "derived", "evaluated", "from scratch", "switched off", "named"],
)
def test_project_learns_from_what_it_restores_unless_that_is_held_out(model, restoration, expected):
    assert project(model, **restoration).sections_to_learn("mine") == expected


def test_named_sections_cannot_serve_as_a_truth():
    with pytest.raises(ValueError, match="trained on"):
        project({"patches": {"sections": ["other"]}}, truth="other")
