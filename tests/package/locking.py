"""What the project requires, and the versions that `make lock` has recorded for it."""

import tomllib
from collections.abc import Iterable
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
PYTHON = (ROOT / ".python-version").read_text().strip()
LOCK = ROOT / "requirements.lock"


def asked(extras: Iterable[str] = ()) -> dict[str, Requirement]:
    """Return the project's requirements with these extras and those that they include, by name."""
    optional = [text for extra in extras for text in PROJECT["optional-dependencies"][extra]]
    requirements = {}
    for requirement in map(Requirement, [*PROJECT["dependencies"], *optional]):
        if requirement.name == PROJECT["name"]:
            requirements |= asked(requirement.extras)
        else:
            requirements[canonicalize_name(requirement.name)] = requirement
    return requirements


def locked() -> dict[str, str]:
    """Return the version of each package in the lock file."""
    lines = [line for line in LOCK.read_text().splitlines() if not line.startswith("#")]
    return dict(line.split("==") for line in lines)
