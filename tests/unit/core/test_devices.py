"""New tensors are made on the device of the inputs, and not on PyTorch's default device."""

from functools import partial

import pytest
import torch

from emdiffuse.config import Sampler
from emdiffuse.core.batch import Batch
from emdiffuse.core.devices import widest_float_dtype
from emdiffuse.core.flow import NativeProcess
from emdiffuse.core.networks.periodic import periodic_part
from emdiffuse.core.networks.unet import sinusoidal_embedding
from emdiffuse.core.process import Draws
from emdiffuse.core.published import PublishedProcess

IMAGES = torch.rand(2, 1, 4, 6, generator=torch.Generator().manual_seed(0))
GAPS = Batch.of_gaps(IMAGES.repeat(1, 4, 1, 1), torch.tensor([0.5]), 2)
ROWS = torch.arange(2)


def published(x, gamma, index):
    return x[:, :2] * index.view(-1, 1, 1, 1)


CALLS = {
    "periodic part": partial(periodic_part, IMAGES),
    "periodic part in inference": torch.no_grad()(partial(periodic_part, IMAGES)),
    "embedding": partial(sinusoidal_embedding, GAPS.factor, 4),
    "native example": lambda: NativeProcess(1).example(GAPS, IMAGES, Draws(0, 2, ROWS))[1],
    "native mean": partial(NativeProcess(1).mean, lambda x, gamma, *_: x + gamma.sum(), GAPS),
    "published example": lambda: PublishedProcess().example(GAPS, IMAGES, Draws(0, 2, ROWS))[0][0],
    "published sample": partial(
        PublishedProcess(True).sample, published, GAPS, Sampler(name="ddim", steps=2), {0: IMAGES}.get
    ),
    "difficulty": partial(PublishedProcess(True).difficulty, published, GAPS, IMAGES, 0.5, IMAGES),
}


@pytest.mark.parametrize("name", CALLS)
def test_result_does_not_depend_on_the_default_device(name):
    expected = CALLS[name]()
    with torch.device("meta"):
        result = CALLS[name]()
    assert result.equal(expected)


@pytest.mark.parametrize(("device", "has_float64"), [("cpu", True), ("cuda", True), ("mps", False)])
def test_only_a_device_without_float64_computes_schedules_in_float32(device, has_float64):
    assert widest_float_dtype(torch.device(device)) == (torch.float64 if has_float64 else torch.float32)
