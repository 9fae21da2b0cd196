"""Read the weights that users bring in PyTorch's own files (.pth), without executing anything in them."""

import pickle
from pathlib import Path

import torch
from torch import Tensor

from emdiffuse.runtime.errors import ModelError

OLD_FORMAT_START = pickle.dumps(torch.serialization.MAGIC_NUMBER, protocol=2)
"""The first bytes of a file in the format before PyTorch 1.6, which PyTorch 2.16 no longer reads safely."""


def read_state_dict(path: Path) -> dict[str, Tensor]:
    """Return the named weights of a file, or raise a `ModelError` that gives the remedy."""
    if path.exists() and not path.is_file():  # a pipe or a device may never end
        raise ModelError(f"{path} is not a regular file; give a file of weights", path)
    try:
        state = torch.load(path, map_location="cpu", weights_only=True)
    except OSError as error:
        raise ModelError(f"{path} cannot be read: {error.strerror or error}", path) from error
    except MemoryError:
        raise
    except Exception as error:  # a foreign file can raise anything
        raise ModelError(f"{path} {_refusal(path)}", path) from error
    if not isinstance(state, dict) or not all(isinstance(tensor, Tensor) for tensor in state.values()):
        raise ModelError(
            f"{path} is not a state dict: it contains more than named weights; save only the network's "
            "state_dict()",
            path,
        )
    return state


def _refusal(path: Path) -> str:
    """Return why PyTorch has refused a file, and what to do."""
    with path.open("rb") as file:
        start = file.read(len(OLD_FORMAT_START))
    if start == OLD_FORMAT_START:
        return (
            "has the format from before PyTorch 1.6, which cannot be read safely; load it with PyTorch 2.14, "
            "and write it again with torch.save"
        )
    return (
        "is not a checkpoint that contains only weights, or it is truncated; copy it again, or save only the "
        "network's state_dict()"
    )
