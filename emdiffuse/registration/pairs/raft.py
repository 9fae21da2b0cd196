"""Dense optical flow by RAFT, with shipped weights, torchvision's, or those of a file.

* Images are (y, x). A flow is float32 (2, y, x): ``moving(p + flow[:, p])`` shows what ``fixed(p)`` shows;
  components are (y, x) in pixels. (Internally, networks use (x, y).)
* The network is torchvision's `raft_small` or `raft_large` (Teed & Deng 2020, "RAFT", ECCV); a gray image,
  normalised by its own median and spread, is repeated in the three channels.
* Weights are "shipped" (`raft_small`, trained by `pretraining.train_raft`; see the card beside them),
  "torchvision" (its published `raft_small`, downloaded once), or a path: safetensors, or a state
  dictionary with torchvision's names, read with ``weights_only=True``.
"""

from collections.abc import Mapping
from pathlib import Path

import numpy as np
import torch
from numpy.typing import NDArray
from safetensors import SafetensorError
from safetensors.torch import load_file
from torch import Tensor

from emdiffuse.core.boxes import round_up_to_multiple
from emdiffuse.imaging.warping import normalise_contrast
from emdiffuse.models.devices import resolve_device
from emdiffuse.models.networks.state_files import read_state_dict
from emdiffuse.registration.provenance import weights_file
from emdiffuse.runtime.errors import DataError, ModelError
from emdiffuse.runtime.extras import require_torchvision

MIN_IMAGE_SIDE = 128
"""Minimum height and width for the network's coarsest level; smaller images are padded."""
FLOW_ITERATIONS = 12
"""Number of flow iterations."""
RAFT_PURPOSE = "The optical flow that aligns images"
"""The subject of the error message if torchvision is missing."""


class OpticalFlow:
    """Optical flow by RAFT, with the weights "shipped", "torchvision", or those of a file."""

    def __init__(self, weights: str = "shipped") -> None:
        device = resolve_device("auto")
        self.device = torch.device(device if device.startswith("cuda") else "cpu")
        self.network = load_raft(weights).eval().to(self.device)

    def __call__(self, fixed: NDArray[np.floating], moving: NDArray[np.floating]) -> NDArray[np.float32]:
        """Return the flow (2, y, x) from one image (y, x) to another of the same shape."""
        height, width = fixed.shape
        pair = as_network_input(np.stack([normalise_contrast(image) for image in (fixed, moving)])).to(
            self.device
        )
        # RAFT works at an eighth of the resolution, so both sides are padded to multiples of 8.
        below, right = (max(MIN_IMAGE_SIDE, round_up_to_multiple(n, 8)) - n for n in fixed.shape)
        pair = torch.nn.functional.pad(pair, (0, right, 0, below), mode="replicate")
        with torch.inference_mode():
            flow = self.network(pair[:1], pair[1:], num_flow_updates=FLOW_ITERATIONS)[-1]
        # Remove the padding, and reorder the components from (x, y) to (y, x).
        return np.ascontiguousarray(flow[0, :, :height, :width].flip(0).cpu().numpy())


def as_network_input(images: NDArray[np.float32]) -> Tensor:
    """Return normalised images (n, y, x) as the network's input (n, 3, y, x)."""
    return torch.from_numpy(images)[:, None].expand(-1, 3, -1, -1).contiguous()


def load_raft(weights: str) -> torch.nn.Module:
    """Return the network with the given weights; see the module for their names."""
    if weights == "torchvision":
        require_torchvision(RAFT_PURPOSE)
        from torchvision.models.optical_flow import Raft_Small_Weights

        try:
            state = Raft_Small_Weights.DEFAULT.get_state_dict(
                progress=False, check_hash=True, weights_only=True
            )
        except OSError as error:
            raise DataError(
                f"weights 'torchvision' cannot be downloaded ({error}); use 'shipped', or the path of a file"
            ) from None
        return _network_from_state(dict(state), weights)
    path = weights_file(weights)
    return _network_from_state(_read_weights(path), str(path))


def build_raft(large: bool = False) -> torch.nn.Module:
    """Return RAFT, small or large, with random weights."""
    require_torchvision(RAFT_PURPOSE)
    from torchvision.models.optical_flow import raft_large, raft_small

    network: torch.nn.Module = (raft_large if large else raft_small)(weights=None)
    return network


def _read_weights(path: Path) -> dict[str, Tensor]:
    """Read a state dictionary from a file, without executing anything in it."""
    if path.suffix.lower() != ".safetensors":
        return read_state_dict(path)
    try:
        return load_file(path)
    except (OSError, SafetensorError) as error:
        raise ModelError(
            f"{path}: these weights cannot be read ({error}); copy the file again", path
        ) from None


def _network_from_state(state: Mapping[str, Tensor], where: str) -> torch.nn.Module:
    """Build the network that a state dictionary belongs to."""
    state = {name: value.float() for name, value in state.items()}
    # Only the large network has a mask predictor.
    network = build_raft(large=any(name.startswith("mask_predictor") for name in state))
    try:
        network.load_state_dict(state)
    except RuntimeError:
        expected = network.state_dict()
        mismatched = sorted(expected.keys() ^ state.keys()) or [
            name for name in expected if expected[name].shape != state[name].shape
        ]
        raise DataError(
            f"{where}: not weights of RAFT (small or large): {len(mismatched)} names or shapes differ, "
            f"such as {mismatched[0]}"
        ) from None
    return network
