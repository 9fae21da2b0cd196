"""Read the warnings about a project's result. The terminal, the report and the page all show these.

The conversion, the alignment and the plan have stored theirs in the result; see `runtime.result_warnings`.
The decision and the tests keep theirs in their own files. Defects of slices are listed apart, as `findings`.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from emdiffuse.config import Config, Restoration, layout
from emdiffuse.decision.record import read_decision
from emdiffuse.evaluation.findings import saved_comparison
from emdiffuse.evaluation.report.files import read_scores
from emdiffuse.evaluation.verdict import Gain, verdict_against_shipped
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.wording import abbreviated_list
from emdiffuse.stores.provenance import read_raw_metadata

MAX_LISTED_WARNINGS = 12
"""Most warnings that are listed in the terminal."""
MAX_LISTED_RESULTS = 5
"""Most results that are named with one warning."""


def result_warnings(config: Config, item: Restoration, results: Path) -> list[str]:
    """Return the warnings about a finished restoration, each as a sentence."""
    store = layout.restored_store(results, item.dataset, item.label)
    texts = [str(saved_comparison(store).get("warning", ""))]
    with suppress(EmdiffuseError):  # the run reports a damaged file
        texts += read_raw_metadata(store).get("warnings") or ()
        texts += _decision_warnings(item, results)
        scores = read_scores(config, item, results) or {}
        texts.append(scores.get("warning", ""))
        if (values := scores.get("over_shipped")) and Gain(**values).outcome == "worse":
            texts.append(verdict_against_shipped(Gain(**values)))
    return [f"{text.removesuffix('.')}." for text in texts if text]


def _decision_warnings(item: Restoration, results: Path) -> list[str]:
    file = layout.decision(results, item.dataset, item.label)
    if not file.exists():
        return []
    decision = read_decision(file)
    return [*(str(choice) for choice in decision.choices if choice.overruled), *decision.warnings]


def warning_lines(by_title: Mapping[str, Sequence[str]]) -> list[str]:
    """Return a line for the terminal on each warning, with the titles of the results that have it."""
    titles = defaultdict(list)
    for title, warnings in by_title.items():
        for text in warnings:
            titles[text].append(title)
    lines = [
        f"Warning: {abbreviated_list(names, MAX_LISTED_RESULTS)}: {text}" for text, names in titles.items()
    ]
    if unlisted := lines[MAX_LISTED_WARNINGS:]:
        lines[MAX_LISTED_WARNINGS:] = [f"  and {len(unlisted)} more, which the report lists"]
    return lines
