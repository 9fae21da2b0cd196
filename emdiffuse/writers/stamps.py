"""Tell from its metadata what an output was made from, so that only its own earlier version is replaced.

The history in an output's manifest has a *stamp*, such as ``result-of:0123456789ab``: its kind, and a digest
of its input's path, which does not reveal that path. For an input in the output's own folder only the name
counts, so that the folder can be moved. A second digest follows if the input is one of several images in a
file. For a series of files, their number and a digest of the first name follow, which show later whether some
were lost.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any, Literal, NamedTuple

from emdiffuse.compat.unrecorded import CONVERTED_PHRASE, unstamped_kind
from emdiffuse.config.reading import Reading
from emdiffuse.config.sources import SourceName, image_files, parse_source
from emdiffuse.config.tasks import TASKS
from emdiffuse.runtime.errors import DataError, OutputError
from emdiffuse.runtime.files.embedded import METHODS
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.runtime.files.outputs import remedy
from emdiffuse.stores.provenance import digest

_STAMP = re.compile(
    r"(result|export|alignment)-of:([0-9a-f]{12})(?:/([0-9a-f]{6}))?(?:\+(\d+)-([0-9a-f]{6}))?"
)
_TASK = re.compile(rf"' \(({'|'.join(TASKS)}), ")
_SAME: dict[str | None, str] = {"vemdiffuse-a": "vemdiffuse-i"}
"""These tasks differ only in how they are trained."""
_NOWHERE = digest("")[:12]
"""The place of an array, which identifies nothing."""


class Stamp(NamedTuple):
    """The kind of an output, and the digests of its input's path and of the image that was selected in it.

    The input has a number of `files` that are not empty. Of the digests of their `names`, the first is saved.
    """

    kind: str
    place: str
    part: str = ""
    files: int = 0
    names: tuple[str, ...] = ()

    def lacks_files_of(self, earlier: Stamp) -> bool:
        """Return whether the input has fewer files than it had, or no longer has its first one."""
        return bool(self.names) and (self.files < earlier.files or not set(earlier.names) <= set(self.names))

    def __str__(self) -> str:
        series = f"+{self.files}-{self.names[0]}" if self.files > 1 else ""
        return f"{self.kind}-of:{self.place}{self.part and '/'}{self.part}{series}"


def stamp(
    source: Any,
    output: Path,
    reading: Reading | None = None,
    kind: Literal["result", "export", "alignment"] = "result",
) -> Stamp:
    """Return the stamp of the output of a path, an array or a tuple of frames."""
    first = source[0] if isinstance(source, list | tuple) else source
    location = ""
    inside = ""
    names: tuple[str, ...] = ()
    reading = reading or Reading()
    if isinstance(first, str | Path):
        name = parse_source(str(first))
        path = Path(os.path.realpath(name.path))
        inside = name.inside
        names = _names_of_series(name, reading)
        if name.remote:
            location = name.path.partition("?")[0]
        elif path.parent == output.parent.resolve():  # so that both can be moved together
            location = path.name
        else:
            location = str(path)
    selection = [inside or None, reading.series, reading.channel, reading.timepoint]
    selected = any(choice is not None for choice in selection)
    return Stamp(kind, digest(location)[:12], digest(selection)[:6] if selected else "", len(names), names)


def _names_of_series(source: SourceName, reading: Reading) -> tuple[str, ...]:
    """Return a digest of the name of each file of a source whose absence its reader would accept."""
    with suppress(DataError, OSError):  # the reader says what is wrong
        files: list[Path] = []
        if source.kind == "image":
            files = image_files(source.path)
        elif reading.missing_chunks == "fill":
            files = sorted(filter(Path.is_file, Path(source.path).rglob("*")))
        return tuple(digest(file.name)[:6] for file in files if file.stat().st_size)
    return ()


def require_replaceable(
    output: Path,
    new: Stamp,
    overwrite: bool | None,
    task: str | None = None,
    evidence: Callable[[], Iterable[str]] = tuple,
) -> None:
    """Refuse to replace an output of emdiffuse, unless it was made from the same input for the same purpose.

    `task` is that of the model. An input that was moved, or has no path, is recognised if the earlier output
    mentions all of the `evidence`, such as the checksums of its files. For `overwrite` see `require_free`.
    """
    manifest = Manifest(output)
    history = manifest.history
    is_unfinished = output.is_dir() and not history
    if overwrite or not manifest.is_ours or is_unfinished:
        return
    old = _stamp_in(history)
    old_task = next(iter(_TASK.findall(history)), None)
    if old.kind != new.kind:
        problem = f"this is not an earlier {new.kind} of the same input"
    elif old.part != new.part or not (old.place == new.place != _NOWHERE or _mentions(history, evidence())):
        problem = f"this is the {old.kind} of another file"
    elif new.kind == "result" and _SAME.get(old_task, old_task) != _SAME.get(task, task):
        problem = f"this is the result of another task ({old_task or 'check'})"
    elif old.place == new.place and new.lacks_files_of(old):
        raise OutputError(  # the output may be their only copy
            f"{output}: some of the {old.files} files that this was made from are gone, so it cannot be made "
            "again; bring them back, or choose another output"
        )
    else:
        return
    raise OutputError(f"{output}: {problem}; {remedy(overwrite)}")


def _stamp_in(history: str) -> Stamp:
    """Return the stamp of an output, or only its kind if it has none."""
    if match := _STAMP.search(history):
        kind, place, part, files, first = match.groups("")
        return Stamp(kind, place, part, int(files or 0), (first,) if first else ())
    return Stamp(unstamped_kind(history), "")


def _mentions(history: str, evidence: Iterable[str]) -> bool:
    found = [text in history for text in evidence]
    return bool(found) and all(found)


def unstamped_conversion(source: Path | str, output: Path) -> list[str]:
    """Return the evidence that an earlier version, which recorded only a name, converted a source."""
    return [] if _STAMP.search(Manifest(output).history) else [f"{CONVERTED_PHRASE}{Path(source).name}"]


def names_its_input(path: Path) -> bool:
    """Return whether a file says what it was made from; figures, and checks of earlier versions, do not."""
    return bool(_stamp_in(Manifest(path).history).kind)


def methods_entry(paragraph: str) -> str:
    """Return what to append to a history so that it holds a paragraph for a methods section."""
    return f"; methods: {paragraph.replace(';', ',')}"


def split_methods(history: str) -> tuple[str, str]:
    """Return a history without its paragraph for a methods section, and that paragraph, if any."""
    return METHODS.sub("", history), next(iter(METHODS.findall(history)), "")
