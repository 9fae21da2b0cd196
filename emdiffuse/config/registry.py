"""The registry of networks and losses, for the built-in ones and for plug-ins, which users write.

Conventions
-----------
* A name is built in, registered by a decorator, or provided by an entry point of an installed package.
* Nothing is imported until a name is loaded, so that a configuration can be checked without PyTorch.
* Only files that the user names are executed: those of a model's `plugins`, and those in `PLUGINS_VARIABLE`,
  through which the workflow passes them to its jobs. A saved model records only the name of its
  network, and never a path.

The contract of a plug-in is described in ``docs/how-to/plug-ins.md``.
"""

import hashlib
import os
import pkgutil
import sys
import traceback
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from importlib.util import find_spec, module_from_spec, spec_from_file_location
from pathlib import Path
from typing import Any

from emdiffuse.runtime.errors import ConfigError, EmdiffuseError

PLUGINS_VARIABLE = "EMDIFFUSE_PLUGINS"
"""Environment variable with the paths of plug-in files, separated as in ``PATH``."""
PLUGIN_MODULE_PREFIX = "emdiffuse_plugin_"
"""Start of the module name under which a plug-in file is imported."""
COMPONENT_NAME_PATTERN = r"^[\w.+-]{1,80}$"


@dataclass(frozen=True)
class ArchitectureSupport:
    """The settings that a network architecture supports.

    * keys: the optional keys of a model that apply to it.
    * losses: the built-in losses that its diffusion process implements; any loss of a plug-in also works.
    * channel_multiple: the number of which `network.channels` must be a multiple.
    * restores_whole_gaps: whether it restores all slices of a gap together, and so needs a fixed anisotropy
      factor.
    """

    keys: frozenset[str]
    losses: tuple[str, ...] = ("mse",)
    channel_multiple: int = 8
    restores_whole_gaps: bool = False


_SIZE_KEYS = frozenset(f"network.{key}" for key in ("channels", "multipliers", "blocks", "checkpointing"))
_UNET = ArchitectureSupport(
    _SIZE_KEYS | {"network.dropout"}, losses=("mse", "difficulty"), channel_multiple=16
)
ARCHITECTURES = {
    "native": ArchitectureSupport(
        _SIZE_KEYS
        | {"network.mean", "network.reverse_process", "patches.restored_planes"}
        | {"network.detail_channels", "patches.sections", "training.uncertainty_share"},
        losses=("mse", "even"),
    ),
    "unet": replace(_UNET, keys=_UNET.keys | {"patches.published_range", "patches.measured_planes"}),
    "unet3d": replace(_UNET, restores_whole_gaps=True),
}
PLUGIN_ARCHITECTURE = ArchitectureSupport(frozenset({"network.options"}))


class Registry:
    """A collection of classes or functions that are looked up by name.

    * kind: what it holds, "network" or "loss", for messages.
    * group: the entry-point group in which installed packages add more.
    * built_in: the ``module:attribute`` of each built-in name, written as in an entry point.
    """

    def __init__(self, kind: str, group: str, built_in: Mapping[str, str]) -> None:
        self.kind = kind
        self.group = group
        self.built_in = built_in
        self._registered: dict[str, Callable[..., Any]] = {}

    def register[ComponentType: Callable[..., Any]](
        self, name: str
    ) -> Callable[[ComponentType], ComponentType]:
        """Return a decorator that registers a class or function under a name."""
        if not isinstance(name, str) or name in self.built_in:
            raise ConfigError(
                f'give the {self.kind} a name of its own, as in `@register_{self.kind}("mine")`'
            )

        def decorator(value: ComponentType) -> ComponentType:
            # The same module may register a name again, but another one may not.
            if self._registered.get(name, value).__module__ != value.__module__:
                raise ConfigError(f"two plug-ins register a {self.kind} named '{name}'; rename one of them")
            self._registered[name] = value
            return value

        return decorator

    def is_available(self, name: str) -> bool:
        """Return whether a name is available without importing a plug-in file."""
        return name in self.built_in or name in self._registered or name in self._entry_points()

    def load(self, name: str) -> Callable[..., Any]:
        """Return the class or function with this name, importing it if necessary."""
        if name not in self.built_in:
            import_plugins(plugin_files())
        if name in self._registered:
            return self._registered[name]
        target = self.built_in.get(name) or self._entry_points().get(name)
        if target is None:
            raise ConfigError(self.unknown_name_message(name))
        try:
            value: Callable[..., Any] = pkgutil.resolve_name(target)
        except (ImportError, AttributeError) as error:
            raise ConfigError(
                f"the {self.kind} '{name}' cannot be imported from {target} ({error}); reinstall its package"
            ) from None
        return value

    def unknown_name_message(self, name: str) -> str:
        """Return the message for an unknown name."""
        known = ", ".join(dict.fromkeys([*self.built_in, *self._registered, *self._entry_points()]))
        return (
            f"there is no {self.kind} '{name}' (known: {known}); correct the name, install its plug-in, or "
            f"name the plug-in's file in the model's `plugins` or in the variable {PLUGINS_VARIABLE}"
        )

    def installed_file(self, name: str) -> Path | None:
        """Return the source file behind an entry point, or None if the name does not come from one."""
        target = None if name in self.built_in else self._entry_points().get(name)
        try:
            spec = find_spec(target.partition(":")[0]) if target else None
        except ImportError:  # `load` reports it
            return None
        return Path(spec.origin) if spec and spec.origin and spec.has_location else None

    def tracked_file(self, name: str) -> Path | None:
        """Return the plug-in file or the installed module that defines a loaded name, if there is one.

        These are the files that a training run records among its inputs.
        """
        module = getattr(self._registered.get(name), "__module__", "")
        if module.startswith(PLUGIN_MODULE_PREFIX):
            return Path(str(sys.modules[module].__file__))
        return self.installed_file(name)

    def _entry_points(self) -> dict[str, str]:
        from importlib.metadata import entry_points  # slow, and rarely needed

        return {entry.name: entry.value for entry in entry_points(group=self.group)}


NETWORKS = Registry(
    "network",
    "emdiffuse.networks",
    {
        "native": "emdiffuse.core.networks.native:NativeNetwork",
        "unet": "emdiffuse.core.networks.unet:UNet",
        "unet3d": "emdiffuse.core.networks.unet:UNet",
    },
)
LOSSES = Registry(
    "loss",
    "emdiffuse.losses",
    {
        "mse": "emdiffuse.core.objectives:masked_mse",
        "difficulty": "emdiffuse.core.objectives:difficulty_aware_loss",
        "even": "emdiffuse.core.flow:noise_balanced_loss",
    },
)
PRETRAINING = Registry("part of the pretraining", "emdiffuse.pretraining", {})
"""The code behind the keys that only our own pretraining uses, which the repository has as a plug-in."""


def plugin_files() -> list[str]:
    """Return the plug-in files that the environment names."""
    return [file for file in os.environ.get(PLUGINS_VARIABLE, "").split(os.pathsep) if file]


def announce_plugins(files: Iterable[str]) -> None:
    """Make plug-in files available to this process and to those that it starts, without importing them."""
    if paths := [str(Path(file).resolve()) for file in files]:
        os.environ[PLUGINS_VARIABLE] = os.pathsep.join(dict.fromkeys([*plugin_files(), *paths]))


def import_plugins(files: Iterable[str]) -> None:
    """Import plug-in files, each once per process."""
    for path in (Path(file).resolve() for file in files):
        name = f"{PLUGIN_MODULE_PREFIX}{hashlib.sha256(os.fsencode(path)).hexdigest()[:12]}"
        if name in sys.modules:
            continue
        spec = spec_from_file_location(name, path)
        if spec is None or not path.is_file():
            raise ConfigError(f"{path}: there is no such Python file; check the path of the plug-in")
        module = module_from_spec(spec)
        sys.modules[name] = module
        try:
            # compiled from the source, because cached bytecode misses an edit within the same second
            exec(compile(path.read_bytes(), path, "exec", dont_inherit=True), vars(module))
        except Exception as error:
            del sys.modules[name]
            raise _plugin_error(path, error) from None


def _plugin_error(path: Path, error: Exception) -> ConfigError:
    """Return an error that names the last line of a plug-in that ran, in place of a traceback."""
    frames = traceback.extract_tb(error.__traceback__)
    lines = [frame.lineno for frame in frames if frame.filename == str(path)]
    where = f"{path}, line {lines[-1]}" if lines else path
    if isinstance(error, EmdiffuseError):
        return ConfigError(f"{where}: {error}")
    return ConfigError(f"{where}: {type(error).__name__}: {error}; correct the plug-in")
