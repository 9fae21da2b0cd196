"""Deepen a native network: it keeps what it has learned, and added blocks initially change nothing.

Source: identity transfer of Chen et al. 2016 (Net2Net, arXiv 1511.05641), with blocks whose residual is 0.
"""

from __future__ import annotations

from itertools import groupby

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
        for stage, deeper in zip(_stages(shallow), _stages(deep), strict=True):
            for source, target in zip(stage, deeper, strict=False):
                target.load_state_dict(source.state_dict())
            for added in deeper[len(stage) :]:
                for parameter in added.get_submodule("conv2").parameters():
                    nn.init.zeros_(parameter)


def _stages(path: nn.ModuleList) -> list[list[nn.Module]]:
    """Return the blocks of each level, and between them the layers that change the resolution."""
    return [list(modules) for _, modules in groupby(path, lambda module: isinstance(module, NativeBlock))]
