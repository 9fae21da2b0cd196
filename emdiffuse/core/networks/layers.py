"""Layers of the native network: its U-Net (the *trunk*), and the *head* that derives each slice from that.

Conventions
-----------
* The layout is channels last, which is fastest for convolutions and norms. Without autograd, activations are
  overwritten.
* Normalisation is local: over the channels of a pixel (Ba et al. 2016, arXiv 1607.06450).
"""

from collections.abc import Sequence

import torch
import torch.nn.functional as F
from torch import Tensor, nn
from torch.utils.checkpoint import checkpoint

from emdiffuse.core.boxes import round_up_to_multiple

CPU_CHUNK_ACTIVATIONS = 2**17
"""Number of activations that the head computes at a time on a CPU. Four times as many took up to a fifth
longer."""


def is_cpu_inference(x: Tensor) -> bool:
    """Return whether this is eager inference on a CPU, where branching on values is safe and cheap."""
    is_recorded = torch.is_grad_enabled() or torch.compiler.is_compiling()
    return x.device.type == "cpu" and not is_recorded


def zero_module[LayerType: nn.Module](layer: LayerType) -> LayerType:
    """Set the weights of a layer to zero, so that a new residual branch adds nothing."""
    for parameter in layer.parameters():
        nn.init.zeros_(parameter)
    return layer


def call_layer(layer: nn.Module, checkpointing: bool, *arguments: Tensor | None) -> Tensor:
    """Call a layer; with `checkpointing`, the backward pass recomputes its activations (arXiv 1604.06174)."""
    recompute = checkpointing and torch.is_grad_enabled()
    out: Tensor = checkpoint(layer, *arguments, use_reentrant=False) if recompute else layer(*arguments)
    return out


def silu(x: Tensor) -> Tensor:
    """Apply the sigmoid linear unit; overwrite `x` if autograd does not need it."""
    return F.silu(x, inplace=not torch.is_grad_enabled())


def add_in_place(x: Tensor, y: Tensor) -> Tensor:
    """Return x + y; overwrite `x` if autograd does not need it."""
    return x + y if torch.is_grad_enabled() else x.add_(y)


def select_examples(x: Tensor, indices: Tensor) -> Tensor:
    """Return ``x[indices]`` in channels-last layout; plain indexing would copy channel by channel."""
    return x.permute(0, 2, 3, 1)[indices].permute(0, 3, 1, 2)


def space_to_depth(x: Tensor) -> Tensor:
    """Turn 2 x 2 pixels into channels: (N, C, H, W) to (N, 4 C, H / 2, W / 2), channels last."""
    if is_cpu_inference(x) and x.dtype == torch.float32 and x.is_contiguous() and not x.storage_offset() % 2:
        # Moving two adjacent pixels as one 64-bit word is up to four times as fast.
        pairs = x.view(torch.int64).unflatten(2, (-1, 2)).permute(0, 2, 4, 1, 3)  # (N, H / 2, W / 2, C, 2)
        return pairs.contiguous().flatten(3).view(torch.float32).permute(0, 3, 1, 2)
    squares = x.unflatten(3, (-1, 2)).unflatten(2, (-1, 2))  # (N, C, H / 2, 2, W / 2, 2)
    planes = squares.permute(0, 1, 3, 5, 2, 4).flatten(1, 3)  # twice as fast as `F.pixel_unshuffle`
    return planes.contiguous(memory_format=torch.channels_last)


def depth_to_space(x: Tensor) -> Tensor:
    """Undo `space_to_depth`; faster from channels last than `F.pixel_shuffle`."""
    count, channels, height, width = x.shape
    split = x.unflatten(1, (channels // 4, 2, 2)).permute(0, 1, 4, 2, 5, 3)  # (N, C / 4, H, 2, W, 2)
    return split.reshape(count, channels // 4, 2 * height, 2 * width)


def halve(x: Tensor) -> Tensor:
    """Average each 2 x 2 pixels of (N, C, H, W); this gives the bits of `F.avg_pool2d`, faster on a CPU."""
    upper, lower = x[:, :, ::2], x[:, :, 1::2]
    return (upper[..., ::2] + upper[..., 1::2] + lower[..., ::2] + lower[..., 1::2]) / 4


class PixelNorm(nn.Module):
    """Normalisation over the channels of each pixel, with a learned scale."""

    def __init__(self, channels: int) -> None:
        super().__init__()
        self.weight = nn.Parameter(torch.ones(channels))

    def forward(
        self, x: Tensor, modulation: tuple[Tensor, Tensor] | None = None, overwrite: bool = False
    ) -> Tensor:
        """Normalise (N, C, H, W) to unit mean square, then apply any scale and shift (N, C, 1, 1).

        Trailing channels that are zero may be left out. With `overwrite`, x may be changed in place, which is
        faster.
        """
        norm = torch.linalg.vector_norm(x, dim=1, keepdim=True, dtype=torch.float32)
        gain = norm.square().div_(len(self.weight)).add_(1e-6).rsqrt_()  # 1 / root mean square
        h = x.float().mul_(gain) if overwrite and is_cpu_inference(x) else x * gain
        weight = self.weight[: x.shape[1], None, None]
        out = None if torch.is_grad_enabled() else h
        if modulation is None:
            return torch.mul(h, weight, out=out)
        scale, shift = modulation
        return torch.addcmul(shift, h, weight * (1 + scale), out=out)


class NativeBlock(nn.Module):
    """Two 3 x 3 convolutions around a scale and shift from the embedding."""

    def __init__(self, channels: int, out_channels: int, embedding: int) -> None:
        super().__init__()
        self.norm1 = PixelNorm(channels)
        self.norm2 = PixelNorm(out_channels)
        self.conv1 = nn.Conv2d(channels, out_channels, 3, padding=1)
        self.conv2 = nn.Conv2d(out_channels, out_channels, 3, padding=1)
        self.affine = zero_module(nn.Linear(embedding, 2 * out_channels))
        self.skip = nn.Conv2d(channels, out_channels, 1) if channels != out_channels else nn.Identity()
        nn.init.zeros_(self.conv2.weight)

    def forward(self, x: Tensor, embedding: Tensor) -> Tensor:
        """Map x (N, C, H, W) to (N, C', H, W); trailing channels that are zero may be left out."""
        h = _convolve(self.conv1, silu(self.norm1(x)))
        scale, shift = self.affine(embedding)[:, :, None, None].chunk(2, dim=1)
        h = self.conv2(silu(self.norm2(h, (scale, shift), overwrite=True)))
        if isinstance(self.skip, nn.Conv2d):
            return _add_pointwise(h, self.skip, x)
        if x.shape[1] < h.shape[1]:
            x = F.pad(x, (0, 0, 0, 0, 0, h.shape[1] - x.shape[1]))  # append the omitted zero channels
        return add_in_place(h, x)


def _convolve(layer: nn.Conv2d, x: Tensor) -> Tensor:
    """Apply a convolution, treating missing trailing input channels as zero."""
    if x.shape[1] < layer.in_channels:
        return F.conv2d(x, layer.weight[:, : x.shape[1]], layer.bias, padding=layer.padding)
    out: Tensor = layer(x)
    return out


def _add_pointwise(h: Tensor, layer: nn.Conv2d, x: Tensor) -> Tensor:
    """Return h plus a 1 x 1 convolution of x; in inference on a CPU, the sum is computed in place."""
    if not is_cpu_inference(x) or torch.is_autocast_enabled("cpu"):
        return add_in_place(h, _convolve(layer, x))
    assert layer.bias is not None
    h = h.contiguous(memory_format=torch.channels_last)
    weight = layer.weight[:, : x.shape[1], 0, 0]
    _pixel_matrix(h).addmm_(_pixel_matrix(x), weight.T).add_(layer.bias)
    return h


def _pixel_matrix(x: Tensor) -> Tensor:
    """Reshape (N, C, H, W) to (N H W, C); this is a view if the channels are last."""
    return x.permute(0, 2, 3, 1).flatten(0, 2)


def build_levels(
    widths: Sequence[int], depths: Sequence[int], embedding: int
) -> tuple[nn.ModuleList, nn.ModuleList]:
    """Return the encoder and the decoder of a U-Net.

    * widths: the number of channels of each level, finest first.
    * depths: the number of blocks of each level.
    * embedding: the size of the embedding that modulates the blocks.
    """
    down = nn.ModuleList()
    up = nn.ModuleList()
    for level, width in enumerate(widths):
        if level:
            down.append(nn.Conv2d(widths[level - 1], width, 2, stride=2))
        down.extend(NativeBlock(width, width, embedding) for _ in range(depths[level]))
    for level, width in reversed(list(enumerate(widths))):
        skip = width if level < len(widths) - 1 else 0
        up.append(NativeBlock(width + skip, width, embedding))
        up.extend(NativeBlock(width, width, embedding) for _ in range(depths[level] - 1))
        if level:
            up.append(nn.ConvTranspose2d(width, widths[level - 1], 2, stride=2))
    return down, up


def run_levels(
    down: nn.ModuleList, up: nn.ModuleList, h: Tensor, embedding: Tensor, checkpointing: bool = False
) -> Tensor:
    """Run the layers of `build_levels` on features (N, C, H, W), which keep their shape."""
    skips = []
    for layer in (*down, *up):
        if isinstance(layer, NativeBlock):
            h = call_layer(layer, checkpointing, h, embedding)
        elif isinstance(layer, nn.Conv2d):  # one level down
            skips.append(h)
            h = layer(h)
        else:  # one level up
            h = torch.cat([layer(h), skips.pop()], 1)
    return h


class DetailPath(nn.Module):
    """A narrow path for the fine detail of the input, around a trunk that sees it binned.

    * inputs, noisy_inputs: the channels of the condition and of the noisy slices.
    * trunk_inputs, trunk_outputs: the channels with which the trunk begins and ends.
    """

    def __init__(
        self,
        inputs: int,
        noisy_inputs: int,
        channels: int,
        trunk_inputs: int,
        trunk_outputs: int,
        embedding: int,
    ) -> None:
        super().__init__()
        self.entry = nn.Conv2d(inputs, channels, 3, padding=1)
        self.narrow = zero_module(nn.Conv2d(channels, trunk_inputs, 2, stride=2, bias=False))
        self.noisy_entry = zero_module(nn.Conv2d(noisy_inputs, channels, 1, bias=False))
        self.norm = PixelNorm(trunk_outputs)
        self.widen = nn.ConvTranspose2d(trunk_outputs, channels, 2, stride=2)
        self.block = NativeBlock(channels, channels, embedding)

    def encode(self, condition: Tensor) -> tuple[Tensor, Tensor]:
        """Return the fine features of a condition, and what they add to the input of the trunk.

        The last channels of the condition may be left out.
        """
        fine = _convolve(self.entry, condition)
        return fine, self.narrow(F.silu(fine))

    def forward(self, features: Tensor, fine: Tensor, noisy: Tensor | None, embedding: Tensor) -> Tensor:
        """Join the trunk's features (N, C, H, W) with the fine ones and any noisy slices, twice as large."""
        h = add_in_place(self.widen(self.norm(features)), fine)
        h = h if noisy is None else add_in_place(h, self.noisy_entry(noisy))
        out: Tensor = self.block(h, embedding)
        return out


class Bypass(nn.Module):
    """A weighted sum of input images, which carries their finest detail past the trunk. It starts at zero.

    The weight of an image depends on the position of the slice, and on a gate that the trunk sets locally.
    """

    def __init__(self, images: int, channels: int, embedding: int) -> None:
        super().__init__()
        self.gates = zero_module(nn.Conv2d(channels, images, 1))
        self.weights = zero_module(nn.Linear(embedding, images))

    def forward(self, images: Tensor, features: Tensor, embedding: Tensor) -> Tensor:
        """Mix the first K images (N, K, H, W) into slices (N, D, H, W), given their embedding (N, D, E)."""
        count = images.shape[1]
        assert self.gates.bias is not None
        # Unlike the convolution, a matrix product gives the channels-first layout of the images.
        weight = self.gates.weight[:count, :, 0, 0].expand(features.shape[0], -1, -1)
        logits = torch.baddbmm(self.gates.bias[:count, None], weight, features.flatten(2))  # (N, K, pixel)
        gates = F.interpolate(2 * logits.sigmoid().unflatten(2, features.shape[2:]), scale_factor=2)  # 0 to 2
        return torch.einsum("ndk,nkhw->ndhw", self.weights(embedding)[..., :count], gates * images)


class Head(nn.Module):
    """Head that derives slices from the trunk's features: a convolution, scaled and shifted by position."""

    def __init__(self, channels: int, embedding: int) -> None:
        super().__init__()
        self.norm = PixelNorm(channels)
        self.affine = nn.Linear(embedding, 2 * channels)
        self.own = nn.Conv2d(4, channels, 3, padding=1, bias=False)
        self.exit = zero_module(nn.Conv2d(channels, 4, 1))

    def forward(self, features: Tensor, noisy: Tensor | None, embedding: Tensor, gaps: Tensor) -> Tensor:
        """Return P slices (P, 4, H, W), whose channels are 2 x 2 pixels, from the features of N gaps.

        * features: (N, C, H, W), from the trunk.
        * noisy: (P, 4, H, W), the noisy slices; None at pure noise.
        * embedding: (P, E), which encodes the level and the position.
        * gaps: (P,), the index of each slice's gap.
        """
        h = self.norm(features)
        scale, shift = self.affine(embedding)[:, :, None, None].chunk(2, dim=1)
        if len(features) == 1 and noisy is None and is_cpu_inference(h):
            return self._forward_in_chunks(h, 1 + scale, shift)
        if len(features) == 1 and not torch.compiler.is_exporting():  # all slices are of one gap
            h = torch.addcmul(shift, h, 1 + scale)
        else:
            h = select_examples(h, gaps)
            h = torch.addcmul(shift, h, 1 + scale, out=None if torch.is_grad_enabled() else h)
        h = h if noisy is None else add_in_place(h, self.own(noisy))
        out: Tensor = self.exit(silu(h))
        return out

    def _forward_in_chunks(self, h: Tensor, gain: Tensor, shift: Tensor) -> Tensor:
        """Return the slices of one gap, a few pixels at a time, so that their features stay in the cache."""
        assert self.exit.bias is not None
        gain = gain.flatten(2).mT  # (P, 1, C), like the shift
        shift = shift.flatten(2).mT
        weight = self.exit.weight.flatten(1).expand(len(gain), -1, -1)  # (P, 4, C)
        # The number of pixels in a chunk is a multiple of 32, and so of any SIMD width.
        chunk_size = round_up_to_multiple(1 + CPU_CHUNK_ACTIVATIONS // gain.numel(), 32)
        chunks = []
        for pixels in _pixel_matrix(h).split(chunk_size):
            features = silu(torch.addcmul(shift, pixels, gain))  # (P, pixel, C)
            chunks.append(torch.bmm(weight, features.mT))
        return torch.cat(chunks, 2).add_(self.exit.bias[:, None]).view(len(gain), -1, *h.shape[2:])
