"""Read the warnings about a project's result. The terminal, the report and the page all show these.

The stages up to the plan have stored theirs in the result; see `runtime.result_warnings`. Those that
come from a test are in the file of that test. Defects of single slices are listed apart, as `findings`.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from emdiffuse.config import Config, Restoration, layout
from emdiffuse.decision.record import choices_of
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
        texts += [str(choice) for choice in choices_of(item, results) if choice.overruled]
        scores = read_scores(config, item, results) or {}
        texts.append(scores.get("warning", ""))
        if (values := scores.get("over_shipped")) and Gain(**values).outcome == "worse":
            texts.append(verdict_against_shipped(Gain(**values)))
    return [f"{text.removesuffix('.')}." for text in texts if text]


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
