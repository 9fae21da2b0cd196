"""Options for jobs that run with `--sdm apptainer`.

By default a container sees only the working directory and ``/tmp``, and no GPU.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from emdiffuse.config import Config, layout
from emdiffuse.config.sources import parse_source

DRIVER = Path("/dev/nvidiactl")
"""Exists where NVIDIA's driver is loaded."""
MAX_BINDS = 50
"""More folders than this are replaced by their parents, since all are named in one argument."""


def configure_apptainer(config: Config, run: Path) -> None:
    """Let containers see the folders of raw data and models, and the GPU of this machine.

    Apptainer and Singularity, its predecessor, read these options from the environment, where commas and
    colons are separators unless they are escaped.
    """
    folders = [re.sub("([,:])", r"\\\1", str(folder)) for folder in bind_folders(config, run)]
    for program in ("APPTAINER", "SINGULARITY"):
        given = os.environ.get(f"{program}_BIND", "")  # a job inherits those of the main process
        added = [folder for folder in folders if f",{folder}," not in f",{given},"]
        os.environ[f"{program}_BIND"] = ",".join(filter(None, [given, *added]))
        if DRIVER.exists():
            os.environ.setdefault(f"{program}_NV", "1")


def bind_folders(config: Config, run: Path) -> list[Path]:
    """Return the folders outside the working directory that jobs read or write, including link targets."""
    outputs = [str(run / name) for name in (layout.RESULTS, "experiments", "logs")]
    folders: set[Path] = set()
    for text in {*_strings(config.model_dump(mode="json")), *outputs}:
        path = Path(parse_source(text).path).expanduser().absolute()
        while "/" in text and not os.path.lexists(path):  # a glob pattern, or archived data
            path = path.parent
        if "://" in text or not os.path.lexists(path) or path in (Path.cwd(), Path(path.anchor)):
            continue
        entries = path.iterdir() if path.is_dir() else ()
        for file in filter(Path.exists, (path, *filter(Path.is_symlink, entries))):
            folders |= {target if target.is_dir() else target.parent for target in (file, file.resolve())}
    outermost = _outermost(folder for folder in folders if not folder.is_relative_to(Path.cwd()))
    while len(outermost) > MAX_BINDS and (depth := max(len(folder.parts) for folder in outermost)) > 2:
        outermost = _outermost(Path(*folder.parts[: depth - 1]) for folder in outermost)
    return outermost


def _strings(value: Any) -> Iterator[str]:
    """Yield all strings in a configuration."""
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict | list):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _strings(item)


def _outermost(folders: Iterable[Path]) -> list[Path]:
    """Return folders without those that lie in another one."""
    kept: list[Path] = []
    for folder in sorted(set(folders)):
        if not (kept and folder.is_relative_to(kept[-1])):
            kept.append(folder)
    return kept
