"""Tables and numbers as spreadsheets save them.

Conventions
-----------
* Cells are separated by tabs, semicolons or commas, and may be quoted. Empty lines and columns are skipped.
* The header line may follow a title.
* A number may have a decimal comma, and separators between its thousands.
"""

import csv
import io
import re
from collections.abc import Callable, Sequence
from itertools import zip_longest
from typing import NamedTuple

CELL_SEPARATORS = "\t;,"
MAX_TITLE_LINES = 20
"""Maximum number of lines above the header."""
DECIMAL_COMMA = re.compile(r"[-+]?\d+,\d+(?:[eE][-+]?\d+)?")
_WITH_THOUSANDS_MARKS = re.compile(r"[-+]?[1-9]\d{0,2}(?:(?:,\d{3})+\.|(?:\.\d{3})+,)\d+")
"""A number with marks for both thousands and decimals: ``1,250.5`` or ``1.250,5``."""
_SPACE = "[ \N{NO-BREAK SPACE}\N{NARROW NO-BREAK SPACE}\N{THIN SPACE}]"
_DIGIT_GROUPS = re.compile(rf"(?<![\d.])(?<!\d{_SPACE})[1-9]\d{{0,2}}(?:{_SPACE}\d{{3}})+(?!{_SPACE}?\d)")
"""A number with spaces between its thousands, such as ``12 500``, that has no further digits next to it."""

Cells = list[str]


class Table(NamedTuple):
    """A parsed table.

    * title: the text above the header line.
    * headings: the cells of the header line; empty if there is none.
    * rows: the cells of each row by line number, padded to the same length.
    """

    title: str
    headings: Cells
    rows: dict[int, Cells]


def read_table(
    text: str,
    separator: str,
    find_header: Callable[[Sequence[Cells]], int | None],
    is_comment: Callable[[str], bool] = lambda cell: False,
) -> Table:
    """Split a text into cells, or raise `ValueError`.

    * find_header: given the first non-empty lines, returns the index of the header line, or None.
    * is_comment: given the first cell of a line, returns whether the line is skipped.
    """
    try:
        lines = [
            [cell.strip() for cell in line]
            for line in csv.reader(io.StringIO(text, newline=""), delimiter=separator)
        ]
    except csv.Error as error:
        raise ValueError(f"not a table ({error}); save it as text (tab delimited)") from None

    # Drop comments and empty lines, but remember the line numbers of the others.
    lines = [[] if line and is_comment(line[0]) else line for line in lines]
    line_numbers = [number for number, line in enumerate(lines, 1) if any(line)]
    filled_lines = [line for line in lines if any(line)]

    # Everything above the header is the title.
    header_index = find_header(filled_lines[: MAX_TITLE_LINES + 1])
    start = header_index or 0
    title = " ".join(cell for line in filled_lines[:start] for cell in line if cell)

    # Transpose to columns, which pads the rows to the same length; drop empty columns, and transpose back.
    columns = [column for column in zip_longest(*filled_lines[start:], fillvalue="") if any(column)]
    padded_rows = [list(row) for row in zip(*columns, strict=True)]
    rows = dict(zip(line_numbers[start:], padded_rows, strict=True))
    headings = [] if header_index is None else rows.pop(line_numbers[header_index])
    return Table(title, headings, rows)


def without_digit_groups(text: str) -> str:
    """Remove the spaces between the thousands of numbers such as ``12 500``."""
    return _DIGIT_GROUPS.sub(lambda number: "".join(number[0].split()), text)


def with_decimal_point(number: str) -> str:
    """Return a number such as ``1.250,5`` or ``1 250,5`` as Python writes it."""
    number = without_digit_groups(number)
    if _WITH_THOUSANDS_MARKS.fullmatch(number):
        *whole, fraction = re.split("[,.]", number)
        return f"{''.join(whole)}.{fraction}"
    return number.replace(",", ".") if DECIMAL_COMMA.fullmatch(number) else number
