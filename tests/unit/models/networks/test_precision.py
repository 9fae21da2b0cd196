"""The precision on each device, and PyTorch's settings for it, which are put back afterwards."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import torch

from emdiffuse.models.networks import precision
from emdiffuse.models.networks.precision import arithmetic_settings, autocast_for, dtype_for

CUDA = torch.device("cuda")


@pytest.mark.parametrize(
    ("card", "has_bfloat16", "training", "dtype"),
    [
        ("A100", True, True, torch.bfloat16),
        ("A100", True, False, torch.float16),
        ("V100", False, True, torch.float16),
        *((card, False, False, torch.float16) for card in ("Tesla T4", "RTX 2000 Ada", "GeForce MX570")),
        *(
            (card, False, False, torch.float32)
            for card in ("GTX 1660", "NVIDIA T400 4GB", "T550 Laptop GPU", "Quadro T2000", "GeForce MX450")
        ),
    ],
)
def test_automatic_precision_depends_on_the_card(card, has_bfloat16, training, dtype, monkeypatch):
    monkeypatch.setattr(torch.cuda, "get_device_name", lambda device: card)
    monkeypatch.setattr(
        torch.cuda, "is_bf16_supported", lambda including_emulation=True: has_bfloat16 or including_emulation
    )
    assert dtype_for(CUDA, training=training) == dtype


@pytest.mark.parametrize(("name", "scales"), [("float16", True), ("bfloat16", False)])
def test_only_float16_needs_scaled_gradients(name, scales):
    autocast, scaler = autocast_for("cpu", name)
    assert (autocast.fast_dtype, scaler.is_enabled()) == (getattr(torch, name), scales)


class Operation:
    """A setting of PyTorch that inherits the value "ieee" unless it has its own."""

    def __init__(self, own):
        self.own = own

    @property
    def fp32_precision(self):
        return "ieee" if self.own == "none" else self.own

    @fp32_precision.setter
    def fp32_precision(self, value):
        self.own = value


@pytest.fixture
def backends(monkeypatch):
    """Return substitutes for the settings of PyTorch, which belong to the whole process."""
    cudnn = SimpleNamespace(conv=Operation("tf32"), rnn=Operation("none"), allow_tf32=True)
    cudnn.deterministic, cudnn.benchmark = False, True
    cuda, mkldnn = (SimpleNamespace(matmul=Operation("none")) for _ in range(2))
    substitute = Mock(backends=SimpleNamespace(cudnn=cudnn, cuda=cuda, mkldnn=mkldnn))
    monkeypatch.setattr(precision, "torch", substitute)
    return substitute.backends


@pytest.mark.parametrize(
    ("before", "name", "within"),
    [
        ((True, "tf32", "none"), "float32", (False, "ieee", "ieee")),
        ((False, "none", "none"), "tf32", (True, "tf32", "tf32")),
        ((True, "tf32", "none"), "tf32", (True, "tf32", "none")),
        ((True, "tf32", "none"), "auto", (False, "ieee", "ieee")),
    ],
)
def test_convolutions_use_the_named_precision_only_within_the_block(backends, before, name, within):
    cudnn = backends.cudnn
    cudnn.allow_tf32, cudnn.conv.own, cudnn.rnn.own = before
    with arithmetic_settings(CUDA, name):
        assert (cudnn.allow_tf32, cudnn.conv.own, cudnn.rnn.own) == within and cudnn.benchmark
    assert (cudnn.allow_tf32, cudnn.conv.own, cudnn.rnn.own) == before


@pytest.mark.parametrize(("device", "within"), [("cuda", (True, False)), ("cpu", (False, True))])
def test_reproducible_block_on_a_gpu_uses_deterministic_algorithms(backends, device, within):
    with arithmetic_settings(torch.device(device), reproducible=True):
        assert (backends.cudnn.deterministic, backends.cudnn.benchmark) == within
    assert (backends.cudnn.deterministic, backends.cudnn.benchmark) == (False, True)


def test_matrix_products_avoid_tf32_only_within_the_block(backends):
    matmul, substitute = backends.cuda.matmul, precision.torch
    matmul.own, matmul.allow_tf32 = "tf32", True
    substitute.get_float32_matmul_precision.return_value = "high"
    with arithmetic_settings(CUDA):
        assert not matmul.allow_tf32
        matmul.own = "ieee"  # as PyTorch sets it together with `allow_tf32`
    assert matmul.own == "tf32"
    substitute.set_float32_matmul_precision.assert_called_once_with("high")
