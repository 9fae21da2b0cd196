"""A fine-tuned model of gaps also learns to return the thick sections that it will restore."""

from types import SimpleNamespace

import numpy as np
import pytest
import torch
from helpers import write_volume
from simulated import with_noise

from emdiffuse.config import Config, Model
from emdiffuse.config.shipped import model_folder
from emdiffuse.models.description import training_sources
from emdiffuse.models.inference import RestorationModel
from emdiffuse.patches.cut import PatchStore, cut_patches
from emdiffuse.patches.sections import SectionBlocks
from emdiffuse.stores.provenance import SourceFile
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


def test_sections_outside_the_mask_stay_out(specimen, tmp_path, monkeypatch):
    monkeypatch.setattr("emdiffuse.patches.sections.MAX_BLOCKS", 24)
    slices = np.tile(thick(specimen, side=32), 8)
    slices[..., 160:] = 255 - slices[..., 160:] // 8
    mask = np.zeros(slices.shape, np.uint8)
    mask[..., :128] = 1
    blocks, factors = store_with(specimen, tmp_path, slices, mask=mask).sections
    assert len(blocks) > 10 and set(factors) == {4}
    assert blocks.mean((1, 2, 3)).max() < 0.2


@pytest.mark.parametrize(("factor", "is_alone"), [(2, False), (8, True)])
def test_section_is_denoised_with_its_neighbours_only_if_they_are_close(factor, is_alone, specimen):
    start = RestorationModel.load(model_folder("vemdiffuse"))
    noisy = np.float32(with_noise(specimen[:5, :40, :40], 20) / 128 - 1)
    among_others = noisy[:, ::-1].copy()
    among_others[2] = noisy[2]

    def target(block):
        loss = SectionLoss(SectionBlocks(block[None], np.float32([factor])), start, start.process)
        _, section = loss.example(np.random.default_rng(0))
        return section

    assert target(noisy).equal(target(among_others)) == is_alone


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
def test_training_learns_from_the_sections_and_names_them(specimen, small_model, tmp_path):
    model = Model(**MODEL | {"training": MODEL["training"] | {"init_from": str(small_model)}})

    def trained_on(slices, name):
        (tmp_path / name).mkdir()
        train(store_with(specimen, tmp_path / name, slices).path, model, "m", tmp_path / name / "m", "cpu")
        return torch.load(tmp_path / name / "m/run/state.pt", weights_only=True)["network"]

    first, second = trained_on(thick(specimen), "a"), trained_on(thick(specimen[30:]), "b")
    assert not all(first[name].equal(second[name]) for name in first)
    assert RAW.but(seen_as="noisy") in training_sources(tmp_path / "a/m/best")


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


BLOCKS = np.arange(60, dtype=np.float32).reshape(2, 5, 2, 3)


@pytest.fixture
def no_denoising(monkeypatch):
    """Let the denoiser change nothing, as these sections are too small for its network."""
    monkeypatch.setattr(
        "emdiffuse.training.sections.fuse_tensors",
        lambda model, stack, **_: SimpleNamespace(denoised=stack[0]),
    )


def loss_on(blocks=BLOCKS, factors=(2, 4), denoiser=None, sees_removed=False, start_planes=None):
    """Return a loss for which a network is the tensor of the planes that it gives."""
    description = SimpleNamespace(denoiser=denoiser, sees_removed=sees_removed)
    start = SimpleNamespace(device=torch.device("cpu"), description=description, network=start_planes)
    process = SimpleNamespace(scale=0.4, mean=lambda planes, batch: planes)
    return SectionLoss(SectionBlocks(blocks, np.float32(factors)), start, process)


def test_example_is_the_two_gaps_around_its_section_in_any_orientation(no_denoising):
    orientations = set()
    for seed in range(150):
        batch, section = loss_on(BLOCKS[:1]).example(np.random.default_rng(seed))
        first, second = batch.condition
        assert first[1:].equal(second[:-1]) and first[2].equal(section)
        assert sorted(section.flatten()) == sorted(BLOCKS[0, 2].ravel())
        orientations.add(tuple(first.flatten().tolist()))
    assert len(orientations) == 16  # flips along three axes, and a transposition


def loss_of(planes, start_planes):
    """Return the loss of the 8 planes (z, y, x) around a flat section of brightness 0.5."""
    planes, start_planes = (torch.tensor(each).view(2, 4, 6, 6) for each in (planes, start_planes))
    flat = np.full((1, 5, 6, 6), 0.5, np.float32)
    return loss_on(flat, factors=[4], start_planes=start_planes.float())(planes, seed=0).item()


def test_only_the_planes_within_the_section_count_and_not_their_brightness(no_denoising):
    detail = np.random.default_rng(0).normal(0, 0.1, (6, 6))
    outside, inside = (0.9 + np.multiply.outer(np.isin(range(8), zs), detail) for zs in ([0, 1, 6, 7], [2]))
    assert loss_of(outside, outside) == pytest.approx(0, abs=1e-6) and loss_of(inside, inside) > 0.001


def test_error_is_measured_against_the_detail_of_the_section(no_denoising):
    section = np.pad(np.ones((2, 2), np.float32), 2)  # the same in every orientation
    planes = torch.from_numpy(section).expand(2, 4, 6, 6)
    loss = loss_on(np.tile(section, (1, 5, 1, 1)), factors=[4], start_planes=planes)
    assert loss(planes, seed=3).item() == pytest.approx(0, abs=1e-6)


def test_curvature_along_z_counts_only_if_the_training_has_added_it(no_denoising):
    z = np.indices((8, 6, 6), float)[0]
    at_start = np.cos(z)
    assert loss_of(at_start + 0.2 * z, at_start) == pytest.approx(0, abs=1e-6)
    assert loss_of(at_start + 0.1 * z**2, at_start) > 0.01
