"""The model of costs, which estimates and the requests of jobs share."""

import pytest
import torch
from torch.utils.flop_counter import FlopCounterMode

from emdiffuse.core.networks.mean import MeanNetwork
from emdiffuse.costs import rates, work
from emdiffuse.costs.work import Speed, WorkSize
from emdiffuse.evaluation import blocks
from emdiffuse.models.specs import LinearSpec, MeanSpec, NativeSpec


@pytest.mark.parametrize("sizes", [{"blocks": 1, "channels": 64}, {"multipliers": (1, 2)}], ids=str)
def test_time_of_a_network_follows_the_arithmetic_that_pytorch_counts(sizes):
    with FlopCounterMode(display=False) as counter:
        MeanNetwork(**sizes)(torch.zeros(1, 1, 16, 16))
    multiplications_per_pixel = counter.get_total_flops() / 2 / 16**2  # each comes with an addition
    seconds = work.network_seconds(NativeSpec(conditions=1, mean=MeanSpec(**sizes)))
    assert seconds / rates.MULTIPLICATION_SECONDS == pytest.approx(multiplications_per_pixel, rel=0.2)


def test_detail_path_makes_a_network_cheaper_and_interpolation_costs_nothing():
    assert work.network_seconds(NativeSpec(detail_channels=32)) < work.network_seconds(NativeSpec()) / 2
    assert work.network_seconds(LinearSpec()) == 0


def test_cores_work_beside_a_gpu_but_after_a_network_on_the_cpu():
    host = work.restoring_seconds(WorkSize(voxels=1e9))
    size = WorkSize(voxels=1e9, network=host / 4)
    assert work.restoring_seconds(size) == pytest.approx(host + size.network)
    assert work.restoring_seconds(size, 2, Speed(gpu=1)) == pytest.approx(host / 2), "the GPU waits"
    assert work.restoring_seconds(size, 8, Speed(gpu=1)) == pytest.approx(size.network)


def test_gpu_gets_between_one_and_eight_cores():
    assert [work.cores_per_gpu(*machine) for machine in ((7, 0), (7, 2), (1, 4), (64, 2))] == [7, 3, 1, 8]


@pytest.mark.parametrize("kind", ["calibrate", "baselines", "evaluate"])
def test_time_of_an_evaluation_stops_growing_with_its_sample(kind):
    sample = blocks.MAX_BLOCKS * blocks.MAX_BLOCK_DEPTH * blocks.MAX_BLOCK_SIDE**2
    half, whole, huge = (work.work_seconds(kind, WorkSize(restored=sample * n)) for n in (0.5, 1, 1000))
    assert 2 * half == whole == huge
