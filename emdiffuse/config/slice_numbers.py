"""Numbers of slices as users write them: ``17``, ``17,40-42``, or a list of both."""

import re
from collections.abc import Callable, Iterable, Sequence
from itertools import islice
from typing import Annotated, Any

from pydantic import BeforeValidator

from emdiffuse.config.tables import without_digit_groups

MAX_SLICE_NUMBER = 10**7
"""Highest number of a slice."""
MAX_LISTED_SLICES = 100_000
"""Most slices in one list, so that a mistyped range cannot exhaust time and memory."""
MAX_NAMED_FILES = 3
"""Maximum number of slices or ranges in a list for which a message names the files."""
_RANGE_PATTERN = r"\d+(?:-\d+)?\b(?!\.\d| (?:more|nm|pixels)\b)"
"""A slice number or a range in a message, but not a quantity such as "4.5", "20 more" or "8 nm"."""
_SLICE_MENTION = re.compile(
    rf"(\(?)(\b[Ss]lices? {_RANGE_PATTERN}(?:(?:, | and ){_RANGE_PATTERN})*)(\)| \(counted from 0\))?"
)
"""Text such as "slices 4, 7-9 and 12". Its three groups are an optional opening parenthesis, the text itself,
and an optional ending: a closing parenthesis or "(counted from 0)"."""


def parse_slice_numbers(value: Any) -> tuple[int, ...]:
    """Parse numbers and inclusive ranges into sorted, unique slice numbers, or raise `ValueError`."""
    if isinstance(value, str):
        value = value.split(",")
    parts = value if isinstance(value, Iterable) else [value]
    ranges = [_parse_range(part) for part in islice(parts, MAX_LISTED_SLICES + 1)]
    if sum(map(len, ranges)) > MAX_LISTED_SLICES:
        raise ValueError(
            f"at most {MAX_LISTED_SLICES:,} slices can be listed; correct the numbers, or select a part of "
            "the stack with `crop`"
        )
    return tuple(sorted(set().union(*ranges)))


def _parse_range(part: Any) -> range:
    """Parse a number or an inclusive range."""
    if type(part) is int and 0 <= part <= MAX_SLICE_NUMBER:  # settings are validated again with each copy
        return range(part, part + 1)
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
    if last > MAX_SLICE_NUMBER:
        raise ValueError(f"{last} is too large for the number of a slice")
    return range(first, last + 1)


SliceNumbers = Annotated[tuple[int, ...], BeforeValidator(parse_slice_numbers)]


def consecutive_runs(numbers: Iterable[int]) -> list[tuple[int, int]]:
    """Return the first and the last number of each run of consecutive ones."""
    unique = set(numbers)
    firsts = sorted(number for number in unique if number - 1 not in unique)
    lasts = sorted(number for number in unique if number + 1 not in unique)
    return list(zip(firsts, lasts, strict=True))


def format_ranges(numbers: Iterable[int]) -> str:
    """Return numbers as users write them: ``17,40-42``."""
    return ",".join(_format_range(first, last) for first, last in consecutive_runs(numbers))


def _format_range(first: int, last: int) -> str:
    return f"{first}-{last}" if last > first else str(first)


def describe_slices(numbers: Sequence[int], max_ranges: int = 12) -> str:
    """Return numbers as text, with ranges: ``slice 4``, ``slices 4, 7-9 and 20 more``."""
    ranges = consecutive_runs(numbers)
    listed = ", ".join(_format_range(first, last) for first, last in ranges[:max_ranges])
    remaining = sum(last - first + 1 for first, last in ranges[max_ranges:])
    noun = "slices" if len(numbers) > 1 else "slice"
    suffix = f" and {remaining} more" if remaining else ""
    return f"{noun} {listed}{suffix}"


def with_file_names(message: str, file_of: Callable[[int], str]) -> str:
    """Add the file name after each slice that a message mentions: ``slice 4 (slice_0005.tif)``.

    `file_of` returns the file name for a slice number, or an empty string if it is unknown.
    """

    def files_of_range(ends: list[str]) -> str:
        files = [file_of(int(end)) for end in ends]
        return " to ".join(file for file in files if file)

    def add_file_names(mention: re.Match[str]) -> str:
        opening, slices, ending = mention.groups(default="")
        ranges = [part.split("-") for part in re.findall(_RANGE_PATTERN, slices)]
        names = [files_of_range(ends) for ends in ranges[:MAX_NAMED_FILES]]
        if not all(names):
            return mention[0]
        files = ", ".join(names) + (", ..." if ranges[MAX_NAMED_FILES:] else "")
        # Put the names into existing parentheses, if there are any.
        if opening and ending == ")":
            return f"({slices}, {files})"
        if "counted" in ending:
            return f"{opening}{slices} (counted from 0: {files})"
        return f"{opening}{slices} ({files}){ending}"

    return _SLICE_MENTION.sub(add_file_names, message)
