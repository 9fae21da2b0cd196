"""Tell from its metadata what an output was made from, so that only its own earlier version is replaced.

Every output carries a *history*, a line of text on how it was made. It includes a *stamp* of the form::

    KIND-of:PATH[/PART][+COUNT-FIRST-LAST][=CONTENT]        for example, result-of:0123456789ab

* PATH is a digest (a shortened hash) of the input's path, so that the path itself is not revealed. For an
  input in the output's own folder only the name is hashed, so that the folder can be moved.
* PART is a digest of the selection, if the input is one of several images in a file.
* COUNT, FIRST and LAST are the number of files in a series, and digests of the first and the last name. They
  show later whether some of the files were lost.
* CONTENT is a digest of the checksums of the input's files, where these are known. It shows that files were
  only renamed, and that an input is still the same.
"""

import os
import re
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Literal, NamedTuple

from emdiffuse.config.reading import Reading
from emdiffuse.config.sources import ParsedSource, parse_source
from emdiffuse.config.tasks import TASKS
from emdiffuse.readers.listing import image_files
from emdiffuse.readers.state import files_in
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.files.embedded import METHODS_PATTERN
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.runtime.wording import natural_key
from emdiffuse.stores.provenance import digest, file_sha256
from emdiffuse.writers.unrecorded import CONVERTED_PHRASE, unstamped_kind

MAX_HASHED_BYTES = 2**28
"""Size of the largest input that is read only for the checksums in a stamp."""
_STAMP = re.compile(
    r"(result|export|alignment)-of:([0-9a-f]{12})(?:/([0-9a-f]{6}))?(?:\+(\d+)((?:-[0-9a-f]{6})+))?"
    r"(?:=(\d+-[0-9a-f]{6}-[0-9a-f]{16}))?"
)
_SOURCES = re.compile("; sources: (.*?); sampler: ")
"""Finds the list of a result's input files, unless an MRC header has cut it short."""
_TASK = re.compile(rf"' \(({'|'.join(TASKS)}), ")
"""Finds the task in a history, where it follows the quoted name of the model."""
_EQUIVALENT_TASKS: dict[str | None, str] = {"vemdiffuse-a": "vemdiffuse-i"}
"""These tasks differ only in how they are trained."""
_NO_PATH_DIGEST = digest("")[:12]
"""The path digest of an input that is an array, which identifies nothing."""


class Stamp(NamedTuple):
    """Identifies the input and the purpose of an output.

    * kind: "result", "export" or "alignment".
    * path_digest: digest of the input's path.
    * part: digest of the image that was selected in the input, if any.
    * files: number of the input's files that are not empty.
    * names: digests of their sorted names, of which the first and the last are saved.
    * task: that of the model.
    * source_name: the name of the input, which is all that the exports of early versions recorded.
    * content: a digest of the checksums of the input's files, if they are known.
    * checksums: returns these checksums, or none if that would take too long.
    """

    kind: str
    path_digest: str
    part: str = ""
    files: int = 0
    names: tuple[str, ...] = ()
    task: str | None = None
    source_name: str | None = None
    content: str = ""
    checksums: Callable[[], Sequence[str]] = tuple

    def mismatch(self, history: str) -> str | None:
        """Return why the output with this history was not made from the same input for the same purpose."""
        old = parse_stamp(history)
        old_task = next(iter(_TASK.findall(history)), None)
        if old.kind != self.kind:
            return f"this is not an earlier {self.kind} of the same input"
        has_same_path = old.path_digest == self.path_digest != _NO_PATH_DIGEST
        if old.part != self.part or not (has_same_path or self._is_mentioned_in(history)):
            return f"this is the {old.kind} of another file"
        is_same_task = _EQUIVALENT_TASKS.get(old_task, old_task) == _EQUIVALENT_TASKS.get(
            self.task, self.task
        )
        if self.kind == "result" and not is_same_task:
            return f"this is the result of another task ({old_task or 'check'})"
        return None

    def _is_mentioned_in(self, history: str) -> bool:
        """Recognise an input that was moved or has no path by its checksums, or else by a recorded name."""
        if self.kind == "result":
            checksums = self.checksums()
            return bool(checksums) and all(checksum in history for checksum in checksums)
        return not _STAMP.search(history) and f"{CONVERTED_PHRASE}{self.source_name}" in history

    def lost_files(self, history: str) -> str | None:
        """Return a clause for a message if the input has lost files since the output was made."""
        old = parse_stamp(history)
        if old.path_digest != self.path_digest or not (self.names and old.names):
            return None
        # Nothing is lost if the earlier first and last file still exist, with as many files between them.
        positions = [number for number, name in enumerate(self.names) if name in old.names]
        if set(old.names) <= set(self.names):
            stop = max(positions) + 1 if old.names[1:] else self.files  # version 0.4.0 saved no last name
            if stop - min(positions) >= old.files:
                return None
        if is_made_from_content(history, self.checksums()):
            return None
        return f"some of the {old.files} files that this was made from are gone"

    def with_files(self, files: Iterable[Path]) -> Stamp:
        """Return the stamp for an input that consists of these files."""
        names = tuple(digest(file.name)[:6] for file in sorted(files))
        return self._replace(files=len(names), names=names)

    def with_content(self, checksums: Sequence[str]) -> Stamp:
        """Return the stamp for an input whose files have these checksums, in the order of their slices."""
        return self._replace(content=_content_digest(checksums), checksums=lambda: checksums)

    def __str__(self) -> str:
        series = f"+{self.files}-{self.names[0]}-{self.names[-1]}" if self.files > 1 else ""
        selection = f"/{self.part}" if self.part else ""
        content = f"={self.content}" if self.content else ""
        return f"{self.kind}-of:{self.path_digest}{selection}{series}{content}"


def make_stamp(
    source: Any,
    output: Path,
    reading: Reading | None = None,
    kind: Literal["result", "export", "alignment"] = "result",
) -> Stamp:
    """Return the stamp of the output of a path, an array or a tuple of frames."""
    first = source[0] if isinstance(source, list | tuple) else source
    location = ""
    inside = ""
    files: list[Path] = []
    reading = reading or Reading()
    if isinstance(first, str | Path):
        name = parse_source(str(first))
        path = Path(os.path.realpath(name.path))
        inside = name.inside
        files = _files_of_series(name, reading)
        if name.remote:
            location = name.path.partition("?")[0]
        elif path.parent == output.parent.resolve():  # so that both can be moved together
            location = path.name
        else:
            location = str(path)
    selection = [inside or None, reading.series, reading.channel, reading.timepoint]
    selected = any(choice is not None for choice in selection)
    part = digest(selection)[:6] if selected else ""
    stamp = Stamp(kind, digest(location)[:12], part, checksums=lambda: quick_checksums(files))
    return stamp.with_files(files)


def stamp_of_image(file: Path, output: Path, reading: Reading, task: str) -> Stamp:
    """Return the stamp that an earlier result of one file and task must match."""
    return make_stamp(file, output, reading)._replace(task=task, checksums=lambda: [file_sha256(file)])


def quick_checksums(paths: Iterable[Path]) -> list[str]:
    """Return the checksums of the files at or below some paths; none if there is too much to read."""
    files = []
    size = 0
    for file in (file for path in paths for file in files_in(path)):
        size += file.stat().st_size
        if size > MAX_HASHED_BYTES:
            return []
        files.append(file)
    return [file_sha256(file) for file in sorted(files, key=lambda file: natural_key(file.as_posix()))]


def listed_checksums(history: str) -> list[str]:
    """Return the checksums of the input's files, if a history lists all of them."""
    return re.findall("SHA-256 ([0-9a-f]{64})", "".join(_SOURCES.findall(history)))


def is_made_from_content(history: str, checksums: Sequence[str]) -> bool:
    """Return whether all the files that an output was made from are among those with these checksums."""
    if listed := listed_checksums(history):
        return set(listed) <= set(checksums)
    content = parse_stamp(history).content
    if not content:
        return False
    count, first, _ = content.split("-")
    starts = (start for start, checksum in enumerate(checksums) if checksum.startswith(first))
    return any(_content_digest(checksums[start : start + int(count)]) == content for start in starts)


def lacks_files_of(history: str, earlier: str) -> bool:
    """Return whether an output may lack some of the series of files that an `earlier` one was made from."""
    new, old = parse_stamp(history), parse_stamp(earlier)
    has_grown = new.files > old.files and new.names[:1] == old.names[:1]
    is_same = (new.files, new.names) == (old.files, old.names) or new.content == old.content != ""
    return bool(old.names) and not (has_grown or is_same)


def _content_digest(checksums: Sequence[str]) -> str:
    """Return the number of some files, the start of the first checksum, and a digest of all checksums."""
    return f"{len(checksums)}-{checksums[0][:6]}-{digest(list(checksums))[:16]}" if checksums else ""


def _files_of_series(source: ParsedSource, reading: Reading) -> list[Path]:
    """Return those files of a source whose loss would cause no error: images, or chunks that get filled."""
    with suppress(DataError, OSError):  # the reader says what is wrong
        files: Iterable[Path] = []
        if source.kind == "image":
            files = image_files(source.path)
        elif reading.missing_chunks == "fill":
            files = (path for path in Path(source.path).rglob("*") if path.is_file())
        return [file for file in files if file.stat().st_size]
    return []


def parse_stamp(history: str) -> Stamp:
    """Return the stamp of an output, or only its kind if it has none."""
    if match := _STAMP.search(history):
        kind, path_digest, part, files, names, content = match.groups("")
        return Stamp(kind, path_digest, part, int(files or 0), tuple(names.split("-")[1:]), content=content)
    return Stamp(unstamped_kind(history), "")


def is_made_from(output: Path, source: Path) -> bool:
    """Return whether the stamp of an output names a path as its input."""
    return parse_stamp(Manifest(output).history).path_digest == make_stamp(source, output).path_digest


def is_result_of(output: Path, source: Path) -> bool:
    """Return whether an output is a restoration or an alignment of a path, and not a mere copy."""
    return Manifest(output).kind in ("result", "alignment") and is_made_from(output, source)


def methods_entry(paragraph: str) -> str:
    """Return what to append to a history so that it holds a paragraph for a methods section."""
    return f"; methods: {paragraph.replace(';', ',')}"


def split_methods(history: str) -> tuple[str, str]:
    """Return a history without its paragraph for a methods section, and that paragraph, if any."""
    return METHODS_PATTERN.sub("", history), next(iter(METHODS_PATTERN.findall(history)), "")
