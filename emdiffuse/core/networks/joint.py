"""The 3-D U-Net, which restores all slices of a *gap*, the space between two measured slices, together.

It has the blocks of the published U-Net, but only predicts a residual to linear interpolation (`core.flow`).
One evaluation therefore gives the posterior mean. It is local, so its tiles agree where they overlap.
"""

from typing import Any

import torch
from torch import Tensor, nn

from emdiffuse.core.batch import linear_interpolation
from emdiffuse.core.networks.unet import UNet

TIME_SCALE = 100
"""Factor that stretches the time of the flow over the periods of the U-Net's sinusoidal embedding."""


class JointNetwork(nn.Module):
    """A 3-D `UNet` without attention, which predicts in units of `residual_scale`.

    `sizes` are passed on to the U-Net. Its seven input channels are the interpolation, the three differences
    between the real slices, the position in the gap, the thickness of the slices, and the noisy residual.
    """

    def __init__(self, residual_scale: float, **sizes: Any) -> None:
        super().__init__()
        self.residual_scale = residual_scale
        self.unet = UNet(**sizes, local=True)
        self.to(memory_format=torch.channels_last_3d)

    def forward(
        self,
        x: Tensor,
        gamma: Tensor,
        condition: Tensor,
        positions: Tensor,
        factor: Tensor,
        thickness: Tensor,
        pure_noise: Tensor | None = None,
    ) -> Tensor:
        """Predict the flow of the noisy residual (N, D, H, W); see `NativeNetwork.forward`."""
        differences = condition.diff(dim=1) / (2 * self.residual_scale)
        channels = torch.broadcast_tensors(
            2 * linear_interpolation(condition, positions),
            *differences.split(1, dim=1),
            4 * positions.nan_to_num(1.0)[:, :, None, None] - 2,  # from -2 to 2 across the gap
            thickness[:, None, None, None],
            x,
        )
        flow: Tensor = self.unet(torch.stack(channels, 1), TIME_SCALE * gamma.sqrt().asin())
        return flow[:, 0]
