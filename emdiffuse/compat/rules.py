"""The rules by which earlier versions decided on the steps, for their stopped work and their models.

A folder that can be resumed records the `default_switches` that were in force when its work began. They are
translated here, once, so that the decision itself knows nothing about versions.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path

from emdiffuse.config.shipped import is_pinned, name_of

CHAIN = "chain"
"""The switch by which an instrument corrects and denoises every volume, whatever its size and its gaps."""
SAME_BY_NAME = "same_by_name"
"""The switch by which a shipped model gives the same result whether or not the user names it."""
DEFAULT_SWITCHES = (
    "hide_annotations",
    "neighbours",
    "denoise_first",
    "smooth_uncertainty",
    CHAIN,
    SAME_BY_NAME,
)
"""The switches of new work."""

BEFORE_THE_CHAIN = frozenset(
    [f"emdiffuse-n@{number}" for number in range(1, 7)]
    + [f"emdiffuse-r@{number}" for number in range(1, 4)]
    + [f"vemdiffuse@{number}" for number in range(1, 5)]
)
"""The versions that were the default before an instrument added steps. This list never grows."""


@dataclass(frozen=True)
class Rules:
    """The defaults of the decision. New work has all of them switched on.

    * hide_annotations, neighbours, denoise_first, smooth_uncertainty: these keys of the sampler are on
      wherever they apply, unless the user sets them.
    * judges_noise: the noise of the input is surveyed.
    * converts_before_aligning: with an instrument, slices are aligned after their conversion.
    * instrument_adds_steps: with an instrument, every volume is corrected, and denoised if it is noisy.
    * same_by_name: with an instrument, naming a shipped model changes none of the other steps.
    """

    hide_annotations: bool = True
    neighbours: bool = True
    denoise_first: bool = True
    smooth_uncertainty: bool = True
    judges_noise: bool = True
    converts_before_aligning: bool = True
    instrument_adds_steps: bool = True
    same_by_name: bool = True


def rules_for(switches: Collection[str], only_model: Path | None) -> Rules:
    """Return the rules of work with these switches; `only_model` is the one model that its user named."""
    runs_alone = False
    if only_model is not None and is_pinned(only_model):
        # Up to commit 8981ede4, every numbered version ran alone, also the newest.
        runs_alone = name_of(only_model) in BEFORE_THE_CHAIN or SAME_BY_NAME not in switches
    return Rules(
        hide_annotations="hide_annotations" in switches,
        neighbours="neighbours" in switches,
        denoise_first="denoise_first" in switches,
        smooth_uncertainty="smooth_uncertainty" in switches,
        judges_noise=CHAIN in switches,
        converts_before_aligning=CHAIN in switches,
        instrument_adds_steps=CHAIN in switches and not runs_alone,
        same_by_name=SAME_BY_NAME in switches and not runs_alone,
    )
