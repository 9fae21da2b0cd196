"""Choose the process and the loss function for each kind of model.

A *process* defines how a network is trained and how it restores (see `core.process.Process`). Those of the
built-in networks are in `emdiffuse.core`; that of plug-in networks, which users supply, is defined here.
"""

from collections.abc import Callable

from torch import Tensor, nn

from emdiffuse.config import Training
from emdiffuse.config.registry import LOSSES
from emdiffuse.core.batch import Batch
from emdiffuse.core.flow import NativeProcess
from emdiffuse.core.networks.joint import JointNetwork
from emdiffuse.core.networks.native import NativeNetwork
from emdiffuse.core.networks.reverse import ReverseNetwork
from emdiffuse.core.networks.unet import UNet
from emdiffuse.core.objectives import masked_mse
from emdiffuse.core.process import Draws, NoiseSource, Process, SamplerSettings
from emdiffuse.core.published import JointProcess, PublishedProcess
from emdiffuse.core.reverse import ReverseProcess
from emdiffuse.models.description import ModelDescription
from emdiffuse.models.networks.plugin import PluginNetwork
from emdiffuse.models.specs import NativeSpec, PluginSpec, Unet3dSpec
from emdiffuse.runtime.errors import ConfigError

Loss = Callable[[Tensor, Tensor], Tensor]


def process_of(description: ModelDescription) -> Process:
    """Return the process of a model, given its description."""
    spec = description.network
    if isinstance(spec, PluginSpec):
        return DirectProcess()
    if isinstance(spec, NativeSpec) and spec.reverse_process:
        return ReverseProcess(spec.residual_scale)
    if isinstance(spec, NativeSpec):
        return NativeProcess(spec.residual_scale, blind_spot=spec.blind_spot)
    if isinstance(spec, Unet3dSpec) and spec.residual_scale:
        return NativeProcess(spec.residual_scale)
    process_class = JointProcess if isinstance(spec, Unet3dSpec) else PublishedProcess
    return process_class(difficulty_map=spec.out_channels == 2)


def new_process(network: nn.Module, training: Training, noisy: bool = False) -> Process:
    """Return the process for training a new network; with `noisy` targets, it trains only the mean."""
    if isinstance(network, PluginNetwork):
        return DirectProcess()
    mean_fraction = 1.0 if noisy else training.mean_share
    is_even = training.loss == "even"
    if isinstance(network, ReverseNetwork):
        return ReverseProcess(network.residual_scale, mean_fraction, even=is_even)
    if isinstance(network, NativeNetwork):
        return NativeProcess(network.residual_scale, mean_fraction, network.blind_spot, even=is_even)
    if isinstance(network, JointNetwork):
        return NativeProcess(network.residual_scale, mean_fraction)
    process_class = JointProcess if isinstance(network, UNet) and network.dims == 3 else PublishedProcess
    return process_class(difficulty_map=training.loss == "difficulty")


class DirectProcess:
    """The process of plug-in networks: regression from the condition to the target, without noise."""

    def example(self, batch: Batch, target: Tensor, draws: Draws) -> tuple[tuple[Tensor, ...], Tensor]:
        """Return the network's arguments and its target output for training; no noise is drawn."""
        return tuple(batch), target

    def loss(self, output: Tensor, wanted: Tensor) -> Tensor:
        """Return the mean squared error."""
        return masked_mse(output, wanted)

    def sample(
        self, network: nn.Module, batch: Batch, sampler: SamplerSettings, white: NoiseSource
    ) -> Tensor:
        """Return the mean, as a plug-in network draws no random samples."""
        return self.mean(network, batch)

    def mean(self, network: nn.Module, batch: Batch) -> Tensor:
        """Return the network's output."""
        restored: Tensor = network(*batch)
        return restored


def loss_function(name: str, process: Process) -> Loss:
    """Return the training loss: the process's own version of a built-in loss, or that of a plug-in.

    A plug-in receives output and target as float32 images (N, 1, H, W). Absent slices are left out, and
    pixels without a target are zero in both.
    """
    if name in LOSSES.built_in:
        return process.loss
    function = LOSSES.load(name)

    def loss(output: Tensor, target: Tensor) -> Tensor:
        # Make each slice a separate image. A target is NaN where it is unknown.
        output, target = (images.flatten(0, -3)[:, None].float() for images in (output, target))
        known = ~target.isnan()
        present = known.flatten(1).any(1)
        value = function((output * known)[present], target.nan_to_num(0.0)[present])
        if not isinstance(value, Tensor) or value.ndim:
            raise ConfigError(f"the loss '{name}' must return a tensor with a single number; take its mean")
        return value

    return loss
