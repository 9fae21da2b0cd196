"""A sample sheet: many datasets as rows of a table, instead of entries in the configuration.

Conventions
-----------
* The module `tables` splits it. The columns `name` and `source` are required; the others are keys of a
  dataset, with a dot before an inner key (`alignment.transforms`). Those of the voxel size need no prefix.
* Any other column is the user's own, and goes to `notes`, unless its heading starts with ``#``.
* An empty cell omits its key, and a row that starts with ``#`` is a comment.
* A mapping or a list is written as in the configuration, or as in the option of the same name.
* Cells stay text until the configuration validates them, so ``040`` is 40 as a number, but 040 as a name.
* Paths are relative to the run's folder, like those of the configuration.
* An error about a dataset of the sheet names the sheet and the line, instead of the configuration.
* A restoration with the dataset ``"*"`` is repeated for every row, whose `model` and `strength` prevail.
"""

import os
import re
import unicodedata
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import lru_cache
from pathlib import Path
from typing import Any

from emdiffuse.config import layout
from emdiffuse.config.datasets import Dataset
from emdiffuse.config.paths import existing_path
from emdiffuse.config.settings import path_keys
from emdiffuse.config.sheet_columns import RESTORATION_COLUMNS, VOXEL_SIZE_COLUMNS, column_advice, is_key
from emdiffuse.config.tables import (
    CELL_SEPARATORS,
    DECIMAL_COMMA,
    Cells,
    Table,
    read_table,
    with_decimal_point,
)
from emdiffuse.config.text import parse_yaml, read_text_file
from emdiffuse.config.units import UNIT_BY_SPELLING
from emdiffuse.config.voxel_sizes import voxel_size_keys
from emdiffuse.runtime.errors import ConfigError, error_sentences, printable, with_others

EVERY_ROW = "*"
"""The dataset of a restoration that is repeated for every row."""
REQUIRED_COLUMNS = ("name", "source")


def expand_sheet(values: Any, folders: Sequence[Path] = ()) -> Any:
    """Add the rows of a configuration's sheet to its datasets, and expand each ``"*"``.

    The sheet is searched for in the working directory and `folders`. Values without a sheet are returned
    unchanged.
    """
    path = _find_sheet(values, folders)
    if path is None:
        return values
    rows = read_sheet(path, _restored_names(folders))
    datasets = dict(values.get("datasets") or {})
    if duplicates := sorted(datasets.keys() & rows.keys()):
        name = duplicates[0]
        line = _lines_by_name(path, folders)[name]
        raise ConfigError(f"{path}: line {line}: '{name}' is also a dataset of the configuration; rename one")
    orders = {
        name: {key: row.pop(key) for key in RESTORATION_COLUMNS if key in row} for name, row in rows.items()
    }
    restorations = _repeat_for_rows(values.get("restorations") or [], orders, str(path))
    restored_datasets = {
        restoration.get("dataset") for restoration in restorations if isinstance(restoration, dict)
    }
    # The workflow adds the missing restorations later, but only a restoration can hold these keys.
    restorations += [
        _with_columns({"dataset": name}, order)
        for name, order in orders.items()
        if order and name not in restored_datasets
    ]
    return {**values, "datasets": {**datasets, **rows}, "restorations": restorations}


@contextmanager
def errors_at_their_lines(values: Any, where: str, folders: Sequence[Path]) -> Iterator[None]:
    """Pass the configuration errors of a block through `at_their_lines`."""
    try:
        yield
    except ConfigError as error:
        sentences = error_sentences(error)
        located = at_their_lines(sentences, values, where, folders)
        if located == sentences:
            raise
        raise with_others([ConfigError(sentence) for sentence in located]) from None


def at_their_lines(sentences: list[str], values: Any, where: str, folders: Sequence[Path]) -> list[str]:
    """Let the errors about rows of a sheet begin with the sheet and the line.

    * values: the configuration.
    * where: its name, with which the errors begin.
    """
    path = _find_sheet(values, folders)
    if path is None:
        return sentences
    lines = _lines_by_name(path, folders)
    lines_by_key = {f"datasets.{printable(name)}": line for name, line in lines.items()}
    restorations = values.get("restorations")
    for index, item in enumerate(restorations if isinstance(restorations, list) else ()):
        if isinstance(item, dict) and (line := lines.get(str(item.get("dataset")))):
            lines_by_key |= {
                f"restorations.{index}.{key}": line
                for key in ("dataset", "truth", "model", "sampler.strength")
            }

    def locate(sentence: str) -> str:
        problem = sentence.removeprefix(f"{where}: ")
        # A name may contain dots, so the longest key that fits is taken.
        for end in reversed(list(re.finditer("[.:]", problem))):
            if line := lines_by_key.get(problem[: end.start()]):
                return f"{path}: line {line}: {problem}"
        return sentence

    return [locate(sentence) for sentence in sentences]


def _find_sheet(values: Any, folders: Sequence[Path]) -> Path | None:
    """Return the path of a configuration's sheet, if it names one."""
    if not isinstance(values, dict) or not isinstance(values.get("sheet"), str | os.PathLike):
        return None
    return Path(existing_path(os.fspath(values["sheet"]), folders, os.path.isfile) or values["sheet"])


def _lines_by_name(path: Path, folders: Sequence[Path]) -> dict[str, int]:
    return _parse_lines(path, read_text_file(path), frozenset(_restored_names(folders)))


@lru_cache(maxsize=1)  # the raw data of every row may be missing
def _parse_lines(path: Path, text: str, names: Collection[str]) -> dict[str, int]:
    rows = _read_rows(path, _parse_table(path, text, names))
    return {_name_of(row): line for line, row in rows.items()}


def _name_of(row: Mapping[str, str]) -> str:
    return row.get("name", "").removeprefix("'")  # spreadsheets mark text with an apostrophe


def _restored_names(folders: Sequence[Path]) -> set[str]:
    """Return the names of datasets that already have results and look like a comment, such as ``#3``."""
    pattern = layout.plan(Path(layout.RESULTS), "#*", "*").as_posix()
    # A plan lies at results/restored/DATASET/MODEL/plan.json.
    return {plan.parents[1].name for folder in (Path(), *folders) for plan in folder.glob(pattern)}


def _repeat_for_rows(
    restorations: Iterable[Any], orders: Mapping[str, Mapping[str, Any]], sheet: str
) -> list[Any]:
    """Replace each restoration of the dataset ``"*"`` by one for every row, with the `orders` of that row."""
    expanded = []
    for restoration in restorations:
        name = str(restoration.get("dataset")) if isinstance(restoration, dict) else ""
        if name == EVERY_ROW:
            for name, order in orders.items():
                scoring = {"is_scored_row": True} if "truth" in order else {}
                expanded.append(_with_columns({**restoration, "dataset": name, **scoring}, order))
        elif order := {key: cell for key, cell in orders.get(name, {}).items() if key != "truth"}:
            sampler = restoration.get("sampler")
            stated = order.keys() & {*restoration, *(sampler if isinstance(sampler, dict) else ())}
            if stated:
                raise ConfigError(
                    f"{sheet}: the `{min(stated)}` of '{name}' is also set under `restorations`; "
                    "keep one of the two"
                )
            expanded.append(_with_columns(restoration, order))
        else:
            expanded.append(restoration)
    return expanded


def _with_columns(restoration: dict[str, Any], order: Mapping[str, Any]) -> dict[str, Any]:
    """Return a restoration with the keys that a row states."""
    restoration = restoration | {key: cell for key, cell in order.items() if key != "strength"}
    sampler = restoration.get("sampler") or {}
    if "strength" in order and isinstance(sampler, dict):
        restoration["sampler"] = sampler | {"strength": order["strength"]}
    return restoration


def read_sheet(path: Path, names: Collection[str] = ()) -> dict[str, dict[str, Any]]:
    """Return the datasets of a sheet in the form of the configuration.

    A row that starts with one of the `names` is read even if it looks like a comment.
    """
    rows = _read_rows(path, _parse_table(path, read_text_file(path), names))
    has_decimal_commas = any(
        DECIMAL_COMMA.fullmatch(row.get(key, "")) for row in rows.values() for key in "zyx"
    )
    datasets: dict[str, dict[str, Any]] = {}
    for line_number, row in rows.items():
        name = _name_of(row)
        if not name or name in datasets:
            problem = f"a second '{name}'" if name else "no name"
            raise ConfigError(f"{path}: line {line_number} has {problem}; give each row a unique name")
        datasets[name] = _parse_row(row, f"{path}: line {line_number}", has_decimal_commas)
    return datasets


def _read_rows(path: Path, table: Table) -> dict[int, dict[str, str]]:
    """Return the rows by line number, each as a mapping from keys to its non-empty cells."""
    keys = _headings_as_keys(table.headings)
    header = f"{path}: line {table.header_line}"
    for key in keys:
        if not key or key.startswith("#"):
            continue
        if not is_key(key) and (advice := column_advice(key)):
            raise ConfigError(
                f"{header}: unknown column '{key}', which is too like a key to be one of your own; {advice}"
            )
        if keys.count(key) > 1:
            raise ConfigError(f"{header}: there are two columns '{key}'; keep one")
    columns = [
        key if is_key(key) or not key else f"notes.{heading}"
        for key, heading in zip(keys, table.headings, strict=True)
    ]
    if not table.rows:
        raise ConfigError(f"{path}: there are no rows below the header line; write one per dataset")
    rows = {}
    for line_number, cells in table.rows.items():
        row = {column: cell for column, cell in zip(columns, cells, strict=True) if cell}
        rows[line_number] = row
        if "" in row:
            raise ConfigError(
                f"{path}: line {line_number}: '{row['']}' is in a column without a heading; add it"
            )
    return rows


def _parse_table(path: Path, text: str, names: Collection[str]) -> Table:
    """Return the table of a sheet, whatever separates its columns."""

    def is_comment(cell: str) -> bool:
        return cell.startswith("#") and cell not in names

    problems = {}
    for separator in reversed(CELL_SEPARATORS):  # ends with tabs, to which the messages below refer
        try:
            table = read_table(text, separator, _find_header, is_comment)
        except ValueError as error:
            problems[separator] = error  # it may be due to a wrong separator
            continue
        if table.headings:
            return table
    if problems:
        raise ConfigError(f"{path}: {problems[max(problems, key=text.count)]}")
    if not table.rows:
        raise ConfigError(f"{path}: the sheet is empty; write a header line, and one line per dataset")
    line_number, first_row = next(iter(table.rows.items()))
    missing = next((name for name in REQUIRED_COLUMNS if name not in _headings_as_keys(first_row)), "name")
    raise ConfigError(
        f"{path}: no header line has the columns 'name' and 'source': there is no column '{missing}' in "
        f"line {line_number}; separate the columns by tabs"
    )


def _find_header(lines: Sequence[Cells]) -> int | None:
    """Return the index of the first line that names all required columns, if there is one."""
    return next(
        (index for index, line in enumerate(lines) if set(REQUIRED_COLUMNS) <= set(_headings_as_keys(line))),
        None,
    )


def _headings_as_keys(headings: Cells) -> list[str]:
    """Convert headings to keys: "Slice thickness" gives `slice_thickness`, and "voxel_size.z" gives `z`."""
    keys = ("_".join(heading.casefold().replace("-", " ").split()) for heading in headings)
    return [key.removeprefix("voxel_size.") for key in keys]


def _parse_row(row: dict[str, str], where: str, has_decimal_commas: bool) -> dict[str, Any]:
    """Convert a row to the entry of a dataset; its values are validated later, with the configuration."""
    dataset: dict[str, Any] = {}
    for column, cell in sorted(row.items()):  # so that `alignment` comes before `alignment.drift`
        if column in ("name", "voxel_size", *VOXEL_SIZE_COLUMNS) or column.startswith("notes.#"):
            continue
        value = _parse_cell(column, cell, f"{where}, column {column}")
        key, _, inner_key = column.partition(".")
        if not inner_key:
            dataset[key] = value
        elif isinstance(dataset.setdefault(key, {}), dict):
            dataset[key][inner_key] = value
        else:
            raise ConfigError(f"{where}: it has both `{key}` and `{column}`; keep one of the two")
    if size := _parse_voxel_size(row, where, has_decimal_commas):
        dataset["voxel_size"] = size
    return dataset


def _parse_cell(column: str, cell: str, where: str) -> Any:
    """Convert the text of a cell to the value of its key."""
    if column in ("group", "model") or column.startswith("notes."):
        return cell
    # `repair` may list several words, with or without brackets.
    if column == "repair" and (parts := re.findall(r"[^][\s,;]+", cell)):
        return parts[0] if len(parts) == 1 else parts
    is_bracketed = cell[0] + cell[-1] in ("[]", "{}")
    if is_bracketed and column not in path_keys(Dataset):
        return parse_yaml(cell, where)
    if column == "alignment":
        return {"method": cell}
    if column in ("slice_thickness", "strength"):
        return with_decimal_point(cell)
    if column in ("series", "channel") and cell.isdecimal():  # these keys take a number or a name
        return int(cell)
    return cell


def _parse_voxel_size(row: dict[str, str], where: str, has_decimal_commas: bool) -> dict[str, Any]:
    """Return the keys of a row's voxel size, which is given in one cell or in one for each side."""
    size: dict[str, Any] = {}
    for axis in "zyx":
        if axis in row:
            size[axis] = _normalise_side(row[axis], f"{where}, column {axis}", has_decimal_commas)
    unit = row.get("unit", "").lower().rstrip(".")
    if (
        unit
        and not size
        and "voxel_size" not in row
        and unit not in {*UNIT_BY_SPELLING, *UNIT_BY_SPELLING.values()}
    ):
        raise ConfigError(f"{where}, column unit: '{row['unit']}' is no unit of length; rename this column")
    if size and "voxel_size" in row:
        raise ConfigError(
            f"{where}: it has both `voxel_size` and the columns z, y and x; keep one of the two"
        )
    has_units = any(re.search(r"\d\s*[^\W\d]+$", side) for side in size.values())  # as in "40 nm"
    if has_units or "voxel_size" in row:
        try:
            size = voxel_size_keys(row.get("voxel_size", size), unit)
        except ValueError as error:
            raise ConfigError(f"{where}, voxel_size: {error}") from None
    elif size and unit:
        size["unit"] = UNIT_BY_SPELLING.get(unit, unit)
    if size and "override" in row:
        size["override"] = row["override"]
    return size


def _normalise_side(cell: str, where: str, has_decimal_commas: bool) -> str:
    """Return the side of a voxel with a decimal point; refuse it if its separator is ambiguous.

    `has_decimal_commas` says whether other cells of the sheet use a decimal comma.
    """
    number = unicodedata.normalize("NFKC", cell)
    # In a number such as 1,250 or 1.250, the mark may separate either decimals or thousands.
    if match := re.fullmatch(r"([1-9]\d{0,2})([,.])(\d{3})", number):
        whole, mark, part = match.groups()
        if mark == "," or has_decimal_commas:
            raise ConfigError(
                f"{where}: '{cell}' may be {whole}.{part} or {whole}{part}; write it without '{mark}'"
            )
    return with_decimal_point(number)
