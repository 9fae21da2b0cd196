"""The one hint for a volume that would be restored better if its instrument were named."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from emdiffuse.config import LARGEST_FACTOR
from emdiffuse.config.instruments import Instrument, has_gaps, likely_instrument
from emdiffuse.enhance.inputs import OpenedInput
from emdiffuse.enhance.settings import Enhancement, with_settings
from emdiffuse.models.description import read_description
from emdiffuse.runtime.mentions import announce
from emdiffuse.runtime.progress import logger

Command = Callable[[Enhancement], str | None]
"""Function that returns the user's command with other settings, if there is one."""


def log_hint(data: OpenedInput, command: Command | None = None, displaced: bool = False) -> None:
    """Log what a result lacks, and the command that does better; `displaced` slices make it a warning."""
    if not (problems := shortcomings(data, displaced)):
        return
    settings = data.settings
    likely = likely_instrument(data.size[0] if all(data.known) else None, settings.thickness > 0, displaced)
    complete = command and command(_with_instrument(data, likely))
    example = f"for {likely} (otherwise {likely.others}), run: {complete}"
    remedy = example if complete else f"set `--instrument {likely}`, or {likely.others}"
    log = logger.warning if displaced else announce
    log("%s: %s. Name your instrument: %s", data.source.name, problems, remedy)


def shortcomings(data: OpenedInput, displaced: bool = False) -> str:
    """Return what naming the instrument would change about a result; empty if nothing."""
    settings = data.settings
    if settings.instrument or not data.is_stack:
        return ""
    if not data.fills_gaps:
        stated = all(data.known) or settings.factor
        denoises = read_description(settings.model).task == "emdiffuse-n"
        unfilled = stated and denoises and has_gaps(data.spacing) and data.spacing <= LARGEST_FACTOR
        return f"the slices are {data.spacing:.3g} pixels apart, but are only denoised" if unfilled else ""
    problems = ["count as thin, as in FIB-SEM"] if not settings.thickness else []
    problems += ["are not aligned, so membranes will zigzag in side views"] if displaced else []
    return f"the slices {', and '.join(problems)}" if problems else ""


def _with_instrument(data: OpenedInput, instrument: Instrument) -> Enhancement:
    """Return the settings with an instrument, and without those that it would choose better."""
    settings = data.settings
    if not data.fills_gaps:
        sampler = settings.sampler.model_copy(update={"neighbours": None, "strength": 1.0})
        settings = replace(settings, model=Path(), model_named=False, sampler=sampler)
    return with_settings(settings, {"instrument": instrument, "thickness": settings.thickness or None})
