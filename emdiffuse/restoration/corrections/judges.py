"""Choose the rules by which the slices are judged, which a model keeps for good (`Description.revision`)."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from emdiffuse.config import Sampler
from emdiffuse.models.description import Description, read_description
from emdiffuse.restoration.compat.trust import SampledTrust, central_denoising, central_trust
from emdiffuse.restoration.corrections.trust import SliceTrust, VolumeAt, initial_trust, volume_denoising
from emdiffuse.restoration.planning.plan import Plan
from emdiffuse.stores.volume import Volume

SliceJudge = SliceTrust | SampledTrust


@dataclass(frozen=True)
class Judges:
    """The rules of one revision.

    * slices: judges each slice, once there is a plan.
    * denoising: gives the share of denoising for a whole volume that has no denoising step.
    * trust: gives the trust in all thick slices, which `slices` may then revise.
    """

    slices: type[SliceJudge]
    denoising: Callable[[Volume, Description, Sampler, bool], float]
    trust: Callable[[Volume, Sampler], float | None]


BY_REVISION = {
    0: Judges(SampledTrust, central_denoising, central_trust),
    1: Judges(SampledTrust, volume_denoising, initial_trust),
    2: Judges(SliceTrust, volume_denoising, initial_trust),
}


def judges_of(description: Description) -> Judges:
    """Return the rules of a model."""
    return BY_REVISION[description.revision]


def slice_judge(plan: Plan, volume_at: VolumeAt) -> SliceJudge:
    """Return the judge of the slices of a plan."""
    return judges_of(read_description(plan.model)).slices(plan, volume_at)
