"""The steps of a restoration, and the decision that lists them."""

from dataclasses import dataclass, field
from typing import Annotated, Literal

from pydantic import ConfigDict, with_config

from emdiffuse.config import Restoration, Sampler
from emdiffuse.config.settings import added_field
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


@dataclass(frozen=True)
class Align:
    """Align the slices to each other."""

    method: Literal["elastic", "if-needed"]


@dataclass(frozen=True)
class Denoise:
    """Denoise the slices, and show them denoised in the result.

    * slices: which slices are denoised.
    * neighbours: whether each slice is denoised together with the slices before and after it.
    * returned_detail: where thick slices get back fine detail, once the gaps between them are filled.
    """

    model: ModelRef
    slices: Literal["all", "noisy", "none"]
    neighbours: bool
    returned_detail: ReturnedDetail | None = None


@dataclass(frozen=True)
class DenoiseForNetwork:
    """Denoise noisy slices only as input for the model that fills the gaps; the result keeps them raw."""


@dataclass(frozen=True)
class FillGaps:
    """Reconstruct the slices between the measured ones.

    `narrow_gaps` says whether the gaps are narrower than those that the model was trained on.
    """

    model: ModelRef
    narrow_gaps: bool


@dataclass(frozen=True)
class Enlarge:
    """Increase the resolution of each image."""

    model: ModelRef


@with_config(ConfigDict(extra="ignore"))  # stored steps may also have `close_neighbours`
@dataclass(frozen=True)
class DenoisingStep:
    """A `Denoise` or `DenoiseForNetwork` step without its model, as a plan stores it for the workers.

    `shown_in_result` is true for `Denoise`, and false for `DenoiseForNetwork`.
    """

    slices: Literal["all", "noisy", "none"]
    neighbours: bool
    shown_in_result: bool
    returned_detail: Annotated[ReturnedDetail | None, added_field(None)] = None

    def with_model(self, model: ModelRef) -> Denoise:
        """Return this as a `Denoise` step."""
        return Denoise(model, self.slices, self.neighbours, self.returned_detail)


NO_DENOISING = DenoisingStep("none", neighbours=False, shown_in_result=False)

RestorationStep = CorrectDefects | Align | Denoise | DenoiseForNetwork | FillGaps | Enlarge


@dataclass(frozen=True)
class StepChain:
    """The steps of a restoration, in order. The planner executes those that run networks."""

    steps: tuple[RestorationStep, ...]

    def step[StepType: RestorationStep](self, kind: type[StepType]) -> StepType | None:
        """Return the step of a kind, if there is one."""
        return next((step for step in self.steps if isinstance(step, kind)), None)

    @property
    def models(self) -> list[ModelRef]:
        """The models of the steps, in order."""
        return [step.model for step in self.steps if isinstance(step, Denoise | FillGaps | Enlarge)]

    @property
    def model(self) -> ModelRef:
        """The model of the last step, which sets the grid of the result."""
        return self.models[-1]

    @property
    def denoiser(self) -> ModelRef | None:
        """The model of the denoising step before the last step, if there is one."""
        return self.models[0] if len(self.models) > 1 else None

    @property
    def fills_gaps(self) -> bool:
        """Whether the result has more slices than the input."""
        return self.step(FillGaps) is not None

    @property
    def narrow_gaps(self) -> bool:
        """Whether the gaps to fill are narrower than those that the model was trained on."""
        fill = self.step(FillGaps)
        return fill is not None and fill.narrow_gaps

    @property
    def images(self) -> bool:
        """Whether the slices are read as separate images."""
        return self.step(CorrectDefects) is None

    @property
    def alignment(self) -> Literal["elastic", "if-needed"] | None:
        """The method of alignment."""
        align = self.step(Align)
        return align.method if align else None

    @property
    def denoising(self) -> DenoisingStep:
        """The denoising, as a plan records it."""
        denoise = self.step(Denoise)
        if denoise is not None:
            return DenoisingStep(
                denoise.slices,
                denoise.neighbours,
                shown_in_result=True,
                # Slices this close share their fine detail, so what the denoiser removes is noise.
                returned_detail=None if self.narrow_gaps else denoise.returned_detail,
            )
        if self.step(DenoiseForNetwork):
            return DenoisingStep("noisy", neighbours=False, shown_in_result=False)
        return NO_DENOISING


@dataclass(frozen=True)
class Decision[RequestType: Request](StepChain):
    """The steps that were chosen for a request.

    * sampler: the request's sampler settings, completed for these steps.
    * lines: a numbered line of text for each step.
    * unused: each option that has no effect, with the reason.
    * survey: that of the input; None if the steps were given, and not decided here.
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
