"""A fine-tuned model of gaps also learns to return the thick sections that it will restore."""

from types import SimpleNamespace

import numpy as np
import pytest
import torch
from learning import save_tiny_model, tiny_model
from noise_volumes import noise
from simulated import with_noise

from emdiffuse.config import Config
from emdiffuse.config.shipped import model_folder
from emdiffuse.models.inference import RestorationModel, load_cached_model
from emdiffuse.patches.cut import PatchStore
from emdiffuse.patches.sections import SectionBlocks
from emdiffuse.training.sections import SectionLoss
from emdiffuse.training.train import train

MODEL = {
    "task": "vemdiffuse-i",
    "datasets": ["iso"],
    "factor": 2,
    "patches": {"size": 16, "limit": 8, "validation": 0.4},
    "training": {"init_from": "vemdiffuse", "steps": 2, "batch": 2, "warmup": 0},
}


def thick(specimen, count=6, side=40):
    return specimen[: 4 * count, :side, :side].reshape(count, 4, side, side).mean(1).astype(np.uint8)


@pytest.mark.parametrize(("factor", "is_alone"), [(2, False), (8, True)])
def test_section_is_denoised_with_its_neighbours_only_if_they_are_close(factor, is_alone, specimen):
    start = load_cached_model(model_folder("vemdiffuse"), "cpu")
    noisy = np.float32(with_noise(specimen[:5, :24, :24], 20) / 128 - 1)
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


def test_training_learns_from_the_sections(tiny_gaps, tmp_path, monkeypatch, no_denoising):
    monkeypatch.setattr("emdiffuse.training.train.finish", lambda run, best: None)
    monkeypatch.setattr("emdiffuse.training.validation.PATCHES_PER_VALIDATION", 1)
    start = save_tiny_model(tmp_path / "start", "vemdiffuse-i")
    model = tiny_model("vemdiffuse-i", training={"init_from": str(start), "steps": 1})

    def state_after(name, sections):
        monkeypatch.setattr(PatchStore, "sections", sections)
        train(tiny_gaps, model, "m", tmp_path / name, "cpu")
        return torch.load(tmp_path / name / "run/state.pt", weights_only=True)

    plain = state_after("plain", None)
    taught = state_after("taught", SectionBlocks(noise(1, 5, 8, 8), np.float32([4])))
    assert taught["history"][-1]["loss"] > plain["history"][-1]["loss"]
    assert not all(map(torch.equal, taught["network"].values(), plain["network"].values(), strict=True))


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


def test_example_has_planes_spread_evenly_over_gaps_of_its_own_factor(no_denoising):
    for seed in range(6):
        batch, section = loss_on(factors=(2, 9)).example(np.random.default_rng(seed))
        factor = 2 if section.max() < BLOCKS[1].min() else 9
        assert batch.factor.tolist() == [factor] * 2 and batch.thickness.tolist() == [1, 1]
        positions = batch.positions[0]
        assert len(positions) % 2 == 0 and 0.5 <= factor / len(positions) <= 2
        torch.testing.assert_close(positions, 1 - positions.flip(0))


def test_network_sees_denoised_or_measured_sections_and_what_was_removed(monkeypatch):
    def darken(model, stack, **_):
        return SimpleNamespace(denoised=stack[0] - 3)

    monkeypatch.setattr("emdiffuse.training.sections.fuse_tensors", darken)
    loss = loss_on(np.full_like(BLOCKS, 8), sees_removed=True)
    examples = [loss.example(np.random.default_rng(seed)) for seed in range(10)]
    shown = {tuple(batch.condition[0, :, 0, 0].tolist()) for batch, _ in examples}
    assert shown == {(8, 8, 8, 8, 0, 0, 0, 0), (5, 5, 5, 5, 3, 3, 3, 3)}
    assert all((section == 5).all() for _, section in examples)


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
