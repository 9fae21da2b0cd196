"""The U-Net of EMDiffuse: one definition for the published 2-D networks and a joint 3-D one.

The published networks (Lu et al., doi 10.1038/s41467-024-49125-z) are ``UNet(in_channels=2)``, 15,677,345
weights, and ``UNet(in_channels=3, slice_index=True)``, 16,615,873. Their base is the U-Net of guided
diffusion (arXiv 2105.05233) with the continuous noise level of arXiv 2009.00713.

Conventions
-----------
* Inputs are (N, C, H, W), or (N, C, D, H, W) with ``dims=3``; the condition comes first and the noisy image
  last. Upsampling and downsampling act only in the plane, so the number of slices does not change.
* Names and shapes of the weights are those of the published checkpoints, which load directly. The numbers in
  ``in_layers.2`` are positions in an `nn.Sequential`, some of which have no weights.
* Without autograd, the layout is channels last, in which convolutions on a CPU are fastest; activations are
  overwritten, and the scale and shift of one image are folded into the group norm. With autograd, the layout
  is that of the weights, and equivalent operations keep what the backward pass needs.
"""

import math
from collections.abc import Callable, Sequence
from functools import partial
from typing import Literal

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from emdiffuse.core.networks.layers import call_layer, silu, zero_module

Resampling = Literal["none", "down", "up"]


class UNet(nn.Module):
    """U-Net with residual blocks, conditioned on the noise level and, optionally, on the index of a slice.

    * in_channels: counts the condition and the noisy image.
    * out_channels: a second channel is the difficulty map, which predicts the error of each pixel.
    * base_channels, multipliers: level i has ``base_channels * multipliers[i]`` channels.
    * blocks: residual blocks per level; the decoder has one more.
    * head_channels: smallest width of an attention head. Only the middle block has attention.
    * checkpointing: whether activations are recomputed in the backward pass.
    * local: whether to omit attention, and to normalise each pixel by itself.
    """

    def __init__(
        self,
        in_channels: int,
        out_channels: int = 1,
        base_channels: int = 32,
        multipliers: Sequence[int] = (1, 2, 4, 8),
        blocks: int = 2,
        head_channels: int = 32,
        dropout: float = 0.0,
        slice_index: bool = False,
        dims: int = 2,
        checkpointing: bool = False,
        local: bool = False,
    ) -> None:
        super().__init__()
        if dims not in (2, 3):
            raise ValueError(f"a U-Net has 2 or 3 dimensions, not {dims}")
        self.dims = dims
        self.base_channels = base_channels
        self.checkpointing = checkpointing
        self.granularity = 2 ** (len(multipliers) - 1)
        groups = math.gcd(32, base_channels)
        norm = ChannelNorm if local else partial(GroupNorm, groups)
        width = 4 * base_channels

        def embedding() -> nn.Sequential:
            return nn.Sequential(nn.Linear(base_channels, width), nn.SiLU(), nn.Linear(width, width))

        def residual(before: int, after: int, resampling: Resampling = "none") -> ResidualBlock:
            embedded = 2 * width if slice_index else width
            return ResidualBlock(dims, before, after, embedded, norm, dropout, resampling)

        self.cond_embed = embedding()
        self.channel_embed = embedding() if slice_index else None

        # The encoder.
        channels = base_channels * multipliers[0]
        skips = [channels]
        self.input_blocks = nn.ModuleList([nn.ModuleList([make_convolution(dims, in_channels, channels, 3)])])
        for level, multiplier in enumerate(multipliers):
            for _ in range(blocks):
                self.input_blocks.append(nn.ModuleList([residual(channels, base_channels * multiplier)]))
                channels = base_channels * multiplier
                skips.append(channels)
            if level < len(multipliers) - 1:
                self.input_blocks.append(nn.ModuleList([residual(channels, channels, "down")]))
                skips.append(channels)

        # The bottleneck.
        first = residual(channels, channels)
        attention = nn.Identity() if local else AttentionBlock(channels, head_channels, groups)
        self.middle_block = nn.ModuleList([first, attention, residual(channels, channels)])

        # The decoder.
        self.output_blocks = nn.ModuleList()
        for level, multiplier in reversed(list(enumerate(multipliers))):
            for block in range(blocks + 1):
                stage = nn.ModuleList([residual(channels + skips.pop(), base_channels * multiplier)])
                channels = base_channels * multiplier
                if level and block == blocks:
                    stage.append(residual(channels, channels, "up"))
                self.output_blocks.append(stage)

        self.out = nn.Sequential(
            norm(channels), nn.SiLU(), zero_module(make_convolution(dims, channels, out_channels, 3))
        )

    def forward(self, x: Tensor, gamma: Tensor, index: Tensor | None = None) -> Tensor:
        """Return the prediction; for the published networks, the noise.

        H and W must be multiples of `granularity`. `gamma` is (N,), as is `index`, which is given exactly if
        the network has `slice_index`.
        """
        if x.ndim != self.dims + 2:
            raise ValueError(f"a {self.dims}-D network takes images of {self.dims + 2} axes, not {x.ndim}")
        if x.shape[-1] % self.granularity or x.shape[-2] % self.granularity:
            size = f"{x.shape[-2]} x {x.shape[-1]}"
            raise ValueError(f"height and width must be multiples of {self.granularity}, not {size}")
        if not torch.is_grad_enabled():
            x = x.contiguous(memory_format=torch.channels_last if self.dims == 2 else torch.channels_last_3d)
        embedding = self._embed(gamma, index)
        h = x
        skips = []
        for stage in self.input_blocks:
            h = self._run_stage(stage, h, embedding)
            skips.append(h)
        h = self._run_stage(self.middle_block, h, embedding)
        for stage in self.output_blocks:
            h = self._run_stage(stage, torch.cat([h, skips.pop()], dim=1), embedding)
        norm, _, convolve = self.out
        return convolve(silu(norm(h)))

    def _embed(self, gamma: Tensor, index: Tensor | None) -> Tensor:
        embedding = self.cond_embed(sinusoidal_embedding(gamma, self.base_channels))
        if (self.channel_embed is None) != (index is None):
            raise ValueError(
                "the index of the slice is missing" if index is None else "this network takes no slice index"
            )
        if self.channel_embed is None or index is None:
            return embedding
        return torch.cat(
            [embedding, self.channel_embed(sinusoidal_embedding(index, self.base_channels))], dim=1
        )

    def _run_stage(self, stage: nn.Module, h: Tensor, embedding: Tensor) -> Tensor:
        for layer in stage.children():
            arguments = (h, embedding) if isinstance(layer, ResidualBlock) else (h,)
            h = call_layer(layer, self.checkpointing, *arguments)
        return h


def make_convolution(dims: int, in_channels: int, out_channels: int, size: int) -> nn.Conv2d | nn.Conv3d:
    """Return a convolution of the given number of dimensions that keeps the image size."""
    layer_class = nn.Conv2d if dims == 2 else nn.Conv3d
    return layer_class(in_channels, out_channels, size, padding=size // 2)


def sinusoidal_embedding(value: Tensor, channels: int) -> Tensor:
    """Return cosines, then sines, of a value times decreasing frequencies (arXiv 1706.03762).

    Maps (N,) to (N, channels), with frequencies ``exp(-ln(10000) * i / (channels / 2))``.
    """
    half = channels // 2
    frequencies = torch.exp(torch.arange(half, device=value.device) * (-math.log(10000.0) / half))
    angles = value.float()[:, None] * frequencies
    return torch.cat([angles.cos(), angles.sin()], dim=1)


class GroupNorm(nn.GroupNorm):
    """Group norm in float32, whatever the dtype of the input, optionally followed by a scale and a shift.

    On a CPU without autograd the moments are computed here, followed by one multiplication and addition per
    pixel: PyTorch's kernel for channels last sums sequentially in float32, and is off by 6e-6 at 256 x 256.
    """

    def forward(self, x: Tensor, modulation: tuple[Tensor, Tensor] | None = None) -> Tensor:
        """Return ``norm(x)``, or ``norm(x) * (1 + scale) + shift`` with scale and shift (N, C)."""
        ones = (1,) * (x.ndim - 2)  # to broadcast (N, C) over the spatial axes
        if torch.is_grad_enabled() or x.device.type != "cpu":
            h = F.group_norm(x.float(), self.num_groups, self.weight, self.bias, self.eps).to(x.dtype)
            if modulation is None:
                return h
            scale, shift = (factor.unflatten(1, (-1, *ones)).to(h.dtype) for factor in modulation)
            return torch.addcmul(shift, h, 1 + scale)

        # Fold the normalisation and the modulation into one weight and bias per channel.
        h = x.float()
        mean = self._group_means(h).unflatten(1, (-1, *ones))
        squares = F.mse_loss(h, mean.expand_as(h), reduction="none")  # (h - mean) ** 2 in one pass
        weight = self.weight * torch.rsqrt(self._group_means(squares) + self.eps)
        bias = self.bias - weight * mean.flatten(1)
        if modulation is not None:
            weight = weight * (1 + modulation[0])
            bias = bias * (1 + modulation[0]) + modulation[1]
        weight = weight.unflatten(1, (-1, *ones))
        bias = bias.unflatten(1, (-1, *ones))
        return torch.addcmul(bias, h, weight, out=squares).to(x.dtype)

    def _group_means(self, x: Tensor) -> Tensor:
        """Return the mean over the group of each channel, (N, C)."""
        channels = x.mean(tuple(range(2, x.ndim))).unflatten(1, (self.num_groups, -1))
        return channels.mean(2, keepdim=True).expand_as(channels).flatten(1)


class ChannelNorm(nn.LayerNorm):
    """Normalisation over the channels of each pixel, with the arguments of `GroupNorm.forward`."""

    def forward(self, x: Tensor, modulation: tuple[Tensor, Tensor] | None = None) -> Tensor:
        """Normalise (N, C, ...), then apply any scale and shift (N, C)."""
        h = super().forward(x.movedim(1, -1)).movedim(-1, 1)
        if modulation is None:
            return h
        ones = (1,) * (x.ndim - 2)
        scale, shift = (factor.unflatten(1, (-1, *ones)) for factor in modulation)
        return torch.addcmul(shift, h, 1 + scale)


class ResidualBlock(nn.Module):
    """Residual block scaled and shifted by the embedding, with optional resampling by 2 in the plane."""

    def __init__(
        self,
        dims: int,
        in_channels: int,
        out_channels: int,
        embedding_channels: int,
        norm: Callable[[int], nn.Module],
        dropout: float = 0.0,
        resampling: Resampling = "none",
    ) -> None:
        super().__init__()
        self.resampling = resampling
        self.in_layers = nn.Sequential(
            norm(in_channels), nn.SiLU(), make_convolution(dims, in_channels, out_channels, 3)
        )
        self.emb_layers = nn.Sequential(nn.SiLU(), nn.Linear(embedding_channels, 2 * out_channels))
        self.out_layers = nn.Sequential(
            norm(out_channels),
            nn.SiLU(),
            nn.Dropout(dropout),
            zero_module(make_convolution(dims, out_channels, out_channels, 3)),
        )
        self.skip_connection = (
            nn.Identity()
            if in_channels == out_channels
            else make_convolution(dims, in_channels, out_channels, 1)
        )

    def forward(self, x: Tensor, embedding: Tensor) -> Tensor:
        """Apply the block to images (N, C, ..., H, W), given an embedding (N, E)."""
        norm, _, convolve = self.in_layers
        h = silu(norm(x))
        if self.resampling == "down":
            h = convolve(downsample_by_two(h))
            x = downsample_by_two(x)
        elif self.resampling == "up":
            h = upsampled_convolution(h, convolve)
            x = upsample_by_two(x)
        else:
            h = convolve(h)
        norm, _, dropout, convolve = self.out_layers
        modulation = self.emb_layers(embedding).chunk(2, dim=1)
        h = convolve(dropout(silu(norm(h, modulation))))
        x = self.skip_connection(x)
        return x + h if torch.is_grad_enabled() else h.add_(x)


class AttentionBlock(nn.Module):
    """Self-attention over all pixels (and slices), with a residual connection.

    The channels are divided evenly among as many heads as possible of at least `head_channels`; a narrower
    block has one head.
    """

    def __init__(self, channels: int, head_channels: int, groups: int) -> None:
        super().__init__()
        self.heads = max((n for n in range(1, channels // head_channels + 1) if channels % n == 0), default=1)
        self.norm = GroupNorm(groups, channels)
        self.qkv = nn.Conv1d(channels, 3 * channels, 1)
        self.proj_out = zero_module(nn.Conv1d(channels, channels, 1))

    def forward(self, x: Tensor) -> Tensor:
        """Apply the block to an image (N, C, ...); heads are split before queries, keys and values."""
        tokens = self.norm(x).flatten(2).transpose(1, 2)  # (N, pixel, C)
        qkv = F.linear(tokens, self.qkv.weight[:, :, 0], self.qkv.bias)
        query, key, value = qkv.unflatten(2, (self.heads, -1)).transpose(1, 2).chunk(3, dim=3)  # per head
        attended = F.scaled_dot_product_attention(query, key, value).transpose(1, 2).flatten(2)
        attended = F.linear(attended, self.proj_out.weight[:, :, 0], self.proj_out.bias)
        return x + attended.transpose(1, 2).reshape(x.shape)


def downsample_by_two(x: Tensor) -> Tensor:
    """Average 2x2 pixels of (N, C, H, W) or (N, C, D, H, W)."""
    return F.avg_pool2d(x, 2) if x.ndim == 4 else F.avg_pool3d(x, (1, 2, 2))


def upsample_by_two(x: Tensor) -> Tensor:
    """Repeat every pixel 2x2 times in (N, C, H, W) or (N, C, D, H, W)."""
    return F.interpolate(x, scale_factor=(1.0,) * (x.ndim - 4) + (2.0, 2.0), mode="nearest")


def upsampled_convolution(x: Tensor, convolve: nn.Module) -> Tensor:
    """Return ``convolve(upsample_by_two(x))``, for a 2-D kernel of 3x3 with 4/9 of the multiplications.

    The repetition and the kernel together are one transposed convolution of stride 2, whose kernel of 4x4 is
    the sum of the four copies of the 3x3 kernel shifted by 0 or 1 along either axis.
    """
    if not isinstance(convolve, nn.Conv2d):
        return convolve(upsample_by_two(x))
    flipped = convolve.weight.flip(2, 3).transpose(0, 1)
    rows = F.pad(flipped, (0, 0, 0, 1)) + F.pad(flipped, (0, 0, 1, 0))
    kernel = F.pad(rows, (0, 1)) + F.pad(rows, (1, 0))
    return F.conv_transpose2d(x, kernel, convolve.bias, stride=2, padding=1)
