"""The user's request for a restoration, from the command line, Python or a viewer."""

import re
import unicodedata
from dataclasses import dataclass, field
from fractions import Fraction
from pathlib import Path
from typing import TYPE_CHECKING, Literal

from emdiffuse.config import Sampler, Tiling
from emdiffuse.config.instruments import Instrument
from emdiffuse.config.names import MAX_NAME_BYTES
from emdiffuse.config.reading import Reading
from emdiffuse.config.shipped import ModelRef, model_in_folder, model_ref, shipped_name
from emdiffuse.config.voxel_sizes import PartialVoxelSize
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.paths import local_path

if TYPE_CHECKING:
    from emdiffuse.models.inference import RestorationModel


@dataclass(frozen=True)
class Request:
    """The settings with which the user wants a file to be restored.

    * model: the model, its folder, or the name of a pretrained one; None if there is none, or if the voxel
      size is to decide.
    * sampler: how the network is run.
    * factor: anisotropy factor, slice spacing over pixel size.
    * voxel_size: voxel size (z, y, x) in nanometers; None to take it from the file.
    * override: whether `voxel_size` or `factor` takes precedence over the file.
    * thickness: for a volume, the fraction of the slice spacing that each slice integrates over.
    * reading: which part of the file to read.
    * device: a name that `models.devices.resolve_device` accepts.
    * precision: numerical precision of the network; see `models.networks.precision`.
    * repair: whether doubtful slices of a volume are restored like gaps, rather than refused.
    * stripes, brightness: whether stripes are removed, and the slices of a volume get the same brightness.
    * tiling: tiles and blocks; by default of the size that suits the image (`plans.tile_size`).
    * memory: memory for tiles that are computed on demand, in bytes.
    * align: whether the slices of a volume are aligned first; see `align_stack.aligned` for "if-needed",
      which is the default wherever gaps are filled.
    * drift: whether that alignment is to "keep" or "remove" a steady drift.
    * place: position (z, y, x) of the first voxel of an array, in nanometers.
    * tissue_mask: path of a mask outside which nothing is restored, or an `InMemoryMask`.
    * model_named: whether the user chose the model; if not, an instrument replaces it by the one that suits.
    * instrument: the kind of acquisition; `with_settings` applies its defaults.
    * denoiser: the model of the denoising step, or its folder.
    * alone: whether only the named models run, as on the derived data of an experiment.
    * calibrated: whether the result gets calibrated intervals, or serves to calibrate them.
    """

    model: ModelRef | Path | None
    sampler: Sampler = field(default_factory=Sampler)
    factor: Fraction | None = None
    voxel_size: PartialVoxelSize | None = None
    override: bool = False
    thickness: float = 0.0
    reading: Reading = field(default_factory=Reading)
    device: str = "auto"
    repair: bool = False
    tiling: Tiling = field(default_factory=lambda: Tiling(fit=True))
    memory: int = 2**30
    align: bool | Literal["if-needed"] | None = None
    place: tuple[float, float, float] | None = None
    model_named: bool = True
    precision: str = "auto"
    tissue_mask: str | None = None
    instrument: Instrument | None = None
    denoiser: ModelRef | Path | None = None
    drift: str = "keep"
    stripes: bool = False
    brightness: bool = False
    alone: bool = False
    calibrated: bool = False

    def __post_init__(self) -> None:
        # A model folder stays a path, since the caller may read it back. An empty path means no model.
        if self.model == Path():
            object.__setattr__(self, "model", None)
        if isinstance(self.model, str) and shipped_name(self.model):
            object.__setattr__(self, "model", model_ref(self.model))
        if isinstance(self.model, str | Path):
            object.__setattr__(self, "model", local_path(self.model))
        if isinstance(self.denoiser, str):
            object.__setattr__(self, "denoiser", model_ref(self.denoiser))

    @property
    def restores(self) -> bool:
        """Whether there is a model, or an instrument that chooses one."""
        return bool(self.model or self.instrument)

    @property
    def repairs(self) -> tuple[str, ...]:
        """The kinds of repair, as the key `repair` lists them."""
        kinds = {"slices": self.repair, "stripes": self.stripes, "brightness": self.brightness}
        return tuple(kind for kind, is_chosen in kinds.items() if is_chosen)

    @property
    def given_model(self) -> ModelRef:
        """The model; raises a `ConfigError` if there is none."""
        if self.model is None:
            raise ConfigError("no model is given; name one with `--model`")
        return model_in_folder(self.model) if isinstance(self.model, Path) else self.model

    @property
    def named_model(self) -> ModelRef | None:
        """The model, if the user has chosen it."""
        return self.given_model if self.model and self.model_named else None

    @property
    def named_denoiser(self) -> ModelRef | None:
        """The model of the denoising step, if the user has chosen it."""
        return model_ref(self.denoiser) if self.denoiser else None

    def load_model(self) -> RestorationModel:
        """Load the model on its device, and with it PyTorch."""
        from emdiffuse.models.devices import resolve_device
        from emdiffuse.models.inference import RestorationModel

        return RestorationModel.load(self.given_model.folder, resolve_device(self.device), self.precision)


def ascii_name(text: str, fallback: str) -> str:
    """Reduce a text to ASCII letters, digits, - and _, for use as a name; `fallback` if nothing is left."""
    ascii_text = unicodedata.normalize("NFKD", text).encode("ascii", "ignore").decode()
    return re.sub(r"[^A-Za-z0-9_-]+", "_", ascii_text)[: MAX_NAME_BYTES - 10].strip("_-") or fallback
