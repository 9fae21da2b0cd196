"""The estimates that a network improves."""

import pytest
import torch

from emdiffuse.core.batch import (
    Batch,
    blind_spot_mask,
    cubic_interpolation,
    mean_of_surroundings,
    plain_estimate,
)


def test_image_counts_as_the_middle_of_a_gap_of_one_thin_slice():
    batch = Batch.of_images(torch.zeros(1, 1, 4, 4))
    assert [part.item() for part in batch[1:]] == [0.5, 1, 0]


@pytest.mark.parametrize("thickness", [0, 0.5, 1])
def test_cubic_interpolation_recovers_a_parabola_from_its_averages(thickness):
    def parabola(z):
        return 3 * z**2 - 2 * z + 1

    within = thickness * (torch.arange(1000) - 499.5) / 1000
    slices = parabola(torch.arange(-1, 3)[:, None] + within).mean(1)
    positions = torch.tensor([0, 0.2, 0.5, 0.9])
    restored = cubic_interpolation(Batch.of_gaps(slices.view(1, 4, 1, 1), positions, 5, thickness))
    torch.testing.assert_close(restored.flatten(), parabola(positions), atol=1e-4, rtol=0)


def test_surroundings_leave_out_exactly_the_blind_spot():
    assert blind_spot_mask((1, 2), 2).nonzero().tolist() == [[1, 2], *([2, x] for x in range(5)), [3, 2]]
    impulse = torch.zeros(1, 1, 17, 17)
    impulse[..., 8, 8] = 1
    assert (mean_of_surroundings(impulse, (1, 2))[0, 0, 6:11, 6:11] == 0).equal(blind_spot_mask((1, 2), 2))
    torch.testing.assert_close(mean_of_surroundings(0 * impulse + 3, (1, 2)), 0 * impulse + 3)


def test_cubic_interpolation_passes_through_thin_slices_and_stays_there():
    slices, positions = torch.tensor([5.0, 1, 4, -7]).view(1, 4, 1, 1), torch.tensor([0, 1, 1.5])
    assert cubic_interpolation(Batch.of_gaps(slices, positions, 5)).flatten().tolist() == [1, 4, 4]


def test_mean_of_the_surroundings_is_not_rounded_under_autocast():
    images, positions = torch.rand(3, 1, 5, 7), torch.full((3, 1), 0.5)
    with torch.autocast("cpu", torch.bfloat16):
        means = plain_estimate(images, positions, blind_spot=(0, 1))
    assert means.equal(plain_estimate(images, positions, blind_spot=(0, 1)))


@pytest.mark.parametrize(("slices", "expected"), [([7], [7]), ([1, 7, 2], [7]), ([9, 1, 5, 9], [1, 2, 5, 1])])
def test_plain_estimate_is_the_middle_image_or_the_clamped_interpolation(slices, expected):
    condition = torch.tensor(slices).float().view(1, -1, 1, 1)
    positions = torch.tensor([[-0.5, 0.25, 1.5, torch.nan]])
    assert plain_estimate(condition, positions).flatten().tolist() == expected


def test_batch_is_made_on_the_device_of_its_condition():
    condition = torch.zeros(2, 4, 5, 6, device="meta")
    for batch in (Batch.of_images(condition), Batch.of_gaps(condition, torch.tensor([0.5]), 2)):
        assert batch.shape == (2, 1, 5, 6) and all(part.is_meta for part in batch)
