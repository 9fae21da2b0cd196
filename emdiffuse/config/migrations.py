"""Versions of the persistent file formats, and the migrations between them.

Every persistent file states its format version under `VERSION_KEY`; without it, the version is 1 (commit
efc07a6). When a format changes, a function in `MIGRATIONS` migrates its content before validation. A new key
needs no migration; see `config.settings.added_field`. `unversioned` handles still older files.
"""

from collections.abc import Callable
from pathlib import Path

from emdiffuse.config.mode_keys import without_mode_keys
from emdiffuse.config.unversioned import LEGACY_MIGRATIONS, FileContent
from emdiffuse.runtime.errors import EmdiffuseError, StoreError

VERSION_KEY = "format_version"
LAST_LEGACY_VERSION = 2
"""Plans and models used to be numbered under the key `version`. Numbers up to this one mean format 1."""

MIGRATIONS: dict[str, tuple[Callable[[FileContent], FileContent], ...]] = {
    "configuration": (without_mode_keys,),
    "volume": (),
    "pairs": (),
    "patches": (),
    "decision": (),
    "plan": (),
    "model": (),
    "training": (),
    "evaluation": (),
    "calibration": (),
    "watch": (),
    "adaptation": (),
    "transforms": (),
}
"""The migrations of each format: from version 1 to 2, from 2 to 3, and so on."""


def current_version(kind: str) -> int:
    """Return the current version of a format."""
    return 1 + len(MIGRATIONS[kind])


def with_format_version(kind: str, content: FileContent) -> FileContent:
    """Add the current format version to the content of a file."""
    return {VERSION_KEY: current_version(kind), **content}


def migrate(
    kind: str, content: FileContent, path: Path | str, error_type: type[EmdiffuseError] = StoreError
) -> FileContent:
    """Return a copy of a file's content, migrated to the current format and without the version key.

    * kind: the name of the format, a key of `MIGRATIONS`.
    * path: the file, for error messages.
    * error_type: raised if the version is invalid, or newer than the current one.
    """
    has_version = VERSION_KEY in content
    content = dict(content)
    version = content.pop(VERSION_KEY, None)
    if version is None:
        legacy_version = content.get("version") if kind in ("plan", "model") else None
        version = (
            legacy_version if type(legacy_version) is int and legacy_version > LAST_LEGACY_VERSION else 1
        )
    if type(version) is not int or version < 1:
        raise error_type(f"{path}: `{VERSION_KEY}` is {version!r}, which is not a version; restore the file")
    if version > current_version(kind):
        raise error_type(
            f"{path}: written by a newer emdiffuse (version {version} of this format; this one knows up to "
            f"{current_version(kind)}); update emdiffuse"
        )
    if not has_version:
        content = LEGACY_MIGRATIONS.get(kind, dict)(content)  # `dict` only copies it
    for migration in MIGRATIONS[kind][version - 1 :]:
        content = migration(content)
    return content
