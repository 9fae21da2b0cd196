"""Choose data types and copy tensors in the way that suits each PyTorch device."""

import torch
from torch import Tensor


def dtype_without_tf32(device: torch.device) -> torch.dtype:
    """Return the narrowest type whose products a device never rounds to TF32."""
    return torch.float64 if device.type == "cuda" else torch.float32


def widest_float_dtype(device: torch.device) -> torch.dtype:
    """Return float64, or float32 on an Apple GPU, which does not support float64."""
    return torch.float32 if device.type == "mps" else torch.float64


def to_device(tensor: Tensor, device: torch.device) -> Tensor:
    """Copy a tensor to a device; asynchronously only on CUDA, which keeps the source alive meanwhile."""
    return tensor.to(device, non_blocking=device.type == "cuda")
