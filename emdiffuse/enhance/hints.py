"""The lines with which every run starts: its steps, the unused options, and a hint to name the instrument.

The option `--instrument` says how a stack was acquired, such as by FIB-SEM. It sets the slice thickness, and
lets emdiffuse align the slices and fill the gaps between them.
"""

from pathlib import Path
from typing import Any

from emdiffuse.config import MAX_FILLED_FACTOR
from emdiffuse.config.instruments import Instrument, guess_instrument, has_gaps
from emdiffuse.decision.steps import Enlarge
from emdiffuse.enhance.inputs import OpenedInput
from emdiffuse.runtime.mentions import announce, warn_no_effect
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.remedies import Remedy, corrected_command
from emdiffuse.runtime.wording import format_distance

INSTRUMENT_CHOICES = f"{Instrument.fib_sem}, {Instrument.sbf_sem} or {Instrument.serial_sections}"

DISPLACED = "the slices are not aligned, so membranes will zigzag in side views"


def log_steps(data: OpenedInput, other_output: Path | None = None) -> None:
    """List the steps, and warn of options without effect and of a doubtful geometry.

    `other_output` is for a corrected command that has another task.
    """
    announce("%s: the steps are\n  %s", data.raw.name, "\n  ".join(data.decision.lines))
    for option, reason in data.decision.unused:
        warn_no_effect([option], reason)
    if doubt := data.doubt():
        # The result of another task would not be replaced, so the corrected command needs another output.
        logger.warning("%s", doubt.message(None if data.decision.fills_gaps else other_output))


def log_hint(data: OpenedInput, other_output: Path | None = None, displaced: bool = False) -> None:
    """Log what a result lacks because no instrument is named, and suggest a command for `other_output`.

    If the slices are `displaced` against each other, the message is a warning.
    """
    if displaced and data.settings.instrument:
        logger.warning("%s: %s", data.raw.name, DISPLACED)
    problems = _shortcomings(data, displaced)
    if not problems:
        return
    request = data.settings
    slice_spacing = data.size[0] if all(data.known) else None
    instrument = guess_instrument(slice_spacing, request.thickness > 0, displaced)
    better: dict[str, Any] = {"instrument": instrument.value, "thickness": request.thickness or None}
    if displaced:
        better["align"] = None
    # Move a named denoiser from `--model` to `--denoiser`, so that the instrument can add the other steps.
    if request.model_named and not data.decision.fills_gaps:
        better |= {"model": None, "denoiser": data.decision.model.as_typed}
    full_command = corrected_command(Remedy(better, output=other_output, source=data.raw.name))
    example = f"run: {full_command}" if full_command else f"set `--instrument {instrument}`"
    log = logger.warning if displaced else announce
    log(
        "%s: %s. Name your instrument (%s). For example, %s",
        data.raw.name,
        problems,
        INSTRUMENT_CHOICES,
        example,
    )


def _shortcomings(data: OpenedInput, displaced: bool) -> str:
    """Return what naming the instrument would change about a result; empty if nothing."""
    if data.settings.instrument or not data.survey.stack or data.decision.step(Enlarge):
        return ""
    survey = data.survey
    problems = []
    if data.decision.fills_gaps:
        if not data.settings.thickness:
            problems.append("thin slices are assumed, as in FIB-SEM")
        if displaced:
            problems.append(DISPLACED)
    elif has_gaps(survey.factor) and survey.factor <= MAX_FILLED_FACTOR:
        spacing = format_distance(survey.factor, survey.pixel_size)
        problems.append(f"the slices are {spacing} apart, but the gaps between them will not be filled")
    return ", and ".join(problems)
