"""The network of the baseline model `linear`."""

from __future__ import annotations

from torch import Tensor, nn


class NoDetail(nn.Module):
    """Stands in for a native network, and adds nothing to the linear interpolation of a gap."""

    def forward(self, x: Tensor, gamma: Tensor, *batch: Tensor) -> Tensor:
        """Return a flow of zero for the residual `x` (N, D, H, W)."""
        return x.new_zeros(()).expand_as(x)
