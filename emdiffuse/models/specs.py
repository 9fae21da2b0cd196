"""Network specifications, as ``model.json`` stores them: everything needed to build a network.

The *native* network is emdiffuse's own, and the *published* U-Net is that of the EMDiffuse paper. A
*volumetric* task fills the gaps between the measured slices of a volume; the other tasks restore images.

`conditions` is the number of input images of a native network: 1 for an image, 3 for an image with its two
neighbouring slices, and 4 for the slices around a gap. A field that is declared with `added_field` is written
and hashed only if it differs from its default.
"""

from typing import Annotated, Literal

from pydantic import Field, JsonValue, model_validator

from emdiffuse.config import MAXIMUM_FACTOR
from emdiffuse.config.datasets import Thickness
from emdiffuse.config.models import BlindSpotRadius, BlockCount, ChannelCount, ChannelMultipliers
from emdiffuse.config.registry import COMPONENT_NAME_PATTERN
from emdiffuse.config.settings import Record, added_field
from emdiffuse.core.slice_grid import CONDITION_OFFSETS

TrainedFactor = Annotated[float, Field(ge=1, le=MAXIMUM_FACTOR)]
MEAN_FILTER_FIELDS = {"keep_periodic", "drop_faint"}
"""The fields of `MeanSpec` that switch on filters of its result."""
UNCERTAINTY_PREFIX = "uncertainty."
"""Prefix of the names of the uncertainty network's weights."""


class MeanSpec(Record):
    """A separate network for the posterior mean of images: arguments of `networks.mean.MeanNetwork`."""

    channels: ChannelCount = 32
    multipliers: ChannelMultipliers = (1, 2, 4)
    blocks: BlockCount = 2
    encoder_blocks: tuple[Literal[0] | BlockCount, ...] = added_field(())
    decoder_blocks: tuple[Literal[0] | BlockCount, ...] = added_field(())
    keep_periodic: bool = added_field(False)
    drop_faint: bool = added_field(False)
    """Has no effect; stored models have it, and it is part of their hash."""

    @model_validator(mode="after")
    def _check_levels(self) -> MeanSpec:
        for key in ("encoder_blocks", "decoder_blocks"):
            if len(getattr(self, key)) not in (0, len(self.multipliers)):
                raise ValueError(f"`{key}` must have one number for each level of `multipliers`")
        return self


class NativeSpec(Record):
    """The native network: arguments of `networks.native.NativeNetwork`.

    With `reverse_process`, the model is a `networks.reverse.ReverseNetwork`, whose sizes are those of `mean`.
    """

    architecture: Literal["native"] = "native"
    conditions: Literal[1, 3, 4] = 4
    channels: ChannelCount = 32
    multipliers: ChannelMultipliers = (1, 2, 4)
    blocks: BlockCount | tuple[BlockCount, ...] = 2
    residual_scale: float = Field(1.0, gt=0, le=100)
    factors: tuple[TrainedFactor, TrainedFactor] = (1, MAXIMUM_FACTOR)
    thickness: tuple[Thickness, Thickness] = (0.0, 1.0)
    blind_spot: tuple[BlindSpotRadius, BlindSpotRadius] | None = None
    mean: MeanSpec | None = added_field(None)
    uncertainty: bool = added_field(False)
    sees_removed: bool = added_field(False)
    reverse_process: bool = added_field(False)
    adapter_rank: int = added_field(0, ge=0, le=1024)
    detail_channels: int = added_field(0, ge=0, le=2048, multiple_of=8)

    @model_validator(mode="after")
    def _check_consistency(self) -> NativeSpec:
        if self.mean and (self.conditions > 1 or self.blind_spot):
            raise ValueError("`mean` is for networks that see one whole image")
        if self.reverse_process and not (self.mean and self.uncertainty):
            raise ValueError("`reverse_process` needs `mean` and `uncertainty`")
        if self.adapter_rank and not self.reverse_process:
            raise ValueError("`adapter_rank` needs `reverse_process`")
        if self.sees_removed and not (self.architecture == "native" and self.fits(volumetric=True)):
            raise ValueError("`sees_removed` is for native networks that fill gaps")
        if self.detail_channels and not (self.architecture == "native" and self.fits(volumetric=True)):
            raise ValueError("`detail_channels` is for native networks that fill gaps")
        if self.uncertainty and (self.architecture != "native" or self.blind_spot):
            raise ValueError("`uncertainty` is for native networks that learned from clean targets")
        if self.mean and len(self.mean.multipliers) > len(self.multipliers):
            raise ValueError("`mean` must have no more levels than the network beside it")
        if not isinstance(self.blocks, int) and len(self.blocks) != len(self.multipliers):
            raise ValueError("`blocks` must be one number, or one for each level of `multipliers`")
        for key in ("factors", "thickness"):
            low, high = getattr(self, key)
            if low > high:
                raise ValueError(f"`{key}` must list the lower number first")
        return self

    def fits(self, volumetric: bool) -> bool:
        """Return whether the network matches the images of a task."""
        return (self.conditions == len(CONDITION_OFFSETS)) == volumetric


class FirstNativeSpec(NativeSpec):
    """The arguments of `models.networks.first_network`."""

    architecture: Literal["native-0"] = "native-0"  # type: ignore[assignment]
    slots: Literal[1, 11] = 11


class LinearSpec(NativeSpec):
    """Linear interpolation, the baseline without weights; its sizes give it the tiles of `vemdiffuse`."""

    architecture: Literal["linear"] = "linear"  # type: ignore[assignment]


class PublishedSpec(Record):
    """What the published U-Net and its 3-D form share: arguments of `networks.unet.UNet`."""

    out_channels: Literal[1, 2] = 1
    base_channels: ChannelCount = 32
    multipliers: ChannelMultipliers = (1, 2, 4, 8)
    blocks: BlockCount = 2
    head_channels: ChannelCount = 32
    dropout: float = Field(0.0, ge=0, lt=1)


class UnetSpec(PublishedSpec):
    """The published U-Net: arguments of `networks.unet.UNet`."""

    architecture: Literal["unet"] = "unet"
    in_channels: Literal[2, 3]
    slice_index: bool = False

    def fits(self, volumetric: bool) -> bool:
        """Return whether the network matches the images of a task."""
        return self.slice_index == volumetric and self.in_channels == (3 if volumetric else 2)


class Unet3dSpec(PublishedSpec):
    """The 3-D U-Net: arguments of `networks.joint.JointNetwork`.

    Without a `residual_scale`, it is a plain `networks.unet.UNet` that generates whole slices from noise
    (`core.published.JointProcess`), as in stored models and with the published difficulty-aware loss.
    """

    architecture: Literal["unet3d"] = "unet3d"
    in_channels: Literal[4, 7] = 4
    dims: Literal[3] = 3
    residual_scale: float | None = added_field(None, gt=0, le=100)

    @model_validator(mode="after")
    def _check_channels(self) -> Unet3dSpec:
        if (self.in_channels == 7) != (self.residual_scale is not None):
            raise ValueError("`in_channels` must be 7 with a `residual_scale`, and 4 without")
        return self

    def fits(self, volumetric: bool) -> bool:
        """Return whether the network matches the images of a task."""
        return volumetric


class PluginSpec(Record):
    """A network that is known only by its registered name: see `networks.plugin`.

    `stride` and `halo` are copied from its class, so that a restoration can be planned without importing it.
    """

    architecture: Literal["plugin"] = "plugin"
    name: str = Field(pattern=COMPONENT_NAME_PATTERN)
    in_channels: Literal[1, 7]
    options: dict[str, JsonValue] = Field(default_factory=dict)
    stride: int = Field(ge=1, le=256)
    halo: int = Field(ge=0, le=1024)

    def fits(self, volumetric: bool) -> bool:
        """Return whether the network matches the images of a task."""
        return (self.in_channels > 1) == volumetric


NetworkSpec = Annotated[
    NativeSpec | FirstNativeSpec | LinearSpec | UnetSpec | Unet3dSpec | PluginSpec,
    Field(discriminator="architecture"),
]


def has_direct_mean(network: NetworkSpec) -> bool:
    """Return whether a network gives the posterior mean in one evaluation."""
    if isinstance(network, Unet3dSpec):
        return network.residual_scale is not None
    return isinstance(network, NativeSpec | PluginSpec)
