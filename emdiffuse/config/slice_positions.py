"""Positions of unevenly spaced slices, in nanometers: a list, ``0,50,110``, or a text file of numbers.

A file may hold a plain list, or a table as a spreadsheet saves it (see the module `tables`).

* The *header line* holds the *headings* of the columns, and the *title* is any text above it. A heading, the
  title or a ``#`` comment may state a unit.
* An *index column* is a first column that only counts the slices.
* Commas and spaces are ambiguous: either may separate two numbers, or be part of one (``12,5``, ``12 500``).
  Most of this module serves to tell these cases apart.
"""

import math
import os
import re
from collections.abc import Iterable, Mapping, Sequence
from itertools import pairwise
from pathlib import Path
from typing import Annotated, Any

from pydantic import BeforeValidator, ValidationInfo

from emdiffuse.config.tables import Cells, Table, read_table, with_decimal_point, without_digit_groups
from emdiffuse.config.text import read_text_file
from emdiffuse.config.units import NANOMETERS_BY_SPELLING
from emdiffuse.runtime.errors import ConfigError, EmdiffuseError
from emdiffuse.runtime.paths import local_path

_NUMERIC_CELL = re.compile(r"(?!\d+-\d+-)[-+.,\s\[]*\d[-+.,\s\d\]eE]*")
"""A cell with one number or several, but not a date."""
_ARTICLE = re.compile(r"\ba (?=\w)")
"""The article "a", which must not be read as ångströms."""
_PIXEL_UNITS = {"px", "pixel", "pixels", "voxel", "voxels"}
_POSITION_HEADING = re.compile(r"(z|(slice[ _])?pos(itions?)?|depth)(?![a-z])", re.IGNORECASE)
"""The start of a heading that names the column of positions, such as "z_nm" or "Slice position"."""
_TWO_WORD_HEADING = re.compile(r"(z|slice|section) (pos|depth|coord|height|offset|value)\S*", re.IGNORECASE)
"""Two words that form a single heading, such as "z position"."""
_UNITS_IN_TITLE = (
    r"(?:\bin |[(\[]|\bunits?\W+)([^\W\d_]{2,}|å)\b",  # "in µm" or "(µm)"; "(a)" may begin a list
    r"\b(?:z|pos|positions?|depths?)(?:_| ?[(\[/] ?| (?=\w\w))([^\W\d_]+)\b",  # "z_um" or "z (A)"
)


def parse_positions(value: Any) -> tuple[float, ...]:
    """Return strictly monotonic positions, or none for None; raise `ValueError` for anything else."""
    if value is None or (isinstance(value, tuple | list) and not value):
        return ()
    if isinstance(value, str | Path):
        text = _read_if_file(str(value))
        try:
            # Check the numbers by the code below. A text without any is passed on whole, to be refused there.
            return parse_positions(_read_positions(text) or [text])
        except ValueError as error:
            # Try again with spaces as separators of thousands, unless they may separate columns.
            if _may_be_columns(text):
                raise ValueError(
                    f"{error}; name the columns of a table in a first line, one of them z"
                ) from None
            value = _read_positions(without_digit_groups(text))
    values = value if isinstance(value, Iterable) else [value]
    positions = tuple(_parse_number(number) for number in values)
    if len(positions) < 2:
        raise ValueError("give one position for each slice, in nanometers, such as 0,50,110")
    direction = positions[-1] - positions[0]
    for z, (previous, position) in enumerate(pairwise(positions), 1):
        if (position - previous) * direction <= 0:
            raise ValueError(
                f"slice {z} at {position:g} nm does not lie beyond slice {z - 1} at {previous:g} nm; give "
                "positions in the order of the slices, not the distances between them, and without commas or "
                "points between thousands"
            )
    return positions


def _validate_positions(value: Any, info: ValidationInfo) -> tuple[float, ...]:
    """Parse positions for pydantic. The validation context, if any, is a function that finds a file."""
    return parse_positions(info.context(value) if info.context and isinstance(value, str) else value)


SlicePositions = Annotated[tuple[float, ...], BeforeValidator(_validate_positions)]


def match_positions(
    positions: Sequence[float], slices: int, crop: tuple[int, int] | None, name: str
) -> tuple[float, ...]:
    """Return one position for each slice that is read.

    * positions: those of the whole source, or only of the cropped slices.
    * slices: the number of slices that are read.
    * crop: start and stop of the crop along z, if any.
    * name: the name of the source, for error messages.
    """
    selected = positions[slice(*crop)] if crop is not None and len(positions) != slices else positions
    if positions and len(selected) != slices:
        raise ConfigError(
            f"{name}: there are {slices} slices, but {len(selected)} positions; give one for each slice, "
            "including those that are missing or left out"
        )
    return tuple(selected)


def mean_spacing(positions: Sequence[float]) -> float:
    """Return the mean distance between neighbouring slices."""
    return abs(positions[-1] - positions[0]) / (len(positions) - 1)


def _read_if_file(value: str) -> str:
    """Return the content of the file that `value` names, or `value` itself if it is a list."""
    path = local_path(value)
    if not os.path.isfile(path):  # noqa: PTH113 (pathlib raises if a list is too long for a file name)
        if "," in value or re.fullmatch(r"[-+\d.eE\s;\[\]]*", value):
            return value
        raise ValueError(f"there is no file '{value}'; give a text file, or a list such as 0,50,110")
    try:
        return read_text_file(path)
    except EmdiffuseError:
        raise ValueError(f"'{value}' is not a readable text file; write one position per line") from None


def _column_cells(column: int, rows_by_line: Mapping[int, Sequence[str]]) -> list[str]:
    """Return the cells of a column, none of which may be empty."""
    cells = []
    for line, row in rows_by_line.items():
        cell = with_decimal_point(row[column]) if column < len(row) else ""
        if not cell:
            raise ValueError(
                f"line {line} has no position; give one for each slice, also if it is missing or left out"
            )
        cells.append(cell)
    return cells


def _read_positions(text: str) -> list[float]:
    """Return the positions in a list or a table, in nanometers."""
    title, headings, rows_by_line, _ = _parse_table(_without_comments(text))
    rows = list(rows_by_line.values())

    # Without other separators, the numbers or columns may be separated by spaces.
    if len(headings) < 2 and not _has_index_column(rows):
        split_rows = [[number for cell in row for number in _split_numbers(cell)] for row in rows]
        if headings and not _has_index_column(split_rows):
            names = _split_heading(headings[0])
            position_column_count = sum(1 for name in names if _POSITION_HEADING.match(name))
            if len(names) < 2:  # a single column, so spaces can only separate thousands
                split_rows = [_split_numbers(without_digit_groups(row[0])) for row in rows]
            elif position_column_count == 1 and len(split_rows[0]) == len(names):
                headings = names
        rows = split_rows

    # Find the column of the positions, and their unit.
    column = _position_column(headings, rows)
    heading = headings[min(column or 0, len(headings) - 1)] if headings else ""
    comments = re.findall(r"(?m)^#.*", text)
    unit = _nanometers_per_unit(heading, " ".join([*comments, title]))

    # Convert its cells to nanometers.
    if column is None:
        cells = [cell for row in rows for cell in row]
    else:
        cells = _column_cells(column, dict(zip(rows_by_line, rows, strict=True)))
    if heading and unit is None and _are_consecutive(cells):
        raise ValueError(f"'{heading}' only counts the slices; add a column z with positions in nanometers")
    return [(unit or 1.0) * _parse_number(cell) for cell in cells]


def _without_comments(text: str) -> str:
    return re.sub(r"#.*", "", text)


def _split_heading(heading: str) -> list[str]:
    """Split a header line at the spaces between its columns; ``z position in nm`` names only one."""
    names: list[str] = []
    for word in heading.split():
        is_unit = word.lower() in (*NANOMETERS_BY_SPELLING, "in") or not word[0].isalpha()
        if names and (is_unit or _TWO_WORD_HEADING.fullmatch(f"{names[-1]} {word}")):
            names[-1] += f" {word}"
        else:
            names.append(word)
    return names


def _may_be_columns(text: str) -> bool:
    """Return whether the spaces in a file may separate a column of positions from others."""
    _, headings, rows_by_line, _ = _parse_table(_without_comments(text))
    rows = [" ".join(row).split(" ") for row in rows_by_line.values()]
    is_one_column = len(headings) == 1 and len(_split_heading(headings[0])) == 1
    if is_one_column or len(headings) > 1 or len(rows) < 2:
        return False
    if not all(len(row) > 1 and all(re.fullmatch(r"[1-9]\d*", word) for word in row) for row in rows):
        return False  # a word such as the "050" of "1 050" is a group of digits, not a column
    # Numbers such as "1 100" and "1 200" share their thousands, whereas a first column would not repeat.
    return len({row[0] for row in rows}) == len(rows)


def _parse_table(text: str) -> Table:
    """Split a text into cells; where there is only one column, a comma is a decimal comma."""
    lines = text.strip("\r\n").splitlines()
    # Look for a tab or a semicolon only in the last two lines, since a title may contain either.
    if separator := next((mark for mark in "\t;" if mark in "".join(lines[-2:])), None):
        return read_table(text, separator, _find_header)
    table = read_table(text, ",", _find_header)
    if table.headings:
        # The commas have split the rows into more columns than the single heading names.
        has_decimal_commas = len(table.headings) > 1 and not any(table.headings[1:])
    else:
        has_decimal_commas = _has_decimal_commas([line.strip() for line in lines if line.strip()])
    # The rows have no semicolons, so splitting at those keeps each number whole.
    return read_table(text, ";", _find_header) if has_decimal_commas else table


def _find_header(lines: Sequence[Cells]) -> int | None:
    """Return the index of the line of words above the numbers, preferring one that names the positions."""
    candidates = []
    for index, (line, below) in enumerate(pairwise(lines)):
        if all(_NUMERIC_CELL.fullmatch(cell) or cell == "[" for cell in line if cell):  # the list has begun
            break
        if not _has_numbers(line) and _has_numbers(below):
            candidates.append(index)
    preferred = [index for index in candidates if any(_POSITION_HEADING.match(cell) for cell in lines[index])]
    return next(iter(preferred or candidates), None)


def _has_numbers(line: Cells) -> bool:
    return any(_NUMERIC_CELL.fullmatch(cell) for cell in line)


def _has_decimal_commas(lines: Sequence[str]) -> bool:
    """Return whether each line holds one number with a decimal comma, rather than two numbers."""
    if len(lines) < 2 or not all(re.fullmatch(r"-?\d+(,\d+)?", line) for line in lines):
        return False
    rows = [[int(number) for number in line.split(",")] for line in lines]
    steps = [later - earlier for earlier, later in pairwise(number for row in rows for number in row)]
    in_pairs = all(len(row) == 2 for row in rows[:-1])
    # A list with two numbers per line has a comma in every line, except perhaps the last.
    if not in_pairs:
        return True
    # "0,50" above "110,170" is such a list, since it keeps one direction when it is read as four numbers.
    is_monotonic = min(steps) > 0 or max(steps) < 0
    return not (is_monotonic or _has_index_column([line.split(",") for line in lines]))


def _split_numbers(text: str) -> list[str]:
    """Return the numbers in a cell, which spaces or commas may separate."""
    is_one_word = len(text.split()) == 1
    return re.findall(r"[^\s,\[\]]+", with_decimal_point(text) if is_one_word else text)


def _are_consecutive(cells: Sequence[str]) -> bool:
    """Return whether cells hold three or more consecutive integers."""
    if len(cells) < 3 or not all(cell.isdecimal() for cell in cells):
        return False
    return all(int(later) - int(earlier) == 1 for earlier, later in pairwise(cells))


def _has_index_column(rows: Sequence[Sequence[str]]) -> bool:
    """Return whether a table has two columns, of which the first counts the slices."""
    return all(len(row) == 2 for row in rows) and _are_consecutive([row[0] for row in rows])


def _position_column(names: Sequence[str], rows: Sequence[Sequence[str]]) -> int | None:
    """Return the column of the positions; None if all numbers are positions."""
    if _has_index_column(rows):
        return 1
    if len(names) < 2:
        return 0 if names else None
    matching = [index for index, name in enumerate(names) if _POSITION_HEADING.match(name.strip())]
    if len(matching) != 1:
        raise ValueError("the table has several columns; name exactly one of them z, or keep only that one")
    return matching[0]


def _nanometers_per_unit(heading: str, title: str) -> float | None:
    """Return the nanometers per unit that a heading such as ``z (µm)`` states, or else the title."""
    spaced = re.sub(r"(?<=[a-z])(?=[A-Z][a-z])", " ", heading)  # as in "depthUm"
    words = re.findall(r"[^\W\d_]+", _ARTICLE.sub("", spaced.lower()))  # runs of letters
    if _PIXEL_UNITS & set(words):
        raise ValueError(f"'{heading}' is not a length; give the positions in nanometers")
    in_title = [word for pattern in _UNITS_IN_TITLE for word in re.findall(pattern, title.lower())]
    # The last unit counts, so that the heading takes precedence over the title.
    unit_words = [word for word in (*in_title, *words) if word in NANOMETERS_BY_SPELLING]
    unit = NANOMETERS_BY_SPELLING[unit_words[-1]] if unit_words else None
    if unit is None and re.search(r"[(\[]", heading):
        raise ValueError(f"'{heading}' states no known unit; write it as in 'z (nm)' or 'z (um)'")
    return unit


def _parse_number(value: Any) -> float:
    try:
        number = float(value)
    except TypeError, ValueError, OverflowError:
        number = math.nan
    if not math.isfinite(number):
        raise ValueError(f"{str(value)[:30]!r} is not a number; give positions in nanometers, without a unit")
    return number
