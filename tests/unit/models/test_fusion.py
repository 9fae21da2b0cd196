"""The inputs of the refiner and the student, and the choice between their results and the denoiser's."""

from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest
import torch
import torch.nn.functional as F
from torch.testing import assert_close

from emdiffuse.models.neighbours import fusion, networks, student
from emdiffuse.models.neighbours.fusion import DraftEstimate, FusedSlice

ONES = torch.ones(2, 2)
STRIPES = torch.tensor([[1.0, -1], [1, -1]])
BANDS = STRIPES.T
"""Two orthogonal patterns with a mean of 0 and a power of 1."""


def wiener_filter(**changes):
    """Return the filter of a slice and a neighbour, whose linear estimate is 5 + 2 * STRIPES."""
    values = {
        "image": 9 * ONES,
        "slices": torch.stack([9 * ONES, 7 + BANDS]),
        "level": 3.0,
        "gain": 0.0,
        "bands": SimpleNamespace(sizes=np.array([3, 1])),
        "estimates": lambda strength: torch.stack([5 + 2 * STRIPES, 10 * strength * ONES]),
    }
    return SimpleNamespace(**values | changes)


def stacked(*channels, count):
    return torch.stack([channel * ONES for channel in channels] + [0 * ONES] * (count - len(channels)))


def test_draft_adds_the_nonlinear_part_and_shows_the_refiner_all_estimates():
    neighbour = -3 * STRIPES + 4 * BANDS  # its slope is -0.24, and its correlation 0.6
    split = Mock(return_value=(neighbour[None].clone(), 10 * ONES[None]))
    wiener = wiener_filter(nonlinear_part=lambda image: image / 2, split=split)
    estimate, average, context = fusion.make_draft(wiener, 6 * ONES, lambda image: image + 1)

    linear, change = 5 + 2 * STRIPES, 3 - 2 * STRIPES
    assert_close((estimate, average), (linear + 0.4 * change, 7 * ONES))
    estimates = (1.2 * change, 3 * change, 3 * (6 - linear))
    neighbours = (-0.24 * neighbour - 1.2 * STRIPES, -2.4)
    assert_close(context, stacked(STRIPES, 1.5, 9 - linear, *estimates, *neighbours, count=14))
    split.assert_called_once_with(slice(1, 2))


def test_refiner_sees_each_of_four_neighbours_at_the_contrast_of_the_slice():
    contrasts = torch.tensor([1.0, 2, -4, 8]).view(4, 1, 1)
    wiener = wiener_filter(slices=range(6), split=lambda which: (contrasts * STRIPES, ONES.repeat(4, 1, 1)))
    channels = fusion._neighbour_channels(STRIPES, wiener)
    assert_close(channels, stacked(0, 1, 0, 1 / 2, 0, -1 / 4, 0, 1 / 8, count=8))


@pytest.mark.parametrize("neighbours", [1, 5])
def test_student_sees_the_slice_and_at_most_four_neighbours_at_its_contrast(neighbours):
    matrix = np.diag([4.0] + [25] * neighbours)
    matrix[0, 1:] = -6
    slices = torch.stack([9 * ONES] + [7 + BANDS] * neighbours)
    wiener = wiener_filter(slices=slices, covariance=np.stack([matrix + 1, matrix - 3]))
    linear, _, context = student.linear_draft(wiener)
    differences = [-0.24 * BANDS - 1.2 * STRIPES] * min(neighbours, 4)
    assert_close(context, stacked(STRIPES, 1.5, 9 - linear, 7 - linear, *differences, count=8))


@pytest.mark.parametrize(("gain", "share"), [(0.08, 0), (0.11, 0.25), (0.3, 1)])
def test_refined_draft_counts_by_the_expected_gain_and_the_agreement(gain, share, monkeypatch):
    monkeypatch.setattr(fusion, "make_draft", lambda *_: DraftEstimate(6 * ONES, 7 * ONES, ONES))
    monkeypatch.setattr(fusion, "agreement_weight", lambda removed, other: removed / other)
    fused = fusion.fuse_by_refiner(wiener_filter(gain=gain), ONES, None, lambda context: context)
    assert_close(fused, FusedSlice((1 + 2 * share) * ONES, (9 - share) * ONES, float(share)))


def test_agreement_falls_where_more_is_removed_than_is_usual_or_than_by_the_other_method(monkeypatch):
    monkeypatch.setattr(fusion, "fast_gaussian", lambda images, sigma: images)
    powers = torch.tensor([[[2.0, 2, 2, 2, 2, 4, 6, 9, 10]], [[0, 0, 0, 0, 0, 0, 0, 0, 4]]])
    assert fusion.agreement_weight(*powers.sqrt())[0, 4:].tolist() == pytest.approx([1, 1, 1 / 3, 0, 2 / 3])
    assert fusion.agreement_weight(0 * ONES, 0 * ONES).equal(ONES)


def test_periodic_structure_that_the_student_removed_is_put_back(monkeypatch):
    monkeypatch.setattr(student, "linear_draft", lambda wiener: DraftEstimate(6 * ONES, 7 * ONES, ONES))
    monkeypatch.setattr(student, "periodic_part", lambda removed, guide: guide / removed)
    fused = student.fuse_by_student(wiener_filter(gain=0.03), Mock(), lambda context: context)
    assert_close(fused, FusedSlice(5.5 * ONES, 7 * ONES, 1.0))


def test_slice_without_neighbours_is_denoised_alone():
    fused = student.fuse_by_student(wiener_filter(slices=[ONES]), torch.sqrt, Mock())
    assert_close(fused, FusedSlice(3 * ONES, 9 * ONES, 0.0))


@pytest.mark.parametrize(
    ("removed_variance", "by_student", "shared", "is_trusted"),
    [(5.6, 20, 0, False), (5.7, 20, 9, True), (5.7, 20, 9.1, False), (2.9, 4, 0, False), (3.1, 4, 0, True)],
)
def test_denoiser_replaces_the_student_if_it_removes_enough_noise_and_no_tissue(
    removed_variance, by_student, shared, is_trusted, monkeypatch
):
    """The noise has the variance 9, of which 63 % are 5.67."""
    alone, denoised = (9 - STRIPES / STRIPES.std() * power**0.5 for power in (removed_variance, by_student))
    monkeypatch.setattr(student, "_denoise_with_student", lambda *_: FusedSlice(denoised, ONES, 1.0))
    monkeypatch.setattr(student, "agreement_weight", weight := Mock(return_value=0.25))
    wiener = wiener_filter(
        gain=0.029, shared=lambda _: np.array([[99, shared + 1, -9], [99, shared - 3, -9]])
    )
    fused = student.fuse_by_student(wiener, lambda image: alone, Mock())
    if is_trusted:
        assert_close(fused, FusedSlice(0.25 * alone + 0.75 * denoised, 9 * ONES, 0.0))
        assert_close(weight.call_args.args, (9 - alone, 9 - denoised))
    else:
        assert_close(fused, FusedSlice(denoised, ONES, 1.0))


def test_each_band_sees_itself_its_row_its_column_and_the_mean_of_the_grid():
    block = networks.BandGridBlock(1)
    for name, parameter in block.named_parameters():
        torch.nn.init.constant_(parameter, name.endswith("weight"))
    x = torch.randn(1, 1, 6, 6, generator=torch.Generator().manual_seed(0))
    assert_close(block(x), x + F.silu(x + x.sum(3, keepdim=True) + x.sum(2, keepdim=True) + x.mean()))


def test_estimated_noise_is_a_fraction_of_what_the_covariance_allows():
    network = networks.NoiseNetwork(2, channels=2, blocks=0)
    network.entry = network.body = torch.nn.Identity()
    torch.nn.init.constant_(network.position, np.log(3))
    features = torch.tensor([0, -np.log(3)], dtype=torch.float32).view(1, 2, 1).expand(1, 2, 36)
    precision = torch.tensor([[2.0, -1], [-1, 3]]).expand(1, 36, 2, 2)
    power, coupling = network(features, precision, torch.tensor([[9, 0.8]]))
    assert_close(coupling, torch.tensor([1, 0.4]).expand(1, 36, 2))
    assert_close(power, torch.full((1, 36), 0.75 / (2 - 0.8 + 0.48)))
