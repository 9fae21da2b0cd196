"""Deepen a native network: it keeps what it has learned, and added blocks initially change nothing.

Source: identity transfer of Chen et al. 2016 (Net2Net, arXiv 1511.05641), with blocks whose residual is 0.
"""

from __future__ import annotations

import torch
from torch import nn

from emdiffuse.core.networks.layers import NativeBlock
from emdiffuse.core.networks.native import NativeNetwork


@torch.no_grad()
def grow(small: NativeNetwork, large: NativeNetwork, with_mean: bool = True) -> None:
    """Copy the weights of a network into one with more blocks per level, which then gives the same output.

    Both must have the same channels and levels; `large` is modified in place. Their separate networks for the
    mean must be alike too, unless these are left out.
    """
    others = ("down.", "up.") if with_mean else ("down.", "up.", "mean.")
    shared = {name: tensor for name, tensor in small.state_dict().items() if not name.startswith(others)}
    large.load_state_dict(shared, strict=False)
    for shallow, deep in ((small.down, large.down), (small.up, large.up)):
        for source, target in zip(_samplers(shallow), _samplers(deep), strict=True):
            target.load_state_dict(source.state_dict())
        for level, deeper in zip(_levels(shallow), _levels(deep), strict=True):
            for source, target in zip(level, deeper, strict=False):
                target.load_state_dict(source.state_dict())
            for added in deeper[len(level) :]:
                for parameter in added.conv2.parameters():
                    nn.init.zeros_(parameter)


def _samplers(path: nn.ModuleList) -> list[nn.Module]:
    """Return the layers that change the resolution, in order."""
    return [module for module in path if not isinstance(module, NativeBlock)]


def _levels(path: nn.ModuleList) -> list[list[NativeBlock]]:
    """Return the blocks between the changes of resolution."""
    levels: list[list[NativeBlock]] = [[]]
    for module in path:
        if isinstance(module, NativeBlock):
            levels[-1].append(module)
        else:
            levels.append([])
    return levels
