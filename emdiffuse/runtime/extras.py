"""Optional dependencies: the extras of the package, and the error if one is missing."""

import importlib
from importlib.util import find_spec
from types import ModuleType

from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.system import WINDOWS

EXTRAS: dict[str, tuple[str, ...]] = {
    "workflow": ("snakemake", "tensorboard"),
    "cluster": ("snakemake_executor_plugin_slurm", "submitit"),
    "formats": ("h5py", "hdf5plugin", "mrcfile", "nibabel", "nrrd", "rsciio"),
    "czi": ("pylibCZIrw",),
    "napari": ("napari",),
    "bioimageio": ("bioimageio.spec", "onnxscript"),
    "lpips": ("torchmetrics",),
    "bm3d": ("bm3d",),
    "pairs": ("torchvision",),
}
"""Extras of ``pyproject.toml``, and modules that indicate whether each is installed."""


def install_advice(extra: str) -> str:
    """Return how to install an extra; emdiffuse is installed from a clone, not from PyPI."""
    quote = '"' if WINDOWS else "'"  # cmd.exe knows no single quotes
    return f"run pip install {quote}.[{extra}]{quote} in your clone of emdiffuse"


def require(module: str, extra: str, purpose: str) -> ModuleType:
    """Import an optional module, or raise a `ConfigError` that explains how to install its extra.

    `purpose` begins the message, for example "Training on SLURM".
    """
    try:
        return importlib.import_module(module)
    except ModuleNotFoundError as error:
        if error.name is None or not module.startswith(error.name):
            raise  # the module is installed, but one of its dependencies is not
        raise ConfigError(f"{purpose} needs {module.partition('.')[0]}; {install_advice(extra)}") from None


def is_installed(module: str) -> bool:
    """Return whether a module exists, without importing it."""
    try:
        return find_spec(module) is not None
    except ModuleNotFoundError:  # the parent package is missing
        return False


def require_extra(extra: str, purpose: str) -> None:
    """Raise a `ConfigError` unless an extra is installed, without importing its modules."""
    for module in EXTRAS[extra]:
        if not is_installed(module):
            raise ConfigError(f"{purpose} needs {module}; {install_advice(extra)}")


def require_torchvision(purpose: str) -> None:
    """Raise `ConfigError` unless torchvision is installed and was built for this PyTorch."""
    try:
        importlib.import_module("torchvision")
    except ImportError, RuntimeError, OSError:  # "operator torchvision::nms does not exist"
        import torch

        _, _, build = torch.__version__.partition("+")
        index = f" --index-url https://download.pytorch.org/whl/{build}" if build else ""
        raise ConfigError(
            f"{purpose} needs torchvision, built like your PyTorch ({torch.__version__}); run pip install "
            f"--force-reinstall --no-deps torchvision{index}"
        ) from None
