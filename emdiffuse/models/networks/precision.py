"""Mixed precision, chosen by device.

Conventions
-----------
* Weights stay float32; the precision applies to convolutions and products under autocast (arXiv 1710.03740).
* Restorations use float16, which keeps three more bits than bfloat16: a tenth as many 8-bit voxels change
  against float32 (`gpu_precision` benchmark). Training uses bfloat16 if the GPU has it: its range is that of
  float32, so that no gradient vanishes.
* The scaler always exists, but has no effect unless the precision is float16, so the training loop needs no
  branch.
* PyTorch's settings for float32 belong to the whole process, so `arithmetic_settings` restores them. They
  have two interfaces, the older ``allow_tf32`` and the newer ``fp32_precision``. PyTorch's compiler reads
  ``allow_tf32``, which raises an error while the two disagree, so both are set.
"""

import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

import torch

from emdiffuse.models.devices import device_lock

PRECISION_DTYPES = {
    "float32": torch.float32,
    "tf32": torch.float32,
    "bfloat16": torch.bfloat16,
    "float16": torch.float16,
}
"""Precisions; tf32 is float32 with 10-bit products in convolutions, on a GPU's tensor cores."""
CARDS_WITHOUT_FLOAT16 = re.compile(r"GTX 16|\b(T([4-6]\d0|1[02]00|2000)|MX ?[45]50)(?!\d)")
"""The Turing cards without tensor cores, on which cuDNN's float16 convolutions return NaN."""


def autocast_for(
    device: torch.device | str, precision: str = "auto", training: bool = False
) -> tuple[torch.autocast, torch.amp.GradScaler]:
    """Return the autocast and the gradient scaler of a device.

    "auto" is half precision on CUDA and float32 elsewhere: emulated bfloat16 is six times slower on a CPU.
    """
    dtype = dtype_for(device, precision, training)
    device_type = torch.device(device).type
    # autocast has no float32: its dtype is irrelevant when disabled
    is_mixed = dtype is not torch.float32
    autocast = torch.autocast(device_type, dtype=dtype if is_mixed else torch.bfloat16, enabled=is_mixed)
    return autocast, torch.amp.GradScaler(device_type, enabled=dtype is torch.float16)


def dtype_for(device: torch.device | str, precision: str = "auto", training: bool = False) -> torch.dtype:
    """Return the type of the products of a precision; see `autocast_for`."""
    target = torch.device(device)
    if precision in PRECISION_DTYPES:
        return PRECISION_DTYPES[precision]
    if precision != "auto":
        raise ValueError(
            f"the precision must be 'auto' or one of {', '.join(PRECISION_DTYPES)}, not {precision!r}"
        )
    if target.type != "cuda" or CARDS_WITHOUT_FLOAT16.search(torch.cuda.get_device_name(target)):
        return torch.float32
    if training and torch.cuda.is_bf16_supported(including_emulation=False):
        return torch.bfloat16
    return torch.float16


@contextmanager
def arithmetic_settings(
    device: torch.device, precision: str = "auto", reproducible: bool = False
) -> Iterator[None]:
    """Lock a GPU for this thread, and set how it computes in float32 until the block ends.

    Matrix products use full float32. So do convolutions outside autocast, unless `precision` is "tf32".
    With `reproducible`, cuDNN uses only deterministic algorithms.
    """
    with device_lock(device), ExitStack() as undo:
        if device.type == "cuda":
            _use_exact_products(undo)
            _set_convolutions(undo, tf32=precision == "tf32")
            if reproducible:
                cudnn = torch.backends.cudnn
                for name, value in {"deterministic": True, "benchmark": False}.items():
                    undo.callback(setattr, cudnn, name, getattr(cudnn, name))
                    setattr(cudnn, name, value)
        yield


def _use_exact_products(undo: ExitStack) -> None:
    """Turn off TF32 in matrix products; `undo` restores the earlier settings when it closes."""
    backends: Any = torch.backends
    matmul = backends.cuda.matmul
    if matmul.fp32_precision == "tf32":
        _restore_on_exit(undo, matmul, backends.mkldnn.matmul)
        with suppress(RuntimeError):  # the caller uses the newer interface
            undo.callback(torch.set_float32_matmul_precision, torch.get_float32_matmul_precision())
        matmul.allow_tf32 = False


def _set_convolutions(undo: ExitStack, tf32: bool) -> None:
    """Turn TF32 on or off in convolutions; `undo` restores the earlier settings when it closes."""
    cudnn: Any = torch.backends.cudnn
    if (cudnn.conv.fp32_precision == "tf32") != tf32:
        _restore_on_exit(undo, cudnn.conv, cudnn.rnn)
        allowed = True
        with suppress(RuntimeError):  # the caller uses the newer interface
            allowed = cudnn.allow_tf32
        undo.callback(setattr, cudnn, "allow_tf32", allowed)
        cudnn.allow_tf32 = tf32
        cudnn.conv.fp32_precision = cudnn.rnn.fp32_precision = "tf32" if tf32 else "ieee"


def _restore_on_exit(undo: ExitStack, *operations: Any) -> None:
    """Arrange for `undo` to restore the present `fp32_precision` of some operations.

    The value "none" makes an operation inherit PyTorch's general setting. It is preferred to an explicit
    value if it has the same effect.
    """

    def restore(operation: Any, precision: str) -> None:
        operation.fp32_precision = "none"
        if operation.fp32_precision != precision:
            operation.fp32_precision = precision

    for operation in operations:
        undo.callback(restore, operation, operation.fp32_precision)
