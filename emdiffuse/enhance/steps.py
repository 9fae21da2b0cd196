"""The steps of a decision, and the settings of the stages that carry them out."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Generic, Literal, TypeVar

from emdiffuse.config import Restoration, Sampler
from emdiffuse.config.shipped import SHIPPED_FOLDER, name_of
from emdiffuse.enhance.request import Request, plain_name

StepName = Literal["correct", "align", "denoise", "fill", "enlarge"]
Asked = TypeVar("Asked", bound=Request)


@dataclass(frozen=True)
class Step:
    """One step; its `settings` are keys of a configuration, and take precedence over the request."""

    name: StepName
    action: str
    reason: str
    model: Path | None = None
    settings: Mapping[str, Any] = field(default_factory=dict)


@dataclass(frozen=True)
class Decision(Generic[Asked]):
    """The steps for a request, in order, and each `unused` option with the reason."""

    request: Asked
    steps: tuple[Step, ...]
    unused: tuple[tuple[str, str], ...] = ()

    def step(self, name: StepName) -> Step | None:
        """Return the step of this name, if there is one."""
        return next((step for step in self.steps if step.name == name), None)

    @property
    def lines(self) -> list[str]:
        """The steps in words."""
        return [f"{n}. {s.name} {s.action}, because {s.reason}" for n, s in enumerate(self.steps, 1)]

    @property
    def model(self) -> Path:
        """The model of the last step, which sets the grid of the result."""
        return [step.model for step in self.steps if step.model][-1]

    @property
    def denoiser(self) -> Path | None:
        """The model of the step before it."""
        return next((step.model for step in self.steps[:-1] if step.model), None)

    @property
    def images(self) -> bool:
        """Whether the slices are read as separate images."""
        return self.step("correct") is None

    @property
    def alignment(self) -> str | None:
        """The method of alignment."""
        return step.settings["method"] if (step := self.step("align")) else None

    @property
    def sampler(self) -> Sampler:
        """How the networks are run."""
        request, denoise = self.request, self.step("denoise")
        # the maps of models that users have trained must stay as they were
        smooth = request.sampler.samples > 1 and self.model.is_relative_to(SHIPPED_FOLDER)
        keys: dict[str, Any] = {
            "hide_annotations": request.switch("hide_annotations"),
            "smooth_uncertainty": request.switch("smooth_uncertainty", smooth),
        }
        if self.step("fill"):
            keys["denoise_first"] = bool(request.sampler.strength) and request.switch("denoise_first")
            keys["strength"] = 1.0
        if request.sampler.neighbours and not denoise:
            keys["neighbours"] = None
        return request.sampler.model_copy(update={**keys, **(denoise.settings if denoise else {})})

    def restoration(self, dataset: str) -> Restoration:
        """Return the entry of a configuration for the steps that run networks."""
        return Restoration(
            dataset=dataset,
            model=plain_name(name_of(self.model), "model"),
            denoiser=self.denoiser and plain_name(name_of(self.denoiser), "denoiser"),
            sampler=self.sampler,
            tiling=self.request.tiling,
        )

    def spelled_out(self) -> Asked:
        """Return a request for these very networks and settings, whatever part of the input it is given."""
        explicit: dict[str, Any] = {"model": self.model, "denoiser": self.denoiser, "sampler": self.sampler}
        return replace(self.request, **explicit, model_named=True, instrument=None, default_switches=())
