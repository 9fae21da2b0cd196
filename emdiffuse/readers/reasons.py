"""Error messages that name a file and the actual reason why it cannot be read.

Conventions
-----------
* A format raises a `ReadFailure`, which does not repeat the name of the file; `read_errors` puts it in front.
* Messages of libraries are shortened at word boundaries. A file is called truncated only if its end is
  verifiably missing.
* A full disk or a defect of emdiffuse has nothing to do with the file, and is passed through.
"""

import errno
import logging
import textwrap
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from emdiffuse.config.extensions import COMPRESSION_EXTENSIONS, PICTURE_EXTENSIONS, SUFFIXES, format_of_file
from emdiffuse.readers.file_types import EXPORT_ADVICE, UNPACK_ADVICE, FileType, detect_type
from emdiffuse.runtime.errors import DataError, EmdiffuseError
from emdiffuse.runtime.mentions import announce
from emdiffuse.runtime.result_warnings import collect_warning
from emdiffuse.runtime.system import WINDOWS

MAX_MESSAGE_LENGTH = 240
"""Characters of a library's message that are quoted in ours."""
TRUNCATION_PHRASES = (
    "unexpected end", "end of file", "end-of-stream", "truncated", "requires a buffer", "eof ", "eof:",
    "file signature not found at", "corrupted ifd structure", "corrupted tag list",
)  # fmt: skip
LOCK_PHRASES = ("unable to lock file", "resource temporarily unavailable", "file is already open for")

_already_logged: set[object] = set()
logger = logging.getLogger(__name__)


def warn_once(message: str, *values: object, once_for: object = None, stored: bool = True) -> None:
    """Log a warning about a file only once, since a file is opened several times.

    * once_for: the key that identifies repetitions; by default it is the text of the warning.
    * stored: whether it is stored with the result. It must then begin with its first value, the file.
    """
    text = message % values
    if stored and values:
        collect_warning(values[0], text.removeprefix(f"{values[0]}: "), once_for)
    logger.warning("%s", text, extra={"once_for": once_for or text})


def _is_first(record: logging.LogRecord) -> bool:
    """Return whether a warning is new, whether it was given here or has come from another process."""
    key = vars(record)["once_for"]
    is_new = key not in _already_logged
    _already_logged.add(key)
    return is_new


logger.addFilter(_is_first)


def announce_once(text: str) -> None:
    """Announce something about a file only once, like `warn_once`."""
    if logger.isEnabledFor(logging.INFO) and text not in _already_logged:
        _already_logged.add(text)
        announce("%s", text)


class ReadFailure(Exception):
    """The cause of a read failure and its remedy, without the file name."""


@contextmanager
def read_errors(subject: str, format_name: str) -> Iterator[None]:
    """Convert exceptions into a `DataError` that begins with `subject`, the file or part being read."""
    try:
        yield
    except EmdiffuseError, MemoryError, NameError:  # NameError is a defect of emdiffuse
        raise
    except Exception as error:
        if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
            raise
        reason = (
            str(error) if isinstance(error, ReadFailure) else explain_error(error, format_name, Path(subject))
        )
        error.__traceback__ = None  # the frames of the traceback would hold the file open
        raise DataError(f"{subject}: {reason}") from None


@contextmanager
def advise_cropping_on_error(earlier_slices: int) -> Iterator[None]:
    """Extend an error about one file of a stack with advice on reading only the slices before it.

    `earlier_slices` is the number of those slices; there is no advice for fewer than two.
    """
    try:
        yield
    except DataError as error:
        if earlier_slices > 1:
            remedy = f"leave out this and all later files with `crop: z=0:{earlier_slices}`"
            error.args = (f"{error}, or {remedy} after moving any earlier output aside",)
        raise


def explain_error(error: Exception, format_name: str, file: Path) -> str:
    """Return the cause of a library's exception and a remedy."""
    text = " ".join(str(error).split())
    lowercase = text.lower()
    if isinstance(error, PermissionError) or "permission denied" in lowercase:
        other_cause = ", or another program is writing it" if WINDOWS else ""
        return f"no permission to read it{other_cause}; check its permissions"
    if isinstance(error, BlockingIOError) or any(phrase in lowercase for phrase in LOCK_PHRASES):
        return (
            "another program holds it open for writing; close it there (or, if none does, set "
            "HDF5_USE_FILE_LOCKING=FALSE)"
        )
    if isinstance(error, FileNotFoundError):
        return "it does not exist, or no longer; check the path"
    if isinstance(error, OSError) and error.errno is not None and error.strerror:
        return f"the disk or the network failed ({error.strerror}); try again, or copy the file elsewhere"
    has_no_words = not any(c.isalpha() for c in text)
    if has_no_words or isinstance(error, KeyError | IndexError | TypeError | AttributeError):
        text = "its content does not follow the format"  # the library's exception means nothing to a user
    return _diagnose(
        file,
        format_name,
        shorten_message(text) or type(error).__name__,
        is_eof_error=isinstance(error, EOFError),
        mentions_truncation=any(phrase in lowercase for phrase in TRUNCATION_PHRASES),
    )


def _diagnose(file: Path, format_name: str, text: str, is_eof_error: bool, mentions_truncation: bool) -> str:
    """Explain a read failure from the file's content rather than its extension.

    * format_name: the format as which the file was read.
    * text: the library's message.
    """
    # `name` is the detected type. `remedy` is the right extension if the type is supported, advice if it is
    # not, and empty if the type is unknown.
    name, remedy = (detect_type(file) if file.is_file() else None) or FileType(f"a {format_name}", "")
    if not name:
        return f"the file is empty; {remedy}"
    kind = format_of_file(file.name)
    matches_extension = format_of_file(remedy) == kind if remedy.startswith(".") else not remedy
    if matches_extension and file.suffix.lower() in COMPRESSION_EXTENSIONS and not is_eof_error:
        alternative = "" if remedy else " if it was unpacked, or else copy it again"
        return f"it is not compressed, despite its extension; rename it to '{file.stem}'{alternative}"
    if is_eof_error or (matches_extension and mentions_truncation):
        return f"it ends early: the {format_name} is truncated; copy or export it again"
    has_image_extension = file.name.lower().endswith((*SUFFIXES, *PICTURE_EXTENSIONS))
    if not remedy and format_name == "TIFF" and file.is_file() and not has_image_extension:
        return f"its format is unknown; {EXPORT_ADVICE}, or state shape and type of bare pixels with `raw`"
    if not remedy:
        return f"not a readable {format_name} ({text}); export it again"
    is_supported_archive = (
        remedy == UNPACK_ADVICE and file.name.lower().endswith(COMPRESSION_EXTENSIONS) and kind != "image"
    )
    if matches_extension or is_supported_archive:
        return f"this is {name}, but damaged or of an unsupported kind ({text}); copy or export it again"
    if remedy.startswith("."):
        return f"this is {name}, not a readable {format_name}; give it the extension {remedy}"
    return f"this is {name}, which cannot be read; {remedy}"


def shorten_message(text: str) -> str:
    """Return a text as one line, shortened to its first words if long."""
    return textwrap.shorten(text, MAX_MESSAGE_LENGTH, placeholder=" …").rstrip(".")
