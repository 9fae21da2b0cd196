"""Build networks, load them from models, and deepen them.

A network is called as ``network(x, gamma)``, some with more conditions; images are (N, C, ...), float32 and
scaled to [-1, 1], with the condition (the measured input) first and the noisy image last. Gamma is the
diffusion's signal level, from 0 for pure noise to 1; see `emdiffuse.core`.
"""

from itertools import groupby
from pathlib import Path

import torch
from torch import Tensor, nn

from emdiffuse.config.registry import NETWORKS
from emdiffuse.core.networks.joint import JointNetwork
from emdiffuse.core.networks.layers import NativeBlock, zero_module
from emdiffuse.core.networks.native import NativeNetwork
from emdiffuse.core.networks.reverse import ReverseNetwork
from emdiffuse.models.description import read_description
from emdiffuse.models.networks.first_network import FirstNativeNetwork
from emdiffuse.models.networks.plugin import PluginNetwork, warn_if_edited
from emdiffuse.models.networks.weights import load_weights, require_weights
from emdiffuse.models.specs import (
    FirstNativeSpec,
    LinearSpec,
    NativeSpec,
    NetworkSpec,
    PluginSpec,
    Unet3dSpec,
)


def build_network(spec: NetworkSpec, checkpointing: bool = False) -> nn.Module:
    """Build a network with random weights; `checkpointing` recomputes activations to save memory."""
    if isinstance(spec, PluginSpec):
        return PluginNetwork(spec)
    if isinstance(spec, LinearSpec):
        return ZeroFlowNetwork()
    if isinstance(spec, FirstNativeSpec):
        return FirstNativeNetwork(spec)
    if isinstance(spec, NativeSpec) and spec.mean and spec.reverse_process:
        return ReverseNetwork(
            spec.mean.model_dump(exclude={"drop_faint"}), spec.residual_scale, spec.adapter_rank
        )
    sizes = spec.model_dump(exclude={"architecture": True, "mean": {"drop_faint"}})
    if isinstance(spec, Unet3dSpec) and spec.residual_scale:
        return JointNetwork(**sizes, checkpointing=checkpointing)
    network: nn.Module = NETWORKS.load(spec.architecture)(**sizes, checkpointing=checkpointing)
    return network


def load_network(model_dir: Path | str, device: torch.device | str = "cpu") -> nn.Module:
    """Load a model's network, in eval mode."""
    description = read_description(model_dir)
    spec = description.network
    if isinstance(spec, PluginSpec):
        # A plug-in's code may not work on the "meta" device, or in the channels-last layout.
        network = build_network(spec)
        warn_if_edited(spec, description.made, description.name)
        load_weights(model_dir, network)
        return network.to(device).eval()
    with torch.device("meta"):  # allocate nothing until the file is checked
        require_weights(model_dir, build_network(spec))
    network = build_network(spec)
    load_weights(model_dir, network)
    network = network.to(device).eval()
    return to_channels_last(network) if torch.device(device).type == "cuda" else network


def to_channels_last(network: nn.Module) -> nn.Module:
    """Convert a network to the channels-last layout, which is fastest in half precision on a GPU."""
    is_3d = any(parameter.ndim == 5 for parameter in network.parameters())
    return network.to(memory_format=torch.channels_last_3d if is_3d else torch.channels_last)


class ZeroFlowNetwork(nn.Module):
    """A substitute for a native network, which adds nothing to the linear interpolation of a gap."""

    def forward(self, x: Tensor, gamma: Tensor, *batch: Tensor) -> Tensor:
        """Return a flow of zero for the residual `x` (N, D, H, W)."""
        return x.new_zeros(()).expand_as(x)


@torch.no_grad()
def copy_into_deeper_network(small: NativeNetwork, large: NativeNetwork, with_mean: bool = True) -> None:
    """Copy the weights of a network into one with more blocks per level, which then gives the same output.

    Both must have the same channels and levels; `large` is modified in place. Their separate networks for the
    mean must be alike too, unless `with_mean` is false. This is the identity transfer of Chen et al. 2016
    (Net2Net, arXiv 1511.05641), with blocks whose residual is 0.
    """
    # Copy everything but the encoder and the decoder.
    excluded = ("down.", "up.") if with_mean else ("down.", "up.", "mean.")
    shared = {name: tensor for name, tensor in small.state_dict().items() if not name.startswith(excluded)}
    large.load_state_dict(shared, strict=False)

    # Copy their blocks level by level, and make each added block the identity.
    for shallow, deep in ((small.down, large.down), (small.up, large.up)):
        for stage, deeper in zip(_stages(shallow), _stages(deep), strict=True):
            for source, target in zip(stage, deeper, strict=False):
                target.load_state_dict(source.state_dict())
            for added in deeper[len(stage) :]:
                # With its last convolution at zero, a residual block passes its input on unchanged.
                zero_module(added.get_submodule("conv2"))


def _stages(path: nn.ModuleList) -> list[list[nn.Module]]:
    """Split an encoder or decoder into groups: the blocks of a level, or the layers between two levels."""
    return [list(modules) for _, modules in groupby(path, lambda module: isinstance(module, NativeBlock))]
