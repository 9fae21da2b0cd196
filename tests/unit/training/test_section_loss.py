"""The examples and the loss by which a model learns to return real sections, on blocks of a few pixels."""

from math import log1p
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from scipy.ndimage import gaussian_filter

from emdiffuse.patches.sections import SectionBlocks
from emdiffuse.training import sections
from emdiffuse.training.sections import SectionLoss

BLOCKS = np.arange(60, dtype=np.float32).reshape(2, 5, 2, 3)
YES, NO = 0.49, 0.5


def loss_on(blocks=BLOCKS, factors=(2, 4), denoiser=None, sees_removed=False, start_planes=None):
    """Return a loss for which a network is the tensor of the planes that it gives."""
    description = SimpleNamespace(denoiser=denoiser, sees_removed=sees_removed)
    start = SimpleNamespace(device=torch.device("cpu"), description=description, network=start_planes)
    process = SimpleNamespace(scale=0.4, mean=lambda planes, batch: planes)
    return SectionLoss(SectionBlocks(blocks, np.float32(factors)), start, process)


def choices(flips=(NO, NO, NO), transposed=NO, denoised=NO):
    """Return a generator that picks the last block, and treats it as given."""
    answers = iter([*flips, transposed, denoised])
    return SimpleNamespace(integers=lambda count: count - 1, random=lambda: next(answers))


@pytest.fixture
def denoised_stacks(monkeypatch):
    """Let the denoiser keep a quarter of a slice, and collect the first pixels of the stacks that it gets."""
    stacks = []

    def fuse_tensors(denoiser, stack):
        stacks.append(stack[:, 0, 0].tolist())
        return SimpleNamespace(denoised=stack[0] / 4)

    monkeypatch.setattr(sections, "load_cached_model", lambda folder, device: None)
    monkeypatch.setattr(sections, "fuse_tensors", fuse_tensors)
    return stacks


@pytest.mark.parametrize(
    ("drawn", "block"),
    [
        ({}, BLOCKS[1]),
        ({"flips": (YES, NO, NO)}, BLOCKS[1, ::-1]),
        ({"flips": (NO, YES, NO)}, BLOCKS[1, :, ::-1]),
        ({"flips": (NO, NO, YES)}, BLOCKS[1, :, :, ::-1]),
        ({"transposed": YES, "denoised": YES}, BLOCKS[1].swapaxes(1, 2)),
    ],
)
def test_example_is_the_two_gaps_around_the_middle_section_in_any_orientation(drawn, block):
    batch, section = loss_on().example(choices(**drawn))
    np.testing.assert_array_equal(batch.condition, [block[:4], block[1:]])
    np.testing.assert_array_equal(section, block[2])


@pytest.mark.parametrize(
    ("factor", "positions"),
    [(3, [1 / 4, 3 / 4]), (3.25, [1 / 8, 3 / 8, 5 / 8, 7 / 8]), (6, [1 / 8, 3 / 8, 5 / 8, 7 / 8])],
)
def test_gap_has_an_even_number_of_planes_at_most_one_and_a_half_pixels_apart(factor, positions):
    batch, _ = loss_on(factors=(9, factor)).example(choices())
    assert batch.positions.tolist() == [positions] * 2
    assert (batch.factor.tolist(), batch.thickness.tolist()) == ([factor] * 2, [1, 1])


@pytest.mark.parametrize(("denoised", "shown", "removed"), [(YES, 0.25, 0.75), (NO, 1, 0)])
def test_truth_is_always_denoised_and_the_network_sees_what_was_removed(
    denoised_stacks, denoised, shown, removed
):
    batch, section = loss_on(denoiser="emdiffuse-n@7", sees_removed=True).example(choices(denoised=denoised))
    gaps = np.array([BLOCKS[1, :4], BLOCKS[1, 1:]])
    np.testing.assert_array_equal(batch.condition, np.concatenate([shown * gaps, removed * gaps], axis=1))
    np.testing.assert_array_equal(section, BLOCKS[1, 2] / 4)


def test_each_section_is_denoised_once_with_its_nearest_neighbours_first(denoised_stacks):
    loss = loss_on(denoiser="emdiffuse-n@7")
    for _ in range(2):
        loss.example(choices())
    assert denoised_stacks == [
        [30, 36, 42, 48, 54],
        [36, 30, 42, 48, 54],
        [42, 36, 48, 30, 54],
        [48, 42, 54, 36, 30],
        [54, 48, 42, 36, 30],
    ]


def loss_of(planes, start_planes):
    """Return the loss of the 8 planes (z, y, x) around a flat section of brightness 0.5."""
    planes, start_planes = (torch.tensor(each).view(2, 4, 6, 6) for each in (planes, start_planes))
    flat = np.full((1, 5, 6, 6), 0.5, np.float32)
    return loss_on(flat, factors=[4], start_planes=start_planes.float())(planes, seed=0).item()


def relative(error):
    return pytest.approx(0.3 * log1p(error / (0.03 * 0.4**2)), rel=1e-4)


def test_planes_within_the_section_must_average_to_its_fine_detail():
    detail = np.random.default_rng(0).normal(0, 0.1, (6, 6))
    strengths = np.array([9, 7, 1, 2, 4, 5, 8, 6])  # the inner four have a mean of 3
    planes = 0.9 + strengths[:, None, None] * detail
    assert loss_of(planes, planes) == relative(np.mean((3 * (detail - gaussian_filter(detail, 10))) ** 2))


def test_error_is_measured_against_the_detail_of_the_section():
    section = np.pad(np.ones((2, 2), np.float32), 2)  # the same in every orientation
    planes = torch.from_numpy(section).expand(2, 4, 6, 6)
    loss = loss_on(np.tile(section, (1, 5, 1, 1)), factors=[4], start_planes=planes)
    assert loss(planes, seed=3).item() == pytest.approx(0, abs=1e-6)


def test_curvature_along_z_counts_only_if_the_training_has_added_it():
    z = np.indices((8, 6, 6), float)[0]
    at_start = np.cos(z)
    assert loss_of(at_start + 0.2 * z, at_start) == pytest.approx(0, abs=1e-6)
    assert loss_of(at_start + 0.1 * z**2, at_start) == relative(1.2 * (0.2 * 4 / 9) ** 2)
