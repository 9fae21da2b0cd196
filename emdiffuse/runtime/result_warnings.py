"""Warnings about a result, which are stored with it, unlike those about a run.

A job of a project *collects* them, and records them in the metadata of its store, after those of its input.
So they reach the restored volume, and last exactly as long as it does. They are shown to the recipient of
the result, and therefore name no folder.
"""

import hashlib
import logging
import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

from emdiffuse.runtime.errors import EmdiffuseError, printable
from emdiffuse.runtime.files.atomic import write_atomically

MAX_STORED_WARNINGS = 20
"""Most warnings that one stage stores, as each of a thousand files may have its own."""
logger = logging.getLogger("emdiffuse")


@dataclass
class _Collection:
    """The warnings of a job, by a digest that identifies repetitions, and where they are saved meanwhile."""

    texts: dict[str, str] = field(default_factory=dict)
    folder: Path | None = None


_collections: list[_Collection] = []
"""The collection of the present job, if any. All threads add to it."""


def warn_of_result(subject: object, text: str, extra: Mapping[str, object] | None = None) -> None:
    """Log and collect a warning about the result that is made from a file or a store, the `subject`."""
    collect_warning(subject, text)
    logger.warning("%s: %s", subject, text, extra=extra)


def collect_warning(subject: object, text: str, once_for: object = None) -> None:
    """Collect a warning without logging it. Of those with the same `once_for`, only the first is kept."""
    if not (_collections and logger.isEnabledFor(logging.WARNING)):
        return
    collection = _collections[-1]
    stored = printable(_with_file_name(str(subject), text))
    key = hashlib.sha256(ascii(once_for or stored).encode()).hexdigest()[:16]
    if key in collection.texts:
        return
    collection.texts[key] = stored
    if collection.folder:
        with suppress(EmdiffuseError, OSError):  # the work may have been finished or discarded
            collection.folder.mkdir(exist_ok=True)
            write_atomically(collection.folder / f"{key}.txt", stored)


def _with_file_name(subject: str, text: str) -> str:
    """Return a text after the name of its subject, if that is a file or one of the slices in a file."""
    file, separator, number = subject.partition(": slice ")
    is_file = os.path.isfile(file)  # noqa: PTH113 (never raises)
    return f"{Path(file).name}{separator}{number}: {text}" if is_file else text


@contextmanager
def collect_warnings() -> Iterator[None]:
    """Collect the warnings about a result that are given within a block."""
    _collections.append(_Collection())
    try:
        yield
    finally:
        _collections.pop()


def share_warnings(folder: Path) -> None:
    """Save further warnings in a folder, for the process that resumes or finishes this work."""
    if _collections:
        _collections[-1].folder = folder


def collected_warnings(inherited: Sequence[str] | None = None) -> tuple[str, ...] | None:
    """Return the warnings to store, after those `inherited` from the input; None if none are collected."""
    if not _collections:
        return None if inherited is None else tuple(inherited)
    collection = _collections[-1]
    files = collection.folder.glob("*.txt") if collection.folder else ()
    by_key = collection.texts | {file.stem: file.read_text(encoding="utf-8") for file in files}
    texts = sorted(set(by_key.values()).difference(inherited or ()))
    if len(texts) > MAX_STORED_WARNINGS:
        texts[MAX_STORED_WARNINGS:] = [f"there were {len(texts) - MAX_STORED_WARNINGS} more warnings"]
    return (*(inherited or ()), *texts)
