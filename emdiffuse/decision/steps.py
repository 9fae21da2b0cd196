"""The steps of a restoration, and the decision that lists them."""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import Enum, auto
from pathlib import Path
from typing import Generic, Literal, TypeVar

from emdiffuse.config import Restoration, Sampler
from emdiffuse.config.shipped import SHIPPED_FOLDER, name_of
from emdiffuse.decision.request import Request, plain_name, switched

Asked = TypeVar("Asked", bound=Request)


@dataclass(frozen=True)
class Correct:
    """Treat the slices as a volume: match their intensity ranges, and correct these defects."""

    blank_slices: bool
    odd_slices: bool
    folds: bool
    marked_damage: bool


@dataclass(frozen=True)
class Align:
    """Align the slices to each other."""

    method: Literal["elastic", "if-needed"]


class Reason(Enum):
    """Why all slices are denoised, where the user might expect otherwise."""

    MODEL_NAMED = auto()
    NOISY = auto()


@dataclass(frozen=True)
class Denoise:
    """Denoise some `slices`, each alone or with its `neighbours`; the result shows them denoised."""

    model: Path
    slices: Literal["all", "noisy", "none"]
    neighbours: bool
    reason: Reason | None = None


@dataclass(frozen=True)
class DenoiseForNetwork:
    """Let the model that fills the gaps see noisy slices through its own `denoiser`, but keep them."""

    denoiser: str | None


@dataclass(frozen=True)
class Fill:
    """Reconstruct the slices between the measured ones; see `has_narrow_gaps`."""

    model: Path
    narrow_gaps: bool


@dataclass(frozen=True)
class Enlarge:
    """Increase the resolution of each image."""

    model: Path


@dataclass(frozen=True)
class DenoisingStep:
    """`Denoise` or `DenoiseForNetwork` as a plan holds it and the workers execute it, without the model."""

    slices: Literal["all", "noisy", "none"]
    neighbours: bool
    shown_in_result: bool


NO_DENOISING = DenoisingStep("none", neighbours=False, shown_in_result=False)

Step = Correct | Align | Denoise | DenoiseForNetwork | Fill | Enlarge
Kind = TypeVar("Kind", bound=Step)


@dataclass(frozen=True)
class Decision(Generic[Asked]):
    """The steps for a request, also as `lines` of text, and each `unused` option with the reason."""

    request: Asked
    steps: tuple[Step, ...]
    lines: tuple[str, ...] = ()
    unused: tuple[tuple[str, str], ...] = ()

    def step(self, kind: type[Kind]) -> Kind | None:
        """Return the step of a kind, if there is one."""
        return next((step for step in self.steps if isinstance(step, kind)), None)

    @property
    def models(self) -> list[Path]:
        """The models of the steps, in order."""
        return [step.model for step in self.steps if isinstance(step, Denoise | Fill | Enlarge)]

    @property
    def model(self) -> Path:
        """The model of the last step, which sets the grid of the result."""
        return self.models[-1]

    @property
    def denoiser(self) -> Path | None:
        """The model of the step before it."""
        return self.models[0] if len(self.models) > 1 else None

    @property
    def fills_gaps(self) -> bool:
        """Whether the result has more slices than the input."""
        return self.step(Fill) is not None

    @property
    def images(self) -> bool:
        """Whether the slices are read as separate images."""
        return self.step(Correct) is None

    @property
    def alignment(self) -> Literal["elastic", "if-needed"] | None:
        """The method of alignment."""
        align = self.step(Align)
        return align.method if align else None

    @property
    def denoising(self) -> DenoisingStep:
        """The denoising, for the planner."""
        denoise = self.step(Denoise)
        if denoise is not None:
            return DenoisingStep(denoise.slices, denoise.neighbours, shown_in_result=True)
        if self.step(DenoiseForNetwork):
            return DenoisingStep("noisy", neighbours=False, shown_in_result=False)
        return NO_DENOISING

    @property
    def sampler(self) -> Sampler:
        """The settings of the networks. They also name the denoising, so that their hash covers it."""
        asked = self.request.sampler
        rules = self.request.rules
        # The maps of models that users have trained must stay as they were.
        smoothable = asked.samples > 1 and self.model.is_relative_to(SHIPPED_FOLDER)
        sampler = asked.but(
            hide_annotations=switched(asked.hide_annotations, rules.hide_annotations),
            smooth_uncertainty=switched(asked.smooth_uncertainty, rules.smooth_uncertainty and smoothable),
        )
        denoise = self.step(Denoise)
        if denoise is not None:
            return self._with_denoising(sampler, denoise)
        if asked.neighbours and not self.step(DenoiseForNetwork):
            sampler = sampler.but(neighbours=None)
        if not self.fills_gaps:
            return sampler
        denoise_first = switched(asked.denoise_first, rules.denoise_first) if asked.strength else False
        return sampler.but(denoise_first=denoise_first, strength=1.0)

    def _with_denoising(self, sampler: Sampler, denoise: Denoise) -> Sampler:
        if denoise.slices == "none":
            return sampler.but(strength=0.0)
        if denoise.neighbours:
            sampler = sampler.but(neighbours=True)
        if self.fills_gaps and denoise.slices == "all":
            return sampler.but(denoise_first=True)
        if sampler.denoise_first:  # nothing follows the denoising
            return sampler.but(denoise_first=None)
        return sampler

    def restoration(self, dataset: str) -> Restoration:
        """Return the entry of a configuration that spells out the steps that run networks."""
        return Restoration(
            dataset=dataset,
            model=plain_name(name_of(self.model), "model"),
            denoiser=plain_name(name_of(self.denoiser), "denoiser") if self.denoiser else None,
            sampler=self.sampler,
            tiling=self.request.tiling,
        )

    def spelled_out(self) -> Asked:
        """Return a request for these very networks and settings, whatever part of the input it is given."""
        return replace(
            self.request,
            model=self.model,
            model_named=True,
            denoiser=self.denoiser,
            sampler=self.sampler,
            instrument=None,
            default_switches=(),
        )
