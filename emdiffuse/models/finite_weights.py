"""Check that weights are finite numbers, from their file, without loading a network.

Conventions
-----------
* A single NaN or infinite weight spreads to the whole restored volume, which is black once it is rounded to
  integers. Weights must have a floating-point type.
* IEEE 754 numbers whose exponent bits are all set are not finite.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import numpy as np
from safetensors import SafetensorError, deserialize

from emdiffuse.runtime.errors import ModelError

EXPONENT_MASKS = {"F16": ("<u2", 0x7C00), "BF16": ("<u2", 0x7F80), "F32": ("<u4", 0x7F800000)}
"""For each type, the integer type of its bits, and the mask of the exponent."""
BUFFER_TYPES = ("BOOL", "U8", "I8", "I16", "I32", "I64")
"""The types of counters and masks, which are stored with the weights."""


def require_finite_weights(path: Path, buffers: bool = False) -> None:
    """Refuse non-finite weights or an unsupported type; with `buffers`, counters and masks are accepted."""
    with translate_read_errors(path):
        tensors = deserialize(path.read_bytes())  # unlike `safe_open`, this needs no type for bfloat16
    for name, tensor in sorted(tensors):
        dtype = tensor["dtype"]
        if dtype in EXPONENT_MASKS:
            integer_type, exponent_mask = EXPONENT_MASKS[dtype]
            bits = np.frombuffer(tensor["data"], integer_type)
            if count := np.count_nonzero((bits & exponent_mask) == exponent_mask):
                raise invalid_weight_error(path, name, f"NaN or infinite in {count} of {len(bits)} values")
        elif not (buffers and dtype in BUFFER_TYPES):
            raise invalid_weight_error(path, name, f"of type {dtype}")


@contextmanager
def translate_read_errors(path: Path) -> Iterator[None]:
    """Turn errors in reading weights into a `ModelError`."""
    try:
        yield
    except OSError as error:
        raise ModelError(f"{path} cannot be read: {error.strerror or error}", path) from error
    except SafetensorError as error:
        raise ModelError(f"{path} is not a complete safetensors file: {error}", path) from error


def invalid_weight_error(path: Path, name: str, problem: str) -> ModelError:
    """Return the error to raise for an unusable weight."""
    return ModelError(
        f"{path}: the weight {name} is {problem}, which would destroy every restored voxel; use an "
        "earlier copy of the model, or train it again",
        path,
    )
