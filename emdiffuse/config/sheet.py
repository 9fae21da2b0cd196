"""A sample sheet: many datasets as rows of a table, instead of entries in the configuration.

Conventions
-----------
* The sheet is read by `tables`. The columns `name` and `source` are required; the others are keys of a
  dataset, and `z`, `y`, `x` and `unit` are those of its voxel size, which may also stand in one
  cell. An empty cell omits its key.
* A cell is text: ``040`` is the number 40, and the name 040. The models of the configuration check it.
* Paths are relative to the run's folder, like those of the configuration.
* A restoration with the dataset ``"*"`` stands for one per row.
"""

from __future__ import annotations

import os
import re
import unicodedata
from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from emdiffuse.config.paths import existing_path
from emdiffuse.config.tables import DECIMAL_COMMA, SEPARATORS, Cells, Table, read_table, with_decimal_point
from emdiffuse.config.text import read_file
from emdiffuse.config.units import NAMES
from emdiffuse.runtime.errors import ConfigError

EVERY = "*"
SIZE = ("z", "y", "x", "unit")
REQUIRED = ("name", "source")
KEYS = ("float32", "images", "instrument", "invert", "repair", "square_pixels", "slice_thickness")
COLUMNS = (*REQUIRED, *SIZE, "voxel_size", *KEYS, "without", "tissue_mask", "alignment", "truth")
"""Allowed column names; `alignment` is its method, and `truth` a key of the dataset's restoration."""
NOTES = ("notes", "remarks", "comments")
"""Free-text columns, which are ignored."""


def expand(values: Any, folders: Sequence[Path] = ()) -> Any:
    """Add the rows of a configuration's sheet to its datasets, and expand each ``"*"``.

    The sheet is searched for in the working directory and `folders`. Values without a sheet are returned
    unchanged.
    """
    if not isinstance(values, dict) or not isinstance(values.get("sheet"), str | os.PathLike):
        return values
    path = Path(existing_path(os.fspath(values["sheet"]), folders, os.path.isfile) or values["sheet"])
    rows = read_sheet(path)
    datasets = dict(values.get("datasets") or {})
    if duplicates := sorted(datasets.keys() & rows.keys()):
        raise ConfigError(f"{path}: '{duplicates[0]}' is also a dataset of the configuration; rename one")
    truths = {name: row.pop("truth") for name, row in rows.items() if "truth" in row}
    restorations = _for_each_row(values.get("restorations") or [], rows, truths)
    listed = {item.get("dataset") for item in restorations if isinstance(item, dict)}
    if values.get("decide", not values.get("models")):  # the other rows get their restoration later
        restorations += [{"dataset": name, "truth": truths[name]} for name in truths if name not in listed]
    return {**values, "datasets": {**datasets, **rows}, "restorations": restorations}


def _for_each_row(
    restorations: Iterable[Any], names: Collection[str], truths: Mapping[str, str]
) -> list[Any]:
    """Replace each restoration of the dataset ``"*"`` by one for every row of the sheet."""
    expanded = []
    for item in restorations:
        if not isinstance(item, dict) or item.get("dataset") != EVERY:
            expanded.append(item)
            continue
        for name in names:
            of_row = {**item, "dataset": name}
            if name in truths:
                of_row["truth"] = truths[name]
            expanded.append(of_row)
    return expanded


def read_sheet(path: Path) -> dict[str, dict[str, Any]]:
    """Return the datasets of a sheet, by name, each in the form of the configuration."""
    rows = _read_rows(path)
    decimal_commas = any(DECIMAL_COMMA.fullmatch(row.get(key, "")) for row in rows.values() for key in "zyx")
    datasets: dict[str, dict[str, Any]] = {}
    for number, row in rows.items():
        name = row.get("name", "").removeprefix("'")  # which marks text in a spreadsheet
        if not name or name in datasets:
            problem = f"a second '{name}'" if name else "no name"
            raise ConfigError(f"{path}: line {number} has {problem}; give each row a unique name")
        datasets[name] = _dataset(row, f"{path}: line {number}", decimal_commas)
    return datasets


def _read_rows(path: Path) -> dict[int, dict[str, str]]:
    """Return the filled cells of each row by their keys, and the rows by line number."""
    table = _read_table(path)
    keys = _as_keys(table.headings)
    for key in filter(None, keys):
        if key not in (*COLUMNS, *NOTES):
            raise ConfigError(f"{path}: unknown column '{key}'; known: {', '.join(COLUMNS)}")
        if keys.count(key) > 1:
            raise ConfigError(f"{path}: there are two columns '{key}'; keep one")
    if not table.rows:
        raise ConfigError(f"{path}: there are no rows below the header line; write one per dataset")
    rows = {}
    for number, cells in table.rows.items():
        rows[number] = row = {key: cell for key, cell in zip(keys, cells, strict=True) if cell}
        if "" in row:
            raise ConfigError(f"{path}: line {number}: '{row['']}' is in a column without a heading; add it")
    return rows


def _read_table(path: Path) -> Table:
    """Return the table of a sheet, whatever separates its columns."""
    text = read_file(path)
    for separator in reversed(SEPARATORS):  # ends with tabs, to which the messages below refer
        try:
            table = read_table(text, separator, _find_header)
        except ValueError as error:
            raise ConfigError(f"{path}: {error}") from None
        if table.headings:
            return table
    if not table.rows:
        raise ConfigError(f"{path}: the sheet is empty; write a header line, and one line per dataset")
    number, first = next(iter(table.rows.items()))
    missing = next((name for name in REQUIRED if name not in _as_keys(first)), "name")
    raise ConfigError(
        f"{path}: no header line has the columns 'name' and 'source': there is no column '{missing}' in "
        f"line {number}; separate the columns by tabs"
    )


def _find_header(lines: Sequence[Cells]) -> int | None:
    return next((index for index, line in enumerate(lines) if set(REQUIRED) <= set(_as_keys(line))), None)


def _as_keys(headings: Cells) -> list[str]:
    return ["_".join(heading.casefold().split()) for heading in headings]


def _dataset(row: dict[str, str], where: str, decimal_commas: bool) -> dict[str, Any]:
    """Return a row as a dataset of the configuration, whose models check the values."""
    row = _with_separate_sides(row, where)
    dataset: dict[str, Any] = {key: value for key, value in row.items() if key not in ("name", *SIZE, *NOTES)}
    if parts := re.findall(r"[^][\s,;]+", row.get("repair", "")):
        dataset["repair"] = parts if len(parts) > 1 else parts[0]
    if "alignment" in row:
        dataset["alignment"] = {"method": row["alignment"]}
    if "slice_thickness" in row:
        dataset["slice_thickness"] = with_decimal_point(row["slice_thickness"])
    size = {key: _side(row[key], f"{where}, column {key}", decimal_commas) for key in "zyx" if key in row}
    if unit := row.get("unit", "").lower().rstrip("."):
        size["unit"] = NAMES.get(unit, unit)
    if size:
        dataset["voxel_size"] = size
    return dataset


def _with_separate_sides(row: dict[str, str], where: str) -> dict[str, str]:
    """Return a row whose cell `voxel_size`, such as ``20,5,5`` or ``20 x 5 x 5``, is split by axis."""
    if "voxel_size" not in row:
        return row
    row = dict(row)
    cell = row.pop("voxel_size")
    if any(axis in row for axis in "zyx"):
        raise ConfigError(
            f"{where}: it has both `voxel_size` and the columns z, y and x; keep one of the two"
        )
    named = dict(re.findall(r"([zyx])\s*[:=]\s*([\d.]+)", cell))
    if len(named) == 3:
        return row | named
    sides = re.split(r"\s*[,;x\N{MULTIPLICATION SIGN}]\s*|\s+", cell)
    if len(sides) != 3:
        raise ConfigError(
            f"{where}, column voxel_size: '{cell}' is not z, y and x; write for instance 20,5,5"
        )
    return row | dict(zip("zyx", sides, strict=True))


def _side(cell: str, where: str, decimal_commas: bool) -> str:
    """Return the side of a voxel with a decimal point; refuse it if its separator is ambiguous.

    `decimal_commas` says that other cells of the sheet use a decimal comma.
    """
    number = re.sub(r"(?<=\d) (?=\d{3})", "", unicodedata.normalize("NFKC", cell))
    if match := re.fullmatch(r"([1-9]\d{0,2})([,.])(\d{3})", number):
        whole, mark, part = match.groups()
        if mark == "," or decimal_commas:
            raise ConfigError(
                f"{where}: '{cell}' may be {whole}.{part} or {whole}{part}; write it without '{mark}'"
            )
    return with_decimal_point(number)
