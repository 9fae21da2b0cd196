"""Collect the findings about a project's stacks from their conversion and their alignment.

Only metadata are read, which outlast the stores.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np

from emdiffuse.acquisition.defects.evidence import foremost
from emdiffuse.config import layout
from emdiffuse.evaluation.report.files import read_json
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.wording import plural
from emdiffuse.stores.facts import VolumeFacts, parse_facts
from emdiffuse.stores.findings import TURNS, Finding, Region, findings_for, slices_of
from emdiffuse.stores.provenance import read_record

LISTED = 12
"""Most findings that the terminal lists."""


def stored_facts(results: Path, store: Path) -> VolumeFacts | None:
    """Return the facts of a converted or registered volume, even a deleted one; None if there are none."""
    for folder in (store, layout.kept_metadata(results, store)):
        with suppress(EmdiffuseError):
            return parse_facts(VolumeFacts, read_record(folder), folder)
    return None


def acquisition_facts(results: Path, dataset: str) -> VolumeFacts | None:
    """Return the facts that the conversion of a dataset has recorded."""
    acquired = stored_facts(results, layout.acquired(results, dataset))
    return acquired or stored_facts(results, layout.registered(results, dataset))


def findings_of(results: Path, dataset: str, further: Sequence[Finding] = ()) -> list[Finding]:
    """Return all findings about a dataset and some `further` ones, in the order of their slices."""
    facts = acquisition_facts(results, dataset)
    if facts is None:
        return []
    registered = stored_facts(results, layout.registered(results, dataset))
    if registered and registered.made and facts.made in registered.made.inputs:
        facts = facts.but(findings=registered.findings)  # with those of the record of the aligned slices
    findings = [*(facts.findings or _recorded_corrections(facts)), *further]
    explained = slices_of(finding for finding in findings if finding.action == "left out")
    findings += findings_for("missing", set(facts.missing) - explained, "left out")
    quality = read_json(layout.alignment_quality(results, dataset)) or {}
    if quality.get("conclusive") or quality.get("unrelated"):
        findings = _after_alignment(findings, quality)
    for kind in TURNS:
        findings += findings_for(kind, quality.get(kind, ()), "turned back")
    findings.sort(key=lambda finding: finding.first)
    return [finding.named(partial(file_name, facts)) for finding in findings]


def file_name(facts: VolumeFacts, z: int) -> str:
    """Return the name of the file that holds a slice, if it is known."""
    if z < len(facts.slice_files):
        return facts.slice_files[z]
    return Path(facts.sources[0].path).name if len(facts.sources) == 1 else ""


def _recorded_corrections(facts: VolumeFacts) -> list[Finding]:
    """Return what the provenance tells of a store from before findings were kept."""
    corrections: Any = facts.made.settings.get("corrections", {}) if facts.made else {}
    inverted = findings_for("inverted", corrections.get("inverted", ()), "inverted back")
    return inverted + findings_for("damaged", corrections.get("repaired", ()), "filled in")


def _after_alignment(findings: list[Finding], quality: Mapping[str, Any]) -> list[Finding]:
    """Drop the findings that the alignment settled, and add its failures unless a defect explains them."""
    unrelated = set(quality.get("unrelated", ()))
    matched = {pair["slice"] for pair in quality.get("pairs", ())} - unrelated
    findings = [each for each in findings if each.kind != "unmatched" or not matched >= set(each.slices)]
    defective = slices_of(each for each in findings if each.is_open and not each.is_lasting)
    findings += findings_for("unrelated", (z for z in unrelated if not {z, z + 1} & defective))
    for finding in findings_for("displaced", quality.get("exceeding", ()) if quality["conclusive"] else ()):
        if finding.is_lasting or defective.isdisjoint(finding.slices):
            findings.append(finding.but(region=_worst_region(finding, quality)))
    return findings


def _worst_region(finding: Finding, quality: Mapping[str, Any]) -> Region | None:
    """Return the region that is displaced most, unless all are displaced."""
    if "regions" not in quality:  # of an earlier version
        return None
    offsets = np.max(quality["regions"]["offsets"][finding.first : finding.last + 1], 0)
    if offsets.min() > quality["limits"]["jitter"]:
        return None
    row, column = np.unravel_index(offsets.argmax(), offsets.shape)
    (top, bottom), (left, right) = quality["field"]
    ys = np.linspace(top, bottom, offsets.shape[0] + 1)
    xs = np.linspace(left, right, offsets.shape[1] + 1)
    return int(ys[row]), int(ys[row + 1]), int(xs[column]), int(xs[column + 1])


def tally(findings: Sequence[Finding]) -> str:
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
            if findings := findings_of(results, dataset):
                by_dataset[dataset] = findings
    return by_dataset


def as_json(by_dataset: Mapping[str, Sequence[Finding]]) -> list[dict[str, Any]]:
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
    for name in names[:LISTED]:
        for finding in foremost(by_dataset[name], max(LISTED // len(names), 1)):
            lines.append(f"  {name}: {finding.describe(by_dataset[name])}")
    everything = [finding for findings in by_dataset.values() for finding in findings]
    if others := len(everything) - len(lines):
        lines.append(f"  and {others} more, which the report lists")
    return [f"{tally(everything)} (slices are counted from 0):", *lines]
