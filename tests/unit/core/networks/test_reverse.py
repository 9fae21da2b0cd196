"""How the later steps of the reverse process adapt the mean network."""

import pytest
import torch
from random_weights import randomised
from torch.testing import assert_close

from emdiffuse.core.networks.reverse import LowRankAdapter, ReverseNetwork

SIZES = {"channels": 4, "multipliers": (1, 2), "blocks": 1}
pytestmark = pytest.mark.usefixtures("seeded")


@pytest.mark.parametrize(("rank", "used"), [(2, 2), (9, 4)])
def test_adapter_starts_without_effect_and_trains_only_its_correction(rank, used):
    kernel = torch.randn(4, 3, 2, 2, requires_grad=True)
    adapter = LowRankAdapter(kernel, rank)
    mixture = adapter.mixture.view(4, used)
    assert adapter(kernel).equal(kernel) and adapter.mixture.shape == (4, used, 1, 1)
    assert_close(mixture.T @ mixture, torch.eye(used))
    adapted = randomised(adapter)(kernel)
    assert_close(adapted, kernel + torch.einsum("or,riyx->oiyx", mixture, adapter.filters))
    adapted.sum().backward()
    assert kernel.grad is None


@pytest.mark.parametrize("scans", [0, 1, 3])
def test_scans_of_a_batch_get_the_mean_network_and_later_states_the_adapted_one(scans):
    network = randomised(ReverseNetwork(SIZES, 0.5, adapter_rank=2))
    state, time, noise = torch.randn(3, 1, 8, 12), torch.tensor([0.5, 0.25, 0.1]), torch.rand(3, 1, 8, 12)
    first = network.mean.residual(state)
    later = network.mean.residual(state, network.modulations(time, noise), network.adapted_kernel)
    progress = (time, noise, torch.arange(3) < scans) if scans else (time, noise)
    assert network.stride == 4 and network.uncertainty.sampler is None
    assert_close(network(state), 2 * first, atol=1e-4, rtol=0)
    assert_close(network(state, *progress), 2 * torch.cat([first[:scans], later[scans:]]), atol=1e-4, rtol=0)
