"""The version of emdiffuse. This module imports nothing from the package, so any module may import it.

The version is defined in ``pyproject.toml``, from where pip copies it into every installation.
"""

import hashlib
import tomllib
import zlib
from pathlib import Path

PACKAGE_FOLDER = Path(__file__).resolve().parent
DIGEST_PATTERNS = ("**/*.py", "**/*.j2", "**/*.css", "**/*.js", "**/model.json", "**/*.safetensors")
"""The files on which results depend. A clone may hold others, such as the backups of an editor."""
BUNDLED_FOLDERS = ("workflow", "profiles")
"""Folders that pip installs inside the package, although a clone keeps them outside it. They are left out of
the digest, as no job reads them."""


def find_version(package: Path = PACKAGE_FOLDER) -> str:
    """Return the version of the package in a folder, whatever other copies are installed."""
    # Prefer pyproject.toml: the metadata of an editable installation go stale when the clone is updated.
    project_file = package.parent / "pyproject.toml"
    if project_file.is_file():
        project = tomllib.loads(project_file.read_text(encoding="utf-8")).get("project", {})
        if project.get("name") == "emdiffuse":
            return str(project["version"])

    from importlib import metadata  # slow to import

    for distribution in metadata.distributions(name="emdiffuse", path=[str(package.parent)]):
        return distribution.version
    return "0+unknown"


def build_digest(package: Path = PACKAGE_FOLDER) -> str:
    """Return a digest of the code and the shipped models, which tells two builds of one version apart."""
    names = {file.relative_to(package) for pattern in DIGEST_PATTERNS for file in package.glob(pattern)}
    digest = hashlib.sha256()
    for name in sorted(names):
        is_hidden = any(part.startswith(".") for part in name.parts)
        if is_hidden or name.parts[0] in BUNDLED_FOLDERS:
            continue
        digest.update(name.as_posix().encode())
        checksum = zlib.crc32((package / name).read_bytes())  # SHA-256 of all weights would delay every job
        digest.update(checksum.to_bytes(4))
    return digest.hexdigest()[:12]


__version__ = find_version()
