"""Sort the files of a folder by slice number, from the numbers in their names.

Conventions
-----------
* Hidden files (``._1.tif`` from macOS), and the case of extensions, are ignored.
* Names contain several numbers: date, time, depth, magnification. The slice number differs from file to file
  and rises in equal steps; if two numbers do so in different orders, the user marks the slice number with
  ``{z}`` in the source.
* Names with a date and a time, but no slice number, are sorted by that time.
* A name is split into alternating texts and numbers: ``run2_z010`` gives "run", "2", "_z", "010", "". So
  ``[::2]`` selects the texts, which form its *template*, and ``[1::2]`` selects the numbers.
* A *column* holds the number at one position of the template, with one value per file.
* Nothing here reads a file or imports a numerical library, because the workflow lists files too.
"""

import glob
import logging
import re
from collections import Counter, defaultdict
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from fnmatch import fnmatchcase
from itertools import islice, pairwise
from pathlib import Path
from statistics import median_low
from typing import NamedTuple

from emdiffuse.config.extensions import COMPRESSION_EXTENSIONS, FORMAT_BY_EXTENSION
from emdiffuse.config.sources import SLICE_NUMBER_WILDCARD
from emdiffuse.readers.companions import detectors_of_scans
from emdiffuse.readers.listing import MAX_SUGGESTED_SOURCES
from emdiffuse.readers.reasons import warn_once
from emdiffuse.readers.tiles import refuse_unstitched_tiles
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.remedies import Remedy, advise
from emdiffuse.runtime.wording import natural_key

_DIGITS = re.compile(r"(\d+)")
SUSPICIOUS_INTERVAL_RATIO = 1.8
"""Multiple of the usual time between slices from which one may be missing."""
FileNumbers = dict[Path, int]
logger = logging.getLogger(__name__)

_DATE_FIELDS = {
    "Y": r"(?P<year>(?:19|20)\d\d)",
    "y": r"(?P<year>\d\d)",
    "m": r"(?P<month>0[1-9]|1[0-2])",
    "d": r"(?P<day>0[1-9]|[12]\d|3[01])",
}
# A time of day: hour, minute, then optionally second, fraction and AM or PM. Four digits without a separator
# are not accepted, because they could be a slice number.
_TIME = (
    r"(?P<hour>[01]\d|2[0-3])(?=\D|\d{4})[-_.:h]?(?P<minute>[0-5]\d)"
    r"(?:[-_.:m]?(?P<second>[0-5]\d)(?:\.?(?P<fraction>\d{3}|\d{6}))?)?(?!\d)(?:[ _-]?(?P<half>[AP]M))?"
)
# What lies between the date and the time. A date with separators does not end within a number such as 2021.
_GAP = r"(?!(?<=[-_.]\d\d)\d)[-_. T]{0,3}"
# One pattern for each order of year, month and day; the date uses one separator, and the time follows it.
_TIMESTAMP_PATTERNS = [
    re.compile(rf"(?<!\d){first}(?P<separator>[-_.]?){second}(?P=separator){third}{_GAP}{_TIME}")
    for order in ("Ymd", "dmY", "mdY", "ymd", "dmy", "mdy")
    for first, second, third in [[_DATE_FIELDS[field] for field in order]]
]


def sort_slices(
    source: str, files: Sequence[Path], repair: bool = False, step: int | None = None, images: bool = False
) -> list[Path | None]:
    """Sort files by slice number, with None for each missing slice.

    * source: the folder or pattern, as the user typed it.
    * repair: whether gaps in the numbers are allowed, as long as at least half of the slices exist.
    * step: increment of the slice numbers; inferred by default.
    * images: whether these are separate images, which are only sorted by name.
    """
    if images:
        return [*sorted(files, key=lambda file: natural_key(file.name))]
    by_number = _files_by_number(source, number_slices(source, files, step))
    present = list(by_number)
    increment = step or usual_step(present)
    first = present[0]
    last = present[-1]
    expected = range(first, last + 1, increment)
    outlier = next((n for n in present if n not in expected), None)
    if outlier is not None:
        raise DataError(
            f"{source}: the numbers rise by {increment}, but '{by_number[outlier].name}' is not among them; "
            "correct `step`, or the name"
        )
    missing_count = (last - first) // increment + 1 - len(present)
    can_be_repaired = repair and missing_count <= len(present)
    if missing_count and not can_be_repaired:
        raise _missing_slices_error(source, by_number, expected, missing_count, repair)
    if increment > 1:
        logger.info("%s: slice numbers rise in steps of %d", source, increment)
    return [by_number.get(n) for n in expected]


def number_slices(source: str, files: Sequence[Path], step: int | None = None) -> FileNumbers:
    """Return the slice number of each file, in slice order; timestamped files are numbered from 0."""
    if not _has_placeholder(source):
        refuse_unstitched_tiles(source, (file.name for file in files))
        if step is None and (by_time := _sort_by_time(source, files)):
            return {file: number for number, file in enumerate(by_time)}
    return number_parts(source, files)


def number_parts(source: str, files: Sequence[Path]) -> FileNumbers:
    """Return the number of each file of a stack that is saved in parts, in their order."""
    numbers = (
        _numbers_at_placeholder(source, files) if _has_placeholder(source) else _infer_numbers(source, files)
    )
    return {file: number for number, file in sorted(_files_by_number(source, numbers).items())}


def _has_placeholder(source: str) -> bool:
    return SLICE_NUMBER_WILDCARD in source and not Path(source).exists()


def group_into_stacks(files: Sequence[Path]) -> list[list[Path]]:
    """Group files into stacks of two or more whose names differ only in the slice number, largest first."""
    # Group the files by folder, extension and the text between their numbers.
    by_template = defaultdict(list)
    for file in files:
        by_template[file.parent, file.suffix.lower(), *_split_at_numbers(file)[::2]].append(file)
    stacks = defaultdict(list)
    for template, similar_files in by_template.items():
        columns = list(zip(*(_split_at_numbers(file)[1::2] for file in similar_files), strict=True))
        counts = [len(set(column)) for column in columns]  # of distinct values
        # If one column tells all files apart, they are one stack. Otherwise, the column with the most values
        # is the slice number, and the others identify a region or a detector, each of which is a stack.
        region_columns = [n for n, count in enumerate(counts) if count < max(counts) < len(similar_files)]
        for row, file in enumerate(similar_files):
            stacks[template, *(columns[n][row] for n in region_columns)].append(file)
    return sorted((stack for stack in stacks.values() if len(stack) > 1), key=len, reverse=True)


def placeholder_pattern(stack: Sequence[Path], placeholder: str = SLICE_NUMBER_WILDCARD) -> str:
    """Return a pattern that matches the files of a stack.

    The first number that varies becomes the placeholder, and any later ones become ``*``.
    """
    pieces = []
    for column in zip(*(_DIGITS.split(file.name) for file in stack), strict=False):
        if len(set(column)) == 1:
            pieces.append(glob.escape(column[0]))
        else:
            pieces.append("*" if placeholder in pieces else placeholder)
    return Path(glob.escape(str(stack[0].parent)), "".join(pieces)).as_posix()


def _selection_advice(files: Sequence[Path]) -> str:
    """Return advice on how to select one of the stacks among the files, with a pattern for each."""
    patterns = []
    for stack in group_into_stacks(files)[:MAX_SUGGESTED_SOURCES]:
        pattern = placeholder_pattern(stack, "*")
        name = Path(pattern).name
        # If "*" would also match other files, use the stricter placeholder, which matches only a number.
        if sum(fnmatchcase(file.name, name) for file in files) > len(stack):
            pattern = placeholder_pattern(stack)
        if len(stack) < len(files):
            patterns.append(f"'{pattern}'")
    if not patterns:
        return "select one stack with a pattern such as 'slice_*.tif'"
    subject = {1: "the stack", 2: "one of the two detectors or regions"}.get(len(patterns), "one stack")
    return f"select {subject} with the pattern {' or '.join(patterns)}"


def _files_by_number(source: str, numbers: FileNumbers) -> dict[int, Path]:
    """Return the file of each slice number, of which there must be only one."""
    by_number: dict[int, Path] = {}
    for file, number in numbers.items():
        if number in by_number:
            raise DataError(
                f"{source}: '{by_number[number].name}' and '{file.name}' have the same number {number}; "
                f"keep one, or {_selection_advice(list(numbers))}"
            )
        by_number[number] = file
    return by_number


def _missing_slices_error(
    source: str, by_number: dict[int, Path], expected: range, missing_count: int, repair: bool
) -> DataError:
    """Return the error that names the first few missing slices."""
    first_few = islice((n for n in expected if n not in by_number), 5)  # there may be billions
    listed = ", ".join(map(str, first_few))
    if missing_count > 5:
        listed += f" and {missing_count - 5} more"
    ending = ": more are missing than exist" if repair else f", or {advise(Remedy({'repair': True}))}"
    return DataError(
        f"{source}: slices are missing between '{by_number[min(by_number)].name}' and "
        f"'{by_number[max(by_number)].name}': number {listed}; add them, renumber the files{ending}"
    )


def _sort_by_time(source: str, files: Sequence[Path]) -> list[Path]:
    """Sort files by the timestamps in their names; return [] if they have a slice number or no timestamp."""
    stamps = parse_timestamps([file.name for file in files])
    if len(stamps) < 2:
        return []
    names = {file: _split_at_numbers(Path(stamp.rest)) for file, stamp in zip(files, stamps, strict=True)}
    _require_same_pattern(source, names)
    # Find the other numbers that vary between the names.
    numbers = ([int(number) for number in parts[1::2]] for parts in names.values())
    varying = [column for column in zip(*numbers, strict=True) if len(set(column)) > 1]
    by_time = sorted((stamp.time, file) for stamp, file in zip(stamps, files, strict=True))
    times, ordered = zip(*by_time, strict=True)
    intervals = [(later - earlier).total_seconds() for earlier, later in pairwise(times)]
    usual_seconds = median_low(intervals)
    longest_seconds = max(intervals)
    # A slice number takes precedence over the time. It differs for all files, and at most half of its
    # sequence is missing.
    has_slice_number = any(
        len(set(column)) == len(column) and _count_missing(column) <= len(column) for column in varying
    )
    # "Times" that are one second apart are really slice numbers that follow a date.
    if has_slice_number or usual_seconds == 1:
        return []
    if 0 in intervals or any(len(set(column)) < len(column) for column in varying):
        raise DataError(
            f"{source}: the names have times, but seem to belong to several tiles or detectors; select one "
            "stack with a pattern such as '*_0-0-0.dat', or write {z} for the slice number"
        )
    if longest_seconds > SUSPICIOUS_INTERVAL_RATIO * usual_seconds:
        message = "%s: sorted by time; a slice may be missing before '%s', which took %.0f s instead of %.0f"
        warn_once(
            message,
            source,
            ordered[intervals.index(longest_seconds) + 1].name,
            longest_seconds,
            usual_seconds,
        )
    return list(ordered)


def _numbers_at_placeholder(source: str, files: Sequence[Path]) -> FileNumbers:
    """Return the number of each file at the user's ``{z}``."""
    pattern = re.escape(Path(source).name)
    for mark, expression in ((r"\*", ".*"), (r"\?", "."), (re.escape(SLICE_NUMBER_WILDCARD), r"(?P<z>\d+)")):
        pattern = pattern.replace(mark, expression)
    matches = {file: re.fullmatch(pattern, file.name) for file in files}
    numbers = {file: int(match["z"]) for file, match in matches.items() if match}
    if not numbers:
        raise DataError(
            f"{source}: no name has a number where {SLICE_NUMBER_WILDCARD} stands; correct the pattern"
        )
    return numbers


def _infer_numbers(source: str, files: Sequence[Path]) -> FileNumbers:
    """Return the slice number of each file, from among all the numbers in its name."""
    _refuse_detectors(source, files)
    names = {file: _split_at_numbers(file) for file in files}
    _require_same_pattern(source, names)
    # Collect one column for each number in the names, with one entry per file.
    parts = list(zip(*names.values(), strict=True))
    columns = []
    for texts, numbers in zip(parts[::2], parts[1::2], strict=False):  # the names end with a text
        has_minus = [text.endswith("-") for text in texts]
        is_signed = len(set(has_minus)) > 1  # -5deg.tif and 5deg.tif
        signs = [-1 if is_signed and is_negative else 1 for is_negative in has_minus]
        columns.append([sign * int(number) for sign, number in zip(signs, numbers, strict=True)])
    if not columns:
        return dict.fromkeys(files, 0)
    # All plausible columns must give the same order.
    candidates = _likeliest_columns(columns)
    orders = {tuple(sorted(range(len(column)), key=column.__getitem__)) for column in candidates}
    if len(orders) > 1:
        raise DataError(
            f"{source}: the names contain several numbers that rise, in different orders (such as "
            f"'{files[0].name}' and '{files[1].name}'); write {{z}} for the slice number, such as "
            f"'{_DIGITS.sub(SLICE_NUMBER_WILDCARD, files[0].name, count=1)}'"
        )
    return dict(zip(names, candidates[0], strict=True))


def _refuse_detectors(source: str, files: Sequence[Path]) -> None:
    """Refuse to take the detectors of one scan for slices."""
    if detectors := detectors_of_scans(files):
        first, second, *_ = detectors
        raise DataError(
            f"{source}: '{first.name}' and '{second.name}' are two detectors of one scan; select one with a "
            f"pattern such as '*_{detectors[first]}{first.suffix}', or write {{z}} for the slice number"
        )


def _likeliest_columns(columns: list[list[int]]) -> list[list[int]]:
    """Return the columns that most resemble slice numbers.

    These differ for all files and rise in equal steps, preferably in steps of 1.
    """
    distinct = [column for column in columns if len(set(column)) == len(column)]
    regular = [column for column in distinct if len(_count_steps(column)) == 1]
    if not regular:  # some slices may be missing
        regular = [column for column in distinct if _count_missing(column) <= len(column)]
    if regular:
        consecutive = [column for column in regular if 1 in _count_steps(column)]
        return consecutive or regular
    # No column rises evenly. Take the last one that differs for all files, or else the last one that varies.
    varying = [column for column in columns if len(set(column)) > 1]
    return (distinct or varying or columns)[-1:]


def _split_at_numbers(file: Path) -> list[str]:
    """Split a file name, without its extensions, into alternating texts and numbers."""
    stem = file.name
    while (suffix := Path(stem).suffix.lower()) and (
        suffix in FORMAT_BY_EXTENSION or suffix in COMPRESSION_EXTENSIONS
    ):
        stem = Path(stem).stem
    return _DIGITS.split(stem)


def _require_same_pattern(source: str, names: dict[Path, list[str]]) -> None:
    """Refuse names that differ in more than numbers and their signs."""
    templates = {file: tuple(text.rstrip("-") for text in parts[::2]) for file, parts in names.items()}
    common_template, count = Counter(templates.values()).most_common(1)[0]
    outlier = next((file for file, template in templates.items() if template != common_template), None)
    if outlier is None:
        return
    other = next(file for file, template in templates.items() if template == common_template)
    first, second = (other, outlier) if count > 1 else sorted((other, outlier))
    raise DataError(
        f"{source}: '{first.name}' and '{second.name}' are not numbered alike; keep one stack per folder, or "
        f"{_selection_advice(list(names))}; if these are separate images, set `images: true`"
    )


def _count_steps(column: Sequence[int]) -> Counter[int]:
    """Return how often each difference between successive sorted numbers occurs."""
    return Counter(b - a for a, b in pairwise(sorted(column)))


def usual_step(values: Sequence[int]) -> int:
    """Return the increment of sorted numbers.

    This is the smallest step if it divides all others and makes up at least half of the steps, or else 1.
    """
    steps = _count_steps(values)
    if len(values) < 3:  # two numbers do not define a step
        return 1
    smallest = min(steps)
    regular = all(step % smallest == 0 for step in steps) and 2 * steps[smallest] >= steps.total()
    return smallest if regular else 1


def _count_missing(column: Sequence[int]) -> int:
    """Return how many numbers are missing in a column."""
    values = sorted(column)
    return (values[-1] - values[0]) // usual_step(values) + 1 - len(values)


class NameTimestamp(NamedTuple):
    """The time in a name, and the rest of the name."""

    time: datetime
    rest: str


def parse_timestamps(names: Sequence[str]) -> list[NameTimestamp]:
    """Return the date and time in each name; an empty list unless all have one, in the same notation.

    If day, month and year can be read in several orders, the order that explains most of the name wins, and
    among those the one that gives the shortest recording.
    """
    interpretations = []
    for pattern in _TIMESTAMP_PATTERNS:
        with suppress(ValueError):
            interpretations.append([_parse_timestamp(pattern, name) for name in names])
    return min(
        interpretations,
        key=lambda stamps: (len(stamps[0].rest), max(stamps).time - min(stamps).time),
        default=[],
    )


def _parse_timestamp(pattern: re.Pattern[str], name: str) -> NameTimestamp:
    match = pattern.search(name)
    if match is None:
        raise ValueError(name)
    year, month, day, hour, minute = (int(match[key]) for key in ("year", "month", "day", "hour", "minute"))
    if match["half"]:
        hour %= 12
        if match["half"] == "PM":
            hour += 12
    if year < 100:
        year += 2000
    seconds = timedelta(seconds=float(f"{match['second'] or 0}.{match['fraction'] or 0}"))
    time = datetime(year, month, day, hour, minute) + seconds
    return NameTimestamp(time, f"{name[: match.start()]}_{name[match.end() :]}")
