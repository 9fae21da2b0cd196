"""The properties of an input from which its restoration steps are chosen.

A converted volume stores them, since its raw data may be archived.
"""

from __future__ import annotations

from dataclasses import dataclass

from pydantic import ConfigDict, with_config


@with_config(ConfigDict(extra="ignore"))  # stored surveys may also have a sample of the `noise`
@dataclass(frozen=True)
class InputSurvey:
    """What was measured of an input; see `decision.survey`.

    * stack: whether there are several slices; the frames of a movie do not count as a stack.
    * factor: mean distance between the slices in pixels; 1 if it is unknown.
    * uneven, missing: whether the slices have stated positions, and whether some are absent or left out.
    * pixel_size: in nanometers, if it is known. It is used only to describe the steps, not to choose them.
    """

    stack: bool = False
    factor: float = 1.0
    uneven: bool = False
    missing: bool = False
    pixel_size: float | None = None
