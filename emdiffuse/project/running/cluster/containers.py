"""Prepare the containers of `--sdm apptainer`, and check that their image has the same emdiffuse.

By default a container sees only the working directory and ``/tmp``, and no GPU, but it inherits all
environment variables.
"""

import os
import re
import shlex
import shutil
import subprocess
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from emdiffuse.config import Config, layout
from emdiffuse.config.sources import parse_source
from emdiffuse.runtime.errors import LaunchError
from emdiffuse.version import __version__, build_digest

NVIDIA_DRIVER_FILE = Path("/dev/nvidiactl")
"""Exists where NVIDIA's driver is loaded."""
MAX_BINDS = 50
"""More folders than this are replaced by their parents, since all are named in one argument."""
ENVIRONMENT_PREFIXES = ("APPTAINER", "SINGULARITY")
"""Apptainer and its predecessor, as they are called in environment variables."""
ISOLATING_VARIABLES = {"PYTHONPATH": "", "PYTHONHOME": "", "PYTHONNOUSERSITE": "1"}
"""Variables that keep the host's packages, such as those of environment modules, out of a container."""
APPTAINER_FAILURE_CODE = 255
"""The exit code of Apptainer if it cannot start a container."""
PRINT_BUILD_SCRIPT = """
from emdiffuse import version
digest = version.build_digest() if hasattr(version, "build_digest") else "unknown"
print("emdiffuse", version.__version__, digest)
"""
"""A program that identifies any version of emdiffuse, also those that had no digest."""
BUILD_COMMAND = "`apptainer build emdiffuse.sif apptainer.def`"


class ContainerDidNotStart(LaunchError):
    """Raised if Apptainer fails on this machine, although it may work on the nodes of a cluster."""


@dataclass(frozen=True)
class ContainerImage:
    """A container image: its `name` as the user gave it, which may be a URL, and its `path` on disk."""

    name: str
    path: Path

    @property
    def is_remote(self) -> bool:
        """Whether Snakemake downloads the image, which a dry run does not."""
        return "://" in self.name and not self.name.startswith("file://")


def require_same_build(image: ContainerImage, options: str) -> None:
    """Raise LaunchError unless a container with these options of Apptainer runs this build of emdiffuse."""
    if not image.path.exists():
        raise LaunchError(
            f"the image {image.path.absolute()} does not exist; build it in the repository of emdiffuse with "
            f"{BUILD_COMMAND}, and set EMDIFFUSE_IMAGE to its path"
        )
    version, digest = _query_build(image, options)
    if version != __version__:
        difference = f"has emdiffuse {version}, but the workflow is that of {__version__}"
    elif digest != build_digest():
        difference = f"has another build of emdiffuse {version} than the workflow, with other code or models"
    else:
        return
    remedy = f"build it again with {BUILD_COMMAND} from the source that you installed"
    raise LaunchError(f"the image {image.name} {difference}; {remedy}, or set EMDIFFUSE_IMAGE to another one")


def _query_build(image: ContainerImage, options: str) -> tuple[str, str]:
    """Return the version and the digest of the emdiffuse in an image."""
    program = "apptainer" if shutil.which("apptainer") else "singularity"
    # Without -P, Python would import a clone in the working directory.
    arguments = shlex.join(
        ["--home", str(Path.cwd()), str(image.path), "python", "-P", "-c", PRINT_BUILD_SCRIPT]
    )
    # The options pass through a shell, as those of a job do.
    process = subprocess.run(
        f"{program} exec {options} {arguments}",
        shell=True,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        encoding="utf-8",
        errors="replace",
    )
    answer = re.search(r"^emdiffuse (\S+) (\w+)$", process.stdout, re.MULTILINE)
    if answer:
        return answer[1], answer[2]

    last_line = process.stderr.strip().rpartition("\n")[2]
    reason = " ".join(last_line.split())
    lacks_python = '"python"' in reason  # Apptainer reports this as a failure of its own
    if process.returncode == APPTAINER_FAILURE_CODE and not lacks_python:
        raise ContainerDidNotStart(
            f"{program} cannot start the image {image.name} on this machine ({reason}); "
            "check EMDIFFUSE_IMAGE and `apptainer-args`"
        )
    raise LaunchError(
        f"the image {image.name} cannot run emdiffuse ({reason}); set EMDIFFUSE_IMAGE to one that was built "
        f"with {BUILD_COMMAND}"
    )


def configure_apptainer(config: Config, run: Path) -> None:
    """Let containers see the folders of raw data and models and this machine's GPU, but not its packages.

    Apptainer reads these options from the environment, where commas and colons are separators unless they are
    escaped.
    """
    # Put a backslash before each comma and colon.
    folders = [re.sub("([,:])", r"\\\1", str(folder)) for folder in bind_folders(config, run)]
    for program in ENVIRONMENT_PREFIXES:
        given = os.environ.get(f"{program}_BIND", "")  # a job inherits those of the main process
        added = [folder for folder in folders if f",{folder}," not in f",{given},"]
        os.environ[f"{program}_BIND"] = ",".join(entry for entry in [given, *added] if entry)
        if NVIDIA_DRIVER_FILE.exists():
            os.environ.setdefault(f"{program}_NV", "1")

    for variable, value in ISOLATING_VARIABLES.items():
        names = [f"{program}ENV_{variable}" for program in ENVIRONMENT_PREFIXES]
        is_set_by_user = any(name in os.environ for name in names)
        if not is_set_by_user:
            os.environ.update(dict.fromkeys(names, value))


def bind_folders(config: Config, run: Path) -> list[Path]:
    """Return the folders outside the working directory that jobs read or write, including link targets."""
    outputs = [str(run / name) for name in (layout.RESULTS, "experiments", "logs")]
    folders: set[Path] = set()
    for text in {*_all_strings(config.model_dump(mode="json")), *outputs}:
        path = _existing_path_in(text)
        if path is not None:
            folders |= _folders_and_link_targets(path)
    outermost = _outermost(folder for folder in folders if not folder.is_relative_to(Path.cwd()))
    # If there are too many folders, replace the deepest ones with their parents until few enough remain.
    while len(outermost) > MAX_BINDS:
        depth = max(len(folder.parts) for folder in outermost)
        if depth <= 2:  # the next step would bind the root
            break
        outermost = _outermost(Path(*folder.parts[: depth - 1]) for folder in outermost)
    return outermost


def _existing_path_in(text: str) -> Path | None:
    """Return the part of a path that exists; None if a text of the configuration names nothing to bind."""
    path = Path(parse_source(text).path).expanduser().absolute()
    while "/" in text and not os.path.lexists(path):  # a glob pattern, or archived data
        path = path.parent
    if "://" in text or not os.path.lexists(path):
        return None
    return None if path in (Path.cwd(), Path(path.anchor)) else path


def _folders_and_link_targets(path: Path) -> set[Path]:
    """Return the folder of a path, and those to which it and the links directly in it point."""
    links = [entry for entry in path.iterdir() if entry.is_symlink()] if path.is_dir() else []
    files = [file for file in (path, *links) if file.exists()]
    targets = [*files, *(file.resolve() for file in files)]
    return {target if target.is_dir() else target.parent for target in targets}


def _all_strings(value: Any) -> Iterator[str]:
    """Yield all strings in a configuration."""
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict | list):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _all_strings(item)


def _outermost(folders: Iterable[Path]) -> list[Path]:
    """Return folders without those that lie in another one."""
    kept: list[Path] = []
    for folder in sorted(set(folders)):
        if not (kept and folder.is_relative_to(kept[-1])):
            kept.append(folder)
    return kept
