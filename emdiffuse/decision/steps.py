"""The steps of a restoration, each with its own settings, and the decision that lists them.

The steps name no model, so that plans and projects can store them as they are.
"""

from dataclasses import dataclass, field
from typing import Annotated, Literal

from pydantic import Field

from emdiffuse.config import Restoration, Sampler
from emdiffuse.config.shipped import ModelRef
from emdiffuse.decision.request import Request, ascii_name
from emdiffuse.stores.survey import InputSurvey

ReturnedDetail = Literal["evenly", "at structures"]
"""Where a share of the fine detail that was removed is returned; see `corrections.measured_detail`."""


@dataclass(frozen=True)
class CorrectDefects:
    """Treat the slices as a volume: match their intensity ranges, and correct their defects.

    * blank_slices: whether to look for blank slices.
    * odd_slices: whether to look for repeated or inverted slices too.
    * folds: whether to fill in folds and debris.
    * marked_damage: whether to fill in the regions of a damage mask.
    """

    blank_slices: bool
    odd_slices: bool
    folds: bool
    marked_damage: bool
    name: Literal["correct"] = "correct"


@dataclass(frozen=True)
class Align:
    """Align the slices to each other."""

    method: Literal["elastic", "if-needed"]
    name: Literal["align"] = "align"


@dataclass(frozen=True)
class Denoise:
    """Denoise some `slices`.

    * neighbours: whether each slice is denoised together with the slices before and after it.
    * weight: that of the denoised slice in a blend with the measured one.
    * shown_in_result: false if only the model that fills the gaps sees the slices denoised.
    * distant_neighbours: whether the user asked for neighbours that share little of the fine tissue.
    """

    slices: Literal["all", "noisy", "none"]
    neighbours: bool = False
    weight: float = 1.0
    shown_in_result: bool = True
    distant_neighbours: bool = False
    name: Literal["denoise"] = "denoise"


@dataclass(frozen=True)
class FillGaps:
    """Reconstruct the slices between the measured ones.

    * narrow_gaps: whether the gaps are narrower than those that the model was trained on.
    * distrust: how far the result may depart from a noisy thick slice, from 0 to 1.
    * removed_flicker: the share of the flicker of thick slices that is removed.
    * returned_detail: where thick slices get back fine detail, as far as they are distrusted.
    """

    narrow_gaps: bool = False
    distrust: float = 1.0
    removed_flicker: float = 1.0
    returned_detail: ReturnedDetail | None = None
    name: Literal["fill"] = "fill"


@dataclass(frozen=True)
class Enlarge:
    """Increase the resolution of each image; `weight` is that of the result in a blend with the scan."""

    weight: float = 1.0
    name: Literal["enlarge"] = "enlarge"


Step = CorrectDefects | Align | Denoise | FillGaps | Enlarge
Steps = tuple[Annotated[Step, Field(discriminator="name")], ...]

NO_DENOISING = Denoise("none", shown_in_result=False)


class HasSteps:
    """The questions that a decision and a plan both answer from their `steps`."""

    steps: Steps

    def step[StepType: Step](self, kind: type[StepType]) -> StepType | None:
        """Return the step of a kind, if there is one."""
        return next((step for step in self.steps if isinstance(step, kind)), None)

    @property
    def network_steps(self) -> tuple[Step, ...]:
        """The steps that follow the conversion and the alignment."""
        return tuple(step for step in self.steps if isinstance(step, Denoise | FillGaps | Enlarge))

    @property
    def denoising(self) -> Denoise:
        """The denoising step, or one that does nothing."""
        return self.step(Denoise) or NO_DENOISING

    @property
    def filling(self) -> FillGaps:
        """The step that fills the gaps, or its defaults."""
        return self.step(FillGaps) or FillGaps()

    @property
    def fills_gaps(self) -> bool:
        """Whether the result has more slices than the input."""
        return self.step(FillGaps) is not None

    @property
    def image_weight(self) -> float:
        """The weight of the last model's result in a blend with the scan, which new slices do not have."""
        return 1.0 if self.fills_gaps else (self.step(Enlarge) or self.denoising).weight


@dataclass(frozen=True)
class StepChain(HasSteps):
    """The steps of a restoration, in order, and their models.

    * model: that of the last step, which sets the grid of the result.
    * denoiser: that of a denoising step which precedes it and is shown in the result.
    """

    steps: Steps
    model: ModelRef
    denoiser: ModelRef | None

    @property
    def models(self) -> list[ModelRef]:
        """The models, in order."""
        return [self.denoiser, self.model] if self.denoiser else [self.model]

    @property
    def images(self) -> bool:
        """Whether the slices are read as separate images."""
        return self.step(CorrectDefects) is None

    @property
    def alignment(self) -> Literal["elastic", "if-needed"] | None:
        """The method of alignment."""
        align = self.step(Align)
        return align.method if align else None


@dataclass(frozen=True)
class Decision[RequestType: Request](StepChain):
    """The steps that were chosen for a request.

    * sampler: the request's sampler, with what it left open filled in, as the result records it.
    * lines: a numbered line of text for each step.
    * unused: each option that has no effect, with the reason.
    * survey: that of the input; None if the steps were read from a file.
    """

    request: RequestType
    sampler: Sampler
    lines: tuple[str, ...] = ()
    unused: tuple[tuple[str, str], ...] = ()
    survey: InputSurvey | None = field(default=None, compare=False)

    def restoration(self, dataset: str) -> Restoration:
        """Return the names and settings that the provenance of the result records."""
        return Restoration(
            dataset=dataset,
            model=ascii_name(self.model.label, "model"),
            denoiser=ascii_name(self.denoiser.label, "denoiser") if self.denoiser else None,
            sampler=self.sampler,
            tiling=self.request.tiling,
        )
