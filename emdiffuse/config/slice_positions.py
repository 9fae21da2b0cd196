"""Positions of unevenly spaced slices, in nanometers: a list, ``0,50,110``, or a text file of numbers.

A file is read by `tables`. Its header line, its title or a comment may state a unit, and its first column may
count the slices.
"""

from __future__ import annotations

import logging
import math
import os
import re
from collections.abc import Iterable, Mapping, Sequence
from itertools import pairwise
from pathlib import Path
from typing import Annotated, Any

from pydantic import BeforeValidator, ValidationInfo

from emdiffuse.config.tables import Cells, Table, read_table, with_decimal_point, without_digit_groups
from emdiffuse.config.text import read_file
from emdiffuse.config.units import UNITS
from emdiffuse.runtime.errors import ConfigError, EmdiffuseError
from emdiffuse.runtime.paths import local_path

_NUMBERS = re.compile(r"(?!\d+-\d+-)[-+.,\s\[]*\d[-+.,\s\d\]eE]*")
"""A cell with one number or several, but not a date."""
_ARTICLE = re.compile(r"\ba (?=\w)")
"""An "a" that does not stand for ångströms."""
_PIXELS = {"px", "pixel", "pixels", "voxel", "voxels"}
_POSITION = re.compile(r"(z|(slice[ _])?pos(itions?)?|depth)(?![a-z])", re.IGNORECASE)
_POSITION_IN_TWO_WORDS = re.compile(
    r"(z|slice|section) (pos|depth|coord|height|offset|value)\S*", re.IGNORECASE
)
_UNITS_IN_TITLE = (
    r"(?:\bin |[(\[]|\bunits?\W+)([^\W\d_]{2,}|å)\b",  # "in µm" or "(µm)"; "(a)" may begin a list
    r"\b(?:z|pos|positions?|depths?)(?:_| ?[(\[/] ?| (?=\w\w))([^\W\d_]+)\b",  # "z_um" or "z (A)"
)


def parse_positions(value: Any) -> tuple[float, ...]:
    """Return strictly monotonic positions, or none for None; raise `ValueError` for anything else."""
    if value is None or (isinstance(value, tuple | list) and not value):
        return ()
    if isinstance(value, str | Path):
        text = _text_of(str(value))
        try:
            return parse_positions(_numbers_in(text) or [text])
        except ValueError as error:  # a space may separate thousands instead of numbers
            if _may_be_columns(text):
                raise ValueError(
                    f"{error}; name the columns of a table in a first line, one of them z"
                ) from None
            value = _numbers_in(without_digit_groups(text))
    positions = tuple(map(_number, value if isinstance(value, Iterable) else [value]))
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


def _validate(value: Any, info: ValidationInfo) -> tuple[float, ...]:
    """Parse positions; a configuration provides the function that finds its files as the context."""
    return parse_positions(info.context(value) if info.context and isinstance(value, str) else value)


SlicePositions = Annotated[tuple[float, ...], BeforeValidator(_validate)]


def match_positions(
    positions: Sequence[float], slices: int, crop: tuple[int, int] | None, name: str
) -> tuple[float, ...]:
    """Return one position per slice read; the list may cover the whole source, or only its `crop` along z."""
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


def _text_of(value: str) -> str:
    """Return the content of the file that `value` names, or `value` itself if it is a list."""
    path = local_path(value)
    if not os.path.isfile(path):  # noqa: PTH113 (pathlib raises if a list is too long for a file name)
        if "," in value or re.fullmatch(r"[-+\d.eE\s;\[\]]*", value):
            return value
        raise ValueError(f"there is no file '{value}'; give a text file, or a list such as 0,50,110")
    try:
        return read_file(path)
    except EmdiffuseError:
        raise ValueError(f"'{value}' is not a readable text file; write one position per line") from None


def _cells_of(column: int, rows_by_line: Mapping[int, Sequence[str]]) -> list[str]:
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


def _numbers_in(text: str) -> list[float]:
    """Return the positions in a list or a table, in nanometers."""
    title, headings, numbered_rows = _table_in(re.sub(r"#.*", "", text))
    rows = list(numbered_rows.values())
    if len(headings) < 2 and not _are_numbered(rows):
        words = [[number for cell in row for number in _words(cell)] for row in rows]
        if headings and not _are_numbered(words):
            names = _names_in(headings[0])
            if len(names) < 2:  # one number in each line
                words = [_words(without_digit_groups(row[0])) for row in rows]
            elif sum(map(bool, map(_POSITION.match, names))) == 1 and len(words[0]) == len(names):
                headings = names
        rows = words
    column = _column(headings, rows)
    heading = headings[min(column or 0, len(headings) - 1)] if headings else ""
    comments = re.findall(r"(?m)^#.*", text)
    unit = _unit(heading, " ".join([*comments, title]))
    if column is None:
        cells = [cell for row in rows for cell in row]
    else:
        cells = _cells_of(column, dict(zip(numbered_rows, rows, strict=True)))
    if heading and unit is None and _counts(cells):
        raise ValueError(f"'{heading}' only counts the slices; add a column z with positions in nanometers")
    return [(unit or 1.0) * _number(cell) for cell in cells]


def _names_in(heading: str) -> list[str]:
    """Split a header line at the spaces between its columns; ``z position in nm`` names only one."""
    names: list[str] = []
    for word in heading.split():
        is_unit = word.lower() in (*UNITS, "in") or not word[0].isalpha()
        if names and (is_unit or _POSITION_IN_TWO_WORDS.fullmatch(f"{names[-1]} {word}")):
            names[-1] += f" {word}"
        else:
            names.append(word)
    return names


def _may_be_columns(text: str) -> bool:
    """Return whether the spaces in a file may separate a column of positions from others."""
    _, headings, numbered_rows = _table_in(re.sub(r"#.*", "", text))
    rows = [" ".join(row).split(" ") for row in numbered_rows.values()]
    is_one_column = len(headings) == 1 and len(_names_in(headings[0])) == 1
    if is_one_column or len(headings) > 1 or len(rows) < 2:
        return False
    if not all(len(row) > 1 and all(re.fullmatch(r"[1-9]\d*", word) for word in row) for row in rows):
        return False  # a group of digits may begin with 0
    return len({row[0] for row in rows}) == len(rows)


def _table_in(text: str) -> Table:
    """Split a text into cells; where there is only one column, a comma is a decimal comma."""
    lines = text.strip("\r\n").splitlines()
    if separator := next((mark for mark in "\t;" if mark in "".join(lines[-2:])), None):
        return read_table(text, separator, _find_header)
    table = read_table(text, ",", _find_header)
    if table.headings:
        has_decimal_commas = len(table.headings) > 1 and not any(table.headings[1:])
    else:
        has_decimal_commas = _has_decimal_commas([line.strip() for line in lines if line.strip()])
    return read_table(text, ";", _find_header) if has_decimal_commas else table


def _find_header(lines: Sequence[Cells]) -> int | None:
    """Return the line of words above the numbers; one that names the positions takes precedence."""
    candidates = []
    for index, (line, below) in enumerate(pairwise(lines)):
        if all(_NUMBERS.fullmatch(cell) or cell == "[" for cell in line if cell):  # the list has begun
            break
        if not any(map(_NUMBERS.fullmatch, line)) and any(map(_NUMBERS.fullmatch, below)):
            candidates.append(index)
    named = [index for index in candidates if any(map(_POSITION.match, lines[index]))]
    return next(iter(named or candidates), None)


def _has_decimal_commas(lines: Sequence[str]) -> bool:
    """Return whether each line holds one number with a decimal comma, rather than two numbers."""
    if len(lines) < 2 or not all(re.fullmatch(r"-?\d+(,\d+)?", line) for line in lines):
        return False
    rows = [[int(number) for number in line.split(",")] for line in lines]
    steps = [later - earlier for earlier, later in pairwise(number for row in rows for number in row)]
    in_pairs = all(len(row) == 2 for row in rows[:-1])
    if not in_pairs:
        return True
    is_monotonic = min(steps) > 0 or max(steps) < 0
    return not (is_monotonic or _are_numbered([line.split(",") for line in lines]))


def _words(text: str) -> list[str]:
    """Return the numbers in a cell, which spaces or commas may separate."""
    is_one_word = len(text.split()) == 1
    return re.findall(r"[^\s,\[\]]+", with_decimal_point(text) if is_one_word else text)


def _counts(cells: Sequence[str]) -> bool:
    """Return whether cells hold three or more consecutive integers."""
    if len(cells) < 3 or not all(map(str.isdecimal, cells)):
        return False
    return all(int(later) - int(earlier) == 1 for earlier, later in pairwise(cells))


def _are_numbered(rows: Sequence[Sequence[str]]) -> bool:
    """Return whether a table has two columns, of which the first counts the slices."""
    return all(len(row) == 2 for row in rows) and _counts([row[0] for row in rows])


def _column(names: Sequence[str], rows: Sequence[Sequence[str]]) -> int | None:
    """Return the column of the positions; None if all numbers are positions."""
    if _are_numbered(rows):
        return 1
    if len(names) < 2:
        return 0 if names else None
    named = [number for number, name in enumerate(names) if _POSITION.match(name.strip())]
    if len(named) != 1:
        raise ValueError("the table has several columns; name exactly one of them z, or keep only that one")
    return named[0]


def _unit(heading: str, title: str) -> float | None:
    """Return the unit in a heading such as ``z (µm)``, or else in the title, in nanometers."""
    spaced = re.sub(r"(?<=[a-z])(?=[A-Z][a-z])", " ", heading)  # as in "depthUm"
    words = re.findall(r"[^\W\d_]+", _ARTICLE.sub("", spaced.lower()))
    if _PIXELS & set(words):
        raise ValueError(f"'{heading}' is not a length; give the positions in nanometers")
    in_title = [word for pattern in _UNITS_IN_TITLE for word in re.findall(pattern, title.lower())]
    unit = next((UNITS[word] for word in reversed([*in_title, *words]) if word in UNITS), None)
    if unit is None and re.search(r"[(\[]", heading):
        logging.getLogger(__name__).warning("'%s' states no known unit, and is read as nanometers", heading)
    return unit


def _number(value: Any) -> float:
    try:
        number = float(value)
    except (TypeError, ValueError, OverflowError):
        number = math.nan
    if not math.isfinite(number):
        raise ValueError(f"{str(value)[:30]!r} is not a number; give positions in nanometers, without a unit")
    return number
