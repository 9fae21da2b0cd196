"""Name the files of findings, and warn of them; see `stores.findings`."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from emdiffuse.config.slice_numbers import in_words
from emdiffuse.readers.base import Source
from emdiffuse.readers.reasons import warn_once
from emdiffuse.stores.findings import Finding, slices_of

MAX_WARNINGS = 20
"""Most findings that one detector warns of."""


def file_of(source: Source, z: int) -> str:
    """Return the name of the file that holds a slice; nothing if one file holds them all."""
    path, _, _ = source.where(z).partition(": slice ")
    return "" if path == source.name else Path(path).name


def with_files(source: Source, finding: Finding) -> Finding:
    """Return a finding with the names of its first and last file."""
    names = (file_of(source, finding.first), file_of(source, finding.last))
    return finding.but(files=tuple(filter(None, names)))


def warn_of(source: Source, findings: Sequence[Finding]) -> None:
    """Log a warning for each finding."""
    for finding in findings[:MAX_WARNINGS]:
        warn_once("%s: %s", source.name, with_files(source, finding).describe(source.findings))
    if others := findings[MAX_WARNINGS:]:
        warn_once("%s: there are more findings in %s", source.name, in_words(sorted(slices_of(others))))
