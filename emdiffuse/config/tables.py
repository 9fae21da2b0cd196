"""Tables and numbers as spreadsheets save them.

Conventions
-----------
* Cells are separated by tabs, semicolons or commas, and may be quoted. Empty lines and columns are skipped.
* A quoted cell may have several lines, unless a stray quotation mark has made it swallow other cells.
* The header line may follow a title.
* A number may have a decimal comma, and separators between its thousands.
"""

import csv
import io
import re
from collections.abc import Callable, Iterator, Sequence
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
    * header_line: the number of the header line; 0 if there is none.
    """

    title: str
    headings: Cells
    rows: dict[int, Cells]
    header_line: int = 0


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
    lines = {
        number: cells
        for number, cells in _split_rows(text, separator)
        if any(cells) and not is_comment(cells[0])
    }
    line_numbers = list(lines)
    filled_lines = list(lines.values())

    # Everything above the header is the title.
    header_index = find_header(filled_lines[: MAX_TITLE_LINES + 1])
    start = header_index or 0
    title = " ".join(cell for line in filled_lines[:start] for cell in line if cell)

    # Transpose to columns, which pads the rows to the same length; drop empty columns, and transpose back.
    columns = [column for column in zip_longest(*filled_lines[start:], fillvalue="") if any(column)]
    padded_rows = [list(row) for row in zip(*columns, strict=True)]
    rows = dict(zip(line_numbers[start:], padded_rows, strict=True))
    header_line = 0 if header_index is None else line_numbers[header_index]
    headings = rows.pop(header_line, [])
    return Table(title, headings, rows, header_line)


def _split_rows(text: str, separator: str) -> Iterator[tuple[int, Cells]]:
    """Yield the number of the line at which each row begins, and its cells."""
    # Only a cell whose quotation mark is never closed can reach the empty line that is added at the end.
    lines = [*io.StringIO(text, newline=""), "\n"]
    reader = csv.reader(lines, delimiter=separator)
    number = 1
    try:
        for cells in reader:
            is_unclosed = bool(cells) and reader.line_num == len(lines)
            if is_unclosed or any(_holds_cells(cell, column, separator) for column, cell in enumerate(cells)):
                raise ValueError(
                    f'line {number}: a quotation mark (") makes one cell of those that follow it; remove the '
                    "mark, and write out the value for which a ditto mark stands"
                )
            yield number, [cell.strip() for cell in cells]
            number = reader.line_num + 1
    except csv.Error as error:
        remedy = "check its quotation marks, or save it as text (tab delimited)"
        raise ValueError(f"line {number}: not a table ({error}); {remedy}") from None


def _holds_cells(cell: str, column: int, separator: str) -> bool:
    """Return whether a cell, with `column` cells before it, is really the text between two stray marks."""
    text = re.sub(r"\r\n?", "\n", cell).strip(" ")
    if "\n" not in text:  # two ditto marks in one row
        return text.startswith(separator) and text.endswith(separator)
    lines = text.splitlines(keepends=True)
    if lines[0].startswith(separator):  # the mark stood alone in its cell
        return True
    # A row has separators at least up to this column, whereas a note has white space after each comma.
    pattern = separator if separator == "\t" else rf"{separator}(?!\s)"
    needed = max(column, 1) if lines[0].strip() else 1
    return any(len(re.findall(pattern, line)) >= needed for line in lines)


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
