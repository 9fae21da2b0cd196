"""Check quickly whether an opened stack needs alignment, from the centres of its slices."""

from __future__ import annotations

from collections.abc import Sequence
from math import hypot
from pathlib import Path
from typing import Any, NamedTuple

from emdiffuse.acquisition.repair import is_screened_in_parts
from emdiffuse.readers.base import Source
from emdiffuse.registration.stacks.alignment_check import MeasuredAlignment, judge, measure
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.journal import NO_JOURNAL, Journal
from emdiffuse.stores.facts import VolumeFacts
from emdiffuse.stores.volume import Volume


class Verdict(NamedTuple):
    """The outcome of the check, with a sentence for the user; see `MeasuredAlignment` for `unrelated`.

    The `suspects` are the slices around which the stack may need alignment; None stands for all.
    """

    sentence: str
    needs_alignment: bool
    conclusive: bool = False
    unrelated: Sequence[int] = ()
    suspects: Sequence[int] | None = None


def check_stack(
    source: Source, spacing: float, tolerance: float = 1.0, journal: Journal = NO_JOURNAL
) -> Verdict:
    """Check the alignment of a stack; slice `spacing` and `tolerance` are in pixels."""
    if source.shape[0] < 2:
        return Verdict("There is a single slice: nothing to align.", False)
    verdict = _judged(source, spacing, tolerance, journal)
    if verdict.needs_alignment and not is_screened_in_parts(source):  # odd slices also look displaced
        from emdiffuse.acquisition.screening import screened

        corrected = screened(source)
        if corrected.altered != source.altered:
            return _judged(corrected, spacing, tolerance, journal)
    return verdict


def measure_source(
    source: Source, pairs: Sequence[int] | None = None, journal: Journal = NO_JOURNAL
) -> MeasuredAlignment | None:
    """Apply `measure` to a source; return None if no pair of slices shows anything."""
    facts = VolumeFacts(missing=tuple(source.missing))
    voxels: Any = source.voxels
    try:
        return measure(Volume(Path(source.name), voxels, (1.0, 1.0, 1.0), facts), pairs, journal)
    except DataError:
        return None


def _judged(source: Source, spacing: float, tolerance: float, journal: Journal) -> Verdict:
    measured = measure_source(source, journal=journal)
    if measured is None:
        return Verdict("No two neighbouring slices show anything: alignment cannot be judged.", False)
    report = judge(measured, (spacing, 1.0, 1.0), tolerance, 0.0 if source.evenly_spaced else spacing)
    suspects = None
    if report["conclusive"] and report["drift"]["pixels"] <= report["limits"]["drift"]:
        # The verdict allows for tissue that bends. In doubt, the alignment tells that from jitter.
        displaced = [z for z, offset in measured.jitter.items() if hypot(*offset) > tolerance]
        # Slices that look unrelated may only be displaced by more than the check can see.
        suspects = [*displaced, *measured.unrelated]
    needs_alignment = not report["aligned"]
    return Verdict(report["conclusion"], needs_alignment, report["conclusive"], measured.unrelated, suspects)
