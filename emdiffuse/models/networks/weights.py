"""Read and write model weights, and read published checkpoints.

Nothing that is read is executed: weights are safetensors, and checkpoints are read by
`state_files`. See `models.description` for the files of a model.
"""

from functools import partial
from pathlib import Path

from safetensors import safe_open
from safetensors.torch import load_file, save_file
from torch import Tensor, nn

from emdiffuse.config.tasks import TASKS
from emdiffuse.core.networks.unet import UNet
from emdiffuse.models.description import (
    PUBLISHED_SCHEDULE,
    WEIGHTS_FILE,
    ModelDescription,
    Objective,
)
from emdiffuse.models.finite_weights import (
    invalid_weight_error,
    require_finite_weights,
    translate_read_errors,
)
from emdiffuse.models.networks.state_files import read_state_dict
from emdiffuse.models.saving import write_model
from emdiffuse.models.specs import UnetSpec
from emdiffuse.runtime.errors import ModelError
from emdiffuse.stores.provenance import SourceFile, file_sha256

SCHEDULE_BUFFERS = (
    "gammas",
    "sqrt_recip_gammas",
    "sqrt_recipm1_gammas",
    "posterior_log_variance_clipped",
    "posterior_mean_coef1",
    "posterior_mean_coef2",
)
"""Entries of a published checkpoint besides the network: its known noise schedule."""


def save_model(directory: Path | str, network: nn.Module, description: ModelDescription) -> None:
    """Write a network and its description as a model folder."""
    # cloned, because safetensors refuses tied weights
    weights = {
        name: tensor.detach().cpu().contiguous().clone() for name, tensor in network.state_dict().items()
    }
    write_model(Path(directory), partial(save_file, weights), description)


def load_weights(directory: Path | str, network: nn.Module, skip_prefix: tuple[str, ...] = ()) -> None:
    """Load the weights of a model into a network; all must be used, and none may be missing.

    Weights whose names begin with `skip_prefix` keep their current values.
    """
    path = Path(directory) / WEIGHTS_FILE
    with translate_read_errors(path):
        weights = load_file(path)
    require_finite_weights(path, buffers=any(not buffer.is_floating_point() for buffer in network.buffers()))
    loaded = {name: tensor for name, tensor in weights.items() if not name.startswith(skip_prefix)}
    kept = {name: tensor for name, tensor in network.state_dict().items() if name.startswith(skip_prefix)}
    _load_state(network, loaded | kept, path)


def require_weights(directory: Path | str, network: nn.Module) -> None:
    """Check names and shapes of a model's weights against a network, which may be on the device "meta".

    Only the header of the file is read, before the network of the description is allocated, so that an edited
    description cannot exhaust the memory.
    """
    path = Path(directory) / WEIGHTS_FILE
    with translate_read_errors(path), safe_open(path, framework="pt") as file:
        shapes = {name: tuple(file.get_slice(name).get_shape()) for name in file.keys()}  # noqa: SIM118
    _require_shapes(network, shapes, path)


def import_published(path: Path | str, task: str) -> tuple[UNet, ModelDescription]:
    """Read a published EMDiffuse checkpoint.

    The ``.pth`` file holds a state dict, possibly under the prefix ``denoise_fn.`` and with the buffers of
    the noise schedule. The network is returned in eval mode, on the CPU.
    """
    path = Path(path)
    if task not in TASKS:
        raise ModelError(f"{task!r} is not a task; the tasks are {', '.join(TASKS)}")
    weights = {
        name.removeprefix("denoise_fn."): tensor
        for name, tensor in read_state_dict(path).items()
        if name not in SCHEDULE_BUFFERS
    }
    spec = UnetSpec(in_channels=TASKS[task].published_channels, slice_index=TASKS[task].volumetric)
    network = UNet(**{name: value for name, value in spec if name != "architecture"})
    _load_state(network, weights, path)
    for name, tensor in weights.items():
        if not tensor.is_floating_point():
            raise invalid_weight_error(path, name, f"of type {tensor.dtype}")
        if not tensor.isfinite().all():
            raise invalid_weight_error(path, name, "NaN or infinite in places")
    description = ModelDescription(
        task=task,
        network=spec,
        objective=Objective(prediction="epsilon", schedule=PUBLISHED_SCHEDULE, clip=(-1.0, 1.0)),
        sources=(SourceFile(path=path.name, sha256=file_sha256(path)),),
        published_range=True,
    )
    return network.eval(), description


def _load_state(network: nn.Module, weights: dict[str, Tensor], path: Path) -> None:
    _require_shapes(network, {name: tuple(tensor.shape) for name, tensor in weights.items()}, path)
    network.load_state_dict(weights)


def _require_shapes(network: nn.Module, shapes: dict[str, tuple[int, ...]], path: Path) -> None:
    """Refuse weights that are missing, superfluous, or of another shape than the network's."""
    expected = {name: tuple(tensor.shape) for name, tensor in network.state_dict().items()}
    mismatches = {
        "missing": sorted(expected.keys() - shapes.keys()),
        "not used": sorted(shapes.keys() - expected.keys()),
        "with another shape": sorted(
            f"{name} {shapes[name]} instead of {expected[name]}"
            for name in expected.keys() & shapes.keys()
            if shapes[name] != expected[name]
        ),
    }
    if any(mismatches.values()):
        listed = "; ".join(
            f"{len(names)} {kind}, such as {names[0]}" for kind, names in mismatches.items() if names
        )
        raise ModelError(
            f"{path} does not contain the weights of this network ({listed}); use the task and `network` of "
            "its training",
            path,
        )
