"""The corrections around a network that earlier models lack, so that they keep their voxels."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Corrections:
    """The corrections that a model has. New models have them all.

    * denoises_gradually: each slice's own noise decides how much of its denoising enters the result.
    * keeps_surfaces: the network is kept from evening out a large structure; see `corrections.surfaces`.
    * marks_filled_in: the map is higher where damage was filled in; see `corrections.filled_in`.
    * doubts_few_steps: the variance head stands in for the spread of samples that have too few steps.
    * transposes_scans: slices that were scanned along columns are transposed; see `running.views`.
    * matched_ranges, denoises_empty, finds_far_padding: see these fields of `Plan`.
    """

    denoises_gradually: bool = True
    keeps_surfaces: bool = True
    marks_filled_in: bool = True
    doubts_few_steps: bool = True
    transposes_scans: bool = True
    matched_ranges: bool = True
    denoises_empty: bool = True
    finds_far_padding: bool = True


BEFORE_REVISION_2 = Corrections(
    denoises_gradually=False,
    keeps_surfaces=False,
    marks_filled_in=False,
    doubts_few_steps=False,
    transposes_scans=False,
    matched_ranges=False,
    denoises_empty=False,
    finds_far_padding=False,
)


def corrections_of(revision: int) -> Corrections:
    """Return the corrections of a model with this `Description.revision`."""
    return Corrections() if revision >= 2 else BEFORE_REVISION_2
