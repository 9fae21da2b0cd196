"""The errors that the core raises for unusable data; `runtime.errors` adds the others."""

import re
from pathlib import Path


def escape_unprintable(text: str) -> str:
    """Escape control characters and invalid Unicode, so that a text prints as one line."""
    encodable = text.encode("utf-8", "backslashreplace").decode()
    return re.sub(r"[\x00-\x1f\x7f-\x9f\u2028\u2029]", lambda match: repr(match[0])[1:-1], encodable)


class EmdiffuseError(ValueError):
    """A mistake in the user's input or data: one sentence that names the file or key, and what to do.

    Attributes
    ----------
    exit_code : int
        Exit code of the command line.
    path : Path or None
        The file or store concerned, if any.
    """

    exit_code = 1

    def __init__(self, message: str, path: Path | None = None) -> None:
        super().__init__(escape_unprintable(message))
        self.path = path

    def __reduce__(self) -> tuple[object, ...]:
        """Pickle with all attributes, and bypass `__init__`, whose arguments differ among subclasses."""
        return ValueError.__new__, (type(self), self.args[0]), self.__dict__


class DataError(EmdiffuseError):
    """Unusable data; names the file."""
