"""Propose pairs of files from their names alone, without knowing what the words in them mean.

The paths of two partners are the same but for a *role*: a folder (``fast/1.tif`` and ``slow/1.tif``), some
words of the name (``area1_low_dose.tif`` and ``area1.tif``), or both. What remains names the field.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from itertools import combinations
from pathlib import Path
from posixpath import dirname, splitext

import numpy as np

Roles = tuple[str, str]
WORD = re.compile(r"[^\W\d_]+|\d+")
MOST_WORDS, MOST_ROLES = 4, 4
"""Most words of a role within a name, and most roles of one field; more are likely numbers of slices."""


def possible_roles(files: Sequence[str]) -> list[Roles]:
    """Return the roles by which some files could be paired, those that pair most first."""
    fields: dict[tuple[int, str], set[str]] = defaultdict(set)
    for file in files:
        for role in _roles_in(file):
            fields[file.count("/"), _field(file, role)].add(role)
    few = (sorted(roles) for roles in fields.values() if len(roles) <= MOST_ROLES)
    counts = Counter(both for roles in few for both in combinations(roles, 2))
    most = max(counts.values(), default=0)
    common = [roles for roles, count in counts.items() if 2 * count > most]
    common.sort(key=lambda roles: (-counts[roles], -len("".join(roles)), roles))
    folders = sorted({dirname(file) for file in files})
    return [*([(folders[0], folders[1])] if len(folders) == 2 and all(folders) else []), *common]


def files_by_field(files: Sequence[str], roles: Roles) -> list[dict[str, str]]:
    """Return the files of each role by their field. Two folders need not have names in common."""
    sides: list[dict[str, str]] = [{}, {}]
    for file in files:
        if found := set(roles) & {dirname(file) or "/", *_roles_in(file)}:
            role = max(found, key=lambda role: (f"/{role}/" in f"/{file}", len(role), role))
            sides[roles.index(role)][_field(file, role)] = file
    folders = [
        sorted((f for f in files if role and dirname(f) == role), key=_natural_order) for role in roles
    ]
    return sides if sides[0].keys() & sides[1].keys() or not all(folders) else _by_number(folders) or sides


def _by_number(folders: Sequence[Sequence[str]]) -> list[dict[str, str]] | None:
    """Pair the sorted files of two folders in order, or by their last numbers if one of these is missing."""
    numbers = [[int(re.findall(r"\d+", f"0 {Path(file).stem}")[-1]) for file in files] for files in folders]
    unique = all(len(set(side)) == len(side) for side in numbers)
    shifted = np.array_equal(np.diff(numbers[0]), np.diff(numbers[1]))
    if unique and not shifted and set(numbers[0]) & set(numbers[1]):
        return [
            dict(zip(map(str, keys), files, strict=True))
            for keys, files in zip(numbers, folders, strict=True)
        ]
    if len(folders[0]) != len(folders[1]):
        return None
    names = [splitext(file)[0] for file in min(map(list, folders))]
    return [dict(zip(names, files, strict=True)) for files in folders]


def _natural_order(name: str) -> str:
    """Return a key that sorts the numbers in a name by their values."""
    return re.sub(r"\d+", lambda number: number[0].zfill(20), name)


def _roles_in(file: str) -> Iterator[str]:
    """Yield the folders of a path, every short run of words in its name, and the empty role."""
    *folders, name = splitext(file)[0].split("/")
    words = list(WORD.finditer(name))
    yield from ("", *folders)
    for number, first in enumerate(words):
        yield from (name[first.start() : last.end()] for last in words[number : number + MOST_WORDS])


def _field(file: str, role: str) -> str:
    """Return a path without its extension, the folder of a role, and the last mention of that role."""
    folder, _, name = f"/{splitext(file)[0]}".replace(f"/{role}/", "/", 1).rpartition("/")
    edges = {edge for word in WORD.finditer(name) for edge in word.span()}
    starts = [start for start in edges if name.startswith(role, start) and start + len(role) in edges]
    if role and starts and not (role.isdigit() and f"/{role}/" in f"/{file}"):
        name = name[: max(starts)].rstrip("_-. ") + name[max(starts) + len(role) :]
    return f"{folder}/{name.strip('_-. ')}".strip("/") or "field"
