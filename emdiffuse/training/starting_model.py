"""Which models can be fine-tuned, and which settings of the network their weights require."""

from collections.abc import Iterator
from typing import Any

from emdiffuse.config import Model, Network
from emdiffuse.config.models import MeanNetwork
from emdiffuse.config.shipped import model_folder, retired_model_named
from emdiffuse.models.description import DESCRIPTION_FILE, read_description
from emdiffuse.models.specs import (
    FirstNativeSpec,
    LinearSpec,
    MeanSpec,
    NativeSpec,
    Unet3dSpec,
    UnetSpec,
)
from emdiffuse.runtime.errors import ConfigError


def inherited_network_settings(start: str) -> dict[str, Any]:
    """Return the section `network` that fits the weights of the model that ``--model`` names."""
    spec = read_description(model_folder(start)).network
    if isinstance(spec, LinearSpec):
        raise ConfigError("--model linear: this baseline has no weights to adapt; use `--model vemdiffuse`")
    if isinstance(spec, FirstNativeSpec):
        raise ConfigError(
            f"--model {start}: models of this early version restore, but train no further; start from a "
            "pretrained model, or train a new one"
        )
    if not isinstance(spec, NativeSpec | UnetSpec | Unet3dSpec):
        raise ConfigError(
            f"--model {start}: the network of a plug-in cannot be adapted by this command; fine-tune it "
            "with `init_from` in a configuration"
        )
    return {
        "architecture": spec.architecture,
        "channels": spec.channels if isinstance(spec, NativeSpec) else spec.base_channels,
        **spec.model_dump(
            mode="json",
            include={"multipliers", "blocks", "mean", "detail_channels"},
            exclude={"mean": MeanSpec.model_fields.keys() - MeanNetwork.model_fields.keys()},
        ),
    }


def width_notices(model: Model, name: str) -> Iterator[str]:
    """Yield a warning for each width that fine-tuning ignores, because the starting model has another."""
    start = model.training.init_from
    if not start or retired_model_named(start):  # a stopped training continues without that model
        return
    if not (model_folder(start) / DESCRIPTION_FILE).is_file():  # it is still to be made
        return
    spec = read_description(model_folder(start)).network
    if not isinstance(spec, NativeSpec | UnetSpec | Unet3dSpec):
        return
    inherited = Network(**inherited_network_settings(start))
    for key in ("channels", "multipliers", "detail_channels"):
        # Warn only if the user's value is neither that of the starting model nor the default.
        if getattr(model.network, key) not in (getattr(inherited, key), getattr(Network(), key)):
            yield (
                f"models.{name}.network.{key} has no effect, as fine-tuning keeps the width of '{start}'; to "
                "train a network of this width from scratch, set `training.init_from: null`"
            )
