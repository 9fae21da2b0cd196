"""Collect the findings about a project's stacks from their conversion and their alignment.

A *finding* is a defect in a run of slices, such as blur or damage, together with what was done about it. It
is *open* if the defect reaches the result, and *lasting* if the run is too long to be estimated from the
adjacent slices. Findings come from two steps: the *conversion* of the raw files to a store, and the
alignment, which writes the *registered* store and a JSON report of its `quality`.

Only metadata are read, which are kept even after the stores are deleted.
"""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.acquisition.defects.evidence import load_arrays, main_findings
from emdiffuse.config import layout
from emdiffuse.evaluation.earlier_forms import recorded_corrections
from emdiffuse.evaluation.report.files import read_json
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.wording import plural
from emdiffuse.stores.facts import VolumeMetadata, parse_metadata
from emdiffuse.stores.findings import ORIENTATION_KINDS, Finding, Region, affected_slices, findings_for_slices
from emdiffuse.stores.provenance import read_provenance, read_raw_metadata

MAX_LISTED_FINDINGS = 12
"""Maximum number of findings that are listed in the terminal."""


def stored_metadata(results: Path, store: Path) -> VolumeMetadata | None:
    """Return the metadata of a converted or registered volume, even a deleted one, or None."""
    for folder in (store, layout.metadata_copy(results, store)):
        with suppress(EmdiffuseError):
            return parse_metadata(VolumeMetadata, read_raw_metadata(folder), folder)
    return None


def acquisition_metadata(results: Path, dataset: str) -> VolumeMetadata | None:
    """Return the metadata that the conversion of a dataset has recorded."""
    acquired = stored_metadata(results, layout.acquired_store(results, dataset))
    return acquired or stored_metadata(results, layout.registered_store(results, dataset))


def dataset_findings(results: Path, dataset: str, further: Sequence[Finding] = ()) -> list[Finding]:
    """Return all findings about a dataset, including the `further` ones given, sorted by slice."""
    metadata = acquisition_metadata(results, dataset)
    if metadata is None:
        return []

    # Start with the findings of the conversion, and add missing slices that they do not explain.
    registered = stored_metadata(results, layout.registered_store(results, dataset))
    if registered and registered.made and metadata.made in registered.made.inputs:
        # The registered store was made from this conversion, and adds the findings in the aligned slices.
        metadata = metadata.but(findings=registered.findings)
    findings = [*(metadata.findings or recorded_corrections(metadata.made)), *further]
    explained = affected_slices(finding for finding in findings if finding.action == "left out")
    findings += findings_for_slices("missing", set(metadata.missing) - explained, "left out")

    # Add the findings of the alignment.
    quality = read_json(layout.alignment_quality(results, dataset)) or {}
    if quality.get("conclusive") or quality.get("unrelated"):
        findings = _update_after_alignment(findings, quality)
    for kind in ORIENTATION_KINDS:
        findings += findings_for_slices(kind, quality.get(kind, ()), "turned back")
    findings.sort(key=lambda finding: finding.first)
    return [finding.with_files(partial(slice_file_name, metadata)) for finding in findings]


def slice_file_name(metadata: VolumeMetadata, z: int) -> str:
    """Return the name of the file that holds a slice, if it is known."""
    if z < len(metadata.slice_files):
        return metadata.slice_files[z]
    return Path(metadata.sources[0].path).name if len(metadata.sources) == 1 else ""


def _update_after_alignment(findings: list[Finding], quality: Mapping[str, Any]) -> list[Finding]:
    """Drop the findings that the alignment settled, and add its failures unless a defect explains them."""
    # A slice is "unrelated" if other tissue follows it. Slices that the alignment could match after all are
    # no longer "unmatched".
    unrelated = set(quality.get("unrelated", ()))
    matched = {pair["slice"] for pair in quality.get("pairs", ())} - unrelated
    findings = [
        finding for finding in findings if finding.kind != "unmatched" or not matched >= set(finding.slices)
    ]

    # Add breaks in the tissue and slices that remain displaced, except where a short defect explains them.
    defective = affected_slices(finding for finding in findings if finding.is_open and not finding.is_lasting)
    findings += findings_for_slices("unrelated", (z for z in unrelated if not {z, z + 1} & defective))
    displaced_slices = quality.get("exceeding", ()) if quality["conclusive"] else ()
    for finding in findings_for_slices("displaced", displaced_slices):
        if finding.is_lasting or defective.isdisjoint(finding.slices):
            findings.append(finding.but(region=_worst_region(finding, quality)))
    return findings


def _worst_region(finding: Finding, quality: Mapping[str, Any]) -> Region | None:
    """Return the region (top, bottom, left, right) that is displaced most, or None if all are displaced."""
    if "regions" not in quality:
        return None
    # The field is divided into a grid of regions. Take the largest offset of each in the finding's slices.
    offsets = np.max(quality["regions"]["offsets"][finding.first : finding.last + 1], axis=0)
    if offsets.min() > quality["limits"]["jitter"]:
        return None
    row, column = np.unravel_index(offsets.argmax(), offsets.shape)
    (top, bottom), (left, right) = quality["field"]
    y_edges = np.linspace(top, bottom, offsets.shape[0] + 1)
    x_edges = np.linspace(left, right, offsets.shape[1] + 1)
    return int(y_edges[row]), int(y_edges[row + 1]), int(x_edges[column]), int(x_edges[column + 1])


def summarise_findings(findings: Sequence[Finding]) -> str:
    """Return the number of defects, and how many of them are still in the result, in a few words."""
    if not findings:
        return "No defects found"
    defects = plural(len(findings), "defect")
    uncorrected = sum(finding.is_open for finding in findings)
    if not uncorrected:
        return f"{defects}, corrected or harmless"
    if uncorrected == len(findings):
        return f"{defects}, not corrected"
    return f"{defects}, {uncorrected} not corrected"


def findings_by_dataset(results: Path, datasets: Iterable[str]) -> dict[str, list[Finding]]:
    """Return the findings of those datasets that have any."""
    by_dataset = {}
    for dataset in sorted(set(datasets)):
        with suppress(EmdiffuseError, OSError):  # a job may be replacing its files
            if findings := dataset_findings(results, dataset):
                by_dataset[dataset] = findings
    return by_dataset


def saved_comparison(restored: Path) -> dict[str, NDArray[Any]]:
    """Return the arrays that `own_result` has saved for a restored store, unless it was replaced since."""
    saved = load_arrays(layout.comparison(restored))
    with suppress(EmdiffuseError, OSError):
        if saved and saved.get("hash") == read_provenance(restored).hash:
            return saved
    return {}


def findings_as_json(by_dataset: Mapping[str, Sequence[Finding]]) -> list[dict[str, Any]]:
    """Return the findings of some datasets as JSON data."""
    return [
        {"dataset": name, **finding.as_json(), "open": finding.is_open, "text": finding.describe(findings)}
        for name, findings in by_dataset.items()
        for finding in findings
    ]


def finding_lines(by_dataset: Mapping[str, Sequence[Finding]]) -> list[str]:
    """Return the findings as lines for the terminal, beginning with the datasets that have open ones."""
    if not by_dataset:
        return []
    lines = []
    names = sorted(by_dataset, key=lambda name: not any(finding.is_open for finding in by_dataset[name]))
    lines_per_dataset = max(MAX_LISTED_FINDINGS // len(names), 1)
    for name in names[:MAX_LISTED_FINDINGS]:
        for finding in main_findings(by_dataset[name], lines_per_dataset):
            lines.append(f"  {name}: {finding.describe(by_dataset[name])}")
    all_findings = [finding for findings in by_dataset.values() for finding in findings]
    if unlisted_count := len(all_findings) - len(lines):
        lines.append(f"  and {unlisted_count} more, which the report lists")
    return [f"{summarise_findings(all_findings)} (slices are counted from 0):", *lines]
