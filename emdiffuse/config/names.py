"""The names of datasets and models, which become parts of file names."""

import re
import unicodedata
from typing import Annotated

from pydantic import BeforeValidator, Field

FORBIDDEN_CHARACTERS = r"""\x00-\x1f\x7f/\\:*?"'`<>|{}\[\]$!&;,=%"""
"""Characters not allowed in names: they have a meaning in paths, patterns, Snakemake, SLURM or a shell."""
MAX_NAME_BYTES = 80
"""Maximum length of a name in bytes: file names combine those of a dataset and a model."""
VALID_NAME_PATTERN = (
    rf"^[^ .{FORBIDDEN_CHARACTERS}](?:[^{FORBIDDEN_CHARACTERS}]*[^ {FORBIDDEN_CHARACTERS}])?$"
)
"""A name has no forbidden character, does not begin with a space or a dot, and does not end with a space."""


def sanitise_name(text: str) -> str:
    """Convert a text to a valid name: invalid characters become ``_``, and long texts are shortened."""
    printable = "".join(
        letter if letter.isprintable() else "_" for letter in unicodedata.normalize("NFC", text)
    )
    allowed = re.sub(rf"[{FORBIDDEN_CHARACTERS}]+", "_", printable)
    spare_bytes = 10
    # The limit is in bytes; a character that is cut in half is dropped.
    shortened = allowed.encode()[: MAX_NAME_BYTES - spare_bytes].decode(errors="ignore")
    return shortened.strip("_ .") or "data"


def _validate_name(name: object) -> object:
    """Refuse a name that cannot be part of a path, or that Snakemake or SLURM would split."""
    if not isinstance(name, str):
        return name
    # macOS stores accents as separate characters. Normalising makes both forms of a name compare equal.
    name = unicodedata.normalize("NFC", name)
    if len(name.encode(errors="replace")) > MAX_NAME_BYTES:
        raise ValueError(
            f"a name may have at most {MAX_NAME_BYTES} letters, as file names contain it, and those "
            "outside English count twice or more; shorten it"
        )
    unanchored_pattern = VALID_NAME_PATTERN[1:-1]  # without ^ and $
    if not (re.fullmatch(unanchored_pattern, name) and name.isprintable()):
        raise ValueError(
            "a name may contain letters, digits, spaces and '_', '-', '.', '+', '#', '(' or ')', and may not "
            f"begin or end with a space, nor begin with a dot; write for instance '{sanitise_name(name)}'"
        )
    return name


Name = Annotated[str, BeforeValidator(_validate_name), Field(pattern=VALID_NAME_PATTERN)]
