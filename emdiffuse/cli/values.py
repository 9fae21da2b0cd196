"""The text form of option values: parsed into settings, and written back for messages."""

import math
import os
import re
from collections.abc import Collection, Sequence
from fractions import Fraction
from pathlib import Path

from emdiffuse.config import layout
from emdiffuse.config.notation import option_words
from emdiffuse.config.tables import without_digit_groups
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.mentions import SettingMention, respell_settings
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.wording import abbreviated_list

_NUMBERS = r"[\d.]+(-\d+)?(,[\d.]+(-\d+)?)*,?"
LIST_OPTIONS = {
    "--voxel-size": (" ", r"(([zyx]=)?[\d.]++( ?[nuµ]m)?(,| [x\N{MULTIPLICATION SIGN}](?!=))? ?){1,3}"),
    "--crop": (",", r"([zyx]=\d+:\d+,?)+"),
    **dict.fromkeys(("--without", "--positions", "--range"), (",", _NUMBERS)),
}
"""Options whose value is a list: what joins items that were typed apart, and the form of the joined list."""


def join_lists(words: Sequence[str]) -> list[str]:
    """Return the words of a command, with each list that was typed with spaces joined into one value."""
    joined: list[str] = []
    for word in words:
        if len(joined) > 1 and joined[-2] in LIST_OPTIONS:
            separator, form = LIST_OPTIONS[joined[-2]]
            value = joined[-1].removesuffix(separator) + separator + word
            if re.fullmatch(form, value) and not os.path.lexists(word):
                joined[-1] = value
                continue
        joined.append(word)
    return joined


def with_option_names(message: str, available: Collection[str]) -> str:
    """Word a message for a command with the `available` parameters, which may take no separate images."""
    if format_option(SettingMention("images"), available) is None:
        message = re.sub("; [^;]*`images: true`$", "", message)
    return respell_settings(message, lambda mention: format_option(mention, available))


def format_option(mention: SettingMention, available: Collection[str]) -> str | None:
    """Format a setting as a command-line option; return None if the command has no option for it.

    * mention: a configuration key and its value, as a message mentions them.
    * available: the names of the command's parameters.
    """
    key, value = mention
    if key == "byte_order" and value and "raw" in available:  # the byte order is a part of the option --raw
        return f"Z,Y,X,TYPE,{value}"
    # Without an option --images, the choice of the model decides whether the inputs are separate images.
    if key == "images" and key not in available and "model" in available:
        return "--model emdiffuse-n"
    if key not in available:
        return None
    if key == "raw" and "raw_layout" in available:  # `init` has its sources in --raw
        key = "raw_layout"
    return " ".join(option_words(key, value))


def parse_factor(text: str) -> Fraction:
    """Parse a positive decimal number or fraction."""
    try:
        if not re.fullmatch(r"[0-9]{1,9}(\.[0-9]{1,9}|/[0-9]{1,9})?", text):
            raise ValueError  # Fraction would expand every digit of "1e99999999"
        factor = Fraction(text)
        if not 0 < factor < 10**6:
            raise ValueError
    except ValueError, ZeroDivisionError:
        raise ConfigError(f"--factor: '{text}' is not a number such as 6, 5.5 or 45/8") from None
    return factor


def parse_range(text: str) -> tuple[float, float]:
    """Parse ``BLACK,WHITE``; the first number may be the larger one."""
    try:
        black, white = (float(part) for part in without_digit_groups(text).split(","))
        if not math.isfinite(white - black):
            raise ValueError
    except ValueError:
        raise ConfigError(f"--range: '{text}' is not 2 numbers, such as 100,4000") from None
    if black == white:
        raise ConfigError(f"--range: {text} must be two different numbers")
    return black, white


def parse_roles(text: str | None) -> tuple[str, str] | None:
    """Parse the words that mark the inputs and the targets of pairs, such as ``fast,slow``."""
    if text is None:
        return None
    first, comma, second = (part.strip(" /") for part in text.partition(","))
    if not comma or first == second:
        raise ConfigError(f"--roles: '{text}' does not name an input and a target; write them like fast,slow")
    return first, second


def parse_worker_slot(text: str) -> tuple[int, int]:
    """Parse "I-of-N" into the number of this worker, counted from 1, and the number of workers."""
    worker, _, workers = text.partition("-of-")
    if not (worker.isdecimal() and workers.isdecimal() and 1 <= int(worker) <= int(workers)):
        raise ConfigError(f"--worker: '{text}' is not of the form I-of-N with 1 <= I <= N, such as 1-of-4")
    return int(worker), int(workers)


def parse_batch(text: str) -> int | None:
    """Parse "auto" (None), or a number of tiles."""
    if text == "auto":
        return None
    if not (text.isdecimal() and int(text) > 0):
        raise ConfigError(f"--batch: '{text}' is neither auto nor a number of tiles, such as 4")
    return int(text)


def restored_store_in(folder: Path | str) -> Path | None:
    """Return the restored store in a run's folder, or in one of its results; refuse a folder with several."""
    stores = layout.find_restored_stores(Path(folder))
    if len(stores) > 1:
        raise ConfigError(
            f"{folder}: there are {len(stores)} restored stores; name one: {abbreviated_list(stores)}"
        )
    for store in stores:
        logger.info("%s: taking its restored store, %s", folder, store)
    return next(iter(stores), None)
