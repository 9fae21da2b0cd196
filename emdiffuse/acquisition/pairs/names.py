"""Propose pairs of files from their names alone, without knowing what the words in them mean.

The paths of two partners are the same but for a *role*: a folder (``fast/1.tif`` and ``slow/1.tif``), some
words of the name (``area1_low_dose.tif`` and ``area1.tif``), or both. What remains names the field.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from itertools import combinations
from pathlib import Path
from posixpath import dirname, splitext

import numpy as np

from emdiffuse.runtime.wording import natural_key

Roles = tuple[str, ...]
FilesByField = dict[str, str]
WORD_PATTERN = re.compile(r"[^\W\d_]+|\d+")
SCAN_FOLDER = re.compile(r"(?:scan|frame|repeat)\W?_?\d+", re.IGNORECASE)
SEPARATORS = "_-. "
MAX_WORDS_PER_ROLE = 4
"""Maximum number of words that a role takes up in a name."""
MAX_ROLES_PER_FIELD = 4
"""Maximum number of roles of one field; more are probably the numbers of slices."""


class InputSide(Enum):
    """Which of two images is the input, by being coarser or noisier."""

    FIRST = auto()
    SECOND = auto()
    UNCLEAR = auto()
    """They show the same field, with the same pixels and noise."""
    UNRELATED = auto()
    """They show different fields, or have different numbers of pages."""


@dataclass(frozen=True)
class PairFiles:
    """The two files of an image pair.

    * specimen, level: the specimen, and the noise or zoom level; empty if the names do not state them.
    * moving: the input, which is the noisy or coarse image.
    * fixed: the target, which is the clean image.
    * field: the name of the field of view, which other pairs may show at other levels.
    * page: the index of the images, if both files are stacks.
    * wide: whether the moving image may show twice the field, with the fixed one in the middle.
    * further_scans: the other inputs of the field, if the target may be the average of all.
    """

    name: str
    specimen: str
    level: str
    moving: Path
    fixed: Path
    field: str
    page: int | None = None
    wide: bool = False
    further_scans: tuple[Path, ...] = ()

    @property
    def paths(self) -> tuple[Path, Path]:
        """The input and the target."""
        return self.moving, self.fixed


def possible_roles(files: Sequence[str]) -> list[Roles]:
    """Return the roles by which the files could be paired, beginning with those that yield most pairs."""
    # Try each part of each path as its role. Paths that are equal without their roles show the same field.
    roles_of_field: dict[tuple[int, str], set[str]] = defaultdict(set)
    for file in files:
        depth = file.count("/")
        for role in _roles_in(file):
            roles_of_field[depth, _field_name(file, role)].add(role)

    # Count the fields that each two roles have in common, and keep the roles with over half the top count.
    counts: Counter[Roles] = Counter()
    for roles in roles_of_field.values():
        if len(roles) <= MAX_ROLES_PER_FIELD:
            counts.update(combinations(sorted(roles), 2))
    highest_count = max(counts.values(), default=0)
    common = [roles for roles, count in counts.items() if 2 * count > highest_count]
    common.sort(key=lambda roles: (-counts[roles], -len("".join(roles)), roles))

    # If there are exactly two subfolders, they are the likeliest roles.
    folders = sorted({dirname(file) for file in files})
    if len(folders) == 2 and all(folders):
        return [(folders[0], folders[1]), *common]
    scans = numbered_scans(files)
    return [(scans[0], scans[-1]), *common] if scans else common


def numbered_scans(files: Sequence[str]) -> list[str]:
    """Return the subfolders if they are many, and named like scan1, scan2 and so on."""
    folders = sorted({dirname(file) for file in files}, key=natural_key)
    are_scans = all(SCAN_FOLDER.fullmatch(folder) for folder in folders)
    return folders if are_scans and len(folders) > MAX_ROLES_PER_FIELD else []


def files_by_field(files: Sequence[str], roles: Roles) -> list[FilesByField]:
    """Return the files of each role by their field. Two folders need not have names in common."""
    sides: list[FilesByField] = [{}, {}]
    for file in files:
        role = role_of(file, roles)
        if role is not None:
            sides[roles.index(role)][_field_name(file, role)] = file
    if sides[0].keys() & sides[1].keys():
        return sides

    folders = [_files_in(role, files) for role in roles]
    if not all(folders):
        return sides
    return _pair_by_number(folders) or _pair_in_order(folders) or sides


def role_of(file: str, roles: Sequence[str]) -> str | None:
    """Return which of the roles a path has. If it has several, prefer a folder, and then the longer one."""
    present = set(roles) & {dirname(file) or "/", *_roles_in(file)}
    return max(present, key=lambda role: (_is_folder_of(role, file), len(role), role), default=None)


def _is_folder_of(role: str, file: str) -> bool:
    return f"/{role}/" in f"/{file}"


def _files_in(folder: str, files: Sequence[str]) -> list[str]:
    """Return the files that lie directly in a subfolder, in natural order."""
    if not folder:
        return []
    inside = [file for file in files if dirname(file) == folder]
    return sorted(inside, key=lambda file: natural_key(splitext(file)[0]))


def _pair_by_number(folders: Sequence[Sequence[str]]) -> list[FilesByField] | None:
    """Pair the sorted files of two folders by their last numbers; None if these do not name the fields."""
    first, second = ([_last_number(file) for file in files] for files in folders)
    unique = len(set(first)) == len(first) and len(set(second)) == len(second)
    # numbers that advance in the same steps, such as 1, 2, 3 and 3, 4, 5, merely count the images
    in_step = np.array_equal(np.diff(first), np.diff(second))
    if not unique or in_step or set(first).isdisjoint(second):
        return None
    return [{str(_last_number(file)): file for file in files} for files in folders]


def _pair_in_order(folders: Sequence[Sequence[str]]) -> list[FilesByField] | None:
    """Pair the sorted files of two folders in order; None if their counts differ."""
    first, second = folders
    if len(first) != len(second):
        return None
    # the fields get the same names, whichever folder holds the inputs
    fields = [splitext(file)[0] for file in min(list(first), list(second))]
    return [dict(zip(fields, files, strict=True)) for files in folders]


def _last_number(file: str) -> int:
    """Return the last number in the name of a file, or 0 if it has none."""
    numbers = re.findall(r"\d+", Path(file).stem)
    return int(numbers[-1]) if numbers else 0


def _roles_in(file: str) -> Iterator[str]:
    """Yield the empty role, the folders of a path, and every short run of words in its name."""
    *folders, name = splitext(file)[0].split("/")
    yield ""
    yield from folders
    words = list(WORD_PATTERN.finditer(name))
    for number, first in enumerate(words):
        for last in words[number : number + MAX_WORDS_PER_ROLE]:
            yield name[first.start() : last.end()]


def _field_name(file: str, role: str) -> str:
    """Return a path without its extension, the folder of a role, and the last mention of that role."""
    path = f"/{splitext(file)[0]}".replace(f"/{role}/", "/", 1)
    folder, _, name = path.rpartition("/")
    # in 1/1.tif, the second number is that of the field
    numbered_folder = role.isdigit() and _is_folder_of(role, file)
    if role and not numbered_folder:
        name = _without_last_mention(name, role)
    return f"{folder}/{name.strip(SEPARATORS)}".strip("/") or "field"


def _without_last_mention(name: str, role: str) -> str:
    """Remove a role from a name, where it last occurs as whole words."""
    edges = {edge for word in WORD_PATTERN.finditer(name) for edge in word.span()}
    starts = [start for start in edges if name.startswith(role, start) and start + len(role) in edges]
    if not starts:
        return name
    start = max(starts)
    return name[:start].rstrip(SEPARATORS) + name[start + len(role) :]
