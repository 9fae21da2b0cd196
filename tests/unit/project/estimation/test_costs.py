"""The model of costs, which estimates and the requests of jobs share."""

import pytest
import torch
from torch.utils.flop_counter import FlopCounterMode

from emdiffuse.config import Model
from emdiffuse.core.networks.mean import MeanNetwork
from emdiffuse.evaluation import blocks
from emdiffuse.models.specs import LinearSpec, MeanSpec, NativeSpec
from emdiffuse.project.estimation import costs
from emdiffuse.project.estimation.costs import WorkSize


@pytest.mark.parametrize("sizes", [{"blocks": 1, "channels": 64}, {"multipliers": (1, 2)}], ids=str)
def test_time_of_a_network_follows_the_arithmetic_that_pytorch_counts(sizes):
    with FlopCounterMode(display=False) as counter:
        MeanNetwork(**sizes)(torch.zeros(1, 1, 16, 16))
    multiplications_per_pixel = counter.get_total_flops() / 2 / 16**2  # each comes with an addition
    seconds = costs.network_seconds(NativeSpec(conditions=1, mean=MeanSpec(**sizes)))
    assert seconds / costs.MULTIPLICATION_SECONDS == pytest.approx(multiplications_per_pixel, rel=0.2)


def test_detail_path_makes_a_network_cheaper_and_interpolation_costs_nothing():
    assert costs.network_seconds(NativeSpec(detail_channels=32)) < costs.network_seconds(NativeSpec()) / 2
    assert costs.network_seconds(LinearSpec()) == 0


def test_cores_work_beside_a_gpu_but_after_a_network_on_the_cpu():
    host = costs.restoring_seconds(WorkSize(voxels=1e9))
    size = WorkSize(voxels=1e9, network=host / 4)
    assert costs.restoring_seconds(size) == pytest.approx(host + size.network)
    assert costs.restoring_seconds(size, gpu_cores=2) == pytest.approx(host / 2), "the GPU waits"
    assert costs.restoring_seconds(size, gpu_cores=8) == pytest.approx(size.network)


def test_gpu_gets_between_one_and_eight_cores():
    assert [costs.cores_per_gpu(*machine) for machine in ((7, 0), (7, 2), (1, 4), (64, 2))] == [7, 3, 1, 8]


@pytest.mark.parametrize("kind", ["calibrate", "baselines", "evaluate"])
def test_time_of_an_evaluation_stops_growing_with_its_sample(kind):
    sample = blocks.MAX_BLOCKS * blocks.MAX_BLOCK_DEPTH * blocks.MAX_BLOCK_SIDE**2
    half, whole, huge = (costs.work_seconds(kind, WorkSize(restored=sample * n)) for n in (0.5, 1, 1000))
    assert 2 * half == whole == huge


@pytest.mark.parametrize("task", ["emdiffuse-n", "vemdiffuse-i", "vemdiffuse-a"])
def test_patches_grow_with_the_data_up_to_their_limit(task):
    factor = {} if task == "emdiffuse-n" else {"factor": 4}
    model = Model(task=task, datasets=["a"], patches={"size": 32, "limit": 5000}, **factor)
    few, more, many = (costs.size_of_patches(model, voxels).items for voxels in (1e5, 2e5, 1e9))
    assert more == pytest.approx(2 * few, rel=0.02) and many == 5000


def test_patches_include_the_blocks_that_are_restored_for_them():
    def restoring(voxels, limit):
        patches = {"limit": limit, "restored_planes": True}
        model = Model(task="vemdiffuse-a", datasets=["a"], factor=6, patches=patches)
        return costs.size_of_patches(model, voxels).network

    assert 0 < restoring(10**6, 6000) < restoring(10**10, 6000) < restoring(10**10, 60000) / 5
    assert restoring(10**12, 6000) == pytest.approx(restoring(10**10, 6000))
