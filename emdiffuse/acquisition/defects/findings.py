"""Add file names and a suggested crop to findings (the defects reported for a stack), and warn of them."""

from collections.abc import Sequence

from emdiffuse.config.reading import Crop
from emdiffuse.config.slice_numbers import describe_slices
from emdiffuse.readers.base import Source
from emdiffuse.readers.reasons import warn_once
from emdiffuse.runtime.mentions import announce
from emdiffuse.stores.findings import HARMLESS_KINDS, Finding, affected_slices

MAX_WARNINGS = 20
"""Maximum number of findings that one detector warns of individually."""


def slice_files(source: Source) -> tuple[str, ...]:
    """Return the name of each slice's file, if there are several; an absent slice has none."""
    absent = set(source.missing) - affected_slices(source.findings)
    names = tuple("" if z in absent else source.file_of(z) for z in range(source.shape[0]))
    return names if any(names) else ()


def with_suggested_crop(finding: Finding, count: int, crop: Crop | None) -> Finding:
    """If a finding lasts for many slices, add a crop to the longer part of the stack before or after it.

    * count: the number of slices in the stack.
    * crop: the crop with which the stack was read, if any.
    """
    rest = max(range(finding.first), range(finding.last + 1, count), key=len)
    if not finding.is_lasting or len(rest) < 2:
        return finding
    crop = crop or Crop()
    skipped = crop.z[0] if crop.z else 0  # a crop counts slices from the start of the uncropped stack
    return finding.but(rest=crop.but(z=(skipped + rest.start, skipped + rest.stop)))


def warn_of_findings(source: Source, findings: Sequence[Finding]) -> None:
    """Log a warning for each finding, or only a remark if it is harmless. Findings are stored as such."""
    for finding in findings[:MAX_WARNINGS]:
        finding = finding.with_files(source.file_of)
        if finding.kind in HARMLESS_KINDS:
            announce("%s: %s", source.name, finding.statement)
        else:
            warn_once("%s: %s", source.name, finding.describe(source.findings), stored=False)
    if others := findings[MAX_WARNINGS:]:
        slices = source.with_file_names(describe_slices(sorted(affected_slices(others))))
        warn_once("%s: there are more findings in %s", source.name, slices, stored=False)
