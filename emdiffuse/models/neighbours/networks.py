"""The small networks that denoise a slice with its neighbours; ``pretraining/neighbours.py`` trains them.

* The *refiner* corrects a first estimate (the *draft*) that was made with any denoiser of images (`fusion`).
* The *student* corrects a draft that was made without such a denoiser (`student`).
* Each has its own `NoiseNetwork`, which estimates the noise power in a grid of frequency *bands* (`bands`).

The input channels of the refiner or the student are called its *context*. Interrupted runs depend on these
weights, so new weights need new files and a new version of the denoiser.
"""

from collections.abc import Callable
from functools import cache, partial
from pathlib import Path

import torch
import torch.nn.functional as F
from safetensors.torch import load_file
from torch import Tensor, nn

from emdiffuse.core.networks.mean import MeanNetwork
from emdiffuse.models.devices import device_lock
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.neighbours.bands import BAND_CENTRES, FloatArray
from emdiffuse.models.neighbours.covariance import (
    COVARIANCE_FEATURE_COUNT,
    DENOISER_FEATURE_COUNT,
    NoiseFeatures,
)

WEIGHTS_FOLDER = Path(__file__).parents[1] / "weights" / "neighbours"
NEIGHBOUR_COUNT = 4
"""Number of neighbours that the refiner and the student see."""


class BandGridBlock(nn.Module):
    """A residual block in which each band sees its row, its column and the whole grid of bands."""

    def __init__(self, channels: int) -> None:
        super().__init__()
        side = len(BAND_CENTRES)
        self.band, self.grid, self.exit = (nn.Conv2d(channels, channels, 1) for _ in range(3))
        self.row, self.column = (nn.Conv2d(channels, channels, size) for size in ((1, side), (side, 1)))

    def forward(self, x: Tensor) -> Tensor:
        """Map x (N, C, y band, x band) to the same shape."""
        h = self.band(x) + self.row(x) + self.column(x) + self.grid(x.mean((2, 3), keepdim=True))
        return x + self.exit(F.silu(h))


class NoiseNetwork(nn.Module):
    """Estimates which part of each band's power is noise, and how much of it the neighbours share."""

    def __init__(self, features: int, channels: int = 32, blocks: int = 3) -> None:
        super().__init__()
        self.entry = nn.Conv2d(features, channels, 1)
        self.position = nn.Parameter(torch.zeros(1, channels, len(BAND_CENTRES), len(BAND_CENTRES)))
        self.body = nn.Sequential(
            *(BandGridBlock(channels) for _ in range(blocks)), nn.Conv2d(channels, 2, 1)
        )

    def forward(self, features: Tensor, precision: Tensor, coupling: Tensor) -> tuple[Tensor, Tensor]:
        """Map a batch of `NoiseFeatures` to the noise power (N, band) and its coupling (N, band, slice).

        The coupling says how strongly the noise of each slice follows that of the first. The power never
        exceeds what the measured covariance allows.
        """
        # Arrange the features as (N, feature, y band, x band), and predict two numbers in [0, 1] per band.
        grid = self.entry(features.unflatten(2, (len(BAND_CENTRES), -1))) + self.position
        fraction, shared = self.body(grid).flatten(2).sigmoid().unbind(1)
        # Scale the measured coupling of the neighbours; that of the first slice with itself is 1.
        coupling = F.pad(shared[:, :, None] * coupling[:, None, 1:], (1, 0), value=1)
        # With coupling c and precision P, the largest possible noise power is 1 / (c^T P c).
        inverse_max_power = (coupling[..., None] * precision * coupling[:, :, None]).sum((2, 3))
        return fraction / inverse_max_power, coupling


class Refiner(MeanNetwork):
    """Predicts the error of a draft from its context; the student has the same architecture."""

    def forward(self, image: Tensor) -> Tensor:
        """Map contexts (N, channel, H, W) to errors (N, 1, H, W)."""
        return self.residual(image)


# The `inputs` are the channels that `fusion.make_draft` and `student.linear_draft` assemble.
NETWORK_BUILDERS: dict[str, Callable[[], nn.Module]] = {
    "noise": partial(NoiseNetwork, COVARIANCE_FEATURE_COUNT + DENOISER_FEATURE_COUNT),
    "refiner": partial(Refiner, 48, (1, 1, 1), blocks=1, inputs=6 + 2 * NEIGHBOUR_COUNT),
    "student_noise": partial(NoiseNetwork, COVARIANCE_FEATURE_COUNT),
    "student": partial(Refiner, 16, (2, 3, 4), blocks=1, inputs=4 + NEIGHBOUR_COUNT),
}


@torch.inference_mode()
def estimate_noise(evidence: NoiseFeatures) -> tuple[FloatArray, FloatArray]:
    """Return the noise power (band,) of a slice, and the coupling (band, n) of each slice's noise to it."""
    # The features lack those of a denoiser exactly when they are meant for the student.
    name = "student_noise" if len(evidence.features) == COVARIANCE_FEATURE_COUNT else "noise"
    network = _load_network(name, torch.device("cpu"), torch.float64)
    power, coupling = network(*(torch.from_numpy(array)[None] for array in evidence))
    return power[0].numpy(), coupling[0].numpy()


def estimate_error(model: RestorationModel, name: str, context: Tensor) -> Tensor:
    """Return the error (y, x) that a network predicts from its context (channel, y, x).

    `name` is "refiner" or "student". The network runs on the device and in the precision of `model`.
    """
    return model.call(_load_network(name, model.device, torch.float32), context[None])[0, 0]


@cache
@torch.inference_mode(False)  # the cached network may later be used outside inference mode
def _load_network(name: str, device: torch.device, dtype: torch.dtype) -> nn.Module:
    network = NETWORK_BUILDERS[name]()
    network.load_state_dict(load_file(WEIGHTS_FOLDER / f"{name}.safetensors"))
    with device_lock(device):
        return network.to(device, dtype)
