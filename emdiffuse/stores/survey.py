"""The properties of an input from which its restoration steps are chosen.

A converted volume stores them, since its raw data may be archived.
"""

from dataclasses import dataclass
from typing import Annotated

from pydantic import ConfigDict, with_config

from emdiffuse.config.settings import added_field


@with_config(ConfigDict(extra="ignore"))  # stored surveys may also have `noise`
@dataclass(frozen=True)
class InputSurvey:
    """What was measured of an input; see `decision.survey`.

    * stack: whether there are several slices; the frames of a movie do not count as a stack.
    * factor: mean distance between the slices in pixels; 1 if it is unknown.
    * uneven, missing: whether the slices have stated positions, and whether some are absent or left out.
    * pixel_size: in nanometers, if it is known. It is used only to describe the steps, not to choose them.
    * has_spacing: whether the distance between the slices is known in nanometers.
    * estimated_factor: how far apart the slices of a stack without gaps really lie, if that is known.
    * has_unshared_tissue: whether close slices were found to differ in their finest tissue, and not in noise.
    """

    stack: bool = False
    factor: float = 1.0
    uneven: bool = False
    missing: bool = False
    pixel_size: float | None = None
    has_spacing: Annotated[bool, added_field(False)] = False
    estimated_factor: Annotated[float | None, added_field(None)] = None
    has_unshared_tissue: Annotated[bool, added_field(False)] = False

    @property
    def slice_distance(self) -> float:
        """The distance between the slices in pixels, which decides how they are denoised."""
        return self.estimated_factor or self.factor
