"""The request: what the user asks for on the command line, in Python or in a viewer."""

from __future__ import annotations

import re
import unicodedata
from dataclasses import dataclass, field
from fractions import Fraction
from pathlib import Path
from typing import TYPE_CHECKING, Literal

from emdiffuse.compat.rules import DEFAULT_SWITCHES, Rules, rules_for
from emdiffuse.config import Sampler, Tiling
from emdiffuse.config.instruments import Instrument
from emdiffuse.config.names import LONGEST_NAME
from emdiffuse.config.reading import Reading
from emdiffuse.config.shipped import keeping_version, model_folder, name_of

if TYPE_CHECKING:
    from emdiffuse.models.inference import RestorationModel


@dataclass(frozen=True)
class Request:
    """How a file is restored.

    * model: folder of the model; `Path()` for none, or if the voxel size is to decide (`decision`).
    * sampler: how the network is run.
    * factor: anisotropy factor, slice spacing over pixel size.
    * voxel_size: voxel size (z, y, x) in nanometers; None to take it from the file.
    * override: whether this, or the factor, takes precedence over the file.
    * thickness: for a volume, the fraction of the slice spacing that each slice integrates over.
    * reading: which part of the file to read.
    * device: "auto", "cpu", a CUDA device or "mps".
    * precision: numerical precision of the network; see `models.networks.precision`.
    * repair: whether doubtful slices of a volume are restored like gaps, rather than refused.
    * tiling: tiles and blocks; by default of the size that suits the image (`planning.tile_size`).
    * memory: memory for tiles that are computed on demand, in bytes.
    * align: whether the slices of a volume are aligned first; see `align_stack.aligned` for "if-needed".
    * place: position (z, y, x) of the first voxel of an array, in nanometers.
    * tissue_mask: path of a mask outside which nothing is restored, or an `ArrayName`.
    * model_named: whether the user chose the model; if not, the data decide how they are denoised.
    * default_switches: the defaults with which the work began; `rules` says what they mean.
    * instrument: the kind of acquisition; `with_settings` applies its defaults.
    * denoiser: folder of the model of the denoising step.
    """

    model: Path
    sampler: Sampler = field(default_factory=Sampler)
    factor: Fraction | None = None
    voxel_size: tuple[float, float, float] | None = None
    override: bool = False
    thickness: float = 0.0
    reading: Reading = field(default_factory=Reading)
    device: str = "auto"
    repair: bool = False
    tiling: Tiling = field(default_factory=lambda: Tiling(fit=True))
    memory: int = 2**30
    align: bool | Literal["if-needed"] = False
    place: tuple[float, float, float] | None = None
    model_named: bool = True
    precision: str = "auto"
    default_switches: tuple[str, ...] = DEFAULT_SWITCHES
    tissue_mask: str | None = None
    instrument: Instrument | None = None
    denoiser: Path | None = None

    def __post_init__(self) -> None:
        if self.model != Path():  # which stands for no model
            object.__setattr__(self, "model", keeping_version(self.model))
        if self.denoiser:
            object.__setattr__(self, "denoiser", model_folder(self.denoiser))

    @property
    def restores(self) -> bool:
        """Whether there is a model, or an instrument that chooses one."""
        return bool(self.model.name or self.instrument)

    @property
    def model_name(self) -> str:
        """Name of the model: that of its folder, or of its experiment."""
        return name_of(self.model)

    def load_model(self) -> RestorationModel:
        """Load the model on its device, and with it PyTorch."""
        from emdiffuse.models.devices import resolve_device
        from emdiffuse.models.inference import RestorationModel

        return RestorationModel.load(self.model, resolve_device(self.device), self.precision)

    @property
    def rules(self) -> Rules:
        """The defaults of the decision, which are today's except for earlier work and old models."""
        names_one_model = self.model_named and not self.denoiser
        return rules_for(self.default_switches, self.model if names_one_model else None)

    @property
    def adds_steps(self) -> bool:
        """Whether there is an instrument, which corrects every volume and denoises noisy ones."""
        return self.instrument is not None and self.rules.instrument_adds_steps

    @property
    def depends_on_noise(self) -> bool:
        """Whether the noise of the input can change the steps."""
        return self.rules.judges_noise and (self.instrument is not None or self.adjusts_denoising)

    @property
    def adjusts_denoising(self) -> bool:
        """Whether an option is given that needs a denoising step."""
        return bool(self.denoiser or self.sampler.neighbours or self.sampler.strength < 1)


def switched(given: bool | None, default: bool) -> bool | None:
    """Return a switch of the sampler as the user set it, or else on if that is its default."""
    if given is None and default:
        return True
    return given


def plain_name(text: str, otherwise: str) -> str:
    """Return a valid dataset name for a text chosen by the user: letters, digits, - and _."""
    letters = unicodedata.normalize("NFKD", text).encode("ascii", "ignore").decode()
    return re.sub(r"[^A-Za-z0-9_-]+", "_", letters)[: LONGEST_NAME - 10].strip("_-") or otherwise
