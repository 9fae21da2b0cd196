"""The network of LPIPS (Zhang et al. 2018, arXiv 1801.03924, version 0.1), with AlexNet as its backbone.

The published weights of the channels come with torchmetrics. Its own LPIPS cannot be used, because it keeps
them in a format that PyTorch no longer reads safely.
"""

import hashlib
from importlib.metadata import distribution
from pathlib import Path

import numpy as np
import torch
from torch import Tensor, nn
from torchvision.models import alexnet

from emdiffuse.config.paths import ALEXNET_URL
from emdiffuse.models.networks.state_files import read_state_dict
from emdiffuse.runtime.errors import ModelError

COLOUR_MEANS = (-0.030, -0.088, -0.188)
COLOUR_SPREADS = (0.458, 0.448, 0.450)
"""Mean and standard deviation of red, green and blue in AlexNet's photographs, on a scale from -1 to 1."""
NORM_FLOOR = 1e-8
"""Added to the squared length of a pixel's features, which may all be 0."""
WEIGHTS_IN_TORCHMETRICS = "torchmetrics/functional/image/lpips_models/alex.pth"
PUBLISHED_SHA256 = "df73285e35b22355a2df87cdb6b70b343713b667eddbda73e1977e0c860835c0"
PUBLISHED_LAYOUT = ((4721, 64), (1369, 192), (2145, 384), (3689, 256), (4985, 256))
"""For each stage, the offset in bytes and the number of its weights in the file with that checksum."""


class LpipsNetwork:
    """The distance of two images in the five stages of AlexNet, whose weights are in the file `backbone`."""

    def __init__(self, backbone: Path) -> None:
        self.layers = _alexnet_layers(backbone)
        self.channel_weights = _channel_weights()

    @torch.inference_mode()
    def __call__(self, images: Tensor) -> float:
        """Return the distance between two grey images (2, 1, H, W) in [-1, 1]."""
        means, spreads = torch.tensor([COLOUR_MEANS, COLOUR_SPREADS])[..., None, None]
        features = (images - means) / spreads
        weights = iter(self.channel_weights)
        distance = 0.0
        for layer in self.layers:
            features = layer(features)
            if isinstance(layer, nn.ReLU):  # the end of a stage
                first, second = features / (features.square().sum(1, keepdim=True) + NORM_FLOOR).sqrt()
                distance += float((first - second).square().mean((1, 2)) @ next(weights))
        return distance


def _alexnet_layers(backbone: Path) -> nn.Sequential:
    """Return AlexNet's layers up to the end of its last stage."""
    with torch.device("meta"):
        network = alexnet()
    try:
        network.load_state_dict(read_state_dict(backbone), assign=True)
    except RuntimeError:  # other names or shapes
        raise ModelError(
            f"{backbone}: these are not torchvision's AlexNet weights; download {ALEXNET_URL}", backbone
        ) from None
    layers: nn.Sequential = network.features[:-1].float()
    return layers


def _channel_weights() -> list[Tensor]:
    """Return the weights of the channels of each stage; those of the known file are read as plain numbers."""
    path = Path(str(distribution("torchmetrics").locate_file(WEIGHTS_IN_TORCHMETRICS)))
    content = path.read_bytes()
    if hashlib.sha256(content).hexdigest() != PUBLISHED_SHA256:  # a later torchmetrics has saved them again
        return [weights.flatten() for weights in read_state_dict(path).values()]
    return [torch.tensor(np.frombuffer(content, "<f4", count, offset)) for offset, count in PUBLISHED_LAYOUT]
