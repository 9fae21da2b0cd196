"""The lock file: every package used by the project and its tests, in the installed version.

``python tests/package/locking.py`` updates it, and the conda environment that is derived from it.
"""

import tomllib
from importlib import metadata
from pathlib import Path

from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet
from packaging.utils import canonicalize_name
from packaging.version import Version

OWN = "emdiffuse"
ROOT = Path(__file__).parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
LOCK = ROOT / "requirements.lock"
LOCK_HEADER = """\
# All packages of emdiffuse[test] as the tests ran with them: Python 3.11, Linux, x86-64.
# Written by `make lock`; install with `pip install --constraint requirements.lock emdiffuse`.
"""
CONDA = ROOT / "workflow/envs/emdiffuse.yaml"
CONDA_HEADER = """\
# The dependencies of emdiffuse[cluster,formats,pairs] in the versions of requirements.lock.
# Written by `make lock`. To use it outside the workflow:
#   conda env create -f workflow/envs/emdiffuse.yaml && conda run -n emdiffuse pip install --no-deps -e .
name: emdiffuse
channels:
  - conda-forge
variables:
  PYTHONNOUSERSITE: "1"  # packages in ~/.local would take precedence
dependencies:
  - python =3.11
  - pip
  - pip:
"""
CONDA_EXTRAS = frozenset({"cluster", "formats", "pairs"})
CUDA = ("cuda-", "nvidia-", "triton")
"""How the names of the packages begin that only PyTorch's build for CUDA needs."""


def asked(extras: frozenset[str]) -> list[Requirement]:
    """Return the project's requirements with these extras; an installed copy may be outdated."""
    optional = [text for extra in sorted(extras) for text in PROJECT["optional-dependencies"][extra]]
    return [Requirement(text) for text in [*PROJECT["dependencies"], *optional]]


def required(package: str, extras: frozenset[str]) -> list[Requirement]:
    """Return a package's requirements with these extras on this machine."""
    if package == OWN:
        return asked(extras)
    every = [Requirement(text) for text in metadata.requires(package) or []]
    return [
        requirement
        for requirement in every
        if requirement.marker is None
        or any(requirement.marker.evaluate({"extra": extra}) for extra in extras | {""})
    ]


def closure(extras: frozenset[str] = frozenset({"test"})) -> dict[str, str]:
    """Return name and version of all requirements of the project with these extras on this machine."""
    waiting, seen = [(OWN, extras)], set()
    while waiting:
        package, wanted = waiting.pop()
        if (package, wanted) not in seen:
            seen.add((package, wanted))
            needed = required(package, wanted)
            waiting += [(canonicalize_name(each.name), frozenset(each.extras)) for each in needed]
    # the public version omits the build, as in the "+cpu" of PyTorch
    return {package: Version(metadata.version(package)).public for package, _ in seen if package != OWN}


def entry(package: str, version: str) -> str:
    """Return the lock-file line of a package, limited to the versions of Python that it supports."""
    known = SpecifierSet(metadata.metadata(package).get("Requires-Python") or "")
    later = next((python for python in ("3.12", "3.13") if f"{python}.0" not in known), None)
    return f"{package}=={version}" + (f" ; python_version < '{later}'" if later else "")


def locked(text: str) -> dict[str, str | None]:
    """Return name and version of the entries of a lock file; None if they are not for this Python."""
    entries = [Requirement(line) for line in text.splitlines() if line and not line.startswith("#")]
    return {
        canonicalize_name(entry.name): str(entry.specifier).removeprefix("==")
        if entry.marker is None or entry.marker.evaluate()
        else None
        for entry in entries
    }


def conda_entry(package: str, version: str) -> str:
    """Return the line of a package in the conda environment, limited to the platforms that have it."""
    pin = f"{package}=={version}"
    markers = {canonicalize_name(each.name): each.marker for each in asked(CONDA_EXTRAS)}
    marker = "sys_platform == 'linux'" if package.startswith(CUDA) else markers.get(package)
    if marker:
        pin += " ; " + str(marker).replace('"', "'")
    return f'      - "{pin}"'


def main() -> None:
    lines = [entry(name, version) for name, version in sorted(closure().items())]
    LOCK.write_text(LOCK_HEADER + "\n".join(lines) + "\n")
    lines = [conda_entry(name, version) for name, version in sorted(closure(CONDA_EXTRAS).items())]
    CONDA.write_text(CONDA_HEADER + "\n".join(lines) + "\n")


if __name__ == "__main__":
    main()
