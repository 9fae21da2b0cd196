"""The adapter between a plug-in's network, which maps images to images, and the batches of emdiffuse.

A *plug-in* is a network that the user supplies. A *gap* is the space between two measured ("real") slices of
a volume, in which up to D slices are restored.

Conventions
-----------
* The network is built as ``Network(in_channels, **options)`` and maps (N, in_channels, H, W) to the restored
  images (N, 1, H, W). Intensities are scaled to [-1, 1].
* Channel 0 is always the plain estimate: the noisy image, the enlarged image, or the linear interpolation.
* For a gap, six channels follow: the four real slices around it, the position of the slice from 0 to 1, and
  the reciprocal of the anisotropy factor. Every slice of a gap is a separate image of the batch.
"""

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from emdiffuse.config.registry import NETWORKS
from emdiffuse.core.batch import plain_estimate
from emdiffuse.models.specs import PluginSpec
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.result_warnings import warn_of_result
from emdiffuse.stores.provenance import Provenance, raw_file_provenance


class PluginNetwork(nn.Module):
    """A registered network, called with the fields of a `core.batch.Batch`."""

    def __init__(self, spec: PluginSpec) -> None:
        super().__init__()
        self.name = spec.name
        self.stride = spec.stride
        constructor = NETWORKS.load(spec.name)
        try:
            self.body = constructor(spec.in_channels, **spec.options)
        except TypeError as error:
            raise ConfigError(
                f"the network '{spec.name}' cannot be built ({error}); its constructor must accept "
                "`in_channels` and the keys of `network.options`"
            ) from None
        if not isinstance(self.body, nn.Module):
            raise ConfigError(
                f"the network '{spec.name}' is not a torch.nn.Module; derive it from that class"
            )

    def forward(self, condition: Tensor, positions: Tensor, factor: Tensor, thickness: Tensor) -> Tensor:
        """Return the restored slices (N, D, H, W).

        * condition: (N, C, H, W), one image or the four real slices around each gap.
        * positions: (N, D), of the slices in their gaps. NaN marks an absent slice, in a gap with fewer than
          D; such a slice keeps the plain estimate.
        * factor: (N,), the anisotropy factors.
        """
        plain = plain_estimate(condition, positions)
        if condition.shape[1] == 1:
            return self._restore(plain)

        # Make each present slice a separate image, with its position and factor as constant planes.
        gap, index = (~positions.isnan()).nonzero(as_tuple=True)
        scalars = torch.stack([positions[gap, index], 1 / factor[gap]], 1)  # (slices, 2)
        planes = scalars[:, :, None, None].expand(-1, -1, *plain.shape[2:])  # (slices, 2, H, W)
        restored = self._restore(torch.cat([plain[gap, index, None], condition[gap], planes], 1))
        return plain.index_put((gap, index), restored[:, 0])

    def _restore(self, images: Tensor) -> Tensor:
        """Call the network on images that are padded to a multiple of its stride."""
        height, width = images.shape[2:]
        padded = F.pad(images, (0, -width % self.stride, 0, -height % self.stride), mode="replicate")
        output = self.body(padded)
        expected = (len(padded), 1, *padded.shape[2:])
        if not isinstance(output, Tensor) or output.shape != expected:
            actual = tuple(output.shape) if isinstance(output, Tensor) else f"a {type(output).__name__}"
            raise ConfigError(
                f"the network '{self.name}' returns {actual} for an input of {tuple(padded.shape)}; it must "
                f"return a tensor of {expected}"
            )
        return output[:, :, :height, :width].to(images.dtype)


def warn_if_edited(spec: PluginSpec, training: Provenance | None, name: str | None) -> None:
    """Warn if the source file of a plug-in network has changed since the model was trained."""
    file = NETWORKS.tracked_file(spec.name)
    # The provenance of the training run lists the hashes of the raw files that it depended on.
    recorded = {link.hash for link in training.inputs if link.stage == "raw"} if training else set()
    if file and recorded and raw_file_provenance(file).hash not in recorded:
        warn_of_result(
            file,
            f"this plug-in has changed since {name or 'the model'} was trained, so the results may be wrong; "
            "restore the file, or train the model again",
            extra={"about_model": True},  # shown even where the messages of small restorations are hidden
        )


def plugin_spec(name: str, volumetric: bool, options: dict[str, object]) -> PluginSpec:
    """Return the description of a registered network, with the stride and halo that its class declares."""
    constructor = NETWORKS.load(name)
    stride, halo = (getattr(constructor, key, None) for key in ("stride", "halo"))
    try:
        return PluginSpec(
            name=name, in_channels=7 if volumetric else 1, options=options, stride=stride, halo=halo
        )
    except ValueError:
        raise ConfigError(
            f"the network '{name}' has stride {stride} and halo {halo}; give its class the attributes "
            "`stride` (1 to 256) and `halo` (0 to 1024), in pixels"
        ) from None
