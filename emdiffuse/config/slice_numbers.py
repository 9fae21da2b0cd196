"""Numbers of slices as users write them: ``17``, ``17,40-42``, or a list of both."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from typing import Annotated, Any

from pydantic import BeforeValidator

from emdiffuse.config.tables import without_digit_groups

MAX_NUMBER = 10**7
"""Upper limit, so that a mistyped range cannot exhaust memory."""
MAX_FILES = 3
"""Number of slices or ranges of a list whose files are named."""
_RANGE = r"\d+(?:-\d+)?\b(?!\.\d| (?:more|nm|pixels)\b)"
_MENTION = re.compile(rf"(\(?)(\b[Ss]lices? {_RANGE}(?:(?:, | and ){_RANGE})*)(\)| \(counted from 0\))?")


def slice_numbers(given: Any) -> tuple[int, ...]:
    """Parse numbers and inclusive ranges into sorted, unique slice numbers, or raise `ValueError`."""
    if isinstance(given, str):
        given = given.split(",")
    parts = given if isinstance(given, Iterable) else [given]
    numbers: set[int] = set()
    for part in parts:
        text = str(part).strip()
        if re.search(r"\d +\d", text):
            raise ValueError(
                f"'{text}' may be one number or several; separate slices by commas, and use no spaces"
            )
        text = without_digit_groups(text)  # a spreadsheet's narrow or no-break spaces
        match = re.fullmatch(r"(\d{1,9})(?:\s*-\s*(\d{1,9}))?", text)
        if match is None:
            raise ValueError(f"'{text}' is neither the number of a slice nor a range, such as 17,40-42")
        first, last = int(match[1]), int(match[2] or match[1])
        if last < first:
            raise ValueError(f"the range {text} is reversed; write {last}-{first}")
        if last > MAX_NUMBER:
            raise ValueError(f"{last} is too large for the number of a slice")
        numbers.update(range(first, last + 1))
    return tuple(sorted(numbers))


SliceNumbers = Annotated[tuple[int, ...], BeforeValidator(slice_numbers)]


def runs_of(numbers: Iterable[int]) -> list[tuple[int, int]]:
    """Return the first and the last number of each run of consecutive ones."""
    given = set(numbers)
    firsts = sorted(number for number in given if number - 1 not in given)
    lasts = sorted(number for number in given if number + 1 not in given)
    return list(zip(firsts, lasts, strict=True))


def as_ranges(numbers: Iterable[int]) -> str:
    """Return numbers as users write them: ``17,40-42``."""
    return ",".join(f"{a}-{b}" if b > a else str(a) for a, b in runs_of(numbers))


def in_words(numbers: Sequence[int], max_ranges: int = 12) -> str:
    """Return numbers as text, with ranges: ``slice 4``, ``slices 4, 7-9 and 20 more``."""
    ranges = runs_of(numbers)
    named = ", ".join(f"{a}-{b}" if b > a else str(a) for a, b in ranges[:max_ranges])
    remaining = sum(b - a + 1 for a, b in ranges[max_ranges:])
    return f"slice{'s' * (len(numbers) > 1)} {named}{f' and {remaining} more' if remaining else ''}"


def with_file_names(message: str, file_of: Callable[[int], str]) -> str:
    """Add their files to the slices that a message mentions: ``slice 4 (slice_0005.tif)``."""

    def named(mention: re.Match[str]) -> str:
        opening, slices, ending = mention.groups("")
        ranges = [part.split("-") for part in re.findall(_RANGE, slices)]
        names = [" to ".join(filter(None, map(file_of, map(int, ends)))) for ends in ranges[:MAX_FILES]]
        if not all(names):
            return mention[0]
        files = ", ".join(names) + (", ..." if ranges[MAX_FILES:] else "")
        if opening and ending == ")":
            return f"({slices}, {files})"
        if "counted" in ending:
            return f"{opening}{slices} (counted from 0: {files})"
        return f"{opening}{slices} ({files}){ending}"

    return _MENTION.sub(named, message)
