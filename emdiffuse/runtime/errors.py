"""Errors for user mistakes: each is one clear sentence, never a traceback.

Every class derives from `EmdiffuseError`, which the command line prints as ``error: <sentence>`` before it
exits with the class's exit code. Any other exception is a defect of emdiffuse, and keeps its traceback.
Code that handles an error checks its class and `path`; the sentence is for people. If a file has several
errors, the first one is raised, and the others are its notes.

A *store* is a folder of Zarr arrays that emdiffuse has written.
"""

import re
import shlex
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from emdiffuse.core.errors import DataError as DataError
from emdiffuse.core.errors import EmdiffuseError as EmdiffuseError
from emdiffuse.core.errors import escape_unprintable as printable

MAX_LISTED_ERRORS = 20
"""Most errors that are shown for one file, as a sample sheet may repeat one in every row."""


class ConfigError(EmdiffuseError):
    """An invalid configuration or option; names the key."""


class SettingError(ConfigError):
    """An invalid value, with its parts kept separately so that each interface can reword the message.

    * where: the file or object that holds the setting; may be empty.
    * keys: the path to the setting in the nested configuration.
    * problem: what is wrong with the value.
    """

    def __init__(self, where: str, keys: Sequence[int | str], problem: str) -> None:
        key_path = ".".join(map(str, keys))
        super().__init__(": ".join(part for part in (where, key_path, problem) if part))
        self.keys = tuple(keys)
        self.problem = printable(problem)


@contextmanager
def collected_in(errors: list[ValueError]) -> Iterator[None]:
    """Append the error of a check to a list, so that the next checks still run."""
    try:
        yield
    except ValueError as error:
        errors.append(error)


def with_others(errors: Sequence[ValueError]) -> ValueError:
    """Return the first of some errors, with the others as its notes."""
    first, *others = errors
    for other in others:
        first.add_note(str(other))
    return first


def error_sentences(error: object) -> list[str]:
    """Return the sentence of an error, followed by those of the other errors in the same file."""
    return [str(error), *getattr(error, "__notes__", ())]


def escape_controls(text: str) -> str:
    """Escape the characters that a terminal would obey, such as those in a file's name; lines are kept."""
    return re.sub(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]", lambda match: printable(match[0]), text)


def format_errors(sentences: Sequence[str]) -> str:
    """Return the lines with which errors are shown."""
    text = "\n".join(f"error: {sentence}" for sentence in sentences[:MAX_LISTED_ERRORS])
    unlisted = len(sentences) - MAX_LISTED_ERRORS
    return f"{text} (and {unlisted} more)" if unlisted > 0 else text


class StoreError(EmdiffuseError):
    """A store that is missing, damaged, or made with other settings; names its path."""


class ReplacedError(StoreError):
    """A store at `path` that another run has replaced or removed while this job was working on it."""

    def __init__(self, path: Path) -> None:
        super().__init__(
            f"{path}: another run has replaced or removed this since the job began, so the job stops; start "
            "again unless that run is the one you want",
            path,
        )


class LostPartsError(StoreError):
    """A store with missing or corrupt files; `finding` describes them and begins the message."""

    def __init__(self, finding: str, store: Path, path: Path | None = None) -> None:
        super().__init__(
            f"{finding}; run `emdiffuse verify {shlex.quote(str(store))} --repair` and start again to "
            "recompute the lost parts",
            path,
        )
        self.finding = finding
        self.store = store


class DamagedChunkError(LostPartsError):
    """A missing or corrupt `chunk` file of the array at `path`; `damage` describes what is wrong."""

    def __init__(self, path: Path, chunk: Path, damage: str, store: Path) -> None:
        super().__init__(f"{chunk}: this part of {store} is {damage}", store, path)
        self.chunk = chunk
        self.damage = damage


class AccessError(EmdiffuseError):
    """A failure of the machine, not of the data: a full disk, no permission, too many open files, no memory.

    It proves nothing about the data that could not be read or written, so nothing may be deleted because of
    it.
    """


class InUseError(AccessError):
    """An output at `path` that cannot be replaced at the moment; `remedy` says what to do."""

    def __init__(self, path: Path, remedy: str = "close it there, and start again") -> None:
        cause = "it is open in another program or write-protected"
        super().__init__(f"{path}: cannot be replaced, because {cause}; {remedy}", path)


class ModelError(EmdiffuseError):
    """A model or checkpoint that is missing, damaged or of the wrong kind; names its file."""


class OutputError(EmdiffuseError):
    """An output that would replace an input, or a file that emdiffuse did not write; names it."""


class LaunchError(EmdiffuseError):
    """A cluster job that could not be submitted, failed or was lost; names the job."""
