"""The native network: restores images, and slices at any position in a gap, for any anisotropy factor.

Conventions
-----------
* Diffusion acts on the *residual* to the input image, or to the linear interpolation of the real (measured)
  slices. Its unit is `residual_scale`, so its variance is near one. Super-resolution upsamples the input.
* A slice is identified only by its *position* in the gap: 0 at the centre of the real slice before it, 1 at
  that of the one after it, slightly outside at the ends of a volume of thick slices. Positions are a
  continuous input: the real slices pass through the *trunk* (a U-Net) once, and one *head* derives each
  slice from its features, scaled and shifted by smooth features of its position. So one set of weights
  serves every factor, integer or not, and training on any factor trains all weights. An image is a slice at
  position 1/2.
* Noisy slices enter the trunk as a set: learned smooth functions of their positions mix them into
  `MIXED_IMAGE_COUNT` images (one, for an image). The head also sees each slice's own noisy image: at low
  noise the output depends on its finest detail, which would not pass through the few channels of the trunk.
  The last block sees the condition and the mixed images again for the same reason.
* If the slices of a gap were denoised, a network may also see what was removed from them, and so learn how
  much of that is tissue. A `Bypass` lets it put that back, and reproduce clean thick slices closely.
* Factors and thicknesses are clamped to the training range, because the nearest known value is a better guess
  than extrapolation.
* At pure noise (gamma = 0) the noisy slices carry no information and are not shown: the output is a function
  of the condition alone, the posterior mean.
* No convolution runs at full resolution: 2 x 2 pixels become channels at the input (space to depth).
* With `detail_channels`, the trunk sees the slices binned 2 x 2, which takes a quarter of the work. A narrow
  *detail path* sees them at their own resolution, informs the trunk, and refines its features for the head.
* Values that depend only on the condition and the positions are computed once for all evaluations of a
  sampler (`NativeNetwork.bind`). Absent slices cost nothing, except in training on a GPU.
* A denoiser may have a second network for the posterior mean (`networks.mean`), which is then used at pure
  noise; this one draws the samples, unless `networks.uncertainty` does.
* Normalisation is local (`networks.layers`), and there is no global attention, so a tile with enough halo
  gives the same result as the whole image.

The set of noisy slices follows Zaheer et al. 2017 (arXiv 1703.06114), the modulation Perez et al. 2018 (arXiv
1709.07871).
"""

import math
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from typing import Any

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from emdiffuse.core.batch import POSITION_FEATURE_COUNT, BlindSpotRadii, position_features
from emdiffuse.core.devices import to_device
from emdiffuse.core.networks.layers import (
    Bypass,
    DetailPath,
    Head,
    NativeBlock,
    add_in_place,
    build_levels,
    call_layer,
    depth_to_space,
    halve,
    is_cpu_inference,
    run_levels,
    space_to_depth,
    zero_module,
)
from emdiffuse.core.networks.mean import MeanNetwork, binomial_filter
from emdiffuse.core.networks.uncertainty import UncertaintyNetwork
from emdiffuse.core.slice_grid import CONDITION_OFFSETS

MIXED_IMAGE_COUNT = 6
"""Number of images into which the noisy slices of a gap are mixed."""
TIME_FREQUENCY_COUNT = 16
"""Number of frequencies that embed the time of the flow."""
FINE_TISSUE_AMPLITUDE = 0.06
"""Typical amplitude of what a denoiser removes from clean tissue."""


def blocks_per_level(blocks: int | Sequence[int], levels: int) -> tuple[int, ...]:
    """Return the number of blocks of each level, finest first; a single number applies to all levels."""
    return (blocks,) * levels if isinstance(blocks, int) else tuple(blocks)


def _estimate_removed_tissue(removed: Tensor) -> tuple[Tensor, Tensor]:
    """Return the Wiener estimate of the tissue in what was removed, and its gain at half resolution."""
    power = binomial_filter(binomial_filter(binomial_filter(halve(removed.square()), 1), 2), 4)
    gain = FINE_TISSUE_AMPLITUDE**2 / (FINE_TISSUE_AMPLITUDE**2 + power)
    return removed * F.interpolate(gain, scale_factor=2), gain


class NativeNetwork(nn.Module):
    """U-Net over the real slices of a gap, or an image, at half resolution, with a head for each slice.

    * conditions: 4 slices around a gap, 1 image, or 3 (a slice and its neighbours).
    * channels, multipliers, blocks: width at half resolution, and relative width and depth of each level.
    * residual_scale: standard deviation of the residual in the training data.
    * factors, thickness: training ranges, to which inputs are clamped.
    * blind_spot: extent (y, x) that the plain estimate excludes, for self-supervised models.
    * mean: arguments of a separate `MeanNetwork`, for images.
    * uncertainty: whether it carries an `UncertaintyNetwork`, which `forward` does not use.
    * sees_removed: whether the slices of a gap may be followed by what a denoiser removed from them.
    * detail_channels: width of the detail path; with 0 there is none, and the trunk sees the slices unbinned.
    * checkpointing: recompute activations in the backward pass.
    """

    def __init__(
        self,
        conditions: int = len(CONDITION_OFFSETS),
        channels: int = 32,
        multipliers: Sequence[int] = (1, 2, 4),
        blocks: int | Sequence[int] = 2,
        residual_scale: float = 1.0,
        factors: Sequence[float] = (1.0, 12.0),
        thickness: Sequence[float] = (0.0, 1.0),
        blind_spot: BlindSpotRadii | None = None,
        mean: Mapping[str, Any] | None = None,
        checkpointing: bool = False,
        uncertainty: bool = False,
        sees_removed: bool = False,
        detail_channels: int = 0,
    ) -> None:
        super().__init__()
        self.mean = None if mean is None else MeanNetwork(**mean)
        self.blind_spot = blind_spot
        self.checkpointing = checkpointing
        self.residual_scale = residual_scale
        self.factors = factors
        self.thickness = thickness
        self.stride = 2 ** (len(multipliers) + bool(detail_channels))
        embedding_size = 4 * channels

        # Embeddings of the noise level and of the slice positions.
        self.embed = nn.Sequential(
            nn.Linear(2 * TIME_FREQUENCY_COUNT + 2, embedding_size),  # see `_level_features`
            nn.SiLU(),
            nn.Linear(embedding_size, embedding_size),
        )
        self.place = nn.Sequential(
            nn.Linear(POSITION_FEATURE_COUNT, embedding_size),
            nn.SiLU(),
            nn.Linear(embedding_size, embedding_size),
        )
        fills_gaps = conditions == len(CONDITION_OFFSETS)
        mixed_images = MIXED_IMAGE_COUNT if fills_gaps else 1
        self.mix = nn.Linear(embedding_size, mixed_images)

        # The trunk, and the head that derives each slice from it.
        widths = [channels * m for m in multipliers]
        condition_images = conditions + 1 if fills_gaps else conditions  # with the difference across the gap
        condition_channels = 4 * condition_images  # 2 x 2 pixels of each
        noisy_channels = 4 * mixed_images
        self.entry = nn.Conv2d(condition_channels, widths[0], 3, padding=1)
        self.noisy_entry = nn.Conv2d(noisy_channels, widths[0], 3, padding=1, bias=False)
        self.down, self.up = build_levels(widths, blocks_per_level(blocks, len(widths)), embedding_size)
        last_channels = 3 * channels // 2
        self.last = NativeBlock(
            widths[0] + condition_channels + noisy_channels, last_channels, embedding_size
        )
        head_channels = detail_channels or last_channels
        self.head = Head(head_channels, embedding_size)

        # Optional parts. Each removed image gives 5 channels: its 2 x 2 pixels, and its Wiener gain.
        self.removed_entry = self.bypass = self.detail = None
        if sees_removed:
            self.removed_entry = zero_module(nn.Conv2d(5 * conditions, widths[0], 3, padding=1, bias=False))
            self.bypass = Bypass(2 * conditions - 1, head_channels, embedding_size)
        if detail_channels:
            fine_channels = condition_channels + 4 * conditions * sees_removed
            self.detail = DetailPath(
                fine_channels, noisy_channels, detail_channels, widths[0], last_channels, embedding_size
            )
        self.uncertainty = UncertaintyNetwork(images=not fills_gaps) if uncertainty else None
        self.to(memory_format=torch.channels_last)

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
        """Predict the flow eps - x0 of the noisy residual `x` (N, D, H, W) at levels `gamma` (N,).

        `condition`, `positions`, `factor` and `thickness` are the fields of a `Batch`. The output is minus
        the posterior mean at gamma = 0 (Liu et al. 2022, arXiv 2209.03003), and has no meaning for absent
        slices. `pure_noise` is ``gamma == 0`` on the CPU, so that a training step need not wait for the GPU.
        """
        batch = (condition, positions, factor, thickness)
        if self.mean is None or not self.training:
            return self.bind(*batch)(x, gamma)
        # Each example trains one of the two networks.
        pure_noise = gamma == 0 if pure_noise is None else pure_noise
        mean_rows, sample_rows = (
            to_device(mask.nonzero()[:, 0], x.device) for mask in (pure_noise, ~pure_noise)
        )
        out = torch.zeros_like(x)
        if len(mean_rows):
            out[mean_rows] = self._flow_to_mean(condition[mean_rows]).to(x.dtype)
        if len(sample_rows):
            flow = self._bind(*(part[sample_rows] for part in batch))
            out[sample_rows] = flow(x[sample_rows], gamma[sample_rows]).to(x.dtype)
        return out

    def bind(
        self, condition: Tensor, positions: Tensor, factor: Tensor, thickness: Tensor
    ) -> Callable[[Tensor, Tensor], Tensor]:
        """Precompute what all sampler steps share, and return ``flow(x, gamma)``, equivalent to `forward`.

        With a separate mean network, either all images or none must be at pure noise.
        """
        if self.mean is None:
            return self._bind(condition, positions, factor, thickness)
        sampling = cache(lambda: self._bind(condition, positions, factor, thickness))

        def flow(x: Tensor, gamma: Tensor) -> Tensor:
            return sampling()(x, gamma) if gamma.any() else self._flow_to_mean(condition)

        return flow

    def _flow_to_mean(self, condition: Tensor) -> Tensor:
        """Return the flow at pure noise according to the mean network."""
        assert self.mean is not None
        mean: Tensor = self.mean(condition)
        return (condition - mean) / self.residual_scale

    def _bind(
        self, condition: Tensor, positions: Tensor, factor: Tensor, thickness: Tensor
    ) -> Callable[[Tensor, Tensor], Tensor]:
        """Bind the network that draws samples, which also gives the mean unless there is a mean network."""
        factor = factor.clamp(*self.factors)
        thickness = thickness.clamp(*self.thickness)

        # Encode the real slices, their difference across the gap, and what a denoiser removed from them.
        condition, removed = condition.tensor_split([len(CONDITION_OFFSETS)], 1)
        inputs = [condition]
        if condition.shape[1] == len(CONDITION_OFFSETS):
            inputs.append((condition[:, 2:3] - condition[:, 1:2]) / self.residual_scale)
        context = space_to_depth(self._for_trunk(torch.cat(inputs, 1)))
        encoded = self.entry(context)
        if self.removed_entry and removed.shape[1]:
            removed, tissue_gain = _estimate_removed_tissue(removed)
            inputs.append(removed / FINE_TISSUE_AMPLITUDE)
            features = [space_to_depth(self._for_trunk(inputs[-1])), 1 - self._for_trunk(tissue_gain)]
            encoded = add_in_place(encoded, self.removed_entry(4 * torch.cat(features, 1)))
        fine = None
        if self.detail:
            fine, narrowed = self.detail.encode(space_to_depth(torch.cat(inputs, 1)))
            encoded = add_in_place(encoded, narrowed)
        # The images that the bypass mixes, or None without one.
        bypassed = self.bypass and torch.cat([condition.diff(dim=1), removed], 1) / self.residual_scale

        # Embed the positions, and derive the weights that mix the noisy slices.
        present = ~positions.isnan()
        position_embedding = self.place(position_features(positions.nan_to_num(0.5), factor, thickness))
        # The square root keeps the noise variance independent of the number of slices.
        weights = present / present.sum(1, keepdim=True).clamp(min=1).sqrt()
        mixing = self.mix(F.silu(position_embedding)) * weights[:, :, None]  # (N, D, mixed image)
        # List the slices to compute. Absent ones are included when compiling, as shapes must not depend on
        # values, and in training on a GPU, as counting the slices would wait for it.
        if torch.compiler.is_compiling() or (self.training and present.is_cuda):
            ranges = (torch.arange(n, device=present.device) for n in present.shape)
            gaps, slices = (axis.flatten() for axis in torch.meshgrid(*ranges, indexing="ij"))
        else:
            gaps, slices = present.nonzero(as_tuple=True)  # the indices along N and D of each slice

        def flow(x: Tensor, gamma: Tensor) -> Tensor:
            # Add the noisy slices to the input of the trunk, unless all are pure noise.
            h = encoded
            skip_inputs = [context]
            noisy = fine_noisy = None
            if not is_cpu_inference(gamma) or gamma.any():
                x = x * (gamma > 0).to(x.dtype)[:, None, None, None]
                mixed_images = torch.einsum("ndm,ndhw->nmhw", mixing, x)
                mixed = space_to_depth(self._for_trunk(mixed_images))
                fine_noisy = space_to_depth(mixed_images) if self.detail else None
                h = self.noisy_entry(mixed) + encoded
                skip_inputs.append(mixed)
                noisy = space_to_depth(x[gaps, slices][:, None])
            # Run the trunk once for each gap.
            level_embedding = self.embed(self._level_features(gamma, factor, thickness))
            embedding = F.silu(level_embedding)
            h = run_levels(self.down, self.up, h, embedding, self.checkpointing)
            h = call_layer(self.last, self.checkpointing, torch.cat([h, *skip_inputs], 1), embedding)
            if self.detail:
                h = call_layer(self.detail, self.checkpointing, h, fine, fine_noisy, embedding)
            # Run the head once for each slice, and leave absent slices at zero.
            slice_embedding = F.silu(level_embedding[gaps] + position_embedding[gaps, slices])
            out = depth_to_space(call_layer(self.head, self.checkpointing, h, noisy, slice_embedding, gaps))
            if len(gaps) < present.numel():
                out = out.new_zeros(x.shape).index_put((gaps, slices), out[:, 0])
            out = out.view_as(x)
            if self.bypass:
                bypass_embedding = F.silu(level_embedding[:, None] + position_embedding)  # (N, D, E)
                return add_in_place(out, self.bypass(bypassed, h, bypass_embedding))
            return out

        return flow

    def _for_trunk(self, images: Tensor) -> Tensor:
        """Return images (N, C, H, W) at the resolution at which the trunk sees them."""
        return halve(images) if self.detail else images

    @staticmethod
    def _level_features(gamma: Tensor, factor: Tensor, thickness: Tensor) -> Tensor:
        """Embed the time of the flow by cosines and sines; append factor and thickness."""
        alpha = gamma.sqrt()
        sigma = (1 - gamma).clamp(min=0).sqrt()
        time = sigma / (alpha + sigma)
        # The frequencies rise geometrically from 1 towards 100.
        frequencies = torch.exp(
            torch.arange(TIME_FREQUENCY_COUNT, device=gamma.device) * (math.log(100) / TIME_FREQUENCY_COUNT)
        )
        angles = time[:, None] * math.pi * frequencies
        return torch.cat([angles.cos(), angles.sin(), factor.log2()[:, None] / 2, thickness[:, None]], 1)
